//! Reads the objects in a member's part of a snapshot, without starting a node on it.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;

use crate::dynamo::replica::hints::{Hint, hint_key, target_of};
use crate::dynamo::replica::place::{Place, name_of};
use crate::dynamo::replica::upkeep::class::bucket_prefix;
use crate::dynamo::replica::upkeep::gc::GcStates;
use crate::platform::storage::{Batch, Durability, Entry, Keyspace, Storage, StorageError};
use crate::protocol::causality::{Object, decode_object};
use crate::protocol::gc::Epoch;
use crate::protocol::types::{Bucket, Key, PartitionId, StoreId, prefix_end};

const BATCH_BYTES: usize = 4 << 20;

/// Objects in the order of their keys.
pub(crate) type Objects<'a> = Box<dyn Iterator<Item = Result<(Key, Object), StorageError>> + 'a>;

/// The keys of one partition and generation of a bucket that start with a prefix.
pub(crate) struct KeyRange {
    partition: PartitionId,
    /// The start of their storage keys.
    front: Vec<u8>,
    /// The length of the part of `front` before the prefix.
    bucket_bytes: usize,
}

impl KeyRange {
    pub(crate) fn new(partition: PartitionId, bucket: &Bucket, generation: u64, prefix: &[u8]) -> Self {
        let front = [&bucket_prefix(partition, bucket)[..], &generation.to_be_bytes(), prefix].concat();
        Self { partition, bucket_bytes: front.len() - prefix.len(), front }
    }
}

pub(crate) struct CopiedStore {
    storage: Box<dyn Storage>,
    gc: GcStates,
    /// The members for which the store has hints.
    hint_targets: BTreeSet<StoreId>,
    /// The key of the first hint for each member, partition and bucket generation.
    first_hints: BTreeSet<Bytes>,
}

impl CopiedStore {
    pub(crate) fn open(storage: Box<dyn Storage>, partitions: u32) -> Result<Self, StorageError> {
        let mut first_hints = BTreeSet::new();
        skip_through(&*storage, Keyspace::Hints, |key| {
            let name = target_of(key).and_then(|(_, stored)| name_of(&stored));
            let length = key.len() - name.map_or(0, |(id, _)| id.key.as_bytes().len());
            first_hints.insert(key.clone());
            length
        })?;
        let hint_targets = first_hints.iter().filter_map(|key| Some(target_of(key)?.0)).collect();
        Ok(Self { gc: GcStates::open(&*storage, partitions)?, storage, hint_targets, first_hints })
    }

    /// Copies the objects and hints of some ranges to an empty store, and reads from that one instead.
    pub(crate) fn extract(
        self,
        ranges: impl Iterator<Item = KeyRange>,
        to: Box<dyn Storage>,
    ) -> Result<Self, StorageError> {
        let mut batch = Batch::new();
        let mut bytes = 0;
        let mut put = |keyspace, key: Bytes, value: Bytes| {
            bytes += key.len() + value.len();
            batch.put(keyspace, key, value);
            if bytes < BATCH_BYTES {
                return Ok(());
            }
            bytes = 0;
            to.commit(std::mem::take(&mut batch), Durability::Os).map(drop)
        };

        for range in ranges {
            for entry in scan_prefix(&*self.storage, Keyspace::Index, &range.front) {
                let (stored, indexed) = entry?;
                let Some(record) = self.storage.get(Keyspace::Objects, &stored)? else { continue };
                put(Keyspace::Index, stored.clone(), indexed)?;
                put(Keyspace::Objects, stored, record)?;
            }
            for target in &self.hint_targets {
                for entry in scan_prefix(&*self.storage, Keyspace::Hints, &hint_key(*target, &range.front)) {
                    entry.and_then(|(key, hint)| put(Keyspace::Hints, key, hint))?;
                }
            }
        }

        to.commit(batch, Durability::Os)?;
        Ok(Self { storage: to, ..self })
    }

