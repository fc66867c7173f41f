//! Test cases that every `Storage` implementation must pass.

use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use quorate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError};

use super::Backend;

fn put(storage: &dyn Storage, keyspace: Keyspace, key: &[u8], value: &[u8]) {
    let mut batch = Batch::new();
    batch.put(keyspace, key.to_vec(), value.to_vec());
    storage.commit(batch, Durability::Os).unwrap();
}

fn get(storage: &dyn Storage, keyspace: Keyspace, key: &[u8]) -> Option<Vec<u8>> {
    storage.get(keyspace, key).unwrap().map(|value| value.to_vec())
}

/// Returns the keys between two bounds.
pub(crate) fn keys(storage: &dyn Storage, keyspace: Keyspace, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Vec<Vec<u8>> {
    storage.scan(keyspace, from, to).map(|entry| entry.unwrap().0.to_vec()).collect()
}

/// Reads a Merkle sum, treating a missing key as zero.
pub(crate) fn sum(storage: &dyn Storage, key: &[u8]) -> u128 {
    let value = storage.get(Keyspace::Merkle, key).unwrap();
    value.map_or(0, |value| u128::from_le_bytes(value.as_ref().try_into().unwrap()))
}

pub(crate) fn keyspaces_are_isolated(backend: &dyn Backend) {
    let storage = backend.open().unwrap();
    for keyspace in Keyspace::ALL {
        put(&*storage, keyspace, b"key", keyspace.name().as_bytes());
    }
    let mut batch = Batch::new();
    batch.delete(Keyspace::Hints, &b"key"[..]);
    storage.commit(batch, Durability::Flush).unwrap();
    for keyspace in Keyspace::ALL {
        let expected = (keyspace != Keyspace::Hints).then(|| keyspace.name().as_bytes().to_vec());
        assert_eq!(get(&*storage, keyspace, b"key"), expected, "{}", keyspace.name());
        let scanned = keys(&*storage, keyspace, Unbounded, Unbounded);
        assert_eq!(scanned.len(), usize::from(expected.is_some()), "{}", keyspace.name());
    }
}

pub(crate) fn keys_are_ordered_bytes(backend: &dyn Backend) {
    let storage = backend.open().unwrap();
    let mut expected: Vec<Vec<u8>> =
        vec![vec![0], vec![0, 0], vec![0, 255], vec![127], vec![128], vec![255], vec![255, 0]];
    expected.extend((0..300_u32).map(|n| n.wrapping_mul(2_654_435_761).to_be_bytes().to_vec()));
    for key in &expected {
        put(&*storage, Keyspace::Objects, key, key);
    }
    expected.sort();
    expected.dedup();
    assert_eq!(keys(&*storage, Keyspace::Objects, Unbounded, Unbounded), expected);
}

pub(crate) fn scans_keep_their_bounds(backend: &dyn Backend) {
    let storage = backend.open().unwrap();
    let all: Vec<Vec<u8>> =
        vec![b"a".into(), b"b".into(), b"b\0".into(), b"ba".into(), b"c".into(), b"\xff\xff".into()];
    for key in &all {
        put(&*storage, Keyspace::Index, key, b"");
    }
    // Keys in other keyspaces must not appear.
    put(&*storage, Keyspace::Hints, b"bb", b"");
    let points: [&[u8]; 9] = [b"", b"a", b"aa", b"b", b"b\0", b"ba", b"c", b"d", b"\xff\xff\xff"];
    let bounds = || points.into_iter().flat_map(|point| [Included(point), Excluded(point)]).chain([Unbounded]);
    for from in bounds() {
        for to in bounds() {
            let after = |key: &[u8]| match from {
                Included(bound) => key >= bound,
                Excluded(bound) => key > bound,
                Unbounded => true,
            };
            let before = |key: &[u8]| match to {
                Included(bound) => key <= bound,
                Excluded(bound) => key < bound,
                Unbounded => true,
            };
            let expected: Vec<_> = all.iter().filter(|key| after(key) && before(key)).cloned().collect();
            assert_eq!(keys(&*storage, Keyspace::Index, from, to), expected, "{from:?} to {to:?}");
            let reversed = storage.scan_reverse(Keyspace::Index, from, to).map(|entry| entry.unwrap().0.to_vec());
            assert!(reversed.eq(expected.into_iter().rev()), "{to:?} down to {from:?}");
        }
    }
}

pub(crate) fn scans_read_a_consistent_snapshot(backend: &dyn Backend) {
    let storage = backend.open().unwrap();
    let key = |n: u32| n.to_be_bytes().to_vec();
    for n in 0..500 {
        put(&*storage, Keyspace::Objects, &key(2 * n), b"old");
    }
    let mut scan = storage.scan(Keyspace::Objects, Unbounded, Unbounded);
    let mut seen: Vec<_> = scan.by_ref().take(10).map(Result::unwrap).collect();
    let mut batch = Batch::new();
    for n in 0..500 {
        match n % 3 {
            0 => batch.put(Keyspace::Objects, key(2 * n), &b"new"[..]),
            1 => batch.delete(Keyspace::Objects, key(2 * n)),
            _ => batch.add(Keyspace::Objects, key(2 * n), 7),
        }
        batch.put(Keyspace::Objects, key(2 * n + 1), &b"new"[..]);
    }
    storage.commit(batch.clone(), Durability::Flush).unwrap();
    seen.extend(scan.by_ref().take(200).map(Result::unwrap));
    // A second commit must not change the scan's snapshot either.
    storage.commit(batch, Durability::Os).unwrap();
    seen.extend(scan.map(Result::unwrap));
    assert_eq!(seen.len(), 500);
    for (n, (found, value)) in (0..).zip(&seen) {
        assert_eq!((found.as_ref(), value.as_ref()), (key(2 * n).as_ref(), &b"old"[..]));
    }
    let after = storage.scan(Keyspace::Objects, Unbounded, Unbounded).map(Result::unwrap).collect::<Vec<_>>();
    assert_eq!(after.len(), 1000 - 167);
    assert!(after.iter().all(|(_, value)| value != "old"));
}

pub(crate) fn scans_see_whole_batches(backend: &dyn Backend) {
    let storage = backend.open().unwrap();
    let done = AtomicBool::new(false);
    let (first, last) = (&b"a"[..], &b"z"[..]);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for n in 0..300_u32 {
                let mut batch = Batch::new();
                batch.put(Keyspace::Objects, first, n.to_be_bytes().to_vec());
                for filler in 0..70_u8 {
                    batch.put(Keyspace::Objects, vec![b'b', filler], n.to_be_bytes().to_vec());
                }
                batch.put(Keyspace::Objects, last, n.to_be_bytes().to_vec());
                storage.commit(batch, Durability::Os).unwrap();
            }
            done.store(true, Ordering::Release);
        });
        loop {
            let last_round = done.load(Ordering::Acquire);
            let entries: Vec<_> = storage.scan(Keyspace::Objects, Unbounded, Unbounded).map(Result::unwrap).collect();
            assert!(entries.is_empty() || entries.len() == 72, "{}", entries.len());
            assert!(entries.windows(2).all(|pair| pair[0].1 == pair[1].1), "a torn batch was read");
            if last_round {
                break;
            }
        }
    });
}

