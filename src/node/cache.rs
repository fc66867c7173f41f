//! Requests to cache buckets, and the cache's access to this node's store.

use std::future::ready;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;

use super::metering::{self, metered};
use super::{Inner, Node};
use crate::dynamo::replica::Change;
use crate::features::atomic::AtomicPlan;
use crate::features::cache::{CacheBucket, CacheHost, Source};
use crate::kv::admin::BucketRules;
use crate::kv::cache::{CacheKv, CacheOutcome, CacheRead, CacheStatus, Lease, LeaseUpdate, OnMiss};
use crate::kv::keyspace::{KeyRange, Keys, Keyspace as _};
use crate::kv::usage::{Effect, Request, Target};
use crate::kv::{
    ContextToken, Error, ErrorCode, FloorToken, Lifetime, ListCursor, ListOptions, ListRange, Outcome, ReadAnswer,
    ReadOptions, Value, WriteAnswer, WriteOptions, check_write, open_floor,
};
use crate::platform::env::{BoxFuture, Env, bugs};
use crate::platform::request::RequestContext;
use crate::protocol::causality::{BlindWrites, VersionVector};
use crate::protocol::quorum::Level;
use crate::protocol::types::{Bucket, Key, ObjectId, Wall};

impl CacheKv for Node {
    fn local_hit(&self, bucket: &Bucket, key: &[u8]) -> Option<Bytes> {
        self.local_hit_if(bucket, key, |_| true)
    }

    fn read_or(&self, id: ObjectId, options: ReadOptions, on_miss: OnMiss) -> BoxFuture<'_, Result<CacheRead, Error>> {
        if let Some(hit) = metering::quick_hit(self, &id, &options) {
            return Box::pin(ready(Ok(hit)));
        }
        metered(self, metering::read(&id, &options), options.explain, move |trace| {
            let options = ReadOptions { trace, ..options };
            match self.inner.cache.bucket(&id.bucket) {
                Some(bucket) => self.read_cache(bucket, id, options, on_miss),
                None => self.read_store(id, options),
            }
        })
    }

    fn update_lease(&self, id: ObjectId, lease: Lease, update: LeaseUpdate) -> BoxFuture<'static, Result<(), Error>> {
        let node = self.clone();
        Box::pin(async move {
            let Some(bucket) = node.inner.cache.bucket(&id.bucket) else { return Ok(()) };
            if let LeaseUpdate::Fill(value, ttl) = &update {
                let options = WriteOptions { ttl: *ttl, ..WriteOptions::default() };
                check_write(Some(value), &options, node.rules_of(&id.bucket).max_value)?;
            }
            let bytes = if let LeaseUpdate::Fill(value, _) = &update { value.bytes.len() } else { 0 };
            let request = metering::on_key("update lease", Effect::Write, &id);
            let request = Request { sent: request.sent + bytes, ..request };
            let run = |_| node.inner.cache.update_lease(&bucket, &id.key, lease, update).boxed();
            // A refused fill would keep the cache from ever taking load off the origin.
            let context = RequestContext { is_admitted: true, ..RequestContext::current() };
            context.scope(metered(&node, request, false, run)).await
        })
    }

    fn cached_range(
        &self,
        bucket: Bucket,
        bounds: ListRange,
        options: ListOptions,
    ) -> BoxFuture<'_, Result<(Vec<Bytes>, Option<ListCursor>), Error>> {
        let request =
            Request { trace: options.trace, ..Request::new("cached keys", Effect::Read, &bucket, Target::Bucket) };
        let list = async move {
            let after = bounds.resume_after(&bucket, &options)?;
            self.wait_while_paused().await;
            self.ensure_serving()?;
            let Some(cache) = self.inner.cache.bucket(&bucket) else {
                let detail = format!("{bucket} is not a cache; list /v1/buckets/{bucket}/keys instead");
                return Err(Error::refused(ErrorCode::BadParameter, detail));
            };
            let range = KeyRange { after, prefix: options.prefix, limit: options.limit };
            let Keys { mut keys, mut resume_after } =
                self.inner.cache.list(&cache, &range, &bounds, options.timeout).await?;
            // Each member replies with up to a page.
            if keys.len() > range.limit {
                keys.truncate(range.limit);
                resume_after = keys.last().cloned();
            }
            let cursor = resume_after.map(|position| bounds.cursor_after(&bucket, &range.prefix, position));
            Ok((keys.into_iter().map(|position| bounds.key_at(position)).collect(), cursor))
        };
        metered(self, request, false, |_| Box::pin(list))
    }

    fn lease_env(&self) -> &Env {
        &self.inner.env
    }
}

