//! Keeps the verdict on this node's wall clock, and voids it as soon as that clock steps against the monotonic one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::platform::env::Clock;
use crate::protocol::causality::clock_verdict::{ClockVerdict, ClusterTime};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, Wall};

/// Time for which a majority's confirmation allows a node to drop expired data.
const CONFIRMATION_TTL: Duration = Duration::from_secs(5);
/// A smaller step could be a delay between reading the two clocks.
const MIN_STEP: Duration = Duration::from_millis(50);

/// Simultaneous readings of both clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockPair {
    pub(crate) mono: Mono,
    pub(crate) wall: Wall,
}

impl ClockPair {
    pub(crate) fn read(clock: &dyn Clock) -> Self {
        Self { mono: clock.now(), wall: clock.wall() }
    }

    /// Returns the milliseconds that the wall clock has gained since `earlier`, or `None` if it has stepped by more than
    /// `limit`.
    pub(crate) fn gain_since(self, earlier: Self, limit: Duration) -> Option<i64> {
        let lead = |pair: Self| i128::from(pair.wall.0) - i128::from(pair.mono.0 / 1000);
        let gain = lead(self) - lead(earlier);
        if gain.unsigned_abs() > limit.max(MIN_STEP).as_millis() {
            return None;
        }
        i64::try_from(gain).ok()
    }
}

/// A verdict, and the conditions under which it holds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Judgement {
    pub(crate) verdict: ClockVerdict,
    pub(crate) is_by_majority: bool,
    pub(crate) at: ClockPair,
    /// The largest step that leaves the verdict valid.
    pub(crate) limit: Duration,
}

/// The latest judgement of the wall clock.
pub(crate) struct ClockStatus {
    clock: Arc<dyn Clock>,
    latest: Mutex<Option<Judgement>>,
    needs_majority: AtomicBool,
}

impl ClockStatus {
    pub(super) fn new(clock: &Arc<dyn Clock>) -> Self {
        Self { clock: Arc::clone(clock), latest: Mutex::default(), needs_majority: AtomicBool::new(true) }
    }

    /// Lets a right clock count as confirmed during a cut too. A fleet cannot keep expired data until the cut heals.
    pub(crate) fn confirm_without_majority(&self) {
        self.needs_majority.store(false, Ordering::Relaxed);
    }

    pub(crate) fn set(&self, judgement: Judgement) {
        *self.latest.lock() = Some(judgement);
    }

    /// Returns the latest judgement, unless the clock has stepped since.
    pub(crate) fn judgement(&self, now: ClockPair) -> Option<Judgement> {
        self.latest.lock().filter(|latest| now.gain_since(latest.at, latest.limit).is_some())
    }

    pub(crate) fn time(&self) -> ClusterTime {
        let now = ClockPair::read(&*self.clock);
        ClusterTime { wall: now.wall, verdict: self.judgement(now).map_or(ClockVerdict::Unknown, |it| it.verdict) }
    }

    /// Returns whether the clock is right, and a majority has recently found so if that is needed.
    pub(super) fn is_confirmed(&self) -> bool {
        let now = ClockPair::read(&*self.clock);
        self.judgement(now).is_some_and(|latest| {
            let has_majority = latest.is_by_majority && now.mono.since(latest.at.mono) <= CONFIRMATION_TTL;
            latest.verdict == ClockVerdict::Right && (has_majority || !self.needs_majority.load(Ordering::Relaxed))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::env::BoxFuture;

    /// The monotonic and the wall time in milliseconds.
    struct ManualClock(Mutex<(u64, u64)>);

    impl Clock for ManualClock {
        fn now(&self) -> Mono {
            Mono(self.0.lock().0 * 1000)
        }

        fn wall(&self) -> Wall {
            Wall(self.0.lock().1)
        }

        fn sleep(&self, _: Duration) -> BoxFuture<'static, ()> {
            Box::pin(std::future::pending())
        }
    }

    #[test]
    fn verdict_lasts_until_a_step_and_confirmation_also_times_out() {
        let clock = Arc::new(ManualClock(Mutex::new((1000, 50_000))));
        let status = ClockStatus::new(&(Arc::clone(&clock) as Arc<dyn Clock>));
        let is_right_and_confirmed = |mono, wall| {
            *clock.0.lock() = (mono, wall);
            (status.time().is_right(), status.is_confirmed())
        };
        assert_eq!(is_right_and_confirmed(1000, 50_000), (false, false));
        let at = ClockPair::read(&*clock);
        let limit = Duration::from_millis(250);
        status.set(Judgement { verdict: ClockVerdict::Right, is_by_majority: true, at, limit });
        assert_eq!(is_right_and_confirmed(3000, 52_250), (true, true));
        assert_eq!(is_right_and_confirmed(3000, 51_750), (true, true));
        assert_eq!(is_right_and_confirmed(3000, 52_251), (false, false));
        assert_eq!(is_right_and_confirmed(3000, 51_749), (false, false));
        assert_eq!(is_right_and_confirmed(6001, 55_001), (true, false));
    }
}
