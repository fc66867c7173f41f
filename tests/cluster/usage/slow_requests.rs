//! Every kind of request reaches the slow log with its client, and can be explained.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use super::{Cluster, Response, slow_origin, until};
use crate::operations::log_entries;
use crate::support::cpu;

fn explain_of(response: &Response) -> Value {
    match response.headers.get("quorate-explain") {
        Some(header) => serde_json::from_slice(&URL_SAFE_NO_PAD.decode(header).unwrap()).unwrap(),
        None => response.body["explain"].clone(),
    }
}

fn has_step(explain: &Value, name: &str) -> bool {
    explain["steps"].as_array().is_some_and(|steps| steps.iter().any(|step| step["step"] == name))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_request_is_explained_and_logged_with_its_client() {
    let _cpu = cpu::shared().await;
    let (origin, _requests) = slow_origin().await;
    let mut cluster = Cluster::new();
    let ops = cluster.token("ops", "--admin --read * --write * --manage *");
    cluster.set("node.origins.allow", &origin);
    cluster.set("node.redis.databases", "0=atomic");
    cluster.set("node.log.slow", "1ms");
    cluster.servers.iter_mut().for_each(|server| server.flags.push("--enable-faults".into()));
    cluster.start().await;
    cluster.create(&ops, "web", json!({"role": "cache", "origin": format!("http://{origin}/{{key}}")})).await;
    cluster.create(&ops, "cache", json!({"role": "cache"})).await;
    cluster.create(&ops, "atomic", json!({"mode": "linearizable"})).await;
    cluster.create(&ops, "counts", json!({"mode": "counter"})).await;
    cluster.create(&ops, "feed", json!({"changes": true})).await;
    // Each request below calls another node or the origin, and so becomes slow.
    for server in &cluster.servers {
        let fault = cluster.http.post(format!("{}/admin/faults", server.admin_address())).bearer_auth(&ops);
        let fault = fault.header("content-type", "application/json").body(r#"{"kind":"slow","ms":3}"#);
        assert_eq!(fault.send().await.unwrap().status(), 200);
    }
    let mut redis = cluster.connect(2, &ops).await;
    assert_eq!(redis.call("EXPLAIN").await, "nil");
    assert_eq!(redis.call("RPUSH list a").await, "1");
    let explain: Value = serde_json::from_str(&redis.call("EXPLAIN").await).unwrap();
    assert!(explain["replicas"][0]["node"].is_string() && explain["decided_us"].is_u64(), "{explain}");

    let transaction = r#"{"ops":[{"op":"put","key":"a","value":"1"},{"op":"put","key":"b","value":"2"}]}"#;
    let requests = [
        ("GET /v1/kv/web/page", "", "get"),
        ("PUT /v1/kv/cache/k", "v", "put"),
        ("PATCH /v1/kv/counts/k", r#"{"increment":1}"#, "patch"),
        ("DELETE /v1/kv/feed/k", "", "delete"),
        ("POST /v1/buckets/atomic/transaction", transaction, "transaction"),
        ("GET /v1/buckets/feed/keys?r=all", "", "list"),
        ("GET /v1/buckets/feed/changes", "", "changes"),
        ("GET /v1/buckets/cache/cached-keys", "", "cached keys"),
        ("GET /v1/buckets/atomic/elements?key_b64=bGlzdA", "", "elements"),
        ("GET /v1/kv/atomic/missing", "", "get"),
    ];
    let mut explains = Vec::new();
    for (index, (request, body, verb)) in requests.into_iter().enumerate() {
        // Each node logs ten lines at once.
        let (node, separator) = (index % 2, if request.contains('?') { '&' } else { '?' });
        let response = cluster.call(node, &ops, &format!("{request}{separator}explain=1"), body).await;
        let explain = explain_of(&response);
        assert!(explain["replicas"][0]["node"].is_string(), "{request}: {} {}", response.status, response.body);
        assert!(response.headers.contains_key("server-timing"), "{request}");
        let id = response.headers["quorate-request-id"].to_str().unwrap();
        let line =
            || log_entries(&cluster.servers[node].log(), "slow request").into_iter().find(|own| own["request"] == id);
        // The route for elements takes no trace, so its line has no request ID.
        let by_verb =
            || log_entries(&cluster.servers[node].log(), "slow request").into_iter().find(|own| own["verb"] == verb);
        let line = || if verb == "elements" { by_verb() } else { line() };
        until(request, async || line().is_some()).await;
        let line = line().unwrap();
        assert_eq!(["verb", "token"].map(|name| &line[name]), [verb, "ops"], "{line}");
        assert!(line["remote"].as_str().unwrap().starts_with("127.0.0.1:") && line["explain"].is_string(), "{line}");
        explains.push(explain);
    }
    assert!(has_step(&explains[0], "wait for load") || has_step(&explains[0], "cache.lookup"), "{}", explains[0]);
    assert!(has_step(&explains[4], "commit the transaction"), "{}", explains[4]);
    assert_eq!(explains[5]["replicas"].as_array().unwrap().len(), 2, "the other two nodes list their keys");

    let failed = cluster.call(0, &ops, "PATCH /v1/kv/atomic/list?explain=1", r#"{"increment":1}"#).await;
    assert!(failed.status >= 400 && explain_of(&failed)["replicas"].is_array(), "{}", failed.body);
    let batch = r#"{"ops":[{"op":"get","bucket":"feed","key":"k","r":"all"},
        {"op":"put","bucket":"atomic","key":"a","value":"2","if_none_match":"*"}]}"#;
    let results = cluster.call(0, &ops, "POST /v1/batch?explain=1", batch).await.body["results"].take();
    assert!(has_step(&results[0]["explain"], "read"), "{results}");
    assert!(results[1]["status"] == 412 && results[1]["explain"]["replicas"].is_array(), "{results}");
    let plain = cluster.call(0, &ops, "GET /v1/buckets/feed/keys", "").await;
    assert_eq!(explain_of(&plain), Value::Null, "the connection's earlier request asked for it, not this one");
    let lines = log_entries(&cluster.servers[2].log(), "slow request");
    assert_eq!(lines.len(), 1, "a command is logged once, whatever its operations: {lines:?}");
    assert_eq!(["verb", "token"].map(|name| &lines[0][name]), ["rpush", "ops"]);
    assert!(lines[0]["key_id"].is_string() && lines[0]["key"].is_null(), "{lines:?}");
}
