//! One series of delays, and the decision whether it is an outlier.

use std::collections::VecDeque;
use std::time::Duration;

use super::report::MAX_DELAY;
use crate::protocol::types::Mono;

/// Age at which a sample stops counting.
const WINDOW: Duration = Duration::from_secs(3);
/// A relapse within this time doubles the recovery time, up to `MAX_DOUBLINGS` times.
const RELAPSE_TIME: Duration = Duration::from_secs(60);
const MAX_DOUBLINGS: u32 = 3;

/// The thresholds of degradation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    /// Delay below which no sample is slow.
    pub(super) min_delay: Duration,
    /// Multiple of the peers' delay from which a sample is slow.
    pub(super) factor: u32,
    /// Time without a slow sample after which a node has recovered.
    pub(super) recovery: Duration,
}

impl Rules {
    pub(crate) const DEFAULT: Self =
        Self { min_delay: Duration::from_millis(100), factor: 4, recovery: Duration::from_secs(3) };

    /// Returns whether `delay` is slow where another node has the delay `usual`.
    pub(crate) fn is_slow(&self, delay: Duration, usual: Duration) -> bool {
        delay.min(MAX_DELAY) >= self.min_delay.max(usual * self.factor)
    }
}

#[derive(Default)]
pub(super) struct Signal {
    samples: VecDeque<(Mono, Duration)>,
    last_slow: Option<Mono>,
    /// The number of slow samples in the latest episode.
    pub(super) slow_samples: usize,
    doublings: u32,
}

impl Signal {
    pub(super) fn record(&mut self, now: Mono, delay: Duration) {
        while self.samples.pop_front_if(|(at, _)| now.since(*at) >= WINDOW).is_some() {}
        self.samples.push_back((now, delay));
    }

    /// Returns the `n`th longest recent delay, counted from 1.
    pub(super) fn longest(&self, n: usize) -> Duration {
        let mut delays: Vec<Duration> = self.samples.iter().map(|(_, delay)| *delay).collect();
        delays.sort_unstable();
        delays.into_iter().nth_back(n - 1).unwrap_or_default()
    }

    /// Judges the latest sample against the peers' delay `usual`. It takes `needed` slow samples to start an episode, and
    /// one to extend it.
    pub(super) fn judge(&mut self, rules: &Rules, needed: usize, usual: Duration) {
        let Some(&(now, _)) = self.samples.back().filter(|(_, delay)| rules.is_slow(*delay, usual)) else { return };
        if self.is_slow(rules, now) {
            self.slow_samples += 1;
        } else if rules.is_slow(self.longest(needed), usual) {
            let is_relapse = self.last_slow.is_some_and(|last| now.since(last) < RELAPSE_TIME);
            self.doublings = if is_relapse { MAX_DOUBLINGS.min(self.doublings + 1) } else { 0 };
            self.slow_samples = needed;
        } else {
            return;
        }
        self.last_slow = Some(now);
    }

    pub(super) fn is_slow(&self, rules: &Rules, now: Mono) -> bool {
        self.last_slow.is_some_and(|last| now.since(last) <= rules.recovery * (1 << self.doublings))
    }

    /// Forgets the samples and relapses, which an outage explains. The outage does not count toward a recovery.
    pub(super) fn excuse(&mut self, rules: &Rules, now: Mono) {
        let last_slow = if self.is_slow(rules, now) { Some(now) } else { self.last_slow };
        *self = Self { last_slow, ..Self::default() };
    }
}
