//! A replica's tombstone GC state for one partition.

use std::collections::BTreeMap;

use bytes::Bytes;
use thiserror::Error;

use super::{Epoch, GcCandidate, GcRound, GcRoundId, MAX_KEYS_PER_ROUND};
use crate::protocol::causality::{Dot, Object, VersionVector};
use crate::protocol::types::Stamp;

/// Maximum number of rounds in a [`GcState`]. Further rounds cannot be marked until some are finished or discarded.
pub(crate) const MAX_GC_ROUNDS: usize = 16;

/// An owner's progress through a GC round.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum GcStage {
    /// The owner has verified the round's candidates and raised its epoch.
    Marked,
    /// The owner rejects states read in earlier epochs, and strips the round's tombstones from incoming states.
    Sealed,
    /// The owner has removed the round's dots, and strips them from incoming and outgoing states.
    Dropped,
}

/// GC state of one partition on an owner or hint holder. Each step's changes are flushed before the reply, in the same
/// batch as its changes to objects.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct GcState {
    pub(super) epoch: Epoch,
    pub(super) sealed: Epoch,
    pub(super) drained: Epoch,
    /// Highest sealed epoch reported to this node as a fallback.
    pub(super) reported_sealed: Epoch,
    pub(super) rounds: BTreeMap<GcRoundId, RoundRecord>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct RoundRecord {
    pub(super) stage: GcStage,
    /// Tombstones or context entries to remove, by stored key.
    pub(super) listed: BTreeMap<Bytes, Vec<Dot>>,
    pub(super) after: Vec<GcRoundId>,
}

/// GC progress that an owner reports to the driver.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GcStatus {
    /// Current GC epoch.
    pub epoch: Epoch,
    /// Oldest epoch from which the owner accepts object states.
    pub sealed: Epoch,
    /// Stage of each recorded round.
    pub rounds: BTreeMap<GcRoundId, GcStage>,
}

/// GC state that an existing owner sends to a new or stale one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct GcStateTransfer(pub(super) GcState);

/// Error for an object state read before the sealed GC epoch. The sender must read it again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("the object was read in GC epoch {read}, but epoch {sealed} is already sealed; read it again and resend it")]
pub struct StaleEpochError {
    /// Epoch in which the state was read.
    pub read: Epoch,
    /// Oldest accepted epoch.
    pub sealed: Epoch,
}

/// Reason an owner refused to mark a GC round. Its state is unchanged.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum GcMarkError {
    /// The owner has another newest layout, or the partition is moving.
    #[error("the GC round requires that layout {0} is this node's newest, and that the partition is not moving")]
    OtherLayout(u64),
    /// The owner has already reached or passed the round's epoch.
    #[error("this node is already at GC epoch {0}; start a round with a later epoch")]
    Behind(Epoch),
    /// The owner's objects at these keys do not match the round's candidates.
    #[error("{} keys in the GC round differ on this node; they can be collected once all owners agree", .0.len())]
    Differs(Vec<Bytes>),
    /// The owner has too many rounds, or the round has too many keys.
    #[error("too many GC rounds on this node ({0}), or too many keys in the new one; finish the existing rounds first")]
    TooMany(usize),
}

/// Error for a GC round that is unknown to this node or has not reached the required stage.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("the GC round is unknown on this node or has not reached the required stage; query the GC status again")]
pub struct NoSuchRound;

/// Error for a GC state that cannot be transferred, because a round is sealed but not yet dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("GC round {:?} is sealed but unfinished; it must be completed or discarded first", .0.epoch)]
pub(crate) struct UnfinishedGcRound(pub(crate) GcRoundId);

impl GcStateTransfer {
    /// Returns the sender's sealed epoch. An existing owner with a lower epoch has lost a mark and is stale.
    #[must_use]
    pub(crate) const fn sealed(&self) -> Epoch {
        self.0.sealed
    }
}

impl GcState {
    /// Returns the current GC epoch. Sample it *before* reading an object.
    #[must_use]
    pub(crate) const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the oldest epoch from which object states are accepted.
    #[must_use]
    pub(crate) const fn sealed(&self) -> Epoch {
        self.sealed
    }

