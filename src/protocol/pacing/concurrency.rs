//! An adaptive limit on the number of client operations that a node runs at once.

use std::time::Duration;

/// Delay above the baseline latency that indicates queueing. The delay must also exceed a quarter of the baseline,
/// because long network paths vary more.
const QUEUEING_DELAY: Duration = Duration::from_millis(20);
/// Target for the longest wait in the admission queue.
const TARGET_QUEUE_WAIT: Duration = Duration::from_millis(300);
/// Minimum queue capacity until the throughput estimate is reliable.
const INITIAL_QUEUE_CAPACITY: usize = 512;
/// Number of consecutive slow samples that indicate overload rather than a brief spike.
const OVERLOAD_SAMPLES: u32 = 2;
/// Number of consecutive slow samples after which the limit drops to its minimum, so that a higher baseline can be
/// measured.
const REBASELINE_SAMPLES: u32 = 40;
/// Number of consecutive samples with an empty queue that end the overload state.
const RECOVERY_SAMPLES: u32 = 80;
/// Number of samples in the throughput average. It must span disk flushes, during which nothing may complete.
const RATE_WINDOW: f64 = 80.0;

/// A concurrency limit that grows while latency is near the baseline and otherwise follows Little's law.
///
/// The signal is the minimum recent latency. A slow disk, dead peer or distant region slows many operations but rarely
/// all. If even the fastest is well above the baseline, there is a queue somewhere: CPU, storage or another node.
/// Lowering concurrency then costs no throughput and lets other work run sooner.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct ConcurrencyLimit {
    limit: usize,
    /// Operations completed per second under load.
    rate: f64,
    /// Number of samples averaged in `rate`.
    rate_samples: f64,
    /// Consecutive samples in which every operation was slow.
    slow_samples: u32,
    /// Whether queueing was detected, so that the admission queue is bounded.
    overloaded: bool,
    /// Consecutive samples with an empty admission queue.
    idle_samples: u32,
}

/// Load statistics for one sampling interval.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct LoadSample {
    /// The baseline latency, measured at low concurrency.
    pub(crate) usual: Duration,
    /// The smallest latency above the baseline, or `None` if no operation completed.
    pub(crate) quickest: Option<Duration>,
    /// Number of operations completed.
    pub(crate) ended: u64,
    /// Number of operations in the admission queue.
    pub(crate) waiting: usize,
}

impl Default for ConcurrencyLimit {
    fn default() -> Self {
        Self { limit: Self::FIRST, rate: 0.0, rate_samples: 0.0, slow_samples: 0, overloaded: false, idle_samples: 0 }
    }
}

impl ConcurrencyLimit {
    /// The minimum limit: high enough to keep all processors busy, and low enough to measure the baseline latency.
    pub(crate) const LEAST: usize = 64;
    /// The initial limit.
    pub(crate) const FIRST: usize = 256;

    /// Returns the maximum number of concurrent operations.
    #[must_use]
    pub(crate) const fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the number of operations that may queue and still start in time, or `None` if the queue is unbounded.
    #[must_use]
    pub(crate) fn queue_capacity(&self) -> Option<usize> {
        let min = if self.rate_samples < RATE_WINDOW { INITIAL_QUEUE_CAPACITY } else { Self::LEAST };
        self.overloaded.then(|| min.max((self.rate * TARGET_QUEUE_WAIT.as_secs_f64()) as usize))
    }

    /// Updates the limit from a sample that covers an interval of length `time`.
    pub(crate) fn on_sample(&mut self, seen: &LoadSample, time: Duration) {
        if seen.waiting > 0 || !self.overloaded {
            let rate = seen.ended as f64 / time.as_secs_f64().max(0.001);
            self.rate_samples = RATE_WINDOW.min(self.rate_samples + 1.0);
            self.rate += (rate - self.rate) / self.rate_samples;
        }

        self.idle_samples = if seen.waiting > 0 { 0 } else { self.idle_samples + 1 };
        if self.idle_samples >= RECOVERY_SAMPLES {
            self.limit = self.limit.max(Self::FIRST);
            self.slow_samples = 0;
            self.overloaded = false;
        }

        // A sample without completions has no latency signal.
        let Some(quickest) = seen.quickest else { return };
        let long = QUEUEING_DELAY.max(seen.usual / 4);
        if quickest <= long {
            self.slow_samples = 0;
            if seen.waiting > 0 {
                self.limit += self.limit / if self.overloaded { 16 } else { 4 };
            }
            return;
        }

        self.slow_samples += 1;
        if self.slow_samples >= OVERLOAD_SAMPLES && !self.overloaded {
            // Restart the average: earlier throughput reflected demand, not capacity.
            self.overloaded = true;
            self.rate_samples = 0.0;
        }

        if self.slow_samples >= REBASELINE_SAMPLES {
            self.limit = Self::LEAST;
        } else if self.overloaded {
            self.limit = Self::LEAST.max((self.rate * (seen.usual + long).as_secs_f64()) as usize);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(100);

    /// Applies a sample with a 90 ms baseline and returns the new limit. `quickest` is in milliseconds above the
    /// baseline.
    fn limit_after(
        limit: &mut ConcurrencyLimit,
        quickest: impl Into<Option<u64>>,
        ended: u64,
        waiting: usize,
    ) -> usize {
        let usual = Duration::from_millis(90);
        let quickest = quickest.into().map(Duration::from_millis);
        limit.on_sample(&LoadSample { usual, quickest, ended, waiting }, INTERVAL);
        limit.limit()
    }

    #[test]
    fn limit_grows_until_queueing_is_detected() {
        let mut limit = ConcurrencyLimit::default();
        for _ in 0..20 {
            let max = limit.limit();
            assert_eq!(limit_after(&mut limit, 20, 500, 1), max + max / 4);
            assert_eq!(limit_after(&mut limit, 300, 500, 900), limit.limit(), "one slow sample is ignored");
            assert_eq!(limit.queue_capacity(), None);
        }
        let max = limit_after(&mut limit, 300, 500, 0);
        assert_eq!(max, 562, "5,000 a second, within 112 ms");
        for _ in 0..10 {
            assert_eq!(limit.queue_capacity(), Some(1500), "the queue takes 300 ms of work");
            assert_eq!(limit_after(&mut limit, 300, 500, 900), max);
        }
        assert_eq!(limit_after(&mut limit, None, 0, 900), max, "an empty sample is ignored");
        assert!(limit_after(&mut limit, 300, 400, 900) < max);
        let bound = limit.limit();
        assert_eq!(limit_after(&mut limit, 20, 500, 900), bound + bound / 16, "the limit probes upwards slowly");
        let bound = limit.limit();
        for _ in 1..RECOVERY_SAMPLES {
            assert_eq!(limit_after(&mut limit, 20, 500, 0), bound);
            assert!(limit.queue_capacity().is_some());
        }
        limit_after(&mut limit, 20, 500, 0);
        assert_eq!(limit.queue_capacity(), None, "an idle queue ends the overload state");
    }

    #[test]
    fn low_throughput_shrinks_the_queue() {
        let mut limit = ConcurrencyLimit::default();
        limit_after(&mut limit, 300, 10, 900);
        assert_eq!(
            (limit_after(&mut limit, 300, 10, 900), limit.queue_capacity()),
            (ConcurrencyLimit::LEAST, Some(INITIAL_QUEUE_CAPACITY))
        );
        for _ in 0..80 {
            limit_after(&mut limit, 300, 10, 900);
        }
        assert_eq!((limit.limit(), limit.queue_capacity()), (ConcurrencyLimit::LEAST, Some(ConcurrencyLimit::LEAST)));
    }
}
