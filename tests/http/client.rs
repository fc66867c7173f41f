//! The HTTP client against a node with a mock store. It must return the same results as an in-process `Kv`, and after retries must
//! report the least certain outcome of all attempts.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate::client::{Client, ClientConfig};
use quorate::kv::admin::layouts::{CommitRequest, OperationView};
use quorate::kv::batch::{BatchResult, Operation};
use quorate::kv::mock::{MockKv, write_timeout};
use quorate::kv::{
    ContextToken, Error, ErrorCode, Kv, Lifetime, Outcome, ReadOptions, ReplicaReport, Session, Value, WriteOptions,
};
use quorate::platform::env::{Env, Tasks};
use quorate::protocol::quorum::Level;
use quorate::protocol::types::{Bucket, Key, ObjectId};
use quorate::server::http::{
    Api, Connections, RequestLimits, ServeLimits, TcpSocket, admin_router, client_router, serve,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::support::embedded;

pub(crate) struct Node {
    kv: Arc<MockKv>,
    pub(crate) url: String,
    admin: String,
}

pub(crate) async fn node(tasks: &Tasks) -> Node {
    let env = Env { tasks: tasks.clone(), ..Env::real() };
    let node = embedded::single().await;
    let (kv, metrics) = (Arc::new(MockKv::default()), node.metrics());
    let api = Arc::new(Api::new(&node, env.clone(), RequestLimits::default()).with_kv(kv.clone()));
    let mut urls = Vec::new();
    for router in [client_router(api.clone()), admin_router(api, None)] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        urls.push(format!("http://{}", listener.local_addr().unwrap()));
        let socket = TcpSocket::new(listener, env.clone());
        tasks.spawn(serve(
            socket,
            router,
            Connections::new(),
            ServeLimits::default(),
            env.clone(),
            metrics.clone(),
            CancellationToken::new(),
        ));
    }
    Node { kv, admin: urls.remove(1), url: urls.remove(0) }
}

/// Returns an endpoint that refuses connections.
fn dead() -> String {
    format!("http://127.0.0.1:{}", crate::support::ports::free_base())
}

/// Starts an endpoint that reads a request and disconnects, leaving its outcome unknown.
async fn disconnecting(tasks: &Tasks) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tasks.spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _closed = stream.read(&mut [0; 65536]).await;
        }
    });
    url
}

/// Starts an endpoint that never responds. Also returns its request counter.
async fn silent(tasks: &Tasks) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (url, taken) = (format!("http://{}", listener.local_addr().unwrap()), Arc::new(AtomicUsize::new(0)));
    let count = taken.clone();
    tasks.spawn(async move {
        let mut open = Vec::new();
        while let Ok((mut stream, _)) = listener.accept().await {
            let _read = stream.read(&mut [0; 65536]).await;
            count.fetch_add(1, Ordering::Relaxed);
            open.push(stream);
        }
    });
    (url, taken)
}

/// Returns a client without discovery, whose requests would disturb the counts of the scripted endpoints.
fn client(endpoints: Vec<String>, change: impl FnOnce(&mut ClientConfig)) -> Client {
    let mut config = ClientConfig::new(endpoints);
    config.backoff = Duration::from_millis(1);
    change(&mut config);
    Client::new(config, Env::real()).unwrap().without_routing()
}

pub(crate) fn id(key: &[u8]) -> ObjectId {
    ObjectId::new(Bucket::new("b").unwrap(), Key::new(key.to_vec()).unwrap())
}

