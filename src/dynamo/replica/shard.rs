//! A shard: the partitions of one storage thread, and the single write path into them.
//!
//! Client writes, replication, read repair, recovery, transfers and anti-entropy all end here. A shard processes its
//! queued operations in order and commits their objects, index entries, Merkle deltas, change log records and hints in
//! *one* batch. This gives per-key atomicity without locks, and group commit.
//!
//! `prepare` assigns dots and releases the results, so that replication overlaps with `commit`. Writes are acknowledged
//! only after the commit. A crash in between leaves other replicas with a dot that this node lost, which is why an
//! unclean shutdown forces a new incarnation (I-MINT).
//!
//! `QUEUE` and `queue_memory` bound the queue; when it is full, writes are rejected before they get a dot. `BATCH`
//! bounds a batch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tracing::error;

use super::change_log::Appended;
use super::hints::{HintOp, HintWork};
use super::identity::{Renewal, WriteBlockReason};
use super::index::{index_digest, index_entry};
use super::observer::Reports;
use super::place::Place;
use super::recovery::bulk::BulkResult;
use super::recovery::last_writes::LastWrites;
use super::recovery::recent::RecentWrites;
use super::replies::ReplySender;
use super::requests::client_write::{LocalWrite, VersionedWrite};
use super::requests::lead_log::LeadLog;
use super::requests::register::{Added, Phase, Vote};
use super::secondary::{ENTRIES_PER_JOB, IndexSet};
use super::shared::Shared;
use super::shared_commit::{CommitRole, Committer};
use super::upkeep::census::Contribution;
use super::upkeep::class::{Classes, bucket_prefix_of};
use super::upkeep::derived::Changes;
use super::upkeep::leaves::{Element, LeafScan};
use super::upkeep::scan::{ChunkRead, Running};
use super::{Claim, ReplicaError, ReplicaOptions};
use crate::platform::env::{Blocking, Bug, Env};
use crate::platform::storage::{Batch, Committed, Durability, Keyspace, StorageError};
use crate::protocol::causality::{
    self, MergeRules, NodeClock, Object, decode_object, digest_of_record, encode_object, rollback_proof,
};
use crate::protocol::gc::Epoch;
use crate::protocol::merkle::hour_of;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Digest, PartitionId, Stamp};

/// Maximum queued operations per shard.
pub(super) const QUEUE: usize = 4096;
/// Maximum operations per batch.
pub(super) const BATCH: usize = 256;
/// Size above which a batch is worth its own commit, in which its thread inserts in parallel with the others.
const MAX_SHARED_CHANGES: usize = 3 * 64;

/// The origin of a merge, which determines its disk-space and GC-epoch checks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MergeCause {
    /// Replication of a new write.
    Written,
    /// An earlier write that this replica missed, from read repair or a partition sync.
    Repair,
    /// A full resync, after this node has queried every replica's sealed GC epoch.
    Anew,
    /// Recovery of a quarantined key from the merged state of all other replicas. Ends the quarantine.
    Mend,
}

/// A request to merge an object into the local store.
#[derive(Clone, Debug)]
pub struct MergeRequest {
    /// The object's storage location.
    pub place: Place,
    /// The encoded object.
    pub record: Bytes,
    /// The bucket's merge rules.
    pub rules: MergeRules,
    /// Placement class of the bucket ([`Layout::class_of`](crate::protocol::ring::Layout::class_of)).
    pub class: u16,
    /// Whether to flush before replying, regardless of the node's durability setting.
    pub flush: bool,
    /// The origin of the object.
    pub cause: MergeCause,
    /// The GC epoch obtained before the object was read; the lowest one if several copies were merged.
    pub epoch: Epoch,
}

/// Size of the stored records at which a batch ends. It keeps them all until its commit, however small its writes are.
const MAX_LOADED_BYTES: usize = 4 << 20;

/// The result of a committed operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stored {
    pub(crate) flushed: bool,
    /// Whether a merge has left a sibling that the incoming object had not seen. In a counter, set or map, it counts only
    /// if the key would outlive its expiry.
    pub(crate) has_unseen: bool,
}

pub(super) type Merged = Result<Stored, ReplicaError>;

