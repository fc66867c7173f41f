//! The core messages exchanged between nodes. `rpc` pairs each request with its reply, and lets a feature
//! define its own messages.
//!
//! Messages are protobuf. Field numbers are never reused, which keeps rolling upgrades safe. Objects are sent in their
//! storage format (`causality::codec`). Every request carries the sender's newest layout version and the layout in
//! which its quorum is counted (see `docs/internals/algorithm.md`). Every object is accompanied by the partition's GC
//! epoch at the time it was read.

pub(crate) mod backup;
pub mod buckets;
pub(crate) mod changes;
pub(crate) mod fleet;
pub mod gc;
pub mod gossip;
mod header;
pub mod layouts;
pub mod lists;
pub(crate) mod membership;
pub mod merkle;
pub(crate) mod merkle_candidates;
pub(crate) mod merkle_slices;
pub(crate) mod relay;
pub(crate) mod rpc;
pub mod snapshot;
pub(crate) mod writes;

use bytes::Bytes;
use prost::{Message, Oneof};

use buckets::BucketTable;
use gc::{GcReply, GcRequest};
use gossip::{Gossip, GossipReply};
use layouts::{AbortProposalsRequest, Digests, Layouts, LayoutsReply, ListDigests, WirePaxosReply, WirePaxosRequest};
use lists::{List, ListKeysReply};
use merkle::{CompareRoots, Descend, Descended, RootsCompared};
use snapshot::{SnapshotStepReply, SnapshotStepRequest};

pub(crate) use self::header::{CountedLayouts, RequestHeader};
use super::RpcError;
use crate::protocol::causality::ExpiryChange;
use crate::protocol::types::retry::AttemptLookup;

/// A request from one node to another.
#[derive(Clone, PartialEq, Message)]
pub struct Request {
    /// Newest layout version known to the sender, or 0 if it has none.
    #[prost(uint64, tag = "1")]
    pub head: u64,
    /// Newest layout version in which this request counts towards a quorum, or 0 if there is no quorum.
    #[prost(uint64, tag = "2")]
    pub counted: u64,
    /// Time left until the deadline, in microseconds. Safety never depends on it.
    #[prost(uint64, tag = "3")]
    pub budget_us: u64,
    /// Request payload.
    #[prost(
        oneof = "RequestBody",
        tags = "10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 29, 30, 31, 40, 41, 42, 55, 60, 70"
    )]
    pub ask: Option<RequestBody>,
    /// Older layout versions in which the quorum is also counted, newest first. Used by writes during a layout change.
    ///
    /// A request of a sampled trace ends the list with `u64::MAX` and a span ID.
    #[prost(uint64, repeated, tag = "4")]
    pub also: Vec<u64>,
    /// Upper 64 bits of the client request's trace ID. Both halves are 0 if there is no trace.
    #[prost(fixed64, tag = "5")]
    pub trace_upper: u64,
    /// Lower 64 bits of the trace ID.
    #[prost(fixed64, tag = "6")]
    pub trace_lower: u64,
}

