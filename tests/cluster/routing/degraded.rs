//! What the client and operators see of a member with a slow disk.

use std::cell::Cell;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use quorate::platform::env::Entropy;
use quorate::platform::storage::memory::MemoryStorage;
use quorate::platform::storage::{Batch, Committed, Durability, Entry, Keyspace, Storage, StorageError};
use serde_json::{Value, json};

use super::*;
use crate::support::process::{quorate, stderr};
use crate::support::{cpu, embedded::stop};

/// A store whose commits and flushes block their thread while `is_slow` is set.
struct SlowDisk {
    store: MemoryStorage,
    is_slow: AtomicBool,
}

impl SlowDisk {
    fn delay(&self) {
        if self.is_slow.load(Relaxed) {
            std::thread::sleep(Duration::from_millis(400));
        }
    }
}

impl Storage for SlowDisk {
    fn get(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.store.get(keyspace, key)
    }

    fn scan<'a>(
        &'a self,
        keyspace: Keyspace,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
    ) -> Box<dyn Iterator<Item = Entry> + 'a> {
        self.store.scan(keyspace, from, to)
    }

    fn commit(&self, batch: Batch, durability: Durability) -> Result<Committed, StorageError> {
        self.delay();
        self.store.commit(batch, durability)
    }

    fn flush(&self) -> Result<Committed, StorageError> {
        self.delay();
        self.store.flush()
    }
}

/// Checks that the HTTP API, the commands and the metric of `node` name `n0` and its slow disk.
async fn assert_slow_disk_is_shown(node: &Node) {
    let (endpoint, admin) = (format!("http://{}", address(node)), format!("http://{}", node.admin_addr().unwrap()));
    let run = |line: &str| {
        let output = quorate(line.split(' ')).env("QUORATE_ENDPOINTS", &endpoint).output().unwrap();
        assert!(output.status.success(), "{line}: {}", stderr(&output));
        format!("{}{}", String::from_utf8_lossy(&output.stdout), stderr(&output))
    };
    for (line, label) in [
        (format!("status --admin {admin}"), "degraded"),
        (format!("members --admin {admin}"), "degraded (slow disk)"),
        ("get b k0 --explain".to_owned(), "degraded (slow disk)"),
    ] {
        let text = run(&line);
        assert!(text.lines().any(|row| row.starts_with("n0 ") && row.contains(label)), "{line}: {text}");
    }
    let status: Value = serde_json::from_str(&run(&format!("status --admin {admin} -o json"))).unwrap();
    assert_eq!(status["degraded"], json!([{"name": "n0", "cause": "slow_disk"}]));
    assert!(status["members"].as_array().unwrap().iter().all(|member| member["state"] == "up"), "{status}");
    assert_eq!(sum(&node.metrics_text(), "quorate_member_degraded", r#"member="n0",cause="slow_disk""#), 1);

    let http = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    let request = http.get(format!("{endpoint}/v1/kv/b/k0?r=all&explain=1&timeout=20s"));
    let response = request.header("accept", "application/vnd.quorate.object+json").send().await.unwrap();
    assert_eq!(response.headers()["quorate-degraded"], "1");
    let body: Value = serde_json::from_slice(&response.bytes().await.unwrap()).unwrap();
    let slow = body["explain"]["replicas"].as_array().unwrap().iter().find(|replica| replica["node"] == "n0");
    assert_eq!(slow.unwrap()["degraded"], "slow_disk", "{body}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_with_a_slow_disk_is_named_and_avoided_until_it_recovers() {
    let _cpu = cpu::exclusive().await;
    let store = MemoryStorage::ephemeral(Arc::new(Entropy::seeded(1)));
    let disk = Arc::new(SlowDisk { store, is_slow: AtomicBool::new(false) });
    let nodes = cluster_with(3, |index, builder| match index {
        0 => builder.storage(disk.clone()),
        _ => builder.admin_listen("127.0.0.1:0"),
    })
    .await;
    let client = Client::connect([address(&nodes[0])]).unwrap();
    discover(&client, 3).await;
    let next_key = Cell::new(0);
    let write = async |client: &Client| {
        let number = next_key.replace(next_key.get() + 1);
        client.put(id("b", number), "v".into(), write_options()).await.unwrap();
    };
    // The member is the first owner of a third of the keys.
    let is_used = async || {
        let before = writes(&nodes[0]);
        for _ in 0..40 {
            write(&client).await;
            if writes(&nodes[0]) > before {
                return true;
            }
        }
        false
    };
    assert!(is_used().await);

    disk.is_slow.store(true, Relaxed);
    let direct = Client::connect([address(&nodes[1])]).unwrap().without_routing();
    until("the member is degraded", async || {
        write(&direct).await;
        nodes[1].degraded_members().iter().any(|member| member.name == "n0" && member.cause == "slow_disk")
    })
    .await;
    until("the client avoids the member", async || !is_used().await).await;
    assert_slow_disk_is_shown(&nodes[1]).await;

    disk.is_slow.store(false, Relaxed);
    until("the member has recovered", async || nodes.iter().all(|node| node.degraded_members().is_empty())).await;
    until("the client returns to the member", async || is_used().await).await;
    assert!(!nodes[1].metrics_text().contains(r#"member="n0""#));
    stop(nodes).await;
}
