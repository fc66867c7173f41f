//! The state that a node's change feed requests share, and what they need from the node.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, watch};

use super::logs::MemberLogs;
use crate::datatypes::atomic::Applied;
use crate::dynamo::cluster::{LayoutManager, NodeContext};
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::Replica;
use crate::features::atomic::Proposer;
use crate::features::transactions::Transactor;
use crate::kv::{Error, ReadAnswer, ReadOptions};
use crate::platform::env::{BoxFuture, Env};
use crate::platform::metrics::Metrics;
use crate::protocol::types::ObjectId;

/// Maximum pages that a node builds at once.
pub(super) const MAX_PAGES: usize = 32;

/// The node that serves a request for changes.
pub(crate) trait FeedHost: Sync {
    /// Fails with `not_serving` if the node is not accepting requests.
    fn check_serving(&self) -> Result<(), Error>;

    /// Reads a key of a bucket that is not linearizable, without counting it as a client's read.
    fn read_key<'a>(&'a self, id: &'a ObjectId, options: &'a ReadOptions) -> BoxFuture<'a, Result<ReadAnswer, Error>>;

    /// Converts the result of a linearizable read to what a client sees.
    fn assemble<'a>(
        &'a self,
        id: &'a ObjectId,
        read: Applied,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Applied, Error>>;
}

/// The change feeds of one node.
pub(crate) struct Feeds {
    pub(super) env: Env,
    pub(super) replica: Replica,
    pub(super) peers: Peers,
    pub(super) layout_manager: LayoutManager,
    pub(super) proposer: Proposer,
    pub(super) transactor: Arc<Transactor>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) max_clock_drift: Duration,
    pub(super) logs: MemberLogs,
    pub(super) pages: Semaphore,
    pub(super) interrupted: watch::Sender<()>,
}

impl Feeds {
    /// Creates the feeds, and serves this node's logs to the other members.
    pub(crate) fn start(
        context: &NodeContext,
        proposer: &Proposer,
        transactor: &Arc<Transactor>,
        max_clock_drift: Duration,
    ) -> Self {
        let NodeContext { env, replica, peers, layout_manager, metrics } = context;
        Self {
            env: env.clone(),
            replica: replica.clone(),
            peers: peers.clone(),
            layout_manager: layout_manager.clone(),
            proposer: proposer.clone(),
            transactor: Arc::clone(transactor),
            metrics: Arc::clone(metrics),
            max_clock_drift,
            logs: MemberLogs::start(context),
            pages: Semaphore::new(MAX_PAGES),
            interrupted: watch::Sender::default(),
        }
    }

    /// Makes the waiting requests check whether the node still serves.
    pub(crate) fn interrupt(&self) {
        self.interrupted.send_replace(());
    }
}
