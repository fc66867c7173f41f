//! Backs up five nodes under load with one down and one stale, and restores every kind of bucket into three.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate::client::Client;
use quorate::transactions::TransactionRequest;
use quorate::{Bucket, Key, Kv};
use serde_json::{Value, json};

use super::{Cluster, Store, add_elements, entries, fail, json_of, succeed};
use crate::support::cpu;
use crate::support::server::pause;

const ACCOUNTS: u64 = 20;
const SETTINGS: [&str; 8] = [
    "carts max_siblings=9 changes=true",
    "latest mode=lww ttl=30d",
    "hits mode=counter",
    "tags mode=set",
    "profiles mode=map",
    "redis0 mode=linearizable max_value=16KiB",
    "bank mode=linearizable",
    "front role=cache backing=latest",
];
/// The buckets whose keys are compared. `plain` has no settings, and `late` is created while a node is down.
const STORED: [&str; 8] = ["carts", "latest", "hits", "tags", "profiles", "redis0", "plain", "late"];

async fn write_every_kind(cluster: &Cluster) {
    for settings in SETTINGS {
        cluster.run(&format!("bucket set {settings}"));
    }
    for key in 0..40 {
        cluster.send("PUT", &format!("plain/{key}?w=all"), format!("old {key}")).await;
    }
    for (method, path, body) in [
        ("PUT", "carts/two", "tea"),
        ("PUT", "carts/two?ttl=7d", "coffee"),
        ("PUT", "carts/%FF%00", "a binary key"),
        ("PUT", "latest/k", "first"),
        ("PUT", "latest/k", "second"),
        ("PUT", "latest/forever?ttl=never", "no default expiry"),
        ("PUT", "latest/expired?ttl=1ms", "gone"),
        ("PATCH", "hits/page?ttl=9d", r#"{"increment": 41}"#),
        ("PATCH", "hits/zero", r#"{"increment": 0}"#),
        ("PATCH", "tags/post", r#"{"add": ["a", "b", "c"]}"#),
        ("PATCH", "profiles/anna", r#"{"set": {"city": "Oslo"}, "increment": {"visits": 3}}"#),
        ("PUT", "redis0/text?ttl=5d", "linearizable"),
    ] {
        cluster.send(method, path, body).await;
    }
    let mut redis = cluster.connect().await;
    add_elements(&mut redis, "RPUSH list", 3000, |n| format!("job{n}")).await;
    add_elements(&mut redis, "ZADD zset", 1500, |n| format!("{n}.5 member{n}")).await;
    add_elements(&mut redis, "HSET hash", 1500, |n| format!("field{n} {n}")).await;
    redis.expect(&[("LTRIM list 700 -1", "OK"), ("EXPIRE hash 999999", "1"), ("SADD small a b", "2")]).await;
}

/// Moves amounts between accounts until stopped. Each transfer also counts itself under `worker`.
async fn transfer(client: Client, worker: u64, done: Arc<AtomicU64>, stop: Arc<AtomicBool>) {
    let key = |name: String| Key::new(name).unwrap();
    for step in (worker * 1000..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let (from, to) = (step * 7 % ACCOUNTS, (step * 7 + 1 + step % 11) % ACCOUNTS);
        let request = TransactionRequest::new(Bucket::new("bank").unwrap())
            .increment(key(format!("account{from}")), -(step as i64 % 97 + 1))
            .increment(key(format!("account{to}")), step as i64 % 97 + 1)
            .increment(key(format!("count{worker}")), 1);
        match client.transact(request).await {
            Ok(_) => drop(done.fetch_add(1, Ordering::Relaxed)),
            Err(_) => pause(Duration::from_millis(20)).await,
        }
    }
}

async fn wait_for_transfers(done: &AtomicU64, more: u64) -> u64 {
    let wanted = done.load(Ordering::Relaxed) + more;
    for _ in 0..6000 {
        if done.load(Ordering::Relaxed) >= wanted {
            return done.load(Ordering::Relaxed);
        }
        pause(Duration::from_millis(10)).await;
    }
    panic!("the transfers make no progress");
}

/// Leaves n4 with values that the others have since replaced or deleted.
async fn make_stale(cluster: &mut Cluster) {
    for server in &cluster.servers {
        for worker in ["hints", "anti-entropy"] {
            server.client().control_worker(worker, "pause".parse().unwrap()).await.unwrap();
        }
    }
    cluster.servers[3].terminate();
    for key in 0..20 {
        cluster.run(&if key < 10 { format!("delete plain {key}") } else { format!("put plain {key} new") });
    }
    cluster.servers[3].start();
    cluster.servers[3].wait_until_ready().await;
    cluster.servers[0].wait_until_up(5).await;
}

fn settings(cluster: &Cluster, bucket: &str) -> Value {
    let mut view: Value = serde_json::from_str(&cluster.run(&format!("bucket show {bucket} -o json"))).unwrap();
    view.as_object_mut()
        .unwrap()
        .retain(|name, _| !["generation", "layout", "waits_for", "etag"].contains(&name.as_str()));
    view
}

pub(super) async fn five_nodes_into_three(store: &Store) {
    let root = tempfile::tempdir().unwrap();
    let mut old = Cluster::new(5, &root.path().join("old")).start().await;
    write_every_kind(&old).await;
    make_stale(&mut old).await;
    let (done, stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let spawn = |(worker, node): (u64, usize)| {
        tokio::spawn(transfer(old.servers[node].client(), worker, Arc::clone(&done), Arc::clone(&stop)))
    };
    let workers: Vec<_> = (0..).zip([0, 1, 2, 4, 4]).map(spawn).collect();
    wait_for_transfers(&done, 40).await;
    old.servers[4].kill();
    old.servers[0].wait_until_up(4).await;
    old.run("bucket set late mode=lww");
    old.send("PUT", "late/k", "written while n5 is down").await;

    let acknowledged = wait_for_transfers(&done, 10).await;
    let created = json_of(old.backup(store, "create --name busy"));
    assert_eq!(created["absent"], json!(["n5"]));
    wait_for_transfers(&done, 10).await;
    stop.store(true, Ordering::Relaxed);
    futures_util::future::try_join_all(workers).await.unwrap();
    assert!(old.servers.iter().all(|server| entries(&server.directory.join("snapshots")).is_empty()));
    let expected = STORED.map(|bucket| old.export(bucket));
    let configured = SETTINGS.map(|line| line.split(' ').next().unwrap()).map(|name| (name, settings(&old, name)));
    assert!(expected.iter().all(|keys| !keys.is_empty()) && expected[6].len() == 30);

    old.servers[3].kill();
    old.servers[0].wait_until_up(3).await;
    fail(old.backup(store, "create --name too-few"), 1, "n4 is down; n5 is down");
    drop(old);
    assert_eq!(store.states(), ["busy complete"]);
    assert_eq!(store.json("verify")["intact"], true);
    let mut offline =
        store.program(&["restore", &store.url, "--name=busy", "--member=n1", "--as=x", "--map=n5=127.0.0.1:1"]);
    offline.arg("--data-dir").arg(root.path().join("offline"));
    succeed(offline);

    let new = Cluster::new(3, &root.path().join("new")).start().await;
    succeed(new.backup(store, "restore --name busy"));
    for (bucket, expected) in STORED.iter().zip(expected) {
        assert_eq!(new.export(bucket), expected, "{bucket}");
    }
    for (bucket, expected) in configured {
        assert_eq!(settings(&new, bucket), expected);
    }
    let bank = new.export("bank");
    let numbers = |prefix: &str| -> Vec<i64> {
        let keys = bank.iter().filter(|key| key["key"].as_str().unwrap().starts_with(prefix));
        keys.map(|key| key["siblings"][0]["value"].as_str().unwrap().parse().unwrap()).collect()
    };
    let (balances, transfers) = (numbers("account"), numbers("count").iter().sum::<i64>());
    assert!(balances.iter().sum::<i64>() == 0 && balances.iter().any(|balance| *balance != 0), "{balances:?}");
    assert!(transfers >= acknowledged as i64, "{transfers} of {acknowledged} transfers");
    new.connect()
        .await
        .expect(&[("RPUSH list last", "2301"), ("LPOP list", "job700"), ("ZRANK zset member9", "9")])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_with_a_node_down_restores_every_kind_into_a_smaller_cluster() {
    let (_cpu, directory) = (cpu::exclusive().await, tempfile::tempdir().unwrap());
    five_nodes_into_three(&Store::directory(directory.path())).await;
}