impl Node {
    pub(super) fn serve_cache(&self) {
        self.inner.cache.serve(&self.inner.replica, WeakNode(Arc::downgrade(&self.inner)));
    }

    fn ensure_cache_serving(&self, bucket: &CacheBucket, name: &Bucket) -> Result<(), Error> {
        self.ensure_serving()?;
        if bucket.source == Source::Unknown { Err(unknown_settings_error(name)) } else { Ok(()) }
    }

    pub(super) fn check_cached_operation(
        &self,
        bucket: &CacheBucket,
        id: &ObjectId,
        plan: &AtomicPlan,
    ) -> Result<(), Error> {
        self.ensure_cache_serving(bucket, &id.bucket)?;
        reject_durable(plan.durable, &id.bucket)
    }

    pub(super) fn read_cache_locally(
        &self,
        bucket: &CacheBucket,
        id: &ObjectId,
        options: &ReadOptions,
    ) -> Option<CacheRead> {
        let is_serving =
            !self.inner.draining.load(Ordering::Acquire) && !self.inner.peers.degradation().misses_layout();
        is_serving.then(|| self.inner.cache.read_local(bucket, &id.key, options.floor.as_ref()))?
    }

    pub(super) fn read_cache(
        &self,
        bucket: Arc<CacheBucket>,
        id: ObjectId,
        options: ReadOptions,
        on_miss: OnMiss,
    ) -> BoxFuture<'_, Result<CacheRead, Error>> {
        let cache = &self.inner.cache;
        if let Some(hit) = self.read_cache_locally(&bucket, &id, &options) {
            return Box::pin(ready(Ok(hit)));
        }
        Box::pin(async move {
            self.wait_while_paused().await;
            self.ensure_cache_serving(&bucket, &id.bucket)?;
            if let Some(read) = cache.read(&bucket, &id.key, &options, on_miss).await? {
                return Ok(read);
            }
            let answer = self.read_backing(&bucket, &id, options).await?;
            let status = CacheStatus { outcome: CacheOutcome::Loaded, age: Duration::ZERO };
            Ok(CacheRead { answer, status: Some(status), lease: None })
        })
    }

    async fn read_backing(
        &self,
        bucket: &CacheBucket,
        id: &ObjectId,
        options: ReadOptions,
    ) -> Result<ReadAnswer, Error> {
        let (stored, r) = self.backing_request(bucket, id, self.rules_of(&id.bucket).r)?;
        let overwrites = self.rules_of(&stored.bucket).blind_writes != BlindWrites::Reject;
        let mut answer: ReadAnswer = self.read_store(stored.clone(), ReadOptions { r, ..options }).await?;
        if overwrites {
            self.hide_older_siblings(&stored, &mut answer);
        }
        Ok(answer)
    }

    /// Reduces the siblings of concurrent puts to the most recent, with a context that covers no other (I-CONCUR). No such
    /// context exists if two siblings have one actor, but those are never left by writes that overwrite.
    fn hide_older_siblings(&self, stored: &ObjectId, answer: &mut ReadAnswer) {
        let [latest, older @ ..] = &answer.siblings[..] else { return };
        if older.is_empty() || older.iter().any(|older| older.dot.actor == latest.dot.actor) {
            return;
        }
        let Some(keys) = self.token_keys() else { return };
        let Ok((generation, _)) = open_floor(&keys, stored, &answer.floor) else { return };
        let mut shown = VersionVector::new();
        shown.add(latest.dot);
        answer.context = ContextToken(keys.sign_both(stored, generation, &shown).0);
        answer.siblings.truncate(1);
        answer.siblings.retain(|latest| latest.value.is_some());
    }

    /// Returns the stored object behind `id`, and `level` widened to all regions if this one has no replica of it.
    fn backing_request(&self, bucket: &CacheBucket, id: &ObjectId, level: Level) -> Result<(ObjectId, Level), Error> {
        let layout = bucket.layout();
        let Some(backing) = bucket.backing().filter(|backing| layout.settings(backing).kind().can_back_cache()) else {
            let detail = format!("cache bucket {} is no longer backed by a store bucket; create it again", id.bucket);
            return Err(Error::refused(ErrorCode::BadParameter, detail));
        };
        let level = match (level, layout.settings(backing).n_in(&self.inner.config.node.region)) {
            (Level::LocalOne, 0) => Level::One,
            (Level::LocalQuorum, 0) => Level::Quorum,
            _ => level,
        };
        Ok((ObjectId::new(backing.clone(), id.key.clone()), level))
    }

    /// Writes to a cache bucket, or to a store bucket that backs one.
    pub(super) async fn write_cached(
        &self,
        id: &ObjectId,
        value: Option<Value>,
        expires_at: Option<Wall>,
        options: WriteOptions,
        rules: BucketRules,
    ) -> Result<WriteAnswer, Error> {
        let Some(bucket) = self.inner.cache.bucket(&id.bucket) else {
            return self.write_and_invalidate(id, None, value, expires_at, options, rules).await;
        };
        self.ensure_cache_serving(&bucket, &id.bucket)?;
        check_write(value.as_ref(), &options, rules.max_value)?;
        if bucket.backing().is_some() {
            let (stored, w) = self.backing_request(&bucket, id, options.w)?;
            let mut rules = self.rules_of(&stored.bucket);
            // A put to a cache replaces the value.
            if rules.blind_writes == BlindWrites::Sibling {
                rules.blind_writes = BlindWrites::Overwrite;
            }
            // A delete must also remove the siblings that the cache hid, and its context does not cover.
            let context = options.context.filter(|_| value.is_some() || rules.blind_writes == BlindWrites::Reject);
            let options = self.with_stored_floor(&stored, WriteOptions { w, context, ..options }).await?;
            return self.write_and_invalidate(&stored, Some(&id.bucket), value, expires_at, options, rules).await;
        }
        reject_durable(options.durable, &id.bucket)?;
        let remaining =
            |at: Wall| Duration::from_millis(at.0.saturating_sub(self.inner.peers.corrected_wall_time().0).max(1));
        let ttl = expires_at.map(remaining).map_or(options.ttl, Lifetime::For);
        self.inner.cache.write(&bucket, &id.key, value, &WriteOptions { ttl, ..options }).await
    }

    /// Makes a write without a context supersede what a quorum read shows, by adding that read's session floor. A context
    /// would do the same, but would differ between attempts and so defeat the idempotency key.
    async fn with_stored_floor(&self, stored: &ObjectId, options: WriteOptions) -> Result<WriteOptions, Error> {
        if options.context.is_some() || self.inner.env.buggify.breaks(bugs::WRITE_THROUGH_SKIPS_READ) {
            return Ok(options);
        }
        let (began, is_local) = (self.inner.env.clock.now(), matches!(options.w, Level::LocalOne | Level::LocalQuorum));
        let r = if is_local { Level::LocalQuorum } else { Level::Quorum };
        let read = ReadOptions { r, timeout: options.timeout / 2, trace: options.trace, ..ReadOptions::default() };
        let needs_quorum = |quorum: Option<u32>| match options.w.number() {
            Some(w) => w >= quorum.unwrap_or(2) as usize,
            None => options.w != Level::LocalOne,
        };
        let floor = match self.read_store::<ReadAnswer>(stored.clone(), read).await {
            Ok(read) => Some(options.floor.iter().fold(read.floor, |floor, own| floor.and(own))),
            Err(error) if needs_quorum(error.required) && !options.sloppy => return Err(error),
            // A weaker write stays available without a quorum.
            Err(_) => options.floor.clone(),
        };
        let timeout = options.timeout.saturating_sub(self.inner.env.clock.now().since(began)).max(options.timeout / 4);
        Ok(WriteOptions { floor, timeout, ..options })
    }

    async fn write_and_invalidate(
        &self,
        id: &ObjectId,
        through: Option<&Bucket>,
        value: Option<Value>,
        expires_at: Option<Wall>,
        options: WriteOptions,
        rules: BucketRules,
    ) -> Result<WriteAnswer, Error> {
        let guard = self.inner.cache.guard_write(id, through, options.w, options.timeout);
        let result = self.write(id, value, expires_at, options, rules).await;
        match &result {
            Ok(answer) => guard.finish(&answer.floor).await?,
            Err(error) if error.outcome == Outcome::NotApplied => guard.disarm(),
            Err(_) => drop(guard),
        }
        result
    }
}

