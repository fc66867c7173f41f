//! Lists a bucket's local keys in byte order across partitions.
//!
//! A bucket's keys form one ordered range per partition, and a listing merges these ranges. Each is read in chunks of
//! about its expected share. No iterator stays open between chunks, and a job yields the storage thread after
//! [`SCANNED`] entries, [`BYTES`] of records or [`JOB_TIME`]. A listing costs one seek per partition, except those
//! that `next_keys` knows to have no key in it.
//!
//! The index is enough for most keys ([`ListVisibility`]). Objects that must be read are not added to the record cache.
//!
//! **A listing never silently omits keys.** It reports each partition that is unsynced or has an unreadable key.

mod deferred;
mod next_keys;
mod range;
mod records;

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use tokio::sync::oneshot;

pub(in crate::dynamo::replica) use self::next_keys::NextKeys;
pub(crate) use self::range::RangeQuery;
use self::records::RecordScan;
use crate::dynamo::replica::index::{ListVisibility, has_expired, index_visibility};
use crate::dynamo::replica::place::Place;
use crate::dynamo::replica::shard::{Op, Shard};
use crate::dynamo::replica::upkeep::class::bucket_prefix;
use crate::dynamo::replica::{Replica, ReplicaError};
use crate::platform::env::Clock;
use crate::platform::storage::Keyspace;
use crate::platform::transport::messages::lists::ListSavings;
use crate::protocol::causality::{decode_object, digest_of_record};
use crate::protocol::quorum::list::{Merge, MergeStep};
use crate::protocol::ring::BucketKind;
use crate::protocol::types::{Bucket, Digest, ListRange, Mono, PartitionId, Wall};

/// Maximum index entries scanned per storage job. Small in tests, so that a listing takes several jobs.
const SCANNED: usize = if cfg!(test) { 64 } else { 2048 };
/// Cost of reading one record, in index entries.
const READ_COSTS: usize = if cfg!(test) { 1 } else { 16 };
/// Number of keys in a chunk from which an iterator over their records is cheaper than lookups.
const MIN_SCANNED_RECORDS: usize = 8;
/// Maximum deleted keys skipped per chunk. A listing cannot advance until it has a chunk of every partition.
const MAX_SKIPPED: usize = 32;
/// Maximum record bytes read per storage job.
const BYTES: usize = 1 << 20;
/// Time after which a storage job ends, so that writes wait for few reads of a slow disk.
const JOB_TIME: Duration = Duration::from_millis(10);

/// Parameters of a local key listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocalListQuery {
    /// The bucket to list.
    pub bucket: Bucket,
    /// The bucket's generation.
    pub generation: u64,
    /// Prefix that listed keys must have.
    pub prefix: Bytes,
    /// Key to start after; empty to start at the first key.
    pub after: Bytes,
    /// The time used to evaluate expiry. All replicas use the same value for one page.
    pub now: Wall,
    /// Approximate maximum number of keys.
    pub keys: usize,
    /// Approximate maximum size of keys and records. A single key may exceed it.
    pub bytes: usize,
    /// Whether to include the records.
    pub records: bool,
    /// Whether to include deleted keys, as needed for merging with other replicas' listings.
    pub dead: bool,
}

/// One key's entry in a local listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocalListEntry {
    /// The object's digest.
    pub digest: Digest,
    /// Number of visible siblings; 0 if the object is deleted or expired.
    pub siblings: u32,
    /// Number of expired siblings.
    pub expired: u32,
    /// The record, if requested.
    pub record: Option<Bytes>,
}

/// The result of a local key listing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Listing {
    /// The keys, in order.
    pub keys: Vec<(Bytes, LocalListEntry)>,
    /// The listing is complete up to and including this key. `None` means to the end.
    pub whole: Option<Bytes>,
    /// Partitions that could not be listed, with their errors. None of their keys is included.
    pub unable: Vec<(PartitionId, ReplicaError)>,
}

