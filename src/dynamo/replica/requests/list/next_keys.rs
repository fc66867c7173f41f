//! Remembers where each partition's next keys are, so that a small page reads only the partitions that have a key in it.
//!
//! A scan records the index keys that it has passed. The storage thread forgets them before it adds a key with their prefix.
//! A deleted key may stay recorded, which only costs a seek. A listing therefore sees every write that a full scan would.

use std::collections::VecDeque;
use std::sync::MutexGuard;

use bytes::Bytes;

use super::LocalListQuery;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, PartitionId};

/// Number of scans that are remembered for each partition.
const MAX_SCANS: usize = 4;
/// Size of the keys that are remembered for each scan.
const MAX_BYTES: usize = 512;

/// The result of a scan. The partition has no other index key between `after` and the last of `keys`.
struct Scan {
    query: (Bucket, u64, Bytes),
    /// The query's prefix in storage.
    stored_prefix: Bytes,
    after: Bytes,
    keys: Vec<Bytes>,
    /// Whether no key follows.
    is_complete: bool,
}

impl Scan {
    /// Returns the first key after `after`, if the scan tells.
    fn next(&self, wanted: &LocalListQuery, after: &Bytes) -> Option<Option<&Bytes>> {
        let (bucket, generation, prefix) = &self.query;
        if (bucket, *generation, prefix) != (&wanted.bucket, wanted.generation, &wanted.prefix) || self.after > *after {
            return None;
        }
        Some(self.keys.iter().find(|key| *key > after)).filter(|next| next.is_some() || self.is_complete)
    }
}

pub(in crate::dynamo::replica) struct NextKeys(Vec<Mutex<VecDeque<Scan>>>);

impl NextKeys {
    pub(in crate::dynamo::replica) fn new(partitions: u32) -> Self {
        Self((0..partitions).map(|_| Mutex::default()).collect())
    }

    fn scans(&self, partition: PartitionId) -> Option<MutexGuard<'_, VecDeque<Scan>>> {
        Some(self.0.get(partition.0 as usize)?.lock())
    }

    /// Must be called on the partition's storage thread, before it commits an index entry.
    pub(in crate::dynamo::replica) fn forget(&self, partition: PartitionId, stored: &[u8]) {
        self.scans(partition)
            .iter_mut()
            .for_each(|scans| scans.retain(|scan| !stored.starts_with(&scan.stored_prefix)));
    }

    pub(in crate::dynamo::replica) fn forget_all(&self, partition: PartitionId) {
        self.scans(partition).iter_mut().for_each(|scans| scans.clear());
    }

    /// Records the index keys that follow `after`, as they are in storage.
    pub(super) fn record(
        &self,
        partition: PartitionId,
        stored_prefix: Bytes,
        wanted: &LocalListQuery,
        after: &Bytes,
        keys: &[Bytes],
        is_complete: bool,
    ) {
        let Some(mut scans) = self.scans(partition) else { return };
        // Keep the last keys, since the next page starts near them.
        let mut bytes = after.len();
        let fits = |key: &&Bytes| {
            bytes += key.len() + size_of::<Bytes>();
            bytes <= MAX_BYTES
        };
        let (dropped, kept) = keys.split_at(keys.len() - keys.iter().rev().take_while(fits).count());

        // This scan continues the one that had led to it.
        scans.retain(|scan| scan.next(wanted, after).is_none());
        scans.truncate(MAX_SCANS - 1);
        scans.push_front(Scan {
            query: (wanted.bucket.clone(), wanted.generation, Bytes::copy_from_slice(&wanted.prefix)),
            stored_prefix,
            after: Bytes::copy_from_slice(dropped.last().unwrap_or(after)),
            keys: kept.iter().map(|key| Bytes::copy_from_slice(key)).collect(),
            is_complete,
        });
    }

    /// Removes the partitions that have no key in the page. Returns the key at which the page must then end.
    pub(super) fn narrow(&self, partitions: &mut Vec<PartitionId>, wanted: &LocalListQuery) -> Option<Bytes> {
        let next_in = |partition: &PartitionId| {
            self.scans(*partition)?.iter().find_map(|scan| scan.next(wanted, &wanted.after)).map(|next| next.cloned())
        };
        let next: Vec<Option<Option<Bytes>>> = partitions.iter().map(next_in).collect();
        let mut known: Vec<&Bytes> = next.iter().flatten().flatten().collect();
        let end = (known.len() > wanted.keys).then(|| (*known.select_nth_unstable(wanted.keys).1).clone());

        let is_needed = |next: &Option<Option<Bytes>>| match next {
            None => true,
            Some(next) => next.as_ref().is_some_and(|next| end.as_ref().is_none_or(|end| next <= end)),
        };
        let mut needed = next.iter().map(is_needed);
        partitions.retain(|_| needed.next() == Some(true));
        end
    }
}