/// Payload of a peer request.
#[derive(Clone, PartialEq, Oneof)]
#[allow(clippy::large_enum_variant, reason = "a box would cost each forwarded write an allocation")]
pub enum RequestBody {
    /// Queries a node's identity and cluster membership. Allowed before cluster bootstrap.
    #[prost(message, tag = "10")]
    Probe(Probe),
    /// Reports that the sender is alive, with its wall-clock time.
    #[prost(message, tag = "11")]
    Heartbeat(Heartbeat),
    /// Queries the peer's record of the sender's earlier runs, to detect a rollback. Sent at startup, before the node
    /// assigns any version.
    #[prost(message, tag = "12")]
    Recall(LastRunRequest),
    /// Reads the replica's copy of an object.
    #[prost(message, tag = "13")]
    Read(Read),
    /// Merges an object state into the replica's copy.
    #[prost(message, tag = "14")]
    Write(Write),
    /// Forwards a client read from a non-owner, for the receiver to coordinate.
    #[prost(message, tag = "15")]
    HandedRead(ForwardedRead),
    /// Forwards a client write from a non-owner, for the receiver to coordinate.
    #[prost(message, tag = "16")]
    HandedWrite(ForwardedWrite),
    /// Fetches a page of a partition's objects for the sender to merge.
    #[prost(message, tag = "17")]
    Fetch(Fetch),
    /// Exchanges gossiped node state.
    #[prost(message, tag = "18")]
    Gossip(Gossip),
    /// Queries the layout history and each member's progress through it.
    #[prost(message, tag = "19")]
    Layouts(Layouts),
    /// Sends a Paxos prepare or accept for the next layout.
    #[prost(message, tag = "20")]
    Decide(WirePaxosRequest),
    /// Lists the keys and digests that the replica stores in a partition.
    #[prost(message, tag = "21")]
    ListDigests(ListDigests),
    /// Compares the Merkle roots of several partitions.
    #[prost(message, tag = "22")]
    CompareRoots(CompareRoots),
    /// Compares the children or keys of Merkle tree nodes.
    #[prost(message, tag = "23")]
    Descend(Descend),
    /// Runs one step of a tombstone GC round. The receiver flushes it before replying.
    #[prost(message, tag = "24")]
    Collect(GcRequest),
    /// Aborts the receiver's proposals for the next layout, because the sender has lost its Paxos promises.
    #[prost(message, tag = "29")]
    Renounce(AbortProposalsRequest),
    /// Exchanges bucket settings. The receiver merges and flushes them before replying.
    #[prost(message, tag = "30")]
    Buckets(BucketTable),
    /// Barrier sent by a damaged replica: asks whether the receiver's in-flight quorums on the partition have finished.
    #[prost(message, tag = "31")]
    Settle(BarrierRequest),
    /// Stores a hint for an owner that the sender cannot reach.
    #[prost(message, tag = "40")]
    Keep(StoreHintRequest),
    /// Reads an object from the receiver's hints. The reply is the same as for a read.
    #[prost(message, tag = "41")]
    ReadKept(Read),
    /// Applies a batch of independent replica writes.
    #[prost(message, tag = "42")]
    Writes(Writes),
    /// Lists a bucket's keys in the given partitions.
    #[prost(message, tag = "55")]
    List(List),
    /// Runs one step of a cluster snapshot, or lists the receiver's snapshots.
    #[prost(message, tag = "60")]
    Snapshot(SnapshotStepRequest),
    /// Any other message, which its name identifies.
    #[prost(message, tag = "70")]
    Named(Named),
}

/// A message that has no variant of its own.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Named {
    /// The name under which its handler is registered.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The encoded message.
    #[prost(bytes = "bytes", tag = "2")]
    pub payload: Bytes,
}

/// Reply to a peer request.
#[derive(Clone, PartialEq, Message)]
pub struct Reply {
    /// Version of the newest layout the answering node knows.
    #[prost(uint64, tag = "1")]
    pub head: u64,
    /// Reply payload.
    #[prost(
        oneof = "ReplyBody",
        tags = "10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 30, 31, 42, 55, 60, 70"
    )]
    pub tell: Option<ReplyBody>,
}

