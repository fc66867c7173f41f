//! Value hints: objects that this node stores as a fallback for a down replica.
//!
//! An incoming object is merged with the existing hint for the same target and key. **A fallback that coordinates a
//! write uses an actor ID tied to that hint record and process run** (I-MINT), so the record always covers all of the
//! actor's dots. After a handoff, a crash or a clone of the data directory, the actor is a different one.
//!
//! A rollback erases this node's promise to keep no hints read before a tombstone GC round. The node does not act as a
//! fallback until it has learned the replicas' GC epochs, and never merges into a hint older than their sealed epoch,
//! since they would reject it.
//!
//! A late handoff cannot resurrect data, because the target's version vector covers all superseded values.

use bytes::Bytes;
use tokio::sync::oneshot;

use super::record::{Hint, HintedObject, hint_key, hint_size};
use super::{HintOp, HintWork};
use crate::dynamo::replica::place::Place;
use crate::dynamo::replica::requests::client_write::{LocalWrite, VersionedWrite};
use crate::dynamo::replica::shard::{Op, Shard};
use crate::dynamo::replica::{MergeCause, Replica, ReplicaError};
use crate::platform::env::Bug;
use crate::protocol::causality::{MergeRules, Object, decode_object, digest_of_record, encode_object};
use crate::protocol::gc::Epoch;
use crate::protocol::types::{PartitionId, Stamp, StoreId, Wall};

/// A request to store an object as a fallback for a replica.
#[derive(Clone, Debug)]
pub(crate) struct ValueHintRequest {
    /// The object's storage location.
    pub(crate) place: Place,
    /// The replica that the hint is for.
    pub(crate) owner: StoreId,
    /// The encoded object.
    pub(crate) record: Bytes,
    /// The GC epoch under which the object was read.
    pub(crate) epoch: u64,
    /// The highest sealed GC epoch known to the sender.
    pub(crate) sealed: Epoch,
    /// The bucket's merge rules.
    pub(crate) rules: MergeRules,
    /// Whether to flush before replying, regardless of the node's durability setting.
    pub(crate) flush: bool,
    /// The original creation time of a redirected hint. `None` means now.
    pub(crate) since: Option<Wall>,
}

impl Shard {
    pub(super) fn merge_value_hint(&self, work: &mut HintWork, request: &ValueHintRequest) -> Result<(), ReplicaError> {
        self.check_writable()?;
        let ValueHintRequest { place, owner, record, epoch, sealed, rules, flush: _, since } = request;
        self.record_peer_epochs(place.partition, *sealed, Epoch::FIRST)?;
        self.check_hint_epoch(place, Epoch(*epoch))?;
        let incoming = decode_object(record.clone()).map_err(|error| ReplicaError::Malformed(error.to_string()))?;

        let slot = self.slot(work, *owner, &place.stored)?;
        let known = slot.after.as_ref().and_then(|hint| hint.kept.clone());
        self.check_fallback_allowed(place.partition, known.as_ref().map(|existing| Epoch(existing.epoch)))?;

        let mut object = hinted_object(known.as_ref())?;
        if !self.health.disk_space().admits(&object, &incoming, MergeCause::Written) {
            return Err(self.reject_for_disk_space());
        }

        let merged = object.merge(&incoming, rules);
        self.count_dot_collisions(place.partition, &merged);
        if known.is_some() && !merged.changed {
            if let (Some(since), Some(hint)) = (since, &mut slot.after) {
                hint.since = hint.since.min(*since);
            }
            return Ok(());
        }

        let record = if object == incoming { record.clone() } else { encode_object(&object) };
        let (epoch, tenure) = known.map_or((*epoch, 0), |known| (known.epoch.min(*epoch), known.tenure));
        self.store_hint(work, *owner, place, HintedObject { epoch, tenure, record }, *since)
    }

    /// Assigns a version to a write and stores it in the value hint for `owner`.
    pub(in crate::dynamo::replica) fn write_as_fallback(
        &mut self,
        work: &mut HintWork,
        write: &LocalWrite,
        owner: StoreId,
    ) -> Result<VersionedWrite, ReplicaError> {
        self.check_writable()?;

        let place = &write.place;
        let known = self.slot(work, owner, &place.stored)?.after.as_ref().and_then(|hint| hint.kept.clone());
        self.check_fallback_allowed(place.partition, known.as_ref().map(|existing| Epoch(existing.epoch)))?;
        let object = hinted_object(known.as_ref())?;

        let tenure = match known.as_ref().map_or(0, |known| known.tenure) {
            0 => self.env.entropy.u64().max(1),
            tenure => tenure,
        };
        let mut minted = self.assign_version(&object, write, Some(tenure), Stamp::default())?;
        // A write with no earlier hint contains no old data, so it can use the current epoch.
        minted.epoch = known.map_or_else(|| self.hint_epoch(place), |existing| Epoch(existing.epoch));
        if minted.replayed {
            return Ok(minted);
        }

        let epoch = minted.epoch.0;
        self.store_hint(work, owner, place, HintedObject { epoch, tenure, record: minted.record.clone() }, None)?;
        Ok(minted)
    }