/// Starts an endpoint that answers successive requests with these errors, and records each one's `Quorate-Retry-Age`.
async fn failing(tasks: &Tasks, errors: Vec<Error>) -> (String, Arc<std::sync::Mutex<Vec<Option<u64>>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let ages = Arc::<std::sync::Mutex<Vec<_>>>::default();
    let seen = Arc::clone(&ages);
    tasks.spawn(async move {
        for error in errors {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = vec![0; 65536];
            let length = stream.read(&mut request).await.unwrap();
            let request = String::from_utf8_lossy(&request[..length]);
            let age = request.lines().find_map(|line| line.strip_prefix("quorate-retry-age: "));
            seen.lock().unwrap().push(age.map(|age| age.parse().unwrap()));
            let reason = error.reason();
            let mut body = serde_json::json!(quorate::kv::wire::ProblemDocument::of(error, 504, "", None));
            body["reason"] = serde_json::json!(reason);
            let response = format!("HTTP/1.1 504 Failed\r\nconnection: close\r\n\r\n{body}");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    (url, ages)
}

#[tokio::test]
async fn write_carries_its_age_after_an_attempt_that_may_have_applied() {
    let tasks = Tasks::default();
    let refused = Error::refused(ErrorCode::Overloaded, "busy");
    let too_old = write_timeout().with_reason(quorate::kv::ErrorReason::RetryTooOld);
    let (url, ages) = failing(&tasks, vec![refused.clone(), write_timeout(), refused, too_old.clone(), too_old]).await;
    let client = client(vec![url], |config| config.max_attempts = 8);
    let options = WriteOptions { timeout: Duration::from_secs(30), ..WriteOptions::default() };
    let delete = quorate::options::WriteRequest::delete(id(b"k")).with_options(options);

    let error = client.submit(delete.clone()).await.unwrap_err();
    assert_eq!((error.outcome, error.reason()), (Outcome::Unknown, Some(quorate::kv::ErrorReason::RetryTooOld)));
    assert_eq!(Vec::from_iter(ages.lock().unwrap().iter().map(Option::is_some)), [false, false, true, true]);

    client.submit(delete.with_retry_age(Duration::from_secs(3600))).await.unwrap_err();
    assert!(ages.lock().unwrap()[4] >= Some(3_600_000), "a repeat adds to the age that its caller gives");
}

/// After an ordinary close, the kernel would keep sending the request.
#[tokio::test]
async fn abandoned_request_resets_its_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = client(vec![format!("http://{}", listener.local_addr().unwrap())], |_| {});
    let options = WriteOptions { timeout: Duration::from_secs(30), ..WriteOptions::default() };
    let receive = async {
        let (stream, _) = listener.accept().await.unwrap();
        stream.peek(&mut [0]).await.unwrap();
        stream
    };
    let stream = tokio::select! {
        result = client.put(id(b"k"), "v".into(), options) => panic!("{result:?}"),
        stream = receive => stream,
    };

    let reset = tokio::time::timeout(Duration::from_secs(30), stream.ready(tokio::io::Interest::ERROR)).await;
    assert!(reset.expect("the connection was not reset").unwrap().is_error());
}

#[tokio::test]
async fn credentials_in_an_endpoint_are_sent_to_its_proxy() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let client = client(vec![format!("http://ada:p%40ss@{address}")], |config| config.max_attempts = 1);
    let receive = async {
        let mut head = vec![0; 65536];
        let length = listener.accept().await.unwrap().0.read(&mut head).await.unwrap();
        String::from_utf8_lossy(&head[..length]).into_owned()
    };
    let (_, head) = tokio::join!(client.get(id(b"k"), ReadOptions::default()), receive);
    assert!(
        head.contains("authorization: Basic YWRhOnBAc3M=\r\n") && head.contains(&format!("host: {address}\r\n")),
        "{head}"
    );
}

#[tokio::test]
async fn refusal_is_final_under_each_of_the_nodes_own_addresses() {
    let tasks = Tasks::default();
    let node = node(&tasks).await;
    let refusal = Error::refused(ErrorCode::NotServing, "draining");
    let (elsewhere, _) = failing(&tasks, vec![refusal.clone()]).await;
    for (url, outcome) in [
        (node.url.replace("127.0.0.1", "localhost"), Outcome::NotApplied),
        (node.url, Outcome::NotApplied),
        (elsewhere, Outcome::Unknown),
    ] {
        node.kv.fail_next(refusal.clone());
        let client = client(vec![url], |config| config.max_attempts = 1);
        let error = client.put(id(b"k"), "v".into(), WriteOptions::default()).await.unwrap_err();
        assert_eq!((error.code, error.outcome), (ErrorCode::NotServing, outcome));
    }
    tasks.shutdown().await;
}

#[tokio::test]
async fn client_returns_the_same_results_as_the_store() {
    let tasks = Tasks::default();
    let node = node(&tasks).await;
    let client = client(vec![node.url], |_| {});
    let keys: [&[u8]; 9] = [b"plain", b"a.b", b".", b"..", b"a/../b", b"%2e%2e", b" ", "é".as_bytes(), &[0, 255]];
    for key in keys {
        let mut value = Value::from(vec![0, 159, 146, 150]);
        value.content_type = Some("text/x".to_owned());
        value.meta.insert("colour".to_owned(), "blue".to_owned());
        let first = client.put(id(key), value.clone(), WriteOptions::default()).await.unwrap();
        client.put(id(key), "second".into(), WriteOptions::default()).await.unwrap();
        let options = ReadOptions { r: Level::Count(3), explain: true, ..ReadOptions::default() };
        let embedded = node.kv.get(id(key), options.clone()).await.unwrap();
        let over_http = client.get(id(key), options).await.unwrap();
        assert_eq!((&over_http, over_http.siblings[1].value.as_ref()), (&embedded, Some(&value)), "{key:?}");
        assert_eq!((first.sibling_count, first.context.is_some()), (1, true));
        let ttl = Lifetime::For(Duration::from_secs(60));
        let write =
            WriteOptions { context: Some(over_http.context), return_body: true, ttl, ..WriteOptions::default() };
        let third = client.put(id(key), "third".into(), write).await.unwrap();
        assert!(third.expires_at.is_some());
        assert_eq!(third.siblings.unwrap().len(), 1);
        let gone =
            client.delete(id(key), WriteOptions { context: third.context, ..WriteOptions::default() }).await.unwrap();
        assert!(gone.context.is_some() && gone.counted.n == 3);
        assert!(client.get(id(key), ReadOptions::default()).await.unwrap().siblings.is_empty());
    }
    assert_eq!(client.owners(&id(b"..")).await.unwrap().token, id(b"..").token().to_string());
    tasks.shutdown().await;
}

#[tokio::test]
async fn a_session_over_a_client_reads_its_own_writes() {
    let tasks = Tasks::default();
    let node = node(&tasks).await;
    node.kv.lag(&id(b"k"));
    let plain = client(vec![node.url], |_| {});
    let session = Session::new(plain.clone());
    let one = || ReadOptions { r: Level::One, ..ReadOptions::default() };
    session.put(id(b"k"), "mine".into(), WriteOptions::default()).await.unwrap();
    assert_eq!(plain.get(id(b"k"), one()).await.unwrap().siblings.len(), 0, "one replica lags");
    let read = session.get(id(b"k"), one()).await.unwrap();
    assert_eq!(read.siblings.len(), 1);
    assert_eq!(session.floor(&id(b"k")).await, Some(read.floor));
    let invalid = ReadOptions { floor: session.floor(&id(b"k")).await, ..one() };
    assert_eq!(plain.get(id(b"other"), invalid).await.unwrap_err().code, ErrorCode::BadFloor);
    tasks.shutdown().await;
}

#[tokio::test]
async fn every_error_round_trips_over_http() {
    let tasks = Tasks::default();
    let node = node(&tasks).await;
    let client = client(vec![node.url], |config| config.max_attempts = 1);
    for code in ErrorCode::ALL {
        for outcome in [Outcome::Applied, Outcome::NotApplied, Outcome::Unknown] {
            let mut error = Error::new(code, outcome, "scripted");
            error.required = Some(2);
            error.answered = Some(1);
            error.n = Some(3);
            error.layout = Some(7);
            error.replicas = [ReplicaReport { node: "a".to_owned(), state: "timeout".to_owned() }].into();
            error.retry_after = Some(Duration::from_millis(1500));
            error.context = Some(Box::new(ContextToken("token".to_owned())));
            node.kv.fail_next(error.clone());
            assert_eq!(client.put(id(b"k"), "v".into(), WriteOptions::default()).await, Err(error));
        }
    }
    tasks.shutdown().await;
}

/// Starts an endpoint with a fixed response, imitating another service or a newer Quorate version.
async fn foreign(tasks: &Tasks, answer: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tasks.spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _read = stream.read(&mut [0; 65536]).await;
            let _written = stream.write_all(answer.as_bytes()).await;
        }
    });
    url
}