/// A caller that waits for a commit.
struct Waiter {
    answer: oneshot::Sender<Merged>,
    has_unseen: bool,
}

impl From<oneshot::Sender<Merged>> for Waiter {
    fn from(answer: oneshot::Sender<Merged>) -> Self {
        Self { answer, has_unseen: false }
    }
}

pub(super) enum Op {
    Read {
        place: Place,
        answer: oneshot::Sender<Result<Option<Bytes>, ReplicaError>>,
    },
    Merge {
        request: MergeRequest,
        answer: oneshot::Sender<Merged>,
    },
    /// Merges neighbouring objects of one partition. `outcome` is final only once `answer` reports the commit.
    MergeMany {
        requests: Vec<MergeRequest>,
        outcome: oneshot::Sender<BulkResult>,
        answer: oneshot::Sender<Merged>,
    },
    ClientWrite {
        write: Box<LocalWrite>,
        claim: Claim,
        on_version: oneshot::Sender<Result<VersionedWrite, ReplicaError>>,
        on_commit: oneshot::Sender<Merged>,
    },
    AddToRegister {
        request: Box<LocalWrite>,
        phase: Phase,
        on_version: oneshot::Sender<Added>,
        on_commit: oneshot::Sender<Merged>,
    },
    Vote {
        request: Box<MergeRequest>,
        dot: causality::Dot,
        vote: oneshot::Sender<Vote>,
        answer: oneshot::Sender<Merged>,
    },
    /// Flushes the store, even if the batch changes nothing.
    Flush {
        answer: oneshot::Sender<Merged>,
    },
    Hint(HintOp),
    Run(Box<dyn FnOnce(&Shard) + Send>),
    /// Stops the shard after the current batch.
    Stop,
}

impl Op {
    /// Returns the storage key, if the operation writes a single object.
    fn written_key(&self) -> Option<&Bytes> {
        match self {
            Self::Merge { request, .. } => Some(&request.place.stored),
            Self::Vote { request, .. } => Some(&request.place.stored),
            Self::ClientWrite { write, .. } => Some(&write.place.stored),
            Self::AddToRegister { request, .. } => Some(&request.place.stored),
            Self::Read { .. }
            | Self::MergeMany { .. }
            | Self::Flush { .. }
            | Self::Hint(_)
            | Self::Run(_)
            | Self::Stop => None,
        }
    }
}

/// One key's state within a batch.
#[derive(Default)]
pub(super) struct Loaded {
    pub(super) object: Object,
    /// The stored object's digest and expiry hour, if there is one.
    stored: Option<(Digest, u32)>,
    /// The stored record.
    old_record: Option<Bytes>,
    /// How the census counts the stored object.
    counted: Contribution,
    /// The pending change, if any.
    dirty: Option<Dirty>,
    /// Whether the key's current Merkle contribution is unknown, so that its leaf must be rebuilt.
    unknown: bool,
}

struct Dirty {
    /// The new record and its digest, or `None` to delete the key.
    record: Option<(Bytes, Digest)>,
    partition: PartitionId,
    class: u16,
    leaf: u8,
}

/// The effects of a batch's operations so far.
#[derive(Default)]
struct Draft {
    loaded: BTreeMap<Bytes, Loaded>,
    hints: HintWork,
    waiting: Vec<Waiter>,
    versioned: EarlyReplies<Result<VersionedWrite, ReplicaError>>,
    added: EarlyReplies<Added>,
    mended: Vec<Bytes>,
    /// False if the batch has only reference hints, which need no flush.
    has_data: bool,
    must_flush: bool,
    always_flushes: bool,
}

/// Replies that are sent before the commit.
type EarlyReplies<T> = Vec<(oneshot::Sender<T>, T)>;

impl Draft {
    fn await_commit(&mut self, waiter: Waiter, has_data: bool, must_flush: bool) {
        self.has_data |= has_data;
        self.must_flush |= must_flush;
        self.waiting.push(waiter);
    }
}

