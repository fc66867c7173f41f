//! Messages that gossip bucket settings.
//!
//! A request carries entries, which the receiver merges and flushes before replying, and the hash of the sender's
//! table. If the receiver's hash differs, it replies with its whole table.

use bytes::Bytes;
use prost::Message;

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