/// Payload of a peer reply.
#[derive(Clone, PartialEq, Oneof)]
pub enum ReplyBody {
    /// Reply to [`RequestBody::Probe`].
    #[prost(message, tag = "10")]
    Probed(ProbeReply),
    /// Reply to [`RequestBody::Heartbeat`].
    #[prost(message, tag = "11")]
    Alive(Heartbeat),
    /// Reply to [`RequestBody::Recall`].
    #[prost(message, tag = "12")]
    Recalled(LastRunReply),
    /// Reply to [`RequestBody::Read`] and [`RequestBody::ReadKept`].
    #[prost(message, tag = "13")]
    Copy(ReadReply),
    /// Reply to [`RequestBody::Write`] and [`RequestBody::Keep`]: the state was merged.
    #[prost(message, tag = "14")]
    Written(WriteAck),
    /// Reply to [`RequestBody::HandedRead`].
    #[prost(message, tag = "15")]
    ReadDone(ReadDone),
    /// Reply to [`RequestBody::HandedWrite`].
    #[prost(message, tag = "16")]
    WriteDone(WriteDone),
    /// Reply to [`RequestBody::Fetch`].
    #[prost(message, tag = "17")]
    Page(Page),
    /// The request was definitely not executed.
    #[prost(message, tag = "18")]
    Refused(RefusalReply),
    /// A forwarded operation failed.
    #[prost(message, tag = "19")]
    Failed(Failed),
    /// Reply to [`RequestBody::Gossip`].
    #[prost(message, tag = "20")]
    Gossiped(GossipReply),
    /// Reply to [`RequestBody::Layouts`].
    #[prost(message, tag = "21")]
    Layouts(LayoutsReply),
    /// Reply to [`RequestBody::Decide`] and [`RequestBody::Renounce`].
    #[prost(message, tag = "22")]
    Decided(WirePaxosReply),
    /// Reply to [`RequestBody::ListDigests`].
    #[prost(message, tag = "23")]
    Digests(Digests),
    /// Reply to [`RequestBody::CompareRoots`].
    #[prost(message, tag = "24")]
    RootsCompared(RootsCompared),
    /// Reply to [`RequestBody::Descend`].
    #[prost(message, tag = "25")]
    Descended(Descended),
    /// Reply to [`RequestBody::Collect`].
    #[prost(message, tag = "26")]
    Collected(GcReply),
    /// Reply to [`RequestBody::Buckets`].
    #[prost(message, tag = "30")]
    Buckets(BucketTable),
    /// Reply to [`RequestBody::Settle`]: whether quorums that started before the barrier are still open.
    #[prost(message, tag = "31")]
    Settled(BarrierReply),
    /// Reply to [`RequestBody::Writes`].
    #[prost(message, tag = "42")]
    WrittenEach(WriteBatchReply),
    /// Reply to [`RequestBody::List`].
    #[prost(message, tag = "55")]
    Listed(ListKeysReply),
    /// Reply to [`RequestBody::Snapshot`].
    #[prost(message, tag = "60")]
    Snapshot(SnapshotStepReply),
    /// The encoded reply to [`RequestBody::Named`].
    #[prost(bytes = "bytes", tag = "70")]
    Named(Bytes),
}

/// Object identifier: bucket, bucket generation and key.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Target {
    /// The bucket's name.
    #[prost(string, tag = "1")]
    pub bucket: String,
    /// Bucket generation, incremented when the bucket is purged or deleted. Part of the stored key.
    #[prost(uint64, tag = "2")]
    pub generation: u64,
    /// The key.
    #[prost(bytes = "bytes", tag = "3")]
    pub key: Bytes,
}

/// Discovery or join request. The connection's [`super::Hello`] identifies the sender.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Probe {
    /// Weight with which an empty node wants to join, or 0 for a plain query.
    #[prost(uint32, tag = "1")]
    pub weight: u32,
    /// Whether the sender waits for an operator's layout plan and must not be admitted automatically.
    #[prost(bool, tag = "2")]
    pub by_plan: bool,
}

/// A node's cluster membership and seeds, returned by a probe.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ProbeReply {
    /// Whether the node has never stored data and belongs to no cluster.
    #[prost(bool, tag = "1")]
    pub fresh: bool,
    /// Layout history in the `ring` encoding, if the node has one.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub chain: Option<Bytes>,
    /// The node's seeds.
    #[prost(string, repeated, tag = "3")]
    pub seeds: Vec<String>,
    /// The node's relative share of the load.
    #[prost(uint32, tag = "4")]
    pub weight: u32,
    /// With `fresh`, whether an operator's `init` is in progress on the node.
    #[prost(bool, tag = "5")]
    pub has_init: bool,
}

