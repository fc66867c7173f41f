//! Read-only views of the cluster, for the admin API and the web console.
//!
//! `placement` and `members` describe what this node already knows. `replicas` and `reports` query the other members.

mod members;
mod placement;
mod replicas;
mod reports;

use std::sync::Arc;

pub(crate) use reports::build_report;

use crate::dynamo::cluster::{Gossiper, LayoutManager, NodeContext};
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::Replica;
use crate::features::cache::Cache;
use crate::platform::env::Env;

/// The source of one node's views of the cluster.
pub(crate) struct Inspector {
    env: Env,
    replica: Replica,
    peers: Peers,
    layout_manager: LayoutManager,
    gossiper: Gossiper,
    cache: Arc<Cache>,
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
