//! Writes that commit after a reader thread has begun a chunk, and before the storage thread acts on it.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use bytes::Bytes;
use quorate::platform::env::Entropy;

use super::*;

/// Writes some keys of `large` during every scan of `work`.
async fn beside_writes(running: &Running, first_version: u64, work: impl AsyncFnOnce()) {
    let version = Arc::new(AtomicU64::new(first_version));
    let next_version = Arc::clone(&version);
    let entropy = Entropy::seeded(first_version);
    let node = running.node.clone();
    let runtime = tokio::runtime::Handle::current();
    let write = move || {
        for payload in [value(5), value(50), expiring(FAR_AHEAD), value(7)] {
            let key = entropy.below(KEYS + 1000);
            runtime.block_on(merge(&node, "large", key, next_version.fetch_add(1, SeqCst), payload));
        }
    };
    *running.store.during_scans.lock().unwrap() = Some(Arc::new(write));
    work().await;
    *running.store.during_scans.lock().unwrap() = None;
    assert!(version.load(SeqCst) >= first_version + 16, "the work must take several steps");
    embedded::audit(&running.node, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaves_and_census_stay_exact_beside_writes() {
    let _cpu = cpu::shared().await;
    let running = Running::with_keys(KEYS).await;
    beside_writes(&running, 1000, async || running.scrub().await).await;
    let change_n = async || {
        running.set_n("large", 2).await;
        running.wait_until_reclassified("large").await;
    };
    beside_writes(&running, 2000, change_n).await;

    // A wrong leaf has the partition counted again.
    let leaf = running.node.replica().upkeep().leaves(PARTITION).await.unwrap().into_keys().next().unwrap();
    let mut batch = Batch::new();
    batch.add(Keyspace::Merkle, leaf.clone(), 1);
    running.store.commit(batch, Durability::Os).unwrap();
    let recount = async || {
        assert_eq!(running.node.replica().upkeep().recompute(PARTITION, [leaf].into()).await, Ok(1));
        until("the keys are counted", async || running.is_counted()).await;
    };
    beside_writes(&running, 3000, recount).await;
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn range_deletion_spares_a_key_that_is_written_during_its_scan() {
    let _cpu = cpu::shared().await;
    let running = Running::with_keys(500).await;
    running.fill("large", 501..1000, value(10)).await;
    let replica = running.node.replica();
    let compared = replica.upkeep().digests(PARTITION, Bytes::new(), Bytes::new(), 1000).await.unwrap().entries;
    let node = running.node.clone();
    let runtime = tokio::runtime::Handle::current();
    let scans = AtomicU64::new(0);
    // The second scan is that of the index, after the records.
    *running.store.during_scans.lock().unwrap() = Some(Arc::new(move || {
        if scans.fetch_add(1, SeqCst) == 1 {
            [200, 500].into_iter().for_each(|key| runtime.block_on(merge(&node, "large", key, 1, value(1))));
        }
    }));
    assert_eq!(replica.upkeep().delete_if_unchanged(PARTITION, compared, Arc::new(|_| false)).await, Ok(998));
    *running.store.during_scans.lock().unwrap() = None;
    assert_eq!(running.keys(), 2);
    drop(replica);
    running.finish().await;
}
