//! RocksDB options for the database and for each column family.

use std::fs::{self, DirEntry};
use std::path::Path;

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, BlockBasedTablePinningTier, Cache, ColumnFamilyDescriptor,
    DBCompressionType, DBRecoveryMode, DataBlockIndexType, LogLevel, MergeOperands, Options,
};

use super::RocksOptions;
use crate::platform::storage::{COMPACTION_INPUT, Keyspace, sum};

/// Write stall thresholds: level-0 files per keyspace and pending compaction bytes. Both are RocksDB's defaults.
pub(super) const MAX_LEVEL0_FILES: u8 = 36;
const MAX_PENDING_COMPACTION_BYTES: usize = 256 << 30;

/// Keeps the WAL's syncs from waiting behind background work. `strict_bytes_per_sync` limits the unwritten pages of a
/// table file that a sync queues behind. With `allow_fallocate`, a sync also waits while the file system frees the
/// preallocated end of the previous WAL. The `rocksdb` crate has no setters for these.
const SHORT_SYNCS: &str = "strict_bytes_per_sync=true;allow_fallocate=false";

/// Flushes a memtable that has this many range deletions, because the first read after each one sorts them all again. A
/// much lower limit would fill level 0 with small files and stall writes.
const FEW_RANGE_DELETIONS: &str = "memtable_max_range_deletions=1000";

/// Size of the write buffers from which they keep insert hints. Each takes 250 bytes, which would fill a smaller memtable.
const MIN_HINTED_BUFFERS: usize = 64 << 20;

/// Ends a table block before an entry that would overfill it. By default, a large value joins the small ones before it,
/// and a read of any of them then loads it too. 100 would turn the rule off.
const SEPARATE_LARGE_VALUES: &str = "block_based_table_factory={block_size_deviation=99}";

/// Returns the options for the store in `path`.
pub(super) fn db_options(options: &RocksOptions, path: &Path) -> Options {
    // A power cut can take the unsynced end of one log and spare the next. Replay must stop at that gap.
    let settings = format!("{SHORT_SYNCS};track_and_verify_wals={}", can_verify_logs(options, path));
    let mut db = Options::default().get_options_from_string(settings).expect("RocksDB knows these options");
    db.create_if_missing(true);
    db.create_missing_column_families(true);
    db.set_paranoid_checks(true);
    db.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    // Logs that were closed are synced before table files depend on them; their sizes are checked at start.
    db.set_track_and_verify_wals_in_manifest(!options.accept_loss);
    db.set_db_write_buffer_size(options.write_buffers);
    // Stop rarely written column families from pinning old WAL files, which would slow startup.
    db.set_max_total_wal_size(u64::try_from(options.write_buffers).unwrap_or(u64::MAX).saturating_mul(2));
    db.set_max_background_jobs(options.background_jobs);
    db.set_max_open_files(options.max_open_files);
    db.set_bytes_per_sync(1 << 20);
    db.set_skip_stats_update_on_db_open(true);
    // Avoid periodic wakeups for unused statistics.
    db.set_stats_dump_period_sec(0);
    db.set_stats_persist_period_sec(0);
    db.set_log_level(LogLevel::Warn);
    db.set_keep_log_file_num(2);
    db.set_max_log_file_size(4 << 20);
    db
}

/// Returns whether RocksDB may check that each log continues the previous one. It then refuses a store that has no log,
/// which a power cut during the first start can leave.
pub(super) fn can_verify_logs(options: &RocksOptions, path: &Path) -> bool {
    let is_log = |file: DirEntry| file.path().extension().is_some_and(|extension| extension == "log");
    let is_new = !path.join("CURRENT").exists();
    !options.accept_loss && (is_new || fs::read_dir(path).into_iter().flatten().flatten().any(is_log))
}

