//! Folds the shares of actors that will never write again into one, so that a field does not grow with its writers.
//!
//! The share that stays is the **target**. The others are dropped, and their sum is taken off its deduction. A concurrent
//! remove drops the target, and so cancels that sum too.
//!
//! A remove whose context covers only some of those shares could not be applied afterwards. A fold therefore takes three
//! steps, an idempotency window apart, which the target's deduction records as a [`FoldMark`]:
//!
//! 1. The first notes the time. Every replica has the shares so far, so a later context covers them.
//! 2. The second makes that time the *horizon*. A remove with an older context is rejected from then on.
//! 3. The third folds the shares from before the horizon.
//!
//! Each step is all three, for shares of different ages. Steps must never be concurrent, and each must begin from a state
//! that every replica has; `features::folding` ensures that.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::entry::Entry;
use super::ledger::{FoldMark, ShareId};
use super::state::{State, Stored};
use crate::protocol::causality::Dot;
use crate::protocol::types::{Stamp, Wall};

/// Longest time from the start of a step's reads to its write. Later shares may have been missing on some replica.
pub(crate) const MAX_FOLD_TIME: Duration = Duration::from_secs(5);

/// The order to take one step.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Fold {
    /// The only actor that may take it.
    pub(crate) folder: u64,
    /// The actors whose shares are final.
    pub(crate) retired: BTreeSet<u64>,
}

#[derive(Clone, Copy)]
struct Share {
    id: ShareId,
    last: Dot,
    total: i128,
}

impl Share {
    fn of(stored: &Stored<'_>) -> Option<Self> {
        let Entry::Share { first, total, .. } = stored.entry else { return None };
        Some(Self { id: Dot::new(stored.dot.actor, first), last: stored.dot, total })
    }
}

impl<'a> State<'a> {
    /// Returns whether some field has more shares than `owners` writers and a target explain, and is due for a step.
    pub(crate) fn needs_folding(&self, owners: usize, now: Wall, window: Duration) -> bool {
        self.shares_by_field().values().any(|shares| shares.len() > owners + 1 && self.is_due(shares, now, window))
    }

    /// Returns the time before which a context cannot remove this entry's field, if the entry is a target.
    pub(super) fn horizon_of(&self, stored: &Stored<'_>) -> Option<Wall> {
        Some(self.mark_of(&Share::of(stored)?)?.horizon)
    }

    /// Takes one step in each field that is due.
    pub(super) fn fold(&mut self, retired: &BTreeSet<u64>, stamp: Stamp, window: Duration) {
        let cancelled = self.ledger.cancelled();
        let cancelled = |share: &Share| cancelled.get(&share.id).copied().unwrap_or(0);
        let mut folded = BTreeSet::new();

        for mut shares in self.shares_by_field().into_values() {
            shares.retain(|share| retired.contains(&share.id.actor.0));
            if shares.len() < 2 || !self.is_due(&shares, stamp.wall(), window) {
                continue;
            }

            shares.sort_by_key(|share| (self.mark_of(share).is_none(), share.id.stamp));
            let target = shares.remove(0);
            let mark = self.mark_of(&target).unwrap_or_default();
            let mut deduction = cancelled(&target);
            for share in shares.iter().filter(|share| share.last.stamp.wall() + MAX_FOLD_TIME < mark.horizon) {
                deduction = deduction.wrapping_sub(share.total).wrapping_add(cancelled(share));
                self.ledger.forget_deduction(share.id);
                folded.insert(share.last);
            }
            self.ledger.set_fold_mark(target.id, deduction, FoldMark { stamp, horizon: mark.stamp.wall() });
        }

        self.entries.retain(|stored| !folded.contains(&stored.dot));
    }

    fn shares_by_field(&self) -> BTreeMap<&'a str, Vec<Share>> {
        let mut fields = BTreeMap::<_, Vec<_>>::new();
        for stored in self.entries.iter().filter(|stored| self.is_current(stored)) {
            if let Some(share) = Share::of(stored) {
                fields.entry(stored.entry.name()).or_default().push(share);
            }
        }
        fields
    }

    fn mark_of(&self, share: &Share) -> Option<FoldMark> {
        self.ledger.fold_mark(share.id, share.last.stamp)
    }

    fn is_due(&self, shares: &[Share], now: Wall, window: Duration) -> bool {
        shares.iter().filter_map(|share| self.mark_of(share)).all(|mark| mark.stamp.wall() + window <= now)
    }
}