/// A batch that is ready to be committed.
pub(super) struct Prepared {
    batch: Batch,
    durability: Durability,
    /// Whether an empty batch needs a flush too.
    always_flushes: bool,
    waiting: Vec<Waiter>,
    /// Keys whose quarantine ends with this commit.
    mended: Vec<Bytes>,
    hints: HintWork,
    changes: Reports,
    logged: Appended,
}

impl Prepared {
    pub(super) fn needs_flush(&self) -> bool {
        self.durability == Durability::Flush && (self.always_flushes || !self.batch.is_empty())
    }
}

/// The state of one storage thread. It dereferences to [`Shared`], which has `storage`, `health` and the like.
pub(super) struct Shard {
    shared: Shared,
    pub(super) env: Env,
    /// Number of partitions in the ring.
    pub(super) partitions: u32,
    pub(super) classes: Arc<Classes>,
    pub(super) leads: LeadLog,
    /// Maximum clock difference between nodes.
    pub(super) drift: Duration,
    pub(super) replies: ReplySender,
    /// `None` if no other thread commits.
    pub(super) committer: Option<Committer>,
    pub(super) recent: Arc<Mutex<RecentWrites>>,
    pub(super) last_writes: Arc<Mutex<LastWrites>>,
    pub(super) chunk_reads: Running<ChunkRead>,
    pub(super) leaf_scans: Running<LeafScan>,
    /// Record bytes that the current batch has charged to an in-memory store.
    pub(super) uncommitted_bytes: AtomicU64,
    /// Bytes of the stored records that the current batch has loaded.
    loaded_bytes: AtomicUsize,
    /// The source of timestamps. The first write starts it from the stored lease, as does each that finds a new `era`.
    pub(super) clock: NodeClock,
    pub(super) era: Option<u64>,
}

impl std::ops::Deref for Shard {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

impl Shard {
    pub(super) fn new(
        env: &Env,
        shared: &Shared,
        classes: Classes,
        committer: Option<Committer>,
        options: &ReplicaOptions,
    ) -> Self {
        let replies = match env.blocking {
            Blocking::Threads => ReplySender::through_runtime(),
            Blocking::Inline => ReplySender::default(),
        };
        Self {
            shared: shared.clone(),
            env: env.clone(),
            partitions: options.partitions,
            classes: Arc::new(classes),
            leads: LeadLog::new(&env.clock, options.max_clock_drift),
            drift: options.max_clock_drift,
            replies,
            committer,
            recent: Arc::default(),
            last_writes: Arc::default(),
            chunk_reads: Running::default(),
            leaf_scans: Running::default(),
            uncommitted_bytes: AtomicU64::new(0),
            loaded_bytes: AtomicUsize::new(0),
            clock: NodeClock::starting_after(Stamp(0)),
            era: None,
        }
    }

    /// Executes operations in memory and builds their batch. Immediately sends read results, errors and newly versioned
    /// writes. Takes no further operation once the batch changes [`ENTRIES_PER_JOB`] entries of secondary indexes, or
    /// has loaded [`MAX_LOADED_BYTES`].
    pub(super) fn prepare(&mut self, ops: impl IntoIterator<Item = Op>) -> Prepared {
        let mut draft = Draft::default();
        let indexes = self.indexes.load();
        let mut entries = 0;
        *self.loaded_bytes.get_mut() = 0;

        for op in ops {
            let indexed_key = op.written_key().filter(|stored| indexes.covers(stored)).cloned();
            self.apply(&mut draft, op);

            if let Some(stored) = indexed_key {
                entries += draft.loaded.get(&stored).map_or(0, |entry| entry.estimate_entries(&stored, &indexes));
            }
            if entries >= ENTRIES_PER_JOB || *self.loaded_bytes.get_mut() >= MAX_LOADED_BYTES {
                break;
            }
        }

        self.finish_draft(draft)
    }