#[tokio::test]
async fn foreign_responses_are_not_reported_as_bad_parameter() {
    let tasks = Tasks::default();
    let document = r#"{"type":"urn:quorate:problem:later","title":"","status":409,"code":"later",
                       "detail":"of a later version","outcome":"not_applied"}"#;
    let cases = [
        ("404 Not Found", "<html>", ErrorCode::Unexpected, Outcome::NotApplied),
        ("401 Unauthorized", "", ErrorCode::Unauthorized, Outcome::NotApplied),
        ("403 Forbidden", "", ErrorCode::Unauthorized, Outcome::NotApplied),
        ("408 Request Timeout", "", ErrorCode::Unexpected, Outcome::Unknown),
        ("502 Bad Gateway", "", ErrorCode::Internal, Outcome::Unknown),
        ("501 Not Implemented", "", ErrorCode::NotYet, Outcome::Unknown),
        ("409 Conflict", document, ErrorCode::Unexpected, Outcome::NotApplied),
    ];
    for (status, body, code, outcome) in cases {
        let length = body.len();
        let answer = format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}");
        let client = client(vec![foreign(&tasks, answer).await], |config| config.max_attempts = 2);
        let error = client.put(id(b"k"), "v".into(), WriteOptions::default()).await.unwrap_err();
        assert_eq!((error.code, error.outcome), (code, outcome), "{status}: {error}");
        let expected_text = if body.starts_with('{') {
            "409 later: of a later version"
        } else if status.starts_with("502") {
            "a proxy got no reply from a node"
        } else {
            "check that the endpoint is a Quorate node"
        };
        assert!(error.detail.contains(expected_text), "{error}");
    }
    tasks.shutdown().await;
}

