//! Messages that check a joiner, announce a member's new address, survey the members before an automatic layout change, and
//! report that a cluster has replaced an older one.

use bytes::Bytes;
use prost::{Enumeration, Message};

use super::LastRunReply;
use super::rpc::NamedRpc;

/// A store and the peer address of its node.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct StoreAddress {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) store: Bytes,
    #[prost(string, tag = "2")]
    pub(crate) address: String,
}

/// Request that a member connect to a joiner.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ReachJoiner {
    #[prost(message, required, tag = "1")]
    pub(crate) joiner: StoreAddress,
}

impl NamedRpc for ReachJoiner {
    const NAME: &'static str = "cluster.reach_joiner";
    type Reply = Reachability;
}

/// A joiner's query whether the members can connect to it.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct QueryReachability {}

impl NamedRpc for QueryReachability {
    const NAME: &'static str = "cluster.query_reachability";
    const MEMBERS_ONLY: bool = false;
    type Reply = Reachability;
}

/// The result of connecting to a joiner.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Reachability {
    /// Description of the failure, for the operator.
    #[prost(string, optional, tag = "1")]
    pub(crate) problem: Option<String>,
    /// The reason that the joiner is not admitted yet. Only the reply to a joiner has it.
    #[prost(string, optional, tag = "2")]
    pub(crate) waits_for: Option<String>,
}

/// A member's announcement that it now runs at the address in its handshake.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct AnnounceMove {
    /// Whether to record the address. Otherwise the receiver only checks it.
    #[prost(bool, tag = "1")]
    pub(crate) commit: bool,
}

impl NamedRpc for AnnounceMove {
    const NAME: &'static str = "peers.announce_move";
    type Reply = MoveReply;
}

/// A member's verdict on an announced address.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Enumeration)]
#[repr(i32)]
pub(crate) enum MoveVerdict {
    /// The member has no objection, but has not recorded the address.
    Pending = 0,
    /// The member uses the announced address.
    Recorded = 1,
    /// Another process with the sender's store answers at the previous address.
    Duplicate = 2,
    /// The process at the previous address has stopped answering, but may only be stalled.
    Deferred = 3,
}

/// The reply to [`AnnounceMove`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct MoveReply {
    #[prost(enumeration = "MoveVerdict", tag = "1")]
    pub(crate) verdict: i32,
    /// The receiver's record of the sender's store.
    #[prost(message, required, tag = "2")]
    pub(crate) last_run: LastRunReply,
    /// The moves known to the receiver, through which members that both moved find each other.
    #[prost(message, repeated, tag = "3")]
    pub(crate) moved: Vec<StoreAddress>,
}

/// Asks a joiner how much data it can store.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct QueryFreeSpace {}

/// Reply to [`QueryFreeSpace`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct FreeSpace {
    /// Free bytes above the disk reserve, if the store can measure them.
    #[prost(uint64, optional, tag = "1")]
    pub(crate) bytes: Option<u64>,
}

impl NamedRpc for QueryFreeSpace {
    const NAME: &'static str = "join.free_space";
    const MEMBERS_ONLY: bool = false;
    type Reply = FreeSpace;
}

/// Asks a member which others it has trouble with.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct QueryObservations {}

/// Reply to [`QueryObservations`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ObservationsReply {
    /// Whether the member reaches a majority of voters. Otherwise it abstains.
    #[prost(bool, tag = "1")]
    pub(crate) reaches_majority: bool,
    /// The members that are unavailable or stalled, or were so recently.
    #[prost(message, repeated, tag = "2")]
    pub(crate) unsteady: Vec<MemberObservation>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct MemberObservation {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) store: Bytes,
    /// The time for which the member has been unavailable, if it is.
    #[prost(uint64, optional, tag = "2")]
    pub(crate) down_ms: Option<u64>,
    #[prost(bool, tag = "3")]
    pub(crate) is_stalled: bool,
}

impl NamedRpc for QueryObservations {
    const NAME: &'static str = "cluster.observations";
    type Reply = ObservationsReply;
}

/// Describes the call that has revealed the older cluster. The receiver stops serving, and stores these bytes.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct OlderCluster {
    /// The older cluster's ID, as text.
    #[prost(string, tag = "1")]
    pub(crate) cluster: String,
    #[prost(string, tag = "2")]
    pub(crate) caller_name: String,
    #[prost(string, tag = "3")]
    pub(crate) caller_address: String,
    /// The address at which both clusters list a member.
    #[prost(string, tag = "4")]
    pub(crate) claimed_address: String,
}

impl NamedRpc for OlderCluster {
    const NAME: &'static str = "cluster.replaced";
    type Reply = ();
}
