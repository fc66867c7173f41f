//! Peer messages of cache buckets.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::{Enumeration, Message};

use crate::features::atomic::messages::{OperationReply, WireOperation};
use crate::platform::transport::messages::lists::WireRange;
use crate::platform::transport::messages::rpc::{NamedRpc, forwarded_writes};
use crate::protocol::types::StoreId;

pub(crate) fn store_to_wire(store: StoreId) -> Vec<u8> {
    store.as_bytes().to_vec()
}

/// A key in a cache bucket.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct CacheKey {
    #[prost(string, tag = "1")]
    pub(crate) bucket: String,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) key: Bytes,
    /// The bucket's namespace on the sender. Nodes exchange values only within one namespace.
    #[prost(fixed64, tag = "3")]
    pub(crate) namespace: u64,
}

/// An atomic operation for the key's first owner. It must be delivered at most once.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ApplyOperation {
    #[prost(message, required, tag = "1")]
    pub(crate) key: CacheKey,
    #[prost(message, required, tag = "2")]
    pub(crate) operation: WireOperation,
    #[prost(string, tag = "3")]
    pub(crate) level: String,
}

impl NamedRpc for ApplyOperation {
    const NAME: &'static str = forwarded_writes::CACHE_OPERATION;
    type Reply = OperationReply;
}

/// An operation that the receiver passes on to `owner`, because the sender's own link to it is bad. It must be delivered
/// at most once.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RelayOperation {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) owner: Vec<u8>,
    #[prost(message, required, tag = "2")]
    pub(crate) operation: ApplyOperation,
}

impl NamedRpc for RelayOperation {
    const NAME: &'static str = forwarded_writes::CACHE_RELAY;
    type Reply = RelayReply;
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct RelayReply {
    /// The owner's reply, or `None` if the operation was not delivered.
    #[prost(message, optional, tag = "1")]
    pub(crate) reply: Option<OperationReply>,
}

/// A cached value and its lifetimes. Times are relative, so clock skew does not affect expiry.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct CacheRecord {
    /// `None` records that the key does not exist.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub(crate) value: Option<Bytes>,
    #[prost(string, optional, tag = "2")]
    pub(crate) content_type: Option<String>,
    #[prost(btree_map = "string, string", tag = "3")]
    pub(crate) meta: BTreeMap<String, String>,
    #[prost(bytes = "vec", tag = "4")]
    pub(crate) digest: Vec<u8>,
    #[prost(uint64, tag = "5")]
    pub(crate) written_at: u64,
    #[prost(uint64, tag = "6")]
    pub(crate) age_ms: u64,
    /// Age at which the record becomes stale.
    #[prost(uint64, tag = "7")]
    pub(crate) ttl_ms: u64,
    #[prost(uint64, tag = "8")]
    pub(crate) stale_while_revalidate_ms: u64,
    #[prost(uint64, tag = "9")]
    pub(crate) stale_if_error_ms: u64,
    #[prost(message, optional, boxed, tag = "10")]
    pub(crate) validators: Option<Box<Validators>>,
    #[prost(message, optional, boxed, tag = "11")]
    pub(crate) backing: Option<Box<BackingVersion>>,
    /// Orders the records of a key without a backing bucket.
    #[prost(uint64, tag = "12")]
    pub(crate) version: u64,
    /// Version of the key's latest put or delete. A load does not change it.
    #[prost(uint64, tag = "13")]
    pub(crate) written: u64,
    /// Hashes of the latest writes that had an idempotency key, most recent first.
    #[prost(fixed64, repeated, tag = "14")]
    pub(crate) requests: Vec<u64>,
    /// Whether an atomic operation stored the value without an expiry, so that `ttl_ms` is only the bucket's limit.
    #[prost(bool, tag = "15")]
    pub(crate) has_implicit_ttl: bool,
    /// For the result of an atomic operation or a load, the version of the last other record from which it descends. Otherwise zero.
    #[prost(uint64, tag = "16")]
    pub(crate) base: u64,
}

impl CacheRecord {
    /// Returns whether this is a marker: a record that is never served, and only rules out older ones.
    pub(crate) fn is_marker(&self) -> bool {
        self.value.is_none() && self.ttl_ms == 0
    }

    /// Returns the `base` of an operation's result that replaces this record.
    pub(crate) fn base_of_successor(&self) -> u64 {
        if self.base != 0 { self.base } else { self.version.max(1) }
    }

    /// Returns whether this is the result of operations that ran without the plain write `change`, and outranks it.
    pub(crate) fn has_overtaken(&self, change: &Self) -> bool {
        change.base == 0 && self.base != 0 && self.base < change.version && change.version <= self.version
    }

    /// Returns a marker with this record's history.
    pub(crate) fn to_marker(&self) -> Self {
        let backing = self.backing.clone();
        let requests = self.requests.clone();
        let Self { version, written, written_at, .. } = *self;
        Self { backing, version, written, written_at, requests, ..Self::default() }
    }
}

