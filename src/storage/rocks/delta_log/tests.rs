use std::ops::Bound::{Excluded, Included, Unbounded};
use std::path::Path;

use super::*;
use crate::env::Entropy;
use crate::storage::rocks::{DIRECTORY, RocksOptions};
use crate::storage::{Durability, Maintenance, Storage};

type Model = BTreeMap<Bytes, u128>;

fn open(dir: &Path) -> RocksStorage {
    RocksStorage::open(dir, &RocksOptions::default()).unwrap()
}

fn leaf(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

/// Returns a batch that adds 1 to each of the first `leaves` leaves.
fn increments(leaves: u64) -> Batch {
    let mut batch = Batch::new();
    (0..leaves).for_each(|number| batch.add(Keyspace::Merkle, leaf(number), 1));
    batch
}

fn collect(scan: impl Iterator<Item = Entry>) -> Vec<(Bytes, u128)> {
    scan.map(Result::unwrap).map(|(key, value)| (key, sum(Some(&value)))).collect()
}

fn sums(store: &RocksStorage) -> Vec<(Bytes, u128)> {
    collect(store.scan(Keyspace::Merkle, Unbounded, Unbounded))
}

fn stored_entries(store: &RocksStorage) -> usize {
    store.scan_stored(Keyspace::Merkle, Included(PREFIX), Unbounded).count()
}

/// Returns a batch of additions, or rarely of other changes too, and applies it to the model.
fn random_batch(entropy: &Entropy, model: &mut Model) -> Batch {
    let mut batch = Batch::new();
    for _ in 0..=entropy.below(60) {
        let (key, number) = (leaf(entropy.below(500)), u128::from(entropy.u64()) << 64);
        match entropy.below(8000) {
            0 => {
                batch.delete(Keyspace::Merkle, key.clone());
                model.remove(&key);
            }
            1 => {
                batch.put(Keyspace::Merkle, key.clone(), number.to_le_bytes().to_vec());
                model.insert(key, number);
            }
            _ => {
                batch.add(Keyspace::Merkle, key.clone(), number);
                let total = model.entry(key).or_default();
                *total = total.wrapping_add(number);
            }
        }
    }
    batch
}

#[test]
fn sums_match_a_model_across_folds_and_reopens() {
    let (dir, entropy, mut model) = (tempfile::tempdir().unwrap(), Entropy::seeded(1), Model::new());
    let mut reopened_with_entries = 0;
    for _ in 0..4 {
        let store = open(dir.path());
        reopened_with_entries += usize::from(stored_entries(&store) > 0);
        assert_eq!(sums(&store), Vec::from_iter(model.clone()));
        for _ in 0..250 {
            store.commit(random_batch(&entropy, &mut model), Durability::Os).unwrap();
            assert!(store.delta_log.lock().deltas <= FOLD_AT + 60);
            let first = entropy.below(500);
            let (from, to) = (leaf(first), leaf(first + 20));
            let found = store.get(Keyspace::Merkle, &from).unwrap();
            assert_eq!(found.map(|value| sum(Some(&value))).as_ref(), model.get(&from));
            let expected = model.range(from.clone()..to.clone()).map(|(key, total)| (key.clone(), *total));
            assert_eq!(collect(store.scan(Keyspace::Merkle, Included(&from), Excluded(&to))), Vec::from_iter(expected));
        }
    }
    assert!(reopened_with_entries > 0, "no reopen had to recover deltas");
}

#[test]
fn put_and_delete_replace_logged_deltas() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.commit(increments(10), Durability::Os).unwrap();
    let mut batch = Batch::new();
    batch.put(Keyspace::Merkle, leaf(0), 7_u128.to_le_bytes().to_vec());
    batch.delete(Keyspace::Merkle, leaf(1));
    store.commit(batch, Durability::Os).unwrap();
    assert_eq!(sums(&store)[..2], [(leaf(0), 7), (leaf(2), 1)]);
}

#[test]
fn entry_counts_only_once_its_commit_is_stored() {
    let dir = tempfile::tempdir().unwrap();
    let (store, batch) = (open(dir.path()), increments(10));
    let entry = store.log_deltas(&batch).unwrap().unwrap();
    store.fold_deltas().unwrap();
    assert_eq!(sums(&store), []);
    store.db.write(store.to_write_batch(&batch, Some(&entry)).unwrap()).unwrap();
    let expected = Vec::from_iter((0..10).map(|number| (leaf(number), 1)));
    assert_eq!(sums(&store), expected);
    store.fold_deltas().unwrap();
    assert_eq!((sums(&store), stored_entries(&store)), (expected, 0));
}

#[test]
fn concurrent_commits_and_folds_count_each_delta_once() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                for commits in 1..=200 {
                    store.commit(increments(40), Durability::Os).unwrap();
                    let seen = sums(&store);
                    assert!(seen[0].1 >= commits && seen.iter().all(|(_, total)| *total == seen[0].1), "{seen:?}");
                }
            });
        }
    });
    assert_eq!(sums(&store), Vec::from_iter((0..40).map(|number| (leaf(number), 600))));
}

#[test]
fn sums_agree_with_the_objects_wherever_the_write_ahead_log_ends() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    for number in 0..12 {
        let mut batch = increments(10);
        batch.put(Keyspace::Objects, leaf(number), &b"value"[..]);
        store.commit(batch, Durability::Os).unwrap();
        if number % 4 == 1 {
            store.fold_deltas().unwrap();
        }
    }
    drop(store);
    let mut lengths = std::collections::BTreeSet::new();
    for sixteenths in 1..=16 {
        let crashed = tempfile::tempdir().unwrap();
        std::fs::create_dir(crashed.path().join(DIRECTORY)).unwrap();
        for file in std::fs::read_dir(dir.path().join(DIRECTORY)).unwrap().map(Result::unwrap) {
            let mut bytes = std::fs::read(file.path()).unwrap();
            if file.path().extension().is_some_and(|extension| extension == "log") {
                bytes.truncate(bytes.len() * sixteenths / 16);
            }
            std::fs::write(crashed.path().join(DIRECTORY).join(file.file_name()), bytes).unwrap();
        }
        let store = open(crashed.path());
        let objects = store.scan(Keyspace::Objects, Unbounded, Unbounded).count() as u128;
        let expected = (0..10).map(|number| (leaf(number), objects)).filter(|_| objects > 0);
        assert_eq!(sums(&store), Vec::from_iter(expected));
        lengths.insert(objects);
    }
    assert!(lengths.len() > 6, "the cuts recovered only {lengths:?} batches");
}

#[test]
fn synced_watermark_counts_the_records_that_were_written() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path()).commit(increments(10), Durability::Flush).unwrap();
    // A watermark beyond the write-ahead log would make the store refuse to open.
    assert_eq!(sums(&open(dir.path())).len(), 10);
}

#[test]
fn flushing_the_buffers_leaves_only_sums_for_an_older_release() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.commit(increments(10), Durability::Os).unwrap();
    assert_eq!(stored_entries(&store), 1);
    store.flush_buffers().unwrap();
    let stored = collect(store.scan_stored(Keyspace::Merkle, Unbounded, Unbounded));
    assert_eq!(stored, Vec::from_iter((0..10).map(|number| (leaf(number), 1))));
}

#[test]
fn golden_bytes() {
    let dir = tempfile::tempdir().unwrap();
    let entry = open(dir.path()).log_deltas(&increments(6)).unwrap().unwrap();
    assert_eq!(&entry.key[..], b"\xff\xff\xff\xffdeltas/\0\0\0\0\0\0\0\0");
    assert_eq!(&entry.value[25..50], b"\x08\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01");
}
