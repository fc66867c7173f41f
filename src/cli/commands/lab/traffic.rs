//! Estimates an application's requests from a bucket's statistics, and scales them to a workload that simulates quickly.
//!
//! A read is stale only if its key has just been written. The chance of that grows with the rate of writes, and with the
//! chance that two requests name the same key. The scaled workload keeps the product of the two.

use super::cluster_reports::ClusterReports;
use crate::cli::lab::spec::{Kind, Share};
use crate::kv::WriteOptions;
use crate::kv::context_read::ContextRead;

/// Fewer requests say too little about the mix.
const MIN_REQUESTS: u64 = 30;
const SIMULATED_RATES: (f64, f64) = (100.0, 2000.0);
const MAX_SIMULATED_KEYS: f64 = 2000.0;
/// The reads that must be left over for the writes to count as the clients' puts. A put's read and write are counted at
/// different moments, and a put can fail between them.
const READ_TOLERANCE: f64 = 0.95;

/// An application's requests to one bucket in the last minute.
pub(super) struct Traffic {
    /// Without those that a client sends before a write.
    pub(super) reads: u64,
    /// With them.
    all_reads: u64,
    pub(super) writes: u64,
    pub(super) seconds: u64,
    /// Whether the writes are single requests.
    pub(super) is_raw: bool,
    pub(super) keys: u64,
    /// The share of the requests that name the busiest key, if the nodes report one.
    pub(super) hottest_share: Option<f64>,
    /// The chance that two requests name the same key.
    collision_chance: f64,
}

impl Traffic {
    /// Returns `None` if the bucket had too few requests. `is_raw` is the user's statement, if any.
    pub(super) fn estimate(reports: &ClusterReports, kind: Kind, is_raw: Option<bool>) -> Option<Self> {
        let statistics = reports.statistics.as_ref().filter(|counts| counts.reads + counts.writes >= MIN_REQUESTS)?;
        let view = &reports.bucket.view;

        let write = WriteOptions { w: view.w.parse().ok()?, sloppy: view.sloppy, ..WriteOptions::default() };
        let kind = if kind == Kind::Siblings && write.can_overwrite() { Kind::Overwrite } else { kind };
        let context_reads = statistics.writes * reads_per_put(kind, ContextRead::new(view.r.parse().ok()?, write.w));
        let is_raw = is_raw.unwrap_or((statistics.reads as f64) < READ_TOLERANCE * context_reads as f64);
        let reads = if is_raw { statistics.reads } else { statistics.reads.saturating_sub(context_reads) };

        let hot_counts: Vec<u64> =
            reports.hot.iter().flat_map(|hot| &hot.by_requests.keys).map(|key| key.requests).collect();
        let all = reports.hot.as_ref().map_or(0, |hot| hot.requests).max(hot_counts.iter().sum());
        let keys = statistics.keys.max(hot_counts.len() as u64).max(1);
        Some(Self {
            reads,
            all_reads: statistics.reads,
            writes: statistics.writes,
            seconds: statistics.seconds.max(1),
            is_raw,
            keys,
            hottest_share: hot_counts.iter().max().map(|count| *count as f64 / all.max(1) as f64),
            collision_chance: collision_chance(&hot_counts, all, keys),
        })
    }

    pub(super) fn rate(&self) -> f64 {
        (self.reads + self.writes) as f64 / self.seconds as f64
    }

    /// Returns the reads that the nodes count for each one of the application.
    pub(super) fn all_reads_per_read(&self) -> f64 {
        (self.all_reads as f64 / self.reads.max(1) as f64).max(1.0)
    }

    /// Returns one second of requests to equally busy keys.
    #[cfg(test)]
    fn even(reads: u64, writes: u64, keys: u64) -> Self {
        let collision_chance = 1.0 / keys as f64;
        Self { reads, all_reads: reads, writes, seconds: 1, is_raw: false, keys, hottest_share: None, collision_chance }
    }

    /// Returns the share of reads. It stays between 1% and 99.9%, so that a simulation has both reads and writes.
    pub(super) fn read_share(&self) -> Share {
        let permille = 1000.0 * self.reads as f64 / (self.reads + self.writes).max(1) as f64;
        Share { percent: permille.round().clamp(10.0, 999.0) / 10.0 }
    }

    /// Returns a rate and a number of equally busy keys. Only if `may_scale` does the rate differ from the real one.
    pub(super) fn scaled(&self, may_scale: bool) -> (u32, usize) {
        let (min_rate, max_rate) = SIMULATED_RATES;
        let rate_per_key = self.rate() * self.collision_chance;
        let rate = if may_scale {
            // There is at least one key, however busy.
            self.rate().min(MAX_SIMULATED_KEYS * rate_per_key).clamp(min_rate, max_rate).max(rate_per_key)
        } else {
            self.rate()
        };

        let keys = (rate / rate_per_key).round().clamp(1.0, MAX_SIMULATED_KEYS);
        (rate.round().clamp(1.0, 50_000.0) as u32, keys as usize)
    }
}

/// Returns the number of reads that a shipped client sends before a put.
fn reads_per_put(kind: Kind, reads: ContextRead) -> u64 {
    let at_r = u64::from(reads.r.is_some());
    match kind {
        Kind::Siblings if reads.r_is_enough() => 1,
        Kind::Siblings => at_r + 1,
        Kind::Overwrite => at_r,
        Kind::LastWriteWins | Kind::Counter => 0,
    }
}

/// Returns the chance that two of `all` requests name the same key, if the keys without a count are equally busy.
fn collision_chance(hot_counts: &[u64], all: u64, keys: u64) -> f64 {
    let all = all.max(1) as f64;
    let among_hot: f64 =
        hot_counts.iter().map(|count| *count as f64 * count.saturating_sub(1) as f64 / all / all).sum();

    // Reads may name more keys than the bucket has, but none of the others is busier than a listed one.
    let rest = 1.0 - hot_counts.iter().sum::<u64>() as f64 / all;
    let least_listed = hot_counts.iter().min().map_or(1.0, |count| *count as f64 / all);
    let share_of_other = least_listed.min(rest / keys.saturating_sub(hot_counts.len() as u64).max(1) as f64);

    (among_hot + rest * share_of_other).clamp(1.0 / keys as f64, 1.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_busy_keys_outweigh_a_million_others() {
        assert!((collision_chance(&[], 0, 1_000_000) - 1e-6).abs() < 1e-12);
        assert!((collision_chance(&[200, 100], 1000, 1_000_000) - 0.05).abs() < 1e-3);
        assert!(collision_chance(&[6; 100], 1200, 100) < 0.011, "the other reads miss, on many keys");
    }

    #[test]
    fn scaling_keeps_the_rate_of_each_key_or_raises_it() {
        for (rate, keys, expected) in [
            (500, 100, (500, 100)),
            (10, 50, (100, 500)),
            (50_000, 1000, (2000, 40)),
            (10_000, 20_000, (1000, 2000)),
            (10_000, 2, (5000, 1)),
            (10, 1_000_000, (100, 2000)),
        ] {
            assert_eq!(Traffic::even(rate, 0, keys).scaled(true), expected, "{rate} a second, {keys} keys");
        }
    }
}
