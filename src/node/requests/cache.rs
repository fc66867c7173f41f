//! Requests to cache buckets, and the cache's access to this node's store.

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::fleet_gate::StoreAccess;
use super::observation::{Metric, Observation};
use super::store::{StoreRequests, Via};
use super::write::Attempt;
use crate::datatypes::atomic::Expiry;
use crate::dynamo::replica::Change;
use crate::features::atomic::AtomicPlan;
use crate::features::cache::{CacheBucket, CacheHost, Source};
use crate::kv::admin::BucketRules;
use crate::kv::cache::{CacheOutcome, CacheStatus};
use crate::kv::context_read::{implies, readable, without_waiting_for_repair};
use crate::kv::{
    Error, FloorToken, Lifetime, Outcome, ReadAnswer, ReadOptions, WriteAnswer, WriteOptions, WriteRequest,
    check_write, open_context, open_floor, views_without_overwritten,
};
use crate::node::buckets::catalog::Catalog;
use crate::node::state::NodeState;
use crate::platform::env::{BoxFuture, Bug};
use crate::protocol::causality::BlindWrites;
use crate::protocol::quorum::Level;
use crate::protocol::types::{Bucket, Key, ObjectId, TimeLimit, Wall};

/// The service for cache buckets and the store buckets behind them.
pub(super) struct CacheRequests {
    node: Arc<NodeState>,
    catalog: Catalog,
    store: Arc<StoreRequests>,
}

impl CacheRequests {
    pub(super) fn new(node: &Arc<NodeState>, catalog: &Catalog, store: &Arc<StoreRequests>) -> Self {
        Self { node: Arc::clone(node), catalog: catalog.clone(), store: Arc::clone(store) }
    }

    /// Lets the cache load from its backing buckets.
    pub(super) fn serve(self: &Arc<Self>) {
        self.node.cache.serve(&self.node.replica, WeakHost(Arc::downgrade(self)));
    }

    /// Answers a read from this node's own fresh entry, if the read's level allows that.
    pub(super) fn local_answer(
        &self,
        bucket: &CacheBucket,
        id: &ObjectId,
        options: &ReadOptions,
    ) -> Option<ReadAnswer> {
        if !options.r.is_one() || !serves_local_hits(&self.node) {
            return None;
        }
        self.node.cache.local_answer(bucket, &id.key, options.floor.as_ref())
    }

    /// Answers a read from this node's entry, or else from the key's owners, or else from the backing bucket.
    pub(super) async fn read(
        &self,
        bucket: Arc<CacheBucket>,
        id: ObjectId,
        options: ReadOptions,
    ) -> Result<ReadAnswer, Error> {
        if let Some(hit) = self.local_answer(&bucket, &id, &options) {
            return Ok(hit);
        }

        // Boxed, so that a hit does not pay for the state of a miss.
        Box::pin(async {
            self.node.wait_while_paused().await;
            let time = self.node.env.time_limit(options.timeout);
            ensure_cache_serving(&self.node, &bucket, &id.bucket)?;
            if let Some(answer) = self.node.cache.read(&bucket, &id.key, &options).await? {
                return Ok(answer);
            }

            let answer = self.read_backing(&bucket, &id, options, time).await?;
            Ok(ReadAnswer { cache: Some(CacheStatus::new(CacheOutcome::Loaded)), ..answer })
        })
        .await
    }

    async fn read_stored(&self, id: &ObjectId, options: ReadOptions, time: TimeLimit) -> Result<ReadAnswer, Error> {
        let time = self.node.extend_by_pause(time).await;
        let mut observation = Observation::of_operation(&self.node, Metric::Read(options.r));
        let mut result = Box::pin(self.store.read_and_sign(id, &options, time, views_without_overwritten)).await;
        observation.end(&mut result, options.explain);
        result
    }