/// Heartbeat, used as both request and reply.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Heartbeat {
    /// The sender's wall clock in milliseconds.
    #[prost(uint64, tag = "1")]
    pub wall_ms: u64,
    /// The sender's `PeerFlags` in bits 0 to 11, its degradation report in bits 12 to 29, and then its clock verdict.
    #[prost(uint32, tag = "2")]
    pub state: u32,
    /// Monotonic progress counter of the sender's data directory, flushed before it is sent. Used to detect rollbacks.
    #[prost(uint64, tag = "3")]
    pub progress: u64,
}

/// Query for a peer's record of the sender's last run. The connection's [`super::Hello`] identifies the sender.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LastRunRequest {
    /// Whether the peer should record the current run. The reply contains the previous record.
    #[prost(bool, tag = "1")]
    pub remember: bool,
}

/// A peer's record of the latest process run of the requesting store.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LastRunReply {
    /// Whether the peer has a record of the store.
    #[prost(bool, tag = "1")]
    pub known: bool,
    /// The highest generation seen.
    #[prost(uint64, tag = "2")]
    pub generation: u64,
    /// Boot nonce of that generation.
    #[prost(fixed64, tag = "3")]
    pub boot: u64,
    /// Highest data directory progress counter received from the store.
    #[prost(uint64, tag = "4")]
    pub progress: u64,
    /// Whether the peer has durably recorded the requester's current run.
    #[prost(bool, tag = "5")]
    pub kept: bool,
}

/// Request for a replica's copy of an object.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Read {
    /// The object.
    #[prost(message, required, tag = "1")]
    pub target: Target,
    /// Digest of the sender's copy. A replica with an identical copy omits the record from its reply.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub have: Option<Bytes>,
    /// Whether the sender is recovering its own copy. The replica then replies even if the partition is not fully
    /// synced, and reports that in the reply.
    #[prost(bool, tag = "3")]
    pub to_mend: bool,
}

/// A replica's reply to a read.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ReadReply {
    /// Result of the lookup.
    #[prost(enumeration = "CopyStatus", tag = "1")]
    pub held: i32,
    /// Encoded object, present if `held` is [`CopyStatus::Object`].
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub record: Option<Bytes>,
    /// The partition's GC epoch at the time of the read.
    #[prost(uint64, tag = "3")]
    pub epoch: u64,
    /// The partition's sealed GC epoch.
    #[prost(uint64, tag = "4")]
    pub sealed: u64,
}

/// Result of looking up an object on a replica.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, prost::Enumeration)]
#[repr(i32)]
pub enum CopyStatus {
    /// No result. Does not count towards the quorum.
    Unknown = 0,
    /// The replica's copy matches the digest in the request.
    Same = 1,
    /// The reply contains the replica's copy.
    Object = 2,
    /// The key was not found. Counts towards the quorum.
    Nothing = 3,
}

/// Request to merge an object state into a replica.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Write {
    /// The object.
    #[prost(message, required, tag = "1")]
    pub target: Target,
    /// The state to merge, as a record.
    #[prost(bytes = "bytes", tag = "2")]
    pub record: Bytes,
    /// GC epoch in which the state was read; for a merged state, the lowest of its inputs.
    #[prost(uint64, tag = "3")]
    pub epoch: u64,
    /// Whether to flush before replying, regardless of the replica's `durability`.
    #[prost(bool, tag = "4")]
    pub flush: bool,
    /// Whether this repairs an earlier write that the replica missed.
    #[prost(bool, tag = "5")]
    pub repair: bool,
}

/// Acknowledgement of a replica write or a hint.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WriteAck {
    /// Whether the write was flushed to disk.
    #[prost(bool, tag = "1")]
    pub flushed: bool,
    /// Layouts in which the ack counts: those named in the request that were live when the write was accepted, and in
    /// which this node (or the hint's target) owns the object.
    #[prost(uint64, repeated, tag = "2")]
    pub layouts: Vec<u64>,
}

/// Maximum number of writes in one request.
pub(crate) const MAX_WRITES_PER_REQUEST: usize = 256;

/// Batch of independent replica writes.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Writes {
    /// At most `MAX_WRITES_PER_REQUEST` writes. Several may target the same object.
    #[prost(message, repeated, tag = "1")]
    pub writes: Vec<Write>,
}

