//! The inputs and results of coordinated reads and writes.

use std::sync::Arc;
use std::time::Duration;

use super::object_route::ObjectRoute;
use crate::dynamo::replica::{KeyMemory, LoggedRequest};
use crate::kv::{Counted, ReadOptions, RepairMode};
use crate::protocol::causality::mergeable::Command;
use crate::protocol::causality::{
    Dot, ExpiryChange, Fingerprint, Object, Payload, RequestId, Supersedes, VersionVector,
};
use crate::protocol::gc::Epoch;
use crate::protocol::quorum::{self, Explain, Level, Requirement};
use crate::protocol::ring::BucketKind;
use crate::protocol::types::retry::{AttemptLookup, FirstAttempt};
use crate::protocol::types::{Digest, Mono, StoreId, TimeLimit, TraceId, Wall};

/// The versions of an object that a client session has already seen.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SessionFloor {
    /// The bucket's generation when the floor was issued.
    pub(crate) generation: u64,
    /// The version vector that the session has seen.
    pub(crate) seen: VersionVector,
}

/// A validated read on its way to a quorum. [`ReadOptions`] describes the fields.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QuorumRead {
    pub(crate) r: Level,
    pub(crate) repair: Option<RepairMode>,
    pub(crate) hedge: bool,
    pub(crate) sloppy: bool,
    pub(crate) time: TimeLimit,
    pub(crate) explain: bool,
    pub(crate) trace: Option<TraceId>,
}

impl QuorumRead {
    /// Creates a strict read with the default repair.
    pub(crate) const fn new(r: Level, time: TimeLimit) -> Self {
        Self { r, repair: None, hedge: true, sloppy: false, time, explain: false, trace: None }
    }

    pub(crate) fn with_options(options: &ReadOptions, time: TimeLimit) -> Self {
        let ReadOptions { r, repair, hedge, sloppy, explain, trace, .. } = *options;
        Self { r, repair, hedge, sloppy, time, explain, trace: trace.map(|trace| trace.id) }
    }
}

/// The result of a coordinated read.
#[derive(Clone, Debug)]
pub(crate) struct CoordinatedRead {
    /// The merged replica responses, or `None` if no replica had the object.
    pub(crate) object: Option<Arc<Object>>,
    /// The object's digest, if already computed.
    pub(crate) digest: Option<Digest>,
    /// Whether the replies differed. A node that has forwarded the read does not learn that.
    pub(crate) divergent: bool,
    /// The lowest GC epoch among the responses.
    pub(crate) epoch: Epoch,
    /// The bucket generation that was read.
    pub(crate) generation: u64,
    /// The numbers of responses required and received.
    pub(crate) counted: Counted,
    /// The per-replica trace, if requested or if the read was slow.
    pub(crate) explain: Option<Explain>,
}

/// The conditions that a read must meet before it returns.
#[derive(Clone)]
pub(crate) struct ReadRequirements {
    /// The replicas that must respond.
    pub(super) votes: Requirement,
    /// The replicas that must store the result before it is returned, under blocking read repair.
    pub(super) hold: Requirement,
    pub(super) repair: RepairMode,
    /// The session floor that the result must cover.
    pub(super) floor: Option<quorum::ReadFloor>,
    /// The owners that must respond, even if the others are a quorum.
    pub(super) required: Vec<StoreId>,
}

/// Returns whether the read result covers every version in `seen`.
pub(super) fn covers_versions(found: &CoordinatedRead, seen: &VersionVector) -> bool {
    found.object.as_ref().map_or(seen.is_empty(), |object| object.context().covers_all(seen))
}

/// A validated write on its way to a quorum.
#[derive(Clone, Debug)]
pub(crate) struct QuorumWrite {
    /// The data to store. Its expiry time applies unless `ttl` is set.
    pub(crate) payload: Payload,
    /// Time to live, counted from version assignment. A delete has one only in a bucket with `order_by`.
    pub(crate) ttl: Option<Duration>,
    pub(crate) expiry: ExpiryChange,
    pub(crate) supersedes: Supersedes,
    /// The bucket generation under which the context was issued, if it needs checking.
    pub(crate) shown_under: Option<u64>,
    /// The session floor that the coordinator's copy must cover before the write is applied.
    pub(crate) floor: Option<SessionFloor>,

    /// The request's ID and fingerprint, if it has an Idempotency-Key.
    pub(crate) request: Option<(RequestId, Fingerprint)>,
    /// Set if the write has an idempotency key, and another attempt may have been applied.
    pub(crate) first_attempt: Option<FirstAttempt>,
    pub(crate) lookup: AttemptLookup,

