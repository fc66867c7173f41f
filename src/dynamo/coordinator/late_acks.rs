//! Limits how long a write waits for slow replicas after the client has its response.
//!
//! A waiting write still occupies an in-flight slot. One replica with a hung disk but working heartbeats could
//! therefore use up all slots on healthy nodes and make them reject requests. To prevent that, waiting writes get half
//! of the slots. Once half of that share is used, the wait shrinks linearly to zero. A replica that has not
//! acknowledged when the wait ends gets a hint.
//!
//! A waiting write also keeps its node from acknowledging a new layout, so the wait is short beside a slow disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::state::{Coordinator, Inner};

/// Maximum wait for slow replicas after responding to the client.
pub(crate) const MAX_LATE_ACK_WAIT: Duration = Duration::from_secs(5);

/// Maximum wait while a member reports a slow disk.
const SLOW_DISK_ACK_WAIT: Duration = Duration::from_secs(1);

/// Guard that counts one write as waiting for late acks.
pub(crate) struct LateAckWait {
    inner: Arc<Inner>,
    /// Maximum wait for remote replicas.
    pub(crate) timeout: Duration,
}

impl LateAckWait {
    /// Registers a waiting write and computes its timeout.
    pub(crate) fn begin(coordinator: &Coordinator) -> Self {
        let inner = &coordinator.inner;
        let others = inner.late.fetch_add(1, Ordering::Relaxed);
        let limit = if inner.peers.up().has_slow_disk() { SLOW_DISK_ACK_WAIT } else { MAX_LATE_ACK_WAIT };
        Self { inner: Arc::clone(inner), timeout: late_ack_timeout(others, inner.max_in_flight()).min(limit) }
    }

    /// Returns the additional time to wait for the local commit, which is in progress regardless.
    pub(super) fn local_commit_wait(&self) -> Duration {
        MAX_LATE_ACK_WAIT - self.timeout
    }
}

impl Drop for LateAckWait {
    fn drop(&mut self) {
        self.inner.late.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Returns the timeout for a write when `others` are already waiting and the in-flight limit is `max`.
fn late_ack_timeout(others: usize, max: usize) -> Duration {
    let count = |places: usize| u32::try_from(places).unwrap_or(u32::MAX);
    let places = max.div_ceil(2).max(1);
    let free = places.saturating_sub(others);
    (MAX_LATE_ACK_WAIT * count(free) * 2 / count(places)).min(MAX_LATE_ACK_WAIT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_ack_timeout_shrinks_as_more_writes_wait() {
        for (others, max, millis) in [
            (0, 2000, 5000),
            (500, 2000, 5000),
            (750, 2000, 2500),
            (999, 2000, 10),
            (1000, 2000, 0),
            (5000, 2000, 0),
            (0, 1, 5000),
            (1, 1, 0),
            (0, 0, 5000),
        ] {
            assert_eq!(late_ack_timeout(others, max), Duration::from_millis(millis), "{others} of {max}");
        }
    }
}
