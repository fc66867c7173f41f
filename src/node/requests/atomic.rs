//! Atomic requests on one key.

use std::sync::Arc;
use std::time::Duration;

use super::cache::check_cached_operation;
use super::elements;
use super::fleet_gate::StoreAccess;
use super::growth::check_replacement;
use super::observation::{Metric, Observation};
use super::store::with_trace_id;
use super::write::Attempt;
use crate::datatypes::atomic::{Action, Applied, Operation, Register, Version};
use crate::dynamo::coordinator::QuorumRead;
use crate::features::atomic::{AtomicPlan, AtomicResult};
use crate::features::cache::CacheBucket;
use crate::features::transactions::Registers;
use crate::kv::atomic::not_atomic_error;
use crate::kv::cache::OnMiss;
use crate::kv::{
    Error, FloorToken, InternalCause, Lifetime, Outcome, ReadAnswer, ReadOptions, WriteAnswer, WriteRequest,
};
use crate::node::buckets::catalog::Catalog;
use crate::node::buckets::locks::LockSupport;
use crate::node::state::NodeState;
use crate::platform::request::RequestContext;
use crate::protocol::causality::ExpiryChange;
use crate::protocol::quorum::Level;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{Bucket, ObjectId, TimeLimit};

/// The service for linearizable buckets, and for atomic operations in caches.
pub(crate) struct AtomicRequests {
    pub(super) node: Arc<NodeState>,
    pub(super) catalog: Catalog,
    pub(crate) locks: LockSupport,
}

impl AtomicRequests {
    /// Checks the bucket itself, because the Redis listener and the features call it without having resolved that.
    pub(crate) async fn apply(&self, id: &ObjectId, plan: AtomicPlan) -> Result<AtomicResult, Error> {
        self.node.ensure_serving()?;
        if self.catalog.kind_of(&id.bucket) != Some(BucketKind::Linearizable) {
            let cache = self.node.cache.bucket(&id.bucket).ok_or_else(|| not_atomic_error(id))?;
            check_cached_operation(&self.node, &cache, id, &plan)?;
        }

        let registers = Registers::new(&self.node.transactor, id.bucket.clone(), plan.timeout);
        let access = StoreAccess::at_majority(plan.operation.is_read(), plan.durable);
        let admitted = access.admit_key(&self.node, id)?;

        let result = registers.with(plan.durable, plan.trace).apply(id, plan).await?;
        admitted.confirm()?;
        Ok(result)
    }

    /// Applies an operation that is a part of the current request.
    pub(super) async fn apply_at_quorum(
        &self,
        id: &ObjectId,
        operation: Operation,
        timeout: Duration,
    ) -> Result<Applied, Error> {
        self.node.wait_while_paused().await;
        let mut observation = Observation::of_operation(&self.node, Metric::at_quorum(operation.is_read()));
        let trace = RequestContext::current_trace();
        let level = self.node.cache.write_level(&id.bucket);
        let plan = AtomicPlan { operation, level, durable: 0, timeout, explain: false, trace };
        let mut result = self.apply(id, plan).await.map(|result| result.applied);
        observation.end(&mut result, false);
        result
    }

    pub(crate) async fn read(
        &self,
        id: &ObjectId,
        options: &ReadOptions,
        time: TimeLimit,
    ) -> Result<ReadAnswer, Error> {
        let left = || self.node.env.time_left(time);
        self.node.ensure_serving()?;
        reject_sloppy(options.sloppy, &id.bucket)?;
        let is_weak = self.node.proposer.is_below_majority(id, options.r)?;

        // Only a read of one replica asks for a stale value. Any other level that is no majority is raised to one.
        if is_weak && options.r.is_one() && options.floor.is_none() {
            let admitted = StoreAccess::read(options).admit_key(&self.node, id)?;
            let found = self.node.coordinator.admit_read(id, &QuorumRead::with_options(options, time), None).await?;
            admitted.confirm()?;

            let mut state = found.object.as_deref().map(Register::to_read).unwrap_or_default();
            let now = self.node.peers.clock().time_to_read(found.object.as_deref(), time.deadline).await?;
            state.entry.take_if(|entry| entry.is_expired(now));
            let read = elements::assemble(self, id, state.into_read(), left()).await?;
            let answer = read.into_read_answer(found.counted, with_trace_id(options.trace, found.explain));
            return Ok(answer.without_version());
        }

        let plan = AtomicPlan {
            operation: Operation::new(Action::Read),
            level: if is_weak { Level::Quorum } else { options.r },
            durable: 0,
            timeout: left(),
            explain: options.explain,
            trace: options.trace.map(|trace| trace.id),
        };

        let AtomicResult { applied, counted, explain, .. } = self.apply(id, plan).await?;
        let applied = elements::assemble(self, id, applied, left()).await?;
        let explain = with_trace_id(options.trace, explain);
        if options.on_miss != OnMiss::Lease && !options.floor.as_ref().is_some_and(FloorToken::is_before_load) {
            return Ok(applied.into_read_answer(counted, explain));
        }

        // A key without a record has no version that a later write and delete would change permanently.
        let mut gc_epoch = 0;
        if applied.version == Version::default() {
            gc_epoch = Box::pin(self.apply_at_quorum(id, Operation::peek(), left())).await?.gc_epoch;
        }
        Ok(Applied { gc_epoch, ..applied }.into_load_answer(counted, explain))
    }

