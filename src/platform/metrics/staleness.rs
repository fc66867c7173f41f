//! Metrics of staleness sampling, by consistency level.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

use super::requests::{LEVELS, LevelLabels, level_index};
use super::{FloatGauge, metric};
use crate::protocol::quorum::Level;

#[derive(Debug)]
pub(crate) struct StalenessMetrics {
    pub(crate) levels: [LevelSamples; LEVELS.len()],
    ratio: FloatGauge,
}

#[derive(Debug)]
pub(crate) struct LevelSamples {
    pub(crate) level: &'static str,
    pub(crate) sampled: Counter,
    pub(crate) stale: Counter,
    pub(crate) incomplete: Counter,
}

impl StalenessMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        let families = [
            ("staleness_sampled_reads", "Weak reads that were compared with the other replicas after the response"),
            ("staleness_stale_reads", "Sampled reads that missed a newer version"),
            ("staleness_incomplete_reads", "Sampled reads that could not be compared with every replica"),
        ]
        .map(|(name, help)| metric(registry, name, help, Family::<LevelLabels, Counter>::default()));
        let levels = LEVELS.map(|level| {
            let [sampled, stale, incomplete] =
                families.each_ref().map(|family| family.get_or_create(&LevelLabels { level }).clone());
            LevelSamples { level, sampled, stale, incomplete }
        });
        let help = "Share of the reads sampled since startup that missed a newer version";
        Self { levels, ratio: metric(registry, "staleness_ratio", help, FloatGauge::default()) }
    }

    pub(crate) fn record(&self, level: Level, stale: bool, incomplete: bool) {
        let named = match level {
            Level::Count(1) => Level::One,
            Level::Count(2) => Level::Two,
            Level::Count(3) => Level::Three,
            other => other,
        };
        let samples = &self.levels[level_index(named)];
        samples.sampled.inc();
        samples.stale.inc_by(u64::from(stale));
        samples.incomplete.inc_by(u64::from(incomplete));
        let stale: u64 = self.levels.iter().map(|level| level.stale.get()).sum();
        let sampled: u64 = self.levels.iter().map(|level| level.sampled.get()).sum();
        self.ratio.set(stale as f64 / sampled as f64);
    }
}