    /// Reads the store for a load, at the cache's `r`, or for a read that asks for more than one replica, at its level.
    async fn read_backing(
        &self,
        bucket: &CacheBucket,
        id: &ObjectId,
        options: ReadOptions,
        time: TimeLimit,
    ) -> Result<ReadAnswer, Error> {
        let r = if options.r.is_one() { self.catalog.rules_of(&id.bucket).r } else { options.r };
        let (stored, r) = self.backing_request(bucket, id, r)?;
        self.read_stored(&stored, ReadOptions { r, ..options }, time).await
    }

    /// Returns the stored object behind `id`, and `level` widened to all regions if this one has no replica of it.
    fn backing_request(&self, bucket: &CacheBucket, id: &ObjectId, level: Level) -> Result<(ObjectId, Level), Error> {
        let layout = bucket.layout();
        let Some(backing) = bucket.backing().filter(|backing| layout.settings(backing).kind().can_back_cache()) else {
            let detail = format!("cache bucket {} is no longer backed by a store bucket; create it again", id.bucket);
            return Err(Error::bad_parameter(detail));
        };

        let level = match (level, layout.settings(backing).n_in(&bucket.region)) {
            (Level::LocalOne, 0) => Level::One,
            (Level::LocalQuorum, 0) => Level::Quorum,
            _ => level,
        };
        Ok((ObjectId::new(backing.clone(), id.key.clone()), level))
    }

    /// Writes to a cache bucket.
    pub(super) async fn write(
        &self,
        bucket: &Arc<CacheBucket>,
        request: WriteRequest,
        attempt: Attempt,
    ) -> Result<WriteAnswer, Error> {
        ensure_cache_serving(&self.node, bucket, &request.id.bucket)?;
        if request.patch.is_none() {
            check_write(request.value.as_ref(), &request.options, attempt.rules.max_value)?;
        }
        if bucket.backing().is_some() {
            return self.write_through(bucket, request, attempt).await;
        }

        // An entry has only a TTL, so a fixed expiry becomes the time until then.
        let now = self.node.estimated_time();
        let inherited = request.inherited_expiry(Some(bucket.ttl), now);
        let WriteRequest { ref id, value, expires_at, options, .. } = request;
        reject_durable(options.durable, &id.bucket)?;
        let remaining = |at: Wall| Duration::from_millis(at.0.saturating_sub(now.0).max(1));
        let fixed = expires_at.filter(|_| !matches!(inherited, Some(Expiry::After(_))));
        let ttl = fixed.map(remaining).map_or(options.ttl, Lifetime::For);

        let admitted = StoreAccess::write(&options).admit_key(&self.node, id)?;
        let options = WriteOptions { ttl, timeout: self.node.env.time_left(attempt.time), ..options };
        let answer = self.node.cache.write(bucket, &id.key, value, &options, attempt.first).await?;
        admitted.confirm()?;
        Ok(answer)
    }

    /// Writes to the store bucket behind a cache.
    async fn write_through(
        &self,
        bucket: &CacheBucket,
        request: WriteRequest,
        attempt: Attempt,
    ) -> Result<WriteAnswer, Error> {
        let is_delete = request.is_delete();
        let WriteRequest { ref id, expires_at, options, inherits_expiry, .. } = request;
        let (stored, w) = self.backing_request(bucket, id, options.w)?;

        // A write to a cache replaces the value.
        let mut rules = self.catalog.rules_of(&stored.bucket);
        if rules.blind_writes == BlindWrites::Sibling {
            rules.blind_writes = BlindWrites::Overwrite;
        }
        let mut options = WriteOptions { w, ..options };
        if options.context.is_none() && !self.node.env.buggify.injects(Bug::WriteThroughSkipsRead) {
            if is_delete {
                options.floor = Box::pin(self.floor_of_a_load(bucket, id, &options, attempt)).await?;
            }
            options.floor = self.stored_floor(&stored, &options, attempt.time).await?;
        }

        // The client has read the expiry of a cached copy, which is only a lower bound. So the coordinator must have the
        // stored value. A client of release 0.8.0 reports no expiry, which must not cancel the store's TTL.
        let inherits_expiry = inherits_expiry && (expires_at.is_some() || rules.ttl.is_none());
        if inherits_expiry {
            options.floor = self.floor_with_context(&stored, &options)?;
        }

        // The right to manage a cache does not lift the limits of its store.
        let write = WriteRequest { id: stored, options, inherits_expiry, ignores_limits: false, ..request };
        self.write_and_invalidate(write, Attempt { rules, ..attempt }, Some(bucket)).await
    }

