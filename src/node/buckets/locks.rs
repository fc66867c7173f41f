//! The layout change that lets a bucket hold the locks of transactions.

use std::sync::Arc;

use super::changes::{BucketChanges, bucket_error};
use super::releases::{self, check_members_support};
use crate::dynamo::cluster::EarlierTwin;
use crate::features::cache::Source;
use crate::features::transactions::TransactionHost;
use crate::kv::transaction::not_linearizable_error;
use crate::kv::{Error, ErrorReason};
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
            let mark = |newest: &Layout| match enable(newest, bucket).map_err(|error| bucket_error(&error))? {
                Some(next) => check_members(&self.node, newest).map(|()| Some(next)),
                None => Ok(None),
            };
            if mark(&self.node.newest_layout()?)?.is_none() {
                return Ok(());
            }

            // Concurrent proposals from one node would only preempt each other.
            let _one_at_a_time = self.marking_bucket.lock().await;
            self.changes.propose_bucket_change(deadline, EarlierTwin::Wins, None, mark).await.map(drop)
        })
    }
}

/// Checks that the bucket has atomic operations, and that no member would ignore its locks.
pub(crate) fn check_available(node: &NodeState, bucket: &Bucket) -> Result<(), Error> {
    let layout = node.newest_layout()?;
    let is_plain_cache = || node.cache.bucket(bucket).is_some_and(|cache| cache.source == Source::Callers);
    if layout.settings(bucket).kind() != BucketKind::Linearizable && !is_plain_cache() {
        return Err(not_linearizable_error(bucket));
    }
    if layout.settings(bucket).has_transactions() { Ok(()) } else { check_members(node, &layout) }
}

fn check_members(node: &NodeState, layout: &Layout) -> Result<(), Error> {
    // An older node cannot have such a layout.
    if layout.buckets_with_transactions().next().is_some() {
        return Ok(());
    }
    let checked = check_members_support(node, "transactions", releases::TRANSACTIONS, layout);
    checked.map_err(|error| error.with_reason(ErrorReason::TransactionsUnavailable))
}
