//! Conditions, increments and versions over HTTP, on three real nodes.

use serde_json::{Value, json};

use crate::buckets::{Cluster, three_nodes};
use crate::raw_http::Response;

const KEY: &str = "/v1/kv/b/k?timeout=20s";
const IF_ABSENT: (&str, &str) = ("If-None-Match", "*");

pub(crate) async fn linearizable_cluster() -> Cluster {
    let cluster = three_nodes().await;
    let created = cluster.set(0, "b", &json!({"mode": "linearizable"})).await;
    assert_eq!(created.status, 201, "{}", created.json());
    cluster.wait_for_agreement("b").await;
    cluster
}

fn version(response: &Response) -> &str {
    let version = response.header("quorate-version").unwrap();
    assert_eq!(response.header("etag").unwrap(), format!("\"{version}\""));
    version
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conditions_decide_writes_and_versions_rise() {
    let cluster = linearizable_cluster().await;
    let absent = cluster.send(0, "PUT", KEY, &[("If-Match", "*")], b"no").await;
    assert_eq!((absent.status, absent.header("etag")), (412, None));
    let first = cluster.send(0, "PUT", KEY, &[IF_ABSENT], b"one").await;
    assert_eq!(first.status, 204);
    let taken = cluster.send(1, "PUT", KEY, &[IF_ABSENT], b"no").await;
    assert_eq!((taken.problem().as_str(), version(&taken)), ("precondition_failed", version(&first)));
    assert_eq!(taken.json()["outcome"], "not_applied");

    let if_first = [("If-Match", first.header("etag").unwrap())];
    let second = cluster.send(2, "PUT", KEY, &if_first, b"2").await;
    for (verb, body) in [("PUT", "no"), ("PATCH", r#"{"increment":1}"#), ("DELETE", "")] {
        let stale = cluster.send(0, verb, KEY, &if_first, body.as_bytes()).await;
        assert_eq!((stale.status, version(&stale)), (412, version(&second)), "{verb}");
    }
    let read = cluster.send(1, "GET", KEY, &[], b"").await;
    assert_eq!((&read.body[..], version(&read)), (&b"2"[..], version(&second)));

    let deleted = cluster.send(1, "DELETE", KEY, &[("If-Match", version(&second))], b"").await;
    let again = cluster.send(2, "PUT", KEY, &[IF_ABSENT], b"three").await;
    assert!([&first, &second, &deleted, &again].map(version).is_sorted_by(|a, b| a < b));

    for weak in ["w=one", "w=any", "sloppy=on"] {
        assert_eq!(cluster.send(0, "PUT", &format!("{KEY}&{weak}"), &[], b"no").await.problem(), "bad_parameter");
    }
    assert_eq!(cluster.send(0, "GET", KEY, &[], b"").await.body, b"three");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_condition_shows_a_small_current_value() {
    let cluster = linearizable_cluster().await;
    assert_eq!(cluster.set(0, "cache", &json!({"role": "cache"})).await.status, 201);
    for key in [KEY, "/v1/kv/cache/k?timeout=20s"] {
        let absent = cluster.send(0, "PUT", key, &[("If-Match", "*")], b"no").await;
        assert_eq!((absent.status, absent.json().get("current")), (412, None));

        for (size, is_shown) in [(0, true), (16 << 10, true), ((16 << 10) + 1, false)] {
            let value = "v".repeat(size);
            assert_eq!(cluster.send(0, "PUT", key, &[], value.as_bytes()).await.status, 204);
            // The later requests are retries, through other nodes.
            for node in 0..3 {
                let headers = [IF_ABSENT, ("Idempotency-Key", &format!("size-{size}"))];
                let taken = cluster.send(node, "PUT", key, &headers, b"no").await;
                assert_eq!((taken.status, taken.header("etag").is_some()), (412, true));
                assert_eq!(taken.json()["current"]["value"].as_str(), is_shown.then_some(&*value), "{key} {size}");
            }
        }
    }

    // A retry gets the recorded version, which a newer value does not have.
    cluster.send(0, "PUT", KEY, &[], b"newer").await;
    let retry = cluster.send(0, "PUT", KEY, &[IF_ABSENT, ("Idempotency-Key", "size-0")], b"no").await;
    assert_eq!((retry.status, retry.json().get("current")), (412, None));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conditional_headers_follow_rfc_9110() {
    const DATE: &str = "Sat, 01 Jan 2000 00:00:00 GMT";
    let cluster = linearizable_cluster().await;
    let old = format!("\"{}\"", version(&cluster.send(0, "PUT", KEY, &[], b"").await));
    let cases: [(&[(&str, &str)], u16); 15] = [
        (&[("If-Match", "W/NOW")], 412),
        (&[("If-Match", "\"foreign\"")], 412),
        (&[("If-Match", "OLD, \"foreign\", W/NOW")], 412),
        (&[("If-Match", "OLD, NOW")], 204),
        (&[("If-Match", "NOW"), ("If-Match", "OLD")], 204),
        (&[("If-Match", "NOW"), ("If-Unmodified-Since", DATE)], 204),
        (&[("If-Match", "OLD"), ("If-Modified-Since", DATE)], 412),
        (&[("If-Unmodified-Since", DATE)], 400),
        (&[("If-Range", "OLD")], 204),
        (&[("If-None-Match", "OLD, W/NOW")], 412),
        (&[("If-None-Match", "Cargo.toml")], 400),
        (&[("If-None-Match", "\"*\"")], 400),
        (&[("If-None-Match", "OLD")], 204),
        (&[("If-Match", "*"), ("If-None-Match", "OLD")], 204),
        (&[("If-Match", "NOW"), IF_ABSENT], 412),
    ];
    for (headers, status) in cases {
        let now = format!("\"{}\"", version(&cluster.send(0, "PUT", KEY, &[], b"before").await));
        let values: Vec<_> = headers.iter().map(|(_, value)| value.replace("NOW", &now).replace("OLD", &old)).collect();
        let headers: Vec<_> = headers.iter().zip(&values).map(|((name, _), value)| (*name, value.as_str())).collect();
        assert_eq!(cluster.send(1, "PUT", KEY, &headers, b"after").await.status, status, "{headers:?}");
        assert_eq!(cluster.send(2, "GET", KEY, &[], b"").await.body == b"after", status == 204, "{headers:?}");
    }
    let now = format!("{old}, \"{}\"", version(&cluster.send(0, "GET", KEY, &[], b"").await));
    for (tags, wait, status) in [("\"foreign\"", "5m", 200), (&now, "10ms", 304)] {
        let waited = cluster.send(0, "GET", &format!("{KEY}&wait={wait}"), &[("If-None-Match", tags)], b"").await;
        assert_eq!(waited.status, status);
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn increments_apply_once_and_invalid_ones_change_nothing() {
    let cluster = linearizable_cluster().await;
    let once = [("Idempotency-Key", "once")];
    let first = cluster.send(0, "PATCH", KEY, &once, br#"{"increment": 5}"#).await;
    assert_eq!((first.status, &first.body[..], first.header("content-type")), (200, &b"5"[..], Some("text/plain")));
    assert_eq!(cluster.send(1, "PATCH", KEY, &[], br#"{"increment": -7}"#).await.body, b"-2");
    let retry = cluster.send(2, "PATCH", KEY, &once, br#"{"increment": 5}"#).await;
    assert_eq!((&retry.body, version(&retry)), (&first.body, version(&first)));
    assert_eq!(retry.header("quorate-replayed"), Some("true"));
    assert_eq!(cluster.send(2, "PATCH", KEY, &once, br#"{"increment": 6}"#).await.problem(), "idempotency_reused");

    for body in ["", "5", r#"{"increment":1.5}"#, r#"{"increment":9223372036854775808}"#, r#"{"increment":1,"x":1}"#] {
        assert_eq!(cluster.send(0, "PATCH", KEY, &[], body.as_bytes()).await.problem(), "bad_parameter", "{body}");
    }
    let lease = [("Quorate-Lease", "fill 1-1")];
    assert_eq!(cluster.send(0, "PATCH", KEY, &lease, br#"{"increment":1}"#).await.problem(), "bad_parameter");
    assert_eq!(cluster.send(0, "GET", KEY, &[], b"").await.body, b"-2");
    for (value, reason) in [("pear", "not_an_integer"), ("9223372036854775807", "overflow")] {
        cluster.send(0, "PUT", KEY, &[], value.as_bytes()).await;
        let refused = cluster.send(1, "PATCH", KEY, &[], br#"{"increment":1}"#).await;
        assert_eq!((refused.status, &refused.json()["reason"]), (400, &json!(reason)));
        assert_eq!(cluster.send(2, "GET", KEY, &[], b"").await.body, value.as_bytes());
    }

    let expiring = cluster.send(0, "PATCH", "/v1/kv/b/rate?ttl=1h&timeout=20s", &[], br#"{"increment":1}"#).await;
    let later = cluster.send(1, "PATCH", "/v1/kv/b/rate?timeout=20s", &[], br#"{"increment":1}"#).await;
    assert_eq!(later.header("quorate-expires-at").unwrap(), expiring.header("quorate-expires-at").unwrap());

    let plain = "/v1/kv/plain/k?timeout=20s";
    for (verb, headers) in [("PATCH", &[][..]), ("PUT", &[IF_ABSENT]), ("PUT", &[("If-Match", "\"abc\"")])] {
        let refused = cluster.send(0, verb, plain, headers, br#"{"increment":1}"#).await;
        assert_eq!(refused.problem(), "precondition_needs_cas");
        assert!(refused.json()["detail"].as_str().unwrap().contains("mode=linearizable"));
    }
    assert_eq!(cluster.send(0, "GET", plain, &[], b"").await.status, 404);
    assert_eq!(cluster.send(0, "PUT", plain, &[], b"v").await.header("quorate-version"), None);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches_take_conditions_and_increments() {
    let cluster = linearizable_cluster().await;
    let run = async |ops: Value| {
        let body = json!({ "ops": ops }).to_string();
        cluster.send(1, "POST", "/v1/batch?timeout=20s", &[], body.as_bytes()).await.json()["results"].clone()
    };
    let statuses =
        |results: &Value| Vec::from_iter(results.as_array().unwrap().iter().map(|one| one["status"].clone()));
    let first = run(json!([
        {"op": "put", "bucket": "b", "key": "name", "value": "anna", "if_none_match": "*"},
        {"op": "patch", "bucket": "b", "key": "count", "increment": 3, "ttl": "1h"},
    ]))
    .await;
    assert_eq!(statuses(&first), [204, 200]);
    assert!(first[1]["siblings"][0]["value"] == "3" && first[1]["expires_at"].is_string(), "{first}");
    let second = run(json!([
        {"op": "put", "bucket": "b", "key": "name", "value": "ben", "if_none_match": "*"},
        {"op": "patch", "bucket": "b", "key": "name", "increment": 1},
        {"op": "delete", "bucket": "b", "key": "count", "if_match": first[1]["etag"]},
        {"op": "patch", "bucket": "b", "key": "name"},
        {"op": "delete", "bucket": "b", "key": "name", "increment": 1},
        {"op": "get", "bucket": "b", "key": "name", "if_match": "*"},
        {"op": "put", "bucket": "plain", "key": "name", "value": "ben", "if_none_match": "*"},
        {"op": "get", "bucket": "b", "key": "name"},
    ]))
    .await;
    assert_eq!(statuses(&second), [412, 400, 204, 400, 400, 400, 400, 200]);
    assert!(first[0]["version"].is_string());
    assert_eq!([&second[0]["etag"], &second[0]["version"], &second[7]["version"]], [&first[0]["version"]; 3]);
    assert_eq!(second[1]["error"]["reason"], "not_an_integer");
    assert_eq!(second[6]["error"]["code"], "precondition_needs_cas");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listing_and_explain_work() {
    let cluster = linearizable_cluster().await;
    let kept = cluster.send(0, "PUT", &format!("{KEY}&explain=1"), &[], b"v").await;
    assert!(kept.header("quorate-explain").is_some());
    let envelope = [("Accept", "application/vnd.quorate.object+json")];
    let read = cluster.send(1, "GET", &format!("{KEY}&explain=1"), &envelope, b"").await.json();
    assert_eq!(read["explain"]["replicas"].as_array().unwrap().len(), 3, "{read}");
    assert_eq!(read["siblings"][0]["meta"], json!({}));
    cluster.send(1, "PUT", "/v1/kv/b/deleted?timeout=20s", &[], b"v").await;
    cluster.send(2, "DELETE", "/v1/kv/b/deleted?timeout=20s", &[], b"").await;
    cluster.send(2, "PUT", "/v1/kv/b/refused?timeout=20s", &[("If-Match", "*")], b"v").await;
    for values in [false, true] {
        let page = cluster
            .send(2, "GET", &format!("/v1/buckets/b/keys?r=all&timeout=20s&values={values}"), &[], b"")
            .await
            .json();
        let [key] = &page["keys"].as_array().unwrap()[..] else { panic!("{page}") };
        assert_eq!((&key["key"], &key["etag"], &key["siblings"]), (&json!("k"), &json!(version(&kept)), &json!(1)));
        assert!(!values || (key["values"][0]["value"] == "v" && key["values"][0]["meta"] == json!({})), "{key}");
    }
    cluster.end().await;
}