    /// Returns a write's session floor, raised to its context.
    fn floor_with_context(&self, stored: &ObjectId, options: &WriteOptions) -> Result<Option<FloorToken>, Error> {
        let Some(context) = &options.context else { return Ok(options.floor.clone()) };
        let keys = self.node.ensure_serving()?;
        let (generation, read) = open_context(&keys, stored, context)?;
        let floor = FloorToken(keys.sign_both(stored, generation, &read).1);
        Ok(raised(options, floor))
    }

    /// Returns the session floor with which a delete without a context supersedes what the cache would load at its read
    /// level. If that level is unavailable, the delete fails, unless it is sloppy or has chosen another write level than the
    /// bucket's.
    async fn floor_of_a_load(
        &self,
        bucket: &CacheBucket,
        id: &ObjectId,
        options: &WriteOptions,
        Attempt { time, rules, .. }: Attempt,
    ) -> Result<Option<FloorToken>, Error> {
        let (stored, r) = self.backing_request(bucket, id, rules.r)?;
        if implies(readable(options.w), r) {
            return Ok(options.floor.clone());
        }

        let may_miss = options.sloppy || options.w != self.backing_request(bucket, id, rules.w)?.1;
        let read = without_waiting_for_repair(r, ReadOptions { trace: options.trace, ..ReadOptions::default() });
        match self.read_stored(&stored, read, time.first_half(self.node.env.clock.now())).await {
            Ok(read) => Ok(raised(options, read.floor)),
            Err(_) if may_miss => Ok(options.floor.clone()),
            Err(error) => Err(error),
        }
    }

    /// Returns the session floor with which a write without a context supersedes what a quorum read shows. A context would
    /// do the same, but would differ between attempts and so defeat the idempotency key.
    async fn stored_floor(
        &self,
        stored: &ObjectId,
        options: &WriteOptions,
        time: TimeLimit,
    ) -> Result<Option<FloorToken>, Error> {
        let is_local = matches!(options.w, Level::LocalOne | Level::LocalQuorum);
        let r = if is_local { Level::LocalQuorum } else { Level::Quorum };
        let read = ReadOptions { r, trace: options.trace, ..ReadOptions::default() };

        let needs_quorum = |quorum: Option<u32>| match options.w.number() {
            Some(w) => w >= quorum.unwrap_or(2) as usize,
            None => options.w != Level::LocalOne,
        };
        match self.read_stored(stored, read, time.first_half(self.node.env.clock.now())).await {
            Ok(read) => Ok(raised(options, read.floor)),
            Err(error) if needs_quorum(error.required) && !options.sloppy => Err(error),
            // A weaker write stays available without a quorum.
            Err(_) => Ok(options.floor.clone()),
        }
    }

    /// Writes to a store bucket that backs a cache. The client has written to it, or else `through` that cache.
    pub(super) async fn write_and_invalidate(
        &self,
        write: WriteRequest,
        attempt: Attempt,
        through: Option<&CacheBucket>,
    ) -> Result<WriteAnswer, Error> {
        let left = self.node.env.time_left(attempt.time);
        let guard = self.node.cache.guard_write(&write.id, through.map(|cache| &cache.name), write.options.w, left);
        let via = through.map_or(Via::Store, |cache| Via::Cache(cache.layout().settings(&write.id.bucket).kind()));

        let result = self.store.write_and_sign(write, attempt, via).await;
        match &result {
            Ok(answer) => guard.finish(&answer.floor).await?,
            Err(error) if error.outcome == Outcome::NotApplied => guard.disarm(),
            Err(_) => drop(guard),
        }
        result
    }
}

