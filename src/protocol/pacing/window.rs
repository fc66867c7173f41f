//! An AIMD congestion window for requests to one peer.

use std::time::Duration;

/// Latency up to which a response never counts as slow. Group commit on a busy peer varies latency by tens of
/// milliseconds, and shrinking the window for that would force one flush per request.
const ALWAYS_FAST: Duration = Duration::from_millis(50);
/// Multiple of the minimum latency above which a response is slow.
const SLOW_FACTOR: u32 = 4;
/// The minimum latency grows by one part in this many per response, so that an old minimum expires.
const DECAY_DIVISOR: u32 = 256;

/// A limit on in-flight requests, between 1 and a maximum. It grows by one per response during slow start, then by one
/// per window of responses. A slow or failed request halves it, at most once per window.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct AdaptiveWindow {
    size: usize,
    max_size: usize,
    fastest: Option<Duration>,
    /// Whether no request has been slow or failed yet.
    slow_start: bool,
    /// Responses since the last size adjustment.
    answers: usize,
}

impl AdaptiveWindow {
    /// Creates a window of size 1 that can grow to `max`.
    #[must_use]
    pub(crate) fn new(max: usize) -> Self {
        Self { size: 1, max_size: max.max(1), fastest: None, slow_start: true, answers: 0 }
    }

    /// Returns the number of requests allowed in flight.
    #[must_use]
    pub(crate) const fn size(&self) -> usize {
        self.size
    }

    /// Records a successful response and its latency.
    pub(crate) fn on_answer(&mut self, took: Duration) {
        let fastest = self.fastest.map_or(took, |fastest| (fastest + fastest / DECAY_DIVISOR).min(took));
        self.fastest = Some(fastest);
        if took > ALWAYS_FAST.max(fastest * SLOW_FACTOR) {
            return self.shrink();
        }
        self.answers += 1;
        if self.slow_start || self.answers >= self.size {
            self.answers = 0;
            self.size = (self.size + 1).min(self.max_size);
        }
    }

    /// Records a request that failed, was rejected or timed out.
    pub(crate) fn on_failure(&mut self) {
        self.shrink();
    }

    fn shrink(&mut self) {
        self.answers += 1;
        // Requests that were already in flight reflect the same congestion, so halve only once per window.
        if self.slow_start || self.answers >= self.size {
            self.answers = 0;
            self.size = (self.size / 2).max(1);
        }
        self.slow_start = false;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn opened(to: usize) -> AdaptiveWindow {
        let mut window = AdaptiveWindow::new(to);
        while window.size() < to {
            window.on_answer(MS);
        }
        window
    }

    #[test]
    fn slow_start_grows_to_the_maximum() {
        let mut window = AdaptiveWindow::new(64);
        (0..20).for_each(|_| window.on_answer(MS));
        assert_eq!(window.size(), 21);
        (0..200).for_each(|_| window.on_answer(ALWAYS_FAST));
        assert_eq!(window.size(), 64, "latency within the fixed threshold is never slow");
    }

    #[test]
    fn window_halves_once_per_round_then_grows_linearly() {
        let mut window = opened(64);
        window.on_answer(2 * ALWAYS_FAST);
        assert_eq!(window.size(), 32);
        (0..31).for_each(|_| window.on_answer(2 * ALWAYS_FAST));
        assert_eq!(window.size(), 32, "requests already in flight must not shrink the window again");
        window.on_failure();
        assert_eq!(window.size(), 16);
        (0..16).for_each(|_| window.on_answer(MS));
        assert_eq!(window.size(), 17);
        (0..1000).for_each(|_| window.on_failure());
        assert_eq!(window.size(), 1, "the minimum size is 1");
    }

    #[test]
    fn slow_threshold_follows_a_decaying_minimum_latency() {
        let mut far = AdaptiveWindow::new(64);
        (0..10).for_each(|_| far.on_answer(3 * ALWAYS_FAST));
        assert_eq!(far.size(), 11, "constant high latency is not congestion");
        let mut window = opened(64);
        window.on_answer(2 * ALWAYS_FAST);
        assert_eq!(window.size(), 32);
        (0..4000).for_each(|_| window.on_answer(2 * ALWAYS_FAST));
        assert_eq!(window.size(), 64, "the window must adapt to a lasting latency increase");
    }

    proptest! {
        #[test]
        fn size_stays_between_one_and_the_maximum(most in 0usize..300, answers in proptest::collection::vec((any::<bool>(), 0u64..1_000_000), 0..400)) {
            let mut window = AdaptiveWindow::new(most);
            for (fails, micros) in answers {
                if fails { window.on_failure() } else { window.on_answer(Duration::from_micros(micros)) }
                prop_assert!((1..=most.max(1)).contains(&window.size()));
            }
        }
    }
}