pub(crate) fn changes_apply_in_order(backend: &dyn Backend) {
    let storage = backend.open().unwrap();
    let mut batch = Batch::new();
    batch.put(Keyspace::Objects, &b"kept"[..], &b"1"[..]);
    batch.delete(Keyspace::Objects, &b"kept"[..]);
    batch.put(Keyspace::Objects, &b"kept"[..], &b"2"[..]);
    batch.put(Keyspace::Objects, &b"gone"[..], &b"1"[..]);
    batch.delete(Keyspace::Objects, &b"gone"[..]);
    batch.delete(Keyspace::Objects, &b"never"[..]);
    batch.add(Keyspace::Merkle, &b"sum"[..], 5);
    batch.delete(Keyspace::Merkle, &b"sum"[..]);
    batch.add(Keyspace::Merkle, &b"sum"[..], 2);
    batch.add(Keyspace::Merkle, &b"sum"[..], 1);
    storage.commit(batch, Durability::Flush).unwrap();
    assert_eq!(get(&*storage, Keyspace::Objects, b"kept").as_deref(), Some(&b"2"[..]));
    assert_eq!(get(&*storage, Keyspace::Objects, b"gone"), None);
    assert_eq!(get(&*storage, Keyspace::Objects, b"never"), None);
    assert_eq!(sum(&*storage, b"sum"), 3);
}

