//! The settings of a fleet.

use std::ops::RangeInclusive;
use std::time::Duration;

/// At the lower end, half of the time still covers two rounds of queries.
const REMOVE_AFTER_RANGE: RangeInclusive<Duration> = Duration::from_secs(5)..=Duration::from_secs(3600);

/// Settings of a fleet: an in-memory cluster whose members come and go without an operator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct FleetOptions {
    /// Whether the cluster is a fleet (`cluster.ephemeral`). It must be the same on every node.
    pub ephemeral: bool,
    /// Time after which a member that does not answer is removed (`cluster.remove_after`).
    pub remove_after: Duration,
    /// The response to a possible loss of acknowledged writes (`cluster.on_data_loss`).
    pub on_data_loss: OnDataLoss,
    /// Whether a fleet may form without a seed name that does not resolve (`cluster.allow_missing_seeds`).
    pub allow_missing_seeds: bool,
}

/// A fleet's response to a possible loss of acknowledged writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum OnDataLoss {
    /// Store requests fail until the loss is accepted.
    #[default]
    Refuse,
    /// The members accept the loss, and log and count it.
    Continue,
}

impl Default for FleetOptions {
    fn default() -> Self {
        Self {
            ephemeral: false,
            remove_after: Duration::from_secs(20),
            on_data_loss: OnDataLoss::default(),
            allow_missing_seeds: false,
        }
    }
}

impl FleetOptions {
    /// The default number of partitions. Few partitions make joins and leaves quick.
    pub(crate) const PARTITIONS: u32 = 128;

    /// Returns the first invalid setting and its problem.
    pub(crate) fn problem(&self) -> Option<(&'static str, String)> {
        (!REMOVE_AFTER_RANGE.contains(&self.remove_after))
            .then(|| ("cluster.remove_after", format!("must be 5s to 1h, got {:?}", self.remove_after)))
    }

    /// Returns the time without a majority after which a member must expect its removal.
    pub(super) fn fence_after(&self) -> Duration {
        self.remove_after / 2
    }
}
