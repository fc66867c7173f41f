//! Key listing over HTTP and through the client: pages, NDJSON streams, cursors and gaps.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate::client::{Client, ClientConfig};
use quorate::kv::mock::MockKv;
use quorate::kv::wire::{KeyDocument, TrailerLine};
use quorate::kv::{Error, ErrorCode, KeyGap, Kv, ListOptions, Pages, ReplicaReport, WriteOptions};
use quorate::platform::env::Env;
use quorate::protocol::types::{Bucket, Key, ObjectId};
use quorate::server::http::{Api, Connections, RequestLimits, ServeLimits, TcpSocket, client_router, serve};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use crate::raw_http;
use crate::support::embedded;

struct Server {
    address: SocketAddr,
    kv: Arc<MockKv>,
}

async fn server() -> Server {
    let kv = Arc::new(MockKv::default());
    Server { address: listen(kv.clone()).await, kv }
}

pub(crate) async fn listen(kv: Arc<dyn Kv>) -> SocketAddr {
    let node = embedded::single().await;
    let (metrics, env) = (node.metrics(), Env::real());
    let api = Arc::new(Api::new(&node, env.clone(), RequestLimits::default()).with_kv(kv));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (socket, stop) = (TcpSocket::new(listener, env.clone()), CancellationToken::new());
    env.tasks.spawn(serve(
        socket,
        client_router(api),
        Connections::new(),
        ServeLimits::default(),
        env.clone(),
        metrics,
        stop,
    ));
    address
}

fn id(key: &[u8]) -> ObjectId {
    ObjectId::new(Bucket::new("b").unwrap(), Key::new(key.to_vec()).unwrap())
}

impl Server {
    async fn with(keys: &[&[u8]]) -> Self {
        let server = server().await;
        for key in keys {
            server.kv.put(id(key), "v".into(), WriteOptions::default()).await.unwrap();
        }
        server
    }

    async fn get(&self, query: &str) -> raw_http::Response {
        raw_http::send(self.address, "GET", &format!("/v1/buckets/b/keys{query}"), &[], b"").await
    }

