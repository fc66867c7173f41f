//! Trace propagation across nodes and the slow-request log.

use std::time::Duration;

use quorate::kv::{Kv, ListOptions, ReadOptions, WriteOptions};
use quorate::protocol::quorum::Level;
use quorate::protocol::types::{Bucket, Key, ObjectId, Trace, TraceId};
use serde_json::Value;

use super::{log_entries, until};
use crate::support::cpu;
use crate::support::server::{Server, start_all};

/// Returns the verbs of the requests logged under this trace ID.
fn served(log: &str, trace: TraceId) -> Vec<String> {
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let spans = lines.filter(|line| line["fields"]["message"] == "served").map(|line| line["span"].clone());
    spans.filter(|span| span["trace"] == trace.to_string()).map(|span| span["verb"].to_string()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trace_id_reaches_all_replicas_and_slow_requests_are_logged() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(3, root.path());
    for server in &mut servers {
        server.set("node.log.filter", "info,quorate::trace=trace");
        server.set("cluster.partitions", "16");
        server.set("node.log.slow", "300ms");
        server.set("node.log.keys", "true");
    }
    start_all(&mut servers).await;
    let id = ObjectId::new(Bucket::new("b").unwrap(), Key::new("a key").unwrap());
    let trace_id = |bits| TraceId::from_bits(bits).unwrap();
    let client = servers[0].client();

    let (quick, all) = (trace_id(0xabc), Level::All);
    let patient = Duration::from_secs(20);
    let options =
        WriteOptions { w: all, explain: true, timeout: patient, trace: Some(quick.into()), ..WriteOptions::default() };
    let wrote = client.put(id.clone(), "v".into(), options).await.unwrap();
    assert_eq!(wrote.explain.unwrap().trace, Some(quick.to_string()));
    for (server, verb) in servers.iter().zip(["put", "write", "write"]) {
        until("the node logs the traced write", || served(&server.log(), quick) == [format!("{verb:?}")]).await;
    }

    let listed = trace_id(0x123);
    let options = ListOptions { r: all, trace: Some(listed.into()), ..ListOptions::default() };
    assert_eq!(client.list(id.bucket.clone(), options).await.unwrap().keys.len(), 1);
    until("a replica logs the traced listing", || !served(&servers[1].log(), listed).is_empty()).await;

    // Suspend a replica; it is not marked down yet.
    servers[2].signal("STOP");
    until("it hangs", || servers[2].is_suspended()).await;
    let slow = Trace::from(trace_id(0xdef));
    let options =
        ReadOptions { r: all, timeout: Duration::from_millis(700), trace: Some(slow), ..ReadOptions::default() };
    let late = client.get(id, options).await.unwrap_err();
    servers[2].signal("CONT");
    let lines = || log_entries(&servers[0].log(), "slow request");
    until("the slow request is logged", || lines().iter().any(|line| line["trace"] == slow.id.to_string())).await;
    let line = lines().into_iter().find(|line| line["trace"] == slow.id.to_string()).unwrap();
    let word = |name: &str| line[name].as_str().unwrap_or_else(|| panic!("{name} is not in {line}")).to_owned();
    assert_eq!(["verb", "bucket", "key", "level", "outcome"].map(word), ["get", "b", "a key", "all", "unknown"]);
    assert!(line["took_ms"].as_u64().unwrap() >= 300, "{line}");
    assert_eq!(word("problem"), late.detail);
    let explain: Value = serde_json::from_str(&word("explain")).unwrap();
    let replicas = explain["replicas"].as_array().unwrap();
    let answered =
        replicas.iter().filter(|replica| matches!(replica["result"].as_str(), Some("value" | "same"))).count();
    assert_eq!((replicas.len(), answered), (3, 2), "{explain}");
}
