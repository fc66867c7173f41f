//! The keys that each kind of upkeep reads, and on which threads.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purge_reads_each_key_once_and_deletes_ranges() {
    let _cpu = cpu::shared().await;
    let running = Running::with_keys(KEYS).await;
    running.fill("large", KEYS..KEYS + 100, expiring(FAR_AHEAD)).await;
    running.fill("other", 0..100, value(10)).await;
    running.node.purge_bucket(bucket("large"), TIMEOUT).await.unwrap();
    until("the purge ends", async || running.keys() == 100 && running.node.metrics().replica.purging.get() == 0).await;
    let counts = running.store.take_counts();
    assert!(counts.reads < KEYS + 500 && counts.blocking_reads < 100 && counts.single_deletes == 0, "{counts:?}");
    running.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changing_n_scans_on_a_reader_thread() {
    let _cpu = cpu::shared().await;
    let running = Running::with_leaves(KEYS).await;
    // A pause must not stop a move that a write has begun, because anti-entropy waits for it.
    running.steer("purging", WorkerCommand::Pause);
    running.set_n("large", 2).await;
    merge(&running.node, "large", 0, 1, value(1)).await;

    running.wait_until_reclassified("large").await;
    let counts = running.store.take_counts();
    assert!(counts.blocking_reads < 200 && counts.largest_commit < 2000, "{counts:?}");
    assert!(running.metric("quorate_storage_job_longest_seconds").is_some_and(|seconds| seconds != 0.0));
    running.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scrub_checks_records_and_leaves_on_a_reader_thread() {
    let _cpu = cpu::shared().await;
    let running = Running::with_keys(KEYS).await;
    running.scrub().await;
    // Writes during a scrub make it recompute their leaves.
    let leaves = running.node.replica().upkeep().leaves(PARTITION).await.unwrap();
    assert_eq!(running.node.replica().upkeep().recompute(PARTITION, leaves.into_keys().collect()).await, Ok(0));
    let counts = running.store.take_counts();
    assert!(counts.reads >= 3 * KEYS && counts.blocking_reads == 0, "{counts:?}");
    running.stop().await;
}

async fn assert_removal_reads_only_due_keys(due: Payload) {
    let _cpu = cpu::shared().await;
    let running = Running::with_keys(KEYS / 2).await;
    running.fill("large", KEYS / 2..KEYS, expiring(FAR_AHEAD)).await;
    running.fill("large", KEYS..KEYS + 100, due).await;
    running.remove_due_keys(KEYS).await;
    let counts = running.store.take_counts();
    assert!(counts.reads <= 500, "{counts:?}");
    running.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expiry_reads_only_expired_keys() {
    assert_removal_reads_only_due_keys(expiring(LONG_AGO)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gc_reads_only_tombstones() {
    assert_removal_reads_only_due_keys(tombstone()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sizes_are_exact_after_a_restart_that_reads_no_keys() {
    let _cpu = cpu::shared().await;
    let running = Running::with_keys(KEYS).await;
    running.fill("large", KEYS..KEYS + 1, value(500_000)).await;
    let running = running.stop().await.start().await;
    let bytes = || running.metric(r#"quorate_bucket_bytes{bucket="large"}"#);
    until("the size is known", async || bytes() >= Some((17 * KEYS) as f64)).await;
    let counts = running.store.take_counts();
    assert!(counts.reads < 10, "{counts:?}");
    assert_eq!(bytes(), Some((17 * KEYS + 500_007) as f64));
    running.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_and_cleanup_look_up_no_single_keys() {
    let _cpu = cpu::shared().await;
    let source = Running::with_keys(0).await;
    source.fill("large", 0..KEYS, value(1000)).await;
    source.fill("small", 0..1000, value(10)).await;
    let joiner = Machine::joining(&source).start().await;
    until("the joiner has all keys", async || joiner.keys() == KEYS + 1000).await;
    let both = [source, joiner];
    for counts in both.iter().map(|running| running.store.take_counts()) {
        assert!(counts.lookups + counts.blocking_reads < 100, "{counts:?}");
    }

    embedded::wait_for_one_layout(&[both[0].node.clone(), both[1].node.clone()]).await;
    both.iter().for_each(|running| running.steer("anti-entropy", WorkerCommand::Pause));
    both[0].set_n("small", 1).await;
    until("one copy is deleted", async || both[0].keys() + both[1].keys() == 2 * KEYS + 1000).await;
    for running in both {
        let counts = running.store.take_counts();
        assert!(counts.reads < KEYS && counts.lookups + counts.single_deletes == 0, "{counts:?}");
        running.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn few_large_values_among_small_ones_return_their_space() {
    let _cpu = cpu::shared().await;
    let running = Machine::new("n1", Vec::new()).start_with_files().await;
    running.wait_for_workers().await;
    running.fill("large", 0..KEYS, value(10)).await;
    let large_keys = || (0..KEYS).step_by(1000);
    for key in large_keys() {
        merge(&running.node, "large", key, 1, random_value(1_000_000)).await;
    }
    running.store.rocks.compact().unwrap();
    let tables = || running.store.rocks.figures().unwrap().tables;
    assert!(tables() > 10_000_000);
    for key in large_keys() {
        merge(&running.node, "large", key, 2, tombstone()).await;
    }
    running.remove_due_keys(KEYS - 10).await;
    until("the space is free", async || tables() < 2_000_000).await;
    running.finish().await;
}
