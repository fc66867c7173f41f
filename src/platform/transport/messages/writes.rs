//! Messages by which the coordinator of a write learns of its other attempts, and of the versions that it has missed.

use bytes::Bytes;
use prost::Message;

use super::WriteAck;
use super::rpc::NamedRpc;

/// Asks an owner whether it has stored an attempt of a request.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct QueryAttempt {
    #[prost(fixed64, tag = "1")]
    pub(crate) request: u64,
}

/// Reply to [`QueryAttempt`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct AttemptReply {
    /// The time of the attempt in seconds since the Unix epoch, if the owner has stored one.
    #[prost(uint32, optional, tag = "1")]
    pub(crate) seconds: Option<u32>,
    /// A hash of the bucket generation in which it was stored.
    #[prost(uint32, tag = "2")]
    pub(crate) generation: u32,
    /// The time for which the owner has kept its log.
    #[prost(uint64, tag = "3")]
    pub(crate) uptime_ms: u64,
}

impl NamedRpc for QueryAttempt {
    const NAME: &'static str = "write.attempt";
    type Reply = AttemptReply;
}

/// Adds the entry for a request's rejection or success to an owner's log.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ReportOutcome {
    #[prost(fixed64, tag = "1")]
    pub(crate) entry: u64,
}

impl NamedRpc for ReportOutcome {
    const NAME: &'static str = "write.outcome";
    type Reply = ();
}

/// Asks a replica which versions of a key it had before it received a write.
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

/// Marks an ack whose replica has a sibling that the write had not seen. Protocol 2 has no field for that, so the mark
/// follows the layout versions. No layout has this version.
const HAS_UNSEEN: u64 = 0;

impl WriteAck {
    pub(crate) fn with_unseen(mut self, has_unseen: bool) -> Self {
        if has_unseen {
            self.layouts.push(HAS_UNSEEN);
        }
        self
    }

    pub(crate) fn has_unseen(&self) -> bool {
        self.layouts.last() == Some(&HAS_UNSEEN)
    }
}
