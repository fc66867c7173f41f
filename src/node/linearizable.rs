//! Atomic requests, and the checks before a linearizable bucket is created.

use std::time::Duration;

use super::Node;
use super::kv::with_trace_id;
use crate::atomic::{Action, Operation, Register};
use crate::coordinator::{AtomicPlan, AtomicResult};
use crate::kv::admin::{BucketSpec, BucketValues};
use crate::kv::atomic::not_atomic_error;
use crate::kv::{Error, ErrorCode, ReadAnswer, ReadOptions, WriteAnswer, WriteRequest};
use crate::quorum::Level;
use crate::ring::{BucketKind, Layout};
use crate::types::{Bucket, ObjectId};

/// The first release that has linearizable buckets, as major and minor version.
const FIRST_RELEASE: (u64, u64) = (0, 3);
const RETRY_DELAY: Duration = Duration::from_millis(100);

impl Node {
    pub(super) fn kind_of(&self, bucket: &Bucket) -> Option<BucketKind> {
        Some(self.inner.layout_manager.borrow_snapshot().as_ref()?.newest().settings(bucket).kind())
    }

    pub(super) async fn apply_atomically(&self, id: &ObjectId, plan: AtomicPlan) -> Result<AtomicResult, Error> {
        self.ensure_serving()?;
        if self.kind_of(&id.bucket) == Some(BucketKind::Linearizable) {
            return self.inner.coordinator.apply(id, plan).await;
        }
        let cache = self.inner.cache.bucket(&id.bucket).ok_or_else(|| not_atomic_error(id))?;
        Box::pin(self.apply_cached(&cache, id, plan)).await
    }

    pub(super) async fn read_linearizable(&self, id: &ObjectId, options: &ReadOptions) -> Result<ReadAnswer, Error> {
        self.ensure_serving()?;
        reject_sloppy(options.sloppy, &id.bucket)?;
        let is_weak = self.inner.coordinator.is_below_majority(id, options.r)?;
        if is_weak && options.floor.is_none() {
            let found = self.inner.coordinator.get(id, options, None).await?;
            let mut state = found.object.as_deref().map(Register::to_read).unwrap_or_default();
            state.entry.take_if(|entry| entry.is_expired(self.corrected_wall_time()));
            let answer = state.into_read().into_read_answer(found.counted, with_trace_id(options.trace, found.explain));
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
        let AtomicResult { applied, counted, explain } = self.inner.coordinator.apply(id, plan).await?;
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
            operation: request.to_operation(&self.rules_of(&id.bucket))?,
            level: options.w,
            durable: options.durable,
            timeout: options.timeout,
            explain: options.explain,
            trace: options.trace.map(|trace| trace.id),
        };
        let AtomicResult { applied, counted, explain } = self.apply_atomically(id, plan).await?;
        if applied.replayed {
            self.inner.metrics.quorum.replays.inc();
        }
        let explain = with_trace_id(options.trace, explain);
        request.into_answer(applied, counted, explain, self.inner.env.clock.wall())
    }

    /// Checks that `bucket` may become linearizable, if `spec` asks for that.
    pub(super) async fn check_linearizable_spec(
        &self,
        bucket: &Bucket,
        spec: &BucketSpec,
        layout: &Layout,
        timeout: Duration,
    ) -> Result<(), Error> {
        let current = layout.settings(bucket);
        if current.is_configured() || spec.kind(current)? != BucketKind::Linearizable {
            return Ok(());
        }
        if let Some(cache) = self.inner.cache.cache_of(bucket) {
            let detail = format!("{bucket} cannot become linearizable, because it is the backing bucket of {cache}");
            return Err(Error::refused(ErrorCode::BadParameter, detail));
        }
        let has_data =
            format!("{bucket} has stored data, and only an empty bucket can become linearizable; purge it first");
        let clock = &self.inner.env.clock;
        let deadline = clock.now() + timeout / 2;
        loop {
            let checked = match self.check_members_support_linearizable(layout) {
                Ok(()) => self.check_no_stored_data(bucket, &has_data, timeout / 2).await,
                unsupported => unsupported,
            };
            match checked {
                // A concurrent request created the bucket. The precondition decides whether this one may change it.
                Err(_) if self.newest_layout()?.settings(bucket).is_configured() => return Ok(()),
                // A node that has just started has not heard from its peers yet.
                Err(error) if error.code == ErrorCode::QuorumUnavailable && clock.now() < deadline => {
                    clock.sleep(RETRY_DELAY).await;
                }
                result => return result,
            }
        }
    }

    /// Checks the release that each member last gossiped. An older node cannot decode a layout with such a bucket.
    pub(super) fn check_members_support_linearizable(&self, layout: &Layout) -> Result<(), Error> {
        let (gossip, me) = (self.gossip_state(), self.inner.replica.identity().store());
        for member in layout.members().iter().filter(|member| member.store != me) {
            let name = &member.name;
            let Some(release) = gossip.of(member.node).and_then(|metadata| metadata.software.as_deref()) else {
                let detail = format!("cannot check that {name} supports linearizable buckets; retry when it is up");
                return Err(Error::refused(ErrorCode::QuorumUnavailable, detail));
            };
            let mut numbers = release.split('.').map(|number| number.parse().unwrap_or(0));
            if (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)) < FIRST_RELEASE {
                let detail = format!("{name} runs a release without linearizable buckets; upgrade every member first");
                return Err(Error::refused(ErrorCode::LayoutRefused, detail));
            }
        }
        Ok(())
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
