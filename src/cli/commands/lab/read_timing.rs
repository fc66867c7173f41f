//! Estimates from the nodes' samples how many of an application's reads closely follow a write to their key.
//!
//! Such a read is the likeliest to be stale, and no statistic of rates and keys reveals it. Where the samples leave doubt,
//! the estimate is high.

use std::time::Duration;

use super::cluster_reports::ClusterReports;
use crate::cli::lab::spec::{QuorumSetting, Spec};
use crate::cli::lab::stats::Proportion;
use crate::kv::admin::ReadSamples;

/// Allows for processing and the differences between clocks.
const MARGIN: Duration = Duration::from_millis(20);

/// The times between the start of a write and the sampled reads of its key.
pub(super) struct ReadTiming {
    pub(super) window: Duration,
    /// The reads within the window.
    pub(super) close: Proportion,
    /// The reads within the next period of that length.
    later: Proportion,
    pub(super) is_recent: bool,
}

impl ReadTiming {
    /// Uses the recent samples if they show more such reads than all. `setting` is the bucket's, if the lab can measure it.
    pub(super) fn of(reports: &ClusterReports, spec: &Spec, setting: Option<QuorumSetting>) -> Self {
        // A client that waits for its write reads that much later. A faster level would let it read sooner.
        let is_local = |setting: QuorumSetting| spec.homes().into_iter().all(|home| setting.writes_locally(home));
        let round_trips = if setting.is_some_and(is_local) { 0.5 } else { 2.5 };
        let needed = MARGIN + spec.disk.flush.0 * 2 + spec.longest_round_trip().mul_f64(round_trips);
        let window_ms = (needed.as_millis() as u64).next_power_of_two();

        let timing = |is_recent| {
            let samples = || reports.samples(None, is_recent);
            // Beyond the nodes' last class, every read may be close.
            let up_to = |ms: u64| -> u64 {
                samples()
                    .map(|own: &ReadSamples| own.after_write_ms.get(&ms.to_string()).copied().unwrap_or(own.sampled))
                    .sum()
            };
            let has_later = samples().all(|own| own.after_write_ms.contains_key(&(2 * window_ms).to_string()));
            let all = samples().map(|own| own.sampled).sum();
            let later = if has_later { up_to(2 * window_ms).saturating_sub(up_to(window_ms)) } else { 0 };
            let [close, later] = [up_to(window_ms), later].map(|count| Proportion::new(count, all));
            Self { window: Duration::from_millis(window_ms), close, later, is_recent }
        };
        let [total, recent] = [false, true].map(timing);
        if recent.share() > total.share() { recent } else { total }
    }

    /// Returns the share of the reads that follow a write by more than chance.
    ///
    /// Chance puts at least as many reads in the window as in the period after it, and the workload has those anyway.
    pub(super) fn share(&self) -> f64 {
        // The samples of two minutes are too few for a bound that any limit could meet.
        let close = if self.is_recent { self.close.share.unwrap_or(0.0) } else { self.close.ci95[1] };
        let later = if self.is_recent { self.later.share.unwrap_or(0.0) } else { self.later.ci95[0] };
        (close - later).max(0.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_is_as_high_as_the_samples_allow() {
        for (close, later, samples, expected) in [
            (0, 0, 0, 1.0..=1.0),
            (352, 0, 352, 0.999..=1.0),
            (0, 0, 100, 0.03..=0.04),
            (0, 0, 100_000, 0.0..=0.0001),
            // On busy keys, a tenth of the reads are close by chance.
            (10_000, 9_900, 100_000, 0.0..=0.005),
            (300, 90, 1000, 0.21..=0.27),
        ] {
            let [close, later] = [close, later].map(|count| Proportion::new(count, samples));
            let share = ReadTiming { window: Duration::from_millis(128), close, later, is_recent: false }.share();
            assert!(expected.contains(&share), "{close:?} and {later:?}: {share}");
        }
    }
}