/// Returns a write's session floor, raised to `floor`.
fn raised(options: &WriteOptions, floor: FloorToken) -> Option<FloorToken> {
    Some(options.floor.iter().fold(floor, |floor, own| floor.and(own)))
}

/// Returns whether a node may answer from its own entries. One that drains or lacks the newest layout may miss invalidations.
pub(super) fn serves_local_hits(node: &NodeState) -> bool {
    !node.is_draining() && !node.peers.degradation().misses_layout()
}

fn reject_durable(durable: u32, bucket: &Bucket) -> Result<(), Error> {
    if durable > 0 {
        let detail = format!("cache bucket {bucket} is kept only in memory; omit durable, or use a store");
        return Err(Error::bad_parameter(detail));
    }
    Ok(())
}

pub(super) fn unknown_settings_error(cache: &Bucket) -> Error {
    let detail = format!("the settings of cache bucket {cache} have not reached this node; retry, or set them again");
    Error::not_serving(detail)
}

fn ensure_cache_serving(node: &NodeState, bucket: &CacheBucket, name: &Bucket) -> Result<(), Error> {
    node.ensure_serving()?;
    if bucket.source == Source::Unknown { Err(unknown_settings_error(name)) } else { Ok(()) }
}

pub(super) fn check_cached_operation(
    node: &NodeState,
    bucket: &CacheBucket,
    id: &ObjectId,
    plan: &AtomicPlan,
) -> Result<(), Error> {
    ensure_cache_serving(node, bucket, &id.bucket)?;
    reject_durable(plan.durable, &id.bucket)
}

/// The cache's reference to its node. It is weak because the node owns the cache.
struct WeakHost(Weak<CacheRequests>);

impl CacheHost for WeakHost {
    fn read_backing(
        &self,
        id: ObjectId,
        floor: Option<FloorToken>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        Box::pin(async move {
            let gone = || Error::not_serving("the node stopped or the cache was deleted; retry");
            let host = self.0.upgrade().ok_or_else(gone)?;
            let bucket = host.node.cache.bucket(&id.bucket).ok_or_else(gone)?;
            let sloppy = host.catalog.rules_of(&id.bucket).sloppy;
            let options = ReadOptions { r: Level::One, floor, sloppy, ..ReadOptions::default() };
            host.read_backing(&bucket, &id, options, host.node.env.time_limit(timeout)).await
        })
    }

    fn floor_of(&self, change: &Change) -> Option<FloorToken> {
        Some(FloorToken(
            self.0.upgrade()?.node.token_keys()?.sign_both(&change.id, change.generation, &change.context).1,
        ))
    }

    fn covers(&self, id: &ObjectId, have: &str, wanted: &str) -> bool {
        let Some(keys) = self.0.upgrade().and_then(|host| host.node.token_keys()) else { return false };
        let open = |floor: &str| open_floor(&keys, id, &FloorToken(floor.to_owned())).ok();
        open(have).zip(open(wanted)).is_some_and(|(have, wanted)| have.0 == wanted.0 && have.1.covers_all(&wanted.1))
    }

    fn report_change(&self, bucket: &Bucket, key: &Key) {
        if let Some(host) = self.0.upgrade() {
            host.node.watches.report(bucket, key);
        }
    }

    fn rules(&self, bucket: &Bucket) -> Option<BucketRules> {
        Some(self.0.upgrade()?.catalog.rules_of(bucket))
    }

    fn options(&self) -> crate::features::cache::CacheOptions {
        self.0.upgrade().map(|host| host.node.options.load().cache.clone()).unwrap_or_default()
    }
}
