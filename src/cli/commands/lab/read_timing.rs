//! Estimates from the nodes' samples how many of an application's reads closely follow a write to their key.
//!
//! Such a read is the likeliest to be stale, and no statistic of rates and keys reveals it. Where the samples leave doubt,
//! the estimate is high.

use std::time::Duration;

use super::cluster_reports::ClusterReports;
use super::traffic::Traffic;
use crate::cli::lab::spec::{QuorumSetting, Share, Spec};
use crate::cli::lab::stats::Proportion;
use crate::platform::metrics::READ_AGES;

/// Allows for flushes, processing and the differences between clocks.
const MARGIN: Duration = Duration::from_millis(20);
/// Factor by which the estimated rate of writes to a key may be too low.
const RATE_TOLERANCE: f64 = 2.0;

/// The sampled reads that came within `window` of the start of a write to their key.
pub(super) struct ReadTiming {
    pub(super) window: Duration,
    pub(super) close: Proportion,
}

impl ReadTiming {
    /// `setting` is the bucket's current one, if the lab can measure it.
    pub(super) fn of(reports: &ClusterReports, spec: &Spec, setting: Option<QuorumSetting>) -> Self {
        // A client that waits for its write reads that much later. A faster level would let it read sooner.
        let is_local = |setting: QuorumSetting| spec.homes().into_iter().all(|home| setting.writes_locally(home));
        let round_trips = if setting.is_some_and(is_local) { 0.5 } else { 2.5 };
        let needed = MARGIN + spec.disk.flush.0 * 2 + spec.longest_round_trip().mul_f64(round_trips);
        let window = READ_AGES.into_iter().find(|age| *age >= needed).unwrap_or(Duration::MAX);

        let up_to = |age: Duration| reports.members.iter().map(|member| member.samples.not_older_than(age)).sum();
        Self { window, close: Proportion::new(up_to(window), up_to(Duration::MAX)) }
    }

    /// Returns the share of the application's reads that follow a write by more than chance.
    pub(super) fn share(&self, traffic: Option<&Traffic>) -> Share {
        // The workload's other reads meet a recent write as often as the real ones do by chance.
        let writes = traffic.map_or(0.0, Traffic::writes_per_key) * RATE_TOLERANCE * self.window.as_secs_f64();
        let distant_by_chance = (-writes).exp().max(f64::MIN_POSITIVE);
        let follows = 1.0 - (1.0 - self.close.ci95[1]) / distant_by_chance;

        // The nodes also sample the reads that a client sends before a put.
        let follows = follows * traffic.map_or(1.0, Traffic::all_reads_per_read);
        Share { percent: (follows.clamp(0.0, 1.0) * 10_000.0).ceil() / 100.0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_is_as_high_as_the_samples_allow() {
        for (close, samples, keys, expected) in [
            (0, 0, 1_000_000, 100.0..=100.0),
            (0, 0, 1, 100.0..=100.0),
            (352, 352, 1_000_000, 100.0..=100.0),
            (352, 352, 1, 100.0..=100.0),
            (300, 1000, 1_000_000, 30.0..=34.0),
            (0, 100, 1_000_000, 3.0..=4.0),
            (0, 100_000, 1_000_000, 0.0..=0.01),
            // Each key is written once a second, so a tenth of the reads follow by chance.
            (95, 1000, 100, 0.0..=0.0),
        ] {
            let timing = ReadTiming { window: Duration::from_millis(100), close: Proportion::new(close, samples) };
            let percent = timing.share(Some(&Traffic::even(100, 100, keys))).percent;
            assert!(expected.contains(&percent), "{close} of {samples} with {keys} keys: {percent}");
        }
    }
}
