//! Restores into the cluster that was backed up, and as a data directory.

use serde_json::{Value, json};

use super::{Cluster, Store, add_elements, fail, json_of, succeed};
use crate::support::cpu;
use crate::support::process::{quorate, stderr};

#[tokio::test(flavor = "multi_thread")]
async fn restore_undoes_a_purge_and_changes_existing_keys_only_if_told() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let (cluster, store) = (Cluster::new(1, root.path()).start().await, Store::directory(&root.path().join("backups")));
    for (key, value) in [("eu/anna", "tea"), ("eu/anna", "cake"), ("eu/ben", "milk"), ("us/cy", "jam")] {
        cluster.send("PUT", &format!("carts/{key}"), value).await;
    }
    cluster.run("bucket set redis0 mode=linearizable");
    let mut redis = cluster.connect().await;
    add_elements(&mut redis, "RPUSH list", 8000, |n| format!("{n:0100}")).await;
    let (carts, list) = (cluster.export("carts"), cluster.export("redis0"));
    succeed(cluster.backup(&store, "create --name monday"));
    let restore = |options: &str| cluster.backup(&store, &format!("restore --name monday {options}"));
    let counts = |options: &str| {
        let bucket = &json_of(restore(options))["buckets"][0];
        [&bucket["restored"], &bucket["skipped"]].map(|count| count.as_u64().unwrap())
    };

    cluster.run("bucket purge carts --yes");
    assert_eq!(counts("--bucket carts"), [3, 0]);
    assert_eq!(cluster.export("carts"), carts);
    fail(restore("--bucket carts"), 7, "bucket carts has keys");
    fail(restore("--bucket cart"), 3, "has no bucket cart; it has [carts, redis0]");
    fail(restore("--bucket carts --into redis0 --overwrite"), 7, "exists with mode=linearizable");
    fail(restore("--bucket carts --without n1"), 4, "too few parts");
    assert_eq!(counts("--bucket carts --into eu --prefix eu/"), [2, 0]);
    assert_eq!(cluster.export("eu"), carts[..2]);

    // A key with only some of its siblings may come from an interrupted restore, or from a client that has resolved them.
    cluster.run("bucket purge carts --yes");
    cluster.send("PUT", "carts/eu/anna", "tea").await;
    cluster.send("PUT", "carts/eu/ben", "newer").await;
    cluster.send("PUT", "carts/zoe", "not in the backup").await;
    fail(restore("--bucket carts --skip-existing"), 1, "key eu/anna: it has only some of the backup's siblings");
    assert_eq!(cluster.export("carts")[0]["siblings"].as_array().unwrap().len(), 1);
    cluster.run("delete carts eu/anna");
    assert_eq!(counts("--bucket carts --skip-existing"), [1, 2]);
    let found = cluster.export("carts");
    assert_eq!((&found[0], &found[1]["siblings"][0]["value"], &found[2]), (&carts[0], &json!("newer"), &carts[2]));
    assert_eq!(counts("--bucket carts --overwrite"), [3, 0]);
    assert_eq!(cluster.export("carts").split_last().map(|(_, restored)| restored), Some(&carts[..]));

    // Each restore meets the pages of the collection that it replaces.
    for _ in 0..2 {
        redis.expect(&[("LTRIM list 5000 -1", "OK")]).await;
        assert_eq!(counts("--bucket redis0 --skip-existing"), [0, 1]);
        assert_eq!(redis.call("LLEN list").await, "3000");
        assert_eq!(counts("--bucket redis0 --overwrite"), [1, 0]);
        assert!(cluster.export("redis0") == list);
    }

    cluster.run("bucket set tight max_value=3");
    let refused = fail(restore("--bucket carts --into tight"), 1, "2 keys were rejected");
    assert!(refused.contains("key eu/ben: the value is 4 bytes"), "{refused}");

    let again = Cluster::new(1, &root.path().join("again"));
    let offline = |member: &str| {
        let mut command = quorate(["restore", &store.url, "--name", "monday", "--member", member, "--as", "again"]);
        command.arg(format!("--map=n1=127.0.0.1:{}", again.servers[0].ports.peer));
        command.arg("--data-dir").arg(&again.servers[0].directory);
        command
    };
    fail(offline("n2"), 3, "it has those of n1");
    succeed(offline("n1"));
    fail(offline("n1"), 2, "not empty");
    let again = again.start().await;
    assert_eq!((again.export("carts"), again.export("redis0")), (carts, list));
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_has_writes_that_only_a_fallback_stored() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let (mut cluster, store) =
        (Cluster::new(3, root.path()).start().await, Store::directory(&root.path().join("backups")));
    cluster.create_single_replica_bucket().await;
    for server in &cluster.servers[..2] {
        server.client().control_worker("hints", "pause".parse().unwrap()).await.unwrap();
    }
    cluster.servers[2].terminate();
    cluster.servers[0].wait_until_up(2).await;
    for key in 0..30 {
        cluster.send("PUT", &format!("single/{key}?sloppy=on"), "value").await;
    }
    fail(cluster.backup(&store, "create"), 1, "of bucket single would have 0 of its 1 copies");
    cluster.servers[2].start();
    cluster.servers[2].wait_until_ready().await;
    cluster.servers[0].wait_until_up(3).await;
    let created = json_of(cluster.backup(&store, "create --name hinted"));
    assert!(cluster.export("single").len() < 30, "the owner lacks the hinted keys");
    succeed(cluster.backup(&store, "restore --name hinted --bucket single --into copy"));
    assert_eq!((cluster.export("copy").len(), &created["absent"]), (30, &Value::Array(Vec::new())));
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_through_a_stale_node_finds_that_the_bucket_has_keys() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let (mut cluster, store) = (Cluster::new(3, root.path()), Store::directory(&root.path().join("backups")));
    cluster.servers.iter_mut().for_each(|server| server.set("node.hints.max_bytes", "0B"));
    let mut cluster = cluster.start().await;
    cluster.send("PUT", "carts/anna", "older").await;
    succeed(cluster.backup(&store, "create --name monday"));
    cluster.servers[0].terminate();
    cluster.servers[1].wait_until_up(2).await;
    succeed(quorate(["put", "live", "anna", "newer", "--endpoint", &cluster.servers[1].client_address()]));
    cluster.servers[0].start();
    cluster.servers[0].wait_until_ready().await;
    cluster.servers[0].wait_until_up(3).await;
    fail(cluster.backup(&store, "restore --name monday --bucket carts --into live"), 7, "bucket live has keys");
    assert_eq!(cluster.export("live")[0]["siblings"][0]["value"], "newer");
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_keeps_the_n_of_a_configured_bucket_where_the_default_is_lower() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let (old, store) = (Cluster::new(1, root.path()).start().await, Store::directory(&root.path().join("backups")));
    old.run("bucket set stock mode=linearizable");
    old.send("PUT", "stock/tea", "7").await;
    succeed(old.backup(&store, "create --name monday"));
    let mut new = Cluster::new(3, &root.path().join("new"));
    new.servers.iter_mut().for_each(|server| server.set("cluster.n", "1"));
    let new = new.start().await;
    succeed(new.backup(&store, "restore --name monday"));
    assert_eq!(json_of(new.aim(quorate(["bucket", "show", "stock"])))["n"], 3);
}