    /// Executes one operation in memory. Its caller gets an error at once, or else waits for the commit.
    fn apply(&mut self, draft: &mut Draft, op: Op) {
        match op {
            Op::Read { place, answer } => {
                // The reader may have stopped waiting.
                let _ = answer.send(self.read_to_send(&place));
            }
            Op::Run(job) => job(self),
            Op::Stop => {}
            Op::Flush { answer } => match self.check_writable() {
                Ok(()) => {
                    draft.always_flushes = true;
                    draft.await_commit(answer.into(), true, true);
                }
                Err(error) => drop(answer.send(Err(error))),
            },
            Op::Hint(op) => {
                let (retains, flush) = op.durability_needs();
                if let Some(answer) = self.apply_hint_op(&mut draft.hints, op) {
                    draft.await_commit(answer.into(), retains, flush);
                }
            }
            Op::Merge { request, answer } => match self.merge(&mut draft.loaded, &request) {
                Ok(has_unseen) => {
                    if request.cause == MergeCause::Mend {
                        draft.mended.push(request.place.stored.clone());
                    }
                    draft.await_commit(Waiter { answer, has_unseen }, true, request.flush);
                }
                Err(error) => drop(answer.send(Err(error))),
            },
            Op::MergeMany { requests, outcome, answer } => {
                let _ = outcome.send(self.merge_many(&mut draft.loaded, &requests));
                draft.await_commit(answer.into(), true, false);
            }
            Op::ClientWrite { write, claim, on_version, on_commit } => {
                match self.apply_client_write(&mut draft.loaded, &mut draft.hints, &write, &claim) {
                    Ok(versioned) => {
                        draft.versioned.push((on_version, Ok(versioned)));
                        draft.await_commit(on_commit.into(), true, write.flush);
                    }
                    Err(error) => drop(on_version.send(Err(error))),
                }
            }
            Op::AddToRegister { request, phase, on_version, on_commit } => {
                let result = self.add_to_register(&mut draft.loaded, &request, phase);
                if matches!(result, Ok(Some(_))) {
                    draft.await_commit(on_commit.into(), true, request.flush);
                }
                draft.added.push((on_version, result));
            }
            Op::Vote { request, dot, vote, answer } => match self.merge_and_vote(&mut draft.loaded, &request, dot) {
                Ok(result) => {
                    let _ = vote.send(result);
                    draft.await_commit(answer.into(), true, request.flush);
                }
                Err(error) => drop(answer.send(Err(error))),
            },
        }
    }

    /// Releases the new versions for replication, and builds the batch.
    fn finish_draft(&self, draft: Draft) -> Prepared {
        let Draft { loaded, hints, waiting, mended, always_flushes, .. } = draft;
        self.replies.send(draft.versioned);
        self.replies.send(draft.added);

        let changed = loaded.iter().filter(|(_, entry)| entry.is_dirty());
        let changes = self.observers.reports(changed.clone().map(|(stored, entry)| (stored, &entry.object)));

        let mut batch = Batch::new();
        // A batch that no caller waits for is not committed.
        let logged = if waiting.is_empty() {
            Appended::default()
        } else {
            self.change_logs.append(changed.map(|(stored, _)| stored), || self.env.clock.wall(), &mut batch)
        };
        let mut batch = self.batch_of(loaded, batch);
        hints.write(&mut batch);

        let durability = match (draft.has_data, draft.must_flush) {
            (false, _) => Durability::Os,
            (true, true) => Durability::Flush,
            (true, false) => self.durability,
        };
        Prepared { batch, durability, always_flushes, waiting, mended, hints, changes, logged }
    }

