//! Tracks whether this node's wall clock is confirmed accurate, which is required to remove expired data.
//!
//! The clock is compared with the other members' every half second, and a confirmation lasts a few seconds. A clock
//! step, detected against the monotonic clock, voids it at once. New confirmations are then briefly ignored, because
//! their samples may predate the step.

use std::time::Duration;

use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, Wall};

/// Time for which a clock confirmation is valid.
const CONFIRMATION_TTL: Duration = Duration::from_secs(5);
/// Time for which confirmations are ignored after a clock step. Exceeds the timeout of a clock sample request.
const IGNORE_AFTER_STEP: Duration = Duration::from_secs(1);
/// The smallest change that counts as a step of a clock that is not confirmed.
const UNCONFIRMED_STEP: Duration = Duration::from_millis(250);

/// The latest confirmation of the wall clock's accuracy.
#[derive(Debug, Default)]
pub(super) struct ClockStatus {
    confirmation: Mutex<Option<ClockConfirmation>>,
    ignore_until: Mutex<Mono>,
}

/// Both clock readings at the time of a confirmation, and how far they may diverge before it is void.
#[derive(Clone, Copy, Debug)]
struct ClockConfirmation {
    mono: Mono,
    wall: Wall,
    within: Duration,
    /// `false` if the clock was wrong or unknown. The readings then only serve to detect its correction.
    is_accurate: bool,
}

impl ClockConfirmation {
    fn matches_clock(&self, now: Mono, wall: Wall) -> bool {
        let apart = (self.wall + now.since(self.mono)).0.abs_diff(wall.0);
        u128::from(apart) <= self.within.as_millis()
    }
}

impl ClockStatus {
    /// Records that the wall clock is accurate to `within`. `None` means wrong or unknown.
    pub(super) fn confirm(&self, within: Option<Duration>, now: Mono, wall: Wall) {
        let mut confirmation = self.confirmation.lock();
        let mut ignore_until = self.ignore_until.lock();
        if confirmation.is_some_and(|confirmation| !confirmation.matches_clock(now, wall)) {
            *ignore_until = now + IGNORE_AFTER_STEP;
        }
        let is_accurate = within.is_some() && now >= *ignore_until;
        *confirmation =
            Some(ClockConfirmation { mono: now, wall, within: within.unwrap_or(UNCONFIRMED_STEP), is_accurate });
    }

    /// Returns whether the clock was stepped so recently that the comparison with other members may not show it yet.
    pub(super) fn has_stepped(&self, now: Mono, wall: Wall) -> bool {
        let confirmation = self.confirmation.lock();
        confirmation.is_some_and(|confirmation| !confirmation.matches_clock(now, wall))
            || now < *self.ignore_until.lock()
    }

    /// Returns whether the latest confirmation is still valid at these clock readings.
    pub(super) fn is_confirmed(&self, now: Mono, wall: Wall) -> bool {
        let confirmation = *self.confirmation.lock();
        confirmation.is_some_and(|confirmation| {
            confirmation.is_accurate
                && now.since(confirmation.mono) <= CONFIRMATION_TTL
                && confirmation.matches_clock(now, wall)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITHIN: Option<Duration> = Some(Duration::from_millis(250));

    fn at(ms: u64) -> Mono {
        Mono(ms * 1000)
    }

    #[test]
    fn confirmation_lasts_until_timeout_or_clock_step() {
        let trust = ClockStatus::default();
        assert!(!trust.is_confirmed(at(0), Wall(0)), "not confirmed yet");
        trust.confirm(WITHIN, at(1000), Wall(50_000));
        assert!(trust.is_confirmed(at(1000), Wall(50_000)) && trust.is_confirmed(at(3000), Wall(52_000)));
        assert!(trust.is_confirmed(at(3000), Wall(52_250)) && trust.is_confirmed(at(3000), Wall(51_750)));
        assert!(
            !trust.is_confirmed(at(3000), Wall(52_251)) && !trust.is_confirmed(at(3000), Wall(51_749)),
            "the clock was stepped"
        );
        assert!(!trust.is_confirmed(at(6001), Wall(55_001)), "the confirmation expired");
        trust.confirm(None, at(3500), Wall(52_500));
        assert!(!trust.is_confirmed(at(3500), Wall(52_500)));
    }

    #[test]
    fn correcting_a_wrong_clock_is_a_step() {
        let trust = ClockStatus::default();
        trust.confirm(None, at(1000), Wall(86_450_000));
        assert!(!trust.has_stepped(at(1100), Wall(86_450_100)));
        assert!(trust.has_stepped(at(1100), Wall(50_100)));
    }

    #[test]
    fn confirmation_just_after_a_clock_step_is_ignored() {
        let trust = ClockStatus::default();
        trust.confirm(WITHIN, at(1000), Wall(50_000));
        trust.confirm(WITHIN, at(1500), Wall(86_450_500));
        assert!(!trust.is_confirmed(at(1500), Wall(86_450_500)), "the samples predate the step");
        trust.confirm(WITHIN, at(2000), Wall(86_451_000));
        assert!(!trust.is_confirmed(at(2100), Wall(86_451_100)), "the samples may have been in flight during the step");
        trust.confirm(WITHIN, at(2500), Wall(86_451_500));
        assert!(trust.is_confirmed(at(2600), Wall(86_451_600)), "the samples were taken after the step");
    }
}
