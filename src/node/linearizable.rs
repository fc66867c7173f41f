//! Atomic requests, and the defaults of linearizable buckets.

use super::kv::with_trace_id;
use super::{Node, elements};
use crate::datatypes::atomic::{Action, Operation, Register};
use crate::features::atomic::{AtomicPlan, AtomicResult};
use crate::features::transactions::Registers;
use crate::kv::admin::BucketValues;
use crate::kv::atomic::not_atomic_error;
use crate::kv::{Error, ErrorCode, ReadAnswer, ReadOptions, WriteAnswer, WriteRequest};
use crate::protocol::quorum::Level;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{Bucket, ObjectId};

impl Node {
    pub(super) fn kind_of(&self, bucket: &Bucket) -> Option<BucketKind> {
        Some(self.inner.layout_manager.borrow_snapshot().as_ref()?.newest().settings(bucket).kind())
    }

    pub(super) async fn apply_atomically(&self, id: &ObjectId, plan: AtomicPlan) -> Result<AtomicResult, Error> {
        self.ensure_serving()?;
        if self.kind_of(&id.bucket) != Some(BucketKind::Linearizable) {
            let cache = self.inner.cache.bucket(&id.bucket).ok_or_else(|| not_atomic_error(id))?;
            self.check_cached_operation(&cache, id, &plan)?;
        }
        let registers = Registers::new(&self.inner.transactor, id.bucket.clone(), plan.timeout);
        registers.with(plan.durable, plan.trace).apply(id, plan).await
    }

    pub(super) async fn read_linearizable(&self, id: &ObjectId, options: &ReadOptions) -> Result<ReadAnswer, Error> {
        self.ensure_serving()?;
        reject_sloppy(options.sloppy, &id.bucket)?;
        let is_weak = self.inner.proposer.is_below_majority(id, options.r)?;
        if is_weak && options.floor.is_none() {
            let found = self.inner.coordinator.get(id, options, None).await?;
            let mut state = found.object.as_deref().map(Register::to_read).unwrap_or_default();
            state.entry.take_if(|entry| entry.is_expired(self.inner.peers.corrected_wall_time()));
            let read = elements::assemble(self, id, state.into_read(), options.timeout).await?;
            let answer = read.into_read_answer(found.counted, with_trace_id(options.trace, found.explain));
            return Ok(answer.without_version());
        }
        let plan = AtomicPlan {
            operation: Operation::new(Action::Read),
            level: if is_weak { Level::Quorum } else { options.r },
            durable: 0,
            timeout: options.timeout,
            explain: options.explain,
            trace: options.trace.map(|trace| trace.id),
        };
        let AtomicResult { applied, counted, explain, .. } = self.apply_atomically(id, plan).await?;
        let applied = elements::assemble(self, id, applied, options.timeout).await?;
        Ok(applied.into_read_answer(counted, with_trace_id(options.trace, explain)))
    }

    pub(super) async fn write_atomically(&self, request: WriteRequest) -> Result<WriteAnswer, Error> {
        self.ensure_serving()?;
        let (id, options) = (&request.id, &request.options);
        if self.kind_of(&id.bucket) == Some(BucketKind::Linearizable) {
            reject_sloppy(options.sloppy || options.w == Level::Any, &id.bucket)?;
        } else if self.inner.cache.bucket(&id.bucket).is_none() {
            return Err(not_atomic_error(id));
        }
        let plan = AtomicPlan {
            operation: request.to_operation(&request.rules(self.rules_of(&id.bucket)))?,
            level: options.w,
            durable: options.durable,
            timeout: options.timeout,
            explain: options.explain,
            trace: options.trace.map(|trace| trace.id),
        };
        let AtomicResult { applied, counted, explain, .. } = self.apply_atomically(id, plan).await?;
        if applied.replayed {
            self.inner.metrics.quorum.replays.inc();
        }
        let explain = with_trace_id(options.trace, explain);
        request.into_answer(applied, counted, explain, self.inner.env.clock.wall())
    }
}

/// Fills in a linearizable bucket's unset levels. The cluster's defaults may be weaker than a majority.
pub(super) fn with_majority_defaults(own: BucketValues) -> BucketValues {
    BucketValues { r: own.r.or(Some(Level::Quorum)), w: own.w.or(Some(Level::Quorum)), ..own }
}

/// Rejects bucket defaults under which every write to a linearizable bucket with `replicas` replicas would fail.
pub(super) fn check_majority_defaults(values: &BucketValues, replicas: usize, regions: usize) -> Result<(), Error> {
    let is_weak = values.w.is_some_and(|w| match w {
        Level::Any => true,
        Level::LocalOne => replicas > 1,
        Level::LocalQuorum => regions > 1,
        w => w.number().is_some_and(|count| 2 * count <= replicas),
    });
    if is_weak || values.sloppy == Some(true) {
        let detail = "a linearizable bucket writes to a majority of all its replicas; leave w and sloppy unset";
        return Err(Error::refused(ErrorCode::BadParameter, detail));
    }
    Ok(())
}

fn reject_sloppy(sloppy: bool, bucket: &Bucket) -> Result<(), Error> {
    if sloppy {
        let detail = format!(
            "bucket {bucket} is linearizable, so fallbacks cannot stand in for its replicas; omit sloppy and w"
        );
        return Err(Error::refused(ErrorCode::BadParameter, detail));
    }
    Ok(())
}
