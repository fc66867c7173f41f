//! Loads from a backing store bucket.
//!
//! An invalidation can overtake its write, after which a load would cache the old value again. It therefore leaves a
//! marker with the write's session floor. A value that is not known to include the write is cached only for as long as
//! the write has been awaited, so reloads back off exponentially until they reach the bucket's TTL.

use std::time::Duration;

use super::catalog::Target;
use super::entry::{Entry, record_of};
use crate::env::{BoxFuture, Clock};
use crate::kv::{Error, FloorToken, ReadAnswer};
use crate::transport::messages::cache::{AwaitedWrites, BackingVersion, CacheRecord};
use crate::types::{Bucket, ObjectId, Wall};

/// Longest wait for the write that invalidated a key to become readable in this region.
const FLOOR_TIMEOUT: Duration = Duration::from_millis(500);
/// Shortest time to live of a value that may predate that write.
const MIN_UNCONFIRMED_TTL: Duration = Duration::from_secs(1);

/// The parts of the node that loads depend on.
pub(crate) trait CacheHost: Send + Sync {
    /// Reads the backing bucket of the cache bucket in `id`.
    fn read_backing(
        &self,
        id: ObjectId,
        floor: Option<FloorToken>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<ReadAnswer, Error>>;
    /// Returns the bucket's limit on value size.
    fn max_value(&self, bucket: &Bucket) -> u64;
    /// Returns the node's current cache settings, which include the allowed origins and their request headers.
    fn options(&self) -> super::CacheOptions;
}

/// Builds the record that an invalidation leaves behind. `floor` is `None` if the write's outcome is unknown.
pub(super) fn write_marker(floor: Option<&FloorToken>) -> CacheRecord {
    let floors = Vec::from_iter(floor.map(|floor| floor.0.clone()));
    let awaited = Some(AwaitedWrites { floors, has_unknown_outcome: floor.is_none(), waited_ms: 0 });
    CacheRecord {
        backing: Some(Box::new(BackingVersion { awaited, ..BackingVersion::default() })),
        ..CacheRecord::default()
    }
}

pub(super) async fn load(
    host: &dyn CacheHost,
    target: &Target,
    previous: Option<&Entry>,
    clock: &dyn Clock,
) -> Result<CacheRecord, Error> {
    let id = ObjectId::new(target.bucket.name.clone(), target.key.clone());
    let mut awaited = previous.and_then(Entry::awaited_writes).cloned().unwrap_or_default();
    awaited.waited_ms = awaited.waited_ms.saturating_add(previous.map_or(0, |entry| entry.age_ms(clock.now())));
    let floor = awaited.floors.iter().cloned().map(FloorToken).reduce(|all, floor| all.and(&floor));
    let answer = if floor.is_some()
        && let Ok(answer) = host.read_backing(id.clone(), floor, FLOOR_TIMEOUT).await
    {
        awaited.floors.clear();
        answer
    } else {
        host.read_backing(id, None, target.bucket.load_timeout()).await?
    };
    let is_unconfirmed = awaited.has_unknown_outcome || !awaited.floors.is_empty();
    let keeps_waiting = is_unconfirmed && unconfirmed_ttl(&awaited) < target.bucket.ttl;
    Ok(to_record(target, answer, keeps_waiting.then_some(awaited), clock.wall()))
}

fn unconfirmed_ttl(awaited: &AwaitedWrites) -> Duration {
    MIN_UNCONFIRMED_TTL.max(Duration::from_millis(awaited.waited_ms))
}

fn to_record(target: &Target, answer: ReadAnswer, awaited: Option<AwaitedWrites>, now: Wall) -> CacheRecord {
    let ttl = awaited.as_ref().map_or(target.bucket.ttl, unconfirmed_ttl);
    let ReadAnswer { mut siblings, context, floor, etag, .. } = answer;
    let has_siblings = siblings.len() > 1;
    let only = siblings.pop().filter(|_| !has_siblings);
    let left_ms = only.as_ref().and_then(|only| only.expires_at).map_or(u64::MAX, |at| at.0.saturating_sub(now.0));
    let record = only.map(|only| record_of(only.value, only.written_at)).unwrap_or_default();
    let record = target.bucket.with_lifetimes(record, ttl);
    // The copy must not outlive the stored value, even as a stale one.
    let ttl_ms = record.ttl_ms.min(left_ms);
    CacheRecord {
        ttl_ms,
        stale_while_revalidate_ms: record.stale_while_revalidate_ms.min(left_ms - ttl_ms),
        stale_if_error_ms: record.stale_if_error_ms.min(left_ms - ttl_ms),
        digest: etag.filter(|_| record.value.is_some()).map(|etag| etag.digest.0.to_vec()).unwrap_or_default(),
        backing: Some(Box::new(BackingVersion { context: context.0, floor: floor.0, has_siblings, awaited })),
        ..record
    }
}
