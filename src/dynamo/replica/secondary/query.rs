//! Lists a range of an index's entries with the digests of their records. The coordinator matches the values.

use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::super::list::sibling_counts;
use super::super::scan::{end_of, successor};
use super::super::{Listing, LocalListEntry, Place, RangeQuery, ReplicaError};
use super::{IndexPhase, LocalIndex, LocalIndexes};
use crate::platform::env::{Bug, Clock};
use crate::platform::storage::{Keyspace, Storage, StorageError};
use crate::protocol::causality::{decode_object, digest_of_record};
use crate::protocol::index::IndexId;
use crate::protocol::ring::Grid;
use crate::protocol::types::{Mono, PartitionId};

/// Maximum entries that one reply passes over, because they are expired or of other partitions or prefixes.
const MAX_SKIPPED: usize = 4096;
/// Time after which a job yields its reader thread.
const JOB_TIME: Duration = Duration::from_millis(5);

/// The state of one reply, which passes from job to job.
struct EntryScan {
    index: Arc<LocalIndex>,
    grid: Grid,
    partitions: Vec<PartitionId>,
    wanted: RangeQuery,
    /// Its `whole` is the last position scanned, whether or not that is listed.
    listing: Listing,
    bytes: usize,
    skipped: usize,
    unreadable: Vec<Place>,
}

impl EntryScan {
    fn is_full(&self) -> bool {
        self.listing.keys.len() >= self.wanted.keys || self.bytes >= self.wanted.bytes || self.skipped >= MAX_SKIPPED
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

    /// Scans at least one more entry, unless the range has ended.
    fn advance(mut self, storage: &dyn Storage, clock: &dyn Clock) -> Result<Self, StorageError> {
        let until = clock.now() + JOB_TIME;
        let after = self.listing.whole.take().unwrap_or_default();
        let (from, to) = self.rows_after(after);
        let rows = match self.wanted.range.reverse {
            false => storage.scan(Keyspace::Meta, Included(&from), Excluded(&to)),
            true => storage.scan_reverse(Keyspace::Meta, Included(&from), Excluded(&to)),
        };
        for row in rows {
            let entry = LocalIndex::entry_in(&row?.0);
            let listed = self.load(storage, &entry);
            let position = self.wanted.range.position_of(entry);
            match listed {
                Some(listed) => self.listing.keys.push((position.clone(), listed)),
                None => self.skipped += 1,
            }
            if self.is_full() || clock.now() >= until {
                self.listing.whole = Some(position);
                break;
            }
        }
        Ok(self)
    }

    /// Returns `None` unless the entry's key is requested and has a live value.
    fn load(&mut self, storage: &dyn Storage, entry: &Bytes) -> Option<LocalListEntry> {
        let key = self.index.codec.key_of(entry).filter(|key| key.as_bytes().starts_with(&self.wanted.prefix))?;
        let place = self.index.place_of(self.grid, key);
        // A leftover copy of another partition must not count toward that partition's quorum.
        self.partitions.binary_search(&place.partition).ok()?;
        let record = storage.get(Keyspace::Objects, &place.stored).transpose()?.ok();
        let Some((object, record)) = record.and_then(|record| Some((decode_object(record.clone()).ok()?, record)))
        else {
            self.unreadable.push(place);
            return None;
        };
        let (siblings, expired) = sibling_counts(&object, self.wanted.now);
        (siblings > 0).then(|| {
            self.bytes += entry.len() + record.len();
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
        let unable = self.incomplete_partitions(&index, partitions)?;
        if !unable.is_empty() {
            return Ok(Listing { unable, ..Listing::default() });
        }
        let lists_all = inner.buggify.injects(Bug::QueryListsUnaskedPartitions);
        let mut scan = EntryScan {
            index,
            grid: inner.grid,
            partitions: if lists_all { inner.grid.partitions().collect() } else { partitions.to_vec() },
            wanted: wanted.clone(),
            listing: Listing { whole: Some(wanted.after.clone()), ..Listing::default() },
            bytes: 0,
            skipped: 0,
            unreadable: Vec::new(),
        };
        // The time spreads the queries over the reader threads.
        let reader = PartitionId(wanted.now.0 as u32);
        loop {
            let clock = Arc::clone(&inner.clock);
            scan = self.0.run_read(reader, move |storage| scan.advance(storage, &*clock)).await??;
            if scan.listing.whole.is_none() || scan.is_full() || inner.clock.now() >= deadline {
                break;
            }
        }
        inner.metrics.indexes.scanned.inc_by((scan.listing.keys.len() + scan.skipped) as u64);
        let mut listing = scan.listing;
        if inner.buggify.injects(Bug::QueryEndsAtLastMatch) {
            listing.whole = listing.whole.and(listing.keys.last().map(|(position, _)| position.clone()));
        }
        // A drop, a resync or a quarantine may have begun during the scan.
        listing.unable = self.incomplete_partitions(&scan.index, partitions)?;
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
    ) -> Result<Vec<(PartitionId, ReplicaError)>, ReplicaError> {
        let inner = &self.0.inner;
        let is_built = index.phase() == IndexPhase::Built || inner.buggify.injects(Bug::QueryUsesUnbuiltIndex);
        if !is_built || !inner.identity.may_vote() {
            return Err(ReplicaError::Syncing);
        }
        if inner.health.is_healthy() {
            return Ok(Vec::new());
        }
        let unsynced = inner.health.unsynced().into_iter().map(|partition| (partition, ReplicaError::Syncing));
        let damaged = inner.health.quarantined().into_iter().filter(|(_, stored)| index.covers(stored));
        let all = unsynced.chain(damaged.map(|(partition, _)| (partition, ReplicaError::Damaged)));
        Ok(all.filter(|(partition, _)| partitions.binary_search(partition).is_ok()).collect())
    }
}
