//! The entries of a secondary index follow every path by which records come and go.

use std::sync::atomic::Ordering::SeqCst;

use quorate::Bytes;
use quorate::indexes::{IndexKv, IndexQuery, IndexSpec};
use quorate::kv::{Error, ErrorCode, Kv, ListOptions, ListRange};

use quorate::platform::storage::Maintenance as _;

use super::*;

impl Running {
    pub(super) async fn with_documents(keys: u64, padding: usize) -> Self {
        let running = Self::with_keys(0).await;
        running.fill("large", 0..keys, document(1, padding)).await;
        running
    }

    pub(super) async fn create_index(&self) {
        self.node.create_index(bucket("large"), "i".into(), IndexSpec::new(["/field"]), TIMEOUT).await.unwrap();
    }

    pub(super) fn entries(&self) -> Vec<Bytes> {
        self.store
            .rocks
            .scan(Keyspace::Meta, Bound::Included(b"~index/"), Bound::Unbounded)
            .map(|row| row.unwrap().0)
            .collect()
    }

    pub(super) async fn count(&self, field: u64) -> Result<usize, Error> {
        let range = ListRange::default().with_index(IndexQuery::new("i").equal_to(field));
        let mut options = ListOptions::default();
        let mut rows = 0;
        loop {
            let page = self.node.list(bucket("large"), ListOptions { range: range.clone(), ..options.clone() }).await?;
            rows += page.keys.len();
            options.cursor = page.cursor;
            if options.cursor.is_none() {
                return Ok(rows);
            }
        }
    }

