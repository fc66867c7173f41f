//! Loads from a backing store bucket.
//!
//! An invalidation can overtake its write, after which a load would cache the old value again. It therefore leaves a
//! marker with the write's session floor, which the next load must satisfy (I-CACHE-NORETURN).

use std::time::Duration;

use super::catalog::{CacheBucket, Target};
use super::entry::{Entry, record_of};
use super::messages::{AwaitedWrites, BackingVersion, CacheRecord};
use super::state::Cache;
use crate::dynamo::replica::Change;
use crate::kv::admin::BucketRules;
use crate::kv::{Error, FloorToken, ReadAnswer};
use crate::platform::env::{BoxFuture, Bug, Clock};
use crate::protocol::types::{Bucket, Key, Mono, ObjectId, Wall};

/// Time for which loads fail rather than ignore a floor. The write may have been lost with its only replica.
const FLOOR_LIFETIME: Duration = Duration::from_secs(60);
/// Maximum number of floors of each kind that one marker combines.
const MAX_FLOORS: usize = 4;

/// The parts of the node that loads depend on.
pub(crate) trait CacheHost: Send + Sync {
    /// Reads the backing bucket of the cache bucket in `id`.
    fn read_backing(
        &self,
        id: ObjectId,
        floor: Option<FloorToken>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<ReadAnswer, Error>>;
    /// Returns the session floor of a committed change.
    fn floor_of(&self, change: &Change) -> Option<FloorToken>;
    /// Returns whether the floor `have` of a stored object includes every version in `wanted`.
    fn covers(&self, id: &ObjectId, have: &str, wanted: &str) -> bool;
    /// Notifies the watchers of a key that reads on this node may now return another value.
    fn report_change(&self, bucket: &Bucket, key: &Key);
    /// Returns the bucket's levels and limits, or `None` if the node has stopped.
    fn rules(&self, bucket: &Bucket) -> Option<BucketRules>;
    /// Returns the node's current cache settings, which include the allowed origins and their request headers.
    fn options(&self) -> super::CacheOptions;
}

/// How a record from another owner compares with what this node knows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Recency {
    Current,
    /// It lacks a change that may not be acknowledged yet. It may be served once, but not kept.
    Lagging,
    Superseded,
}

fn marker(awaited: AwaitedWrites) -> CacheRecord {
    let backing = Some(Box::new(BackingVersion { awaited: Some(awaited), ..BackingVersion::default() }));
    CacheRecord { backing, ..CacheRecord::default() }
}

/// Builds a coordinator's invalidation. `floor` is `None` if the write's outcome is unknown.
pub(super) fn write_marker(floor: Option<&FloorToken>) -> CacheRecord {
    let floors = Vec::from_iter(floor.map(|floor| floor.0.clone()));
    marker(AwaitedWrites { floors, announced: Vec::new() })
}

/// Builds a replica's invalidation.
pub(super) fn announcement(floor: Option<FloorToken>) -> CacheRecord {
    marker(AwaitedWrites { announced: Vec::from_iter(floor.map(|floor| floor.0)), ..AwaitedWrites::default() })
}

/// Iterates over the floors that the successor of this record must satisfy.
fn floors_of(record: &CacheRecord) -> impl Iterator<Item = &String> {
    let version = record.backing.as_deref().into_iter();
    let awaited = version.clone().flat_map(|version| &version.awaited).flat_map(|awaited| &awaited.floors);
    awaited.chain(version.map(|version| &version.floor)).filter(|floor| !floor.is_empty())
}

fn announced_in(record: &CacheRecord) -> impl Iterator<Item = &String> {
    record.backing.iter().flat_map(|version| &version.awaited).flat_map(|awaited| &awaited.announced)
}

impl Cache {
    fn covers(&self, target: &Target, have: &str, wanted: &str) -> bool {
        self.floor_covers(&target.bucket, &target.key, have, wanted)
    }

    /// Returns whether a read must go to the backing bucket: the object has siblings, or the session has seen more.
    pub(super) fn must_bypass(
        &self,
        bucket: &CacheBucket,
        key: &Key,
        entry: &Entry,
        floor: Option<&FloorToken>,
    ) -> bool {
        entry.record.backing.as_ref().is_some_and(|version| {
            version.has_siblings || floor.is_some_and(|floor| !self.floor_covers(bucket, key, &version.floor, &floor.0))
        })
    }

