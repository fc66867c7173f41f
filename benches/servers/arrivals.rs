//! The open-loop load generator: requests are due at a fixed rate, however long earlier ones take, and are not retried.

use std::cell::RefCell;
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
    idle: RefCell<Vec<Client>>,
}

impl Pool {
    /// Sends the request with this number, which is a read if the number is even.
    async fn send(&self, number: u32) -> Result<(), RequestError> {
        let idle = self.idle.borrow_mut().pop();
        let mut client = match idle {
            Some(client) => client,
            None => Client::connect(self.load.protocol, self.port).await?,
        };
        let index = self.load.first_new_key + u64::from(number / 2);
        if number.is_multiple_of(2) {
            client.get(&key(index % self.load.keys), self.load.value_size).await?;
        } else {
            client.put(&key(index), value(index, self.load.value_size)).await?;
        }
        self.idle.borrow_mut().push(client);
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
        let send = async |(number, due): (u32, Instant)| -> Result<Sample> {
            let pool = &pools[number as usize / 2 % pools.len()];
            let has_failed = match timeout_at(due + DEADLINE, pool.send(number)).await {
                Ok(Ok(())) => false,
                Ok(Err(RequestError::Unavailable(_) | RequestError::Connection(_))) | Err(_) => true,
                Ok(Err(error)) => return Err(error.into()),
            };
            Ok(Sample { due: due - began, latency: due.elapsed(), has_failed })
        };
        let arrivals =
            stream::iter((0..).take_while(|number| is_running(number / REQUESTS_PER_SECOND))).then(&wait_until_due);
        arrivals.map(&send).buffer_unordered(MAX_IN_FLIGHT).try_collect().await
    }
}