    /// Commits a prepared batch. Returns a simulated disk delay and the replies to send after it.
    pub(super) fn commit(&self, prepared: Prepared) -> (Duration, CommitReplies) {
        let Prepared { batch, durability, always_flushes, waiting, mended, hints, changes, logged } = prepared;
        if waiting.is_empty() {
            return (Duration::ZERO, CommitReplies { waiting, result: Ok(true) });
        }

        self.metrics.replica.commits.inc();
        self.metrics.replica.commit_objects.observe(waiting.len() as f64);
        let nothing_new = batch.is_empty();
        let began = self.env.clock.now();
        let committed = match durability {
            // An earlier commit of the same data may still be unflushed.
            Durability::Flush if nothing_new && (always_flushes || self.durability == Durability::Os) => {
                self.storage.flush().map(|committed| (committed, CommitRole::Leader))
            }
            _ if nothing_new => Ok((Committed::default(), CommitRole::Leader)),
            Durability::Flush => self.identity.advance_progress_with(|| self.commit_batch(batch, durability)),
            Durability::Os => self.identity.advance_progress().and_then(|()| self.commit_batch(batch, durability)),
        };
        let (committed, role) = match committed {
            Ok(committed) => committed,
            Err(error) => return (Duration::ZERO, CommitReplies { waiting, result: Err(self.commit_failed(&error)) }),
        };

        let replica = &self.metrics.replica;
        let now = self.env.clock.now();
        replica.commit_seconds.observe(now.since(began).as_secs_f64());
        if !nothing_new {
            let simulated = committed.stall + self.storage.simulated_flush_time();
            self.health.commit_latency.lock().record(now, now.since(began) + simulated);
        }
        if durability == Durability::Flush && role == CommitRole::Leader {
            replica.flushes.inc();
        }

        if !mended.is_empty() {
            self.health.release(&mended);
        }
        self.hints_committed(hints);
        changes.send();
        logged.publish(&self.env.buggify);
        (committed.stall, CommitReplies { waiting, result: Ok(durability == Durability::Flush) })
    }

    /// Commits a batch, together with those of other threads if it is small and needs a flush.
    fn commit_batch(&self, batch: Batch, durability: Durability) -> Result<(Committed, CommitRole), StorageError> {
        if let Some(committer) = &self.committer {
            if durability == Durability::Flush && batch.changes().len() <= MAX_SHARED_CHANGES {
                return committer.commit(batch).map(|role| (Committed::default(), role));
            }
            committer.expect_nothing();
        }
        self.storage.commit(batch, durability).map(|committed| (committed, CommitRole::Leader))
    }

    /// Sends a commit's result to all waiting callers.
    pub(super) fn send_commit_replies(&self, CommitReplies { waiting, result }: CommitReplies) {
        let reply =
            |Waiter { answer, has_unseen }| (answer, result.clone().map(|flushed| Stored { flushed, has_unseen }));
        self.replies.send(waiting.into_iter().map(reply).collect());
    }

    pub(super) fn enter_read_only(&self, failed: &StorageError) {
        if self.health.latch_read_only() {
            self.metrics.replica.commit_failures.inc();
            self.metrics.replica.read_only.set(1);
            self.identity.block_writes(WriteBlockReason::DiskFailed);
            error!(%failed, "a commit failed and this node is now read-only; check the disk, then restart the node");
        }
    }

    pub(super) fn commit_failed(&self, failed: &StorageError) -> ReplicaError {
        self.enter_read_only(failed);
        ReplicaError::from_commit(failed)
    }

    /// Commits a job's own batch. A failure makes the store read-only.
    pub(super) fn commit_now(&self, batch: Batch, durability: Durability) -> Result<(), ReplicaError> {
        self.storage.commit(batch, durability).map(drop).map_err(|error| self.commit_failed(&error))
    }

    /// Reads a record, and quarantines the key if the read fails.
    pub(super) fn read(&self, place: &Place) -> Result<Option<Bytes>, ReplicaError> {
        if self.health.is_quarantined(&place.stored) {
            return Err(ReplicaError::Damaged);
        }
        self.storage.get(Keyspace::Objects, &place.stored).map_err(|error| self.quarantine(place, &error.to_string()))
    }

    /// Reads a record and removes garbage-collected dots from it.
    pub(super) fn read_to_send(&self, place: &Place) -> Result<Option<Bytes>, ReplicaError> {
        let found = self.read(place)?;
        Ok(found.and_then(|record| self.gc_states.filter_outgoing(place.partition, &place.stored, record)))
    }

    /// Quarantines a key and renews the partition's ownership ID, because dots stored only in that record may be lost
    /// (I-MINT).
    pub(super) fn quarantine(&self, place: &Place, reason: &str) -> ReplicaError {
        if self.add_to_quarantine(place, reason) {
            self.renew_ownership_id(place.partition);
        }
        ReplicaError::Damaged
    }

