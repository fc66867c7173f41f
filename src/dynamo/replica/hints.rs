//! Hint storage for hinted handoff.
//!
//! The partition's storage thread adds and removes hints in its normal batches. A *reference hint* names a local object
//! that a replica missed; it never reaches disk before that object and forces no flush. Hints for the same target and
//! key are merged. **An acknowledgement removes only the revision that was sent**, so a write that arrives during
//! delivery is sent too.
//!
//! Dropping a hint (size limit, low disk space or age) marks its partition for anti-entropy in the same batch. Scrub
//! sets the same mark when it suspects data loss.
//!
//! A *value hint* (see `fallback`) is a full copy stored by a fallback node and counts toward a quorum. It reaches the
//! configured durability before it is acknowledged, and is dropped only with its bucket, or once
//! the owners would reject it. A hint that is unreadable or
//! has a newer format is treated as quorum-counted: it is never overwritten, and its partition is marked.
//!
//! `ReplicaOptions::max_hint_bytes` limits the total size; each storage thread may overshoot by one batch. At the
//! limit, new reference hints are dropped and value hints are rejected. `coordinator` decides who gets hints, and
//! `repair` delivers them.

mod fallback;
mod record;
mod scan;
mod stats;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;
use tracing::error;

pub(crate) use fallback::ValueHintRequest;
pub use record::Hint;
pub(super) use record::{hint_key, target_of};
use record::{hint_size, partition_of};
use scan::HintScan;
pub(crate) use stats::{HintStats, TargetHintStats};

use super::place::Place;
use super::shard::{Merged, Op, Shard};
use super::{Replica, ReplicaError, ReplicaOptions};
use crate::platform::env::Bug;
use crate::platform::metrics::HintDropReason;
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError};
use crate::protocol::gc::Epoch;
use crate::protocol::types::{Digest, PartitionId, StoreId, Wall};

/// Object bytes after which a page of value hints ends.
const PAGE_BYTES: usize = 1 << 20;

/// The reason for removing a hint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HintEnd {
    /// All intended replicas acknowledged it.
    Replayed,
    /// It was discarded without an acknowledgement.
    Dropped(HintDropReason),
}

/// One page of the hints for a target, in storage key order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HintPage {
    /// Pairs of storage key and hint.
    pub entries: Vec<(Bytes, Hint)>,
    /// Key to resume after, or `None` on the last page.
    pub next: Option<Bytes>,
    /// Number of unreadable hints. An unreadable range counts as one.
    pub unreadable: u64,
}

impl Hint {
    /// Returns whether this is a value hint that was read before the GC epoch `sealed`, so that owners reject it.
    pub(crate) fn predates(&self, sealed: Epoch) -> bool {
        self.kept.as_ref().is_some_and(|kept| Epoch(kept.epoch) < sealed)
    }
}

/// A hint operation for a storage thread.
pub(super) enum HintOp {
    /// Adds reference hints for replicas that missed `revision`. `since` defaults to now.
    Leave {
        place: Place,
        revision: Digest,
        targets: Vec<StoreId>,
        since: Option<Wall>,
        answer: oneshot::Sender<Merged>,
    },
    /// Stores a value hint as a fallback for a replica.
    Keep { request: Box<ValueHintRequest>, answer: oneshot::Sender<Merged> },
    /// Removes a hint if it still has this revision.
    End { target: StoreId, stored: Bytes, revision: Digest, why: HintEnd, answer: oneshot::Sender<Merged> },
}

/// The pending hint changes of one batch.
#[derive(Default)]
pub(super) struct HintWork {
    slots: BTreeMap<Bytes, Slot>,
    marks: Vec<PartitionId>,
    added_bytes: u64,
}

struct Slot {
    target: StoreId,
    stored: Bytes,
    before: Option<Hint>,
    after: Option<Hint>,
}

