//! Counts of one bucket's sampled reads: how soon they followed a write, and whether they missed one.

use std::time::Duration;

use crate::protocol::types::Mono;

/// The upper bounds of the classes of time between a write and a read of its key. Each is twice the one before.
pub(crate) const READ_AGES_MS: [u64; 7] = [32, 64, 128, 256, 512, 1024, 2048];
const MINUTE_US: u64 = 60_000_000;

/// One read in the sample of `node.staleness.sample`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadSample {
    /// The time since the key's latest write, or `None` if it has had none.
    pub(crate) age: Option<Duration>,
    /// Whether the read missed a write, if it was weak and so was checked.
    pub(crate) is_stale: Option<bool>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SampleTotals {
    pub(crate) sampled: u64,
    /// The reads up to each of [`READ_AGES_MS`].
    pub(crate) within: [u64; READ_AGES_MS.len()],
    pub(crate) checked: u64,
    pub(crate) stale: u64,
}

impl SampleTotals {
    fn add(&mut self, ReadSample { age, is_stale }: ReadSample) {
        self.sampled += 1;
        for (count, bound) in self.within.iter_mut().zip(READ_AGES_MS) {
            *count += u64::from(age.is_some_and(|age| age <= Duration::from_millis(bound)));
        }
        self.checked += u64::from(is_stale.is_some());
        self.stale += u64::from(is_stale == Some(true));
    }
}

/// The totals since the node started, and for recent reads alone, which a long history would otherwise hide.
#[derive(Debug, Default)]
pub(crate) struct SampleHistory {
    pub(crate) total: SampleTotals,
    /// The minute of the latest sample.
    minute: u64,
    /// The totals since the start of the minute before that, and since the start of that minute.
    since: [SampleTotals; 2],
}

impl SampleHistory {
    pub(super) fn add(&mut self, sample: ReadSample, now: Mono) {
        (self.since, self.minute) = (self.since_at(now), now.0 / MINUTE_US);
        self.since.iter_mut().chain([&mut self.total]).for_each(|totals| totals.add(sample));
    }

    /// Returns the totals of the last one to two minutes.
    pub(crate) fn recent(&self, now: Mono) -> SampleTotals {
        self.since_at(now)[0]
    }

    fn since_at(&self, now: Mono) -> [SampleTotals; 2] {
        match (now.0 / MINUTE_US).saturating_sub(self.minute) {
            0 => self.since,
            1 => [self.since[1], SampleTotals::default()],
            _ => Default::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_totals_forget_the_samples_before_the_previous_minute() {
        let at = |seconds: u64| Mono(seconds * 1_000_000);
        let mut history = SampleHistory::default();
        for second in [10, 50, 70, 130] {
            history.add(ReadSample { age: Some(Duration::from_millis(100)), is_stale: Some(second > 60) }, at(second));
        }

        assert_eq!([130, 190, 250].map(|second| history.recent(at(second)).sampled), [2, 1, 0]);
        assert_eq!((history.total.within, history.total.stale), ([0, 0, 4, 4, 4, 4, 4], 2));
    }
}
