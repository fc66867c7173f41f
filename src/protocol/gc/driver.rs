//! GC driver: chooses the next action for a partition and tracks a round's progress.

use std::collections::BTreeSet;

use super::{Epoch, GcRoundId, GcStage, GcStatus};
use crate::protocol::types::StoreId;

/// Next GC action for a partition, derived from the status of all its owners.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GcPlan {
    /// Finish this round, which all owners have marked but not all have dropped, regardless of which node started it.
    Finish(GcRoundId),
    /// Discard this round, because some owner can never mark it.
    Forget(GcRoundId),
    /// Start a new round.
    Begin {
        /// Epoch of the new round, higher than that of every owner.
        epoch: Epoch,
        /// Rounds that all owners have dropped.
        after: Vec<GcRoundId>,
    },
    /// The layout's epoch counter is exhausted.
    Exhausted,
}

/// Chooses the next GC action under `layout`, the newest layout. `owners` must contain the status of every owner.
#[must_use]
pub fn plan(owners: &[GcStatus], layout: u64) -> GcPlan {
    let rounds: BTreeSet<GcRoundId> = owners.iter().flat_map(|owner| owner.rounds.keys().copied()).collect();
    let mut after = Vec::new();
    for id in rounds {
        let stages = || owners.iter().filter_map(|owner| owner.rounds.get(&id));
        let is_missing = |owner: &&GcStatus| !owner.rounds.contains_key(&id);
        if stages().all(|stage| *stage == GcStage::Dropped) {
            // An owner without the round has cleaned it up, which requires that all owners dropped it.
            after.push(id);
        } else if !owners.iter().any(|owner| is_missing(&owner)) {
            return GcPlan::Finish(id);
        } else if owners.iter().filter(is_missing).any(|owner| owner.epoch >= id.epoch) {
            return GcPlan::Forget(id);
        }
    }

    let greatest = owners.iter().map(|owner| owner.epoch).max().unwrap_or_default();
    greatest.next_in_layout(layout).map_or(GcPlan::Exhausted, |epoch| GcPlan::Begin { epoch, after })
}

/// Step of a GC round.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum GcStep {
    /// Owners verify the candidates and raise their epoch.
    Mark,
    /// Hint holders confirm that they have no hints from earlier epochs.
    Drain,
    /// Owners start rejecting states read in earlier epochs.
    Seal,
    /// Owners remove the candidates.
    Drop,
}

/// Progress of one GC round. Every participant must complete a step before the next begins. Steps may be retried.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GcDriver {
    round: GcRoundId,
    owners: BTreeSet<StoreId>,
    holders: BTreeSet<StoreId>,
    step: Option<GcStep>,
    pending_stores: BTreeSet<StoreId>,
}

impl GcDriver {
    /// Starts a new round at the mark step. `holders` are all nodes that may store hints for the partition.
    #[must_use]
    pub fn begin(round: GcRoundId, owners: BTreeSet<StoreId>, holders: BTreeSet<StoreId>) -> Self {
        let waits = owners.clone();
        Self { round, owners, holders, step: Some(GcStep::Mark), pending_stores: waits }
    }

    /// Resumes a round that all owners have marked, as reported by [`plan`].
    #[must_use]
    pub fn resume(round: GcRoundId, owners: BTreeSet<StoreId>, holders: BTreeSet<StoreId>) -> Self {
        let mut drive = Self { round, owners, holders, step: Some(GcStep::Mark), pending_stores: BTreeSet::new() };
        drive.advance();
        drive
    }

    /// Resumes at the seal step. Use it once any owner has sealed, which implies that marking and draining are
    /// complete.
    #[must_use]
    pub fn finish(round: GcRoundId, owners: BTreeSet<StoreId>) -> Self {
        let waits = owners.clone();
        Self { round, owners, holders: BTreeSet::new(), step: Some(GcStep::Seal), pending_stores: waits }
    }

    /// Returns the round's ID.
    #[must_use]
    pub const fn round(&self) -> GcRoundId {
        self.round
    }

    /// Returns the current step, or `None` once all owners have dropped the round.
    #[must_use]
    pub const fn step(&self) -> Option<GcStep> {
        self.step
    }

    /// Returns the stores that have not completed the current step.
    #[must_use]
    pub const fn pending_stores(&self) -> &BTreeSet<StoreId> {
        &self.pending_stores
    }

    /// Records that `from` has durably completed `step`. Replies to earlier steps are ignored.
    pub fn done(&mut self, from: StoreId, step: GcStep) {
        if self.step == Some(step) {
            self.pending_stores.remove(&from);
            self.advance();
        }
    }

    fn advance(&mut self) {
        while self.pending_stores.is_empty() {
            let (step, targets) = match self.step {
                Some(GcStep::Mark) => (GcStep::Drain, &self.holders),
                Some(GcStep::Drain) => (GcStep::Seal, &self.owners),
                Some(GcStep::Seal) => (GcStep::Drop, &self.owners),
                Some(GcStep::Drop) | None => {
                    self.step = None;
                    return;
                }
            };

            self.step = Some(step);
            self.pending_stores = targets.clone();
        }
    }
}
