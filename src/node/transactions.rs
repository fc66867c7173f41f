//! The checks before a transaction, and the layout change that lets a bucket hold locks.

use std::time::Duration;

use super::Node;
use super::buckets::bucket_error;
use crate::features::cache::Source;
use crate::features::transactions::{self, Registers, Timing, TransactionHost};
use crate::kv::atomic::{Body, Output};
use crate::kv::transaction::{TransactionPlan, not_linearizable_error};
use crate::kv::{Error, ErrorReason, TransactionAnswer, TransactionRequest};
use crate::platform::env::{BoxFuture, Bug};
use crate::protocol::ring::transactions::enable;
use crate::protocol::ring::{BucketKind, Layout};
use crate::protocol::types::{Bucket, Mono, Trace};

/// The first release that has transactions, as major and minor version.
const FIRST_RELEASE: (u64, u64) = (0, 4);

#[derive(Clone, Copy)]
pub(super) struct TransactionOptions {
    pub(super) timeout: Duration,
    pub(super) timing: Timing,
    /// Number of replicas that must flush each step.
    pub(super) durable: u32,
    pub(super) trace: Option<Trace>,
}

/// Checks that the bucket has atomic operations, and that no member would ignore its locks.
pub(super) fn check_available(node: &Node, bucket: &Bucket) -> Result<(), Error> {
    let layout = node.newest_layout()?;
    let is_plain_cache = || node.inner.cache.bucket(bucket).is_some_and(|cache| cache.source == Source::Callers);
    if layout.settings(bucket).kind() != BucketKind::Linearizable && !is_plain_cache() {
        return Err(not_linearizable_error(bucket));
    }
    if layout.settings(bucket).has_transactions() { Ok(()) } else { check_members(node, &layout) }
}

fn check_members(node: &Node, layout: &Layout) -> Result<(), Error> {
    // An older node cannot have such a layout.
    if layout.buckets_with_transactions().next().is_some() {
        return Ok(());
    }
    let checked = node.check_members_support("transactions", FIRST_RELEASE, layout);
    checked.map_err(|error| error.with_reason(ErrorReason::TransactionsUnavailable))
}

pub(super) async fn run(
    node: &Node,
    bucket: &Bucket,
    body: &dyn Body,
    options: TransactionOptions,
) -> Result<Output, Error> {
    node.ensure_serving()?;
    check_available(node, bucket)?;
    let registers = Registers::new(&node.inner.transactor, bucket.clone(), options.timeout).with_timing(options.timing);
    transactions::run(&registers.with(options.durable, options.trace.map(|trace| trace.id)), node, body).await
}

pub(super) async fn transact(node: &Node, request: TransactionRequest) -> Result<TransactionAnswer, Error> {
    node.ensure_serving()?;
    let bucket = &request.bucket;
    if node.kind_of(bucket) != Some(BucketKind::Linearizable) {
        return Err(not_linearizable_error(bucket));
    }
    let mut plan =
        TransactionPlan::new(&request, &node.rules_of(bucket), node.inner.config.cluster.idempotency_window)?;
    if node.inner.env.buggify.injects(Bug::IgnoreReceipt) {
        plan = plan.without_receipt();
    }
    let options = TransactionOptions {
        timeout: request.timeout,
        timing: Timing::Fixed,
        durable: request.durable,
        trace: request.trace,
    };
    plan.answer(super::kv::timed_transaction(node, bucket, &plan, options).await?)
}

impl TransactionHost for Node {
    fn allow_locks<'a>(&'a self, bucket: &'a Bucket, deadline: Mono) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let mark = |newest: &Layout| match enable(newest, bucket).map_err(|error| bucket_error(&error))? {
                Some(next) => check_members(self, newest).map(|()| Some(next)),
                None => Ok(None),
            };
            if mark(&self.newest_layout()?)?.is_none() {
                return Ok(());
            }
            // Concurrent proposals from one node would only preempt each other.
            let _one_at_a_time = self.inner.marking_bucket.lock().await;
            self.propose_bucket_change(deadline, mark).await.map(drop)
        })
    }
}