/// Describes all column families, which share one block cache. `reserve` is the disk space kept free, in bytes.
pub(super) fn families(
    options: &RocksOptions,
    reserve: u64,
    auto_compaction: bool,
) -> impl Iterator<Item = ColumnFamilyDescriptor> {
    let cache = Cache::new_hyper_clock_cache(options.block_cache, 0);
    Keyspace::ALL.into_iter().map(Some).chain([None]).map(move |keyspace| {
        let mut family = family_options(keyspace, options, &cache);
        if keyspace == Some(Keyspace::Objects) {
            TopLevels::of(options.write_buffers, reserve).apply(&mut family);
        }
        family.set_disable_auto_compactions(!auto_compaction);
        ColumnFamilyDescriptor::new(keyspace.map_or(rocksdb::DEFAULT_COLUMN_FAMILY_NAME, Keyspace::name), family)
    })
}

/// Sizes of the two top levels of the objects keyspace, in bytes.
///
/// Keys are hashed, so a compaction of level 0 takes all its files and rewrites the whole next level. Larger files make
/// that rarer, but need more free space.
#[derive(Debug)]
struct TopLevels {
    level0_file: u64,
    next_level: u64,
}

impl TopLevels {
    /// Level-0 files that start a compaction. Every snapshot and restart flushes a file, however small, so with few
    /// files successive snapshots would share little data.
    const COMPACTION_TRIGGER: u8 = 8;
    /// The file size that is allowed even without a reserve.
    const MIN_FILE_LIMIT: u64 = 16 << 20;
    /// RocksDB's default size of the level after level 0.
    const MIN_NEXT_LEVEL: u64 = 256 << 20;

    fn of(write_buffers: usize, reserve: u64) -> Self {
        // Repair may use half of the reserve. The other half should fit level 0 at its write-stall size, plus the next
        // level, which is the larger of `COMPACTION_TRIGGER` files and `MIN_NEXT_LEVEL`.
        let files = u64::from(MAX_LEVEL0_FILES + Self::COMPACTION_TRIGGER);
        let limit = ((reserve / 2).saturating_sub(Self::MIN_NEXT_LEVEL) / files).max(Self::MIN_FILE_LIMIT);
        // One memtable fills while the other is flushed.
        let level0_file = (write_buffers as u64 / 2).min(limit);
        Self { level0_file, next_level: (level0_file * u64::from(Self::COMPACTION_TRIGGER)).max(Self::MIN_NEXT_LEVEL) }
    }

    fn apply(&self, family: &mut Options) {
        family.set_write_buffer_size(self.level0_file as usize);
        family.set_level_zero_file_num_compaction_trigger(Self::COMPACTION_TRIGGER.into());
        family.set_max_bytes_for_level_base(self.next_level);
    }
}

/// Returns options tuned to a keyspace's access pattern. `None` is RocksDB's mandatory, unused default column family.
fn family_options(keyspace: Option<Keyspace>, options: &RocksOptions, cache: &Cache) -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    // Indexes and filters count against the cache. Only pinned blocks can make it exceed its capacity.
    table.set_cache_index_and_filter_blocks(true);
    table.set_cache_index_and_filter_blocks_with_high_priority(true);
    // Partition the indexes, so that the cache holds only the parts in use however large the store grows.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_top_level_index_pinning_tier(BlockBasedTablePinningTier::All);
    // Every read consults the newly flushed files.
    table.set_partition_pinning_tier(BlockBasedTablePinningTier::FlushAndSimilar);
    // Filters stay whole and pinned, at 10 bits per key: RocksDB ignores a corrupt filter, but a corrupt filter
    // partition makes its whole file unreadable.
    table.set_unpartitioned_pinning_tier(BlockBasedTablePinningTier::All);
    let mut family = Options::default();
    family.set_write_buffer_size(options.write_buffers / 4);
    family.set_max_compaction_bytes(COMPACTION_INPUT);
    family.set_compression_type(DBCompressionType::Lz4);
    family.set_merge_operator_associative("quorate.add128", add);
    // Disable write throttling by setting the slowdown thresholds to the stop thresholds. The throttle counts every
    // attempt as written bytes, so a large batch that is retried would never be admitted.
    family.set_level_zero_slowdown_writes_trigger(MAX_LEVEL0_FILES.into());
    family.set_level_zero_stop_writes_trigger(MAX_LEVEL0_FILES.into());
    family.set_soft_pending_compaction_bytes_limit(MAX_PENDING_COMPACTION_BYTES);
    family.set_hard_pending_compaction_bytes_limit(MAX_PENDING_COMPACTION_BYTES);
    match keyspace {
        Some(Keyspace::Objects | Keyspace::Index) => {
            // Point reads often miss (on the first write of a key), so use Bloom filters in SST files and memtables.
            table.set_bloom_filter(10.0, false);
            table.set_data_block_index_type(DataBlockIndexType::BinaryAndHash);
            family.set_memtable_prefix_bloom_ratio(0.02);
            family.set_memtable_whole_key_filtering(true);
        }
        // Each read sums the merge operands in the memtable. A small memtable bounds that work.
        Some(Keyspace::Merkle) => family.set_write_buffer_size((options.write_buffers / 16).min(4 << 20)),
        Some(Keyspace::Meta | Keyspace::Hints) | None => {}
    }
    family.set_block_based_table_factory(&table);
    let settings = format!("{};{SEPARATE_LARGE_VALUES}", memtable_settings(keyspace, options));
    family.get_options_from_string(settings).expect("RocksDB knows these options")
}