#[tokio::test]
async fn unapplied_request_fails_over_to_the_next_endpoint() {
    let tasks = Tasks::default();
    let (first, second) = (node(&tasks).await, node(&tasks).await);
    first.kv.fail_next(Error::refused(ErrorCode::QuorumUnavailable, "1 of 2 up"));
    let client = client(vec![dead(), first.url, second.url], |config| config.idempotent = false);
    client.put(id(b"k"), "v".into(), WriteOptions::default()).await.unwrap();
    assert_eq!((first.kv.len(), second.kv.len()), (0, 1));
    // The client keeps using the endpoint that responded.
    client.get(id(b"k"), ReadOptions::default()).await.unwrap();
    assert_eq!((first.kv.calls(), second.kv.calls()), (1, 2));
    tasks.shutdown().await;
}

#[tokio::test]
async fn unknown_outcome_is_retried_only_with_an_idempotency_key() {
    let tasks = Tasks::default();
    let node = node(&tasks).await;
    let endpoints = vec![disconnecting(&tasks).await, node.url];
    let bare = client(endpoints.clone(), |config| config.idempotent = false);
    let error = bare.put(id(b"k"), "v".into(), WriteOptions::default()).await.unwrap_err();
    assert_eq!((error.code, error.outcome, node.kv.calls()), (ErrorCode::Unreachable, Outcome::Unknown, 0));
    let keyed = client(endpoints, |_| {});
    assert!(keyed.put(id(b"k"), "v".into(), WriteOptions::default()).await.is_ok());
    // A lost acknowledgement: the second attempt finds the first one's write.
    node.kv.fail_next_after_applying(write_timeout());
    let again = keyed.put(id(b"j"), "v".into(), WriteOptions::default()).await.unwrap();
    assert!(again.replayed && node.kv.object(&id(b"j")).siblings().len() == 1);
    tasks.shutdown().await;
}