pub(crate) fn sums_wrap_around(backend: &dyn Backend) {
    let storage = backend.open().unwrap();
    let deltas = [u128::MAX, 3, u128::MAX - 7, 1 << 127, 1 << 127, 42];
    let mut expected = 0_u128;
    for delta in deltas {
        let mut batch = Batch::new();
        batch.add(Keyspace::Merkle, &b"leaf"[..], delta);
        storage.commit(batch, Durability::Os).unwrap();
        expected = expected.wrapping_add(delta);
        assert_eq!(sum(&*storage, b"leaf"), expected);
    }
    let mut batch = Batch::new();
    batch.add(Keyspace::Merkle, &b"leaf"[..], expected.wrapping_neg());
    storage.commit(batch, Durability::Flush).unwrap();
    assert_eq!(sum(&*storage, b"leaf"), 0);
    drop(storage);
    assert_eq!(sum(&*backend.open().unwrap(), b"leaf"), 0);
}

pub(crate) fn sums_start_from_the_stored_value(backend: &dyn Backend) {
    let storage = backend.open().unwrap();
    for (stored, expected) in [(&[2_u8, 1][..], 0x0102 + 1), (&[], 1), (&[255; 16], 0), (&[0; 40], 1)] {
        put(&*storage, Keyspace::Merkle, b"leaf", stored);
        let mut batch = Batch::new();
        batch.add(Keyspace::Merkle, &b"leaf"[..], 1);
        storage.commit(batch, Durability::Os).unwrap();
        assert_eq!(sum(&*storage, b"leaf"), expected, "{stored:?}");
    }
}

pub(crate) fn reopening_keeps_everything(backend: &dyn Backend) {
    for round in 0..3_u8 {
        let storage = backend.open().unwrap();
        for earlier in 0..round {
            assert_eq!(get(&*storage, Keyspace::Meta, &[earlier, 0]).as_deref(), Some(&b"flushed"[..]));
            assert_eq!(get(&*storage, Keyspace::Meta, &[earlier, 1]).as_deref(), Some(&b"handed over"[..]));
        }
        assert_eq!(sum(&*storage, b"rounds"), u128::from(round));
        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, vec![round, 0], &b"flushed"[..]);
        batch.add(Keyspace::Merkle, &b"rounds"[..], 1);
        storage.commit(batch, Durability::Flush).unwrap();
        put(&*storage, Keyspace::Meta, &[round, 1], b"handed over");
    }
}

pub(crate) fn values_of_eight_mebibytes(backend: &dyn Backend) {
    let storage = backend.open().unwrap();
    let value: Bytes = (0..8_u32 << 20).map(|n| u8::try_from(n.wrapping_mul(2_654_435_761) >> 24).unwrap()).collect();
    let mut batch = Batch::new();
    batch.put(Keyspace::Objects, &b"large"[..], value.clone());
    batch.put(Keyspace::Index, &b"large"[..], &b"digest"[..]);
    storage.commit(batch, Durability::Flush).unwrap();
    assert_eq!(storage.get(Keyspace::Objects, b"large").unwrap(), Some(value.clone()));
    drop(storage);
    let storage = backend.open().unwrap();
    let scanned: Vec<_> = storage.scan(Keyspace::Objects, Unbounded, Unbounded).map(Result::unwrap).collect();
    assert_eq!(scanned, [(Bytes::from_static(b"large"), value)]);
}

pub(crate) fn empty_keys_values_and_batches(backend: &dyn Backend) {
    let storage = backend.open().unwrap();
    storage.commit(Batch::new(), Durability::Os).unwrap();
    storage.commit(Batch::new(), Durability::Flush).unwrap();
    storage.flush().unwrap();
    put(&*storage, Keyspace::Meta, b"", b"");
    assert_eq!(get(&*storage, Keyspace::Meta, b"").as_deref(), Some(&b""[..]));
    assert_eq!(keys(&*storage, Keyspace::Meta, Included(b""), Included(b"")), [b"".to_vec()]);
    assert_eq!(keys(&*storage, Keyspace::Meta, Excluded(b""), Unbounded), Vec::<Vec<u8>>::new());
}

