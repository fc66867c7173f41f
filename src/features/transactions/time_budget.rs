//! The time that a request has for its steps.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::protocol::types::Mono;

/// A generous estimate of the time that one more key adds to a transaction.
const TIME_PER_KEY: Duration = Duration::from_millis(2);

pub(super) fn time_for(keys: usize) -> Duration {
    TIME_PER_KEY * keys as u32
}

/// The way in which a request uses its timeout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Timing {
    /// Every step ends within it.
    Fixed,
    /// It grows with the number of keys.
    PerKey,
    /// It grows with the number of keys, and restarts at the commit. A step that takes longer than this is abandoned,
    /// so that the next try can use other nodes. A commit outlasts a loss of quorum.
    Persistent(Duration),
}

/// The time left for a request. Unlike a fixed deadline, it can grow with the keys and restart at the commit.
pub(super) struct TimeBudget {
    pub(super) timing: Timing,
    timeout: Duration,
    /// The start of the request, and that of its timeout.
    began: Mono,
    counted_from: Mono,
    /// The most keys that the request has used, if they count.
    keys: AtomicU64,
}

impl TimeBudget {
    pub(super) const fn new(now: Mono, timeout: Duration) -> Self {
        Self { timing: Timing::Fixed, timeout, began: now, counted_from: now, keys: AtomicU64::new(0) }
    }

    pub(super) fn at(&self) -> Mono {
        self.counted_from + self.timeout + time_for(self.keys.load(Ordering::Relaxed) as usize)
    }

    pub(super) fn allow_for(&self, keys: usize) {
        if self.timing != Timing::Fixed {
            self.keys.fetch_max(keys as u64, Ordering::Relaxed);
        }
    }

    pub(super) const fn is_persistent(&self) -> bool {
        matches!(self.timing, Timing::Persistent(_))
    }

    /// Returns the timeout of a step. It grows as the request goes on, in case all nodes are slow.
    pub(super) fn step_timeout(&self, now: Mono) -> Duration {
        match self.timing {
            Timing::Persistent(least) => least.max(now.since(self.began) / 2).min(self.at().since(now)),
            Timing::Fixed | Timing::PerKey => self.at().since(now),
        }
    }

    /// Returns the budget of a commit that starts `now`.
    pub(super) fn of_commit(&self, now: Mono) -> Self {
        Self { counted_from: if self.is_persistent() { now } else { self.counted_from }, ..self.clone() }
    }
}

impl Clone for TimeBudget {
    fn clone(&self) -> Self {
        Self { keys: self.keys.load(Ordering::Relaxed).into(), ..*self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_persistent_commit_gets_the_whole_timeout_again() {
        let second = Duration::from_secs(1);
        let start = Mono(0);
        for (timing, seconds) in [(Timing::Fixed, 30), (Timing::PerKey, 32), (Timing::Persistent(second), 61)] {
            let budget = TimeBudget { timing, ..TimeBudget::new(start, 30 * second) };
            budget.allow_for(1000);
            assert_eq!(budget.of_commit(start + 29 * second).at(), start + seconds * second, "{timing:?}");
        }
    }
}
