//! Snapshots of real processes on RocksDB: taken under load, interrupted by `kill -9`, sharing files with each other,
//! and restored as a second cluster next to the original.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use quorate::client::Client;
use quorate::kv::admin::layouts::OperationView;
use quorate::kv::admin::{SnapshotRequest, SnapshotView, Status};
use quorate::kv::{Kv, ReadOptions, WriteOptions};
use quorate::protocol::quorum::Level;
use quorate::protocol::types::{Bucket, Key, ObjectId};

use crate::support::cpu;
use crate::support::server::{Server, free_ports, pause, start_all};

const KEYS: usize = 400;

fn id(key: usize) -> ObjectId {
    ObjectId::new(Bucket::new("kept").unwrap(), Key::new(format!("k{key}")).unwrap())
}

fn quorum() -> WriteOptions {
    WriteOptions { w: Level::Quorum, timeout: Duration::from_secs(10), ..WriteOptions::default() }
}

/// Returns incompressible bytes determined by `key`.
fn value_of(key: usize) -> Vec<u8> {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&key.to_le_bytes());
    let mut value = vec![0; 4000];
    hasher.finalize_xof().fill(&mut value);
    value
}

async fn value(client: &Client, key: usize) -> Option<Vec<u8>> {
    let options = ReadOptions { timeout: Duration::from_secs(10), ..ReadOptions::default() };
    let found = client.get(id(key), options).await.unwrap();
    Some(found.siblings.into_iter().next()?.value?.bytes.to_vec())
}