    /// Requests an NDJSON listing and reads lines until the connection closes.
    async fn lines(&self, query: &str) -> Vec<Value> {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        let head = format!("GET /v1/buckets/b/keys{query} HTTP/1.0\r\naccept: application/x-ndjson\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        assert!(head.contains("200 OK") && head.contains("content-type: application/x-ndjson"), "{answer}");
        body.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}

fn names(keys: &Value) -> Vec<String> {
    keys.as_array().unwrap().iter().map(|key| key["key"].as_str().unwrap_or("-").to_owned()).collect()
}

pub(crate) fn gap() -> Vec<KeyGap> {
    let replicas = vec![ReplicaReport { node: "n2".into(), state: "down".into() }];
    vec![KeyGap { partitions: vec![3, 17], replicas }]
}

#[tokio::test]
async fn pages_follow_each_other_in_byte_order() {
    let server = Server::with(&[b"b/2", b"a/1", b"b/1", b"c\xff", b"b/3"]).await;
    server.kv.delete(id(b"b/2"), WriteOptions::default()).await.unwrap();
    let all = server.get("").await;
    assert_eq!((all.status, all.header("content-type")), (200, Some("application/json")));
    let all = all.json();
    assert_eq!(names(&all["keys"]), ["a/1", "b/1", "b/3", "-"], "deleted keys must not be listed");
    assert_eq!((&all["cursor"], &all["gaps"], &all["bucket"]), (&Value::Null, &json!([]), &json!("b")));
    assert_eq!(all["keys"][3]["key_b64"], "Y_8", "a non-UTF-8 key is returned only as base64");
    assert!(all["keys"][0].get("values").is_none());
    let etag = raw_http::send(server.address, "GET", "/v1/kv/b/a/1", &[], b"").await;
    assert_eq!(etag.header("etag").unwrap(), format!("\"{}\"", all["keys"][0]["etag"].as_str().unwrap()));

    let first = server.get("?prefix=b%2F&limit=1&values=1").await.json();
    assert_eq!(names(&first["keys"]), ["b/1"]);
    assert_eq!(first["keys"][0]["values"][0]["value"], "v");
    let cursor = first["cursor"].as_str().unwrap();
    let rest = server.get(&format!("?prefix_b64=Yi8&cursor={cursor}")).await.json();
    assert_eq!((names(&rest["keys"]), &rest["cursor"]), (vec!["b/3".to_owned()], &Value::Null));
    let elsewhere = [format!("?cursor={cursor}"), format!("?prefix=c&cursor={cursor}")];
    let invalid = ["?cursor=x", "?limit=10001", "?w=1", "?prefix=b#1"];
    for invalid in elsewhere.iter().map(String::as_str).chain(invalid) {
        let refused = server.get(invalid).await;
        assert_eq!((refused.status, refused.problem().as_str()), (400, "bad_parameter"), "{invalid}");
    }
    let post = raw_http::send(server.address, "POST", "/v1/buckets/b/keys", &[], b"").await;
    assert_eq!((post.status, post.header("allow")), (405, Some("GET, HEAD, DELETE")));
    let head = raw_http::send(server.address, "HEAD", "/v1/buckets/b/keys", &[], b"").await;
    assert_eq!((head.status, head.body.len()), (200, 0));
}

#[tokio::test]
async fn unavailable_partitions_fail_a_page_unless_it_allows_gaps() {
    let server = Server::with(&[b"a"]).await;
    server.kv.leave_gaps(gap());
    assert_eq!(server.get("").await.problem(), "quorum_unavailable");
    assert_eq!(server.get("?count=true&allow_gaps=true").await.problem(), "bad_parameter");
    let page = server.get("?allow_gaps=true").await.json();
    assert_eq!(page["gaps"], json!([{"partitions": [3, 17], "replicas": [{"node": "n2", "state": "down"}]}]));
}

#[tokio::test]
async fn ndjson_listing_ends_with_a_summary_trailer() {
    let keys: Vec<String> = (0..2500).map(|number| format!("k{number:04}")).collect();
    let server = Server::with(&keys.iter().map(String::as_bytes).collect::<Vec<_>>()).await;
    let lines = server.lines("").await;
    let (trailer, listed) = lines.split_last().unwrap();
    assert_eq!(trailer, &json!({"trailer": {"complete": true, "keys": 2500, "cursor": null, "gaps": []}}));
    let listed: Vec<KeyDocument> = listed.iter().map(|line| serde_json::from_value(line.clone()).unwrap()).collect();
    assert_eq!(listed.iter().map(|key| key.key.clone().unwrap()).collect::<Vec<_>>(), keys);

    // The limit applies to the whole stream, not to each page.
    let lines = server.lines("?limit=1200").await;
    assert_eq!(lines.len(), 1201);
    let trailer: TrailerLine = serde_json::from_value(lines[1200].clone()).unwrap();
    assert!(!trailer.trailer.complete, "there is more");
    let cursor = trailer.trailer.cursor.unwrap().0;
    let rest = server.lines(&format!("?cursor={cursor}")).await;
    assert_eq!((rest.len(), &rest[0]["key"]), (1301, &json!("k1200")));
    let trailer: TrailerLine = serde_json::from_value(rest[1300].clone()).unwrap();
    assert!(trailer.trailer.complete);

    server.kv.leave_gaps(gap());
    let lines = server.lines("?allow_gaps=true").await;
    let trailer: TrailerLine = serde_json::from_value(lines.last().unwrap().clone()).unwrap();
    assert_eq!((trailer.trailer.complete, trailer.trailer.gaps), (false, gap()), "each gap must be reported once");

    // A failure before the first line is a problem response; later failures go in the trailer.
    server.kv.fail_next(Error::refused(ErrorCode::ReadTimeout, "scripted"));
    let accept = [("accept", "application/x-ndjson")];
    let refused = raw_http::send(server.address, "GET", "/v1/buckets/b/keys", &accept, b"").await;
    assert_eq!((refused.status, refused.problem().as_str()), (504, "read_timeout"));
}

#[tokio::test]
async fn client_pagination_matches_the_store() {
    let keys: Vec<String> = (0..50).map(|number| format!("k {number:02}")).collect();
    let server = Server::with(&keys.iter().map(String::as_bytes).collect::<Vec<_>>()).await;
    server.kv.put(id(b"k 07"), "w".into(), WriteOptions::default()).await.unwrap();
    let client = Client::new(ClientConfig::new([format!("http://{}", server.address)]), Env::real()).unwrap();
    let options = ListOptions { prefix: "k ".into(), limit: 7, values: true, ..ListOptions::default() };
    let stores: [&dyn Kv; 2] = [&client, &*server.kv];
    let mut actual = Vec::new();
    for kv in stores {
        let mut pages = Pages::new(kv, Bucket::new("b").unwrap(), options.clone());
        let mut all = Vec::new();
        while let Some(page) = pages.next().await {
            all.extend(page.unwrap().keys);
        }
        assert_eq!(all.len(), 50);
        assert_eq!((all[7].siblings, all[7].values.as_ref().unwrap().len()), (2, 2));
        actual.push(all);
    }
    assert_eq!(actual[0], actual[1]);
    server.kv.leave_gaps(gap());
    let bucket = Bucket::new("b").unwrap();
    let error = client.list(bucket.clone(), ListOptions::default()).await.unwrap_err();
    assert_eq!(error.reason(), Some(quorate::kv::ErrorReason::IncompleteListing));
    let partial = ListOptions { allow_gaps: true, ..ListOptions::default() };
    assert_eq!(client.list(bucket.clone(), partial).await.unwrap().gaps, gap());
    let error = client.list(bucket, ListOptions { limit: 0, ..ListOptions::default() }).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::BadParameter);
}

#[tokio::test]
async fn ranges_have_bounds_and_a_direction_in_pages_and_streams() {
    let server = Server::with(&[b"a", b"b", b"b\0", b"c", b"d"]).await;
    let page = async |query: &str| serde_json::from_slice::<Value>(&server.get(query).await.body).unwrap();
    assert_eq!(names(&page("?start=b%00&end=d").await["keys"]), ["b\0", "c"]);
    assert_eq!(names(&page("?start_b64=Yg&end_b64=Yw&reverse=1").await["keys"]), ["b\0", "b"]);
    assert_eq!(names(&page("?start=b&end=b").await["keys"]), [""; 0]);
    let lines = server.lines("?reverse=true&end=d&limit=2&values=1").await;
    assert_eq!(names(&json!(lines[..2])), ["c", "b\0"]);
    assert!(lines[0]["context"].is_string() && page("").await["keys"][0].get("context").is_none());
    let cursor = lines[2]["trailer"]["cursor"].as_str().unwrap();
    assert_eq!(names(&page(&format!("?reverse=true&cursor={cursor}")).await["keys"]), ["b", "a"]);

    let refusals = [
        (format!("?cursor={cursor}"), "direction"),
        ("?start=c&end=b&reverse=1".to_owned(), "start is the lower bound"),
        ("?start=a&start_b64=YQ".to_owned(), "given twice"),
        (format!("?start={}", "k".repeat(1025)), "at most 1024 bytes"),
    ];
    for (query, cause) in refusals {
        let problem = page(&query).await;
        assert!(problem["status"] == 400 && problem["detail"].as_str().unwrap().contains(cause), "{problem}");
    }
}

#[tokio::test]
async fn compact_listing_has_each_key_and_value_once() {
    let server = Server::with(&[b"text", b"\xFF"]).await;
    let value = quorate::kv::Value {
        bytes: vec![0; 3].into(),
        content_type: Some("a/b".into()),
        meta: [("m".into(), "1".into())].into(),
    };
    server.kv.put(id(b"zeros"), value, WriteOptions::default()).await.unwrap();

    let mut expected = server.get("?values=true").await.json();
    let compact = [
        json!({"key": "text", "values": [{"value": "v"}]}),
        json!({"key": "zeros", "values": [{"value_b64": "AAAA", "content_type": "a/b", "meta": {"m": "1"}}]}),
        json!({"key_b64": "_w", "values": [{"value": "v"}]}),
    ];
    for (at, mut key) in compact.into_iter().enumerate() {
        for name in ["etag", "context"] {
            key[name] = expected["keys"][at][name].take();
        }
        expected["keys"][at] = key;
    }
    assert_eq!(server.get("?values=true&compact=true").await.json(), expected);
    assert_eq!(json!(server.lines("?values=true&compact=true").await[..3]), expected["keys"]);
}

#[tokio::test]
async fn bounds_are_percent_decoded_once() {
    let server = Server::with(&[b" ", b"%41", b"+", b"A", b"\xFF"]).await;
    assert_eq!(names(&server.get("?prefix=+").await.json()["keys"]), [" "]);
    assert_eq!(names(&server.get("?start=%2541&end=%2B").await.json()["keys"]), ["%41"]);
    assert_eq!(names(&server.get("?start=%2B&end=%FF").await.json()["keys"]), ["+", "A"]);
}

#[tokio::test]
async fn query_streams_its_terms() {
    let server = server().await;
    let handle = server.kv.open_bucket("b").unwrap().json();
    handle.ensure_index("i", quorate::indexes::IndexSpec::new(["/n"])).await.unwrap();
    handle.put("k", &json!({"n": [1, 2, 3]})).await.unwrap();
    let lines = server.lines("?index=i&from=2&reverse=1").await;
    assert_eq!(json!([lines[0]["term"], lines[1]["term"], lines[2]["trailer"]["complete"]]), json!([[3], [2], true]));
}