/// Reply to a batch of replica writes.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WriteBatchReply {
    /// One outcome per write, in request order.
    #[prost(message, repeated, tag = "1")]
    pub each: Vec<WriteOutcome>,
}

/// Outcome of one write in a batch. At most one field is set.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WriteOutcome {
    /// Set if the write was merged.
    #[prost(message, optional, tag = "1")]
    pub written: Option<WriteAck>,
    /// Set if the write was definitely not applied.
    #[prost(message, optional, tag = "2")]
    pub refused: Option<RefusalReply>,
}

/// Request for a fallback node to store a hint.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct StoreHintRequest {
    /// The object.
    #[prost(message, required, tag = "1")]
    pub target: Target,
    /// Store ID of the owner that the hint is for.
    #[prost(bytes = "bytes", tag = "2")]
    pub owner: Bytes,
    /// The state, as a record.
    #[prost(bytes = "bytes", tag = "3")]
    pub record: Bytes,
    /// GC epoch in which the state was read; for a merged state, the lowest of its inputs.
    #[prost(uint64, tag = "4")]
    pub epoch: u64,
    /// Whether to flush before replying, regardless of the node's `durability`.
    #[prost(bool, tag = "5")]
    pub flush: bool,
    /// Highest GC epoch that the sender knows any owner of the partition to have sealed.
    #[prost(uint64, tag = "6")]
    pub sealed: u64,
}

/// Client read forwarded to another coordinator.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ForwardedRead {
    /// The object.
    #[prost(message, required, tag = "1")]
    pub target: Target,
    /// Read consistency level (R), as text.
    #[prost(string, tag = "2")]
    pub level: String,
    /// Read repair mode: `sync`, `async` or `off`.
    #[prost(string, tag = "3")]
    pub repair: String,
    /// Whether to query extra replicas when one is slow.
    #[prost(bool, tag = "4")]
    pub hedge: bool,
    /// Whether to return an explanation of how the request was executed.
    #[prost(bool, tag = "5")]
    pub explain: bool,
    /// Session floor: an encoded version vector that the result must cover, within the target's bucket generation.
    #[prost(bytes = "bytes", optional, tag = "50")]
    pub floor: Option<Bytes>,
}

/// Client write forwarded to another coordinator.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ForwardedWrite {
    /// The object.
    #[prost(message, required, tag = "1")]
    pub target: Target,
    /// Write consistency level (W), as text.
    #[prost(string, tag = "2")]
    pub level: String,
    /// Minimum number of the W acknowledgements that must be flushed to disk.
    #[prost(uint32, tag = "3")]
    pub durable: u32,
    /// Value or deletion to store.
    #[prost(message, required, tag = "4")]
    pub payload: Payload,
    /// Rule that selects the siblings this write replaces.
    #[prost(enumeration = "Superseding", tag = "5")]
    pub supersedes: i32,
    /// Encoded version vector, used if `supersedes` is `Superseding::Covered`.
    #[prost(bytes = "bytes", tag = "6")]
    pub context: Bytes,
    /// Request ID, if the client sent an Idempotency-Key.
    #[prost(bytes = "bytes", optional, tag = "7")]
    pub request_id: Option<Bytes>,
    /// The request's fingerprint.
    #[prost(bytes = "bytes", optional, tag = "8")]
    pub fingerprint: Option<Bytes>,
    /// Whether the answer carries the resulting object.
    #[prost(bool, tag = "9")]
    pub return_body: bool,
    /// Whether to return an explanation of how the request was executed.
    #[prost(bool, tag = "10")]
    pub explain: bool,
    /// Maximum number of siblings. A blind write that would exceed it is refused.
    #[prost(uint32, tag = "11")]
    pub max_siblings: u32,
    /// Maximum size of the resulting object in bytes.
    #[prost(uint64, tag = "12")]
    pub max_object: u64,
    /// Whether to use a sloppy quorum. If no owner is reachable, the write is then forwarded to a fallback.
    #[prost(bool, tag = "13")]
    pub sloppy: bool,
    /// Session floor that the object must cover before the write gets its version; see [`ForwardedRead::floor`].
    #[prost(bytes = "bytes", optional, tag = "50")]
    pub floor: Option<Bytes>,
    /// Fixed expiry time of the value, in milliseconds since the Unix epoch.
    #[prost(uint64, optional, tag = "51")]
    pub expires_at_ms: Option<u64>,
    /// For a retry, the time before which no other attempt was applied, in milliseconds since the Unix epoch.
    #[prost(uint64, optional, tag = "52")]
    pub first_attempt_ms: Option<u64>,
    /// Whether the coordinator must look for another attempt of the request.
    #[prost(enumeration = "AttemptLookup", tag = "53")]
    pub lookup: i32,
    /// Effect of the write on the key's expiry. A receiver reads an unknown value as the default.
    #[prost(enumeration = "ExpiryChange", tag = "54")]
    pub expiry: i32,
}