pub(crate) fn multi_get_preserves_request_order(backend: &dyn Backend) {
    let storage = backend.open().unwrap();
    for n in 0..50_u8 {
        put(&*storage, Keyspace::Objects, &[n * 2], &[n]);
    }
    let requested: Vec<Bytes> = [98_u8, 3, 0, 98, 255, 4].map(|key| Bytes::copy_from_slice(&[key])).to_vec();
    let found: Vec<_> = storage.multi_get(Keyspace::Objects, &requested).into_iter().map(Result::unwrap).collect();
    let expected = [Some(49_u8), None, Some(0), Some(49), None, Some(2)];
    assert_eq!(found, expected.map(|value| value.map(|value| Bytes::copy_from_slice(&[value]))));
    assert!(storage.multi_get(Keyspace::Objects, &[]).is_empty());
}

pub(crate) fn the_cache_agrees_with_the_disk(backend: &dyn Backend) {
    let storage = backend.open().unwrap();
    for n in 0..100_u8 {
        put(&*storage, Keyspace::Objects, &[n], &[n]);
    }
    let mut batch = Batch::new();
    batch.delete(Keyspace::Objects, vec![7]);
    storage.commit(batch, Durability::Os).unwrap();
    let mut known = 0;
    for n in 0..200_u8 {
        if let Some(cached) = storage.get_cached(Keyspace::Objects, &[n]) {
            known += 1;
            assert_eq!(cached.unwrap(), storage.get(Keyspace::Objects, &[n]).unwrap());
        }
    }
    assert!(known >= 99, "recent writes must be cached: {known}");
}

pub(crate) fn second_open_fails_with_locked(backend: &dyn Backend) {
    let storage = backend.open().unwrap();
    put(&*storage, Keyspace::Meta, b"key", b"value");
    assert!(matches!(backend.open().map(|_| ()), Err(StorageError::Locked(_))));
    assert_eq!(
        get(&*storage, Keyspace::Meta, b"key").as_deref(),
        Some(&b"value"[..]),
        "the first handle must still work"
    );
    drop(storage);
    backend.open().unwrap();
}

/// Takes snapshots during flushed and unflushed commits. Each must contain all earlier batches and no partial batch.
pub(crate) fn snapshots_are_consistent_under_writes(backend: &dyn Backend) {
    let storage = backend.open().unwrap();
    let (committed, ended) = (std::sync::atomic::AtomicU32::new(0), AtomicBool::new(false));
    let copies = storage.copies().unwrap();
    let mut before = Vec::new();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for n in 0_u32.. {
                let mut batch = Batch::new();
                for keyspace in [Keyspace::Objects, Keyspace::Index, Keyspace::Hints] {
                    batch.put(keyspace, n.to_be_bytes().to_vec(), vec![7; 500]);
                }
                batch.add(Keyspace::Merkle, &b"count"[..], 1);
                let durability = if n % 8 == 0 { Durability::Flush } else { Durability::Os };
                storage.commit(batch, durability).unwrap();
                committed.store(n + 1, Ordering::SeqCst);
                if ended.load(Ordering::SeqCst) {
                    return;
                }
            }
        });
        for number in 0..4 {
            while committed.load(Ordering::SeqCst) < 300 * number {
                std::thread::yield_now();
            }
            before.push(committed.load(Ordering::SeqCst));
            let name = format!("copy-{number}");
            copies.make(&name).unwrap();
            copies.weigh(&name).unwrap();
            copies.note(&name, b"whole").unwrap();
        }
        ended.store(true, Ordering::SeqCst);
    });
    for (number, before) in before.into_iter().enumerate() {
        let copy = backend.open_copy(&format!("copy-{number}"));
        let stored = keys(&*copy, Keyspace::Objects, Unbounded, Unbounded);
        let count = u32::try_from(stored.len()).unwrap();
        assert!(count >= before, "copy {number} holds {count} batches, and {before} had been committed");
        assert!(stored.iter().eq((0..count).map(|n| n.to_be_bytes().to_vec()).collect::<Vec<_>>().iter()));
        for keyspace in [Keyspace::Index, Keyspace::Hints] {
            assert_eq!(keys(&*copy, keyspace, Unbounded, Unbounded), stored, "half a batch");
        }
        assert_eq!(sum(&*copy, b"count"), u128::from(count), "half a batch");
    }
}

