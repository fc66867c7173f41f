//! The query by which a member learns what the others see, before it proposes an automatic layout change.

use bytes::Bytes;
use prost::Message;

use super::rpc::NamedRpc;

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
