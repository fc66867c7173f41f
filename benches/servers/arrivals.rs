//! The open-loop load generator: requests are due at a fixed rate, however long earlier ones take, and are not retried.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::Result;
use crate::client::{Client, Protocol, RequestError};
use crate::load::{key, value};

pub(crate) const REQUESTS_PER_SECOND: u32 = 500;
/// Time after it was due at which a request has failed. It equals Quorate's default timeout.
pub(crate) const DEADLINE: Duration = Duration::from_secs(1);
/// More requests than become due within the deadline, so that none waits for another.
const MAX_IN_FLIGHT: usize = 2 * REQUESTS_PER_SECOND as usize;
/// Idle time after which a connection is not used again, well before a node closes it.
const MAX_IDLE: Duration = Duration::from_secs(10);
/// Number of distinct errors that a run prints.
const PRINTED_ERRORS: usize = 10;

/// A finished request.
pub(crate) struct Sample {
    /// The time from the start of the run until the request was due.
    pub(crate) due: Duration,
    /// The time from when it was due until it succeeded or failed.
    pub(crate) latency: Duration,
    pub(crate) has_failed: bool,
}

/// A load of reads and writes in equal numbers.
#[derive(Clone, Copy)]
pub(crate) struct Arrivals {
    pub(crate) protocol: Protocol,
    /// Number of keys that must exist. Reads are spread over them.
    pub(crate) keys: u64,
    pub(crate) value_size: usize,
    /// The number of the first key that the writes create.
    pub(crate) first_new_key: u64,
}

/// The idle connections to one node. A request that finds none opens another.
struct Pool {
    load: Arrivals,
    port: u16,
    /// Each has the time of its last use.
    idle: RefCell<Vec<(Client, Instant)>>,
}

impl Pool {
    /// Sends the request with this number, which is a read if the number is even.
    async fn send(&self, number: u32) -> Result<(), RequestError> {
        let idle = self.idle.borrow_mut().pop();
        let mut client = match idle {
            Some((client, used)) if used.elapsed() < MAX_IDLE => client,
            _ => Client::connect(self.load.protocol, self.port).await?,
        };
        let index = self.load.first_new_key + u64::from(number / 2);
        if number.is_multiple_of(2) {
            client.get(&key(index % self.load.keys), self.load.value_size).await?;
        } else {
            client.put(&key(index), value(index, self.load.value_size)).await?;
        }
        self.idle.borrow_mut().push((client, Instant::now()));
        Ok(())
    }
}

impl Arrivals {
    /// Sends a read and a write to each of `ports` in turn, while `is_running` holds for the second since `began`.
    pub(crate) async fn run(
        self,
        ports: &[u16],
        began: Instant,
        is_running: impl Fn(u32) -> bool,
    ) -> Result<Vec<Sample>> {
        let pools: Vec<Pool> = ports.iter().map(|&port| Pool { load: self, port, idle: RefCell::default() }).collect();
        let wait_until_due = async |number: u32| {
            let due = began + Duration::from_secs(number.into()) / REQUESTS_PER_SECOND;
            sleep_until(due).await;
            (number, due)
        };
        let errors = RefCell::new(BTreeMap::<String, u64>::new());
        let send = async |(number, due): (u32, Instant)| -> Result<Sample> {
            let pool = &pools[number as usize / 2 % pools.len()];
            let error = match timeout_at(due + DEADLINE, pool.send(number)).await {
                Ok(Ok(())) => None,
                Ok(Err(error @ RequestError::Unexpected(_))) => return Err(error.into()),
                Ok(Err(error)) => Some(error.to_string()),
                Err(_) => Some(format!("no response within {DEADLINE:?}")),
            };
            let has_failed = error.is_some();
            if let Some(error) = error {
                *errors.borrow_mut().entry(error).or_default() += 1;
            }
            Ok(Sample { due: due - began, latency: due.elapsed(), has_failed })
        };
        let arrivals =
            stream::iter((0..).take_while(|number| is_running(number / REQUESTS_PER_SECOND))).then(&wait_until_due);
        let samples = arrivals.map(&send).buffer_unordered(MAX_IN_FLIGHT).try_collect().await;
        let mut by_count = Vec::from_iter(errors.take());
        by_count.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        for (error, count) in by_count.iter().take(PRINTED_ERRORS) {
            eprintln!("{count} failed: {error}");
        }
        samples
    }
}
