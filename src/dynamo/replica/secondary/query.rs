//! Lists a range of an index's entries with the digests of their records. The coordinator matches the values.
//!
//! **All entries of a reply come from one scan**, which reads one state of the store. A key whose term changes could otherwise
//! move from the range of a later scan into that of an earlier one.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::super::{Listing, LocalListEntry, Place, RangeQuery, ReplicaError};
use super::{IndexPhase, LocalIndex, LocalIndexes};
use crate::dynamo::replica::requests::list::sibling_counts;
use crate::dynamo::replica::upkeep::scan::{end_of, successor};
use crate::platform::env::{Bug, Clock};
use crate::platform::storage::{Keyspace, Storage, StorageError};
use crate::protocol::causality::{decode_object, digest_of_record};
use crate::protocol::index::IndexId;
use crate::protocol::ring::Grid;
use crate::protocol::types::{Mono, PartitionId, Wall};

/// Maximum entries of other partitions or prefixes that one scan passes over.
const MAX_UNWANTED: usize = 16_384;
/// Bytes of requested entries at which a scan ends.
const MAX_SCAN_BYTES: usize = 4 << 20;
/// Time after which a job that loads records yields its reader thread.
const JOB_TIME: Duration = Duration::from_millis(5);

/// The state of one reply, which passes from job to job.
struct EntryScan {
    index: Arc<LocalIndex>,
    grid: Grid,
    partitions: Vec<PartitionId>,
    wanted: RangeQuery,
    /// The number of requested entries for the next scan, unless another scan would reach no further.
    next_scan: Option<usize>,
    /// The scanned entries whose records are not loaded yet.
    unloaded: VecDeque<(Bytes, Place)>,
    /// The result for each storage key that has been loaded, without its record.
    loaded: BTreeMap<Bytes, Option<LocalListEntry>>,
    /// The last position that the scan has passed, or `None` if it has reached the end of the range.
    scanned_through: Option<Bytes>,
    /// Its `whole` is the last position handled, whether or not that is listed.
    listing: Listing,
    bytes: usize,
    /// The number of entries that all scans have passed.
    scanned: u64,
    unreadable: Vec<Place>,
}

impl EntryScan {
    fn is_finished(&self) -> bool {
        let is_full = self.listing.keys.len() >= self.wanted.keys || self.bytes >= self.wanted.bytes;
        is_full || self.unloaded.is_empty() && self.next_scan.is_none()
    }

    /// Returns the inclusive and the exclusive bound of the rows that follow a position.
    fn rows_after(&self, position: Bytes) -> (Bytes, Bytes) {
        let range = &self.wanted.range;
        let from = self.index.row_of(&range.start);
        let to = range.end.as_ref().map_or_else(|| end_of(&self.index.row_of(&[])), |end| self.index.row_of(end));
        match (!position.is_empty()).then(|| self.index.row_of(&range.key_at(position))) {
            None => (from, to),
            Some(last) if range.reverse => (from, to.min(last)),
            Some(last) => (from.max(successor(&last)), to),
        }
    }

    /// Runs one job. If expired values have left the reply short, it starts again with a longer scan.
    fn advance(mut self, storage: &dyn Storage, clock: &dyn Clock, deadline: Mono) -> Result<Self, StorageError> {
        let began = clock.now();
        if self.unloaded.is_empty()
            && let Some(entries) = self.next_scan.take()
        {
            // The records get the other half of the time.
            self.scan(storage, entries, &|| clock.now() >= began + deadline.since(began) / 2)?;
        }

        while let Some((entry, place)) = self.unloaded.pop_front() {
            let listed = self.load_once(storage, place);
            self.bytes += listed.as_ref().map_or(0, |_| entry.len());
            let position = self.wanted.range.position_of(entry);
            self.listing.keys.extend(listed.map(|listed| (position.clone(), listed)));
            self.listing.whole = Some(position);
            if self.is_finished() || clock.now() >= began + JOB_TIME {
                break;
            }
        }

        if self.unloaded.is_empty() {
            self.listing.whole = self.scanned_through.clone();
        }
        Ok(self)
    }

    /// Discards the reply so far, and collects up to `entries` requested entries. Passes at least one entry.
    fn scan(&mut self, storage: &dyn Storage, entries: usize, is_late: &dyn Fn() -> bool) -> Result<(), StorageError> {
        self.listing = Listing::default();
        self.bytes = 0;
        self.loaded.clear();

        let (from, to) = self.rows_after(self.wanted.after.clone());
        let mut rows = if self.wanted.range.reverse {
            storage.scan_reverse(Keyspace::Meta, Included(&from), Excluded(&to))
        } else {
            storage.scan(Keyspace::Meta, Included(&from), Excluded(&to))
        };

        let mut unwanted = 0;
        let mut bytes = 0;
        self.scanned_through = None;
        while let Some(row) = rows.next() {
            let entry = LocalIndex::entry_in(&row?.0);
            self.scanned += 1;
            if let Some(place) = self.requested_place(&entry) {
                bytes += entry.len() + place.stored.len();
                self.unloaded.push_back((entry.clone(), place));
            } else {
                unwanted += 1;
            }
            let has_enough = self.unloaded.len() >= entries;
            if has_enough || unwanted >= MAX_UNWANTED || bytes >= MAX_SCAN_BYTES || is_late() {
                // A result of exactly `limit` rows needs no further page.
                self.scanned_through = rows.next().map(|_| self.wanted.range.position_of(entry));
                self.next_scan = (has_enough && self.scanned_through.is_some()).then_some(8 * entries);
                break;
            }
        }
        Ok(())
    }

