//! The messages by which owners complete each other's logs of requests.

use prost::Message;

use super::extension::Extension;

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
}

impl Extension for QueryAttempt {
    const NAME: &'static str = "write.attempt";
    type Reply = AttemptReply;
}

/// Reports that the state of a key has rejected a request.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ReportRejection {
    #[prost(fixed64, tag = "1")]
    pub(crate) request: u64,
}

impl Extension for ReportRejection {
    const NAME: &'static str = "write.rejected";
    type Reply = ();
}