    fn floor_covers(&self, bucket: &CacheBucket, key: &Key, have: &str, wanted: &str) -> bool {
        let (Some(host), Some(store)) = (self.host.get(), bucket.backing()) else { return false };
        have == wanted || host.covers(&ObjectId::new(store.clone(), key.clone()), have, wanted)
    }

    /// Combines an invalidation with the key's entry. Returns `None` if the entry, or its next load, includes the change.
    pub(super) fn next_marker(
        &self,
        target: &Target,
        entry: Option<&Entry>,
        change: CacheRecord,
    ) -> Option<CacheRecord> {
        let Some(Entry { record: known, .. }) = entry else { return Some(marker(awaited_in(&change))) };
        let mut changed = floors_of(&change).chain(announced_in(&change)).peekable();
        let is_included = |wanted: &String| floors_of(known).any(|have| self.covers(target, have, wanted));
        if changed.peek().is_some() && changed.all(is_included) {
            return None;
        }
        // Invalidations can arrive out of order, so the earlier floors still apply unless the new one includes them.
        let merge = |new: Vec<String>, old: Vec<&String>| -> Vec<String> {
            let old = old.into_iter().filter(|old| !new.iter().any(|new| self.covers(target, new, old)));
            new.iter().chain(old).take(MAX_FLOORS).cloned().collect()
        };
        let AwaitedWrites { floors, announced, .. } = awaited_in(&change);
        Some(marker(AwaitedWrites {
            floors: merge(floors, floors_of(known).collect()),
            announced: merge(announced, announced_in(known).collect()),
        }))
    }

    /// Compares a record from another owner with this node's `own` entry.
    pub(super) fn compare_with_own(&self, target: &Target, record: &CacheRecord, own: &Entry) -> Recency {
        let lacks = |wanted: &String| !floors_of(record).any(|have| self.covers(target, have, wanted));
        let is_older = match target.bucket.backing() {
            Some(_) => floors_still_apply(own, self.env.clock.now()) && floors_of(&own.record).any(lacks),
            None => record.version < own.record.version,
        };
        if is_older && !self.env.buggify.injects(Bug::CacheAcceptsOlderVersion) {
            Recency::Superseded
        } else if announced_in(&own.record).any(lacks) {
            Recency::Lagging
        } else {
            Recency::Current
        }
    }
}

fn awaited_in(change: &CacheRecord) -> AwaitedWrites {
    change.backing.as_ref().and_then(|version| version.awaited.clone()).unwrap_or_default()
}

fn floors_still_apply(entry: &Entry, now: Mono) -> bool {
    Duration::from_millis(entry.age_ms(now)) < FLOOR_LIFETIME
}

pub(super) async fn load(
    host: &dyn CacheHost,
    target: &Target,
    previous: Option<&Entry>,
    clock: &dyn Clock,
) -> Result<CacheRecord, Error> {
    let id = ObjectId::new(target.bucket.name.clone(), target.key.clone());
    let timeout = target.bucket.load_timeout();
    let floors = previous
        .filter(|entry| floors_still_apply(entry, clock.now()))
        .into_iter()
        .flat_map(|entry| floors_of(&entry.record));
    let floor = floors.cloned().map(FloorToken).reduce(|all, floor| all.and(&floor));
    Ok(to_record(target, host.read_backing(id, floor, timeout).await?, clock.wall()))
}

fn to_record(target: &Target, answer: ReadAnswer, now: Wall) -> CacheRecord {
    let ReadAnswer { mut siblings, context, floor, etag, .. } = answer;
    let has_siblings = siblings.len() > 1;
    let only = if has_siblings { None } else { siblings.pop() };
    let left_ms = only.as_ref().and_then(|only| only.expires_at).map_or(u64::MAX, |at| at.0.saturating_sub(now.0));
    let record = only.map(|only| record_of(only.value, only.written_at)).unwrap_or_default();
    let record = target.bucket.with_lifetimes(record, target.bucket.ttl);

    // The copy must not outlive the stored value, even as a stale one.
    let ttl_ms = record.ttl_ms.min(left_ms);
    CacheRecord {
        ttl_ms,
        stale_while_revalidate_ms: record.stale_while_revalidate_ms.min(left_ms - ttl_ms),
        stale_if_error_ms: record.stale_if_error_ms.min(left_ms - ttl_ms),
        digest: match etag {
            Some(etag) if record.value.is_some() => etag.digest.0.to_vec(),
            _ => Vec::new(),
        },
        backing: Some(Box::new(BackingVersion {
            context: context.0,
            floor: floor.0,
            has_siblings,
            ..BackingVersion::default()
        })),
        ..record
    }
}