/// Builds the hint statistics from disk, and marks partitions with unreadable hints for anti-entropy.
pub(super) fn open(storage: &dyn Storage, options: &ReplicaOptions) -> Result<HintStats, StorageError> {
    let (stats, doubtful) = HintStats::open(storage, options)?;
    if !doubtful.is_empty() {
        let mut batch = Batch::new();
        doubtful.into_iter().for_each(|partition| batch.put(Keyspace::Meta, stats::mark_key(partition), vec![1]));
        storage.commit(batch, Durability::Flush)?;
    }
    Ok(stats)
}

impl HintOp {
    /// Returns whether the operation needs the durability of a data write, and whether it forces a flush. Only value
    /// hints need either.
    pub(super) fn durability_needs(&self) -> (bool, bool) {
        match self {
            Self::Keep { request, .. } => (true, request.flush),
            Self::Leave { .. } | Self::End { .. } => (false, false),
        }
    }
}

impl HintWork {
    /// Adds the changed hints and anti-entropy marks to `batch`.
    pub(super) fn write(&self, batch: &mut Batch) {
        for (key, slot) in self.slots.iter().filter(|(_, slot)| slot.before != slot.after) {
            match &slot.after {
                Some(hint) => batch.put(Keyspace::Hints, key.clone(), hint.encode()),
                None => batch.delete(Keyspace::Hints, key.clone()),
            }
        }
        for partition in &self.marks {
            batch.put(Keyspace::Meta, stats::mark_key(*partition), vec![1]);
        }
    }
}

impl Shard {
    /// Applies a hint operation. Returns the sender to notify after the commit, or `None` if it has already been sent
    /// an error.
    pub(super) fn apply_hint_op(&self, work: &mut HintWork, op: HintOp) -> Option<oneshot::Sender<Merged>> {
        let (done, answer) = match op {
            HintOp::Leave { place, revision, targets, since, answer } => {
                let since = since.unwrap_or_else(|| self.env.clock.wall());
                let left = self.check_writable().map(|()| {
                    targets
                        .into_iter()
                        .for_each(|target| self.add_reference_hint(work, target, &place.stored, revision, since));
                });
                (left, answer)
            }
            HintOp::Keep { request, answer } => (self.merge_value_hint(work, &request), answer),
            HintOp::End { target, stored, revision, why, answer } => {
                let writable = self.check_writable();
                (writable.and_then(|()| self.remove_hint(work, target, &stored, revision, why)), answer)
            }
        };

        match done {
            Ok(()) => Some(answer),
            Err(error) => {
                // The caller may have stopped waiting.
                let _ = answer.send(Err(error));
                None
            }
        }
    }