/// Value and metadata of a client write.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Payload {
    /// The value; none for a delete.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub value: Option<Bytes>,
    /// The value's media type.
    #[prost(string, optional, tag = "2")]
    pub content_type: Option<String>,
    /// The user's own metadata.
    #[prost(btree_map = "string, string", tag = "3")]
    pub meta: std::collections::BTreeMap<String, String>,
    /// Wall-clock time on the node that received the client request, in milliseconds.
    #[prost(uint64, tag = "4")]
    pub written_at_ms: u64,
    /// Time to live in milliseconds, measured on the node that assigns the version.
    #[prost(uint64, optional, tag = "6")]
    pub ttl_ms: Option<u64>,
}

/// Rule that selects the siblings a write replaces.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum Superseding {
    /// Only the tombstones visible to the coordinator.
    Tombstones = 0,
    /// The siblings covered by the client's context.
    Covered = 1,
    /// All siblings visible to the coordinator.
    Seen = 2,
}

/// Replica counts of a completed quorum.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct QuorumCounts {
    /// Number of responses counted when the quorum was reached.
    #[prost(uint32, tag = "1")]
    pub answered: u32,
    /// Number of responses required.
    #[prost(uint32, tag = "2")]
    pub needed: u32,
    /// Replication factor.
    #[prost(uint32, tag = "3")]
    pub n: u32,
    /// Layout version in which the quorum was counted.
    #[prost(uint64, tag = "4")]
    pub layout: u64,
    /// Number of fallbacks counted in place of owners.
    #[prost(uint32, tag = "5")]
    pub sloppy: u32,
}

/// Result of a forwarded read.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ReadDone {
    /// The merged object, or `None` if the key was not found.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub record: Option<Bytes>,
    /// Numbers of replicas that responded and that were required.
    #[prost(message, required, tag = "2")]
    pub counted: QuorumCounts,
    /// The explanation, as JSON.
    #[prost(bytes = "bytes", tag = "3")]
    pub explain: Bytes,
}

/// Result of a forwarded write.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct WriteDone {
    /// The resulting object's record, if the client requested it.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub record: Option<Bytes>,
    /// The resulting object's digest.
    #[prost(bytes = "bytes", tag = "2")]
    pub digest: Bytes,
    /// Number of siblings in the resulting object.
    #[prost(uint32, tag = "3")]
    pub siblings: u32,
    /// Whether the new version is the object's only sibling.
    #[prost(bool, tag = "4")]
    pub alone: bool,
    /// Whether the write had already been applied under the same Idempotency-Key.
    #[prost(bool, tag = "5")]
    pub replayed: bool,
    /// Numbers of replicas that responded and that were required.
    #[prost(message, required, tag = "6")]
    pub counted: QuorumCounts,
    /// The explanation, as JSON.
    #[prost(bytes = "bytes", tag = "7")]
    pub explain: Bytes,
    /// The resulting object's context (`causality`'s encoding of a vector).
    #[prost(bytes = "bytes", tag = "8")]
    pub context: Bytes,
    /// Expiry time of the written value, in milliseconds.
    #[prost(uint64, optional, tag = "9")]
    pub expires_at_ms: Option<u64>,
    /// Whether a put has lost in a bucket with `order_by`, which no cluster with release 0.8.0 has.
    #[prost(bool, tag = "10")]
    pub superseded: bool,
}

