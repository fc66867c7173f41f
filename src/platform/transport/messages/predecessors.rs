//! Asks a replica which versions of a key it had before it received a write.

use bytes::Bytes;
use prost::Message;

use super::rpc::NamedRpc;

/// The request.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct QueryPredecessors {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) storage_key: Bytes,
    /// The actor of the write's dot.
    #[prost(fixed64, tag = "2")]
    pub(crate) actor: u64,
    /// The timestamp of the write's dot.
    #[prost(fixed64, tag = "3")]
    pub(crate) stamp: u64,
}

/// Reply to [`QueryPredecessors`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct PredecessorsReply {
    /// An encoded version vector that covers the remaining predecessors, and no successor.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub(crate) context: Option<Bytes>,
    /// Without a context, no predecessor remains if the write began less than this many microseconds ago.
    #[prost(uint64, tag = "2")]
    pub(crate) none_within_us: u64,
}

impl NamedRpc for QueryPredecessors {
    const NAME: &'static str = "write.predecessors";
    type Reply = PredecessorsReply;
}
