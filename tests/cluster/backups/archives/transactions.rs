//! Restores and undos beside transfers between accounts, whose balances always add up to zero.

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use quorate::client::Client;
use quorate::transactions::TransactionRequest;
use quorate::{Bucket, Key, Kv};
use serde_json::Value;

use super::advice::advised;
use super::model::{Model, live_rows};
use super::recovery::start;
use super::undo::consent;
use super::{Follower, mark_start, mark_time, wait_for_points};
use crate::backups::{Cluster, entries, fail, succeed};
use crate::support::cpu;

const ACCOUNTS: u64 = 12;

async fn transfer(client: &Client, from: u64, to: u64, amount: i64) {
    let account = |number: u64| Key::new(format!("account{}", number % ACCOUNTS)).unwrap();
    let mut request = TransactionRequest::new(Bucket::new("bank").unwrap());
    request.timeout = std::time::Duration::from_secs(20);
    client.transact(request.increment(account(from), -amount).increment(account(to), amount)).await.unwrap();
}

fn balances(cluster: &Cluster, bucket: &str) -> Vec<i64> {
    let balance = |row: &Value| row["siblings"][0]["value"].as_str().unwrap().parse().unwrap();
    live_rows(cluster, bucket).iter().map(balance).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_point_beside_constant_transfers_has_the_right_total() {
    let _cpu = cpu::shared().await;
    let (_root, store, cluster) = start(3).await;
    let bucket = Model::create(&cluster, "bank", "linearizable", "").bucket;
    transfer(&cluster.servers[0].client(), 0, 1, 1).await;
    let mut followers = [Follower::start(&cluster, &store, bucket)];

    let stop = Arc::new(AtomicBool::new(false));
    let work = |(first, server): (u64, &crate::support::server::Server)| {
        let (client, stop) = (server.client(), Arc::clone(&stop));
        tokio::spawn(async move {
            for step in (first * 5..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                transfer(&client, step * 7, step * 7 + 1 + step % 11, step as i64 % 97 + 1).await;
            }
        })
    };
    let workers: Vec<_> = (0..).zip(&cluster.servers).map(work).collect();
    let mut times = Vec::new();
    for _ in 0..6 {
        times.push(wait_for_points(&store, &mut followers).await);
    }
    stop.store(true, Ordering::Relaxed);
    futures_util::future::try_join_all(workers).await.unwrap();

    let mut states = Vec::new();
    for (number, time) in times.iter().enumerate() {
        succeed(cluster.backup(&store, &format!("restore --bucket bank --at {time} --into copy{number}")));
        states.push(balances(&cluster, &format!("copy{number}")));
    }
    assert!(states.iter().all(|state| state.iter().sum::<i64>() == 0) && states[0] != states[5], "{states:?}");
}

/// Rewrites the segments below `root` as release 0.8.0 has stored them.
fn forget_transactions(root: &Path) {
    const MAGIC: &[u8] = b"quorate archive\n";
    for path in (0..4).fold(vec![root.join("archive")], |all, _| all.iter().flat_map(|path| entries(path)).collect()) {
        // The follower may have been killed during an upload.
        if path.to_str().unwrap().contains('#') {
            continue;
        }
        let mut text = String::new();
        GzDecoder::new(&std::fs::read(&path).unwrap()[MAGIC.len() + 33..]).read_to_string(&mut text).unwrap();
        let (header, rows) = text.split_once('\n').unwrap();
        let mut header: Value = serde_json::from_str(header).unwrap();
        header.as_object_mut().unwrap().remove("transactions").unwrap();

        let mut encoder = GzEncoder::new(vec![1], Compression::fast());
        write!(encoder, "{header}\n{rows}").unwrap();
        let body = encoder.finish().unwrap();
        let name = path.strip_prefix(root).unwrap().to_str().unwrap();
        let checksum = blake3::Hasher::new().update(name.as_bytes()).update(&body).finalize();
        std::fs::write(&path, [MAGIC, checksum.as_bytes(), &body].concat()).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_undo_splits_no_transaction_and_an_older_archive_needs_a_flag() {
    let _cpu = cpu::shared().await;
    let (root, store, cluster) = start(1).await;
    let bucket = Model::create(&cluster, "bank", "linearizable", "").bucket;
    let client = cluster.servers[0].client();
    transfer(&client, 0, 1, 10).await;
    let mut followers = [Follower::start(&cluster, &store, bucket)];
    let from = mark_start(&store, &mut followers).await;
    transfer(&client, 0, 1, 5).await;
    let to = mark_time().await;
    wait_for_points(&store, &mut followers).await;
    transfer(&client, 1, 2, 3).await;
    drop(followers);

    let undo = |options: &str| cluster.backup(&store, &format!("undo --bucket bank {options}{}", consent(root.path())));
    let period = format!("--from {from} --to {to}");
    let refused = fail(undo(&period), 7, "only a part of a transaction");
    assert_eq!(balances(&cluster, bucket), [-15, 12, 3]);
    fail(undo(&format!("--accept-gap --from {from} --to now --prefix account1")), 7, "--prefix leaves out other keys");
    for _repeated in 0..2 {
        succeed(undo(advised(&refused, "stop the bucket's clients")));
        assert_eq!(balances(&cluster, bucket), [-10, 10]);
    }

    forget_transactions(root.path());
    let restore = format!("restore --bucket bank --at {from} --into old");
    fail(cluster.backup(&store, &restore), 7, "add --accept-partial-transactions");
    assert!(live_rows(&cluster, "old").is_empty());
    succeed(cluster.backup(&store, &format!("{restore} --accept-partial-transactions")));
    assert_eq!(balances(&cluster, "old"), [-10, 10]);

    let refused = fail(undo(&period), 7, "a release before 0.9.0");
    succeed(undo(advised(&refused, "a part of a transaction")));
    succeed(undo(&format!("--only-deleted {period}")));
}