/// The origin's response headers that are needed to revalidate a record.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Validators {
    #[prost(string, optional, tag = "1")]
    pub(crate) etag: Option<String>,
    #[prost(string, optional, tag = "2")]
    pub(crate) last_modified: Option<String>,
    #[prost(string, tag = "3")]
    pub(crate) cache_control: String,
    /// `Expires` in milliseconds since the Unix epoch, or zero if it was invalid.
    #[prost(uint64, optional, tag = "4")]
    pub(crate) expires: Option<u64>,
    /// Hashes of the URLs to which the load was redirected, in order. The validators belong to the last one.
    #[prost(fixed64, repeated, tag = "5")]
    pub(crate) redirects: Vec<u64>,
}

/// The version in the backing bucket that a record refers to.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct BackingVersion {
    #[prost(string, tag = "1")]
    pub(crate) context: String,
    #[prost(string, tag = "2")]
    pub(crate) floor: String,
    /// Siblings are not cached; readers get them from the backing bucket.
    #[prost(bool, tag = "3")]
    pub(crate) has_siblings: bool,
    #[prost(message, optional, tag = "4")]
    pub(crate) awaited: Option<AwaitedWrites>,
    /// Whether the backing bucket has no value, and the record is the result of a caller's loader.
    #[prost(bool, tag = "5")]
    pub(crate) is_from_loader: bool,
}

/// Writes to the backing bucket that invalidated a key, and that its record may not include.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct AwaitedWrites {
    /// Session floors of the successful writes, most recent first.
    #[prost(string, repeated, tag = "1")]
    pub(crate) floors: Vec<String>,
    /// Floors of the changes that replicas announced, most recent first. They may never reach a quorum.
    #[prost(string, repeated, tag = "4")]
    pub(crate) announced: Vec<String>,
}

/// A node's state, as it concerns one peer. Each node sends it to every other several times a second.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Status {
    #[prost(fixed64, tag = "1")]
    pub(crate) boot: u64,
    /// Version of the layout from which the sender takes the owners.
    #[prost(uint64, tag = "2")]
    pub(crate) layout: u64,
    /// A reading of the clock from which the sender takes versions.
    #[prost(uint64, tag = "3")]
    pub(crate) clock: u64,
    /// Number of invalidations that the receiver may have missed since the sender started.
    #[prost(uint64, tag = "4")]
    pub(crate) missed: u64,
    /// The key tokens of the latest of those invalidations, oldest first. The others may concern any key.
    #[prost(fixed64, repeated, tag = "5")]
    pub(crate) missed_tokens: Vec<u64>,
    /// The receiver's `missed` as the sender last saw it. It is sent even if zero, because release 0.8.0 reads no value as "all seen".
    #[prost(uint64, required, tag = "6")]
    pub(crate) missed_seen: u64,
    /// Whether the sender has the settings of every cache in `layout`.
    #[prost(bool, tag = "7")]
    pub(crate) knows_settings: bool,
    /// In a fleet, a version up to which any value may have been replaced by a write whose record is lost.
    #[prost(uint64, tag = "8")]
    pub(crate) fleet_watermark: u64,
    /// Whether the sender will acknowledge no further write, so that `missed` is final.
    #[prost(bool, tag = "9")]
    pub(crate) has_stopped: bool,
}

impl NamedRpc for Status {
    const NAME: &'static str = "cache.status";
    type Reply = Self;
}

/// Requests what a node knows about a key, without loading it.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Probe {
    #[prost(message, required, tag = "1")]
    pub(crate) key: CacheKey,
    /// A record up to this version is returned as a marker.
    #[prost(uint64, tag = "2")]
    pub(crate) values_after: u64,
    /// The hash of the write that the sender is about to make, or zero.
    #[prost(fixed64, tag = "3")]
    pub(crate) request: u64,
}

impl NamedRpc for Probe {
    const NAME: &'static str = "cache.probe";
    type Reply = ProbeReply;
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ProbeReply {
    #[prost(message, optional, tag = "1")]
    pub(crate) record: Option<CacheRecord>,
    /// Version of the key's latest write that an owner missed, or zero.
    #[prost(uint64, tag = "2")]
    pub(crate) missed_write: u64,
    #[prost(message, repeated, tag = "3")]
    pub(crate) watermarks: Vec<Watermark>,
    /// Whether the node has stored the probe's request.
    #[prost(bool, tag = "4")]
    pub(crate) has_request: bool,
    /// Whether it has also stored that request's value.
    #[prost(bool, tag = "5")]
    pub(crate) had_value: bool,
}

/// A version up to which an owner may have missed writes to any key.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Watermark {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) owner: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub(crate) version: u64,
}

/// Checks that a peer responds and supports cache buckets.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Ping {}

impl NamedRpc for Ping {
    const NAME: &'static str = "cache.ping";
    type Reply = ();
}