impl LocalListEntry {
    const fn is_expired(&self) -> bool {
        self.siblings == 0 && self.expired > 0
    }

    fn record_bytes(&self) -> usize {
        self.record.as_ref().map_or(0, Bytes::len)
    }
}

impl Listing {
    fn has_failed(&self, partition: PartitionId) -> bool {
        self.unable.iter().any(|(failed, _)| *failed == partition)
    }
}

/// The keys that a listing has merged so far.
struct Page {
    keys: Vec<(PartitionId, Bytes, LocalListEntry)>,
    bytes: usize,
    /// Number of keys without a value.
    dead: usize,
}

impl Page {
    fn push(&mut self, partition: PartitionId, key: Bytes, listed: LocalListEntry) {
        self.bytes += key.len() + listed.record_bytes();
        self.dead += usize::from(listed.siblings == 0);
        self.keys.push((partition, key, listed));
    }

    fn is_full(&self, wanted: &RangeQuery) -> bool {
        wanted.counted(self.keys.len(), self.dead) >= wanted.keys || self.bytes >= wanted.bytes
    }
}

/// Keys read from one partition, and the key up to which they are complete.
type ListChunk = (Vec<(Bytes, LocalListEntry)>, Option<Bytes>);
/// The chunks read by one storage job, with their stream indexes.
type ListChunks = Vec<(usize, Result<ListChunk, ReplicaError>)>;

impl Replica {
    /// Lists a bucket's keys in these partitions, until the query's limits, the deadline or the end is reached.
    pub async fn list(
        &self,
        partitions: &[PartitionId],
        wanted: &LocalListQuery,
        deadline: Mono,
    ) -> Result<Listing, ReplicaError> {
        let wanted = RangeQuery {
            query: wanted.clone(),
            range: ListRange::default(),
            savings: ListSavings::default(),
            kind: None,
        };
        self.list_range(partitions, &wanted, deadline).await
    }

    /// Like [`Self::list`], within a range. The query's `after` and the listed keys are positions in it.
    pub(crate) async fn list_range(
        &self,
        partitions: &[PartitionId],
        wanted: &RangeQuery,
        deadline: Mono,
    ) -> Result<Listing, ReplicaError> {
        let mut listing = Listing::default();
        let mut merge = Merge::<LocalListEntry>::default();
        let mut streams = Vec::with_capacity(partitions.len());
        for &partition in partitions {
            match self.cannot_list(partition, wanted) {
                Some(fault) => listing.unable.push((partition, fault)),
                None => streams.push(partition),
            }
        }

        let end = wanted.range.is_plain().then(|| self.inner.next_keys.narrow(&mut streams, wanted)).flatten();
        streams.iter().for_each(|_| _ = merge.open(wanted.after.clone()));
        let likely = wanted.keys.div_ceil(streams.len().max(1));
        let piece = (likely + 2 * likely.isqrt() + 1).min(wanted.keys.max(1));
        let mut page = Page { keys: Vec::with_capacity(piece), bytes: 0, dead: 0 };
        let mut loaded_bytes = 0;

        // On a slow disk, the merge must leave time to reach every partition, and then to load the first keys' records.
        let began = self.inner.clock.now();
        let defer_records_at = began + deadline.since(began) / 4;
        let load_records_at = if wanted.records { began + deadline.since(began) / 2 } else { deadline };
        'merge: loop {
            for (key, listed) in merge.take_if_single() {
                page.push(streams[0], key, listed);
                if page.is_full(wanted) {
                    listing.whole = page.keys.last().map(|(_, key, _)| key.clone());
                    break 'merge;
                }
            }
            let merge_until = if page.keys.is_empty() { deadline } else { load_records_at };
            match merge.advance() {
                MergeStep::Done => {
                    listing.whole = end;
                    break;
                }
                MergeStep::Key(key, entries) => {
                    for (at, listed) in entries {
                        page.push(streams[at], key.clone(), listed);
                    }
                    if page.is_full(wanted) {
                        listing.whole = Some(key);
                        break;
                    }
                }
                MergeStep::Wants(_) if self.inner.clock.now() >= merge_until => {
                    listing.whole = merge.reached().cloned();
                    break;
                }
                MergeStep::Wants(wants) => {
                    let chunk_request = |index: usize| {
                        (index, streams[index], merge.complete_up_to(index).cloned().unwrap_or_default())
                    };
                    let requested = wants.into_iter().map(chunk_request).collect();
                    let mut query = wanted.clone();
                    query.query.records &= loaded_bytes < wanted.bytes && self.inner.clock.now() < defer_records_at;
                    for (at, read) in self.read_list_chunks(requested, &query, piece, end.as_ref()).await? {
                        match read {
                            Ok((keys, whole)) => {
                                loaded_bytes += keys.iter().map(|(_, listed)| listed.record_bytes()).sum::<usize>();
                                if !merge.feed(at, keys, whole) {
                                    return Err(ReplicaError::Damaged);
                                }
                            }
                            Err(error) => {
                                merge.close(at);
                                listing.unable.push((streams[at], error));
                            }
                        }
                    }
                }
            }
        }

