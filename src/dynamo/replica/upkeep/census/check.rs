//! Compares the stored census with the records, as part of an [audit](super::super::audit()).

use std::collections::BTreeMap;

use bytes::Bytes;

use super::super::leaves::decode_sum;
use super::Contribution;
use super::rows::{self, Table, generation_prefix};
use crate::platform::storage::{Keyspace, Storage, StorageError, meta_keys};
use crate::protocol::causality::decode_object;
use crate::protocol::types::collect::CollectMap as _;

/// Describes each row that differs from what the records require. Ignores a census that the next start discards.
pub(in crate::dynamo::replica) fn audit_rows(
    storage: &dyn Storage,
    records: &BTreeMap<Bytes, Bytes>,
) -> Result<Vec<String>, StorageError> {
    if !rows::are_current(storage, &storage.get(Keyspace::Meta, meta_keys::BOOT_ID)?.unwrap_or_default())? {
        return Ok(Vec::new());
    }

    let read = |table: Table| table.all().scan(storage, Keyspace::Merkle).collect::<Result<BTreeMap<_, _>, _>>();
    let cursors = read(Table::Cursors)?;
    let sizes = read(Table::Sizes)?.into_iter().chain(read(Table::Expiring)?).map(|(row, sum)| (row, decode_sum(&sum)));
    let mut surplus: BTreeMap<Bytes, u128> =
        sizes.chain(read(Table::Due)?.into_keys().map(|row| (row, 1))).collect_map();
    let mut subtract = |row, amount| {
        let sum = surplus.entry(row).or_default();
        *sum = sum.wrapping_sub(amount);
    };

    for (stored, record) in records {
        let cursor = stored.get(..size_of::<u32>()).and_then(|partition| cursors.get(&Table::Cursors.row(partition)));
        if cursor.is_none_or(|last| stored <= last)
            && let Ok(object) = decode_object(record.clone())
        {
            let Contribution { due, size, expiring } = Contribution::of(stored, &object);
            subtract(Table::Sizes.row(generation_prefix(stored)), size.to_sum());
            expiring.into_iter().for_each(|expiring| subtract(expiring.row(stored), expiring.size.to_sum()));
            due.into_iter().flatten().for_each(|due| subtract(due.row(stored), 1));
        }
    }

    let wrong = surplus.into_iter().filter(|(_, sum)| *sum != 0);
    Ok(wrong.map(|(row, _)| format!("census row {}: does not match the records", row.escape_ascii())).collect())
}
