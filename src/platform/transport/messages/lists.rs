//! Messages for listing a bucket's keys.

use bytes::Bytes;
use prost::Message;

use super::rpc::NamedRpc;
use crate::protocol::types::ListRange;

/// Request for a page of a bucket's keys from one replica.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct List {
    /// The bucket's name.
    #[prost(string, tag = "1")]
    pub bucket: String,
    /// The bucket's generation.
    #[prost(uint64, tag = "2")]
    pub generation: u64,
    /// Partitions to scan.
    #[prost(uint32, repeated, tag = "3")]
    pub partitions: Vec<u32>,
    /// Prefix that the keys must have.
    #[prost(bytes = "bytes", tag = "4")]
    pub prefix: Bytes,
    /// Key to resume after; empty for the first page.
    #[prost(bytes = "bytes", tag = "5")]
    pub after: Bytes,
    /// Time against which expiry is evaluated, in milliseconds.
    #[prost(uint64, tag = "6")]
    pub now_ms: u64,
    /// Approximate limit on the number of keys.
    #[prost(uint32, tag = "7")]
    pub keys: u32,
    /// Approximate limit on the reply size in bytes. It never excludes the first key.
    #[prost(uint32, tag = "8")]
    pub max_bytes: u32,
    /// Whether to include the object records.
    #[prost(bool, tag = "9")]
    pub records: bool,
    /// Whether to include deleted keys, which are needed to merge listings from several owners.
    #[prost(bool, tag = "10")]
    pub dead: bool,
}

/// One replica's page of a key listing.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ListKeysReply {
    /// The keys, in order.
    #[prost(message, repeated, tag = "1")]
    pub keys: Vec<ListedKey>,
    /// Last key up to which the listing is complete, or `None` if the scan reached the end.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub whole: Option<Bytes>,
    /// Partitions that the replica could not list. None of their keys are included.
    #[prost(message, repeated, tag = "3")]
    pub unable: Vec<UnlistedPartition>,
    /// GC epochs of each listed partition, sent if the listing will be merged with others.
    #[prost(message, repeated, tag = "4")]
    pub read: Vec<WirePartitionEpochs>,
}

/// GC epochs observed while listing a partition.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct WirePartitionEpochs {
    /// Partition number.
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    /// GC epoch, sampled before the scan.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// Sealed GC epoch, sampled after the scan.
    #[prost(uint64, tag = "3")]
    pub sealed: u64,
}

/// One key of a list.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ListedKey {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The object's digest.
    #[prost(bytes = "bytes", tag = "2")]
    pub digest: Bytes,
    /// Number of siblings visible to clients, possibly 0.
    #[prost(uint32, tag = "3")]
    pub siblings: u32,
    /// Number of expired siblings.
    #[prost(uint32, tag = "4")]
    pub expired: u32,
    /// Object record, if requested.
    #[prost(bytes = "bytes", optional, tag = "5")]
    pub record: Option<Bytes>,
}

/// Partition that a replica could not list.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct UnlistedPartition {
    /// Partition number.
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    /// Reason code.
    #[prost(enumeration = "super::RefusalCode", tag = "2")]
    pub why: i32,
}

/// A [`ListRange`] on the wire.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct WireRange {
    #[prost(bytes = "bytes", tag = "1")]
    start: Bytes,
    #[prost(bytes = "bytes", optional, tag = "2")]
    end: Option<Bytes>,
    #[prost(bool, tag = "3")]
    reverse: bool,
}

impl From<&ListRange> for WireRange {
    fn from(range: &ListRange) -> Self {
        Self { start: range.start.clone(), end: range.end.clone(), reverse: range.reverse }
    }
}

impl From<WireRange> for ListRange {
    fn from(WireRange { start, end, reverse }: WireRange) -> Self {
        Self { start, end, reverse, ..Self::default() }
    }
}

/// Ways in which a replica may shorten its reply or save a further request.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct ListSavings {
    /// Whether to leave out the record of an expired key, unless it has a lock or a promise.
    #[prost(bool, tag = "1")]
    pub(crate) omits_expired: bool,
    /// Number of deleted or expired keys that do not count toward the limit on keys.
    #[prost(uint32, tag = "2")]
    pub(crate) spare_dead_keys: u32,
    /// Whether to send one digest in the place of all keys.
    #[prost(bool, tag = "3")]
    pub(crate) page_digest: bool,
}

/// A [`List`] with bounds, in reverse or with savings. Its `after` and the reply's keys are positions in that range.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ListInRange {
    #[prost(message, required, tag = "1")]
    pub(crate) list: List,
    #[prost(message, required, tag = "2")]
    pub(crate) range: WireRange,
    /// The layout in which the reply counts.
    #[prost(uint64, tag = "3")]
    pub(crate) read_layout: u64,
    #[prost(message, required, tag = "4")]
    pub(crate) savings: ListSavings,
    /// The secondary index whose entries take the place of keys in the range.
    #[prost(fixed64, optional, tag = "5")]
    pub(crate) index: Option<u64>,
}

impl NamedRpc for ListInRange {
    const NAME: &'static str = "list.range";
    type Reply = super::Reply;
}