    /// Returns the oldest epoch from which a hint may be stored or used as the base of a write.
    #[must_use]
    pub(crate) fn drained(&self) -> Epoch {
        self.sealed.max(self.drained)
    }

    /// Returns the highest epoch that any owner is known to have sealed.
    #[must_use]
    pub(crate) fn highest_known_sealed(&self) -> Epoch {
        self.sealed.max(self.reported_sealed)
    }

    /// Starts rejecting states read before `sealed`, an epoch that some owner has sealed.
    pub(crate) fn refuse_before(&mut self, sealed: Epoch) {
        self.sealed = self.sealed.max(sealed);
    }

    /// Records sealed and drained epochs reported by another node. Older hints are rejected from now on.
    pub(crate) fn observe_epochs(&mut self, sealed: Epoch, drained: Epoch) {
        self.reported_sealed = self.reported_sealed.max(sealed);
        self.drained = self.drained.max(sealed).max(drained);
    }

    /// Checks a stored hint before merging into it. Hints are drained before any owner seals, so an older one means
    /// that this directory was rolled back. Owners would reject that hint and anything merged with it.
    pub(crate) fn check_stored_hint(&self, read: Epoch) -> Result<(), StaleEpochError> {
        let sealed = self.highest_known_sealed();
        if read < sealed { Err(StaleEpochError { read, sealed }) } else { Ok(()) }
    }

    /// Rejects a new hint that was read before the drained epoch.
    pub(crate) fn check_new_hint(&self, read: Epoch) -> Result<(), StaleEpochError> {
        let sealed = self.drained();
        if read < sealed { Err(StaleEpochError { read, sealed }) } else { Ok(()) }
    }

    /// Returns whether any sealed or dropped round has dots to strip.
    #[must_use]
    pub(crate) fn strips_any_key(&self) -> bool {
        self.rounds.values().any(|round| round.stage > GcStage::Marked && !round.listed.is_empty())
    }

    /// Returns whether a sealed or dropped round has dots to strip from this key.
    #[must_use]
    pub(crate) fn strips_key(&self, stored: &Bytes) -> bool {
        self.rounds.values().any(|round| round.stage > GcStage::Marked && round.listed.contains_key(stored))
    }

    /// Returns whether an unfinished round includes this key, in which case nothing else may remove it.
    #[must_use]
    pub(crate) fn is_pending_candidate(&self, stored: &Bytes) -> bool {
        self.rounds.values().any(|round| round.stage < GcStage::Dropped && round.listed.contains_key(stored))
    }

    /// Strips the dots of sealed and dropped rounds from an incoming object. Returns `None` if it is unchanged.
    #[must_use]
    pub(crate) fn strip_incoming(&self, stored: &Bytes, object: &Object) -> Option<Object> {
        self.strip_from_stage(GcStage::Sealed, stored, object)
    }

    /// Strips the dots of dropped rounds from an outgoing object. Returns `None` if it is unchanged.
    ///
    /// Tombstones that are only sealed are still sent. A recovering replica that has not sealed the round needs them,
    /// and one that has will strip them itself.
    #[must_use]
    pub(crate) fn strip_outgoing(&self, stored: &Bytes, object: &Object) -> Option<Object> {
        self.strip_from_stage(GcStage::Dropped, stored, object)
    }

    /// Strips the tombstones of rounds at stage `from` or later. Context entries are stripped only for dropped rounds,
    /// because the local copy has them until then.
    fn strip_from_stage(&self, from: GcStage, stored: &Bytes, object: &Object) -> Option<Object> {
        let deletions = self.dots_of(stored, from);
        if deletions.is_empty() { None } else { object.without(&deletions, &self.dots_of(stored, GcStage::Dropped)) }
    }

