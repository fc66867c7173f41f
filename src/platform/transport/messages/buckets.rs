//! Messages that gossip bucket settings, and list buckets.
//!
//! A [`BucketTable`] request has entries, which the receiver merges and flushes before replying, and the hash of the
//! sender's table. If the receiver's hash differs, it replies with its whole table.

use bytes::Bytes;
use prost::Message;

use super::rpc::NamedRpc;

/// Bucket settings exchanged between nodes, used as both request and reply.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct BucketTable {
    /// The hash of the sender's whole table, 16 bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub hash: Bytes,
    /// Entries for the receiver to merge.
    #[prost(message, repeated, tag = "2")]
    pub entries: Vec<BucketEntry>,
}

/// The settings of one bucket.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct BucketEntry {
    /// The bucket's name.
    #[prost(string, tag = "1")]
    pub bucket: String,
    /// Bucket settings in the `kv` encoding.
    #[prost(bytes = "bytes", tag = "2")]
    pub settings: Bytes,
}

/// Asks for the names of the buckets in which a node stores values.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct BucketNamesRequest {}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct BucketNamesReply {
    #[prost(string, repeated, tag = "1")]
    pub(crate) names: Vec<String>,
    /// False if the node is unsynced or stopped early, at its deadline, the name limit or a storage error.
    #[prost(bool, tag = "2")]
    pub(crate) complete: bool,
}

impl NamedRpc for BucketNamesRequest {
    const NAME: &'static str = "buckets.names";
    type Reply = BucketNamesReply;
}