    /// Returns the buckets and generations of all objects and hints.
    pub(crate) fn buckets(&self) -> Result<BTreeSet<(Bucket, u64)>, StorageError> {
        let hinted = self.first_hints.iter().filter_map(|key| name_of(&target_of(key)?.1));
        let mut found: BTreeSet<_> = hinted.map(|(id, generation)| (id.bucket, generation)).collect();
        skip_through(&*self.storage, Keyspace::Index, |key| {
            let Some((id, generation)) = name_of(key) else { return key.len() };
            found.insert((id.bucket, generation));
            key.len() - id.key.as_bytes().len()
        })?;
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

    /// Looks up the keys in the index. A scan of the records would also load their neighbours, which can be large.
    pub(crate) fn objects(&self, range: &KeyRange) -> Objects<'_> {
        let entries = scan_prefix(&*self.storage, Keyspace::Index, &range.front);
        let load = |entry: Entry| {
            let (stored, _) = entry?;
            let record = self.storage.get(Keyspace::Objects, &stored)?;
            record.map(|record| decode(Keyspace::Objects, &stored, record)).transpose()
        };
        Box::new(entries.filter_map(move |entry| load(entry).transpose()))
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
            let entries = scan_prefix(&*self.storage, Keyspace::Hints, &front);
            Box::new(entries.filter_map(move |entry| entry.map_or_else(|error| Some(Err(error)), object)))
                as Objects<'_>
        };
        let has_hints = |target: &&StoreId| {
            let front = hint_key(**target, &range.front[..range.bucket_bytes]);
            self.first_hints.range(front.clone()..).next().is_some_and(|key| key.starts_with(&front))
        };
        self.hint_targets.iter().filter(has_hints).map(of_target).collect()
    }

    /// Decodes every object and hinted object.
    pub(crate) fn check(&self) -> Result<(), StorageError> {
        let all = KeyRange { partition: PartitionId(0), front: Vec::new(), bucket_bytes: 0 };
        self.hinted(&all, Epoch::FIRST).into_iter().flatten().try_for_each(|object| object.map(drop))?;
        self.storage.scan(Keyspace::Objects, Unbounded, Unbounded).try_for_each(|entry| {
            let (stored, record) = entry?;
            decode(Keyspace::Objects, &stored, record).map(drop)
        })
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
) -> Box<dyn Iterator<Item = Entry> + 'a> {
    storage.scan(keyspace, Included(prefix), prefix_end(prefix).as_deref().map_or(Unbounded, Excluded))
}

/// Visits the keys of a keyspace. `visit` returns a length, and the keys that share that many bytes are skipped.
fn skip_through(
    storage: &dyn Storage,
    keyspace: Keyspace,
    mut visit: impl FnMut(&Bytes) -> usize,
) -> Result<(), StorageError> {
    let mut next = Some(Vec::new());
    while let Some(from) = next
        && let Some((key, _)) = storage.scan(keyspace, Included(&from), Unbounded).next().transpose()?
    {
        next = prefix_end(&key[..visit(&key).min(key.len())]);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::env::Entropy;
    use crate::platform::storage::memory::MemoryStorage;

    #[test]
    fn extract_keeps_only_the_objects_and_hints_of_its_ranges() {
        let empty = || Box::new(MemoryStorage::ephemeral(Entropy::seeded(1).into()));
        let range = |bucket, key| KeyRange::new(PartitionId(0), &Bucket::new(bucket).unwrap(), 0, key);
        let mut batch = Batch::new();
        for bucket in ["kept", "other"] {
            let stored = range(bucket, b"k").front;
            batch.put(Keyspace::Hints, hint_key(StoreId::from_bits(1), &stored), bucket);
            batch.put(Keyspace::Index, stored.clone(), bucket);
            batch.put(Keyspace::Objects, stored, bucket);
        }
        let whole = empty();
        whole.commit(batch, Durability::Os).unwrap();
        let part = CopiedStore::open(whole, 1).unwrap().extract([range("kept", b"")].into_iter(), empty()).unwrap();
        for keyspace in [Keyspace::Hints, Keyspace::Index, Keyspace::Objects] {
            let values: Vec<_> =
                part.storage.scan(keyspace, Unbounded, Unbounded).map(|entry| entry.unwrap().1).collect();
            assert_eq!(values, ["kept"]);
        }
    }
}
