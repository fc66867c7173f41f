//! CLI behaviour against mock servers that reject requests, disconnect or never finish.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Output, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate::kv::admin::{BucketView, Status};
use serde_json::json;

use crate::support::process::{Process, quorate, stderr, stdout};

/// A status code and body, or `None` to close the connection without responding.
type Answer = Option<(u16, String)>;

/// Request counts, keyed by method and path such as `GET /admin/status`.
type RequestCounts = Arc<Mutex<BTreeMap<String, usize>>>;

/// Starts a mock server. `answer` receives the method and path, and the number of earlier such requests.
fn mock_server(answer: impl Fn(&str, usize) -> Answer + Send + Sync + 'static) -> (String, RequestCounts) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (requests, answer) = (RequestCounts::default(), Arc::new(answer));
    let counts = Arc::clone(&requests);
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let (stream, counts, answer) = (stream.unwrap(), Arc::clone(&counts), Arc::clone(&answer));
            std::thread::spawn(move || serve(stream, &counts, &*answer));
        }
    });
    (url, requests)
}

/// Serves one request and closes the connection.
fn serve(stream: TcpStream, counts: &RequestCounts, answer: &dyn Fn(&str, usize) -> Answer) {
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head).unwrap_or(0) == 0 {
            return;
        }
    }
    let head = head.to_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    reader.read_exact(&mut vec![0; length.map_or(0, |length| length.parse().unwrap())]).unwrap();
    let (method, rest) = head.split_once(' ').unwrap();
    let what = format!("{} {}", method.to_ascii_uppercase(), rest.split(['?', ' ']).next().unwrap());
    let before = {
        let mut counts = counts.lock().unwrap();
        let count = counts.entry(what.clone()).or_default();
        *count += 1;
        *count - 1
    };
    let Some((status, body)) = answer(&what, before) else { return };
    let (length, address) = (body.len(), reader.get_ref().local_addr().unwrap());
    let head = format!("HTTP/1.1 {status} -\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n");
    // The client may have disconnected.
    let _gone = write!(reader.get_mut(), "{head}quorate-address: {address}\r\nconnection: close\r\n\r\n{body}");
}

/// Builds a problem response with outcome `not_applied`.
fn refused(status: u16, code: &str, reason: &str) -> Answer {
    let problem = json!({
        "type": "about:blank", "title": code, "status": status, "code": code, "detail": reason, "outcome": "not_applied",
    });
    Some((status, problem.to_string()))
}

fn expect_exit(code: i32, args: &[&str]) -> Output {
    let output = quorate(args).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{args:?}\n{}\n{}", stdout(&output), stderr(&output));
    output
}

#[test]
fn keys_exits_when_stdout_is_closed() {
    let key = json!({ "key": "k", "key_b64": "aw", "etag": "0".repeat(32), "siblings": 1 });
    // There is always one more page.
    let page = json!({ "bucket": "b", "keys": [key], "cursor": "on", "gaps": [], "layout": 1 }).to_string();
    let (url, _) = mock_server(move |_, _| Some((200, page.clone())));
    let mut child = quorate(["keys", "b", "--endpoint", &url]).stdout(Stdio::piped()).spawn().unwrap();
    let (stdout, mut line) = (child.stdout.take().unwrap(), String::new());
    let mut keys = Process(child);
    BufReader::new(stdout).read_line(&mut line).unwrap();
    assert_eq!(line, "k\n");
    let deadline = Instant::now() + Duration::from_secs(30);
    let ended = loop {
        if let Some(ended) = keys.0.try_wait().unwrap() {
            break ended;
        }
        assert!(Instant::now() < deadline, "keys kept listing after stdout was closed");
        std::thread::sleep(Duration::from_millis(50));
    };
    assert_eq!(ended.code(), Some(0));
}

#[test]
fn unknown_write_outcome_exits_with_6_despite_a_rejected_retry() {
    let (url, _) = mock_server(|_, before| match before {
        0 => None,
        _ => refused(503, "quorum_unavailable", "2 of 3 replicas are up and 3 are needed; nothing was sent"),
    });
    let message = stderr(&expect_exit(6, &["put", "b", "k", "v", "--blind", "-w", "all", "--endpoint", &url]));
    assert!(
        message.contains("an earlier attempt may have been applied") && message.contains("`quorate get`"),
        "{message}"
    );
}