    fn requested_place(&self, entry: &Bytes) -> Option<Place> {
        let key = self.index.codec.key_of(entry).filter(|key| key.as_bytes().starts_with(&self.wanted.prefix))?;
        let place = self.index.place_of(self.grid, key);
        // A leftover copy of another partition must not count toward that partition's quorum.
        self.partitions.binary_search(&place.partition).is_ok().then_some(place)
    }

    /// Loads a key for its first entry. Its other entries get no record.
    fn load_once(&mut self, storage: &dyn Storage, place: Place) -> Option<LocalListEntry> {
        if let Some(loaded) = self.loaded.get(&place.stored) {
            return loaded.clone();
        }
        let stored = place.stored.clone();
        let listed = self.load(storage, place);
        self.loaded.insert(stored, listed.as_ref().map(|listed| LocalListEntry { record: None, ..*listed }));
        listed
    }

    /// Returns `None` unless the key has a live value.
    fn load(&mut self, storage: &dyn Storage, place: Place) -> Option<LocalListEntry> {
        let record = storage.get(Keyspace::Objects, &place.stored).transpose()?.ok();
        let Some((object, record)) = record.and_then(|record| Some((decode_object(record.clone()).ok()?, record)))
        else {
            self.unreadable.push(place);
            return None;
        };

        let (siblings, expired) = sibling_counts(&object, self.wanted.now);
        (siblings > 0).then(|| {
            self.bytes += record.len();
            let digest = digest_of_record(&record);
            LocalListEntry { digest, siblings, expired, record: self.wanted.records.then_some(record) }
        })
    }
}

impl LocalIndexes<'_> {
    /// Lists the entries in `wanted.range` whose keys are in `partitions`, which must be sorted. The coordinator must
    /// discard a listing that reports any of them as unable.
    pub(crate) async fn list(
        self,
        id: IndexId,
        partitions: &[PartitionId],
        wanted: &RangeQuery,
        deadline: Mono,
    ) -> Result<Listing, ReplicaError> {
        let inner = &self.0.inner;
        let index = self.get(&wanted.bucket, id).ok_or(ReplicaError::Syncing)?;
        let unable = self.incomplete_partitions(&index, partitions, wanted.now)?;
        if !unable.is_empty() {
            return Ok(Listing { unable, ..Listing::default() });
        }

        let lists_all = inner.buggify.injects(Bug::QueryListsUnaskedPartitions);
        let mut scan = EntryScan {
            index,
            grid: inner.grid,
            partitions: if lists_all { inner.grid.partitions().collect() } else { partitions.to_vec() },
            wanted: wanted.clone(),
            next_scan: Some(wanted.keys),
            unloaded: VecDeque::new(),
            loaded: BTreeMap::new(),
            scanned_through: None,
            listing: Listing::default(),
            bytes: 0,
            scanned: 0,
            unreadable: Vec::new(),
        };

        // The time spreads the queries over the reader threads.
        let reader = PartitionId(wanted.now.0 as u32);
        loop {
            let clock = Arc::clone(&inner.clock);
            scan = self.0.run_read(reader, move |storage| scan.advance(storage, &*clock, deadline)).await??;
            if scan.is_finished() || inner.clock.now() >= deadline {
                break;
            }
        }

        inner.metrics.indexes.scanned.inc_by(scan.scanned);
        let mut listing = scan.listing;
        if inner.buggify.injects(Bug::QueryEndsAtLastMatch) {
            listing.whole = listing.whole.and(listing.keys.last().map(|(position, _)| position.clone()));
        }

        // A drop, a resync or a quarantine may have begun during the scan.
        listing.unable = self.incomplete_partitions(&scan.index, partitions, wanted.now)?;
        for place in scan.unreadable {
            listing.unable.push((place.partition, ReplicaError::Damaged));
            self.0.quarantine_key(place).await;
        }
        Ok(listing)
    }

    /// Returns those of `partitions` whose rows may be missing here. Fails unless the index is built.
    fn incomplete_partitions(
        self,
        index: &LocalIndex,
        partitions: &[PartitionId],
        coordinator_time: Wall,
    ) -> Result<Vec<(PartitionId, ReplicaError)>, ReplicaError> {
        let inner = &self.0.inner;
        let now = inner.identity.clock().time().known().unwrap_or(coordinator_time);
        if index.has_expired_beyond(now)
            && !index.keeps_expired_entries()
            && !inner.buggify.injects(Bug::QueryIgnoresClockSetBack)
        {
            return Err(ReplicaError::Syncing);
        }

        let is_built = index.phase() == IndexPhase::Built || inner.buggify.injects(Bug::QueryUsesUnbuiltIndex);
        if !is_built || !inner.identity.may_vote() {
            return Err(ReplicaError::Syncing);
        }

        let mut truncated = Vec::new();
        if !inner.buggify.injects(Bug::QueryUsesUnbuiltIndex) {
            truncated = index.tallies.lock().maybe_truncated(inner.grid, partitions);
        }
        let truncated = truncated.into_iter().map(|partition| (partition, ReplicaError::Syncing));
        if inner.health.is_healthy() {
            return Ok(truncated.collect());
        }
        let unsynced = inner.health.unsynced().into_iter().map(|partition| (partition, ReplicaError::Syncing));
        let damaged = inner.health.quarantined().into_iter().filter(|(_, stored)| index.covers(stored));
        let all = truncated.chain(unsynced).chain(damaged.map(|(partition, _)| (partition, ReplicaError::Damaged)));
        Ok(all.filter(|(partition, _)| partitions.binary_search(partition).is_ok()).collect())
    }
}
