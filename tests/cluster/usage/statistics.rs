//! Bucket statistics and hot keys.

use serde_json::{Value, json};

use super::{Cluster, until};
use crate::support::cpu;
use crate::support::data::for_each_concurrent;
use crate::support::process::{quorate, stdout};

async fn statistics(cluster: &Cluster) -> Value {
    cluster.call(0, "", "GET /v1/buckets?all=true&statistics=true", "").await.body
}

async fn metrics(cluster: &Cluster, node: usize) -> String {
    let url = format!("http://127.0.0.1:{}/metrics", cluster.servers[node].ports.admin);
    cluster.http.get(url).send().await.unwrap().text().await.unwrap()
}

/// Writes keys of six bytes, in batches.
async fn fill(cluster: &Cluster, bucket: &str, keys: usize, value_bytes: usize) {
    let keys: Vec<usize> = (0..keys).collect();
    for chunk in keys.chunks((1_000_000 / value_bytes).min(100)) {
        let put =
            |key| json!({"op": "put", "bucket": bucket, "key": format!("{key:06}"), "value": "x".repeat(value_bytes)});
        let batch = json!({"ops": chunk.iter().map(put).collect::<Vec<_>>()}).to_string();
        let results = cluster.call(0, "", "POST /v1/batch?w=all", batch).await.body;
        assert!(
            results["results"].as_array().unwrap().iter().all(|result| result["outcome"] == "applied"),
            "{results}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sizes_are_within_a_fifth_before_a_flush_after_a_restart_and_with_a_node_down() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::new();
    // Few partitions, so that a restart has to sample both buckets.
    cluster.set("cluster.partitions", "8");
    cluster.start().await;
    cluster.create("", "atomic", json!({"mode": "linearizable"})).await;
    cluster.create("", "cached", json!({"role": "cache", "ttl": "1h"})).await;
    let buckets = [("small", 3000, 10), ("large", 120, 200_000), ("atomic", 100, 20), ("cached", 100, 50)];
    for (bucket, keys, value_bytes) in buckets {
        fill(&cluster, bucket, keys, value_bytes).await;
    }
    let expect = async |cluster: &Cluster, buckets: &[(&str, usize, usize)]| {
        let mut listed = Value::Null;
        let is_counted = async || {
            listed = statistics(cluster).await;
            let has_keys = |(bucket, keys, _): &(&str, usize, usize)| listed["statistics"][bucket]["keys"] == *keys;
            listed["uncounted"].is_null() && buckets.iter().all(has_keys)
        };
        until("the keys are counted", is_counted).await;
        for (bucket, keys, value_bytes) in buckets {
            let ratio = listed["statistics"][bucket]["bytes"].as_f64().unwrap() / (keys * (6 + value_bytes)) as f64;
            assert!((0.8..=1.2).contains(&ratio), "{bucket}: {ratio}");
        }
    };
    expect(&cluster, &buckets).await;
    let text = metrics(&cluster, 1).await;
    for line in ["quorate_bucket_keys{bucket=\"small\"} 3000", "quorate_bucket_bytes{bucket=\"small\"} 48000"] {
        assert!(text.lines().any(|own| own == line), "{line} is not in {text}");
    }

    cluster.servers.iter_mut().for_each(|server| server.kill());
    cluster.start().await;
    expect(&cluster, &buckets[..3]).await;
    assert_eq!(cluster.call(0, "", "DELETE /v1/kv/small/000001?w=all", "").await.status, 204);
    assert_eq!(cluster.call(0, "", "POST /v1/buckets/large/purge", "").await.status, 200);
    cluster.servers[2].kill();
    expect(&cluster, &[("small", 2999, 10), buckets[2]]).await;
    assert_eq!(statistics(&cluster).await["statistics"]["large"]["bytes"].as_u64().unwrap_or(0), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_are_counted_by_bucket_in_a_bounded_number_of_series() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::new();
    cluster.start().await;
    let cluster = &cluster;
    for_each_concurrent(0..150, |index| async move {
        assert_eq!(cluster.call(0, "", &format!("GET /v1/kv/empty-{index}/k"), "").await.status, 404);
    })
    .await;
    // The series are taken, and a busy bucket must still get its own.
    metrics(cluster, 0).await;
    for node in [0, 0, 0, 1, 2] {
        assert_eq!(cluster.call(node, "", "PUT /v1/kv/busy/k", "value").await.status, 204);
    }
    assert_eq!(cluster.call(1, "", "GET /v1/kv/busy/k?r=9", "").await.status, 400);
    // The listener calls the node twice for a read that waits.
    assert_eq!(cluster.call(2, "", "GET /v1/kv/busy/absent?wait=10ms", "").await.status, 404);
    let busy = statistics(cluster).await["statistics"]["busy"].clone();
    assert_eq!(["reads", "writes", "errors", "limited"].map(|name| &busy[name]), [2, 5, 1, 0], "{busy}");
    assert!(busy["p99_us"].as_u64() >= busy["p50_us"].as_u64() && busy["p50_us"].as_u64() > Some(0), "{busy}");
    let text = metrics(cluster, 0).await;
    assert_eq!(text.lines().filter(|line| line.starts_with("quorate_bucket_reads_total{")).count(), 101);
    assert!(text.contains("quorate_bucket_keys{bucket=\"busy\"} 1\n"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hot_ranks_keys_groups_and_clients_and_shows_keys_only_to_readers() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::new();
    let ops = cluster.token("ops", "--monitor --read * --write * --manage *");
    let shop = cluster.token("shop", "--read chat --write chat");
    let monitor = cluster.token("monitor", "--monitor");
    cluster.start().await;
    cluster.create(&ops, "chat", json!({"mode": "lww", "group_by": "/"})).await;
    for request in 0..90 {
        let key = if request % 3 == 0 { "lobby/%1B%5B2J".to_owned() } else { format!("room{request}/1") };
        cluster.call(request / 30, &shop, &format!("GET /v1/kv/chat/{key}"), "").await;
    }
    cluster.call(1, &shop, "GET /v1/buckets/chat/keys?prefix=lobby/", "").await;
    cluster.call(2, &ops, "PUT /v1/kv/files/large", vec![b'x'; 100_000]).await;
    let mut redis = cluster.connect(1, &ops).await;
    for _ in 0..7 {
        redis.call("INCR visits").await;
    }

    let hot = cluster.call(0, &ops, "GET /v1/hot?top=2", "").await.body;
    let row = |ranking: &str, list: &str, at: usize, name: &str| {
        let row = &hot[ranking][list][at];
        (row[name].as_str().unwrap_or_else(|| panic!("{hot}")), row["requests"].as_u64().unwrap())
    };
    assert_eq!(row("by_requests", "keys", 0, "key"), ("lobby/\x1b[2J", 30));
    assert_eq!(row("by_requests", "keys", 1, "key"), ("visits", 7));
    assert_eq!(row("by_requests", "groups", 0, "key"), ("lobby", 31));
    assert_eq!(row("by_requests", "buckets", 0, "bucket"), ("chat", 91));
    assert_eq!(row("by_requests", "clients", 0, "token"), ("shop", 91));
    assert_eq!(row("by_bytes", "keys", 0, "key"), ("large", 1));
    assert_eq!(row("by_bytes", "clients", 0, "address"), ("127.0.0.1", 8));

    let of_files = cluster.call(0, &ops, "GET /v1/hot?bucket=files", "").await.body;
    assert_eq!((&of_files["requests"], &of_files["by_requests"]["clients"][0]["token"]), (&json!(1), &json!("ops")));
    let monitored = cluster.call(0, &monitor, "GET /v1/hot", "").await.body;
    assert_eq!(monitored["by_requests"]["keys"][0]["requests"], 30);
    assert!(!monitored.to_string().contains("\"key\"") && !monitored.to_string().contains("key_b64"), "{monitored}");
    let own = cluster.call(0, &shop, "GET /v1/hot?top=100", "").await.body;
    assert_eq!(own["requests"], 91);
    assert!(["files", "visits", "127.0.0.1"].iter().all(|other| !own.to_string().contains(other)), "{own}");
    assert_eq!(cluster.call(0, "", "GET /v1/hot", "").await.status, 401);

    cluster.servers[2].kill();
    let token_file = cluster.root.path().join("ops.token").display().to_string();
    std::fs::write(&token_file, &ops).unwrap();
    let endpoint = format!("http://{}", cluster.servers[0].client_address());
    let output = quorate(["hot", "--endpoint", &endpoint, "--token-file", &token_file]).output();
    let output = output.unwrap();
    assert!(stdout(&output).contains("lobby/") && !stdout(&output).contains('\x1b'), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("are missing"), "{output:?}");
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_reports_its_resident_memory() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let server = &mut super::Server::cluster(1, root.path())[0];
    server.start();
    server.wait_until_ready().await;
    let text = server.client().metrics().await.unwrap();
    let bytes = text.lines().find_map(|line| line.strip_prefix("quorate_process_resident_memory_bytes ")).unwrap();
    assert!((1 << 20..1 << 30).contains(&bytes.parse::<u64>().unwrap()), "{bytes}");
}