pub(crate) fn snapshots_can_be_annotated_listed_and_removed(backend: &dyn Backend) {
    let storage = backend.open().unwrap();
    put(&*storage, Keyspace::Meta, b"key", b"old");
    let copies = storage.copies().unwrap();
    assert_eq!(copies.list().unwrap(), []);
    copies.make("a").unwrap();
    assert!(copies.make("a").is_err(), "the name is already taken");
    assert!(copies.weigh("b").is_err() && copies.note("b", b"note").is_err(), "snapshot b does not exist");
    assert!(copies.weigh("a").unwrap().bytes > 0);
    copies.note("a", b"note").unwrap();
    put(&*storage, Keyspace::Meta, b"key", b"new");
    copies.make("b").unwrap();
    drop(storage);
    let storage = backend.open().unwrap();
    let copies = storage.copies().unwrap();
    assert_eq!(copies.list().unwrap(), [("a".to_owned(), Some("note".into())), ("b".to_owned(), None)]);
    copies.remove("b").unwrap();
    copies.remove("b").unwrap();
    assert_eq!(copies.list().unwrap().len(), 1);
    assert_eq!(get(&*backend.open_copy("a"), Keyspace::Meta, b"key").as_deref(), Some(&b"old"[..]));
    assert_eq!(get(&*storage, Keyspace::Meta, b"key").as_deref(), Some(&b"new"[..]));
}

pub(crate) fn range_deletes_are_half_open_and_precede_the_batch(backend: &dyn Backend) {
    let storage = backend.open().unwrap();
    let all = ["a", "b", "bb", "c", "cz", "d"];
    for key in all.map(str::as_bytes) {
        for keyspace in Keyspace::ALL {
            put(&*storage, keyspace, key, b"old");
        }
        storage.get_cached(Keyspace::Objects, key);
    }
    let earlier_scan = storage.scan(Keyspace::Objects, Unbounded, Unbounded);
    let ranges = [
        (Keyspace::Objects, "b".into(), "d".into()),
        (Keyspace::Merkle, "".into(), "b".into()),
        (Keyspace::Index, "d".into(), "a".into()),
        (Keyspace::Index, "b".into(), "b".into()),
    ];
    let mut batch = Batch::new();
    batch.put(Keyspace::Objects, "c", "new");
    batch.add(Keyspace::Merkle, "a", 7);
    storage.commit_with_range_deletes(&ranges, batch, Durability::Flush).unwrap();
    assert_eq!(earlier_scan.count(), all.len());
    let hints = (Keyspace::Hints, "a".into(), "d".into());
    storage.commit_with_range_deletes(&[hints], Batch::new(), Durability::Flush).unwrap();
    let check = |storage: Box<dyn Storage>| {
        let values = all.map(|key| storage.get(Keyspace::Objects, key.as_bytes()).unwrap().unwrap_or_default());
        assert_eq!(values, ["old", "", "", "new", "", "old"]);
        assert_eq!(keys(&*storage, Keyspace::Objects, Unbounded, Unbounded), [b"a", b"c", b"d"]);
        assert_eq!(keys(&*storage, Keyspace::Hints, Unbounded, Unbounded), [b"d"]);
        assert_eq!(keys(&*storage, Keyspace::Index, Unbounded, Unbounded).len(), all.len());
        assert_eq!(sum(&*storage, b"a"), 7);
    };
    check(storage);
    check(backend.open().unwrap());
}

pub(crate) fn range_deletes_are_atomic_for_readers(backend: &dyn Backend) {
    const ROUNDS: u128 = 2500;
    let key = |n: u128| Bytes::copy_from_slice(&n.to_be_bytes());
    let storage = backend.open().unwrap();
    (0..ROUNDS).for_each(|n| put(&*storage, Keyspace::Objects, &key(n), b"value"));
    let is_cached = |n| matches!(storage.get_cached(Keyspace::Objects, &key(n)), Some(Ok(Some(_))));
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for n in 0..ROUNDS {
                is_cached(n);
                let mut batch = Batch::new();
                batch.add(Keyspace::Merkle, "deleted", 1);
                let range = (Keyspace::Objects, key(n), key(n + 1));
                storage.commit_with_range_deletes(&[range], batch, Durability::Os).unwrap();
                assert!(!is_cached(n));
            }
        });
        while !writer.is_finished() {
            let deleted = sum(&*storage, b"deleted");
            assert!(deleted == 0 || !is_cached(deleted - 1), "the batch is visible before the deletion");
            is_cached(deleted);
            if get(&*storage, Keyspace::Objects, &key(deleted)).is_none() && deleted < ROUNDS {
                assert!(sum(&*storage, b"deleted") > deleted, "the deletion is visible before the batch");
            }
        }
    });
    assert_eq!(storage.scan(Keyspace::Objects, Unbounded, Unbounded).count(), 0);
}