#[tokio::test]
async fn retries_report_the_least_certain_outcome_and_respect_the_deadline() {
    let tasks = Tasks::default();
    let node = node(&tasks).await;
    node.kv.fail_next(Error::refused(ErrorCode::BadContext, "wrong"));
    let client = client(vec![disconnecting(&tasks).await, node.url.clone()], |_| {});
    let error = client.put(id(b"k"), "v".into(), WriteOptions::default()).await.unwrap_err();
    assert_eq!((error.code, error.outcome), (ErrorCode::BadContext, Outcome::Unknown));
    // A Retry-After beyond the deadline fails immediately.
    let mut later = Error::refused(ErrorCode::Overloaded, "full");
    later.retry_after = Some(Duration::from_secs(3600));
    node.kv.fail_next(later.clone());
    let lone = self::client(vec![node.url], |_| {});
    assert_eq!(lone.get(id(b"k"), ReadOptions::default()).await, Err(later));
    tasks.shutdown().await;
}

/// The client does not spend its whole timeout on an unresponsive node, and does not try that node first again.
#[tokio::test]
async fn unresponsive_endpoint_is_bypassed() {
    let tasks = Tasks::default();
    let node = node(&tasks).await;
    let ((first, calls), (second, also)) = (silent(&tasks).await, silent(&tasks).await);
    let client = client(vec![first, second, node.url.clone()], |_| {});
    let options = WriteOptions { timeout: Duration::from_secs(4), ..WriteOptions::default() };
    client.put(id(b"k"), "v".into(), options).await.unwrap();
    assert_eq!((calls.load(Ordering::Relaxed), also.load(Ordering::Relaxed)), (1, 1));
    for _ in 0..5 {
        assert_eq!(client.get(id(b"k"), ReadOptions::default()).await.unwrap().siblings.len(), 1);
    }
    assert_eq!((calls.load(Ordering::Relaxed), also.load(Ordering::Relaxed)), (1, 1));
    // A non-idempotent write fails with an unknown outcome, and the next write uses another endpoint.
    let (third, calls) = silent(&tasks).await;
    let bare = self::client(vec![third, node.url], |config| config.idempotent = false);
    let put = || bare.put(id(b"j"), "v".into(), WriteOptions::default());
    assert_eq!(put().await.unwrap_err().outcome, Outcome::Unknown);
    put().await.unwrap();
    assert_eq!(calls.load(Ordering::Relaxed), 1);
    tasks.shutdown().await;
}

/// The first endpoint responds only after the second has received the request. The second never responds.
#[tokio::test]
async fn slow_endpoint_can_win_against_a_hedged_request() {
    let tasks = Tasks::default();
    let slow = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", slow.local_addr().unwrap());
    let (other, calls) = silent(&tasks).await;
    tasks.spawn(async move {
        let (mut stream, _) = slow.accept().await.unwrap();
        let _read = stream.read(&mut [0; 65536]).await;
        while calls.load(Ordering::Relaxed) == 0 {
            tokio::task::yield_now().await;
        }
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nslow").await.unwrap();
    });
    let client = client(vec![dead()], |config| config.admin_endpoints = vec![url, other]);
    assert_eq!(client.metrics().await.unwrap(), "slow");
    tasks.shutdown().await;
}

