//! A forwarded write with an expiry time or the age of a retry. A peer of protocol 2 would ignore such fields in a
//! [`ForwardedWrite`], so they have their own message.

use super::extension::{Extension, forwarded_writes};
use super::{ForwardedWrite, Reply};
use crate::protocol::causality::ExpiryChange;
use crate::protocol::types::retry::AttemptLookup;

/// Times are in milliseconds since the Unix epoch.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ExtendedWrite {
    #[prost(message, required, tag = "1")]
    pub(crate) write: ForwardedWrite,
    #[prost(uint64, optional, tag = "2")]
    pub(crate) expires_at_ms: Option<u64>,
    #[prost(uint64, optional, tag = "3")]
    pub(crate) first_attempt_ms: Option<u64>,
    #[prost(enumeration = "AttemptLookup", tag = "4")]
    pub(crate) lookup: i32,
    /// A receiver reads an unknown value as the default, so a new one needs another message.
    #[prost(enumeration = "ExpiryChange", tag = "5")]
    pub(crate) expiry: i32,
}

impl Extension for ExtendedWrite {
    const NAME: &'static str = forwarded_writes::EXTENDED_WRITE;
    // The handler checks membership after it has fetched the sender's layouts.
    const MEMBERS_ONLY: bool = false;
    type Reply = Reply;
}
