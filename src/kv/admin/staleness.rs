//! The results of live staleness sampling.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Staleness of the weak reads that one node has sampled since it started.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct StalenessView {
    /// Name of the responding node.
    pub node: String,
    /// Configured share of weak reads to sample, from 0 to 1.
    pub sample_rate: f64,
    /// Counts over all levels.
    #[serde(flatten)]
    pub total: StalenessCounts,
    /// Counts for each consistency level that has samples. Numeric levels above 3 are grouped as `count`.
    pub levels: BTreeMap<String, StalenessCounts>,
    /// The sampled reads of each bucket that has any, whatever their level.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub buckets: BTreeMap<String, BucketSamples>,
}

/// The sampled reads of one bucket.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct BucketSamples {
    /// Those since the node started.
    pub total: ReadSamples,
    /// Those of the last one to two minutes.
    pub recent: ReadSamples,
}

/// How soon sampled reads followed a write, and how many missed one.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ReadSamples {
    /// All sampled reads.
    pub sampled: u64,
    /// Those that came at most this many milliseconds after the start of a write to their key.
    pub after_write_ms: BTreeMap<String, u64>,
    /// The weak ones, which were compared with the other replicas.
    pub checked: u64,
    /// Those that missed a newer version.
    pub stale: u64,
}

/// Outcomes of sampled reads.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct StalenessCounts {
    /// Reads that were compared with the other replicas.
    pub sampled: u64,
    /// Sampled reads that missed a newer version.
    pub stale: u64,
    /// Sampled reads for which a replica did not respond, so a newer version may have gone unnoticed.
    pub incomplete: u64,
    /// `stale` divided by `sampled`, or null without samples.
    pub stale_share: Option<f64>,
}

impl StalenessCounts {
    pub(crate) fn new(sampled: u64, stale: u64, incomplete: u64) -> Self {
        Self { sampled, stale, incomplete, stale_share: (sampled > 0).then(|| stale as f64 / sampled as f64) }
    }

    pub(crate) fn plus(self, other: &Self) -> Self {
        Self::new(self.sampled + other.sampled, self.stale + other.stale, self.incomplete + other.incomplete)
    }
}
