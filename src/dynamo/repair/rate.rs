//! Bandwidth limits for background workers.

use std::sync::Arc;
use std::time::Duration;

use super::worker::Worker;
use crate::platform::env::{Clock, Env};
use crate::protocol::pacing::TokenBucket;
use crate::protocol::types::sync::Mutex;

/// Maximum sleep before checking whether the rate has changed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A token-bucket byte limiter for one worker. Waiters are served in no particular order.
pub(super) struct RateLimiter {
    clock: Arc<dyn Clock>,
    /// Provides the rate, which can change at runtime.
    worker: Worker,
    /// Computes the burst size from the rate.
    burst: fn(u64) -> u64,
    /// The token bucket and the rate it was created for.
    bucket: Mutex<(u64, TokenBucket)>,
}

impl RateLimiter {
    /// Creates a limiter that follows the worker's rate. A rate of 0 is unlimited.
    pub(super) fn new(env: &Env, worker: &Worker, burst: fn(u64) -> u64) -> Self {
        let clock = Arc::clone(&env.clock);
        let bucket = Mutex::new((0, TokenBucket::new(0, 0, env.clock.now())));
        Self { clock, worker: worker.clone(), burst, bucket }
    }

    /// Waits until these bytes may be moved.
    pub(super) async fn pace(&self, bytes: u64) {
        let mut left = bytes;
        while left > 0 {
            let per_second = self.worker.rate().unwrap_or_default();
            if per_second == 0 {
                return;
            }
            let burst = (self.burst)(per_second).max(1);
            match self.take(per_second, burst, left.min(burst)) {
                Ok(some) => left -= some,
                Err(wait) => self.clock.sleep(wait.min(RECHECK_INTERVAL)).await,
            }
        }
    }

    fn take(&self, per_second: u64, burst: u64, some: u64) -> Result<u64, Duration> {
        let now = self.clock.now();
        let mut bucket = self.bucket.lock();
        if bucket.0 != per_second {
            *bucket = (per_second, TokenBucket::new(per_second, burst, now));
        }
        bucket.1.take(now, some).map(|()| some)
    }
}

#[cfg(test)]
mod tests {
    use super::super::worker::WorkerRegistry;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waiting_worker_picks_up_a_new_rate() {
        let env = Env::real();
        let worker = WorkerRegistry::new(&env).register("w", "Works.", Some(1));
        let rate = RateLimiter::new(&env, &worker, |rate| rate);
        rate.pace(1).await;
        let waits = rate.pace(1_000_000);
        let rate_change = async { worker.set_rate(0) };
        tokio::join!(waits, rate_change);
        assert_eq!(worker.rate(), Some(0), "with one a second it would wait for days");
    }
}