    pub(crate) w: Level,
    /// Number of the W replicas that must have flushed to disk.
    pub(crate) durable: u32,
    /// Whether fallbacks may count in place of owners.
    pub(crate) sloppy: bool,
    /// Maximum number of siblings, enforced if the write adds one.
    pub(crate) max_siblings: u32,
    /// Maximum size of the resulting object in bytes.
    pub(crate) max_object: u64,
    pub(crate) time: TimeLimit,

    pub(crate) return_body: bool,
    pub(crate) explain: bool,
    pub(crate) trace: Option<TraceId>,

    /// The owner for which this node acts as fallback, if any.
    pub(crate) fallback_for: Option<StoreId>,
    /// In a second round, the version of the first.
    pub(crate) replaces: Option<Dot>,
}

impl QuorumWrite {
    /// Creates a strict write without a context, an idempotency key or limits.
    pub(crate) fn new(payload: Payload, w: Level, time: TimeLimit) -> Self {
        Self {
            payload,
            ttl: None,
            expiry: ExpiryChange::Replace,
            supersedes: Supersedes::Tombstones,
            shown_under: None,
            floor: None,
            request: None,
            first_attempt: None,
            lookup: AttemptLookup::default(),
            w,
            durable: 0,
            sloppy: false,
            max_siblings: u32::MAX,
            max_object: u64::MAX,
            time,
            return_body: false,
            explain: false,
            trace: None,
            fallback_for: None,
            replaces: None,
        }
    }

    pub(super) fn deadline(&self) -> Mono {
        self.time.deadline
    }

    pub(super) fn sets_expiry(&self) -> bool {
        // The `ttl` of a delete is no expiry. An update that adds nothing has no value either.
        let is_delete = self.payload.value.is_none() && !Command::is_in(&self.payload);
        self.ttl.is_some() && !is_delete || self.payload.expires_at.is_some()
    }

    /// Returns whether the result depends on the expiry that the key already has.
    pub(super) fn depends_on_expiry(&self, kind: BucketKind) -> bool {
        self.expiry != ExpiryChange::Replace || kind.data_type().is_some()
    }

    /// Returns `true` for a put and `false` for a delete.
    pub(super) fn adds_value(&self) -> bool {
        self.payload.value.is_some()
    }

    /// Returns whether the write may need a second round, for which its coordinator must still be an owner.
    pub(super) fn may_need_second_round(&self, kind: BucketKind) -> bool {
        kind.data_type().is_some() || kind == BucketKind::Siblings && self.is_blind_delete()
    }

    /// Returns the write's entry in the logs of requests, if it has an idempotency key.
    pub(super) fn logged_request(&self, located: &ObjectRoute) -> Option<LoggedRequest> {
        let (id, _) = self.request?;
        let memory = if located.kind().data_type().is_some() { KeyMemory::Ledger } else { KeyMemory::Object };
        Some(LoggedRequest::new(id.short(), memory, located.generation))
    }

    /// Returns that entry if the write is an overwrite or a blind delete at a quorum, in a bucket with siblings. Each of its
    /// attempts must spare the writes that follow another's success.
    pub(super) fn logged_overwrite(&self, located: &ObjectRoute) -> Option<LoggedRequest> {
        let is_overwrite = located.kind() == BucketKind::Siblings && self.is_blind_delete() && self.confirms_version();
        self.logged_request(located).filter(|_| is_overwrite)
    }

    /// Returns whether the write's acks come from a replica of every earlier write at its level.
    pub(super) const fn confirms_version(&self) -> bool {
        self.w.overlaps_itself() && !self.sloppy
    }

    /// Returns whether the write supersedes whatever its coordinator stores, as a delete without a context does.
    pub(super) fn is_blind_delete(&self) -> bool {
        matches!(self.supersedes, Supersedes::Seen)
    }
}

/// The result of a coordinated write.
#[derive(Clone, Debug)]
pub(crate) struct CoordinatedWrite {
    /// The resulting object, if requested.
    pub(crate) object: Option<Object>,
    /// The resulting version vector. Always usable as a session floor; usable as a context only if `alone` is set or
    /// the object is returned.
    pub(crate) context: VersionVector,
    /// The bucket generation that was written to.
    pub(crate) generation: u64,
    /// The resulting object's digest.
    pub(crate) digest: Digest,
    /// Number of siblings after the write.
    pub(crate) siblings: u32,
    /// Whether the new version is the only sibling.
    pub(crate) alone: bool,
    /// The expiry time of the new value.
    pub(crate) expires_at: Option<Wall>,
    /// Whether an earlier request with the same Idempotency-Key had already applied the write.
    pub(crate) replayed: bool,
    /// Whether a put has lost to a higher value or a delete, in a bucket with `order_by`.
    pub(crate) superseded: bool,
    /// The numbers of acks required and received.
    pub(crate) counted: Counted,
    /// The per-replica trace, if requested or if the write was slow.
    pub(crate) explain: Option<Explain>,
}
