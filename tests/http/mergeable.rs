//! Counters, sets and maps over HTTP, on three real nodes.

use quorate::kv::wire;
use serde_json::{Value, json};

use crate::buckets::{Cluster, three_nodes};
use crate::raw_http::Response;

/// Starts a cluster with buckets that are named after their modes.
async fn mergeable_cluster(modes: &[&str]) -> Cluster {
    let cluster = three_nodes().await;
    for mode in modes {
        let created = cluster.set(0, mode, &json!({ "mode": mode })).await;
        assert_eq!(created.status, 201, "{}", created.json());
        assert_eq!(cluster.wait_for_agreement(mode).await["mode"], *mode);
    }
    cluster
}

/// Sends a request such as `GET set/k r=one` to one node.
async fn send(cluster: &Cluster, node: usize, request: &str, headers: &[(&str, &str)], body: &str) -> Response {
    let mut words = request.split(' ');
    let (verb, key) = (words.next().unwrap(), words.next().unwrap());
    let query: String = words.map(|parameter| format!("&{parameter}")).collect();
    cluster.send(node, verb, &format!("/v1/kv/{key}?timeout=20s{query}"), headers, body.as_bytes()).await
}

fn value(response: &Response) -> &str {
    let text = str::from_utf8(&response.body).unwrap();
    assert_eq!((response.status, response.header("content-type")), (200, Some("application/json")), "{text}");
    assert_eq!(response.header("quorate-siblings"), None);
    text
}

