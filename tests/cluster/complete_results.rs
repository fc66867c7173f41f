//! With default settings, a success is right and complete. Each test fails with release 0.8.0 in
//! `QUORATE_SERVER_BINARY`.

use serde_json::{Map, Value, json};

use crate::support::cpu;
use crate::support::process::quorate;
use crate::support::redis::Connection;
use crate::support::wait::until;
use crate::usage::Cluster;

async fn three_nodes() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.start().await;
    cluster
}

/// Starts the first node in one region, and the other two in another.
async fn two_regions() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.set("node.region", "eu");
    cluster.servers[0].set("node.region", "us");
    cluster.start().await;
    cluster
}

/// Sends a request through a node, and returns the body if it has the expected status.
async fn expect(cluster: &Cluster, node: usize, status: u16, request: &str, body: impl ToString) -> Value {
    let separator = if request.contains('?') { '&' } else { '?' };
    let response = cluster.call(node, "", &format!("{request}{separator}timeout=10s"), body.to_string()).await;
    assert_eq!(response.status, status, "{request}: {}", response.body);
    response.body
}

async fn leave_first_node_alone(cluster: &mut Cluster) {
    cluster.servers[1..].iter_mut().for_each(|server| server.kill());
    until_first_node_is_alone(cluster).await;
}