        let mut keys = page.keys;
        if wanted.records && keys.iter().any(|(.., listed)| wanted.lacks_record(listed)) {
            keys = self.load_deferred_records(keys, wanted, deadline, &mut listing).await?;
        }

        // Drop partial results of failed partitions. Also drop fully expired objects, to agree with replicas that have
        // removed them.
        let is_included = |partition: PartitionId, listed: &LocalListEntry| {
            let bucket = wanted.bucket.as_str().as_bytes();
            let outlived =
                wanted.dead && listed.record.as_ref().is_some_and(|record| self.is_outlived(partition, bucket, record));
            !listing.has_failed(partition) && !outlived
        };
        keys.retain(|(partition, _, listed)| is_included(*partition, listed));
        listing.keys = keys.into_iter().map(|(_, key, listed)| (key, listed)).collect();
        Ok(listing)
    }

    /// Returns an error if the partition is unsynced or has a quarantined key in the requested range.
    fn cannot_list(&self, partition: PartitionId, wanted: &RangeQuery) -> Option<ReplicaError> {
        let health = &self.inner.health;
        if !self.inner.identity.may_vote() || !health.is_synced(partition) {
            return Some(ReplicaError::Syncing);
        }
        if health.is_healthy() {
            return None;
        }

        let prefix = query_prefix(partition, wanted);
        let damaged = health.quarantined().into_iter().any(|(_, stored)| {
            let key = stored.starts_with(&prefix).then(|| stored.slice(prefix.len() - wanted.prefix.len()..));
            key.is_some_and(|key| wanted.range.contains(&key) && wanted.range.position_of(key) > wanted.after)
        });
        damaged.then_some(ReplicaError::Damaged)
    }

    /// Reads the next chunks of the streams, given as (index, partition, key to resume after). Runs one job per storage
    /// thread, each of which advances at least one stream.
    async fn read_list_chunks(
        &self,
        requested: Vec<(usize, PartitionId, Bytes)>,
        wanted: &RangeQuery,
        max: usize,
        end: Option<&Bytes>,
    ) -> Result<ListChunks, ReplicaError> {
        let threads = self.inner.queues.len();
        let mut by_thread: BTreeMap<usize, Vec<(usize, PartitionId, Bytes)>> = BTreeMap::new();
        for stream in requested {
            by_thread.entry(stream.1.0 as usize % threads).or_default().push(stream);
        }

        let mut answers = Vec::with_capacity(by_thread.len());
        for group in by_thread.into_values() {
            let (answer, answered) = oneshot::channel();
            let partition = group[0].1;
            let wanted = wanted.clone();
            let end = end.cloned();
            let job = move |shard: &Shard| drop(answer.send(shard.read_list_chunks(group, &wanted, max, end.as_ref())));
            self.send(partition, Op::Run(Box::new(job)))?;
            answers.push(answered);
        }

        let mut pieces = Vec::new();
        for answered in answers {
            pieces.extend(answered.await.map_err(|_| ReplicaError::Stopping)?);
        }
        Ok(pieces)
    }
}

