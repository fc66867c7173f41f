//! Compares the secondary indexes with the records, as part of an [audit](crate::dynamo::replica::upkeep::audit()).

use std::collections::BTreeMap;

use bytes::Bytes;

use super::tally::Totals;
use super::{IndexPhase, IndexSet};
use crate::platform::storage::{Keyspace, Storage, StorageError, meta_keys};
use crate::protocol::causality::decode_object;
use crate::protocol::ring::Grid;

/// Describes each counted key that lacks an entry, and each wrong tally. Ignores tallies that the next start discards.
pub(in crate::dynamo::replica) fn audit_indexes(
    storage: &dyn Storage,
    grid: Grid,
    records: &BTreeMap<Bytes, Bytes>,
) -> Result<Vec<String>, StorageError> {
    let mut wrong = Vec::new();
    if storage.get(Keyspace::Meta, meta_keys::INDEX_TALLIES_RUN)? != storage.get(Keyspace::Meta, meta_keys::BOOT_ID)? {
        return Ok(wrong);
    }
    for index in IndexSet::load(storage)?.iter().filter(|index| index.phase() != IndexPhase::Dropped) {
        index.tallies.lock().load(storage);
        for partition in grid.partitions() {
            let tally = index.tally(partition);
            let keys = index.keys_in(partition);
            let mut expected = Totals::default();
            for (stored, record) in records.range(keys.after..keys.end).filter(|(key, _)| tally.has_counted(key)) {
                let indexed = index.derive(&tally, stored, &decode_object(record.clone()).unwrap_or_default());
                expected.replace(Totals::default(), indexed.totals);
                if index.lacks_entry(storage, &indexed) {
                    wrong.push(format!(
                        "{}: an entry of the index on {} is missing",
                        stored.escape_ascii(),
                        index.spec
                    ));
                }
            }
            if tally.totals != expected {
                wrong.push(format!(
                    "index of {}, partition {partition}: {tally:?} should have {expected:?}",
                    index.bucket
                ));
            }
        }
    }
    Ok(wrong)
}