/// Reads a key at its first owner, which loads it if necessary.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Lookup {
    #[prost(message, required, tag = "1")]
    pub(crate) key: CacheKey,
    /// ID under which the sender wants the lease on a miss.
    #[prost(fixed64, optional, tag = "2")]
    pub(crate) lease: Option<u64>,
    /// Maximum time to wait for a load.
    #[prost(uint64, tag = "3")]
    pub(crate) wait_ms: u64,
    /// Lets the receiver learn of missed invalidations before it responds.
    #[prost(message, required, tag = "4")]
    pub(crate) status: Status,
    /// Whether the sender has no entry for the key, so that the receiver need not ask it for one.
    #[prost(bool, tag = "5")]
    pub(crate) lacks_entry: bool,
    /// The client's trace context for the origin, or empty.
    #[prost(string, tag = "6")]
    pub(crate) traceparent: String,
    #[prost(string, tag = "7")]
    pub(crate) tracestate: String,
}

impl NamedRpc for Lookup {
    const NAME: &'static str = "cache.lookup";
    type Reply = LookupReply;
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Enumeration)]
#[repr(i32)]
pub(crate) enum LookupOutcome {
    /// The owner cannot serve this key now; the sender proceeds without it.
    Unavailable = 0,
    Hit = 1,
    Stale = 2,
    Loaded = 3,
    /// Loaded, but only for the reads that were waiting. The record must not be cached.
    LoadedOnce = 4,
    Miss = 5,
    Leased = 6,
    Pending = 7,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct LookupReply {
    #[prost(enumeration = "LookupOutcome", tag = "1")]
    pub(crate) outcome: i32,
    #[prost(message, optional, tag = "2")]
    pub(crate) record: Option<CacheRecord>,
    /// The error of a failed load, as JSON. `record` is then the key's marker, if it has one.
    #[prost(string, optional, tag = "3")]
    pub(crate) error: Option<String>,
    /// The region's owners with which the sender has lost contact. They may have a newer record.
    #[prost(bytes = "vec", repeated, tag = "4")]
    pub(crate) out_of_contact: Vec<Vec<u8>>,
    /// Whether the record could not be revalidated, so that it must not be copied.
    #[prost(bool, tag = "5")]
    pub(crate) is_provisional: bool,
}

/// Renews a lease, or ends it with or without a result.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct UpdateLease {
    #[prost(message, required, tag = "1")]
    pub(crate) key: CacheKey,
    #[prost(fixed64, tag = "2")]
    pub(crate) lease: u64,
    #[prost(bool, tag = "3")]
    pub(crate) renew: bool,
    #[prost(message, optional, tag = "4")]
    pub(crate) record: Option<CacheRecord>,
}

impl NamedRpc for UpdateLease {
    const NAME: &'static str = "cache.lease";
    type Reply = ();
}

/// Removes or replaces a key's entry and revokes its lease.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Invalidate {
    #[prost(message, required, tag = "1")]
    pub(crate) key: CacheKey,
    #[prost(message, optional, tag = "2")]
    pub(crate) replacement: Option<CacheRecord>,
    /// The owners that the sender cannot reach.
    #[prost(bytes = "vec", repeated, tag = "4")]
    pub(crate) missed_by: Vec<Vec<u8>>,
}

impl NamedRpc for Invalidate {
    const NAME: &'static str = "cache.invalidate";
    /// A [`Receipt`].
    type Reply = u32;
}

/// An owner's reply to a change. Release 0.8.0 takes any but `NotKept` for `Kept`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Enumeration)]
#[repr(i32)]
pub(crate) enum Receipt {
    NotKept = 0,
    /// The owner has the change, or a later one.
    Kept = 1,
    /// It has the result of an operation that [has overtaken](CacheRecord::has_overtaken) the change.
    Overtaken = 2,
}

impl Receipt {
    pub(crate) fn from_wire(reply: u32) -> Self {
        Self::try_from(reply.cast_signed()).unwrap_or(Self::NotKept)
    }
}

/// A plain write that the key's first owner is to apply after its operations. It must be delivered at most once.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ReorderWrite {
    #[prost(message, required, tag = "1")]
    pub(crate) key: CacheKey,
    #[prost(message, required, tag = "2")]
    pub(crate) change: CacheRecord,
    #[prost(string, tag = "3")]
    pub(crate) level: String,
}

impl NamedRpc for ReorderWrite {
    const NAME: &'static str = forwarded_writes::CACHE_REORDER;
    /// Whether the write has met its level.
    type Reply = bool;
}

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
    /// `after` and the reply's keys are positions in this range.
    #[prost(message, optional, tag = "6")]
    pub(crate) range: Option<WireRange>,
}

impl NamedRpc for ListCached {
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
    /// Always true. Without it, release 0.8.0 takes the receiver for one that ignores ranges.
    #[prost(bool, tag = "3")]
    pub(crate) has_range: bool,
    /// Whether this request has cancelled a handoff, whose entries may have reached a member after that had replied.
    #[prost(bool, tag = "4")]
    pub(crate) has_cancelled_handoff: bool,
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
