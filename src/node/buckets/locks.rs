//! The layout change that lets a bucket hold the locks of transactions.

use std::sync::Arc;

use super::changes::{BucketChanges, bucket_error};
use crate::dynamo::cluster::EarlierTwin;
use crate::features::cache::Source;
use crate::features::transactions::TransactionHost;
use crate::kv::transaction::not_linearizable_error;
use crate::kv::{Error, ErrorCode};
use crate::node::state::NodeState;
use crate::platform::env::BoxFuture;
use crate::protocol::ring::transactions::enable;
use crate::protocol::ring::{BucketKind, Layout};
use crate::protocol::types::{Bucket, Mono};

/// The service that marks a bucket before its first transaction.
pub(crate) struct LockSupport {
    node: Arc<NodeState>,
    changes: Arc<BucketChanges>,
    /// Serializes the layout changes.
    marking_bucket: tokio::sync::Mutex<()>,
}

impl LockSupport {
    pub(crate) fn new(node: &Arc<NodeState>, changes: &Arc<BucketChanges>) -> Self {
        Self { node: Arc::clone(node), changes: Arc::clone(changes), marking_bucket: tokio::sync::Mutex::default() }
    }
}

impl TransactionHost for LockSupport {
    fn allow_locks<'a>(&'a self, bucket: &'a Bucket, deadline: Mono) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let mark = |newest: &Layout| enable(newest, bucket).map_err(|error| bucket_error(&error));
            if mark(&self.node.newest_layout()?)?.is_none() {
                return Ok(());
            }

            let change = async {
                // Concurrent proposals from one node would only preempt each other.
                let _one_at_a_time = self.marking_bucket.lock().await;
                self.changes.propose_bucket_change(deadline, EarlierTwin::Wins, None, mark).await.map(drop)
            };

            // A round of the proposal can outlast the deadline.
            let env = &self.node.env;
            env.timeout(deadline.since(env.clock.now()), change).await.unwrap_or_else(|_| {
                let detail = "a bucket's first transaction changes the layout, which needs a majority of the members and \
                              has not finished in time; retry with a longer timeout";
                Err(Error::refused(ErrorCode::WriteTimeout, detail))
            })
        })
    }
}

/// Checks that the bucket has atomic operations.
pub(crate) fn check_available(node: &NodeState, bucket: &Bucket) -> Result<(), Error> {
    let layout = node.newest_layout()?;
    let is_plain_cache = || node.cache.bucket(bucket).is_some_and(|cache| cache.source == Source::Callers);
    if layout.settings(bucket).kind() != BucketKind::Linearizable && !is_plain_cache() {
        return Err(not_linearizable_error(bucket));
    }
    Ok(())
}