async fn until_first_node_is_alone(cluster: &Cluster) {
    let is_refused = async || cluster.call(0, "", "GET /v1/kv/b/k", "").await.body["code"] == "quorum_unavailable";
    until("the others are down", is_refused).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listings_and_counts_need_the_replicas_that_a_read_needs() {
    let _cpu = cpu::shared().await;
    let mut cluster = three_nodes().await;
    cluster.create("", "weak", json!({"r": "one"})).await;
    for bucket in ["b", "weak"] {
        expect(&cluster, 0, 204, &format!("PUT /v1/kv/{bucket}/k?w=all"), "v").await;
    }
    leave_first_node_alone(&mut cluster).await;

    for query in ["", "?count=true", "?delimiter=/", "?values=true&reverse=true"] {
        let refusal = expect(&cluster, 0, 503, &format!("GET /v1/buckets/b/keys{query}"), "").await;
        assert_eq!(refusal["reason"], "incomplete_listing", "{query}");
    }
    let page = expect(&cluster, 0, 200, "GET /v1/buckets/b/keys?allow_gaps=true", "").await;
    assert!(page["keys"] == json!([]) && page["gaps"] != json!([]), "{page}");
    for request in ["GET /v1/buckets/b/keys?r=one", "GET /v1/buckets/weak/keys"] {
        assert_eq!(expect(&cluster, 0, 200, request, "").await["keys"][0]["key"], "k");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn list_of_buckets_is_complete_or_fails() {
    let _cpu = cpu::shared().await;
    let mut cluster = three_nodes().await;
    expect(&cluster, 0, 204, "PUT /v1/kv/b/k?w=all", "v").await;
    let endpoint = format!("http://{}", cluster.servers[0].client_address());
    let run = |args: &[&str]| quorate(args.iter().copied()).args(["--endpoint", &endpoint]).output().unwrap();

    cluster.servers[2].kill();
    let list = expect(&cluster, 0, 200, "GET /v1/buckets?all=true", "").await;
    assert!(list["buckets"][0]["bucket"] == "b" && list["incomplete"].is_null(), "{list}");

    cluster.servers[1].kill();
    until_first_node_is_alone(&cluster).await;
    assert_eq!(expect(&cluster, 0, 503, "GET /v1/buckets?all=true", "").await["reason"], "incomplete_listing");
    let list = expect(&cluster, 0, 200, "GET /v1/buckets?all=true&allow_gaps=true", "").await;
    assert_eq!(list["incomplete"].as_array().unwrap().len(), 2, "{list}");
    for command in [&["keys"][..], &["bucket", "list"]] {
        let (strict, lenient) = (run(command), run(&[command, &["--allow-gaps"]].concat()));
        assert_eq!([strict.status.code(), lenient.status.code()], [Some(4); 2]);
        assert!(strict.stdout.is_empty() && !lenient.stdout.is_empty(), "{command:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_lists_keys_at_the_level_of_the_bucket() {
    let _cpu = cpu::shared().await;
    let mut cluster = Cluster::new();
    cluster.set("node.redis.databases", "0=weak");
    cluster.start().await;
    cluster.create("", "weak", json!({"mode": "lww", "r": "one"})).await;
    expect(&cluster, 0, 204, "PUT /v1/kv/weak/k?w=all", "v").await;
    leave_first_node_alone(&mut cluster).await;

    let mut redis = Connection::open(&cluster.redis[0]).await.unwrap();
    assert_eq!(redis.call("SCAN 0").await, "[0, [k]]");
    assert_eq!(redis.call("DBSIZE").await, "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn query_never_misses_the_end_of_a_long_array() {
    let _cpu = cpu::shared().await;
    let cluster = three_nodes().await;
    let elements = |count: u32| json!({"n": Vec::from_iter(0..count)});
    let is_ready = async |bucket: &str| {
        expect(&cluster, 0, 200, &format!("GET /v1/buckets/{bucket}/indexes/i"), "").await["ready"] == true
    };
    for (bucket, mode) in [("b", "lww"), ("atomic", "linearizable")] {
        cluster.create("", bucket, json!({ "mode": mode })).await;
        expect(&cluster, 0, 204, &format!("PUT /v1/kv/{bucket}/k"), elements(1001)).await;
        expect(&cluster, 0, 201, &format!("PUT /v1/buckets/{bucket}/indexes/i"), json!({"fields": ["/n"]})).await;
        let is_built = async || {
            let status = expect(&cluster, 0, 200, &format!("GET /v1/buckets/{bucket}/indexes/i"), "").await;
            status["members"].as_array().unwrap().iter().all(|member| member["state"] == "built")
        };
        until("the index is built", is_built).await;

        // A value from before the index closes it, until that value is shortened.
        let query = format!("GET /v1/buckets/{bucket}/keys?index=i&from=999");
        expect(&cluster, 0, 503, &query, "").await;
        assert!(!is_ready(bucket).await);
        expect(&cluster, 0, 204, &format!("PUT /v1/kv/{bucket}/k?w=all"), elements(1000)).await;
        assert_eq!(expect(&cluster, 1, 200, &query, "").await["keys"][0]["key"], "k");

        let refusal = expect(&cluster, 0, 413, &format!("PUT /v1/kv/{bucket}/k"), elements(1001)).await;
        assert_eq!(refusal["outcome"], "not_applied");
        assert!(is_ready(bucket).await);
    }
    let transaction = json!({"ops": [{"op": "put", "key": "k", "value": elements(1001).to_string()}]});
    expect(&cluster, 0, 413, "POST /v1/buckets/atomic/transaction", transaction).await;

    expect(&cluster, 0, 201, "PUT /v1/buckets/b/indexes/pairs", json!({"fields": ["/x", "/y"]})).await;
    expect(&cluster, 0, 204, "PUT /v1/kv/b/pair", json!({"x": [1], "y": 2, "z": [3]})).await;
    expect(&cluster, 0, 400, "PUT /v1/kv/b/pair", json!({"x": [1], "y": [2]})).await;

    // Such a value from before the index closes it too.
    expect(&cluster, 0, 201, "PUT /v1/buckets/b/indexes/late", json!({"fields": ["/x", "/z"]})).await;
    let has_noticed = async || {
        let status = expect(&cluster, 0, 200, "GET /v1/buckets/b/indexes/late", "").await;
        status["members"].as_array().unwrap().iter().all(|member| member["truncated"] == 1)
    };
    until("the index has found the value", has_noticed).await;
    expect(&cluster, 0, 503, "GET /v1/buckets/b/keys?index=late", "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn response_shows_a_write_that_expires_in_flight() {
    let _cpu = cpu::shared().await;
    let cluster = three_nodes().await;
    cluster.create("", "counters", json!({"mode": "counter"})).await;
    for key in 0..20 {
        let increment = format!("PATCH /v1/kv/counters/{key}?w=all&ttl=1ms");
        assert_eq!(expect(&cluster, key % 3, 200, &increment, json!({"increment": 1})).await, 1);
        let put = json!({"ops": [{"op": "put", "bucket": "b", "key": key.to_string(), "value": "v", "ttl": "1ms", "return": "body"}]});
        let response = expect(&cluster, key % 3, 200, "POST /v1/batch?w=all", put).await;
        assert_eq!(response["results"][0]["siblings"][0]["value"], "v", "{response}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn explanation_of_a_local_write_counts_only_its_region() {
    let _cpu = cpu::shared().await;
    let cluster = two_regions().await;
    // Only a write that the other region acknowledges first can show the difference.
    for key in 0..100 {
        let put = json!({"ops": [{"op": "put", "bucket": "b", "key": key.to_string(), "value": "v"}]});
        let response = expect(&cluster, 1, 200, "POST /v1/batch?w=local_quorum&explain=true", put).await;
        let result = &response["results"][0];
        let replicas = result["explain"]["replicas"].as_array().unwrap();
        let counted = replicas.iter().filter(|replica| replica["counted"] == true).count();
        assert_eq!((counted, &result["replicas"]["answered"]), (2, &json!(2)), "{result}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn linearizable_bucket_is_stale_only_at_a_level_of_one() {
    let _cpu = cpu::shared().await;
    let mut cluster = two_regions().await;
    cluster.create("", "b", json!({"mode": "linearizable"})).await;
    expect(&cluster, 0, 204, "PUT /v1/kv/b/k?w=all", "1").await;
    let read = cluster.call(0, "", "GET /v1/kv/b/k?r=local_quorum&timeout=10s", "").await;
    assert!(read.headers.contains_key("quorate-version"), "only a majority confirms a version");

    leave_first_node_alone(&mut cluster).await;
    for path in ["/v1/kv/b/k", "/v1/buckets/b/keys"] {
        for (level, status) in [("local_quorum", 503), ("local_one", 200), ("one", 200)] {
            expect(&cluster, 0, status, &format!("GET {path}?r={level}"), "").await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn headers_of_a_read_rewrite_the_metadata_that_a_batch_has_stored() {
    let _cpu = cpu::shared().await;
    let cluster = three_nodes().await;
    let mut meta: Map<_, _> = (0..100).map(|number| (format!("n{number}"), json!("v"))).collect();
    meta.insert("a".to_owned(), json!(" padded "));
    let put = json!({"ops": [{"op": "put", "bucket": "b", "key": "k", "value": "1", "meta": meta}]});
    expect(&cluster, 0, 200, "POST /v1/batch", put).await;

    let read = cluster.call(1, "", "GET /v1/kv/b/k?timeout=10s", "").await;
    let headers = read.headers.iter().map(|(name, value)| (name.as_str(), value.to_str().unwrap()));
    let headers: Vec<_> = headers.filter(|(name, _)| name.starts_with("quorate-meta")).collect();
    assert_eq!(cluster.send(2, &headers, "PUT /v1/kv/b/copy?timeout=10s", "2").await.status, 204);
    let page = expect(&cluster, 0, 200, "GET /v1/buckets/b/keys?prefix=copy&values=true", "").await;
    assert_eq!(page["keys"][0]["values"][0]["meta"], Value::Object(meta));
}
