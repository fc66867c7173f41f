//! The health of a bucket's archive, as its follower reports it and `quorate status` shows it.
#![cfg_attr(not(feature = "backup"), allow(dead_code, reason = "each side uses one direction"))]

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The reason that a follower stores no restore points. Later releases may add reasons.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Stall {
    Scan,
    Backlog,
    Transactions,
    LayoutChange,
    MissingSegment,
    Cluster,
    Store,
    Clock,
    OtherPrefix,
    #[serde(other)]
    Unknown,
}

impl Stall {
    /// The reasons that a follower of this release gives.
    pub(crate) const ALL: [Self; 9] = [
        Self::Scan,
        Self::Backlog,
        Self::Transactions,
        Self::LayoutChange,
        Self::MissingSegment,
        Self::Cluster,
        Self::Store,
        Self::Clock,
        Self::OtherPrefix,
    ];

    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Scan => "scan",
            Self::Backlog => "backlog",
            Self::Transactions => "transactions",
            Self::LayoutChange => "layout_change",
            Self::MissingSegment => "missing_segment",
            Self::Cluster => "cluster",
            Self::Store => "store",
            Self::Clock => "clock",
            Self::OtherPrefix => "other_prefix",
            Self::Unknown => "unknown",
        }
    }

    pub(crate) const fn explanation(self) -> &'static str {
        match self {
            Self::Scan => "the follower is scanning the bucket",
            Self::Backlog => "the follower has not caught up with the writes",
            Self::Transactions => "the bucket's transactions do not pause for long enough to read a point",
            Self::LayoutChange => "a layout change is moving the bucket's replicas",
            Self::MissingSegment => "the archive has lost a segment, so the follower scans the bucket again",
            Self::Cluster => "the follower's requests to the cluster fail or are slow",
            Self::Store => "the follower's requests to the store fail or are slow",
            Self::Clock => "the follower's clock differs from the cluster's",
            Self::OtherPrefix => "the follower's URL has the archive of another prefix",
            Self::Unknown => "the follower's log has the reason",
        }
    }
}

/// A follower's report about one bucket.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ArchiveReport {
    /// The prefix of the archived keys.
    #[serde(default)]
    pub(crate) prefix: String,
    /// The newest restore point has every write before this time (RFC 3339). Null if there is none.
    #[serde(default)]
    pub(crate) newest_point: Option<String>,
    /// The reason that the follower stores no points. Null if it stores them.
    #[serde(default)]
    pub(crate) stall: Option<Stall>,
    /// The number of Redis collections above `max_value`, which that point lacks.
    #[serde(default)]
    pub(crate) omitted_keys: u64,
}

/// The archive of a bucket, or of a prefix in it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ArchiveView {
    /// The bucket.
    pub(crate) bucket: String,
    #[serde(flatten)]
    pub(crate) report: ArchiveReport,
    /// `ok`, `partial` if it omits keys, or `behind` if it has no point from the last two minutes.
    pub(crate) state: ArchiveState,
}

/// The protection that an archive gives.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ArchiveState {
    Ok,
    Partial,
    #[serde(other)]
    Behind,
}

impl ArchiveState {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Partial => "partial",
            Self::Behind => "behind",
        }
    }
}

impl ArchiveView {
    /// Names the bucket, and the prefix if there is one.
    pub(crate) fn subject(&self) -> String {
        let Self { bucket, report: ArchiveReport { prefix, .. }, .. } = self;
        if prefix.is_empty() { bucket.clone() } else { format!("{bucket} (prefix {prefix:?})") }
    }
}