    /// Removes garbage-collected dots from a client's version vector. Every owner has seen them and the versions they
    /// covered are gone, so no replica needs to be queried for them.
    pub(crate) fn strip_client_vector(&self, stored: &Bytes, shown: &mut VersionVector) {
        let dropped = self.dots_of(stored, GcStage::Dropped);
        if !dropped.is_empty() {
            let past = |entry: &Dot| dropped.iter().any(|dot| dot.actor == entry.actor && dot.stamp >= entry.stamp);
            *shown = shown.iter().filter(|entry| !past(entry)).collect();
        }
    }

    /// Returns the highest timestamp that a sealed or dropped round lists for a key.
    pub(crate) fn highest_sealed_stamp(&self, stored: &Bytes) -> Option<Stamp> {
        self.dots_of(stored, GcStage::Sealed).iter().map(|dot| dot.stamp).max()
    }

    /// Returns the dots listed for a key by rounds at stage `from` or later.
    fn dots_of(&self, stored: &Bytes, from: GcStage) -> Vec<Dot> {
        let rounds = self.rounds.values().filter(|round| round.stage >= from);
        rounds.filter_map(|round| round.listed.get(stored)).flatten().copied().collect()
    }

    /// Marks a round and raises the epoch. Idempotent. `agrees` returns whether a candidate matches the local object,
    /// or whether nothing is stored if this node does not own the bucket.
    pub(crate) fn mark(
        &mut self,
        round: &GcRound,
        live: Option<u64>,
        agrees: impl FnMut(&GcCandidate) -> bool,
    ) -> Result<(), GcMarkError> {
        let id = round.id();
        if self.rounds.contains_key(&id) {
            return Ok(());
        }

        self.raise_epoch(round, live, agrees)?;
        let listed = round.candidates().iter().map(|listed| (listed.stored.clone(), listed.dots.clone())).collect();
        self.rounds.insert(id, RoundRecord { stage: GcStage::Marked, listed, after: round.after().to_vec() });
        Ok(())
    }

    /// Like [`Self::mark`], but keeps no record of the round.
    pub(crate) fn raise_epoch(
        &mut self,
        round: &GcRound,
        live: Option<u64>,
        mut agrees: impl FnMut(&GcCandidate) -> bool,
    ) -> Result<(), GcMarkError> {
        let id = round.id();
        if live != Some(id.epoch.layout()) {
            return Err(GcMarkError::OtherLayout(id.epoch.layout()));
        }
        if id.epoch <= self.epoch {
            return Err(GcMarkError::Behind(self.epoch));
        }
        if self.rounds.len() >= MAX_GC_ROUNDS || round.candidates().len() > MAX_KEYS_PER_ROUND {
            return Err(GcMarkError::TooMany(self.rounds.len()));
        }

        let differs: Vec<Bytes> =
            round.candidates().iter().filter(|listed| !agrees(listed)).map(|listed| listed.stored.clone()).collect();
        if !differs.is_empty() {
            return Err(GcMarkError::Differs(differs));
        }

        self.epoch = id.epoch;
        Ok(())
    }

    /// Starts rejecting hints read before `epoch`. The caller must ensure that none are still stored.
    pub(crate) fn drain(&mut self, epoch: Epoch) {
        self.drained = self.drained.max(epoch);
    }

    /// Seals a marked round. Any driver may request this once all owners have marked it and all hints are drained.
    pub(crate) fn seal(&mut self, id: GcRoundId) -> Result<(), NoSuchRound> {
        let round = self.rounds.get_mut(&id).ok_or(NoSuchRound)?;
        if round.stage == GcStage::Marked {
            round.stage = GcStage::Sealed;
            let after = std::mem::take(&mut round.after);
            self.sealed = self.sealed.max(id.epoch);
            self.rounds.retain(|other, round| round.stage != GcStage::Dropped || !after.contains(other));
        }
        Ok(())
    }

    /// Drops a sealed round and returns the dots to remove, which must happen in the batch that saves this state. Any
    /// driver may request this once all owners have sealed the round.
    pub(crate) fn drop_round(&mut self, id: GcRoundId) -> Result<&BTreeMap<Bytes, Vec<Dot>>, NoSuchRound> {
        let round = self.rounds.get_mut(&id).filter(|round| round.stage > GcStage::Marked).ok_or(NoSuchRound)?;
        round.stage = GcStage::Dropped;
        Ok(&round.listed)
    }

