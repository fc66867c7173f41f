//! A forwarded write of which another attempt may have been applied. [`ForwardedWrite`] is a released type that cannot
//! gain a field.

use super::extension::{Extension, forwarded_writes};
use super::{ForwardedWrite, Reply};

/// Times are in milliseconds since the Unix epoch.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RetriedWrite {
    #[prost(message, required, tag = "1")]
    pub(crate) write: ForwardedWrite,
    #[prost(uint64, optional, tag = "2")]
    pub(crate) expires_at_ms: Option<u64>,
    #[prost(uint64, tag = "3")]
    pub(crate) first_attempt_ms: u64,
}

impl Extension for RetriedWrite {
    const NAME: &'static str = forwarded_writes::RETRIED_WRITE;
    // The handler checks membership after it has fetched the sender's layouts.
    const MEMBERS_ONLY: bool = false;
    type Reply = Reply;
}
