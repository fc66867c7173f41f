//! The messages by which owners complete each other's logs of requests.

use prost::Message;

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
