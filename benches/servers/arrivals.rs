//! The open-loop load generator: requests are due at a fixed rate, however long earlier ones take, and are not retried.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::Result;
use crate::case::VALUE;
use crate::client::{Client, Protocol, RequestError};
use crate::load::key;

pub(super) const REQUESTS_PER_SECOND: u32 = 500;
/// Number of keys that must exist. Reads use these, and writes create others.
pub(super) const KEYS: u64 = 1_000;
/// Time after it was due at which a request has failed. It equals Quorate's default timeout.
pub(super) const DEADLINE: Duration = Duration::from_secs(1);
/// More requests than become due within the deadline, so that none waits for another.
const MAX_IN_FLIGHT: usize = 2 * REQUESTS_PER_SECOND as usize;

/// A finished request.
pub(super) struct Sample {
    /// The second of the run in which the request was due.
    pub(super) second: u32,
    /// The time from when it was due until it succeeded or failed.
    pub(super) latency: Duration,
    pub(super) has_failed: bool,
}

/// The idle connections to one node. A request that finds none opens another.
struct Pool {
    protocol: Protocol,
    port: u16,
    idle: RefCell<Vec<Client>>,
}

impl Pool {
    /// Sends the request with this number, which is a read if the number is even.
    async fn send(&self, number: u32) -> Result<(), RequestError> {
        let idle = self.idle.borrow_mut().pop();
        let mut client = match idle {
            Some(client) => client,
            None => Client::connect(self.protocol, self.port).await?,
        };
        let index = u64::from(number / 2);
        if number.is_multiple_of(2) {
            client.get(&key(index % KEYS), VALUE.len()).await?;
        } else {
            client.put(&key(KEYS + index), VALUE).await?;
        }
        self.idle.borrow_mut().push(client);
        Ok(())
    }
}

/// Sends a read and a write to each of `ports` in turn, for `seconds` from `began`.
pub(super) async fn run(protocol: Protocol, ports: &[u16], began: Instant, seconds: u32) -> Result<Vec<Sample>> {
    let pools: Vec<Pool> = ports.iter().map(|&port| Pool { protocol, port, idle: RefCell::default() }).collect();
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
        Ok(Sample { second: number / REQUESTS_PER_SECOND, latency: due.elapsed(), has_failed })
    };
    let arrivals = stream::iter(0..seconds * REQUESTS_PER_SECOND).then(&wait_until_due);
    arrivals.map(&send).buffer_unordered(MAX_IN_FLIGHT).try_collect().await
}
