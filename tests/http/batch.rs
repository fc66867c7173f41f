//! Batch requests over HTTP and through the client, against a mock store whose contents are also checked.

use std::sync::Arc;
use std::time::Duration;

use quorate::client::{Client, ClientConfig};
use quorate::kv::batch::{BatchResult, Operation, batch};
use quorate::kv::mock::{MockKv, MockRules, write_timeout};
use quorate::kv::wire::{ENVELOPE_TYPE, to_base64};
use quorate::kv::{
    Error, ErrorCode, FloorToken, Kv as _, Lifetime, Outcome, ReadOptions, SiblingView, Value, WriteAnswer,
    WriteOptions,
};
use quorate::platform::env::Env;
use quorate::platform::metrics::Metrics;
use quorate::protocol::quorum::Level;
use quorate::protocol::types::{Bucket, Key, ObjectId};
use quorate::server::http::{Api, Connections, RequestLimits, ServeLimits, TcpSocket, client_router, serve};
use serde_json::{Value as Json, json};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::raw_http;
use crate::raw_http::Response;
use crate::support::embedded;

const MAX_VALUE: usize = 1 << 20;

struct Server {
    address: std::net::SocketAddr,
    kv: Arc<MockKv>,
    metrics: Arc<Metrics>,
    env: Env,
}

