//! Startup of a member whose peer address has changed.

use tracing::{error, warn};

use super::Node;
use crate::dynamo::cluster::JoinState;
use crate::dynamo::peers::{CopyDetected, MoveAnnouncer};

impl Node {
    /// Announces this node's address if it has moved, and continues in the background for members that are down.
    /// Returns `false` if the node must not serve.
    pub(super) async fn announce_address(&self) -> bool {
        if !self.announce_move().await {
            return false;
        }
        if let Err(error) = self.inner.peers.claim_directory().await {
            warn!(%error, "cannot record the identity of the data directory; a move after a crash will need a resync");
        }
        true
    }

    async fn announce_move(&self) -> bool {
        let Some(mut announcer) = MoveAnnouncer::new(&self.inner.peers, &self.inner.config.node.seeds) else {
            return true;
        };
        if let Err(error) = announcer.resync_if_unclean().await {
            self.refuse_to_serve(error.to_string());
            return false;
        }
        if let Err(copy) = announcer.announce().await {
            self.refuse_as_copy(copy);
            return false;
        }
        let this = self.clone();
        self.inner.env.tasks.spawn(async move { this.refuse_as_copy(announcer.run().await) });
        true
    }

    fn refuse_as_copy(&self, reason: CopyDetected) {
        self.inner.replica.identity().block_as_copy();
        self.refuse_to_serve(reason.to_string());
    }

    fn refuse_to_serve(&self, reason: String) {
        error!(why = reason, "this node refuses to serve requests");
        self.inner.layout_manager.set_join_state(JoinState::Refused(reason));
    }
}
