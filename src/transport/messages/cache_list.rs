//! The peer message that lists a cache bucket's keys.

use bytes::Bytes;
use prost::Message;

use super::extension::Extension;

/// Requests the receiver's first `limit` keys that start with `prefix` and sort after `after`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ListCached {
    #[prost(string, tag = "1")]
    pub(crate) bucket: String,
    /// The bucket's namespace on the sender.
    #[prost(fixed64, tag = "2")]
    pub(crate) namespace: u64,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) prefix: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) after: Bytes,
    #[prost(uint64, tag = "5")]
    pub(crate) limit: u64,
}

impl Extension for ListCached {
    const NAME: &'static str = "cache.list";
    type Reply = ListCachedReply;
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ListCachedReply {
    /// The keys, in byte order.
    #[prost(message, repeated, tag = "1")]
    pub(crate) keys: Vec<CachedKey>,
    #[prost(bool, tag = "2")]
    pub(crate) has_more: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct CachedKey {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    #[prost(uint64, tag = "2")]
    pub(crate) version: u64,
    /// Whether the record has a fresh value. If not, it hides older records on other nodes.
    #[prost(bool, tag = "3")]
    pub(crate) has_value: bool,
}