    /// Adds a value hint to the batch, unless that exceeds the size limit.
    fn store_hint(
        &self,
        work: &mut HintWork,
        owner: StoreId,
        place: &Place,
        kept: HintedObject,
        since: Option<Wall>,
    ) -> Result<(), ReplicaError> {
        let revision = digest_of_record(&kept.record);
        let since = since.unwrap_or_else(|| self.env.clock.wall());
        let left = Hint { owed: true, revision, since, kept: Some(kept), refers: false };

        let grows = work.added_bytes;
        let slot = self.slot(work, owner, &place.stored)?;
        let before = slot.after.as_ref().map_or(0, |hint| hint_size(&place.stored, hint));
        let more = hint_size(&place.stored, &left).saturating_sub(before);
        if more > 0 && self.hints.total().1 + grows + more > self.hints.max_bytes() {
            self.metrics.hints.refused.inc();
            // Keep the existing hint and reject the new data.
            return if self.env.buggify.injects(Bug::AckDroppedHint) { Ok(()) } else { Err(ReplicaError::HintsFull) };
        }

        slot.after = Some(match slot.after.take() {
            Some(snapshot) => snapshot.merged(left),
            None => left,
        });
        work.added_bytes += more;
        self.metrics.hints.kept.inc();
        self.charge_space(usize::try_from(more).unwrap_or(usize::MAX));
        Ok(())
    }

    /// Returns whether the partition has no value hints read before `epoch`. Returns false if unreadable hints make
    /// that uncertain.
    pub(in crate::dynamo::replica) fn has_no_hints_before(
        &self,
        partition: PartitionId,
        epoch: Epoch,
    ) -> Result<bool, ReplicaError> {
        Ok(!self.hints.may_have_values_before(partition, epoch.0))
    }

    /// Merges a key's value hints for all targets. Returns the record and the lowest read epoch.
    fn merged_value_hints(&self, place: &Place, rules: &MergeRules) -> Result<Option<(Bytes, u64)>, ReplicaError> {
        let mut one: Option<Bytes> = None;
        let mut all: Option<Object> = None;
        let mut min = u64::MAX;
        for owner in self.hints.known_owners() {
            let found = self.read_hint(&hint_key(owner, &place.stored))?;
            let Some(HintedObject { record, epoch, .. }) = found.and_then(|hint| hint.kept) else { continue };
            min = min.min(epoch);
            if one.as_ref() == Some(&record) {
                continue;
            }

            let object = decode_object(record.clone()).map_err(|_| ReplicaError::Damaged)?;
            match &mut all {
                None => (one, all) = (Some(record), Some(object)),
                Some(all) => {
                    let merged = all.merge(&object, rules);
                    self.count_dot_collisions(place.partition, &merged);
                    one = Some(encode_object(all));
                }
            }
        }

        if one.is_none() && self.hints.has_gaps() {
            // An unreadable range might contain this key, so do not report "not found".
            return Err(ReplicaError::HintUnreadable);
        }
        Ok(one.map(|record| (record, min)))
    }
}

/// Decodes a value hint's object, or returns an empty object if there is no hint.
fn hinted_object(kept: Option<&HintedObject>) -> Result<Object, ReplicaError> {
    let record = kept.map(|kept| kept.record.clone());
    record.map_or_else(|| Ok(Object::new()), |record| decode_object(record).map_err(|_| ReplicaError::Damaged))
}

impl Replica {
    /// Merges an object into the value hint for a replica, waits for the commit and returns whether it was flushed.
    pub(crate) async fn store_value_hint(&self, request: ValueHintRequest) -> Result<bool, ReplicaError> {
        self.inject_overload()?;
        let (answer, answered) = oneshot::channel();
        let partition = request.place.partition;
        self.send(partition, Op::Hint(HintOp::Keep { request: Box::new(request), answer }))?;
        answered.await.unwrap_or(Err(ReplicaError::Stopping)).map(|stored| stored.flushed)
    }

    /// Returns the merge of a key's value hints for all targets, with their lowest read epoch.
    pub(crate) async fn read_value_hints(
        &self,
        place: Place,
        rules: MergeRules,
    ) -> Result<Option<(Bytes, u64)>, ReplicaError> {
        self.run(place.partition, move |shard| shard.merged_value_hints(&place, &rules)).await?
    }
}