/// The first attempt may have been applied, so a rejected retry does not prove that nothing was written.
#[tokio::test]
async fn retried_batch_reports_an_unknown_outcome() {
    let tasks = Tasks::default();
    let node = node(&tasks).await;
    let operations = || vec![Operation::Put(id(b"k"), "v".into(), WriteOptions::default())];
    let outcome = async |client: &Client| {
        node.kv.fail_next(Error::refused(ErrorCode::QuorumUnavailable, "1 of 2 up"));
        match &client.batch(operations()).await.unwrap()[..] {
            [BatchResult::Wrote(Err(error))] => error.outcome,
            done => panic!("{done:?}"),
        }
    };
    assert_eq!(outcome(&client(vec![node.url.clone()], |_| {})).await, Outcome::NotApplied);
    assert_eq!(outcome(&client(vec![disconnecting(&tasks).await, node.url.clone()], |_| {})).await, Outcome::Unknown);
    tasks.shutdown().await;
}

/// An operation may be known to a single node, so one endpoint's "not known" is not conclusive.
#[tokio::test]
async fn operation_lookup_tries_every_admin_endpoint() {
    let tasks = Tasks::default();
    let node = node(&tasks).await;
    let problem = r#"{"type":"urn:quorate:problem:not_known","title":"","status":404,"code":"not_known","detail":"",
                      "outcome":"not_applied"}"#;
    let body = serde_json::to_string(&OperationView::default()).unwrap();
    let answer = |status: &str, body: &str| {
        format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}", body.len())
    };
    let unknown = foreign(&tasks, answer("404 Not Found", problem)).await;
    let server = foreign(&tasks, answer("200 OK", &body)).await;
    let operation = async |admin: Vec<String>| {
        let client = client(vec![node.url.clone()], |config| config.admin_endpoints = admin);
        client.operation("layout-2").await.map_err(|error| error.code)
    };
    assert_eq!(operation(vec![unknown.clone(), server]).await, Ok(OperationView::default()));
    assert_eq!(operation(vec![dead(), unknown.clone()]).await, Err(ErrorCode::Unreachable));
    assert_eq!(operation(vec![unknown.clone()]).await, Err(ErrorCode::NotKnown));
    // If one endpoint may have applied the commit, failures at the others must not turn that into "not applied".
    let admin = vec![dead(), disconnecting(&tasks).await, unknown];
    let client = client(vec![node.url.clone()], |config| config.admin_endpoints = admin);
    let error = client.commit_layout("plan", CommitRequest::default()).await.unwrap_err();
    assert_eq!((error.code, error.outcome), (ErrorCode::Unreachable, Outcome::Unknown));
    tasks.shutdown().await;
}

#[tokio::test]
async fn metadata_that_http_would_change_or_refuse_arrives_whole() {
    let tasks = Tasks::default();
    let node = node(&tasks).await;
    let client = client(vec![node.url], |_| {});
    let odd = [("Colour", "blue"), ("colour", " blue"), ("hue", "blue\t"), ("", "a\r\nb")];
    let mut value = Value::from("v");
    value.meta.extend(odd.map(|(name, content)| (name.to_owned(), content.to_owned())));
    value.meta.extend((0..100).map(|number| (format!("n{number}"), "v".to_owned())));
    client.put(id(b"k"), value.clone(), WriteOptions::default()).await.unwrap();
    let read = client.get(id(b"k"), ReadOptions::default()).await.unwrap();
    assert_eq!(read.siblings[0].value.as_ref().unwrap().meta, value.meta);
    tasks.shutdown().await;
}

#[tokio::test]
async fn status_comes_from_an_admin_endpoint() {
    let tasks = Tasks::default();
    let node = node(&tasks).await;
    let without = client(vec![node.url.clone()], |_| {});
    assert_eq!(without.status().await.unwrap_err().code, ErrorCode::BadParameter);
    let admin = vec![dead(), node.admin];
    let configured = client(vec![node.url], |config| config.admin_endpoints = admin);
    assert_eq!(configured.status().await.unwrap().node, "n1");
    assert!(Client::new(ClientConfig::new(["ftp://x"]), Env::real()).is_err());
    assert!(Client::new(ClientConfig::new(Vec::<String>::new()), Env::real()).is_err());
    tasks.shutdown().await;
}