/// Sends a batch of one operation, and returns that operation's status.
async fn batch_status(cluster: &Cluster, operation: Value) -> Value {
    let url = format!("http://{}/v1/batch?timeout=20s", cluster.servers[0].client_address());
    let request = cluster.http.post(url).header("content-type", "application/json");
    let response = request.body(json!({ "ops": [operation] }).to_string()).send().await.unwrap();
    let body: Value = serde_json::from_str(&response.text().await.unwrap()).unwrap();
    body["results"][0]["status"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn buckets_named_with_dots_are_restored_and_a_refused_key_stops_no_other() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let store = Store::directory(&root.path().join("backups"));
    let old = Cluster::new(1, root.path()).start().await;
    // The restore sends a large value outside a batch, which cannot reach such a bucket.
    for (bucket, key, size) in [(".", "large", 600_000), (".", "k", 1), ("..", "k", 1), ("carts", "k", 1)] {
        let put = json!({ "op": "put", "bucket": bucket, "key": key, "value": "x".repeat(size) });
        assert_eq!(batch_status(&old, put).await, 204);
    }
    succeed(old.backup(&store, "create --name monday"));
    let new = Cluster::new(1, &root.path().join("new")).start().await;
    fail(new.backup(&store, "restore --name monday"), 1, "key large: buckets named");
    for bucket in [".", "..", "carts"] {
        let get = json!({ "op": "get", "bucket": bucket, "key": "k" });
        assert_eq!(batch_status(&new, get).await, 200, "{bucket}");
    }
    succeed(new.backup(&store, "restore --name monday --bucket . --into dot"));
    assert_eq!(new.export("dot").len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn bucket_that_cannot_be_restored_stops_no_other() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let store = Store::directory(&root.path().join("backups"));
    let old = Cluster::new(1, root.path()).start().await;
    old.send("PUT", "accounts/anna", "7").await;
    old.send("PUT", "carts/anna", "tea").await;
    succeed(old.backup(&store, "create --name monday"));
    let new = Cluster::new(1, &root.path().join("new")).start().await;
    new.run("bucket set accounts mode=counter");
    let report = fail(new.backup(&store, "restore --name monday"), 7, "failed for the buckets [accounts]");
    assert!(report.contains("exists with mode=counter"), "{report}");
    assert_eq!(new.export("carts"), old.export("carts"));
}

#[tokio::test(flavor = "multi_thread")]
async fn skip_existing_warns_of_concurrent_writes_only_in_an_lww_bucket() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let store = Store::directory(&root.path().join("backups"));
    let cluster = Cluster::new(1, root.path()).start().await;
    cluster.run("bucket set profiles mode=lww");
    cluster.send("PUT", "profiles/anna", "older").await;
    cluster.send("PUT", "carts/anna", "tea").await;
    succeed(cluster.backup(&store, "create --name monday"));
    cluster.send("PUT", "profiles/anna", "newer").await;
    let report = stderr(&succeed(cluster.backup(&store, "restore --name monday --skip-existing")));
    assert!(report.contains("profiles has mode=lww") && !report.contains("carts has"), "{report}");
    assert_eq!(cluster.export("profiles")[0]["siblings"][0]["value"], "newer");
}
