//! Consistency check of index entries and Merkle leaves against the stored records. Simulations run it at the end of
//! each run (I-CONVERGE); scrub does the same incrementally.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;

use super::census::{ROWS, audit_rows};
use super::class::{bucket_prefix_of, load_classes};
use crate::dynamo::replica::index::{index_digest, is_entry_of};
use crate::dynamo::replica::place::{Place, leaf_key, name_of};
use crate::dynamo::replica::secondary::audit_indexes;
use crate::platform::storage::{Keyspace, Storage, StorageError};
use crate::protocol::causality::{decode_object, digest_of_record};
use crate::protocol::merkle::{hour_of, leaf_element};
use crate::protocol::ring::Grid;

/// The result of a store consistency check.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Audit {
    /// Every record, by stored key.
    pub records: BTreeMap<Bytes, Bytes>,
    /// Descriptions of the inconsistencies found.
    pub wrong: Vec<String>,
}

/// Reads the whole store and checks the index, Merkle leaves, census and secondary indexes against the records.
pub fn audit(storage: &dyn Storage, grid: Grid) -> Result<Audit, StorageError> {
    let mut audit = Audit::default();
    let classes = load_classes(storage)?;
    let mut leaves: BTreeMap<Bytes, u128> = BTreeMap::new();
    let mut index: BTreeMap<Bytes, Bytes> =
        storage.scan(Keyspace::Index, Unbounded, Unbounded).collect::<Result<_, _>>()?;

    for entry in storage.scan(Keyspace::Objects, Unbounded, Unbounded) {
        let (stored, record) = entry?;
        let key = stored.escape_ascii();
        let digest = digest_of_record(&record);
        let entry = index.remove(&stored);
        match (decode_object(record.clone()), name_of(&stored)) {
            (Ok(object), Some((id, generation))) => {
                let hour = hour_of(object.horizon());
                let indexed = entry.as_deref().and_then(index_digest);
                let whole = entry.as_ref().is_none_or(|entry| entry[0] < 2 || is_entry_of(entry, &digest, &object));
                if indexed != Some((digest, hour)) || !whole {
                    audit.wrong.push(format!("{key}: the index entry does not match the record"));
                }
                let place = Place::of(grid, &id, generation);
                let class = classes.get(&bucket_prefix_of(&stored)).copied().unwrap_or(0);
                let leaf = leaves.entry(leaf_key(place.partition, class, hour, place.leaf)).or_default();
                *leaf = leaf.wrapping_add(leaf_element(&stored, &digest));
            }
            (Err(bad), _) => audit.wrong.push(format!("{key}: the record cannot be decoded: {bad}")),
            (_, None) => audit.wrong.push(format!("{key}: malformed storage key")),
        }
        audit.records.insert(stored, record);
    }

    audit
        .wrong
        .extend(index.keys().map(|stored| format!("{}: an index entry without a record", stored.escape_ascii())));

    for entry in storage.scan(Keyspace::Merkle, Unbounded, Excluded(ROWS)) {
        let (leaf, sum) = entry?;
        let sum = sum.as_ref().try_into().map_or(0, u128::from_le_bytes);
        if leaves.remove(&leaf).unwrap_or_default() != sum {
            audit.wrong.push(format!("leaf {}: not the sum of its objects", leaf.escape_ascii()));
        }
    }
    let missing = leaves.iter().filter(|(_, sum)| **sum != 0);
    audit.wrong.extend(missing.map(|(leaf, _)| format!("leaf {}: missing", leaf.escape_ascii())));

    audit.wrong.extend(audit_rows(storage, &audit.records)?);
    audit.wrong.extend(audit_indexes(storage, grid, &audit.records)?);
    Ok(audit)
}
