//! The information with which a client sends each request to an owner of its key. The types are also JSON bodies.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The request header that names the member for which a request is meant.
#[cfg(any(feature = "http", feature = "client"))]
pub(crate) const MEMBER_HEADER: &str = "quorate-member";
/// The response header with the number of degraded members in the node's region, unless that is zero.
#[cfg(any(feature = "http", feature = "client"))]
pub(crate) const DEGRADED_HEADER: &str = "quorate-degraded";
/// The response header of a node that is degraded because its process keeps stalling.
#[cfg(any(feature = "http", feature = "client"))]
pub(crate) const STALLING_HEADER: &str = "quorate-stalling";

/// The members and owners in the responding node's region.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct RoutingTable {
    /// The cluster's ID.
    pub cluster: String,
    /// The region of the responding node.
    pub region: String,
    /// The ID of the responding node, as in `members`.
    pub member: String,
    /// The newest layout version that the node knows.
    pub layout: u64,
    /// Whether a layout change is in progress. The owners can then change without a new version.
    pub changing: bool,
    /// The members in the region.
    pub members: Vec<RoutingMember>,
    /// Each partition's owners in order of preference, as indexes into `members`. A bucket uses the first N.
    pub partitions: Vec<Vec<u16>>,
    /// N in this region for a bucket that is not in `buckets`.
    pub default_n: u8,
    /// N in this region for each bucket that differs from `default_n` and on which the caller has a right.
    pub buckets: BTreeMap<String, u8>,
    /// The delimiter of each bucket that has one and on which the caller has a right. The partition of its keys follows
    /// from the part before the first delimiter.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub group_by: BTreeMap<String, String>,
}

/// A member in a [`RoutingTable`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct RoutingMember {
    /// An opaque ID, which differs between clusters and changes when the member is replaced.
    pub id: String,
    /// The node's name.
    pub name: String,
    /// The advertised client address: `host:port`.
    pub address: String,
    /// Whether the responding node considers the member up.
    pub up: bool,
    /// Why the member is degraded: `slow_disk`, `stalls` or `slow_responses`. Absent if it is healthy or down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub degraded: Option<String>,
}

/// The identity of the responding node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub(crate) struct MemberIdentity {
    /// The node's opaque ID in routing tables.
    pub(crate) member: String,
}
