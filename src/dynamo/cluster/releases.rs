//! Answers which release a member runs, also while that member is down.
//!
//! The layout records the lowest release of all members whenever it admits a node, so a joiner needs no other source. The
//! proposer takes it from what the members have last gossiped, which each node keeps on disk.

use std::collections::BTreeMap;
use std::time::Duration;

use tracing::{info, warn};

use super::{Joiners, LayoutManager, LayoutSnapshot};
use crate::platform::env::Bug;
use crate::protocol::ring::{Layout, LayoutError, Release, trailer};
use crate::protocol::types::StoreId;
use crate::protocol::types::sync::Mutex;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);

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

    pub(crate) fn has_reported(&self, store: StoreId) -> bool {
        self.0.lock().contains_key(&store)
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
    // A join needs no later release, so recording one would only rule out a downgrade.
    let lowest =
        if manager.inner.env.buggify.injects(Bug::JoinersVote) { None } else { lowest.min(Some(Release::TRAILERS)) };
    trailer::prepare(snapshot.view(), next, lowest)
}

/// Proposes format version 5 once every member is up and can read it. Returns when the cluster has it.
pub(crate) async fn start_format_5(manager: LayoutManager) {
    let inner = &manager.inner;
    loop {
        inner.env.clock.sleep(POLL_INTERVAL).await;
        let Some(snapshot) = manager.member_snapshot() else { return };
        if snapshot.newest().lowest_release().is_some() {
            info!("the cluster has format version 5");
            return;
        }

        // A member that is down may be in the middle of a downgrade.
        let is_up = |store| store == inner.me || inner.peers.up().is_up(store);
        let release_of = |store| if is_up(store) { manager.releases().of(snapshot.newest(), store) } else { None };
        let Some(next) = trailer::upgrade(snapshot.view(), release_of) else { continue };
        if let Err(error) = manager.propose(next, PROPOSAL_TIMEOUT).await {
            warn!(%error, "cannot start format version 5; retrying");
        }
    }
}
