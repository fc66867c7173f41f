//! Validates and runs transactions.

use std::time::Duration;

use super::atomic::AtomicRequests;
use super::fleet_gate::StoreAccess;
use super::growth::WithinQuota;
use super::write::first_attempt;
use crate::features::transactions::{self, Registers, Timing};
use crate::kv::atomic::{Body, Output};
use crate::kv::transaction::{TransactionPlan, not_linearizable_error};
use crate::kv::{Error, TransactionAnswer, TransactionRequest};
use crate::node::buckets::confirmation;
use crate::node::buckets::locks;
use crate::platform::env::Bug;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{Bucket, Trace};

#[derive(Clone, Copy)]
pub(super) struct TransactionOptions {
    pub(super) timeout: Duration,
    pub(super) timing: Timing,
    /// Number of replicas that must flush each step.
    pub(super) durable: u32,
    pub(super) trace: Option<Trace>,
}

pub(super) async fn run(
    atomic: &AtomicRequests,
    bucket: &Bucket,
    body: &dyn Body,
    options: TransactionOptions,
) -> Result<Output, Error> {
    atomic.node.wait_while_paused().await;
    atomic.node.ensure_serving()?;
    let admitted = StoreAccess::at_majority(body.is_read_only(), options.durable).admit(&atomic.node, bucket, None)?;
    locks::check_available(&atomic.node, bucket)?;

    let registers =
        Registers::new(&atomic.node.transactor, bucket.clone(), options.timeout).with_timing(options.timing);
    let registers = registers.with(options.durable, options.trace.map(|trace| trace.id));
    let output = transactions::run(&registers, &atomic.locks, body).await?;
    admitted.confirm()?;
    Ok(output)
}

pub(super) async fn transact(atomic: &AtomicRequests, request: TransactionRequest) -> Result<TransactionAnswer, Error> {
    atomic.node.ensure_serving()?;
    let bucket = &request.bucket;
    let time = atomic.node.env.time_limit(request.timeout);
    if let Some(wait) = confirmation::wait(&atomic.node, bucket, time) {
        wait.await?;
    }
    if atomic.catalog.kind_of(bucket) != Some(BucketKind::Linearizable) {
        return Err(not_linearizable_error(bucket));
    }
    request.check_expiries(|| atomic.node.estimated_time())?;
    for (_, operation) in &request.operations {
        atomic.catalog.check_indexable(bucket, operation.value())?;
    }

    let first_attempt = first_attempt(&atomic.node, request.retry_age, time).await;
    let mut plan = TransactionPlan::new(
        &request,
        &atomic.catalog.rules_of(bucket),
        atomic.node.config.cluster.idempotency_window,
        atomic.node.estimated_time(),
    )?
    .with_first_attempt(first_attempt);
    if atomic.node.env.buggify.injects(Bug::IgnoreReceipt) {
        plan = plan.without_receipt();
    }

    let timeout = atomic.node.env.time_left(time);
    let options = TransactionOptions { timeout, timing: Timing::Fixed, durable: request.durable, trace: request.trace };
    let body = WithinQuota::new(&atomic.node, &plan, atomic.node.usage.meter.reached_quota(bucket));
    let output = run(atomic, bucket, &body, options).await?;
    body.check()?;
    let answer = plan.answer(output);
    answer.map_err(|error| if request.retry_age.is_none() { error.for_delayed_write() } else { error })
}
