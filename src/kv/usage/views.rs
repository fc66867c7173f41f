//! The usage of the whole cluster, as the HTTP API reports it.
#![cfg_attr(not(feature = "http"), allow(dead_code, reason = "only the listeners report it"))]

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A bucket's size, and its requests in the last minute.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct BucketStatistics {
    /// Estimated number of keys with a value.
    pub keys: u64,
    /// Estimated bytes of one copy of the keys and values, before compression. A cache has a copy in each region.
    pub bytes: u64,
    /// Seconds that the other figures cover: up to a minute, and less after the cluster has started.
    pub seconds: u64,
    /// Reads, including those that failed or were refused.
    pub reads: u64,
    /// Writes and deletes, including those that failed or were refused.
    pub writes: u64,
    /// Requests that failed. A missing key, a failed condition and a limit are no errors.
    pub errors: u64,
    /// Requests that `max_rate` or `max_bytes` refused or delayed.
    pub limited: u64,
    /// Median latency in microseconds, within a factor of two.
    pub p50_us: Option<u64>,
    /// 99th percentile of the latency in microseconds, within a factor of two.
    pub p99_us: Option<u64>,
}

/// The busiest keys, groups, buckets and clients of the last minute.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct HotView {
    /// Seconds that the figures cover.
    pub(crate) seconds: u64,
    /// All requests to the buckets that the caller may see.
    pub(crate) requests: u64,
    /// Bytes of the keys and values in those requests and their responses.
    pub(crate) bytes: u64,
    pub(crate) by_requests: HotLists,
    pub(crate) by_bytes: HotLists,
    /// Members that are down or did not report. Their requests are missing.
    pub(crate) incomplete: Vec<String>,
}

/// Rankings, with the busiest first. The figures of buckets are exact, and the others are estimates.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct HotLists {
    pub(crate) keys: Vec<HotEntry>,
    /// Groups of the buckets with `group_by`.
    pub(crate) groups: Vec<HotEntry>,
    pub(crate) buckets: Vec<HotEntry>,
    /// Empty without the monitor right.
    pub(crate) clients: Vec<HotEntry>,
}

/// The load on a key, group or bucket, or from a client.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct HotEntry {
    /// The bucket. Absent for a client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) bucket: Option<String>,
    /// The key or group, if it is valid UTF-8 and the caller may read the bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    /// The key or group in base64url, if the caller may read the bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key_b64: Option<String>,
    /// The name of the client's token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
    /// The client's IP address. Absent for the program that embeds a node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) address: Option<String>,
    pub(crate) requests: u64,
    pub(crate) bytes: u64,
}