    /// Returns the batch's entry for a hint, loading it if necessary. Fails if the hint is unreadable, because
    /// overwriting it could lose an acknowledged write.
    fn slot<'a>(&self, work: &'a mut HintWork, target: StoreId, stored: &Bytes) -> Result<&'a mut Slot, ReplicaError> {
        match work.slots.entry(hint_key(target, stored)) {
            Entry::Occupied(entry) => Ok(entry.into_mut()),
            Entry::Vacant(entry) => {
                let before = self.read_hint(entry.key())?;
                Ok(entry.insert(Slot { target, stored: stored.clone(), before: before.clone(), after: before }))
            }
        }
    }

    fn read_hint(&self, key: &[u8]) -> Result<Option<Hint>, ReplicaError> {
        let known = match self.storage.get(Keyspace::Hints, key) {
            Ok(None) => return Ok(None),
            Ok(Some(value)) => Hint::decode(&value),
            Err(error) => {
                error!(failed = %error, "a hint cannot be read");
                None
            }
        };
        known.map(Some).ok_or_else(|| {
            self.metrics.hints.unreadable.inc();
            ReplicaError::HintUnreadable
        })
    }

    fn add_reference_hint(&self, work: &mut HintWork, target: StoreId, stored: &Bytes, revision: Digest, since: Wall) {
        let left = Hint { owed: false, revision, since, kept: None, refers: true };
        let grows = work.added_bytes;
        let bytes = hint_size(stored, &left);
        let Ok(slot) = self.slot(work, target, stored) else {
            self.metrics.hints.dropped(HintDropReason::Unreadable).inc();
            return self.mark_for_dropped_hint(work, stored);
        };

        let known = slot.after.take();
        let new = known.is_none();
        if new {
            let full = self.hints.total().1 + grows + bytes > self.hints.max_bytes();
            let short = !self.health.disk_space().admits_reference_hint(self.hints.total().0);
            if full || short {
                let reason = if full { HintDropReason::Full } else { HintDropReason::NoRoom };
                self.metrics.hints.dropped(reason).inc();
                return self.mark_for_dropped_hint(work, stored);
            }
        }

        slot.after = Some(match known {
            Some(snapshot) => snapshot.merged(left),
            None => left,
        });
        self.metrics.hints.left.inc();
        if new {
            work.added_bytes += bytes;
            self.charge_space(usize::try_from(bytes).unwrap_or(usize::MAX));
        }
    }

    fn remove_hint(
        &self,
        work: &mut HintWork,
        target: StoreId,
        stored: &Bytes,
        revision: Digest,
        reason: HintEnd,
    ) -> Result<(), ReplicaError> {
        let any = self.env.buggify.injects(Bug::AckDeletesNewerHint);
        let slot = self.slot(work, target, stored)?;
        // Even quorum-counted hints are dropped with their bucket.
        let released = matches!(reason, HintEnd::Replayed | HintEnd::Dropped(HintDropReason::Purged));
        // So are those from before a sealed GC epoch. The caller has kept their values as stranded keys.
        let is_rejected = |hint: &Hint| {
            let gc_state = partition_of(stored).and_then(|partition| self.gc_states.of(partition));
            reason == HintEnd::Dropped(HintDropReason::TooOld)
                && gc_state.is_some_and(|gc_state| hint.predates(gc_state.highest_known_sealed()))
        };
        let ends = |hint: &Hint| (any || hint.revision == revision) && (released || !hint.owed || is_rejected(hint));

        // Keep value hints during a snapshot: the target may have been copied before it received them.
        let copied = self.snapshotting.is_open() && !self.env.buggify.injects(Bug::DeleteDuringSnapshot);
        let stays = |hint: &Hint| copied && hint.kept.is_some();
        if !slot.after.as_ref().is_some_and(|hint| ends(hint) && !stays(hint)) {
            return Ok(());
        }

        slot.after = None;
        match reason {
            HintEnd::Replayed => drop(self.metrics.hints.replayed.inc()),
            HintEnd::Dropped(reason) => {
                self.metrics.hints.dropped(reason).inc();
                if reason.is_missed() {
                    self.mark_for_dropped_hint(work, stored);
                }
            }
        }
        Ok(())
    }

    fn mark_for_dropped_hint(&self, work: &mut HintWork, stored: &[u8]) {
        if let Some(partition) = partition_of(stored)
            && self.hints.mark(partition)
        {
            work.marks.push(partition);
        }
    }

    /// Marks a partition for anti-entropy because it may have lost data.
    pub(super) fn mark_for_comparison(&self, partition: PartitionId, batch: &mut Batch) {
        if self.hints.mark(partition) {
            batch.put(Keyspace::Meta, stats::mark_key(partition), vec![1]);
        }
    }

    /// Updates the hint statistics after a commit.
    pub(super) fn hints_committed(&self, work: HintWork) {
        let done = work.slots.into_values().filter(|slot| slot.before != slot.after);
        self.hints.committed(done.map(|slot| (slot.target, slot.stored, slot.before, slot.after)));
    }
}

impl Replica {
    /// Returns the statistics of pending hints and the partitions marked for anti-entropy.
    #[must_use]
    pub fn hints(&self) -> &Arc<HintStats> {
        &self.inner.hints
    }

