//! A circuit breaker: suspends calls to a failing peer, then probes it with a single call.

use std::time::Duration;

use super::Backoff;
use crate::protocol::types::Mono;

/// The thresholds and timing of a circuit breaker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BreakerRules {
    /// Number of consecutive failures that open the breaker; at least 1.
    pub failures: u32,
    /// Minimum delay before a probe.
    pub pause: Duration,
    /// Additional delay, which grows with each failed probe.
    pub backoff: Backoff,
}

impl Default for BreakerRules {
    fn default() -> Self {
        let backoff = Backoff { base: Duration::from_millis(100), cap: Duration::from_secs(5) };
        Self { failures: 5, pause: Duration::from_millis(100), backoff }
    }
}

/// The state of a circuit breaker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BreakerState {
    /// Calls are allowed.
    Closed,
    /// Calls are blocked.
    Open {
        /// The time from which a probe is allowed.
        until: Mono,
    },
    /// One probe is in flight, and other calls are blocked.
    HalfOpen {
        /// The time from which another probe is allowed if no outcome has been reported.
        until: Mono,
    },
}

/// A circuit breaker for one peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Breaker {
    rules: BreakerRules,
    state: BreakerState,
    failures: u32,
    probes: u32,
}

impl Breaker {
    /// Creates a closed breaker.
    #[must_use]
    pub const fn new(rules: BreakerRules) -> Self {
        Self { rules, state: BreakerState::Closed, failures: 0, probes: 0 }
    }

    /// Returns the current state.
    #[must_use]
    pub const fn state(&self) -> BreakerState {
        self.state
    }

    /// Returns whether a call may be made now; the caller must then report its outcome. If a probe's outcome is not
    /// reported within `timeout`, another probe is allowed.
    pub fn allow(&mut self, now: Mono, timeout: Duration) -> bool {
        match self.state {
            BreakerState::Closed => true,
            BreakerState::Open { until } | BreakerState::HalfOpen { until } if now < until => false,
            BreakerState::Open { .. } | BreakerState::HalfOpen { .. } => {
                self.state = BreakerState::HalfOpen { until: now + timeout };
                true
            }
        }
    }

    /// Records a response of any kind from the peer and closes the breaker.
    pub fn succeeded(&mut self) {
        *self = Self::new(self.rules);
    }

    /// Records a failed call. `random` provides the jitter for the probe delay.
    pub fn failed(&mut self, now: Mono, random: u64) {
        self.failures = self.failures.saturating_add(1);
        match self.state {
            BreakerState::Closed if self.failures < self.rules.failures => {}
            // Late failures of earlier calls do not extend the open period.
            BreakerState::Open { .. } => {}
            BreakerState::Closed | BreakerState::HalfOpen { .. } => {
                let pause = self.rules.pause + self.rules.backoff.delay(self.probes, random);
                self.probes = self.probes.saturating_add(1);
                self.state = BreakerState::Open { until: now + pause };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

    #[test]
    fn breaker_opens_after_consecutive_failures_and_closes_on_successful_probe() {
        let mut breaker = Breaker::new(BreakerRules::default());
        (0..4).for_each(|_| breaker.failed(Mono(0), 0));
        assert!(breaker.allow(Mono(0), PROBE_TIMEOUT));
        breaker.succeeded();
        (0..4).for_each(|_| breaker.failed(Mono(0), 0));
        assert_eq!(breaker.state(), BreakerState::Closed, "a success resets the failure count");
        breaker.failed(Mono(0), 0);
        assert_eq!(breaker.state(), BreakerState::Open { until: Mono(100_000) });
        breaker.failed(Mono(50_000), u64::MAX);
        assert!(!breaker.allow(Mono(99_999), PROBE_TIMEOUT));
        assert!(breaker.allow(Mono(100_000), PROBE_TIMEOUT), "one probe");
        assert!(!breaker.allow(Mono(100_000), PROBE_TIMEOUT), "only one probe is allowed at a time");
        let mut other = breaker;
        breaker.failed(Mono(100_000), u64::MAX);
        assert_eq!(breaker.state(), BreakerState::Open { until: Mono(400_000) }, "100 ms pause plus 200 ms backoff");
        assert!(other.allow(Mono(1_100_000), PROBE_TIMEOUT), "an unreported probe must time out");
        other.succeeded();
        assert!(other.allow(Mono(1_100_000), PROBE_TIMEOUT) && other.allow(Mono(1_100_000), PROBE_TIMEOUT));
    }

    proptest! {
        #[test]
        fn probes_are_spaced_by_the_pause_and_never_stop(
            steps in proptest::collection::vec((0u64..300_000, 0u8..4, any::<u64>()), 1..200),
        ) {
            let rules = BreakerRules::default();
            let mut breaker = Breaker::new(rules);
            let mut now = Mono(0);
            let mut probe: Option<Mono> = None;
            for (step, what, random) in steps {
                now = Mono(now.0 + step);
                let closed = breaker.state() == BreakerState::Closed;
                match what {
                    0 => breaker.failed(now, random),
                    1 => breaker.succeeded(),
                    _ => {
                        let passed = breaker.allow(now, PROBE_TIMEOUT);
                        prop_assert!(passed || !closed);
                        if passed && !closed {
                            prop_assert!(probe.is_none_or(|last| now.since(last) >= rules.pause));
                            probe = Some(now);
                        }
                    }
                }
                if breaker.state() == BreakerState::Closed {
                    probe = None;
                }
                let longest = PROBE_TIMEOUT + rules.pause + rules.backoff.cap;
                prop_assert!(breaker.clone().allow(now + longest, PROBE_TIMEOUT), "the breaker never allows another probe");
            }
        }
    }
}
