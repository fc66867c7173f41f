//! Confirmations: a majority of voters decides whether reads may switch to a layout, so that a change need not wait for
//! every member.
//!
//! A voter *confirms* its newest layout once the gainers are synced, and *declines* one that gets a successor first. It
//! never does both. Reads use a layout only after a majority has confirmed it. A layout that can no longer get that
//! majority is *fenced*: no read ever uses it and no write uses it alone, so its successors need nothing from its owners.
//!
//! Like a tracker, a member's confirmations are flushed before they are gossiped.

use std::collections::BTreeSet;

use crate::protocol::ring::{ChainView, Layout, Trackers};
use crate::protocol::types::StoreId;

/// One member's decisions on the live layouts.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Confirmations {
    /// The versions that reads may switch to.
    pub confirmed: BTreeSet<u64>,
    /// The versions that the member will never confirm.
    pub declined: BTreeSet<u64>,
    /// The member's oldest live version. The others follow it, because they may have missed the reasons for it.
    pub live_from: u64,
}

impl Confirmations {
    /// Drops the versions before `live_from`.
    pub(crate) fn forget_before(&mut self, live_from: u64) {
        self.confirmed = self.confirmed.split_off(&live_from);
        self.declined = self.declined.split_off(&live_from);
    }

    /// Merges the confirmations of `store` into `trackers`, and returns whether any was new.
    pub fn merge_into(&self, trackers: &mut Trackers, store: StoreId, live_from: u64) -> bool {
        let before = trackers.confirmations.get(&store);
        let mut merged = before.cloned().unwrap_or_default();
        merged.confirmed.extend(&self.confirmed);
        merged.declined.extend(&self.declined);
        merged.live_from = merged.live_from.max(self.live_from);
        merged.forget_before(live_from);
        let is_new = before != Some(&merged);
        trackers.confirmations.insert(store, merged);
        is_new
    }
}

/// Sets the members that a change waits for only if they move data.
pub fn set_optional_members(trackers: &mut Trackers, optional: BTreeSet<StoreId>) {
    trackers.optional = optional;
}

/// Returns this node's confirmations after the decisions that it may take now. It declines no version up to
/// `undecided_after`, which it may have confirmed before a rollback or an upgrade.
#[must_use]
pub fn decide(view: ChainView<'_>, undecided_after: u64) -> Confirmations {
    let mut own = view.confirmations_of(view.me).cloned().unwrap_or_default();
    let newest = view.chain.newest();
    for layout in &view.chain.live()[1..] {
        let version = layout.version();
        if own.confirmed.contains(&version) || own.declined.contains(&version) {
            continue;
        }
        if version < newest.version() {
            if version > undecided_after {
                own.declined.insert(version);
            }
        } else if view.are_gainers_synced(layout) || view.may_second(layout) {
            own.confirmed.insert(version);
        }
    }
    own
}

impl<'a> ChainView<'a> {
    pub(crate) fn confirmations_of(&self, store: StoreId) -> Option<&'a Confirmations> {
        self.trackers.confirmations.get(&store)
    }

    /// Returns whether the view has this node's confirmations. Without them, every change waits for every member.
    pub(crate) fn has_confirmations(&self) -> bool {
        self.confirmations_of(self.me).is_some()
    }

    pub(super) fn is_optional(&self, store: StoreId) -> bool {
        self.trackers.optional.contains(&store)
    }

    /// Returns whether every gainer of `layout`, and every other member that is not optional, is synced to it.
    pub(super) fn are_gainers_synced(&self, layout: &Layout) -> bool {
        let members = layout.stores();
        let is_synced = |store: &StoreId| self.trackers.of(*store).synced.contains(&layout.version());
        let unsynced: BTreeSet<StoreId> = members.filter(|store| !is_synced(store)).collect();
        unsynced.iter().all(|store| self.is_optional(*store))
            && (unsynced.is_empty() || self.movers(layout).gainers.is_disjoint(&unsynced))
    }

    /// Returns whether the gainers are synced and another member has confirmed `layout`. That member knows which others
    /// are optional, which a joiner cannot learn of one that is down.
    fn may_second(&self, layout: &Layout) -> bool {
        let version = layout.version();
        self.trackers.confirmations.values().any(|member| member.confirmed.contains(&version))
            && self.movers(layout).gainers.iter().all(|store| self.trackers.of(*store).synced.contains(&version))
    }

    /// Returns whether reads may use `layout`, which must be live.
    pub(super) fn is_confirmed(&self, layout: &Layout) -> bool {
        let version = layout.version();
        let mut members = self.trackers.confirmations.keys();
        // A member that has switched its reads had the proof.
        if version == self.chain.live_from() || members.any(|store| self.trackers.of(*store).sync_ack == version) {
            return true;
        }
        let (confirmed, voters) = self.count_voters(version, |voter| voter.confirmed.contains(&version));
        2 * confirmed > voters && self.are_gainers_synced(layout)
    }

    /// Returns whether too many voters have declined a live layout for a majority to confirm it.
    pub(super) fn is_fenced(&self, layout: &Layout) -> bool {
        let version = layout.version();
        if version == self.chain.live_from() {
            return false;
        }
        let (declined, voters) = self.count_voters(version, |voter| voter.declined.contains(&version));
        2 * declined >= voters
    }

    /// Returns the number of a layout's voters that match, and the number of all.
    fn count_voters(&self, version: u64, matches: impl Fn(&Confirmations) -> bool) -> (usize, usize) {
        let voters = self.chain.voters_of(version);
        let matching = voters.iter().filter(|(_, store)| self.confirmations_of(*store).is_some_and(&matches));
        (matching.count(), voters.len())
    }

    /// Returns the highest oldest live version that a member has reported, among those that this node knows.
    pub(super) fn reported_live_from(&self) -> Option<u64> {
        let reported = self.trackers.confirmations.values().map(|member| member.live_from);
        reported.filter(|version| *version <= self.chain.newest().version()).max()
    }
}

#[cfg(test)]
mod tests;
