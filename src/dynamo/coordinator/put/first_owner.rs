//! Sends the writes that change or keep a value's expiry to one owner, which orders them.
//!
//! An update takes the expiry from its coordinator's copy, and replaces the touched copies everywhere. So it would undo a
//! touch that another owner applied between the coordinator's read and its write. That remains possible only while the nodes
//! disagree on the first healthy owner (`tests/sim/touches.rs`).

use crate::dynamo::coordinator::object_route::ObjectRoute;
use crate::dynamo::coordinator::operation::{CoordinatedWrite, QuorumWrite};
use crate::dynamo::coordinator::replies::may_succeed_elsewhere;
use crate::dynamo::coordinator::state::Coordinator;
use crate::dynamo::peers::{Rank, Silence};
use crate::kv::{Error, ErrorCode};
use crate::platform::env::Bug;
use crate::protocol::causality::ExpiryChange;

/// Returns whether a write depends on that order. A counter, set or map merges concurrent expiries instead, and a weak
/// level asks not to depend on another node.
pub(super) fn is_needed(located: &ObjectRoute, write: &QuorumWrite) -> bool {
    write.expiry != ExpiryChange::Replace && write.confirms_version() && located.kind().data_type().is_none()
}

/// Has the first healthy owner coordinate a write. Returns `None` if that is this node, or if it refuses.
pub(super) async fn forward(
    coordinator: &Coordinator,
    located: &ObjectRoute,
    write: &QuorumWrite,
) -> Option<Result<CoordinatedWrite, Error>> {
    if coordinator.inner.env.buggify.injects(Bug::TouchSkipsFirstOwner) {
        return None;
    }

    let peers = &coordinator.inner.peers;
    let up = peers.up();
    let mut owners: Vec<_> = located
        .stores()
        .filter(|owner| located.level_means_same_on(write.w, *owner) && located.route.reads_from(*owner))
        .filter(|owner| up.rank(*owner) == Rank::Healthy)
        .filter(|owner| up.can_coordinate_writes(*owner) && up.accepts_writes(*owner, true))
        .collect();

    Silence(peers).prefer_responsive(&mut owners, coordinator.time_left(write.deadline())).await;
    let first = *owners.first().filter(|first| **first != coordinator.inner.me)?;

    let untried = Error::refused(ErrorCode::QuorumUnavailable, "the key's first owner was not reached in time");
    let wrote = coordinator.forward_write_to(located, write, vec![first], untried).await;
    if wrote.as_ref().is_err_and(may_succeed_elsewhere) { None } else { Some(wrote) }
}
