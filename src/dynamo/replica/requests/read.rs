//! Point reads: from memory on the caller's thread if possible, and otherwise from disk on another thread.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::dynamo::replica::index::{ListVisibility, index_visibility};
use crate::dynamo::replica::place::bucket_name_of;
use crate::dynamo::replica::shard::Op;
use crate::dynamo::replica::{Place, Replica, ReplicaError};
use crate::platform::env::rare_paths;
use crate::platform::storage::Keyspace;
use crate::protocol::causality::{Horizon, horizon_of_record};
use crate::protocol::types::{Digest, PartitionId, Wall};

/// Record size from which an index lookup is cheaper than hashing the record.
const LARGE_RECORD: usize = 8 << 10;
/// One in this many digest reads of uncached records loads the record, so that popular ones reach the cache.
const LOAD_EVERY: u32 = 16;

/// The result of a point read. `None` is an authoritative "not found".
pub(crate) type LocalRead = Result<Option<Bytes>, ReplicaError>;

/// The result of a digest read.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DigestRead {
    /// The record cache or the key index shows that the local record has the coordinator's digest.
    Matches,
    /// The local record, which the caller has to compare.
    Loaded(Option<Bytes>),
}

impl Replica {
    /// Reads a record for a quorum read. `None` is an authoritative "not found".
    pub async fn read(&self, place: Place) -> Result<Option<Bytes>, ReplicaError> {
        if !self.can_serve_key(&place) {
            return Err(ReplicaError::Syncing);
        }
        self.finish_read(&place, self.read_for_recovery(place.clone()).await?)
    }

    /// Rejects a record if its partition started to resync during the read, since a resync can empty it first.
    fn finish_read(&self, place: &Place, record: Option<Bytes>) -> Result<Option<Bytes>, ReplicaError> {
        if self.can_serve_key(place) { Ok(self.hide_if_expired(place, record)) } else { Err(ReplicaError::Syncing) }
    }

    fn hide_if_expired(&self, place: &Place, record: Option<Bytes>) -> Option<Bytes> {
        let bucket = bucket_name_of(&place.stored).unwrap_or_default();
        record.filter(|record| !self.is_outlived(place.partition, bucket, record))
    }

    /// Returns whether a record's maximum expiry time and grace period have passed. Reads then hide it, to agree with
    /// replicas that have already removed it.
    pub(super) fn is_outlived(&self, partition: PartitionId, bucket: &[u8], record: &[u8]) -> bool {
        let horizon = horizon_of_record(record).filter(|horizon| *horizon != Horizon::INFINITE);
        let Some(horizon) = horizon else { return false };
        if !self.inner.identity.is_clock_confirmed() {
            return false;
        }

        let now = self.now();
        let is_past = |time| horizon.is_past(time, self.inner.expiry_grace);
        is_past(now) && is_past(self.inner.expiry_holds.expiry_time(partition, bucket, now))
    }

    pub(in crate::dynamo::replica) fn now(&self) -> Wall {
        self.inner.clock.wall()
    }

    /// Returns whether reads of this key count toward a quorum: the startup rollback check has passed and the partition
    /// is synced.
    pub(super) fn can_serve_key(&self, place: &Place) -> bool {
        self.can_serve_partition(place.partition)
    }

    pub(in crate::dynamo::replica) fn can_serve_partition(&self, partition: PartitionId) -> bool {
        self.inner.identity.may_vote() && self.inner.health.is_synced(partition)
    }

    /// Returns the result of [`Replica::read`] if it is available without disk I/O or a storage thread.
    #[must_use]
    pub(crate) fn read_cached(&self, place: &Place) -> Option<Result<Option<Bytes>, ReplicaError>> {
        self.read_cached_with_digest(place).map(|(found, _)| found)
    }

    /// Like [`Replica::read_cached`], but also returns the record's digest if that is known without hashing.
    pub(crate) fn read_cached_with_digest(&self, place: &Place) -> Option<(LocalRead, Option<Digest>)> {
        if !self.can_serve_key(place) {
            return Some((Err(ReplicaError::Syncing), None));
        }

        let (found, digest) = self.cached(place)?;
        let found = self.hide_if_expired(place, found);
        let digest = found.as_ref().and(digest);
        Some((Ok(found), digest))
    }

