//! The messages between the instances of a fleet.

use bytes::Bytes;
use prost::Message;

use super::rpc::NamedRpc;

/// Asks an instance for its identity, its history and the members that it misses.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct QueryFleet {
    /// Whether the caller is handing over its data.
    #[prost(bool, tag = "1")]
    pub(crate) is_leaving: bool,
    /// The caller's seeds that are names.
    #[prost(string, repeated, tag = "2")]
    pub(crate) seed_names: Vec<String>,
    /// The ID of the cluster whose guest the caller is, or empty.
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) guest_of: Bytes,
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
    /// All addresses that the instance takes for those of its fleet. Empty unless its seed names are others than the caller's.
    #[prost(string, repeated, tag = "7")]
    pub(crate) addresses: Vec<String>,
    #[prost(bool, tag = "8")]
    pub(crate) is_cut_off: bool,
    #[prost(message, repeated, tag = "9")]
    pub(crate) copies: Vec<WireCopy>,
    /// The first layout with the placement that `transferred` is for.
    #[prost(uint64, tag = "10")]
    pub(crate) placed_since: u64,
    #[prost(message, repeated, tag = "11")]
    pub(crate) transferred: Vec<WireTransfers>,
    /// One bit for each hash of a name that was written to without a bucket.
    #[prost(uint64, repeated, tag = "12")]
    pub(crate) written_names: Vec<u64>,
}

/// The partitions that the instance has copied from a leaving member.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct WireTransfers {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) source: Bytes,
    /// One bit for each partition.
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) partitions: Vec<u8>,
}

/// The sender and layout of a [`ConfirmCopy`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct WireCopy {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) source: Bytes,
    #[prost(uint64, optional, tag = "2")]
    pub(crate) until_layout: Option<u64>,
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

impl NamedRpc for QueryFleet {
    const NAME: &'static str = "fleet.report";
    const MEMBERS_ONLY: bool = false;
    type Reply = FleetReply;
}

/// Tells a member that it has all data that it shares with the caller, which accepts no more writes.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ConfirmCopy {
    #[prost(uint64, optional, tag = "1")]
    pub(crate) until_layout: Option<u64>,
}

impl NamedRpc for ConfirmCopy {
    const NAME: &'static str = "fleet.copied";
    type Reply = ();
}
