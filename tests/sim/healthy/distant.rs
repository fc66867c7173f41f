//! The default timeouts are long enough for two regions that are 80 ms apart.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::sim::cluster::{Cluster, NodeWrappers};
use quorate::sim::time::SimTime;
use quorate::transactions::TransactionRequest;
use quorate::{Bucket, BucketHandle, ErrorCode, HandleError, Key, Outcome};
use serde_json::json;

use crate::harness::{SECOND, sim};
use crate::relay::{EU, US, two_regions};
use crate::sweep::quick_or_full;

const BUCKET: &str = "bank";

async fn start(time: SimTime, seed: u64) -> Cluster {
    let cluster = two_regions(time, seed, NodeWrappers::default()).await;
    open(&cluster, EU[0]).ensure(json!({"mode": "linearizable"})).await.unwrap();
    cluster
}

fn open(cluster: &Cluster, machine: usize) -> BucketHandle {
    cluster.node(machine).unwrap().open_bucket(BUCKET).unwrap()
}

fn transfer() -> TransactionRequest {
    let key = |name| Key::new(name).unwrap();
    TransactionRequest::new(Bucket::new(BUCKET).unwrap()).increment(key("from"), -1).increment(key("to"), 1)
}

/// The first transactions also change the layout, reset a slot and create their keys.
#[test]
fn clients_in_both_regions_use_the_same_keys_of_a_new_bucket() {
    for seed in 1..=quick_or_full(3, 50) {
        sim(seed, |time| async move {
            let cluster = &start(time, seed).await;
            let client = async |machine| {
                cluster.kv(machine).unwrap().transact(transfer()).await?;
                let accounts = open(cluster, machine).json::<i64>();
                let moved = accounts.transaction(|tx| async move {
                    tx.put("from", &(tx.get("from").await?.unwrap() - 1))?;
                    tx.put("to", &(tx.get("to").await?.unwrap() + 1))
                });
                moved.await?;
                accounts.increment("visits", 1).await?;
                accounts.lock("lock", 10 * SECOND).await?.release().await
            };
            let results: Vec<Result<(), HandleError>> = join_all([EU[1], US[1]].map(client)).await;
            assert!(results.iter().all(Result::is_ok), "seed {seed}: {results:?}");
            assert_eq!(open(cluster, US[0]).json::<i64>().get("to").await.unwrap(), Some(4));
        });
    }
}

#[test]
fn first_transaction_does_not_outlast_a_timeout_that_is_too_short_for_its_layout_change() {
    sim(1, |time| async move {
        let cluster = start(time, 1).await;
        time.sleep(5 * SECOND).await;
        let kv = cluster.kv(EU[1]).unwrap();
        let mut request = transfer();
        request.timeout = SECOND / 10;

        let began = time.now();
        let error = kv.transact(request).await.unwrap_err();
        assert_eq!((error.code, error.outcome), (ErrorCode::WriteTimeout, Outcome::NotApplied), "{error}");
        assert!(error.detail.contains("first transaction"), "{error}");
        // Timers round up.
        let waited = Duration::from_micros(time.now() - began);
        assert!(waited <= SECOND / 10 + Duration::from_millis(1), "{waited:?}");
        kv.transact(transfer()).await.unwrap();
    });
}