    /// Quarantines a key. If this returns true (newly quarantined), call [`Shard::renew_ownership_id`] before the next
    /// write.
    pub(super) fn add_to_quarantine(&self, place: &Place, reason: &str) -> bool {
        let new = self.health.quarantine(place.partition, place.stored.clone());
        if new {
            self.metrics.replica.quarantines.inc();
            error!(partition = %place.partition, why = reason, "a stored object cannot be read; it is quarantined until recovered from the other replicas");
        }
        new
    }

    /// Gives a partition a new ownership ID after keys were quarantined.
    pub(super) fn renew_ownership_id(&self, partition: PartitionId) {
        if !self.env.buggify.injects(Bug::QuarantineKeepsActor)
            && let Err(error) = self.identity.renew_ownership_id(partition)
        {
            self.enter_read_only(&error);
        }
    }

    pub(super) fn load<'a>(
        &self,
        loaded: &'a mut BTreeMap<Bytes, Loaded>,
        place: &Place,
    ) -> Result<&'a mut Loaded, ReplicaError> {
        use std::collections::btree_map::Entry;
        match loaded.entry(place.stored.clone()) {
            Entry::Occupied(entry) => Ok(entry.into_mut()),
            Entry::Vacant(entry) => {
                let found = match self.read(place)? {
                    None => Loaded::default(),
                    Some(record) => Loaded::decode(&place.stored, record)
                        .map_err(|error| self.quarantine(place, &error.to_string()))?,
                };
                self.loaded_bytes.fetch_add(found.old_record.as_ref().map_or(0, Bytes::len), Ordering::Relaxed);
                Ok(entry.insert(found))
            }
        }
    }

    /// Loads a quarantined key's object if it is readable after all, or else an empty object. The error may have been
    /// transient, and this may be the only copy of an acknowledged write.
    fn load_for_recovery(&self, place: &Place) -> Result<Loaded, ReplicaError> {
        let indexes = self.indexes.load();
        if indexes.covers(&place.stored) {
            // The key's entries may be missing too.
            indexes.recount(self, place.partition)?;
        }

        let entry = self.storage.get(Keyspace::Index, &place.stored);
        let indexed = entry.as_ref().ok().and_then(Option::as_ref).and_then(|entry| index_digest(entry));
        let record = self.storage.get(Keyspace::Objects, &place.stored);
        if matches!((&entry, &record), (Ok(None), Ok(None))) {
            return Ok(Loaded::default());
        }

        let found = match record.ok().flatten().and_then(|record| Loaded::decode(&place.stored, record).ok()) {
            Some(found) if indexed.is_none() || indexed == found.stored => return Ok(found),
            // If index and record disagree, the leaf could reflect either, so rebuild it.
            Some(found) => Loaded { stored: None, unknown: true, ..found },
            // The index entry gives the old Merkle contribution. Without it, rebuild the leaf.
            None => Loaded { stored: indexed, unknown: indexed.is_none(), ..Loaded::default() },
        };
        self.recount(place.partition)?;
        Ok(found)
    }

    pub(super) fn check_writable(&self) -> Result<(), ReplicaError> {
        if self.health.waits_for_space() {
            return Err(self.reject_for_disk_space());
        }
        if self.health.is_read_only() {
            return Err(ReplicaError::ReadOnly("an earlier commit failed".into()));
        }
        Ok(())
    }

    pub(super) fn reject_for_disk_space(&self) -> ReplicaError {
        self.metrics.replica.no_room.inc();
        ReplicaError::NoRoom
    }

    /// Triggers rollback handling if `incoming` contains a dot of this node's actor that the local store has never
    /// seen.
    pub(super) fn check_rollback(
        &self,
        place: &Place,
        local: &Object,
        incoming: &causality::VersionVector,
    ) -> Result<(), ReplicaError> {
        // Check this before looking up the actor, because the incarnation may change in between.
        if !self.identity.stores_all_own_dots() {
            return Ok(());
        }
        let (actor, floor) = self.identity.actor(place.partition);
        if rollback_proof(local, floor, actor, incoming).is_none() || self.env.buggify.injects(Bug::IgnoreRollbackProof)
        {
            return Ok(());
        }
        self.metrics.replica.rollback_proofs.inc();
        self.roll_back().map_err(|failed| self.commit_failed(&failed))
    }

    /// Marks all partitions as rolled back, has the secondary indexes rebuilt, and starts a new incarnation.
    pub(super) fn roll_back(&self) -> Result<(), StorageError> {
        let all: Vec<PartitionId> = (0..self.partitions).map(PartitionId).collect();
        // A failure must not keep the partitions from being marked in memory.
        let rebuilt = self.indexes.load().rebuild(&*self.storage);
        let mut extra = Batch::new();
        super::upkeep::delete::set_rollback_flag(&mut extra);
        self.health.mark_rolled_back(&*self.storage, &all, extra).and(rebuilt)?;
        self.identity.renew(Renewal::RolledBack)
    }

    /// Merges an object, and returns whether the result has a sibling, or an attempt of its write, that it had not seen.
    pub(super) fn merge(
        &self,
        loaded: &mut BTreeMap<Bytes, Loaded>,
        request: &MergeRequest,
    ) -> Result<bool, ReplicaError> {
        self.check_writable()?;
        let place = &request.place;
        let incoming =
            decode_object(request.record.clone()).map_err(|error| ReplicaError::Malformed(error.to_string()))?;
        let (incoming, whole) = self.filter_incoming(place, request.epoch, request.cause, incoming)?;

        let is_recovery = request.cause == MergeCause::Mend;
        let entry = if is_recovery && !loaded.contains_key(&place.stored) {
            let found = self.load_for_recovery(place)?;
            // Check before exposing the object to the rest of the batch, so that a failure leaves the key quarantined.
            self.check_rollback(place, &found.object, incoming.context())?;
            loaded.entry(place.stored.clone()).or_insert(found)
        } else {
            let entry = self.load(loaded, place)?;
            self.check_rollback(place, &entry.object, incoming.context())?;
            entry
        };
        if !self.health.disk_space().admits(&entry.object, &incoming, request.cause) {
            return Err(self.reject_for_disk_space());
        }

        self.conflicts.record(&place.stored, &entry.object, &incoming, || self.env.clock.now());
        self.leads.record(&place.stored, &entry.object, &incoming);
        self.requests.record_merge(place, &entry.object, &incoming);
        let merged = entry.object.merge(&incoming, &request.rules);
        self.count_dot_collisions(place.partition, &merged);

        if is_recovery && entry.object.is_empty() {
            entry.set_deleted(place, request.class);
        } else if merged.changed || (is_recovery && entry.dirty.is_none()) {
            let record =
                if whole && entry.object == incoming { request.record.clone() } else { encode_object(&entry.object) };
            self.charge_space(record.len());
            entry.set_dirty(digest_of_record(&record), record, place, request.class);
        }

        let now = || self.identity.clock().time().estimate();
        // An owner that has removed an ordered key still covers its own earlier versions, which can outrank its write.
        let is_seen = |dot| incoming.context().covers(dot) && !(incoming.is_ordered() && incoming.has_replaced(dot));
        Ok(entry.object.has_unseen(is_seen, now)
            || !request.rules.last_write_wins && entry.object.has_other_attempt_of(&incoming))
    }

    /// Counts and logs dots that appeared with two different values.
    pub(super) fn count_dot_collisions(&self, partition: PartitionId, merged: &causality::Merged) {
        if merged.clashes > 0 {
            self.metrics.replica.dot_clashes.inc_by(merged.clashes as u64);
            error!(%partition, "one dot has two different values, so two nodes are writing under the same actor ID; both values \
             are kept; check for a cloned data directory");
        }
    }

    /// Moves buckets between Merkle trees if a write has a new placement class. A bucket's first key decides.
    fn reclassify_buckets(&self, loaded: &BTreeMap<Bytes, Loaded>, batch: &mut Batch) {
        let mut last: Option<Bytes> = None;
        for (stored, entry) in loaded {
            if let Some(Dirty { partition, class, .. }) = entry.dirty
                && !last.as_ref().is_some_and(|front| stored.starts_with(front))
            {
                self.begin_move(partition, last.insert(bucket_prefix_of(stored)).clone(), class, batch);
            }
        }
    }

    /// Extends `batch` with the object, index entry and derived rows of each changed key.
    pub(super) fn batch_of(&self, loaded: BTreeMap<Bytes, Loaded>, mut batch: Batch) -> Batch {
        self.reclassify_buckets(&loaded, &mut batch);
        let mut changes = Changes::new(self, batch);
        let now = self.env.clock.now();
        let indexes = self.indexes.load();

        for (stored, entry) in loaded {
            let Some(Dirty { record, partition, leaf, .. }) = entry.dirty else { continue };
            self.recent.lock().record_write(now, &stored);
            self.last_writes.lock().record(&stored, leaf);
            changes.replace(partition, &stored, entry.counted, Contribution::of(&stored, &entry.object));
            indexes.update(&mut changes, partition, &stored, entry.old_record.as_ref(), &entry.object);
            if let Some(old) = &entry.old_record {
                let new_bytes = record.as_ref().map_or(0, |(record, _)| record.len());
                changes.batch.report_replaced_record(&stored, old.len(), new_bytes);
            }

            if entry.unknown {
                changes.doubt_leaves(partition, &stored);
            }
            if let Some((digest, hour)) = entry.stored {
                changes.add_to_leaf(partition, &stored, Element::new(&stored, leaf, &digest, hour).negated());
            }

            match record {
                Some((record, digest)) => {
                    let hour = hour_of(entry.object.horizon());
                    changes.add_to_leaf(partition, &stored, Element::new(&stored, leaf, &digest, hour));
                    self.next_keys.forget(partition, &stored);
                    changes.batch.put(Keyspace::Index, stored.clone(), index_entry(&digest, &entry.object));
                    self.metrics.replica.bytes_written.inc_by(record.len() as u64);
                    changes.batch.put(Keyspace::Objects, stored, record);
                }
                None => {
                    changes.batch.delete(Keyspace::Index, stored.clone());
                    changes.batch.delete(Keyspace::Objects, stored);
                }
            }
        }
        changes.into_batch()
    }
}

