//! The handles from which the views are built.

use std::sync::Arc;

use crate::dynamo::cluster::{Gossiper, LayoutManager, NodeContext};
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::Replica;
use crate::features::cache::Cache;
use crate::platform::env::Env;

/// The source of one node's views of the cluster.
pub(crate) struct Inspector {
    pub(super) env: Env,
    pub(super) replica: Replica,
    pub(super) peers: Peers,
    pub(super) layout_manager: LayoutManager,
    pub(super) gossiper: Gossiper,
    pub(super) cache: Arc<Cache>,
}

impl Inspector {
    pub(crate) fn new(context: &NodeContext, gossiper: &Gossiper, cache: &Arc<Cache>) -> Self {
        Self {
            env: context.env.clone(),
            replica: context.replica.clone(),
            peers: context.peers.clone(),
            layout_manager: context.layout_manager.clone(),
            gossiper: gossiper.clone(),
            cache: Arc::clone(cache),
        }
    }
}
