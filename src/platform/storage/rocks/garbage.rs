//! Estimates how much of a column family is deleted data.
//!
//! RocksDB counts deletions but does not know the size of the values they hide. The estimate is the larger of two: the
//! deleted share of the entries, which survives a restart, and a sample of the deleted values' sizes, which notices a
//! few large values among many small ones.

use std::sync::atomic::{AtomicU64, Ordering};

use rocksdb::{ColumnFamily, DB, properties};

use crate::protocol::types::sync::Mutex;

/// The garbage estimate of one column family.
#[derive(Default)]
pub(super) struct Garbage {
    /// Estimated bytes deleted since the last full compaction began.
    sampled: AtomicU64,
    /// The last estimate and the value of `sampled` behind it. Counting entries reads from every table file.
    cached: Mutex<Option<(u64, u64)>>,
}

impl Garbage {
    /// Records keys that are about to be deleted, taking the size of the first as typical.
    pub(super) fn sample<'a>(&self, db: &DB, family: &ColumnFamily, mut keys: impl Iterator<Item = &'a [u8]>) {
        let Some(first) = keys.next() else { return };
        let size = first.len() + db.get_pinned_cf(family, first).ok().flatten().map_or(0, |value| value.len());
        self.sampled.fetch_add(size as u64 * (1 + keys.count() as u64), Ordering::Relaxed);
    }

    pub(super) fn reset(&self) {
        self.sampled.store(0, Ordering::Relaxed);
        *self.cached.lock() = None;
    }

    pub(super) fn estimate(&self, db: &DB, family: &ColumnFamily) -> u64 {
        let sampled = self.sampled.load(Ordering::Relaxed);
        let mut cached = self.cached.lock();
        match *cached {
            Some((estimate, basis)) if basis == sampled => estimate,
            _ => cached.insert((measure(db, family, sampled), sampled)).0,
        }
    }
}

fn measure(db: &DB, family: &ColumnFamily, sampled: u64) -> u64 {
    let property = |name| db.property_int_value_cf(family, name).ok().flatten().unwrap_or(0);
    let tables = db.property_value_cf(family, properties::AGGREGATED_TABLE_PROPERTIES).ok().flatten();
    let in_tables = |label: &str| -> Option<u64> {
        tables.as_ref()?.split(';').find_map(|field| field.trim().strip_prefix(label)?.parse().ok())
    };
    let deletions = in_tables("# deletions=").unwrap_or(0)
        + property(properties::NUM_DELETES_ACTIVE_MEM_TABLE)
        + property(properties::NUM_DELETES_IMM_MEM_TABLES);
    let entries = in_tables("# entries=").unwrap_or(0)
        + property(properties::NUM_ENTRIES_ACTIVE_MEM_TABLE)
        + property(properties::NUM_ENTRIES_IMM_MEM_TABLES);
    let size = property(properties::LIVE_SST_FILES_SIZE) + property(properties::SIZE_ALL_MEM_TABLES);
    let mean_value = size / entries.saturating_sub(deletions).max(1);
    mean_value.saturating_mul(deletions).max(sampled).min(size)
}