/// Returns the storage key prefix that a query covers in a partition.
fn query_prefix(partition: PartitionId, wanted: &RangeQuery) -> Bytes {
    let front = bucket_prefix(partition, &wanted.bucket);
    let mut prefix = BytesMut::with_capacity(front.len() + 8 + wanted.prefix.len());
    prefix.put_slice(&front);
    prefix.put_u64(wanted.generation);
    prefix.put_slice(&wanted.prefix);
    prefix.freeze()
}

/// The remaining work budget of one storage job.
struct JobBudget<'a> {
    entries: usize,
    bytes: usize,
    clock: &'a dyn Clock,
    until: Mono,
}

impl<'a> JobBudget<'a> {
    fn start(clock: &'a dyn Clock) -> Self {
        Self { entries: SCANNED, bytes: BYTES, clock, until: clock.now() + JOB_TIME }
    }

    fn is_spent(&self) -> bool {
        self.entries == 0 || self.bytes == 0 || self.clock.now() >= self.until
    }
}

impl Shard {
    fn read_list_chunks(
        &self,
        requested: Vec<(usize, PartitionId, Bytes)>,
        wanted: &RangeQuery,
        max: usize,
        last_key: Option<&Bytes>,
    ) -> ListChunks {
        let mut budget = JobBudget::start(&*self.env.clock);
        let mut pieces = Vec::with_capacity(requested.len());
        for (at, partition, after) in requested {
            pieces.push((at, self.read_list_chunk(partition, &after, wanted, max, last_key, &mut budget)));
            if budget.is_spent() {
                break;
            }
        }
        pieces
    }

    /// Reads up to `max` keys of a partition, starting after `behind`. The partition counts as ending at `last_key`.
    fn read_list_chunk(
        &self,
        partition: PartitionId,
        behind: &Bytes,
        wanted: &RangeQuery,
        max: usize,
        last_key: Option<&Bytes>,
        budget: &mut JobBudget<'_>,
    ) -> Result<ListChunk, ReplicaError> {
        let prefix = query_prefix(partition, wanted);
        let head = prefix.len() - wanted.prefix.len();
        let (from, to) = wanted.stored_bounds(&prefix, behind);
        let from = Included(&from[..]);
        let to = to.as_deref().map_or(Unbounded, Excluded);
        let entries = if wanted.range.reverse {
            self.storage.scan_reverse(Keyspace::Index, from, to)
        } else {
            self.storage.scan(Keyspace::Index, from, to)
        };

        let scans_records = wanted.records && max >= MIN_SCANNED_RECORDS;
        let mut records = RecordScan(scans_records.then(|| self.storage.scan_records(from, to, wanted.range.reverse)));
        let mut dead = 0;
        let mut keys = Vec::with_capacity(max.min(SCANNED));
        let mut passed = Vec::new();
        let remember = |passed: &[Bytes], is_complete| {
            if wanted.range.is_plain() {
                self.next_keys.record(partition, prefix.clone(), wanted, behind, passed, is_complete);
            }
        };

        // Charge for the seek.
        budget.entries = budget.entries.saturating_sub(8);
        for (scanned, entry) in (1..).zip(entries) {
            let (stored, entry) = entry?;
            // The first clone of a position would allocate, so the last one is derived again.
            let position = || wanted.range.position_of(stored.slice(head..));
            let key = position();
            passed.extend(wanted.range.is_plain().then(position));
            if last_key.is_some_and(|last_key| key > last_key) {
                remember(&passed, false);
                return Ok((keys, None));
            }

            budget.entries = budget.entries.saturating_sub(1);
            if let Some(listed) = self.list_entry(partition, &stored, &entry, wanted, &mut records, budget)? {
                dead += usize::from(listed.siblings == 0);
                keys.push((key, listed));
            }
            if wanted.counted(keys.len(), dead) >= max || scanned >= keys.len() + MAX_SKIPPED || budget.is_spent() {
                remember(&passed, false);
                return Ok((keys, Some(position())));
            }
        }

        remember(&passed, true);
        Ok((keys, None))
    }

