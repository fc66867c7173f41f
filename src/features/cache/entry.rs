//! A cached record, its freshness, and its conversion to a read response.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;

use super::messages::CacheRecord;
use crate::kv::cache::NO_HISTORY;
use crate::kv::millis;
use crate::kv::{ContextToken, Counted, ETag, FloorToken, ReadAnswer, SiblingView, Value};
use crate::protocol::causality::Dot;
use crate::protocol::types::{ActorId, Digest, Mono, PartitionId, Stamp, Wall};

/// Minimum time between a failed load or revalidation and the next, while a stale value can be served.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Time for which an expired entry is kept if it helps the next load, through validators, or is a marker.
pub(super) const KEEP_FOR_RELOAD_MS: u64 = 600_000;

/// Builds a record without lifetimes.
pub(super) fn record_of(value: Option<Value>, written_at: Wall) -> CacheRecord {
    let Some(Value { bytes, content_type, meta }) = value else { return CacheRecord::default() };
    let record = CacheRecord { content_type, meta, ..CacheRecord::default() };
    let hash = blake3::Hasher::new().update(&record.encode_length_delimited_to_vec()).update(&bytes).finalize();
    CacheRecord { value: Some(bytes), digest: hash.as_bytes()[..16].to_vec(), written_at: written_at.0, ..record }
}

/// Builds the response to a read that found `record`.
pub(super) fn answer_of(record: &CacheRecord, expires_at: Wall, counted: Counted) -> ReadAnswer {
    let written_at = Wall(record.written_at);
    let sibling = record.value.clone().map(|bytes| SiblingView {
        dot: Dot { actor: ActorId(0), stamp: Stamp::at(written_at) },
        value: Some(Value { bytes, content_type: record.content_type.clone(), meta: record.meta.clone() }),
        written_at,
        expires_at: Some(expires_at),
    });
    let (context, floor) =
        record.backing.as_ref().map_or((NO_HISTORY, NO_HISTORY), |version| (&version.context, &version.floor));
    ReadAnswer {
        siblings: sibling.into_iter().collect(),
        context: ContextToken(context.to_owned()),
        floor: FloorToken(floor.to_owned()),
        etag: Digest::from_slice(&record.digest).map(|digest| ETag { digest, expired: 0 }),
        counted,
        cache: None,
        explain: None,
    }
}

/// A record in this node's memory.
pub(super) struct Entry {
    pub(super) record: CacheRecord,
    pub(super) partition: PartitionId,
    received: Mono,
    /// Earliest time for the next reload, or zero if none has failed.
    retry_at: AtomicU64,
    /// Reading of the version clock at which the record was last known to be current.
    validated: AtomicU64,
    /// Time at which a provisional entry becomes suspect again, or `u64::MAX`.
    recheck_at: AtomicU64,
}

impl Entry {
    pub(super) fn new(mut record: CacheRecord, partition: PartitionId, validated: u64, now: Mono) -> Arc<Self> {
        // The value may be a slice of a network buffer, all of which it would keep alive.
        record.value = record.value.as_deref().map(Bytes::copy_from_slice);
        Arc::new(Self {
            record,
            partition,
            received: now,
            retry_at: AtomicU64::new(0),
            validated: validated.into(),
            recheck_at: u64::MAX.into(),
        })
    }

    pub(super) fn validated(&self) -> u64 {
        self.validated.load(Ordering::Relaxed)
    }

    pub(super) fn mark_validated(&self, reading: u64) {
        self.validated.fetch_max(reading, Ordering::Relaxed);
        self.recheck_at.store(u64::MAX, Ordering::Relaxed);
    }

    /// Lets an entry whose revalidation was incomplete be served until the next attempt.
    pub(super) fn mark_provisional(&self, reading: u64, now: Mono) {
        self.recheck_at.store((now + RETRY_DELAY).0, Ordering::Relaxed);
        self.validated.fetch_max(reading, Ordering::Relaxed);
    }

    pub(super) fn is_provisional(&self) -> bool {
        self.recheck_at.load(Ordering::Relaxed) != u64::MAX
    }

    /// Records that no gap up to this reading concerns the entry.
    pub(super) fn pass_gaps_until(&self, reading: u64) {
        self.validated.fetch_max(reading, Ordering::Relaxed);
    }

    /// Returns whether the entry is provisional and must be checked again.
    pub(super) fn is_due_for_recheck(&self, now: Mono) -> bool {
        now.0 >= self.recheck_at.load(Ordering::Relaxed)
    }

    pub(super) fn age_ms(&self, now: Mono) -> u64 {
        self.record.age_ms.saturating_add(millis(now.since(self.received)))
    }

    fn is_within(&self, window_ms: u64, now: Mono) -> bool {
        self.age_ms(now) < self.record.ttl_ms.saturating_add(window_ms)
    }

    pub(super) fn is_fresh(&self, now: Mono) -> bool {
        self.is_within(0, now)
    }

    /// Returns whether the entry may replace the result of a load that failed or took too long.
    pub(super) fn is_usable_on_error(&self, now: Mono) -> bool {
        self.is_within(self.record.stale_while_revalidate_ms.max(self.record.stale_if_error_ms), now)
    }

    /// Returns whether readers get this entry instead of waiting for a load.
    pub(super) fn is_usable_during_load(&self, now: Mono) -> bool {
        let has_failed = self.retry_at.load(Ordering::Relaxed) != 0;
        self.is_within(self.record.stale_while_revalidate_ms, now) || (has_failed && self.is_usable_on_error(now))
    }

    pub(super) fn is_worth_keeping(&self, now: Mono) -> bool {
        let helps_reload = self.record.validators.is_some() || self.record.is_marker();
        self.is_usable_on_error(now) || (helps_reload && self.is_within(KEEP_FOR_RELOAD_MS, now))
    }

    pub(super) fn record_failed_load(&self, now: Mono) {
        self.retry_at.store((now + RETRY_DELAY).0, Ordering::Relaxed);
    }

    pub(super) fn is_backing_off(&self, now: Mono) -> bool {
        now.0 < self.retry_at.load(Ordering::Relaxed)
    }

    pub(super) fn to_wire(&self, now: Mono) -> CacheRecord {
        CacheRecord { age_ms: self.age_ms(now), ..self.record.clone() }
    }
}
