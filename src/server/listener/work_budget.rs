//! The memory that running requests allocate beyond their bodies. Its limit is as large as `node.limits.bodies`.
//!
//! A request waits for its share before it is parsed, and asks only once, so those that wait cannot block those that run.

use tokio::sync::{Semaphore, SemaphorePermit};

/// Number of values up to which a request never waits, so that large requests cannot block small ones.
pub(crate) const FEW_VALUES: usize = 256;
/// Peak memory for one member, field or argument, which is parsed, merged and encoded. A short member of a set takes
/// about 250 bytes through HTTP and 420 through Redis. The allocator does not reuse all of that at once.
const BYTES_PER_VALUE: usize = 1024;
/// Number of equal shares of the limit. Counting those instead of bytes lets a reload change the limit.
const SHARES: usize = 1 << 16;

pub(crate) struct WorkBudget(Semaphore);

/// One request's part of the budget, released on drop.
pub(crate) struct WorkReservation<'a> {
    _shares: Option<SemaphorePermit<'a>>,
}

impl Default for WorkBudget {
    fn default() -> Self {
        Self(Semaphore::new(SHARES))
    }
}

impl WorkBudget {
    /// Waits, in order of arrival, until a request with this many values fits into `limit` bytes.
    pub(crate) async fn reserve_values(&self, values: usize, limit: usize) -> WorkReservation<'_> {
        if values <= FEW_VALUES {
            return WorkReservation { _shares: None };
        }

        // A request above the limit must still run, and must not stop all others for as long as it takes.
        let shares = shares_of(values.saturating_mul(BYTES_PER_VALUE), limit).min(SHARES / 2);
        WorkReservation { _shares: self.0.acquire_many(shares as u32).await.ok() }
    }

    /// Reserves memory for up to `wanted` steps of `bytes` each, and returns how many may run at once. That is at least one.
    ///
    /// This never waits, and leaves half of the limit to the requests that do.
    pub(crate) fn reserve_steps(&self, wanted: usize, bytes: usize, limit: usize) -> (usize, WorkReservation<'_>) {
        let each = shares_of(bytes, limit).max(1);
        let steps = wanted.min(self.0.available_permits().saturating_sub(SHARES / 2) / each);
        let shares = self.0.try_acquire_many((steps * each) as u32).ok();
        (if shares.is_some() { steps.max(1) } else { 1 }, WorkReservation { _shares: shares })
    }
}

fn shares_of(bytes: usize, limit: usize) -> usize {
    bytes.saturating_mul(SHARES).div_ceil(limit.max(1))
}
