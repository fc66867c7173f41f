//! The query that each member of a fleet sends to all instances that it knows of.

use bytes::Bytes;
use prost::Message;

use super::extension::Extension;

/// Asks an instance for its identity, its history and the members that it misses.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct QueryFleet {
    /// Whether the caller is handing over its data.
    #[prost(bool, tag = "1")]
    pub(crate) is_leaving: bool,
}

/// Reply to [`QueryFleet`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct FleetReply {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) store: Bytes,
    #[prost(bool, tag = "2")]
    pub(crate) is_leaving: bool,
    /// Absent until the instance has joined.
    #[prost(message, optional, tag = "3")]
    pub(crate) history: Option<WireHistory>,
    #[prost(bool, tag = "4")]
    pub(crate) has_majority: bool,
    #[prost(bool, tag = "5")]
    pub(crate) has_removed_caller: bool,
    #[prost(message, repeated, tag = "6")]
    pub(crate) missing: Vec<MissingMember>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct WireHistory {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) cluster: Bytes,
    #[prost(uint64, tag = "2")]
    pub(crate) founded_at_ms: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) branch: u64,
    #[prost(uint32, tag = "4")]
    pub(crate) losses: u32,
    #[prost(uint32, tag = "5")]
    pub(crate) mark: u32,
    #[prost(uint64, tag = "6")]
    pub(crate) version: u64,
    #[prost(uint32, tag = "7")]
    pub(crate) members: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct MissingMember {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) store: Bytes,
    #[prost(uint64, tag = "2")]
    pub(crate) missing_ms: u64,
    #[prost(bool, tag = "3")]
    pub(crate) is_gone: bool,
}

impl Extension for QueryFleet {
    const NAME: &'static str = "fleet.report";
    const MEMBERS_ONLY: bool = false;
    type Reply = FleetReply;
}
