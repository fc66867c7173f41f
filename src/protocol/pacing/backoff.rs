//! Exponential backoff with full jitter, so that callers that fail together do not retry together.

use std::time::Duration;

use crate::protocol::types::whole_micros;

/// An exponential backoff policy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Backoff {
    /// Maximum delay before the first retry.
    pub(crate) base: Duration,
    /// Maximum delay before any retry.
    pub(crate) cap: Duration,
}

impl Backoff {
    /// Returns the maximum delay before retry `attempt` (zero-based). It doubles with each attempt, up to the cap.
    #[must_use]
    pub(crate) fn ceiling(self, attempt: u32) -> Duration {
        self.base.saturating_mul(1u32.checked_shl(attempt).unwrap_or(u32::MAX)).min(self.cap)
    }

    /// Returns the delay before retry `attempt` (zero-based), chosen by `random` uniformly between zero and the
    /// ceiling.
    #[must_use]
    pub(crate) fn delay(self, attempt: u32, random: u64) -> Duration {
        let ceiling = whole_micros(self.ceiling(attempt));
        // The high half of the product spreads the bits evenly over 0..=ceiling, without a division.
        Duration::from_micros(u64::try_from((u128::from(random) * (u128::from(ceiling) + 1)) >> 64).unwrap_or(ceiling))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ceiling_doubles_up_to_the_cap() {
        let backoff = Backoff { base: Duration::from_millis(50), cap: Duration::from_secs(1) };
        let ceilings: Vec<_> = [0, 1, 2, 4, 5, 31, 32, u32::MAX].map(|n| backoff.ceiling(n).as_millis()).into();
        assert_eq!(ceilings, [50, 100, 200, 800, 1000, 1000, 1000, 1000]);
        assert_eq!(backoff.delay(0, 0), Duration::ZERO);
        assert_eq!(backoff.delay(0, u64::MAX), Duration::from_millis(50));
        assert_eq!(backoff.delay(0, 1 << 63), Duration::from_millis(25));
    }

    proptest! {
        #[test]
        fn delay_stays_between_zero_and_the_ceiling(base in 0u64..u64::MAX, cap in 0u64..u64::MAX, n: u32, a: u64, b: u64) {
            let backoff = Backoff { base: Duration::from_micros(base), cap: Duration::from_micros(cap) };
            prop_assert!(backoff.delay(n, a) <= backoff.ceiling(n));
            prop_assert!(backoff.ceiling(n) <= backoff.ceiling(n.saturating_add(1)));
            prop_assert!(backoff.ceiling(n) <= backoff.cap);
            prop_assert!(backoff.delay(n, a.min(b)) <= backoff.delay(n, a.max(b)), "the delay must be monotonic in the random input");
        }
    }
}
