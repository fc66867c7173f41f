//! The bytes that RocksDB reads from table files.

use bytes::Bytes;
use quorate::platform::storage::rocks::{RocksOptions, RocksStorage};
use quorate::platform::storage::{Maintenance, Urgency};

use super::*;

fn key(number: u32) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

fn open(directory: &TempDir) -> RocksStorage {
    RocksStorage::open(directory.path(), &RocksOptions::default()).unwrap()
}

/// Returns the bytes that `work` reads on this thread, including about 100 for the measurement.
fn bytes_read(work: impl FnOnce()) -> u64 {
    let total = || {
        let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        counters.lines().find_map(|line| line.strip_prefix("rchar: ")?.parse::<u64>().ok()).unwrap()
    };
    let before = total();
    work();
    total() - before
}

#[test]
fn small_value_shares_no_block_with_a_large_one() {
    let _cpu = cpu::shared_blocking();
    let directory = tempfile::tempdir().unwrap();
    let store = open(&directory);
    let is_large = |number: &u32| number % 200 == 199;
    let [small, large] = [100, 1_000_000].map(|bytes| random_value(bytes).value.unwrap());
    let mut batch = Batch::new();
    for number in 0..1000 {
        batch.put(Keyspace::Objects, key(number), if is_large(&number) { large.clone() } else { small.clone() });
    }
    store.commit(batch, Durability::Os).unwrap();
    let read_small_values = || {
        for number in (0..1000).filter(|number| !is_large(number)) {
            assert_eq!(store.get(Keyspace::Objects, &key(number)), Ok(Some(small.clone())));
        }
    };
    store.flush_buffers().unwrap();
    let from_top_level = bytes_read(read_small_values);
    store.enable_zstd().unwrap();
    store.compact().unwrap();
    let from_last_level = bytes_read(read_small_values);
    assert!(from_top_level.max(from_last_level) < 1_000_000, "{from_top_level} and {from_last_level} bytes");
}

#[test]
fn planning_a_compaction_after_a_restart_opens_no_table_file() {
    let _cpu = cpu::shared_blocking();
    let directory = tempfile::tempdir().unwrap();
    let store = open(&directory);
    for number in 0..57 {
        let mut file = store.create_table(Keyspace::Objects).unwrap();
        file.put(&key(number), &"value".into()).unwrap();
        file.finish().unwrap();
        store.ingest(Keyspace::Objects, file.path()).unwrap();
    }
    let mut batch = Batch::new();
    batch.delete(Keyspace::Objects, key(0));
    store.commit(batch, Durability::Os).unwrap();
    drop(store);
    let store = open(&directory);
    let bytes = bytes_read(|| {
        assert!(store.poll_garbage().unwrap() > 0);
        assert_eq!(store.plan_compaction(Urgency::Normal), Ok(None));
    });
    assert!(bytes < 500, "{bytes} bytes");
}
