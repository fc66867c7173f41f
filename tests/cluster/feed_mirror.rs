//! A consumer mirrors a bucket through its change feed while real processes are killed, wiped, added and removed.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate::client::Client;
use quorate::kv::admin::{Precondition, SnapshotRequest};
use quorate::kv::{ChangeCursor, ChangeOptions, ErrorReason, Kv, ReadOptions, SiblingView, WriteOptions};
use quorate::{Bucket, Error, Key, Level, ObjectId};
use serde_json::json;

use crate::membership::cluster::Cluster;
use crate::support::cpu;
use crate::support::process::{quorate, stderr};
use crate::support::server::{Server, pause, start_all};

const TIMEOUT: Duration = Duration::from_secs(20);

type Contents = BTreeMap<String, Vec<String>>;

fn bucket() -> Bucket {
    Bucket::new("mirrored").unwrap()
}

fn id(index: u64) -> ObjectId {
    ObjectId::new(bucket(), Key::new(format!("k{index}")).unwrap())
}

fn texts(siblings: &[SiblingView]) -> Vec<String> {
    let values = siblings.iter().filter_map(|sibling| sibling.value.as_ref());
    values.map(|value| String::from_utf8(value.bytes.to_vec()).unwrap()).collect()
}

async fn enable_feed(server: &Server) {
    let settings = json!({"changes": true});
    server.client().set_bucket(&bucket(), &settings, &Precondition::default(), TIMEOUT).await.unwrap();
}

/// Applies one page to the copy in `file`, which is all that the consumer keeps between pages.
async fn apply_page(client: &Client, file: &Path, wait: Duration) -> Result<bool, Error> {
    let stored = std::fs::read(file).map(|bytes| serde_json::from_slice(&bytes).unwrap());
    let (cursor, mut copy): (Option<ChangeCursor>, Contents) = stored.unwrap_or_default();
    let options = ChangeOptions::default().with_cursor(cursor).with_limit(50).with_values().with_wait(wait);
    let page = client.changes(bucket(), options).await?;
    for change in page.changes {
        let key = String::from_utf8(change.key.as_bytes().to_vec()).unwrap();
        match change.deleted {
            true => copy.remove(&key),
            false => copy.insert(key, texts(&change.values.unwrap())),
        };
    }
    std::fs::write(file, json!([page.cursor, copy]).to_string()).unwrap();
    Ok(page.more)
}

/// The writer and the consumer, which use every node in turn.
#[derive(Default)]
struct Clients {
    nodes: Mutex<Vec<Client>>,
    requests: AtomicU64,
    /// Number of writes attempted. The keys are below half of it.
    writes: AtomicU64,
    is_done: AtomicBool,
}

impl Clients {
    fn next(&self) -> Client {
        let nodes = self.nodes.lock().unwrap();
        nodes[self.requests.fetch_add(1, Ordering::Relaxed) as usize % nodes.len()].clone()
    }

    /// Adds keys, and overwrites or deletes older ones for the last time, so that a missed change stays visible.
    async fn write(self: Arc<Self>) {
        while !self.is_done.load(Ordering::Relaxed) {
            let (step, client) = (self.writes.fetch_add(1, Ordering::Relaxed), self.next());
            let options = WriteOptions::default();
            // A failed write may or may not be applied, and the copy must agree either way.
            let _outcome = match step % 4 {
                1 => client.delete(id(step / 4), options).await,
                3 if step % 8 == 3 => client.put(id(step / 4 + 1), "sibling".into(), options).await,
                _ => client.put(id(step / 2), step.to_string().into(), options).await,
            };
            pause(Duration::from_millis(25)).await;
        }
    }

    async fn follow(self: Arc<Self>, file: std::path::PathBuf) {
        loop {
            if let Err(error) = apply_page(&self.next(), &file, Duration::from_secs(1)).await {
                assert_ne!(error.reason(), Some(ErrorReason::CursorExpired), "{error}");
            }
            pause(Duration::from_millis(20)).await;
        }
    }

    async fn wait_for_writes(&self) {
        let target = self.writes.load(Ordering::Relaxed) + 30;
        while self.writes.load(Ordering::Relaxed) < target {
            pause(Duration::from_millis(10)).await;
        }
    }

    async fn contents(&self, client: &Client) -> Result<Contents, Error> {
        let mut contents = Contents::new();
        for index in 0..=self.writes.load(Ordering::Relaxed) / 2 + 1 {
            let options = ReadOptions { r: Level::All, timeout: TIMEOUT, ..ReadOptions::default() };
            let values = texts(&client.get(id(index), options).await?.siblings);
            contents.extend((!values.is_empty()).then(|| (format!("k{index}"), values)));
        }
        Ok(contents)
    }
}