/// Request for a page of a partition's objects.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Fetch {
    /// The partition.
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    /// Stored key to resume after; empty for the first page.
    #[prost(bytes = "bytes", tag = "2")]
    pub after: Bytes,
    /// Maximum page size in bytes. At least one entry is always scanned.
    #[prost(uint32, tag = "3")]
    pub max_bytes: u32,
    /// Inventory of the object states that the sender already has, 16 bytes each. The page omits them.
    #[prost(bytes = "bytes", tag = "4")]
    pub held: Bytes,
}

/// Request to check whether a coordinator's in-flight quorums on a partition have finished.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct BarrierRequest {
    /// The partition.
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    /// Last operation to wait for, from an earlier reply. 0 means the most recently started one.
    #[prost(uint64, tag = "2")]
    pub until: u64,
}

/// Progress of a quorum barrier.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct BarrierReply {
    /// Whether some operations are still in flight, so the sender must poll again.
    #[prost(bool, tag = "1")]
    pub counting: bool,
    /// Last operation covered by the barrier.
    #[prost(uint64, tag = "2")]
    pub until: u64,
}

/// Page of a partition's objects, returned by a fetch.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Page {
    /// Objects, by stored key.
    #[prost(message, repeated, tag = "1")]
    pub entries: Vec<PageEntry>,
    /// Stored key to resume after, or `None` on the last page.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub next: Option<Bytes>,
    /// The partition's GC epoch at the time of the read.
    #[prost(uint64, tag = "3")]
    pub epoch: u64,
    /// Keys in this range that the source could not read. Fetch them from other replicas.
    #[prost(message, repeated, tag = "4")]
    pub unreadable: Vec<Target>,
    /// The newest layout that the source had acked before it read this.
    #[prost(uint64, tag = "5")]
    pub acked: u64,
    /// Oldest GC epoch from which the source accepts object states.
    #[prost(uint64, tag = "6")]
    pub sealed: u64,
    /// Encoded GC state, sent with a partition's first page and applied before any object. `None` while the source has
    /// an unfinished GC round.
    #[prost(bytes = "bytes", optional, tag = "7")]
    pub lesson: Option<Bytes>,
}

/// One object of a page.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PageEntry {
    /// The object's name.
    #[prost(message, required, tag = "1")]
    pub target: Target,
    /// Its record.
    #[prost(bytes = "bytes", tag = "2")]
    pub record: Bytes,
}

/// Reply stating that the request was not executed. It does not count towards a quorum.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RefusalReply {
    /// Reason code.
    #[prost(enumeration = "RefusalCode", tag = "1")]
    pub why: i32,
    /// Human-readable reason.
    #[prost(string, tag = "2")]
    pub detail: String,
    /// Versions of the layouts that are live for the refusing node.
    #[prost(uint64, repeated, tag = "3")]
    pub live: Vec<u64>,
}

/// Reason a replica refused a request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, prost::Enumeration)]
#[repr(i32)]
pub enum RefusalCode {
    /// The message is not recognized.
    Unknown = 0,
    /// The request's layout is not live on the replica.
    Layout = 1,
    /// Not an owner, or not a member.
    NotOwner = 2,
    /// The partition is not completely synced.
    Syncing = 3,
    /// The stored object is unreadable and its key is quarantined.
    Damaged = 4,
    /// The disk failed.
    ReadOnly = 5,
    /// A queue is full.
    Overloaded = 6,
    /// The node is stopping.
    Stopping = 7,
    /// The node cannot assign versions because its clock has drifted.
    ClockDrift = 8,
    /// The deadline passed before processing started.
    TooLate = 9,
    /// The message could not be decoded.
    Malformed = 10,
    /// Free disk space has fallen to the reserve, so new values are refused.
    NoRoom = 11,
    /// The sender's store was permanently removed from the cluster.
    Ended = 12,
    /// The state was read before the replica's sealed GC epoch. The sender must read it again and resend.
    Sealed = 13,
    /// Hint storage is full, and this hint would count towards W, so it could not be dropped later.
    HintsFull = 20,
}

