//! The state of an in-memory store that removes dead keys early, because it or another member's is half full (I-RECLAIM).
//!
//! A removed key takes its request IDs with it. The members therefore share the time up to which that may have happened,
//! and refuse a retry that began earlier unless they find its first attempt.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::protocol::types::Wall;
use crate::protocol::types::retry::FirstAttempt;

/// Time for which a deleted or expired key stays under pressure. It lets writes in flight and quick retries arrive.
const MIN_GRACE: Duration = Duration::from_secs(5);

/// Returns the grace period under pressure.
pub(crate) fn short_grace(max_clock_drift: Duration) -> Duration {
    MIN_GRACE.max(4 * max_clock_drift)
}

#[derive(Debug, Default)]
pub(crate) struct Pressure {
    collects_early: AtomicBool,
    forgotten_until: AtomicU64,
}

impl Pressure {
    /// Returns whether tombstone GC uses [`short_grace`].
    pub(crate) fn collects_early(&self) -> bool {
        self.collects_early.load(Ordering::Acquire)
    }

    pub(crate) fn set_collects_early(&self, collects_early: bool) {
        self.collects_early.store(collects_early, Ordering::Release);
    }

    /// Returns the time of the newest write that a member may have removed.
    pub(crate) fn forgotten_until(&self) -> Wall {
        Wall(self.forgotten_until.load(Ordering::Acquire))
    }

    pub(crate) fn forget_until(&self, time: Wall) {
        self.forgotten_until.fetch_max(time.0, Ordering::AcqRel);
    }

    /// Takes back a time in the future, which a fast clock has left. The removed writes all happened before `now`.
    pub(crate) fn limit_to(&self, now: Wall) {
        self.forgotten_until.fetch_min(now.0, Ordering::AcqRel);
    }

    /// Dates a first attempt back before any idempotency window, if its key may have been removed since.
    pub(crate) fn backdate(&self, first: FirstAttempt) -> FirstAttempt {
        if first.0 <= self.forgotten_until() { FirstAttempt(Wall(0)) } else { first }
    }
}
