//! Latency quantiles over a peer's recent responses.

use std::time::Duration;

/// Number of samples kept; enough for six of them to exceed the p95.
const WINDOW_SIZE: usize = 128;
/// Number of samples between recomputations of the quantiles.
const RECOMPUTE_EVERY: u32 = 16;
/// Minimum number of samples for reporting quantiles.
const MIN_SAMPLES: usize = 16;

/// A sliding window of one peer's response latencies. Quantiles are cached and recomputed every 16 samples.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct LatencyWindow {
    /// Ring buffer of latencies in microseconds.
    samples: Vec<u32>,
    next: usize,
    since: u32,
    median: Option<u32>,
    p95: Option<u32>,
}

impl LatencyWindow {
    /// Records a response latency, capped at about 71 minutes.
    pub(crate) fn record(&mut self, took: Duration) {
        let micros = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        if self.samples.len() < WINDOW_SIZE {
            self.samples.push(micros);
        } else {
            self.samples[self.next] = micros;
        }
        self.next = (self.next + 1) % WINDOW_SIZE;

        self.since += 1;
        if self.since >= RECOMPUTE_EVERY && self.samples.len() >= MIN_SAMPLES {
            self.since = 0;
            let mut samples = self.samples.clone();
            let half = (samples.len() - 1) / 2;
            let upper = (samples.len() * 95).div_ceil(100) - 1;
            let (below, p95, _) = samples.select_nth_unstable(upper);
            self.p95 = Some(*p95);
            self.median = Some(*below.select_nth_unstable(half).1);
        }
    }

    /// Returns the median latency, used to rank peers, or `None` if there are too few samples.
    #[must_use]
    pub(crate) fn median(&self) -> Option<Duration> {
        self.median.map(|micros| Duration::from_micros(micros.into()))
    }

    /// Returns the 95th percentile latency, used as the hedge delay, or `None` if there are too few samples.
    #[must_use]
    pub(crate) fn p95(&self) -> Option<Duration> {
        self.p95.map(|micros| Duration::from_micros(micros.into()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn quantiles_cover_the_last_128_samples() {
        let mut window = LatencyWindow::default();
        (1..=15).for_each(|ms| window.record(Duration::from_millis(ms)));
        assert_eq!((window.median(), window.p95()), (None, None));
        (16..=128).for_each(|ms| window.record(Duration::from_millis(ms)));
        assert_eq!(window.median(), Some(Duration::from_millis(64)));
        assert_eq!(window.p95(), Some(Duration::from_millis(122)));
        (0..128).for_each(|_| window.record(Duration::from_millis(1)));
        assert_eq!(window.p95(), Some(Duration::from_millis(1)), "old samples must be evicted");
    }

    proptest! {
        #[test]
        fn p95_is_the_smallest_bound_on_95_percent_of_samples(
            blocks in 1usize..20, samples in proptest::collection::vec(any::<u32>(), 320),
        ) {
            let mut window = LatencyWindow::default();
            let samples = &samples[..blocks * 16];
            samples.iter().for_each(|micros| window.record(Duration::from_micros((*micros).into())));
            let kept = &samples[samples.len().saturating_sub(WINDOW_SIZE)..];
            let within = |limit: Duration| kept.iter().filter(|m| Duration::from_micros((**m).into()) <= limit).count();
            let (median, p95) = (window.median().unwrap(), window.p95().unwrap());
            prop_assert!(within(p95) * 100 >= kept.len() * 95 && within(median) * 2 >= kept.len());
            let below = |limit: Duration| kept.iter().filter(|m| Duration::from_micros((**m).into()) < limit).count();
            prop_assert!(below(p95) * 100 < kept.len() * 95, "the p95 is not the smallest bound");
        }
    }
}