    /// Like [`Replica::read`], but does not search the caches again after [`Replica::read_cached`] has missed.
    pub(crate) async fn read_after_miss(&self, place: Place) -> Result<Option<Bytes>, ReplicaError> {
        if !self.can_serve_key(&place) {
            return Err(ReplicaError::Syncing);
        }
        self.finish_read(&place, self.read_uncached(place.clone()).await?)
    }

    fn cached(&self, place: &Place) -> Option<(Option<Bytes>, Option<Digest>)> {
        if self.inner.health.is_quarantined(&place.stored) || self.inner.buggify.at(rare_paths::RECORD_CACHE_MISS) {
            return None;
        }
        let Some((record, digest)) = self.inner.storage.get_cached_record(&place.stored)?.ok()? else {
            return Some((None, None));
        };

        let gc_states = &self.inner.gc_states;
        Some(if gc_states.filters_dots(place.partition) {
            (gc_states.filter_outgoing(place.partition, &place.stored, record), None)
        } else {
            (Some(record), digest)
        })
    }

    /// Returns whether neither quarantine nor tombstone GC changes what a read of this key returns.
    fn is_served_as_stored(&self, place: &Place) -> bool {
        !self.inner.health.is_quarantined(&place.stored) && !self.inner.gc_states.filters_dots(place.partition)
    }

    /// Reads a record for another replica's recovery, even from an unsynced partition. Must not count toward a quorum.
    pub(crate) async fn read_for_recovery(&self, place: Place) -> Result<Option<Bytes>, ReplicaError> {
        if let Some((found, _)) = self.cached(&place) {
            return Ok(found);
        }
        self.read_uncached(place).await
    }

    /// Reads a record that may need disk I/O.
    async fn read_uncached(&self, place: Place) -> Result<Option<Bytes>, ReplicaError> {
        self.inject_overload()?;
        // Check before and after, because a quarantine or GC round can begin or end during the read.
        if self.is_served_as_stored(&place)
            && let Some(found) = self.inner.readers.get(Keyspace::Objects, &place).await
            && self.is_served_as_stored(&place)
        {
            return Ok(found);
        }

        // Only the partition's storage thread may quarantine an unreadable key.
        let (answer, answered) = oneshot::channel();
        self.send(place.partition, Op::Read { place, answer })?;
        answered.await.unwrap_or(Err(ReplicaError::Stopping))
    }

    /// Like [`Replica::read`], but avoids loading or hashing a record whose digest is `expected`.
    pub(crate) async fn read_unless_digest(&self, place: Place, expected: Digest) -> Result<DigestRead, ReplicaError> {
        let cached = match self.read_cached_with_digest(&place) {
            Some((_, Some(digest))) if digest == expected => return Ok(DigestRead::Matches),
            cached => cached.map(|(found, _)| found).transpose()?,
        };

        let use_index = match &cached {
            Some(record) => record.as_ref().is_some_and(|record| record.len() >= LARGE_RECORD),
            None => !self.inner.digest_misses.fetch_add(1, Ordering::Relaxed).is_multiple_of(LOAD_EVERY),
        };
        if use_index && self.indexed_digest(&place).await == Some(expected) {
            return Ok(DigestRead::Matches);
        }

        Ok(DigestRead::Loaded(match cached {
            Some(record) => record,
            None => self.read_after_miss(place).await?,
        }))
    }

    /// Returns the digest in the key index, unless expiry, tombstone GC or quarantine could make a read return anything
    /// but the stored record.
    async fn indexed_digest(&self, place: &Place) -> Option<Digest> {
        if !self.is_served_as_stored(place) {
            return None;
        }

        let entry = match self.inner.storage.get_cached(Keyspace::Index, &place.stored) {
            Some(entry) => entry.ok()?,
            None => self.inner.readers.get(Keyspace::Index, place).await?,
        };
        let (digest, ListVisibility::Lasts(_)) = index_visibility(&entry?)? else { return None };
        (self.is_served_as_stored(place) && self.can_serve_key(place)).then_some(digest)
    }
}