fn reject_durable(durable: u32, bucket: &Bucket) -> Result<(), Error> {
    if durable > 0 {
        let detail = format!("cache bucket {bucket} is kept only in memory; omit durable, or use a store");
        return Err(Error::refused(ErrorCode::BadParameter, detail));
    }
    Ok(())
}

pub(super) fn unknown_settings_error(cache: &Bucket) -> Error {
    let detail = format!("the settings of cache bucket {cache} have not reached this node; retry, or set them again");
    Error::refused(ErrorCode::NotServing, detail)
}

/// The cache's reference to its node. It is weak because the node owns the cache.
struct WeakNode(Weak<Inner>);

impl WeakNode {
    fn upgrade(&self) -> Option<Node> {
        self.0.upgrade().map(|inner| Node { inner })
    }
}

impl CacheHost for WeakNode {
    fn read_backing(
        &self,
        id: ObjectId,
        floor: Option<FloorToken>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        Box::pin(async move {
            let gone = || Error::refused(ErrorCode::NotServing, "the node stopped or the cache was deleted; retry");
            let node = self.upgrade().ok_or_else(gone)?;
            let bucket = node.inner.cache.bucket(&id.bucket).ok_or_else(gone)?;
            let sloppy = node.rules_of(&id.bucket).sloppy;
            node.read_backing(&bucket, &id, ReadOptions { floor, timeout, sloppy, ..ReadOptions::default() }).await
        })
    }

    fn floor_of(&self, change: &Change) -> Option<FloorToken> {
        Some(FloorToken(self.upgrade()?.token_keys()?.sign_both(&change.id, change.generation, &change.context).1))
    }

    fn covers(&self, id: &ObjectId, have: &str, wanted: &str) -> bool {
        let Some(keys) = self.upgrade().and_then(|node| node.token_keys()) else { return false };
        let open = |floor: &str| open_floor(&keys, id, &FloorToken(floor.to_owned())).ok();
        open(have).zip(open(wanted)).is_some_and(|(have, wanted)| have.0 == wanted.0 && have.1.covers_all(&wanted.1))
    }

    fn report_change(&self, bucket: &Bucket, key: &Key) {
        if let Some(node) = self.upgrade() {
            node.inner.watches.report(bucket, key);
        }
    }

    fn rules(&self, bucket: &Bucket) -> Option<BucketRules> {
        Some(self.upgrade()?.rules_of(bucket))
    }

    fn options(&self) -> crate::features::cache::CacheOptions {
        self.upgrade().map(|node| node.options().cache.clone()).unwrap_or_default()
    }
}
