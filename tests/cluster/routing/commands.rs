//! Commands that route, and those that stay on their endpoint.

use super::*;
use crate::support::process::{quorate, stderr};
use crate::support::{cpu, embedded::stop};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn import_and_bench_route_unless_told_otherwise() {
    let _cpu = cpu::exclusive().await;
    let (nodes, directory) = (cluster(4).await, tempfile::tempdir().unwrap());
    nodes[0].open_bucket("b").unwrap().configure(serde_json::json!({"mode": "lww"})).await.unwrap();
    settle(&nodes).await;
    let rows: String = (0..200).map(|number| format!("{{\"id\":\"k{number}\"}}\n")).collect();
    std::fs::write(directory.path().join("rows.jsonl"), rows).unwrap();
    // Returns the numbers of forwarded requests, and of nodes that received writes.
    let run = |line: &str| {
        let (forwarded_before, writes_before) = (forwarded(&nodes), nodes.iter().map(writes).collect::<Vec<_>>());
        let mut command = quorate(line.split(' '));
        command.env("QUORATE_ENDPOINTS", address(&nodes[0])).current_dir(&directory);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{line}: {}", stderr(&output));
        let written = nodes.iter().zip(writes_before).filter(|(node, before)| writes(node) > *before);
        (forwarded(&nodes) - forwarded_before, written.count())
    };
    let bench = "bench --bucket b --keys 100 --clients 4 --warmup 0s --duration 200ms";
    for line in ["import b rows.jsonl --key id --overwrite", bench] {
        // The bench's two trial requests precede discovery.
        assert!(matches!(run(line), (0..=2, 4)), "{line}");
        assert!(matches!(run(&format!("{line} --no-routing")), (10.., 1)), "{line}");
    }
    assert_eq!(run("delete b --prefix k --yes").1, 1);
    stop(nodes).await;
}