    /// Returns a key's listing entry, or `None` if the query excludes it.
    fn list_entry(
        &self,
        partition: PartitionId,
        stored: &Bytes,
        entry: &[u8],
        wanted: &RangeQuery,
        records: &mut RecordScan<'_>,
        budget: &mut JobBudget<'_>,
    ) -> Result<Option<LocalListEntry>, ReplicaError> {
        if self.health.is_quarantined(stored) {
            return Err(ReplicaError::Damaged);
        }

        let indexed = index_visibility(entry);
        match indexed {
            Some((_, ListVisibility::Dead)) if !wanted.dead => return Ok(None),
            Some((digest, ListVisibility::Dead)) if !wanted.records => {
                return Ok(Some(LocalListEntry { digest, siblings: 0, expired: 0, record: None }));
            }
            Some((digest, ListVisibility::Lasts(siblings))) if !wanted.records => {
                return Ok(Some(LocalListEntry { digest, siblings, expired: 0, record: None }));
            }
            Some((digest, ListVisibility::Read)) => match has_expired(entry, wanted.now) {
                Some(true) if !wanted.dead => return Ok(None),
                Some(true) if !wanted.reads_expired() => {
                    return Ok(Some(LocalListEntry { digest, siblings: 0, expired: 1, record: None }));
                }
                Some(false) if !wanted.records => {
                    return Ok(Some(LocalListEntry { digest, siblings: 1, expired: 0, record: None }));
                }
                _ => {}
            },
            _ => {}
        }

        budget.entries = budget.entries.saturating_sub(READ_COSTS);
        let place = Place { partition, leaf: 0, stored: stored.clone() };
        let record = match records.advance_to(stored) {
            None => self.read(&place)?,
            scanned => scanned,
        };
        let Some(record) = record else {
            // An indexed key without a record indicates corruption.
            return Err(self.quarantine(&place, "the key has an index entry but no record"));
        };
        budget.bytes = budget.bytes.saturating_sub(record.len());

        let digest = digest_of_record(&record);
        // The usual record needs no decoding, because the index's digest shows that it is intact.
        let has_plain_values = matches!(wanted.kind, Some(BucketKind::Siblings | BucketKind::LastWriteWins));
        if has_plain_values && indexed == Some((digest, ListVisibility::Lasts(1))) {
            return Ok(Some(LocalListEntry { digest, siblings: 1, expired: 0, record: Some(record) }));
        }

        let object = decode_object(record.clone()).map_err(|error| self.quarantine(&place, &error.to_string()))?;
        let (siblings, expired) = sibling_counts(&object, wanted.now);
        if siblings == 0 && !wanted.dead {
            return Ok(None);
        }
        let listed = LocalListEntry { digest, siblings, expired, record: None };
        let is_omitted =
            wanted.savings.omits_expired && listed.is_expired() && !object.is_locked() && !object.has_promise();
        Ok(Some(LocalListEntry { record: (wanted.records && !is_omitted).then_some(record), ..listed }))
    }
}

/// Counts an object's visible and expired siblings at `now`.
pub(in crate::dynamo::replica) fn sibling_counts(object: &crate::protocol::causality::Object, now: Wall) -> (u32, u32) {
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    (count(crate::kv::views(object, now).len()), count(crate::kv::expired(object, now)))
}

#[cfg(test)]
mod tests;