#[test]
fn status_honours_the_timeout_flag() {
    let status = serde_json::to_string(&Status { node: "slow".into(), ..Status::default() }).unwrap();
    let (url, _) = mock_server(move |_, _| {
        std::thread::sleep(Duration::from_secs(2));
        Some((200, status.clone()))
    });
    expect_exit(1, &["status", "--admin", &url]);
    let shown = stdout(&expect_exit(0, &["status", "--admin", &url, "--timeout", "20s"]));
    assert!(shown.contains("as slow sees it"), "{shown}");
}

#[test]
fn commit_wait_gives_up_when_no_node_responds() {
    let started = json!({ "id": "layout-8-5b2f", "version": 8, "hash": "5b2f" }).to_string();
    let (url, _) = mock_server(move |what, _| what.starts_with("POST ").then(|| (202, started.clone())));
    let message = stderr(&expect_exit(6, &["layout", "commit", "5b2f", "--version", "8", "--wait", "--admin", &url]));
    assert!(message.contains("layout 8 is committed, but its progress cannot be queried"), "{message}");
    assert!(message.contains("quorate layout show --endpoint URL"), "{message}");
}

/// Starts a mock that rejects the first bucket change because another is in progress, and answers retries with `then`.
fn busy_server(then: Answer) -> (String, RequestCounts) {
    let view = BucketView { bucket: "orders".into(), waits_for: vec!["n3".into()], ..BucketView::default() };
    let view = serde_json::to_string(&view).unwrap();
    mock_server(move |what, before| match (what, before) {
        ("GET /v1/buckets/orders", _) => Some((200, view.clone())),
        (_, 0) => refused(409, "layout_refused", "layout 7 is not complete yet; it waits for n3"),
        _ => {
            // Give the CLI time to print which node it is waiting for.
            std::thread::sleep(Duration::from_secs(1));
            then.clone()
        }
    })
}

#[test]
fn bucket_change_is_retried_only_while_not_applied() {
    let done = serde_json::to_string(&BucketView { bucket: "orders".into(), ..BucketView::default() }).unwrap();
    let count = |requests: &RequestCounts, what: &str| requests.lock().unwrap().get(what).copied();
    let (url, requests) = busy_server(Some((200, done.clone())));
    let set = expect_exit(0, &["bucket", "set", "orders", "n=2", "--wait", "20s", "--endpoint", &url]);
    assert!(stderr(&set).contains("waiting for n3"), "{}", stderr(&set));
    assert_eq!(count(&requests, "PUT /v1/buckets/orders"), Some(2));

    let (url, requests) = busy_server(Some((200, done)));
    expect_exit(0, &["bucket", "delete", "orders", "--yes", "--wait", "20s", "--endpoint", &url]);
    assert_eq!(count(&requests, "DELETE /v1/buckets/orders"), Some(2));

    // A request with an unknown outcome is not retried.
    let (url, requests) = busy_server(None);
    expect_exit(6, &["bucket", "purge", "orders", "--yes", "--wait", "20s", "--endpoint", &url]);
    assert_eq!(count(&requests, "POST /v1/buckets/orders/purge"), Some(2));
}

/// Another read would give the update another idempotency key, so that both attempts could count.
#[test]
fn import_repeats_a_counters_update_after_an_unknown_outcome_without_reading_again() {
    let (mode, role) = ("counter".into(), "store".into());
    let bucket = json!(BucketView { mode, role, max_value: 100, max_object: 100, ..BucketView::default() }).to_string();
    let (url, requests) = mock_server(move |what, before| {
        let result = match (what, before) {
            ("GET /v1/buckets/b", _) => return Some((200, bucket.clone())),
            ("POST /v1/batch", 1) => json!({"status": 504, "outcome": "unknown", "error": {
                "type": "", "title": "", "status": 504, "code": "write_timeout", "detail": "", "outcome": "unknown",
            }}),
            // This is valid for a read and for a write.
            _ => json!({
                "status": 200, "outcome": "applied", "context": "c", "floor": "f", "etag": "0".repeat(32),
                "siblings": [], "sibling_count": 1, "replayed": before > 1,
                "replicas": {"answered": 2, "needed": 2, "n": 3, "layout": 1},
            }),
        };
        Some((200, json!({ "results": [result] }).to_string()))
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, r#"{"key":"k","siblings":[{"value":"5"}]}"#).unwrap();
    expect_exit(0, &["import", "b", file.path().to_str().unwrap(), "--no-routing", "--endpoint", &url]);
    assert_eq!(requests.lock().unwrap()["POST /v1/batch"], 3, "one read and two attempts");
}