/// Error returned by a forwarded operation.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Failed {
    /// The error as JSON (`kv::Error`).
    #[prost(bytes = "bytes", tag = "1")]
    pub error: Bytes,
}

impl Request {
    /// Creates a request with no layout, deadline or trace.
    #[must_use]
    pub fn new(body: RequestBody) -> Self {
        Self { head: 0, counted: 0, budget_us: 0, ask: Some(body), also: Vec::new(), trace_upper: 0, trace_lower: 0 }
    }

    /// Returns whether the receiver is to coordinate a client's write.
    pub(crate) fn is_forwarded_write(&self) -> bool {
        match &self.ask {
            Some(RequestBody::Named(named)) => rpc::forwarded_writes::ALL.contains(&named.name.as_str()),
            body => matches!(body, Some(RequestBody::HandedWrite(_))),
        }
    }
}

impl Read {
    /// Creates a read for a quorum. `have` is the digest of the sender's copy.
    pub(crate) const fn new(target: Target, have: Option<Bytes>) -> Self {
        Self { target, have, to_mend: false }
    }

    /// Creates a read that an unsynced replica also answers.
    pub(crate) const fn for_recovery(target: Target, have: Option<Bytes>) -> Self {
        Self { target, have, to_mend: true }
    }

    pub(crate) const fn is_for_recovery(&self) -> bool {
        self.to_mend
    }
}

impl Reply {
    /// Creates a reply with the given payload.
    #[must_use]
    pub fn new(body: ReplyBody) -> Self {
        Self { head: 0, tell: Some(body) }
    }

    /// Creates a reply that refuses the request.
    #[must_use]
    pub fn refused(reason: RefusalCode, detail: impl Into<String>) -> Self {
        Self::new(ReplyBody::Refused(RefusalReply::new(reason, detail)))
    }
}

impl WriteOutcome {
    /// Converts the result of a single write into a batch outcome.
    #[must_use]
    pub fn of(result: Result<WriteAck, RefusalReply>) -> Self {
        match result {
            Ok(written) => Self { written: Some(written), refused: None },
            Err(refused) => Self { written: None, refused: Some(refused) },
        }
    }

    /// Converts the outcome back into the result of a single write.
    pub(crate) fn into_result(self) -> Result<WriteAck, RpcError> {
        self.written.ok_or_else(|| self.refused.map_or_else(|| RpcError::unreadable_reply("write"), RpcError::Refused))
    }
}

impl RefusalReply {
    /// Creates a refusal from a reason code and a message.
    #[must_use]
    pub fn new(reason: RefusalCode, detail: impl Into<String>) -> Self {
        Self { why: reason.into(), detail: detail.into(), live: Vec::new() }
    }

    pub(crate) fn malformed(detail: impl ToString) -> Self {
        Self::new(RefusalCode::Malformed, detail.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Tries every tag, because prost panics if a oneof field lists a tag that its enum lacks.
    #[test]
    fn decoding_any_tag_does_not_panic() {
        for tag in 1..200u32 {
            for wire_type in [0, 1, 2, 5] {
                let mut bytes = Vec::new();
                prost::encoding::encode_varint(u64::from(tag << 3 | wire_type), &mut bytes);
                bytes.extend([0; 8]);
                drop(Request::decode(&bytes[..]));
                drop(Reply::decode(&bytes[..]));
            }
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_decoded_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(request) = Request::decode(&bytes[..]) {
                prop_assert_eq!(Request::decode(&request.encode_to_vec()[..]), Ok(request));
            }
            if let Ok(reply) = Reply::decode(&bytes[..]) {
                prop_assert_eq!(Reply::decode(&reply.encode_to_vec()[..]), Ok(reply));
            }
        }
    }
}
