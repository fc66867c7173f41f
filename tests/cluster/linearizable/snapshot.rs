//! A snapshot restores a linearizable bucket's values, versions and idempotency keys.

use quorate::kv::admin::SnapshotRequest;
use quorate::kv::{Condition, ErrorCode, Kv, WriteOptions, WriteRequest};
use quorate::protocol::types::Bucket;

use super::{
    BUCKET, NAMES, TIMEOUT, id, number, read_options, start_cluster, sum, wait_for_layout, wait_until, write_options,
};
use crate::support::cpu;
use crate::support::process::{quorate, stderr};
use crate::support::server::{Server, start_all};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_restores_values_and_versions_keep_rising() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = start_cluster(root.path(), &[]).await;
    let client = servers[0].client();
    let put = |key, value: &'static str| WriteRequest::put(id(BUCKET, key), value).with_options(write_options());
    let increment = |idempotency_key: &'static str| {
        let options = WriteOptions { idempotency_key: Some(idempotency_key.into()), ..write_options() };
        WriteRequest::increment(id(BUCKET, "counter"), 5).with_options(options)
    };
    let stock = client.submit(put("stock", "7")).await.unwrap().etag.version();
    let counter = client.submit(increment("first")).await.unwrap().etag.version();
    client.submit(put("deleted", "1")).await.unwrap();
    let deleted = client.delete(id(BUCKET, "deleted"), write_options()).await.unwrap().etag.version();

    let started = client.begin_snapshot(&SnapshotRequest { name: Some("backup".to_owned()) }).await.unwrap();
    wait_until("the snapshot ends", async || client.operation(&started.id).await.unwrap().state != "running").await;
    for bucket in ["first", "second", "third"] {
        client.configure_bucket(Bucket::new(bucket).unwrap(), serde_json::json!({"mode": "lww"})).await.unwrap();
        wait_for_layout(&servers, client.layout().await.unwrap().head.unwrap().version).await;
    }
    let lost = client.submit(put("stock", "6")).await.unwrap().etag.version();
    servers.iter_mut().for_each(Server::kill);

    let mut restored = restore(&servers, root.path(), "restored").await;
    let client = restored[1].client();
    let read = client.get(id(BUCKET, "stock"), read_options()).await.unwrap();
    assert_eq!((number(&read), read.etag.map(|etag| etag.version())), (Some(7), Some(stock)));
    assert_eq!(number(&client.get(id(BUCKET, "deleted"), read_options()).await.unwrap()), None);
    let retried = client.submit(increment("first")).await.unwrap();
    assert_eq!((sum(&retried), retried.replayed), (5, true));

    let taken = client.submit(put("stock", "0").with_condition(Condition::Absent)).await.unwrap_err();
    assert_eq!((taken.code, taken.current_version()), (ErrorCode::PreconditionFailed, Some(stock)));
    let replaced = client.submit(put("stock", "5").with_condition(Condition::Version(stock))).await.unwrap();
    assert!(replaced.etag.version() > lost);
    let incremented = client.submit(increment("second")).await.unwrap();
    assert!(sum(&incremented) == 10 && incremented.etag.version() > counter, "{incremented:?}");
    let created = client.submit(put("deleted", "2").with_condition(Condition::Absent)).await.unwrap();
    assert!(created.etag.version() > deleted);

    // After a purge no record is left to continue from.
    client.purge_bucket(&Bucket::new(BUCKET).unwrap(), TIMEOUT).await.unwrap();
    wait_for_layout(&restored, client.layout().await.unwrap().head.unwrap().version).await;
    let fresh = client.submit(put("stock", "9").with_condition(Condition::Absent)).await.unwrap();
    assert!(fresh.etag.version() > replaced.etag.version());

    restored.iter_mut().for_each(Server::kill);
    // The documented half second for the purge.
    crate::support::server::pause(std::time::Duration::from_millis(500)).await;
    let again = restore(&servers, root.path(), "again").await;
    assert!(again[0].client().submit(put("stock", "4")).await.unwrap().etag.version() > fresh.etag.version());
}

async fn restore(servers: &[Server], root: &std::path::Path, name: &str) -> Vec<Server> {
    let mut restored = Server::cluster(3, &root.join(name));
    let moved =
        NAMES.iter().zip(&restored).map(|(name, server)| format!("--map={name}=127.0.0.1:{}", server.ports.peer));
    let moved: Vec<String> = moved.collect();
    for (server, original) in restored.iter_mut().zip(servers) {
        server.flags.clone_from(&original.flags);
        std::fs::create_dir_all(&server.directory).unwrap();
        let mut restore = quorate(["restore", "--as", name]);
        restore.arg(original.directory.join("snapshots/backup")).arg("--data-dir").arg(&server.directory).args(&moved);
        let output = restore.output().unwrap();
        assert!(output.status.success(), "{}", stderr(&output));
    }
    start_all(&mut restored).await;
    for server in &restored {
        server.wait_for("all is merged", |status| status.attention.is_empty()).await;
    }
    restored
}
