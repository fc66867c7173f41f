//! Starts format version 5 in a cluster that was created without it (`ring::trailer`).

use std::time::Duration;

use tracing::{info, warn};

use super::{LayoutManager, LayoutSnapshot};
use crate::platform::env::Bug;
use crate::protocol::ring::{Layout, LayoutError, trailer};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Adds the non-voters to `next`, a change of members that follows the snapshot's newest layout.
pub(crate) fn prepare_layout(
    manager: &LayoutManager,
    snapshot: &LayoutSnapshot,
    next: Layout,
) -> Result<Layout, LayoutError> {
    let next = trailer::prepare(snapshot.view(), next)?;
    if manager.inner.env.buggify.injects(Bug::JoinersVote) { next.promote_owners_of(&next) } else { Ok(next) }
}

/// Proposes format version 5 once every member is up. Returns when the cluster has it.
pub(crate) async fn start_format_5(manager: LayoutManager) {
    let inner = &manager.inner;
    while let Some(snapshot) = manager.member_snapshot().filter(|it| it.newest().lowest_release().is_none()) {
        // A member that is down may have been refused for its release. Its cluster must stay able to go back to that.
        let up = inner.peers.up();
        let are_all_up = snapshot.member_stores().all(|store| store == inner.me || up.is_up(store));
        // Concurrent proposals would only preempt each other.
        let is_first = snapshot.newest().stores().next() == Some(inner.me);

        if are_all_up
            && is_first
            && let Some(next) = trailer::upgrade(snapshot.view())
        {
            match manager.propose(next, PROPOSAL_TIMEOUT).await {
                Ok(_) => info!("proposed format version 5"),
                Err(error) => warn!(%error, "cannot start format version 5; retrying"),
            }
        }
        inner.env.clock.sleep(POLL_INTERVAL).await;
    }
}