/// Lets an insert search the memtable from the last one in its partition, instead of from the top.
fn memtable_settings(keyspace: Option<Keyspace>, options: &RocksOptions) -> String {
    if options.write_buffers < MIN_HINTED_BUFFERS {
        return FEW_RANGE_DELETIONS.to_owned();
    }

    let prefix_bytes = match keyspace {
        Some(Keyspace::Objects | Keyspace::Index) => 4,
        // A row of the census has two bytes before its partition.
        Some(Keyspace::Merkle) => 6,
        Some(Keyspace::Meta | Keyspace::Hints) | None => return FEW_RANGE_DELETIONS.to_owned(),
    };
    format!("{FEW_RANGE_DELETIONS};memtable_insert_with_hint_prefix_extractor=capped:{prefix_bytes}")
}

/// Returns the settings that compress the last level with `algorithm`.
pub(super) fn last_level_settings(keyspace: Keyspace, algorithm: &str) -> Vec<(&'static str, &str)> {
    let mut settings = vec![
        ("bottommost_compression", algorithm),
        ("bottommost_compression_opts", "{level=1;enabled=true}"),
        // There are no blob files, but RocksDB checks that it has this algorithm, and not that of the last level.
        ("blob_compression_type", algorithm),
    ];
    if keyspace == Keyspace::Objects {
        // Twice the default size makes small records a tenth smaller, and cheaper to compress.
        settings.push(("block_based_table_factory", "{block_size=8192}"));
    }
    settings
}

/// Returns the options of a table file that is written for the last level.
pub(super) fn last_level_options(keyspace: Keyspace) -> Options {
    let settings = last_level_settings(keyspace, "kZSTD").into_iter().map(|(name, value)| format!("{name}={value}"));
    family_options(Some(keyspace), &RocksOptions::default(), &Cache::new_lru_cache(0))
        .get_options_from_string(settings.collect::<Vec<_>>().join(";"))
        .expect("RocksDB knows these options")
}

/// Merges operands by 128-bit wrapping addition. Never fails, because a failed merge would stop compactions.
fn add(_key: &[u8], stored: Option<&[u8]>, added: &MergeOperands) -> Option<Vec<u8>> {
    let total = added.iter().fold(sum(stored), |total, delta| total.wrapping_add(sum(Some(delta))));
    Some(total.to_le_bytes().to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn level_0_files_shrink_with_the_disk_reserve() {
        for (reserve_mib, file_mib) in [(0, 16), (1000, 16), (6144, 64), (100_000, 128)] {
            assert_eq!(TopLevels::of(256 << 20, reserve_mib << 20).level0_file, file_mib << 20);
        }
    }

    #[test]
    fn compaction_of_a_full_level_0_fits_half_the_reserve_or_832_mib() {
        for write_buffers in (18..30).map(|power| 3 << power) {
            for reserve in (20..40).map(|power| 7 << power) {
                let levels = TopLevels::of(write_buffers, reserve);
                let needed = levels.level0_file * u64::from(MAX_LEVEL0_FILES) + levels.next_level;
                assert!(needed <= (reserve / 2).max(832 << 20), "{write_buffers} {reserve} {levels:?}");
            }
        }
    }
}