fn quorate(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.env_remove("QUORATE_ENDPOINTS").env_remove("QUORATE_ADMIN_ENDPOINTS");
    command.args(arguments).output().unwrap()
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn snapshot_dir(server: &Server, name: &str) -> PathBuf {
    server.directory.join("snapshots").join(name)
}

/// Returns the directory of an incomplete snapshot.
fn partial_snapshot_dir(server: &Server, name: &str) -> PathBuf {
    snapshot_dir(server, &format!(".part-{name}"))
}

async fn wait_for_operation(client: &Client, id: &str) -> OperationView {
    for _ in 0..2400 {
        let operation = client.operation(id).await.unwrap();
        if operation.state != "running" {
            return operation;
        }
        pause(Duration::from_millis(25)).await;
    }
    panic!("{:?}", client.operation(id).await);
}

async fn snapshot(client: &Client, name: &str) -> SnapshotView {
    let started = client.begin_snapshot(&SnapshotRequest { name: Some(name.to_owned()) }).await.unwrap();
    let ended = wait_for_operation(client, &started.id).await;
    ended.snapshot.clone().unwrap_or_else(|| panic!("{ended:?}"))
}

/// Kills a member while its snapshot is incomplete, and checks that all members remove their parts.
async fn interrupt_snapshot(servers: &mut [Server]) {
    let client = servers[0].client();
    for attempt in 0..20 {
        let name = format!("cut-{attempt}");
        let (part, copy) = (partial_snapshot_dir(&servers[2], &name), snapshot_dir(&servers[2], &name));
        let started = client.begin_snapshot(&SnapshotRequest { name: Some(name.clone()) }).await.unwrap();
        let mut polls = 0_u32;
        while !part.exists() && !copy.exists() {
            polls += 1;
            if polls.is_multiple_of(1 << 14) {
                let operation = client.operation(&started.id).await.unwrap();
                assert_eq!(operation.state, "running", "{operation:?}");
            }
            tokio::task::yield_now().await;
        }
        servers[2].kill();
        let whole = copy.exists();
        let ended = wait_for_operation(&client, &started.id).await;
        servers[2].start();
        for server in servers.iter() {
            server.wait_until_up(3).await;
        }
        if whole {
            // The snapshot finished before the kill; try again.
            continue;
        }
        assert_eq!(ended.state, "failed", "{ended:?}");
        for server in servers.iter() {
            let is_left = || partial_snapshot_dir(server, &name).exists() || snapshot_dir(server, &name).exists();
            for _ in 0..1200 {
                if !is_left() {
                    break;
                }
                pause(Duration::from_millis(25)).await;
            }
            assert!(!is_left(), "{name} is left behind in {}", server.directory.display());
        }
        return;
    }
    panic!("failed to interrupt a snapshot in 20 attempts");
}

fn restore(from: &Path, data_dir: &Path, more: &[String]) -> Output {
    let (from, data_dir) = (from.display().to_string(), data_dir.display().to_string());
    let mut arguments = vec!["restore", &from, "--data-dir", &data_dir, "--as", "again"];
    arguments.extend(more.iter().map(String::as_str));
    quorate(&arguments)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_restores_as_an_independent_cluster() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(3, root.path());
    for (server, name) in servers.iter_mut().zip(["a", "b", "c"]) {
        server.set("node.name", name);
        server.set("cluster.partitions", "32");
    }
    start_all(&mut servers).await;
    let client = servers[0].client();
    // Late replica writes would add table files, and so could start a compaction between the two snapshots.
    let all = || WriteOptions { w: Level::All, ..quorum() };
    for key in 0..KEYS {
        client.put(id(key), value_of(key).into(), all()).await.unwrap();
    }
    for key in 0..10 {
        client.delete(id(key), all()).await.unwrap();
    }
    interrupt_snapshot(&mut servers).await;

    let first = snapshot(&client, "first").await;
    assert!(first.complete && first.members.len() == 3, "{first:?}");
    assert!(first.bytes > (KEYS * 4000) as u64 && first.new_bytes == first.bytes, "{first:?}");
    let taken = client.begin_snapshot(&SnapshotRequest { name: Some("first".into()) }).await.unwrap();
    let taken = wait_for_operation(&client, &taken.id).await;
    assert!(taken.error.is_some_and(|reason| reason.contains("already")));
    // Take a second snapshot after few changes, with concurrent writes.
    client.put(id(KEYS), value_of(KEYS).into(), quorum()).await.unwrap();
    let busy = servers[1].client();
    let writes = tokio::spawn(async move {
        for key in KEYS + 1..KEYS + 200 {
            busy.put(id(key), value_of(key).into(), quorum()).await.unwrap();
        }
    });
    let second = snapshot(&client, "second").await;
    assert!(second.new_bytes * 2 < second.bytes, "unchanged files must be shared: {second:?}");
    writes.await.unwrap();
    let list = quorate(&["snapshot", "list", "--admin", &servers[1].admin_address()]);
    let list = String::from_utf8(list.stdout).unwrap();
    assert!(list.contains("first") && list.contains("second") && list.matches("3/3").count() == 2, "{list}");
    // `--keep` deletes only unnamed snapshots. A failed one does not count toward it, but the excess is still deleted.
    let admin = servers[1].admin_address();
    let create_unnamed = || {
        let created = quorate(&["snapshot", "create", "--keep", "2", "--admin", &admin]);
        assert!(created.status.success(), "{}", stderr(&created));
        String::from_utf8(created.stdout).unwrap().trim().to_owned()
    };
    let (older, newer) = (create_unnamed(), create_unnamed());
    for (keep, older_stays) in [("2", true), ("1", false)] {
        let refused = quorate(&["snapshot", "create", "--name", "second", "--keep", keep, "--admin", &admin]);
        assert_eq!(refused.status.code(), Some(1), "{}", stderr(&refused));
        assert!(stderr(&refused).contains("already"), "{}", stderr(&refused));
        for (name, stays) in [("first", true), ("second", true), (&older, older_stays), (&newer, true)] {
            assert!(servers.iter().all(|server| snapshot_dir(server, name).exists() == stays), "--keep {keep}: {name}");
        }
    }
    snapshot(&client, "third").await;
    let removed = quorate(&["snapshot", "delete", "third", "--yes", "--admin", &admin]);
    assert!(removed.status.success(), "{}", stderr(&removed));
    assert!(servers.iter().all(|server| !snapshot_dir(server, "third").exists()));

    let ports = free_ports(3);
    let moved: Vec<String> = ["a", "b", "c"]
        .iter()
        .zip(&ports)
        .map(|(name, ports)| format!("--map={name}=127.0.0.1:{}", ports.peer))
        .collect();
    let living = restore(&snapshot_dir(&servers[0], "second"), &servers[0].directory, &moved);
    assert_eq!(living.status.code(), Some(2), "{}", stderr(&living));
    assert!(stderr(&living).contains("not empty"), "{}", stderr(&living));

    // Restore detects a corrupt log or table file before it writes anything.
    let damaged = root.path().join("damaged");
    assert!(
        Command::new("cp").arg("-r").arg(snapshot_dir(&servers[0], "second")).arg(&damaged).status().unwrap().success()
    );
    let table = std::fs::read_dir(damaged.join("store")).unwrap().map(|entry| entry.unwrap().path());
    let table = table.max_by_key(|path| std::fs::metadata(path).unwrap().len()).unwrap();
    let mut bytes = std::fs::read(&table).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&table, bytes).unwrap();
    let refused = restore(&damaged, &root.path().join("nowhere"), &moved);
    assert!(!refused.status.success() && stderr(&refused).contains("damaged"), "{}", stderr(&refused));
    assert!(!root.path().join("nowhere").exists());

    let mut again = Server::cluster(3, &root.path().join("again"));
    let mut clusters = Vec::new();
    for ((server, old), ports) in again.iter_mut().zip(&servers).zip(&ports) {
        server.ports = ports.clone();
        // The restored nodes have the running original as seeds, and must not join it.
        server.seeds.clone_from(&old.seeds);
        server.flags.clone_from(&old.flags);
        std::fs::create_dir_all(&server.directory).unwrap();
        let restored = restore(&snapshot_dir(old, "second"), &server.directory, &moved);
        assert!(restored.status.success(), "{}", stderr(&restored));
        clusters.push(String::from_utf8(restored.stdout).unwrap());
    }
    assert!(clusters.iter().all(|cluster| *cluster == clusters[0]), "{clusters:?}");
    start_all(&mut again).await;
    for server in &again {
        let warns_only_of_seeds = |status: &Status| {
            !status.attention.is_empty() && status.attention.iter().all(|warning| warning.code == "foreign_seed")
        };
        server.wait_for("all is merged", warns_only_of_seeds).await;
    }
    let restored = again[2].client();
    for key in 0..=KEYS {
        let expected = (key >= 10).then(|| value_of(key));
        assert!(value(&restored, key).await == expected, "k{key}");
    }
    restored.put(id(0), "new".into(), quorum()).await.unwrap();
    assert_eq!(value(&client, 0).await, None, "the write must not reach the original cluster");
    for server in servers.iter_mut().chain(&mut again) {
        assert!(server.terminate().success());
    }
}