    /// Counts the value hints that replicas will reject because they predate a sealed GC epoch. These exist only after
    /// a rollback of this data directory.
    #[must_use]
    pub(crate) fn refused_hints(&self) -> u64 {
        let kept = self.inner.hints.value_hints_by_epoch().into_iter();
        kept.filter(|((partition, read), _)| Epoch(*read) < self.gc().highest_known_sealed(*partition))
            .map(|(_, count)| count)
            .sum()
    }

    /// Stores reference hints for replicas that missed `revision`. The local store must have that version or a newer
    /// one.
    pub(crate) async fn store_reference_hints(
        &self,
        place: Place,
        revision: Digest,
        targets: Vec<StoreId>,
    ) -> Result<(), ReplicaError> {
        self.store_reference_hints_since(place, revision, targets, None).await
    }

    /// Like [`Self::store_reference_hints`], but backdates the hints to `since`. Used when redirecting a hint, so that
    /// a sync point still waits for it.
    pub(crate) async fn store_reference_hints_since(
        &self,
        place: Place,
        revision: Digest,
        targets: Vec<StoreId>,
        since: Option<Wall>,
    ) -> Result<(), ReplicaError> {
        self.inject_overload()?;
        let (answer, answered) = oneshot::channel();
        let partition = place.partition;
        self.send(partition, Op::Hint(HintOp::Leave { place, revision, targets, since, answer }))?;
        answered.await.unwrap_or(Err(ReplicaError::Stopping)).map(drop)
    }

    /// Removes a hint if it still has `revision`. Read the revision before reading the object to send.
    pub(crate) async fn remove_hint(
        &self,
        target: StoreId,
        stored: Bytes,
        revision: Digest,
        why: HintEnd,
    ) -> Result<(), ReplicaError> {
        let Some(partition) = partition_of(&stored) else { return Ok(()) };
        let (answer, answered) = oneshot::channel();
        self.send(partition, Op::Hint(HintOp::End { target, stored, revision, why, answer }))?;
        answered.await.unwrap_or(Err(ReplicaError::Stopping)).map(drop)
    }

    /// Returns one page of the hints for `target`, starting after storage key `after`.
    pub async fn hints_of(&self, target: StoreId, after: Bytes, max: usize) -> Result<HintPage, ReplicaError> {
        // Use the thread of the first partition, so that pages for different targets can be read in parallel.
        let at = partition_of(&after).unwrap_or(PartitionId(0));
        self.run(at, move |shard| hints_of(shard, target, &after, max)).await
    }

    /// Clears a partition's anti-entropy mark if its mark count ([`HintStats::marked`]) is unchanged.
    pub(crate) async fn clear_mark_if_unchanged(
        &self,
        partition: PartitionId,
        mark_count: u64,
    ) -> Result<(), ReplicaError> {
        self.run(partition, move |shard| {
            if !shard.hints.clear_mark_if_unchanged(partition, mark_count) {
                return Ok(());
            }
            let mut batch = Batch::new();
            batch.delete(Keyspace::Meta, stats::mark_key(partition));
            shard.commit_now(batch, Durability::Os)
        })
        .await?
    }
}

fn hints_of(shard: &Shard, target: StoreId, after: &[u8], max: usize) -> HintPage {
    let mut page = HintPage::default();
    let mut bytes = 0;
    for entry in HintScan::for_target(&*shard.storage, shard.partitions, target, after) {
        let read = entry.ok().and_then(|(key, value)| Some((target_of(&key)?.1, Hint::decode(&value)?)));
        let Some((stored, hint)) = read else {
            page.unreadable += 1;
            continue;
        };
        bytes += hint.kept.as_ref().map_or(0, |kept| kept.record.len());
        page.entries.push((stored.clone(), hint));
        if page.entries.len() >= max.max(1) || bytes >= PAGE_BYTES {
            page.next = Some(stored);
            break;
        }
    }
    page
}
