//! Answers which release a member runs, also while that member is down.
//!
//! The layout records the lowest release of all members whenever it admits a node, so a joiner needs no other source. The
//! proposer takes it from what the members have last gossiped, which each node keeps on disk.

use std::collections::BTreeMap;

use super::{Joiners, LayoutManager, LayoutSnapshot};
use crate::platform::env::Bug;
use crate::protocol::ring::{Layout, LayoutError, Release, trailer};
use crate::protocol::types::StoreId;
use crate::protocol::types::sync::Mutex;

/// The release that each member has last reported.
#[derive(Debug, Default)]
pub(crate) struct MemberReleases(Mutex<BTreeMap<StoreId, Release>>);

impl MemberReleases {
    pub(super) fn record(&self, reported: impl IntoIterator<Item = (StoreId, Release)>) {
        self.0.lock().extend(reported);
    }

    /// Forgets the stores that are not members of `layout`, and returns the others.
    pub(super) fn retain_members(&self, layout: &Layout) -> BTreeMap<StoreId, Release> {
        let mut reported = self.0.lock();
        reported.retain(|store, _| layout.member_by_store(*store).is_some());
        reported.clone()
    }

    /// Returns the release that a member of `layout` runs at least, if it is known.
    pub(crate) fn of(&self, layout: &Layout, store: StoreId) -> Option<Release> {
        self.0.lock().get(&store).copied().max(layout.lowest_release())
    }
}

/// Adds the lowest release and the non-voters to `next`, a change of members that follows the snapshot's newest layout.
pub(crate) fn prepare_layout(
    manager: &LayoutManager,
    joiners: &Joiners,
    snapshot: &LayoutSnapshot,
    next: Layout,
) -> Result<Layout, LayoutError> {
    let newest = snapshot.newest();
    let release_of = |store| match newest.member_by_store(store) {
        Some(_) => manager.releases().of(newest, store),
        None => joiners.release_of(store),
    };
    let lowest = next.members().iter().map(|member| release_of(member.store)).min().flatten();
    let is_recorded = !manager.inner.env.buggify.injects(Bug::JoinersVote);
    trailer::prepare(snapshot.view(), next, lowest.filter(|_| is_recorded))
}
