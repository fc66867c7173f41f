//! Expiry hours, which keep TTL expiry from causing anti-entropy traffic.
//!
//! An object is indexed under the hour of its maximum expiry time, or under [`NO_EXPIRY_HOUR`]. By each node's own
//! clock:
//!
//! - an hour is **excluded** from comparisons once it ends ([`first_hour`]);
//! - its objects are **dropped** no earlier than `max_clock_drift` after that ([`first_retained_hour`]).
//!
//! Both replicas compare from the *later* of their first hours: a responder with a later one reports it, and the
//! initiator retries. They therefore sum the same hours, and none that either has started to drop. The delay before
//! dropping covers in-flight steps (each rechecks the clock), a clock that is set back, and skew, since nodes that drop
//! objects are within `max_clock_drift` of each other. Expiry thus never appears as a difference.
//!
//! A clock that is wrong by hours only excludes extra hours until it is corrected.

use std::time::Duration;

use crate::protocol::causality::Horizon;
use crate::protocol::types::{Wall, whole_millis};

/// Pseudo-hour of objects that never expire. Sorts after all real hours.
pub const NO_EXPIRY_HOUR: u32 = u32::MAX;
const HOUR: u64 = 3_600_000;

/// Returns the hour under which an object with this maximum expiry time is indexed.
#[must_use]
pub(crate) fn hour_of(horizon: Horizon) -> u32 {
    match horizon {
        Horizon::INFINITE => NO_EXPIRY_HOUR,
        Horizon(ms) => u32::try_from(ms / HOUR).unwrap_or(NO_EXPIRY_HOUR),
    }
}

/// Returns the earliest expiry hour included in comparisons at `now`.
#[must_use]
pub(crate) fn first_hour(now: Wall) -> u32 {
    u32::try_from(now.0 / HOUR).unwrap_or(NO_EXPIRY_HOUR)
}

/// Returns the earliest expiry hour whose objects must be kept at `now`. Earlier hours ended at least `linger` ago,
/// which must be at least `max_clock_drift`. The result is always below [`NO_EXPIRY_HOUR`].
#[must_use]
pub(crate) fn first_retained_hour(now: Wall, linger: Duration) -> u32 {
    let linger = whole_millis(linger);
    first_hour(Wall(now.0.saturating_sub(linger))).min(NO_EXPIRY_HOUR - 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn expiry_hours_match_golden_values() {
        let hours = [0, 3_599_999, 3_600_000, 1_795_337_563_000, u64::MAX - 1, u64::MAX].map(|ms| hour_of(Horizon(ms)));
        assert_eq!(hours, [0, 0, 1, 498_704, NO_EXPIRY_HOUR, NO_EXPIRY_HOUR]);
    }

    #[test]
    fn an_hour_is_kept_until_every_clock_has_passed_it() {
        let drift = Duration::from_millis(500);
        assert_eq!(
            [0, 100, HOUR, HOUR + 499, HOUR + 500].map(|now| first_retained_hour(Wall(now), drift)),
            [0, 0, 0, 0, 1]
        );
        assert_eq!([7_200_499, 7_200_500].map(|now| first_retained_hour(Wall(now), drift)), [1, 2]);
        assert_eq!(first_retained_hour(Wall(10 * HOUR), Duration::ZERO), 10);
        assert_eq!(
            first_retained_hour(Wall(u64::MAX), drift),
            NO_EXPIRY_HOUR - 1,
            "objects without a TTL must never be dropped"
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4096))]
        /// Holds whenever the two clocks are within the allowed drift.
        #[test]
        fn droppable_hours_are_excluded_by_both_replicas(horizon in 0..20 * HOUR, now in 0..20 * HOUR, drift in 0..5000_u64, apart in -5000..=5000_i64) {
            let other = now.saturating_add_signed(apart.clamp(-(drift as i64), drift as i64));
            let hour = hour_of(Horizon(horizon));
            let dropped = hour < first_retained_hour(Wall(now), Duration::from_millis(drift));
            prop_assert!(!dropped || (hour < first_hour(Wall(now)) && hour < first_hour(Wall(other))));
            prop_assert!(!dropped || now > horizon + drift, "never before horizon + drift");
        }
    }
}
