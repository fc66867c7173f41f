//! Tests of the stored form of a change log.

use std::ops::Bound::Unbounded;

use super::*;
use crate::dynamo::replica::tests::disk;

const FEED: FeedId = FeedId { bucket_id: 0x4000_0001_0000_0002, generation: 3 };

fn add(logs: &ChangeLogs, log: &Arc<ChangeLog>, keys: &[&str], time: u64) -> (Batch, Appended) {
    let mut batch = Batch::new();
    let record = logs.add_record(log, keys.iter().map(|key| key.as_bytes()), Wall(time), &mut batch);
    (batch, Appended(vec![record]))
}

fn empty_log() -> Arc<ChangeLog> {
    ChangeLog::new(FEED, LogPosition::default(), LogPosition::default())
}

#[test]
fn record_format_is_stable() {
    let storage = disk().open().unwrap();
    let logs = ChangeLogs { layout: AtomicU64::new(5), ..ChangeLogs::default() };
    storage.commit(add(&logs, &empty_log(), &["a", "bc"], 0x0102).0, Durability::Os).unwrap();
    let (key, value) = storage.scan(Keyspace::Meta, Unbounded, Unbounded).next().unwrap().unwrap();
    assert_eq!(key, &b"~changes/\x40\0\0\x01\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x38"[..]);
    assert_eq!(value, &b"\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\x05\0\x01a\0\x02bc"[..]);
    let record = StoredLog { storage: &storage, feed: FEED }.records(0, u64::MAX).next().unwrap().unwrap();
    let entries: Vec<_> =
        record.entries().unwrap().into_iter().map(|entry| (entry.key, entry.position.offset)).collect();
    assert_eq!((record.start, entries), (0, vec![("a".into(), 52), ("bc".into(), 56)]));
}

#[test]
fn reopened_log_continues_after_a_record_that_a_crash_left_out() {
    let storage = disk().open().unwrap();
    let logs = ChangeLogs::default();
    let log = empty_log();
    for time in [10, 20, 30, 25, 40] {
        let (batch, appended) = add(&logs, &log, &["key"], time);
        if time != 20 {
            storage.commit(batch, Durability::Os).unwrap();
            appended.publish(&Buggify::default());
        }
    }
    assert_eq!(log.state.lock().head, LogPosition { offset: 54, time: 10 });
    let reopened = ChangeLogs::open(&storage, Wall(0), Duration::ZERO).unwrap();
    assert_eq!(reopened.all.lock()[&FEED].state.lock().head, LogPosition { offset: 5 * 54, time: 40 });
    let stored = StoredLog { storage: &storage, feed: FEED };
    let before = |time| stored.last_record_where(LogPosition::default(), u64::MAX, |record| record.end.time < time);
    let offsets = [10, 11, 30, 31, 41].map(|time| before(time).unwrap().offset);
    assert_eq!(offsets, [0, 54, 54, 4 * 54, 5 * 54], "record times never decrease");
}