async fn server() -> Server {
    let kv = Arc::new(MockKv::new(MockRules { max_value: MAX_VALUE, ..MockRules::default() }));
    let node = embedded::single().await;
    let (metrics, env) = (node.metrics(), Env::real());
    let requests =
        RequestLimits { max_value: MAX_VALUE, body_time: Duration::from_millis(200), ..RequestLimits::default() };
    let api = Arc::new(Api::new(&node, env.clone(), requests).with_kv(kv.clone()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let socket = TcpSocket::new(listener, env.clone());
    let (limits, stop) = (ServeLimits::default(), CancellationToken::new());
    env.tasks.spawn(serve(socket, client_router(api), Connections::new(), limits, env.clone(), metrics.clone(), stop));
    Server { address, kv, metrics, env }
}

impl Server {
    async fn send(&self, target: &str, headers: &[(&str, &str)], body: &Json) -> Response {
        raw_http::send(self.address, "POST", target, headers, body.to_string().as_bytes()).await
    }

    /// Sends a batch and returns its results.
    async fn batch(&self, ops: Json) -> Vec<Json> {
        let answer = self.send("/v1/batch", &[], &json!({ "ops": ops })).await;
        assert_eq!((answer.status, answer.header("content-type")), (200, Some("application/json")), "{answer:?}");
        answer.json()["results"].as_array().unwrap().clone()
    }

    /// Sends an invalid batch and returns the status and error text.
    async fn refused(&self, target: &str, body: &str) -> (u16, String) {
        let answer = raw_http::send(self.address, "POST", target, &[], body.as_bytes()).await;
        assert_eq!(answer.json()["outcome"], "not_applied");
        (answer.status, format!("{}: {}", answer.problem(), answer.json()["detail"].as_str().unwrap()))
    }

    fn client(&self) -> Client {
        Client::new(ClientConfig::new([format!("http://{}", self.address)]), Env::real()).unwrap()
    }
}

fn id(key: &str) -> ObjectId {
    ObjectId::new(Bucket::new("b").unwrap(), Key::new(key.as_bytes().to_vec()).unwrap())
}

fn put(key: &str, value: &str) -> Json {
    json!({"op": "put", "bucket": "b", "key": key, "value": value})
}

fn get(key: &str) -> Json {
    json!({"op": "get", "bucket": "b", "key": key})
}

#[tokio::test]
async fn batch_results_match_single_requests() {
    let server = server().await;
    let bytes = [0, 159, 146, 150];
    let results = server
        .batch(json!([
            {"op": "put", "bucket": "b", "key": "a", "value": "x", "content_type": "text/plain", "meta": {"colour": "blue"}},
            {"op": "put", "bucket": "b", "key_b64": to_base64(b"raw"), "value_b64": to_base64(&bytes), "ttl": "60s", "w": 3},
            {"op": "delete", "bucket": "b", "key": "nothing"},
            {"op": "get", "bucket": "b", "key": "nowhere", "r": "all"},
        ]))
        .await;
    let statuses: Vec<u64> = results.iter().map(|result| result["status"].as_u64().unwrap()).collect();
    assert_eq!(statuses, [204, 204, 204, 404]);
    assert!(results.iter().all(|result| result["floor"].is_string() && result["context"].is_string()), "{results:?}");
    assert_eq!((&results[0]["outcome"], &results[0]["sibling_count"]), (&json!("applied"), &json!(1)));
    assert!(results[1]["expires_at"].as_str().unwrap().starts_with("2026-01-01T00:01:00"));
    assert_eq!((&results[1]["replicas"]["needed"], &results[3]["replicas"]["needed"]), (&json!(3), &json!(3)));
    assert_eq!((&results[3]["error"]["code"], &results[3]["outcome"]), (&json!("not_found"), &json!("not_applied")));

    let results = server.batch(json!([get("a"), get("raw"), get("nothing")])).await;
    let by_itself = raw_http::send(server.address, "GET", "/v1/kv/b/a", &[], b"").await;
    assert_eq!(results[0]["status"], by_itself.status);
    assert_eq!(results[0]["value_b64"], to_base64(&by_itself.body));
    assert_eq!(results[0]["content_type"].as_str(), by_itself.header("content-type"));
    assert_eq!(results[0]["meta"]["colour"], "blue");
    assert_eq!(results[0]["context"].as_str(), by_itself.header("quorate-context"));
    assert_eq!(format!("\"{}\"", results[0]["etag"].as_str().unwrap()), by_itself.header("etag").unwrap());
    assert_eq!((&results[1]["value_b64"], results[1]["expires_at"].is_string()), (&json!(to_base64(&bytes)), true));
    assert_eq!(results[2]["status"], 404, "deleted");
    assert_eq!(server.batch(json!([])).await, [Json::Null; 0]);
    assert_eq!(server.metrics.http.count("POST", 200), 3, "one request each");
}

#[tokio::test]
async fn failed_operation_does_not_affect_the_rest_of_the_batch() {
    let server = server().await;
    let large = "x".repeat(MAX_VALUE + 1);
    let results = server
        .batch(json!([
            put("a", "1"),
            {"op": "put", "bucket": "b b", "key": "k", "value": "v"},
            {"op": "put", "bucket": "b", "key": "k", "value": "v", "w": "most"},
            {"op": "put", "bucket": "b", "key": "k", "value": "v", "w": 9},
            {"op": "put", "bucket": "b", "key": "k", "value": "v", "context": "forged"},
            {"op": "get", "bucket": "b", "key": "k", "floor": "forged"},
            put("large", &large),
            {"op": "jump", "bucket": "b", "key": "k"},
            put("c", "3"),
        ]))
        .await;
    let actual: Vec<(u64, &str)> = results
        .iter()
        .map(|result| (result["status"].as_u64().unwrap(), result["error"]["code"].as_str().unwrap_or("")))
        .collect();
    assert_eq!(
        actual,
        [
            (204, ""),
            (400, "bad_parameter"),
            (400, "bad_parameter"),
            (400, "bad_parameter"),
            (400, "bad_context"),
            (400, "bad_floor"),
            (413, "value_too_large"),
            (400, "bad_parameter"),
            (204, ""),
        ]
    );
    for result in results.iter().filter(|result| result["error"].is_object()) {
        assert_eq!((&result["outcome"], &result["error"]["outcome"]), (&json!("not_applied"), &json!("not_applied")));
        assert!(!result["error"]["detail"].as_str().unwrap().is_empty() && result["error"]["request_id"].is_null());
    }
    assert_eq!(server.kv.len(), 2);
    // A context in a batch may exceed the header size limit.
    let long = json!({"op": "delete", "bucket": "b", "key": "a", "context": "x".repeat(100 << 10)});
    assert_eq!(server.batch(json!([long])).await[0]["error"]["code"], "bad_context");
    let long = json!({"op": "delete", "bucket": "b", "key": "a", "context": "x".repeat((256 << 10) + 1)});
    assert_eq!(server.batch(json!([long])).await[0]["error"]["code"], "context_too_large");
    server.kv.fail_next_after_applying(write_timeout());
    let unknown = &server.batch(json!([put("a", "2")])).await[0];
    assert_eq!((&unknown["status"], &unknown["outcome"]), (&json!(504), &json!("unknown")));
    assert_eq!(
        (&unknown["error"]["required"], &unknown["error"]["retry"]),
        (&json!(2), &json!("same-idempotency-key"))
    );
    server.kv.fail_next(Error::new(ErrorCode::ReplicasFailed, Outcome::Unknown, "scripted"));
    assert_eq!(server.batch(json!([get("a")])).await[0]["error"]["retry"], "later", "reads are always safe to retry");
}

#[tokio::test]
async fn malformed_batch_is_rejected_without_effect() {
    let server = server().await;
    let fine = put("a", "1").to_string();
    for (body, expected_text) in [
        (
            format!(r#"{{"ops":[{fine},{{"op":"get","bucket":"b","key":"k","consistancy":1}}]}}"#),
            "did you mean consistency?",
        ),
        (format!(r#"{{"ops":[{fine}],"op":1}}"#), "did you mean ops?"),
        (format!(r#"{{"ops":[{fine},7]}}"#), "ops[1]"),
        (format!(r#"{{"ops":[{fine},{{"op":"get","bucket":"b","key":7}}]}}"#), "ops[1]"),
        (format!(r#"{{"ops":[{fine},{{"bucket":"b","key":"k"}}]}}"#), "missing field `op`"),
        (r#"{"ops":{}}"#.to_owned(), "ops to be a list"),
        (r#"{}"#.to_owned(), r#"{"ops":[...]}"#),
        (format!("[{fine}]"), "request body"),
        (String::new(), "request body"),
        ("{".to_owned(), "request body"),
        (json!({ "ops": vec![put("a", "1"); 101] }).to_string(), "at most 100 operations, got 101"),
    ] {
        let (status, detail) = server.refused("/v1/batch", &body).await;
        assert!(
            status == 400 && detail.starts_with("bad_parameter") && detail.contains(expected_text),
            "{body}: {detail}"
        );
    }
    let whole = json!({ "ops": [put("a", "1")] }).to_string();
    for (query, expected_text) in [
        ("ttl=60s", "ttl does not apply to this request; it is for writes"),
        ("key_b64=aw", "key_b64 does not apply"),
        ("resolve=latest", "resolve does not apply"),
        ("w=most", "most"),
        ("timeout=31s", "timeout must be at most 30s"),
        ("tiemout=1s", "did you mean timeout?"),
    ] {
        let (status, detail) = server.refused(&format!("/v1/batch?{query}"), &whole).await;
        assert!(status == 400 && detail.contains(expected_text), "{query}: {detail}");
    }
    let large = json!({ "ops": vec![put("a", &"x".repeat(1 << 20)); 4] }).to_string();
    let (status, detail) = server.refused("/v1/batch", &large).await;
    assert!(status == 413 && detail.contains("at most 4 MiB"), "{detail}");
    let response = raw_http::send(server.address, "GET", "/v1/batch", &[], b"").await;
    assert_eq!((response.status, response.header("allow")), (405, Some("POST")));
    assert!(server.kv.is_empty(), "nothing was done");
}

#[tokio::test]
async fn query_parameters_are_defaults_for_batch_operations() {
    let server = server().await;
    let ops = json!({"ops": [put("a", "1"), {"op": "put", "bucket": "b", "key": "c", "value": "v", "w": 2}, get("a")]});
    let answer = server.send("/v1/batch?consistency=all&explain=1&timeout=2s", &[], &ops).await;
    let results = answer.json()["results"].clone();
    let needed: Vec<u64> = (0..3).map(|index| results[index]["replicas"]["needed"].as_u64().unwrap()).collect();
    assert_eq!(needed, [3, 2, 3]);
    assert!((0..3).all(|index| results[index]["explain"].is_object()), "{results}");
    assert!(answer.header("server-timing").unwrap().starts_with("total;dur="));
    // `any` is valid only for writes, so a read that inherits it fails while the write succeeds.
    let any = server.send("/v1/batch?consistency=any", &[], &json!({"ops": [put("a", "2"), get("a")]})).await;
    let any = any.json()["results"].clone();
    assert_eq!((&any[0]["status"], &any[1]["status"]), (&json!(204), &json!(400)));
    let own = json!({"op": "get", "bucket": "b", "key": "a", "r": 1});
    let own = server.send("/v1/batch?w=any", &[], &json!({"ops": [own, put("a", "3")]})).await;
    assert_eq!(own.json()["results"][0]["status"], 409, "three values by now");
    let off = server.send("/v1/batch?w=any&sloppy=off", &[], &json!({"ops": [put("a", "4")]})).await;
    assert_eq!(off.json()["results"][0]["status"], 400);
}

#[tokio::test]
async fn batch_returns_siblings_and_resolves_them_by_context() {
    let server = server().await;
    server.batch(json!([put("a", "1"), put("a", "2")])).await;
    let read = &server.batch(json!([get("a")])).await[0];
    assert_eq!((&read["status"], &read["error"]["code"]), (&json!(409), &json!("siblings")));
    let detail = read["error"]["detail"].as_str().unwrap();
    assert!(
        detail.contains("blind_writes=overwrite") && !detail.contains("resolve="),
        "batches have no resolve option: {detail}"
    );
    let values: Vec<&str> = read["siblings"].as_array().unwrap().iter().map(|s| s["value"].as_str().unwrap()).collect();
    assert_eq!((values, read["value_b64"].is_null()), (vec!["2", "1"], true));
    let settles =
        json!({"op": "put", "bucket": "b", "key": "a", "value": "3", "context": read["context"], "return": "body"});
    let settled = &server.batch(json!([settles])).await[0];
    assert_eq!(
        (&settled["status"], &settled["sibling_count"], &settled["siblings"][0]["value"]),
        (&json!(200), &json!(1), &json!("3"))
    );
    // The Accept header selects the envelope format.
    let ops = json!({"ops": [get("a"), get("nothing")]});
    let whole = server.send("/v1/batch", &[("Accept", ENVELOPE_TYPE)], &ops).await.json()["results"].clone();
    assert_eq!((&whole[0]["status"], &whole[0]["siblings"][0]["value"]), (&json!(200), &json!("3")));
    assert_eq!((&whole[1]["status"], &whole[1]["siblings"]), (&json!(200), &json!([])));
}

#[tokio::test]
async fn resent_batch_replays_each_write_idempotently() {
    let server = server().await;
    let ops = json!({"ops": [put("a", "1"), put("a", "1"), {"op": "delete", "bucket": "b", "key": "c"}, get("a")]});
    let key = [("Idempotency-Key", "once")];
    let first = server.send("/v1/batch", &key, &ops).await.json()["results"].clone();
    assert_eq!(server.kv.object(&id("a")).siblings().len(), 2, "identical operations are separate writes");
    let again = server.send("/v1/batch", &key, &ops).await.json()["results"].clone();
    assert_eq!(server.kv.object(&id("a")).siblings().len(), 2, "the retry must add no siblings");
    for index in 0..3 {
        assert_eq!((&first[index]["replayed"], &again[index]["replayed"]), (&Json::Null, &json!(true)), "{index}");
    }
    let other = json!({"ops": [put("a", "other")]});
    let reused = server.send("/v1/batch", &key, &other).await.json()["results"][0].clone();
    assert_eq!((&reused["status"], &reused["error"]["code"]), (&json!(422), &json!("idempotency_reused")));
    // An operation's own idempotency key is independent of its position in the batch.
    let own = |index: usize| {
        let mut ops = vec![get("x"); index];
        ops.push(json!({"op": "put", "bucket": "b", "key": "own", "value": "v", "idempotency_key": "mine"}));
        json!({ "ops": ops })
    };
    server.send("/v1/batch", &key, &own(0)).await;
    let moved = server.send("/v1/batch", &[], &own(2)).await.json()["results"][2].clone();
    assert_eq!(moved["replayed"], true);
    let bad = server.send("/v1/batch", &[("Idempotency-Key", "")], &ops).await;
    assert_eq!((bad.status, bad.problem().as_str()), (400, "bad_parameter"));
}

#[tokio::test]
async fn client_batch_matches_the_in_process_batch() {
    let server = server().await;
    let client = server.client();
    let mut value = Value::from(vec![0, 159]);
    value.content_type = Some("text/x".to_owned());
    value.meta.insert("colour".to_owned(), "blue".to_owned());
    let whole =
        WriteOptions { return_body: true, ttl: Lifetime::For(Duration::from_secs(60)), ..WriteOptions::default() };
    let wrote = client
        .batch(vec![
            Operation::Put(id("a"), value.clone(), whole),
            Operation::Put(id("c"), "1".into(), WriteOptions::default()),
            Operation::Put(id("c"), "2".into(), WriteOptions::default()),
            Operation::Delete(id("d"), WriteOptions { w: Level::All, ..WriteOptions::default() }),
            Operation::Put(id("e"), "v".into(), WriteOptions { w: Level::Count(9), ..WriteOptions::default() }),
        ])
        .await
        .unwrap();
    let write_result = |index: usize| -> &WriteAnswer {
        let BatchResult::Wrote(Ok(answer)) = &wrote[index] else { panic!("{:?}", wrote[index]) };
        answer
    };
    let [SiblingView { value: Some(shown), expires_at, .. }] = &write_result(0).siblings.as_ref().unwrap()[..] else {
        panic!()
    };
    assert_eq!((shown, *expires_at, write_result(0).expires_at.is_some()), (&value, write_result(0).expires_at, true));
    assert_eq!(
        (write_result(1).sibling_count, write_result(2).sibling_count, write_result(2).context.is_none()),
        (1, 2, true)
    );
    assert_eq!(
        (write_result(3).counted.needed, write_result(3).etag),
        (3, server.kv.get(id("d"), ReadOptions::default()).await.unwrap().etag.unwrap())
    );
    let BatchResult::Wrote(Err(refused)) = &wrote[4] else { panic!("{:?}", wrote[4]) };
    assert_eq!((refused.code, refused.outcome), (ErrorCode::BadParameter, Outcome::NotApplied));

    let floor = Some(write_result(2).floor.clone());
    let bad = Some(FloorToken("forged".to_owned()));
    let read =
        |key: &str, floor| Operation::Get(id(key), ReadOptions { floor, explain: true, ..ReadOptions::default() });
    let reads =
        || vec![read("a", None), read("c", floor.clone()), read("d", None), read("f", None), read("c", bad.clone())];
    let over_http = client.batch(reads()).await.unwrap();
    let embedded = batch(&*server.kv, &*server.env.clock, reads()).await.unwrap();
    assert_eq!(over_http, embedded);
    let many = (0..101).map(|_| read("a", None)).collect();
    assert_eq!(client.batch(many).await.unwrap_err().code, ErrorCode::BadParameter);
    assert_eq!(client.batch(Vec::new()).await, Ok(Vec::new()));
}