    /// Checks the first query that succeeds.
    pub(super) async fn expect_rows(&self, field: u64, expected: usize) {
        until("a query succeeds", async || self.count(field).await.map(|rows| assert_eq!(rows, expected)).is_ok())
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_build_resumes_and_follows_writes() {
    let _cpu = cpu::shared().await;
    let running = Running::with_documents(KEYS, 0).await;
    running.fill("large", KEYS..KEYS + 3, value(1)).await;
    running.steer("indexes", WorkerCommand::Pause);
    running.create_index().await;
    assert_eq!(running.count(1).await.unwrap_err().code, ErrorCode::QuorumUnavailable);
    running.store.steps_left.store(4, SeqCst);
    running.steer("indexes", WorkerCommand::Resume);
    until("the build is killed", async || running.store.is_killed()).await;
    assert!((1..KEYS as usize).contains(&running.entries().len()));

    let running = running.stop().await.start().await;
    let overwrite = |key| merge(&running.node, "large", key * 10, 1, document(2, 0));
    futures_util::stream::iter(0..KEYS / 10).for_each_concurrent(8, overwrite).await;
    running.expect_rows(1, 9_000).await;
    running.expect_rows(2, 1_000).await;
    assert_eq!(running.entries().len(), KEYS as usize);
    let status = running.node.indexes(bucket("large"), TIMEOUT).await.unwrap().remove(0);
    assert!(status.ready);
    assert_eq!(status.members[0].not_indexed, 3);
    running.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_leave_with_their_records() {
    let _cpu = cpu::shared().await;
    let running = Running::with_documents(200, 0).await;
    running.create_index().await;
    running.expect_rows(1, 200).await;
    running.fill("large", 200..300, Payload { expires_at: Some(LONG_AGO), ..document(1, 0) }).await;
    merge(&running.node, "large", 0, 1, tombstone()).await;
    running.expect_rows(1, 199).await;
    running.remove_due_keys(199).await;
    assert_eq!(running.entries().len(), 199, "after expiry and GC");

    running.node.replica().upkeep().forget(PARTITION, Arc::new(|_| true)).await.unwrap();
    assert_eq!(running.entries().len(), 0, "after a range deletion");

    running.fill("large", 300..400, document(1, 0)).await;
    running.node.purge_bucket(bucket("large"), TIMEOUT).await.unwrap();
    running.fill("large", 400..405, document(1, 0)).await;
    running.expect_rows(1, 5).await;
    until("the purged entries are gone", async || running.entries().len() == 5).await;

    running.node.drop_index(bucket("large"), "i".into(), TIMEOUT).await.unwrap();
    assert_eq!(running.count(1).await.unwrap_err().code, ErrorCode::NotKnown);
    until("the dropped entries are gone", async || running.entries().is_empty()).await;
    running.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scrub_and_rollback_restore_lost_entries() {
    let _cpu = cpu::shared().await;
    let running = Running::with_documents(3_000, 0).await;
    running.create_index().await;
    running.expect_rows(1, 3_000).await;
    let outdated = running.entries().pop().unwrap();
    merge(&running.node, "large", 2_999, 1, document(2, 0)).await;
    let expected = running.entries();
    let mut surplus = Batch::new();
    surplus.put(Keyspace::Meta, outdated, "");
    running.store.commit(surplus, Durability::Os).unwrap();
    running.expect_rows(1, 2_999).await;

    let mut loss = Batch::new();
    loss.delete(Keyspace::Meta, expected[2_500].clone());
    running.store.commit(loss.clone(), Durability::Os).unwrap();
    running.scrub().await;
    assert!(running.entries() == expected);
    assert_eq!(running.metric("quorate_index_scrub_corrections_total"), Some(2.0));

    running.store.commit(loss, Durability::Os).unwrap();
    running.node.replica().recovery().roll_back().await.unwrap();
    until("the index is rebuilt", async || running.entries() == expected).await;
    running.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joiner_indexes_pages_that_it_could_have_ingested() {
    let _cpu = cpu::shared().await;
    let source = Running::with_documents(1_000, 10_000).await;
    source.create_index().await;
    source.expect_rows(1, 1_000).await;
    let joiner = Machine::joining(&source).start_with_files().await;
    until("the joiner has all keys", async || joiner.keys() == 1_000).await;
    until("the joiner has all entries", async || joiner.entries() == source.entries()).await;
    source.stop().await;
    joiner.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn query_has_a_long_run_of_deleted_entries_compacted() {
    let _cpu = cpu::shared().await;
    let running = Machine::new("n1", Vec::new()).start_with_files().await;
    running.wait_for_workers().await;
    running.steer("compaction", WorkerCommand::Pause);
    running.create_index().await;
    running.fill("large", 0..KEYS, document(1, 0)).await;
    running.expect_rows(1, KEYS as usize).await;
    let overwrite = |key| merge(&running.node, "large", key, 1, document(2, 0));
    futures_util::stream::iter(2..KEYS - 2).for_each_concurrent(256, overwrite).await;
    let query = async |range: ListRange| {
        let range = range.with_index(IndexQuery::new("i").equal_to(1));
        let page = running.node.list(bucket("large"), ListOptions { range, ..ListOptions::default() }).await.unwrap();
        assert_eq!((page.keys.len(), page.cursor), (4, None));
    };
    for range in [ListRange::default(), ListRange::default().reversed()] {
        query(range).await;
        assert!(running.store.plan_for_scans().is_some());
    }

    let entries = running.entries();
    let mut scan = running.store.rocks.scan(Keyspace::Meta, Bound::Included(b"~index/"), Bound::Excluded(b"~index0"));
    assert!(scan.next().is_some());
    merge(&running.node, "large", 2, 2, document(0, 0)).await;
    assert!(
        scan.map(|row| row.unwrap().0).eq(entries.into_iter().skip(1)),
        "a scan reads one state, also after the run"
    );

    query(ListRange::default()).await;
    running.steer("compaction", WorkerCommand::Resume);
    until("the run is compacted", async || running.node.steer("compaction", WorkerCommand::Resume).unwrap().runs > 0)
        .await;
    let is_gone = async || {
        query(ListRange::default()).await;
        running.store.plan_for_scans().is_none()
    };
    until("queries skip no long run", is_gone).await;
    running.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_arrays_are_indexed_and_removed_in_short_commits() {
    const ARRAYS: u64 = 30;
    let _cpu = cpu::shared().await;
    let json = serde_json::json!({ "field": Vec::from_iter(0..1000) });
    let array = Payload { value: Some(json.to_string().into()), ..Payload::default() };
    let check = async |running: &Running, work: &str, arrays: u64| {
        let entries =
            || running.store.rocks.scan(Keyspace::Meta, Bound::Included(b"~index/"), Bound::Unbounded).count();
        until(work, async || running.keys() == arrays && entries() as u64 == arrays * 1000).await;
        let counts = running.store.take_counts();
        assert!(counts.largest_commit < 10_000, "{work}: {counts:?}");
    };
    let source = Running::with_keys(0).await;
    source.fill("large", 0..ARRAYS, array.clone()).await;
    source.create_index().await;
    check(&source, "the build ends", ARRAYS).await;

    source.fill("large", 100..100 + ARRAYS, array.clone()).await;
    let delete = |key| merge(&source.node, "large", key, 1, tombstone());
    futures_util::future::join_all((100..100 + ARRAYS).map(delete)).await;
    source.remove_due_keys(ARRAYS).await;
    check(&source, "the deletes end", ARRAYS).await;

    source.steer("expiry", WorkerCommand::Pause);
    source.steer("indexes", WorkerCommand::Pause);
    let expired = Payload { expires_at: Some(LONG_AGO), ..array };
    let write = |key| merge(&source.node, "large", key, 0, expired.clone());
    futures_util::future::join_all((ARRAYS..2 * ARRAYS).map(write)).await;
    check(&source, "the writes end", 2 * ARRAYS).await;
    source.steer("expiry", WorkerCommand::Resume);
    source.steer("indexes", WorkerCommand::Resume);
    source.remove_due_keys(ARRAYS).await;
    check(&source, "the expiry ends", ARRAYS).await;

    let joiner = Machine::joining(&source).start().await;
    check(&joiner, "the join ends", ARRAYS).await;
    source.stop().await;
    joiner.node.replica().upkeep().forget(PARTITION, Arc::new(|_| true)).await.unwrap();
    check(&joiner, "the deletion ends", 0).await;
    joiner.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tallies_are_counted_again_after_an_earlier_release_has_run() {
    let _cpu = cpu::shared().await;
    let running = Running::with_documents(10, 0).await;
    running.create_index().await;
    running.expect_rows(1, 10).await;
    let mut outdated = Batch::new();
    outdated.put(Keyspace::Meta, "index-tallies/run", "old boot");
    for row in running.store.rocks.scan(Keyspace::Meta, Bound::Included(b"~index-"), Bound::Excluded(b"~index/")) {
        let (key, tally) = row.unwrap();
        outdated.put(Keyspace::Meta, key, tally);
    }
    running.fill("large", 10..13, value(1)).await;
    let running = running.stop().await.start_with(|store| _ = store.commit(outdated, Durability::Os).unwrap()).await;
    running.expect_rows(1, 10).await;
    let member = async || running.node.indexes(bucket("large"), TIMEOUT).await.unwrap().remove(0).members.remove(0);
    until("the values are counted", async || member().await.counted).await;
    assert_eq!(member().await.not_indexed, 3);
    running.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn value_with_two_arrays_closes_an_index_that_release_0_8_has_built() {
    let _cpu = cpu::shared().await;
    let running = Running::with_documents(10, 0).await;
    let two_arrays = Payload { value: Some(r#"{"field":[1],"padding":[2]}"#.into()), ..Payload::default() };
    running.fill("large", 10..11, two_arrays).await;
    let spec = IndexSpec::new(["/field", "/padding"]);
    running.node.create_index(bucket("large"), "i".into(), spec, TIMEOUT).await.unwrap();
    let is_counted = async |running: &Running| {
        let Ok(indexes) = running.node.indexes(bucket("large"), TIMEOUT).await else { return false };
        let member = &indexes[0].members[0];
        member.counted && member.state == quorate::indexes::BuildState::Built
    };
    until("the index is built", async || is_counted(&running).await).await;

    // That release has the value only under "not indexed". The fourth number of a tally counts the truncated ones.
    let mut outdated = Batch::new();
    outdated.delete(Keyspace::Meta, "index-tallies/two-arrays");
    for row in running.store.rocks.scan(Keyspace::Meta, Bound::Included(b"~index-"), Bound::Excluded(b"~index/")) {
        let (key, tally) = row.unwrap();
        outdated.put(Keyspace::Meta, key, [&tally[..24], &[0; 8], &tally[32..]].concat());
    }
    let running = running.stop().await.start_with(|store| _ = store.commit(outdated, Durability::Os).unwrap()).await;
    until("the values are counted", async || is_counted(&running).await).await;
    assert_eq!(running.count(1).await.unwrap_err().code, ErrorCode::QuorumUnavailable);

    merge(&running.node, "large", 10, 1, tombstone()).await;
    running.expect_rows(1, 10).await;
    running.finish().await;
}
