//! Reads the objects in a member's part of a snapshot, without starting a node on it.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;

use super::class::{bucket_prefix, prefix_end};
use super::gc::GcStates;
use super::hints::{Hint, hint_key, target_of};
use super::place::{Place, name_of};
use crate::platform::storage::{Keyspace, Storage, StorageError};
use crate::protocol::causality::{Object, decode_object};
use crate::protocol::gc::Epoch;
use crate::protocol::types::{Bucket, Key, PartitionId, StoreId};

/// Objects in the order of their keys.
pub(crate) type Objects<'a> = Box<dyn Iterator<Item = Result<(Key, Object), StorageError>> + 'a>;

/// The keys of one partition and generation of a bucket that start with a prefix.
pub(crate) struct KeyRange {
    partition: PartitionId,
    /// The start of their storage keys.
    front: Vec<u8>,
}

impl KeyRange {
    pub(crate) fn new(partition: PartitionId, bucket: &Bucket, generation: u64, prefix: &[u8]) -> Self {
        Self { partition, front: [&bucket_prefix(partition, bucket)[..], &generation.to_be_bytes(), prefix].concat() }
    }
}

pub(crate) struct CopiedStore {
    storage: Box<dyn Storage>,
    gc: GcStates,
    /// The members for which the store has hints.
    hint_targets: Vec<StoreId>,
}

impl CopiedStore {
    pub(crate) fn open(storage: Box<dyn Storage>, partitions: u32) -> Result<Self, StorageError> {
        let mut hint_targets = Vec::new();
        skip_through(&*storage, Keyspace::Hints, &[], |key| {
            hint_targets.extend(target_of(key).map(|(target, _)| target));
            size_of::<u128>()
        })?;
        Ok(Self { gc: GcStates::open(&*storage, partitions)?, storage, hint_targets })
    }

    /// Returns the buckets and generations of all objects and hints.
    pub(crate) fn buckets(&self) -> Result<BTreeSet<(Bucket, u64)>, StorageError> {
        let mut found = BTreeSet::new();
        let hints = self.hint_targets.iter().map(|target| (Keyspace::Hints, hint_key(*target, &[])));
        for (keyspace, front) in hints.chain([(Keyspace::Objects, Bytes::new())]) {
            skip_through(&*self.storage, keyspace, &front, |key| {
                let Some((id, generation)) = name_of(&key.slice(front.len()..)) else { return key.len() };
                found.insert((id.bucket, generation));
                key.len() - id.key.as_bytes().len()
            })?;
        }
        Ok(found)
    }

    /// Returns the GC epoch before which this store accepts no object of the range.
    pub(crate) fn sealed(&self, range: &KeyRange) -> Epoch {
        self.gc.of(range.partition).map_or(Epoch::FIRST, |state| state.sealed())
    }

    pub(crate) fn get(&self, place: &Place) -> Result<Option<Object>, StorageError> {
        let record = self.storage.get(Keyspace::Objects, &place.stored)?;
        record.map(|record| Ok(decode(Keyspace::Objects, &place.stored, record)?.1)).transpose()
    }

    pub(crate) fn objects(&self, range: &KeyRange) -> Objects<'_> {
        let entries = scan_prefix(&*self.storage, Keyspace::Objects, &range.front, &range.front);
        Box::new(entries.map(|entry| entry.and_then(|(stored, record)| decode(Keyspace::Objects, &stored, record))))
    }

    /// Returns the objects that this store keeps as a fallback, for each owner. Like the owners, it ignores those from
    /// before the `sealed` epoch, whose tombstones may be gone.
    pub(crate) fn hinted(&self, range: &KeyRange, sealed: Epoch) -> Vec<Objects<'_>> {
        let object = move |(key, value): (Bytes, Bytes)| {
            let kept = Hint::decode(&value)?.kept.filter(|kept| Epoch(kept.epoch) >= sealed)?;
            Some(decode(Keyspace::Hints, &target_of(&key)?.1, kept.record))
        };
        let of_target = |target: &StoreId| {
            let front = hint_key(*target, &range.front);
            let entries = scan_prefix(&*self.storage, Keyspace::Hints, &front, &front);
            Box::new(entries.filter_map(move |entry| entry.map_or_else(|error| Some(Err(error)), object)))
                as Objects<'_>
        };
        self.hint_targets.iter().map(of_target).collect()
    }

    /// Decodes every object and hinted object.
    pub(crate) fn check(&self) -> Result<(), StorageError> {
        let all = KeyRange { partition: PartitionId(0), front: Vec::new() };
        let objects = self.hinted(&all, Epoch::FIRST).into_iter().chain([self.objects(&all)]);
        objects.flatten().try_for_each(|object| object.map(drop))
    }
}

fn decode(keyspace: Keyspace, stored: &Bytes, record: Bytes) -> Result<(Key, Object), StorageError> {
    let damaged = |detail| StorageError::Corrupt { keyspace, detail };
    let (id, _) = name_of(stored).ok_or_else(|| damaged("a record has a malformed key".to_owned()))?;
    let object = decode_object(record).map_err(|error| damaged(format!("{id}: {error}")))?;
    Ok((id.key, object))
}

fn scan_prefix<'a>(
    storage: &'a dyn Storage,
    keyspace: Keyspace,
    prefix: &[u8],
    from: &[u8],
) -> Box<dyn Iterator<Item = crate::platform::storage::Entry> + 'a> {
    storage.scan(keyspace, Included(from), prefix_end(prefix).as_deref().map_or(Unbounded, Excluded))
}

/// Visits keys that start with `prefix`. `visit` returns a length, and the keys that share that many bytes are skipped.
fn skip_through(
    storage: &dyn Storage,
    keyspace: Keyspace,
    prefix: &[u8],
    mut visit: impl FnMut(&Bytes) -> usize,
) -> Result<(), StorageError> {
    let mut next = Some(prefix.to_vec());
    while let Some(from) = next
        && let Some((key, _)) = scan_prefix(storage, keyspace, prefix, &from).next().transpose()?
    {
        next = prefix_end(&key[..visit(&key).min(key.len())]);
    }
    Ok(())
}
