//! Startup of a member whose peer address has changed.

use std::sync::Arc;

use tracing::{error, warn};

use crate::dynamo::cluster::JoinState;
use crate::dynamo::peers::{CopyDetected, MoveAnnouncer};
use crate::node::state::NodeState;

/// Announces this node's address if it has moved, and continues in the background for members that are down.
/// Returns `false` if the node must not serve.
pub(super) async fn announce_address(node: &Arc<NodeState>) -> bool {
    if !announce_move(node).await {
        return false;
    }
    if let Err(error) = node.peers.claim_directory().await {
        warn!(%error, "cannot record the identity of the data directory; a move after a crash will need a resync");
    }
    true
}

async fn announce_move(node: &Arc<NodeState>) -> bool {
    let Some(mut announcer) = MoveAnnouncer::new(&node.peers, &node.config.node.seeds) else {
        return true;
    };
    if let Err(error) = announcer.resync_if_unclean().await {
        refuse_to_serve(node, error.to_string());
        return false;
    }
    if let Err(copy) = announcer.announce().await {
        refuse_as_copy(node, copy);
        return false;
    }
    let shared = Arc::clone(node);
    node.env.tasks.spawn(async move { refuse_as_copy(&shared, announcer.run().await) });
    true
}

fn refuse_as_copy(node: &NodeState, reason: CopyDetected) {
    node.replica.identity().block_as_copy();
    refuse_to_serve(node, reason.to_string());
}

fn refuse_to_serve(node: &NodeState, reason: String) {
    error!(why = reason, "this node refuses to serve requests");
    node.layout_manager.set_join_state(JoinState::Refused(reason));
}
