//! The handles that a node's workers and services share.

use std::sync::Arc;

use super::LayoutManager;
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::Replica;
use crate::platform::env::Env;
use crate::platform::metrics::Metrics;

/// The parts of a node on which its background workers and services are built. Clones share state.
#[derive(Clone)]
pub(crate) struct NodeContext {
    pub(crate) env: Env,
    pub(crate) replica: Replica,
    pub(crate) peers: Peers,
    pub(crate) layout_manager: LayoutManager,
    pub(crate) metrics: Arc<Metrics>,
}

impl NodeContext {
    /// Returns the context of the node that `layout_manager` belongs to.
    pub(crate) fn of(layout_manager: &LayoutManager) -> Self {
        let inner = &layout_manager.inner;
        Self {
            env: inner.env.clone(),
            replica: inner.replica.clone(),
            peers: inner.peers.clone(),
            layout_manager: layout_manager.clone(),
            metrics: Arc::clone(&inner.metrics),
        }
    }
}
