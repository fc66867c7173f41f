//! The settings that keep a bucket from overloading the cluster, and from being emptied by mistake.

use prost::Message;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::BucketSpec;
use crate::protocol::types::Stamp;

/// A bucket's limits, and its protection from deletion.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct GuardRails {
    /// Maximum requests per second, over all nodes. Absent without a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_rate: Option<u64>,
    /// Bytes of keys and values from which writes are refused. Absent without a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<u64>,
    /// Whether the bucket refuses to be purged, deleted or flushed. Absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub protected: bool,
}

/// The gossiped form, which ends the encoding of the other settings. They own tags 1 to 31.
///
/// Each setting merges by its own timestamp, so that a concurrent request that omits it cannot remove it.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct GossipedGuardRails {
    #[prost(message, optional, tag = "32")]
    max_rate: Option<Stamped>,
    #[prost(message, optional, tag = "33")]
    max_bytes: Option<Stamped>,
    #[prost(message, optional, tag = "34")]
    protected: Option<Stamped>,
}

/// A value from the latest request that named the setting. Zero removes the setting.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
struct Stamped {
    #[prost(uint64, tag = "1")]
    stamp: u64,
    #[prost(uint64, tag = "2")]
    value: u64,
}

impl GossipedGuardRails {
    pub(super) fn of_request(spec: &BucketSpec, Stamp(stamp): Stamp) -> Self {
        let stamped = |value: Option<u64>| value.map(|value| Stamped { stamp, value });
        Self {
            max_rate: stamped(spec.max_rate),
            max_bytes: stamped(spec.max_bytes),
            protected: stamped(spec.protected.map(u64::from)),
        }
    }

    pub(super) fn join(self, other: Self) -> Self {
        Self {
            max_rate: self.max_rate.max(other.max_rate),
            max_bytes: self.max_bytes.max(other.max_bytes),
            protected: self.protected.max(other.protected),
        }
    }

    pub(super) fn values(self) -> GuardRails {
        let value = |setting: Option<Stamped>| setting.map(|setting| setting.value).filter(|value| *value > 0);
        GuardRails {
            max_rate: value(self.max_rate),
            max_bytes: value(self.max_bytes),
            protected: value(self.protected).is_some(),
        }
    }
}

impl GuardRails {
    /// Applies a request. It keeps what the request omits, so that a change of other settings drops no limit.
    pub(crate) fn with(self, spec: &BucketSpec) -> Self {
        Self {
            max_rate: spec.max_rate.or(self.max_rate).filter(|limit| *limit > 0),
            max_bytes: spec.max_bytes.or(self.max_bytes).filter(|limit| *limit > 0),
            protected: spec.protected.unwrap_or(self.protected),
        }
    }
}