fn context(response: &Response) -> [(&str, &str); 1] {
    [("Quorate-Context", response.header("quorate-context").unwrap())]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn updates_through_any_node_merge_into_one_value() {
    let cluster = mergeable_cluster(&["counter", "set", "map"]).await;
    let exact = r#"{"id":123456789012345678901234567890,"n":2,"z":{"b":1e999,"a":null}}"#;
    let steps = [
        ("counter", r#"{"increment":5}"#, "5"),
        ("counter", r#"{"increment":-3}"#, "2"),
        ("counter", r#"{"clear":true,"increment":7}"#, "7"),
        ("set", r#"{"add":["b","a","é\""]}"#, r#"["a","b","é\""]"#),
        ("set", r#"{"add":["c"],"remove":["b","é\"","absent"]}"#, r#"["a","c"]"#),
        ("map", r#"{"set":{"id":123456789012345678901234567890,"x":1},"increment":{"n":1}}"#, ""),
        ("map", r#"{"set":{"z":{"b":1e999,"a":null}},"increment":{"n":1},"remove":["x"]}"#, exact),
    ];
    for (step, (bucket, update, expected)) in steps.into_iter().enumerate() {
        let patched = send(&cluster, step % 3, &format!("PATCH {bucket}/k w=all"), &[], update).await;
        let read = send(&cluster, (step + 1) % 3, &format!("GET {bucket}/k"), &[], "").await;
        assert_eq!((value(&read), read.header("etag")), (value(&patched), patched.header("etag")));
        assert!(expected.is_empty() || value(&read) == expected, "{update}: {}", value(&read));
    }

    let seen = send(&cluster, 0, "GET set/k", &[], "").await;
    let unchanged = [("If-None-Match", seen.header("etag").unwrap())];
    assert_eq!(send(&cluster, 1, "GET set/k", &unchanged, "").await.status, 304);
    send(&cluster, 1, "PATCH set/k", &[], r#"{"add":["a"]}"#).await;
    assert_eq!(send(&cluster, 2, "DELETE set/k", &context(&seen), "").await.status, 204);
    assert_eq!(value(&send(&cluster, 0, "GET set/k", &unchanged, "").await), r#"["a"]"#);
    assert_eq!(send(&cluster, 2, "DELETE set/k", &[], "").await.status, 204);
    assert_eq!(send(&cluster, 0, "GET set/k", &[], "").await.problem(), "not_found");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_requests_name_their_cause_and_change_nothing() {
    let cluster = mergeable_cluster(&["counter", "set"]).await;
    cluster.set(0, "set", &json!({"mode": "set", "max_value": 2048})).await;
    send(&cluster, 0, "PATCH counter/k", &[], r#"{"increment":1}"#).await;
    let add = |members: &[String]| json!({ "add": members }).to_string();
    let (long, large) = (add(&["m".repeat(1025)]), add(&["a", "b", "c"].map(|letter| letter.repeat(1000))));
    for (request, body, status, cause) in [
        ("PUT counter/k", "5", 400, r#"send a PATCH such as {"increment": 1}"#),
        ("PATCH counter/k", r#"{"add":["a"]}"#, 400, "a counter does not support add"),
        ("PATCH counter/k", r#"{"increment":1.5}"#, 400, "signed 64-bit integer"),
        ("PATCH counter/k", r#"{"increment":9223372036854775807}"#, 400, "does not fit"),
        ("PATCH counter/k", r#"{"incremnet":1}"#, 400, "unknown field"),
        ("PATCH counter/k", "[true]", 400, "expected a JSON object"),
        ("PATCH counter/k", "", 400, "expected a JSON object"),
        ("PATCH set/k", r#"{"add":[1]}"#, 400, "expected a string"),
        ("PATCH set/k", &long, 400, "at most 1024 bytes"),
        ("PATCH set/k", &large, 413, "at most 2048 bytes"),
        ("PATCH plain/k", r#"{"add":["a"]}"#, 400, "mode=counter, set or map"),
    ] {
        let problem = send(&cluster, 0, request, &[], body).await.json();
        assert_eq!((&problem["status"], &problem["outcome"]), (&json!(status), &json!("not_applied")), "{problem}");
        assert!(problem["detail"].as_str().unwrap().contains(cause), "{problem}");
    }
    let conditional = send(&cluster, 0, "PATCH counter/k", &[("If-Match", "*")], r#"{"increment":1}"#).await;
    assert_eq!(conditional.problem(), "precondition_needs_cas");
    assert_eq!(value(&send(&cluster, 1, "GET counter/k", &[], "").await), "1");
    assert_eq!(send(&cluster, 1, "GET set/k", &[], "").await.status, 404);

    for (bucket, settings, cause) in [
        ("hot", json!({"role": "cache", "backing": "counter"}), "mode siblings or lww"),
        ("hot", json!({"role": "cache", "mode": "set"}), "a cache cannot have mode=set"),
        ("counter", json!({"mode": "map"}), "mode"),
    ] {
        let refused = cluster.set(0, bucket, &settings).await;
        assert!(refused.json()["detail"].as_str().is_some_and(|text| text.contains(cause)), "{}", refused.json());
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_sessions_and_expiry_work_across_nodes() {
    let (cluster, one) = (mergeable_cluster(&["counter"]).await, r#"{"increment":1}"#);
    for node in 0..3 {
        let retried = send(&cluster, node, "PATCH counter/once w=one", &[("Idempotency-Key", "a")], one).await;
        assert_eq!(value(&retried), "1");
    }
    assert_eq!(value(&send(&cluster, 0, "GET counter/once r=all", &[], "").await), "1");

    let mut last = send(&cluster, 0, "PATCH counter/k w=one expires_at=2033-01-01T00:00:00Z", &[], one).await;
    let (first, expiry) = (send(&cluster, 0, "GET counter/k r=all", &[], "").await, "2033-01-01T00:00:00.000Z");
    for sum in 2..=300 {
        let floor = [("Quorate-Floor", last.header("quorate-floor").unwrap())];
        last = send(&cluster, sum % 3, "PATCH counter/k w=one", &floor, one).await;
        assert_eq!((value(&last), last.header("quorate-expires-at")), (&*sum.to_string(), Some(expiry)));
    }
    let floor = [("Quorate-Floor", last.header("quorate-floor").unwrap())];
    assert_eq!(value(&send(&cluster, 1, "GET counter/k r=one", &floor, "").await), "300");
    let outdated = send(&cluster, 0, "DELETE counter/k", &context(&first), "").await;
    assert_eq!((outdated.status, &outdated.json()["reason"]), (412, &json!("context_outdated")));

    let kept = send(&cluster, 0, "PATCH counter/k w=all ttl=never", &[], "{}").await;
    assert_eq!((value(&kept), kept.header("quorate-expires-at")), ("300", None));
    send(&cluster, 1, "PATCH counter/k w=all expires_at=2020-01-01T00:00:00Z", &[], "{}").await;
    assert_eq!(send(&cluster, 2, "GET counter/k", &[], "").await.status, 404);
    assert_eq!(value(&send(&cluster, 2, "PATCH counter/k", &[], one).await), "1");
    cluster.end().await;
}

fn sibling_values(siblings: &Value) -> Vec<String> {
    let decode = |sibling: &Value| wire::from_base64(sibling["value_b64"].as_str().unwrap()).unwrap();
    siblings.as_array().unwrap().iter().map(|sibling| String::from_utf8(decode(sibling).into()).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches_listings_and_replica_views_show_one_value() {
    let cluster = mergeable_cluster(&["set", "map"]).await;
    let batch = r#"{"ops":[
        {"op":"patch","bucket":"set","key":"k","add":["a","b","c"],"remove":null},
        {"op":"patch","bucket":"map","key":"k","set":{"big":1e999,"none":null},"increment":{"n":2}},
        {"op":"patch","bucket":"set","key":"empty","ttl":"1h"},
        {"op":"delete","bucket":"set","key":"gone"},
        {"op":"put","bucket":"set","key":"k","value":"[]"},
        {"op":"get","bucket":"set","key":"k","add":["a"]},
        {"op":"patch","bucket":"set","key":"k"}]}"#;
    let headers = [("Content-Type", "application/json")];
    let response = cluster.send(0, "POST", "/v1/batch?w=all&timeout=20s", &headers, batch.as_bytes()).await.json();
    let results = response["results"].as_array().unwrap();
    assert_eq!(Vec::from_iter(results.iter().map(|result| &result["status"])), [200, 200, 200, 204, 400, 400, 400]);
    assert_eq!(sibling_values(&results[1]["siblings"]), [r#"{"big":1e999,"n":2,"none":null}"#]);
    for (invalid, cause) in [(r#"{"ops":[{"op":"patch","add":"a"}]}"#, "ops[0]: add"), (r#"{"ops":[7]}"#, "ops[0]")] {
        let problem = cluster.send(0, "POST", "/v1/batch", &headers, invalid.as_bytes()).await.json();
        assert!(problem["detail"].as_str().unwrap().contains(cause), "{problem}");
    }

    let get = async |path: &str| cluster.send(1, "GET", &format!("/v1/{path}timeout=20s"), &[], b"").await.json();
    for values in [false, true] {
        let page = get(&format!("buckets/set/keys?values={values}&")).await;
        let keys = page["keys"].as_array().unwrap_or_else(|| panic!("{page}"));
        let counts: Vec<_> = keys.iter().map(|key| json!([key["key"], key["siblings"]])).collect();
        assert_eq!(counts, [json!(["empty", 1]), json!(["k", 1])]);
        assert!(!values || sibling_values(&keys[1]["values"]) == [r#"["a","b","c"]"#], "{page}");
    }
    for copy in get("replicas/set/k?").await["replicas"].as_array().unwrap() {
        assert_eq!(sibling_values(&copy["siblings"]), [r#"["a","b","c"]"#]);
    }
    assert_eq!(get("replicas/set/gone?").await["replicas"][0]["state"], "deleted");
    let explained = send(&cluster, 2, "GET set/k r=all explain=1", &[("Accept", wire::ENVELOPE_TYPE)], "").await.json();
    for replica in explained["explain"]["replicas"].as_array().unwrap() {
        assert_eq!(replica["dots"], json!([explained["siblings"][0]["dot"]]), "{explained}");
    }
    cluster.end().await;
}