    /// Writes to a `cache`, or else to a linearizable bucket.
    pub(super) async fn write(
        &self,
        cache: Option<&CacheBucket>,
        request: WriteRequest,
        Attempt { time, first: first_attempt, mut rules }: Attempt,
    ) -> Result<WriteAnswer, Error> {
        self.node.ensure_serving()?;
        check_replacement(self, &request, time).await?;

        let id = &request.id;
        let options = &request.options;
        let is_linearizable = cache.is_none();
        if is_linearizable {
            reject_sloppy(options.sloppy || options.w == Level::Any, &id.bucket)?;
        } else if request.expiry_change() != ExpiryChange::Replace && options.ttl == Lifetime::Forever {
            let detail = format!("every value in cache bucket {} expires; use a ttl other than never", id.bucket);
            return Err(Error::bad_parameter(detail));
        }

        if !request.ignores_limits {
            self.catalog.check_indexable(&id.bucket, request.value.as_ref())?;
        }

        if request.inherits_expiry {
            // A cache has a TTL even if its settings name none.
            rules.ttl = rules.ttl.or(cache.map(|cache| cache.ttl));
        }
        let operation = request.to_operation(&rules, self.node.estimated_time())?;
        let plan = AtomicPlan {
            operation: Operation { first_attempt, ..operation },
            level: options.w,
            durable: options.durable,
            timeout: self.node.env.time_left(time),
            explain: options.explain,
            trace: options.trace.map(|trace| trace.id),
        };

        let AtomicResult { mut applied, counted, explain, .. } = self.apply(id, plan).await?;
        if applied.replayed {
            self.node.metrics.quorum.replays.inc();
        }
        if request.needs_read_after(&applied) {
            applied = Applied { replayed: applied.replayed, ..Box::pin(self.read_touched(id, time)).await? };
        }

        // A cache remembers only the writes that have changed the key, and only until it evicts the key.
        let is_recorded = is_linearizable && options.idempotency_key.is_some() && applied.is_recorded_rejection();
        let internal_cause = is_recorded.then_some(InternalCause::RecordedRejection);
        let explain = with_trace_id(options.trace, explain);
        let answer = request.into_answer(applied, counted, explain, self.node.estimated_time());
        answer.map_err(|error| Error { internal_cause, ..error })
    }

    /// Reads a key after its touch. The result can be that of a later write.
    async fn read_touched(&self, id: &ObjectId, time: TimeLimit) -> Result<Applied, Error> {
        let left = || self.node.env.time_left(time);
        let read = async {
            let found = self.apply_at_quorum(id, Operation::new(Action::Read), left()).await?;
            elements::assemble(self, id, found, left()).await
        };
        read.await.map_err(|error| {
            let detail = format!("the expiry was changed, but the value could not be read: {}", error.detail);
            Error { outcome: Outcome::Unknown, detail, ..error }
        })
    }
}

fn reject_sloppy(sloppy: bool, bucket: &Bucket) -> Result<(), Error> {
    if sloppy {
        let detail = format!(
            "bucket {bucket} is linearizable, so fallbacks cannot stand in for its replicas; omit sloppy and w"
        );
        return Err(Error::bad_parameter(detail));
    }
    Ok(())
}