    /// Abandons all rounds that are marked but not sealed, before an ownership change. No owner can then drop them.
    pub(crate) fn abandon(&mut self) {
        self.rounds.retain(|_, round| round.stage > GcStage::Marked);
    }

    /// Resets unfinished rounds when this store becomes an owner in `layout`. Rounds from an earlier period of
    /// ownership ended without it. The epoch is raised so that the store is not considered stale for missing older
    /// rounds.
    pub(crate) fn begin_ownership(&mut self, layout: u64) {
        self.epoch = self.epoch.max(Epoch::of_layout(layout));
        self.rounds.retain(|_, round| round.stage == GcStage::Dropped);
    }

    /// Discards a round that no owner has dropped, because some owner can no longer mark it or its driver aborted it
    /// (`abandoned`). The sealed epoch is kept, and the round can never be marked here afterwards.
    ///
    /// An abort can arrive late. If the round is sealed here, another driver has taken it over, so the abort is
    /// ignored.
    pub(crate) fn forget(&mut self, id: GcRoundId, abandoned: bool) {
        self.epoch = self.epoch.max(id.epoch);
        let kept = if abandoned { GcStage::Sealed } else { GcStage::Dropped };
        if self.rounds.get(&id).is_some_and(|round| round.stage < kept) {
            self.rounds.remove(&id);
        }
    }

    /// Returns the candidate keys of a recorded round.
    pub(crate) fn candidate_keys(&self, id: GcRoundId) -> impl Iterator<Item = &Bytes> {
        self.rounds.get(&id).into_iter().flat_map(|round| round.listed.keys())
    }

    /// Returns whether some round is sealed but not yet dropped.
    #[must_use]
    pub(crate) fn is_sealing(&self) -> bool {
        self.rounds.values().any(|round| round.stage == GcStage::Sealed)
    }

    /// Returns whether some round is marked but not yet sealed.
    #[must_use]
    pub(crate) fn is_marked(&self) -> bool {
        self.rounds.values().any(|round| round.stage == GcStage::Marked)
    }

    /// Returns whether dropped dots are still stripped from incoming states, which lasts until a later round is sealed.
    #[must_use]
    pub(crate) fn has_dropped_dots(&self) -> bool {
        self.rounds.values().any(|round| round.stage == GcStage::Dropped && !round.listed.is_empty())
    }

    /// Returns the status reported to GC drivers.
    #[must_use]
    pub(crate) fn status(&self) -> GcStatus {
        let epoch = self.epoch;
        let sealed = self.sealed;
        GcStatus { epoch, sealed, rounds: self.rounds.iter().map(|(id, round)| (*id, round.stage)).collect() }
    }

    /// Exports the state that a new owner needs before it accepts objects. Rounds that are only marked are omitted.
    pub(crate) fn to_transfer(&self) -> Result<GcStateTransfer, UnfinishedGcRound> {
        let GcStateTransfer(state) = self.to_unfinished_transfer();
        match state.rounds.iter().find(|(_, round)| round.stage == GcStage::Sealed) {
            Some((id, _)) => Err(UnfinishedGcRound(*id)),
            None => Ok(GcStateTransfer(state)),
        }
    }

    /// Like [`Self::to_transfer`], but includes sealed rounds. The new owner then finishes or discards them with the others.
    pub(crate) fn to_unfinished_transfer(&self) -> GcStateTransfer {
        let mut state = self.clone();
        state.abandon();
        GcStateTransfer(state)
    }

    /// Merges GC state from another owner. Applying several transfers keeps the highest epochs.
    pub(crate) fn apply_transfer(&mut self, GcStateTransfer(theirs): GcStateTransfer) {
        self.epoch = self.epoch.max(theirs.epoch);
        self.sealed = self.sealed.max(theirs.sealed);
        self.observe_epochs(theirs.reported_sealed, theirs.drained);
        for (id, round) in theirs.rounds {
            self.rounds.entry(id).or_insert(round);
        }
    }
}
