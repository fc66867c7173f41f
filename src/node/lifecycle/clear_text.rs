//! Makes a node refuse clear text from its peers once all members can encrypt, by the rules of [`all_can_encrypt`].

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::housekeeping::HOUSEKEEPING_INTERVAL;
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::Replica;
use crate::node::NodeOptions;
use crate::node::state::NodeState;
use crate::platform::security::TlsMode;
use crate::platform::storage::{Keyspace, StorageError, meta_keys};
use crate::protocol::membership::all_can_encrypt;
use crate::protocol::ring::{Member, Release};

/// Applies the conclusion of the previous run. Call it before the node accepts connections.
pub(super) fn restore(replica: &Replica, peers: &Peers, options: &NodeOptions) -> Result<(), StorageError> {
    apply(peers, options, is_stored(replica)?);
    Ok(())
}

/// Follows the members' releases and `node.tls.mode`.
pub(super) async fn maintain(node: Arc<NodeState>) {
    let mut stored = is_stored(&node.replica).unwrap_or(false);
    let mut all_can = stored;
    loop {
        node.env.clock.sleep(HOUSEKEEPING_INTERVAL).await;
        if let Some(layout) = node.layout_manager.newest() {
            let gossip = node.gossiper.snapshot();
            let can_encrypt = |member: &Member| Some(gossip.release_of(member.node)? >= Release::ENCRYPTION);
            let others = layout.members().iter().filter(|member| member.store != node.store());
            all_can = all_can_encrypt(all_can, others.map(can_encrypt));
        }
        apply(&node.peers, &node.options.load(), all_can);

        if all_can && !stored {
            let run = node.replica.identity().boot().to_be_bytes().to_vec();
            let entry = (Bytes::from_static(meta_keys::ENCRYPTION_RUN), run.into());
            stored = node.replica.persist_meta(vec![entry]).await.is_ok();
        }
    }
}

fn is_stored(replica: &Replica) -> Result<bool, StorageError> {
    let run = replica.storage().get(Keyspace::Meta, meta_keys::ENCRYPTION_RUN)?;
    Ok(run.is_some_and(|run| run[..] == replica.identity().boot().to_be_bytes()))
}

fn apply(peers: &Peers, options: &NodeOptions, all_can_encrypt: bool) {
    let refuses = all_can_encrypt && options.tls.mode == TlsMode::Required;
    peers.handshakes().refuses_clear_text.store(refuses, Ordering::Release);
}