impl Loaded {
    pub(super) fn decode(stored: &[u8], record: Bytes) -> Result<Self, impl std::error::Error + use<>> {
        let digest = digest_of_record(&record);
        decode_object(record.clone()).map(|object| Self {
            old_record: Some(record),
            stored: Some((digest, hour_of(object.horizon()))),
            counted: Contribution::of(stored, &object),
            object,
            dirty: None,
            unknown: false,
        })
    }

    /// Replaces the object, or deletes it if empty. Returns the new record size.
    pub(super) fn put(&mut self, object: Object, place: &Place, class: u16) -> usize {
        self.object = object;
        if self.object.is_empty() {
            self.set_deleted(place, class);
            0
        } else {
            let record = encode_object(&self.object);
            let bytes = record.len();
            self.set_dirty(digest_of_record(&record), record, place, class);
            bytes
        }
    }

    pub(super) fn new_record(&self) -> Option<&(Bytes, Digest)> {
        self.dirty.as_ref()?.record.as_ref()
    }

    /// Estimates the entries of secondary indexes that the pending change removes and adds.
    fn estimate_entries(&self, stored: &[u8], indexes: &IndexSet) -> usize {
        let records = self.old_record.iter().chain(self.new_record().map(|(record, _)| record));
        records.map(|record| indexes.estimate_entries(stored, record)).sum()
    }

    fn set_deleted(&mut self, place: &Place, class: u16) {
        self.dirty = Some(Dirty { record: None, partition: place.partition, class, leaf: place.leaf });
    }

    pub(super) fn is_dirty(&self) -> bool {
        self.dirty.is_some()
    }

    pub(super) fn set_dirty(&mut self, digest: Digest, record: Bytes, place: &Place, class: u16) {
        self.dirty =
            Some(Dirty { record: Some((record, digest)), partition: place.partition, class, leaf: place.leaf });
    }
}

/// The replies to send after a commit.
pub(super) struct CommitReplies {
    waiting: Vec<Waiter>,
    /// Whether the commit was flushed.
    result: Result<bool, ReplicaError>,
}

impl ReplicaError {
    pub(super) fn from_commit(failed: &StorageError) -> Self {
        Self::ReadOnly(failed.to_string())
    }
}
