//! A token bucket rate limiter.

use std::time::Duration;

use crate::protocol::types::Mono;

/// Internal units per token, chosen so that one token per second is one unit per microsecond.
const UNITS_PER_TOKEN: u128 = 1_000_000;

/// A token bucket. It uses integer arithmetic, so it does not drift or depend on how often it is polled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TokenBucket {
    per_second: u64,
    burst: u64,
    level: u128,
    last_refill: Mono,
}

impl TokenBucket {
    /// Creates a full bucket of `burst` tokens that refills at `per_second`.
    #[must_use]
    pub(crate) fn new(per_second: u64, burst: u64, now: Mono) -> Self {
        Self { per_second, burst, level: u128::from(burst) * UNITS_PER_TOKEN, last_refill: now }
    }

    /// Takes `tokens`, or takes none and returns the time to wait. The wait is [`Duration::MAX`] if the request can
    /// never succeed.
    pub(crate) fn take(&mut self, now: Mono, tokens: u64) -> Result<(), Duration> {
        self.fill(now);
        let wanted = u128::from(tokens) * UNITS_PER_TOKEN;
        if wanted <= self.level {
            self.level -= wanted;
            return Ok(());
        }
        if tokens > self.burst || self.per_second == 0 {
            return Err(Duration::MAX);
        }
        let micros = (wanted - self.level).div_ceil(u128::from(self.per_second));
        Err(Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX)))
    }

    /// Returns the number of whole tokens available.
    pub(crate) fn available(&mut self, now: Mono) -> u64 {
        self.fill(now);
        u64::try_from(self.level / UNITS_PER_TOKEN).unwrap_or(u64::MAX)
    }

    fn fill(&mut self, now: Mono) {
        let gained = now.since(self.last_refill).as_micros().saturating_mul(u128::from(self.per_second));
        self.level = self.level.saturating_add(gained).min(u128::from(self.burst) * UNITS_PER_TOKEN);
        self.last_refill = self.last_refill.max(now);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn empty_bucket_returns_the_wait_time() {
        let mut bucket = TokenBucket::new(10, 2, Mono(0));
        assert_eq!(bucket.take(Mono(0), 2), Ok(()));
        assert_eq!(bucket.take(Mono(0), 1), Err(Duration::from_millis(100)));
        assert_eq!(bucket.take(Mono(99_999), 1), Err(Duration::from_micros(1)));
        assert_eq!(bucket.take(Mono(100_000), 1), Ok(()));
        assert_eq!(bucket.take(Mono(100_000), 3), Err(Duration::MAX));
        assert_eq!(TokenBucket::new(0, 1, Mono(0)).take(Mono(0), 2), Err(Duration::MAX));
        assert_eq!(bucket.available(Mono(9_000_000)), 2);
    }

    proptest! {
        #[test]
        fn rate_and_burst_are_enforced_and_waits_are_exact(
            per_second in 1u64..10_000, burst in 1u64..100, steps in proptest::collection::vec((0u64..500_000, 1u64..20), 1..60),
        ) {
            let mut bucket = TokenBucket::new(per_second, burst, Mono(0));
            let mut now = Mono(0);
            let mut taken = 0u64;
            for (step, tokens) in steps {
                now = Mono(now.0 + step);
                match bucket.take(now, tokens) {
                    Ok(()) => taken += tokens,
                    Err(wait) if wait < Duration::MAX => {
                        let mut early = bucket;
                        prop_assert!(early.take(now + wait - Duration::from_micros(1), tokens).is_err(), "too long");
                        prop_assert_eq!(bucket.clone().take(now + wait, tokens), Ok(()), "too short");
                    }
                    Err(_) => prop_assert!(tokens > burst),
                }
                prop_assert!(u128::from(taken) * UNITS_PER_TOKEN <= u128::from(burst) * UNITS_PER_TOKEN + u128::from(now.0) * u128::from(per_second));
            }
        }
    }
}
