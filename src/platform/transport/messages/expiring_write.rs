//! A forwarded write with a fixed expiry time. It is a separate message so that an older node refuses it, instead of
//! storing a value that never expires.

use super::extension::{Extension, forwarded_writes};
use super::{ForwardedWrite, Reply};

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ExpiringWrite {
    #[prost(message, required, tag = "1")]
    pub(crate) write: ForwardedWrite,
    /// Milliseconds since the Unix epoch.
    #[prost(uint64, tag = "2")]
    pub(crate) expires_at_ms: u64,
}

impl Extension for ExpiringWrite {
    const NAME: &'static str = forwarded_writes::EXPIRING_WRITE;
    // The handler checks membership after it has fetched the sender's layouts.
    const MEMBERS_ONLY: bool = false;
    type Reply = Reply;
}