async fn kill_consumer(consumer: tokio::task::JoinHandle<()>) {
    consumer.abort();
    assert!(consumer.await.unwrap_err().is_cancelled(), "the consumer failed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_ends_identical_after_kill_wipe_join_and_removal() {
    let _cpu = cpu::exclusive().await;
    let (mut cluster, directory) = (Cluster::of(3).await, tempfile::tempdir().unwrap());
    let (clients, file) = (Arc::<Clients>::default(), directory.path().join("copy.json"));
    cluster.fresh("n4");
    *clients.nodes.lock().unwrap() = cluster.servers().map(Server::client).collect();
    let writer = tokio::spawn(Arc::clone(&clients).write());
    clients.wait_for_writes().await;
    enable_feed(cluster.node("n1")).await;
    let consumer = tokio::spawn(Arc::clone(&clients).follow(file.clone()));
    clients.wait_for_writes().await;

    cluster.node("n2").kill();
    clients.wait_for_writes().await;
    cluster.node("n2").start();
    cluster.node("n2").wait_until_ready().await;

    // The consumer is down while a disk is lost, with entries that it has not read.
    kill_consumer(consumer).await;
    assert!(file.exists(), "the consumer has no cursor to restart from");
    clients.wait_for_writes().await;
    cluster.node("n3").kill();
    cluster.node("n3").wipe();
    cluster.node("n3").start();
    cluster.node("n3").wait_until_ready().await;
    let consumer = tokio::spawn(Arc::clone(&clients).follow(file.clone()));

    cluster.node("n4").start();
    cluster.node("n4").wait_until_ready().await;
    cluster.wait_for_members(&["n1", "n2", "n3", "n4"]).await;
    cluster.node("n1").kill();
    cluster.node("n2").wait_until_up(3).await;
    cluster.change(cluster.running()[0], &["--remove", "n1"]);
    cluster.wait_for_members(&["n2", "n3", "n4"]).await;
    clients.is_done.store(true, Ordering::Relaxed);
    writer.await.unwrap();
    kill_consumer(consumer).await;

    // Errors are retried, because a busy machine can make a node look down.
    let client = cluster.node("n4").client();
    let finish = async || {
        let contents = clients.contents(&client).await?;
        while apply_page(&client, &file, Duration::ZERO).await? {}
        Ok::<_, Error>(contents)
    };
    let mut contents = finish().await;
    for _ in 0..20 {
        if contents.is_err() {
            pause(Duration::from_millis(500)).await;
            contents = finish().await;
        }
    }
    let (_, copy): (ChangeCursor, Contents) = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    assert_eq!(copy, contents.unwrap());
    assert!(copy.len() > 10 && (0..20).any(|index| !copy.contains_key(&format!("k{index}"))), "{copy:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cursor_survives_a_restart_and_expires_with_a_salvage_or_restore() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(1, root.path());
    servers[0].set("cluster.partitions", "8");
    start_all(&mut servers).await;
    let (server, file) = (&mut servers[0], root.path().join("copy.json"));
    let client = server.client();
    let put = async |index| {
        client.put(id(index), "v".into(), WriteOptions { timeout: TIMEOUT, ..WriteOptions::default() }).await.unwrap()
    };
    let catch_up = async || {
        while apply_page(&client, &file, Duration::ZERO).await? {}
        let (_, copy): (ChangeCursor, Contents) = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
        Ok::<_, Error>(copy.len())
    };
    let restart_after = async |server: &mut Server, command: &[&str]| {
        let output = quorate(command).arg("--data-dir").arg(&server.directory).output().unwrap();
        assert!(output.status.success(), "{}", stderr(&output));
        server.start();
        server.wait_until_ready().await;
    };
    enable_feed(server).await;
    put(1).await;
    let started = client.begin_snapshot(&SnapshotRequest { name: Some("backup".to_owned()) }).await.unwrap();
    while client.operation(&started.id).await.unwrap().state == "running" {
        pause(Duration::from_millis(10)).await;
    }
    assert_eq!(catch_up().await, Ok(1));
    put(2).await;
    server.kill();
    server.start();
    server.wait_until_ready().await;
    assert_eq!(catch_up().await, Ok(2));

    put(3).await;
    server.terminate();
    restart_after(server, &["salvage"]).await;
    assert_eq!(catch_up().await.unwrap_err().reason(), Some(ErrorReason::CursorExpired));
    std::fs::remove_file(&file).unwrap();
    assert_eq!(catch_up().await, Ok(3));

    server.kill();
    let snapshot = root.path().join("backup");
    std::fs::rename(server.directory.join("snapshots/backup"), &snapshot).unwrap();
    server.wipe();
    std::fs::create_dir(&server.directory).unwrap();
    restart_after(server, &["restore", "--as", "restored", snapshot.to_str().unwrap()]).await;
    assert_eq!(catch_up().await.unwrap_err().reason(), Some(ErrorReason::CursorExpired));
    std::fs::remove_file(&file).unwrap();
    assert_eq!(catch_up().await, Ok(1));
}
