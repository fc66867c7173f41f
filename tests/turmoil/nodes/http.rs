//! HTTP client over simulated TCP, with connection reuse, idempotency keys and failover.
//!
//! A write is retried on another node only if it provably had no effect. An unanswered write is reported as having an
//! unknown outcome.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use quorate::kv::cache::{Lease, LeaseUpdate};
use quorate::kv::wire::{self, Envelope, EnvelopeSibling, ProblemDocument};
use quorate::kv::{
    BucketChange, BucketDefaults, ChangeOptions, ChangePage, Confirmation, ContextToken, Counted, Error, ErrorCode,
    FloorToken, IndexKv, Kv, Outcome, ReadAnswer, ReadOptions, TransactionAnswer, TransactionRequest, WatchKv,
    WriteRequest,
};
use quorate::kv::{KeyPage, ListOptions, SiblingView, Value, WriteAnswer, WriteOptions};
use quorate::platform::env::{BoxFuture, Env};
use quorate::protocol::quorum::Level;
use quorate::protocol::types::{Bucket, ObjectId};
use turmoil::net::TcpStream;

use super::coverage::Coverage;
use crate::sim_io::{Socket, World};

/// Client API port.
pub(super) const PORT: u16 = 7400;
/// Connection timeout.
const CONNECT: Duration = Duration::from_secs(1);
/// Extra time to wait for a response after the request's timeout.
const GRACE: Duration = Duration::from_millis(250);
/// Maximum attempts per request.
const ATTEMPTS: u32 = 3;
/// Fraction of writes that carry an Idempotency-Key. The next constant is the fraction that use `return=body`.
const KEYED: f64 = 0.5;
const SENT_BACK: f64 = 0.1;

type Sender = SendRequest<Full<Bytes>>;

/// Reason that a request got no response.
enum Failure {
    /// The node did not receive the request.
    Unseen(String),
    /// The node may have received the request.
    Lost(String),
}

struct Answer {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl Answer {
    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    fn floor(&self) -> FloorToken {
        FloorToken(self.header(wire::FLOOR).unwrap_or_default().to_owned())
    }

    fn envelope(&self) -> Result<(Envelope, Vec<SiblingView>), Error> {
        let mut envelope: Envelope = serde_json::from_slice(&self.body).map_err(invalid_response)?;
        let siblings = std::mem::take(&mut envelope.siblings);
        let views = siblings.into_iter().map(EnvelopeSibling::view).collect::<Option<_>>();
        Ok((envelope, views.ok_or_else(|| invalid_response("malformed sibling"))?))
    }
}

/// Fails the run, because a malformed response is a server bug.
fn invalid_response(what: impl std::fmt::Display) -> Error {
    panic!("invalid HTTP response: {what}")
}

/// One host's connections, by node.
pub(super) struct Http {
    env: Env,
    world: Arc<World>,
    coverage: Arc<Coverage>,
    nodes: usize,
    kept: Mutex<BTreeMap<usize, Vec<Sender>>>,
}

impl Http {
    pub(super) fn new(env: Env, world: Arc<World>, coverage: Arc<Coverage>, nodes: usize) -> Arc<Self> {
        Arc::new(Self { env, world, coverage, nodes, kept: Mutex::default() })
    }

    /// Returns a client that tries this node first.
    pub(super) fn at(self: &Arc<Self>, node: usize) -> Arc<dyn Kv> {
        Arc::new(Client { http: Arc::clone(self), node })
    }

    async fn connect(&self, node: usize) -> io::Result<Sender> {
        let stream = TcpStream::connect((format!("n{node}"), PORT)).await?;
        let socket = Socket::new(stream, Arc::clone(&self.world), false)?;
        let (sender, connection) = handshake(TokioIo::new(socket)).await.map_err(io::Error::other)?;
        // Connection errors are reported to the pending request.
        self.env.tasks.spawn(async move { drop(connection.await) });
        self.coverage.count("HTTP connections");
        Ok(sender)
    }

    async fn connection(&self, node: usize) -> Result<Sender, Failure> {
        let kept = || self.kept.lock().unwrap().entry(node).or_default().pop();
        while let Some(sender) = kept() {
            if sender.is_ready() {
                self.coverage.count("HTTP connections reused");
                return Ok(sender);
            }
        }
        match self.env.timeout(CONNECT, self.connect(node)).await {
            Ok(Ok(sender)) => Ok(sender),
            Ok(Err(error)) => Err(Failure::Unseen(format!("n{node}: {error}"))),
            Err(_) => Err(Failure::Unseen(format!("n{node}: no connection in time"))),
        }
    }

    /// Sends the request once, to one node.
    async fn attempt(&self, node: usize, request: Request<Full<Bytes>>, time: Duration) -> Result<Answer, Failure> {
        let mut sender = self.connection(node).await?;
        let sent = async {
            let response = sender.try_send_request(request).await.map_err(|mut failed| {
                let unseen = failed.take_message().is_some();
                let text = format!("n{node}: {}", failed.error());
                if unseen { Failure::Unseen(text) } else { Failure::Lost(text) }
            })?;
            let (parts, body) = response.into_parts();
            let body = body.collect().await.map_err(|error| Failure::Lost(format!("n{node}: {error}")))?;
            Ok(Answer { status: parts.status, headers: parts.headers, body: body.to_bytes() })
        };
        let answer = match self.env.timeout(time + GRACE, sent).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(Failure::Lost(reason))) => {
                self.coverage.count("HTTP connections lost during a request");
                return Err(Failure::Lost(reason));
            }
            Ok(Err(unseen)) => return Err(unseen),
            Err(_) => {
                self.coverage.count("HTTP timeouts");
                return Err(Failure::Lost(format!("n{node}: no answer in time")));
            }
        };
        if sender.ready().await.is_ok() {
            self.kept.lock().unwrap().entry(node).or_default().push(sender);
        }
        Ok(answer)
    }

    /// Sends a request. Reads, and writes known to have had no effect, may be retried on another node.
    async fn execute(&self, node: usize, template: &RequestTemplate, time: Duration) -> Result<Answer, Error> {
        let mut attempts = 0;
        loop {
            let at = (node + attempts as usize) % self.nodes;
            attempts += 1;
            let error = match self.attempt(at, template.request(at, time), time).await {
                Ok(answer) if answer.status.is_success() => return Ok(answer),
                Ok(answer) => self.parse_error(&answer),
                Err(Failure::Unseen(reason)) => {
                    self.coverage.count("HTTP connection failures");
                    Error::refused(ErrorCode::Unreachable, reason)
                }
                Err(Failure::Lost(reason)) => Error::new(ErrorCode::Unreachable, Outcome::Unknown, reason),
            };
            let safe = template.method == Method::GET || error.outcome == Outcome::NotApplied;
            if !safe || attempts == ATTEMPTS || self.env.entropy.chance(0.5) {
                return Err(error);
            }
            self.coverage.count("HTTP failovers");
        }
    }

    fn parse_error(&self, answer: &Answer) -> Error {
        let problem: ProblemDocument = serde_json::from_slice(&answer.body)
            .unwrap_or_else(|error| panic!("{} without a problem document: {error}: {:?}", answer.status, answer.body));
        assert_eq!(problem.status, answer.status.as_u16());
        self.coverage.count(match answer.status.as_u16() {
            504 => "answered 504",
            503 | 507 => "answered 503",
            _ => "answered 4xx",
        });
        assert!(answer.status != StatusCode::INTERNAL_SERVER_ERROR, "{problem:?}");
        problem.error()
    }
}

/// A request that can be sent more than once.
struct RequestTemplate {
    method: Method,
    path: String,
    headers: Vec<(&'static str, Vec<u8>)>,
    body: Bytes,
}

impl RequestTemplate {
    fn request(&self, node: usize, time: Duration) -> Request<Full<Bytes>> {
        let uri = format!("{}&timeout={}ms", self.path, time.as_millis());
        let mut request = Request::builder().method(self.method.clone()).uri(uri).header("host", format!("n{node}"));
        for (name, value) in &self.headers {
            request = request.header(*name, value.as_slice());
        }
        request.body(Full::new(self.body.clone())).expect("the URI and headers are valid")
    }
}

/// A cluster client with a preferred node.
struct Client {
    http: Arc<Http>,
    node: usize,
}

impl Client {
    /// Picks a random equivalent spelling of a consistency level.
    fn level_name(&self, level: Level) -> String {
        let names: &[Level] = match level {
            Level::Count(1) => &[Level::One, Level::LocalOne],
            Level::Count(2) => &[Level::Two, Level::Quorum, Level::LocalQuorum, Level::EachQuorum],
            Level::Count(3) => &[Level::Three, Level::All],
            _ => &[],
        };
        let at = self.http.env.entropy.below(names.len() as u64 + 1) as usize;
        names.get(at).copied().unwrap_or(level).to_string()
    }

    fn template(&self, method: Method, id: &ObjectId, level: (&str, Level)) -> RequestTemplate {
        let key = std::str::from_utf8(id.key.as_bytes()).expect("workload keys are UTF-8");
        let path = format!("/v1/kv/{}/{key}?{}={}", id.bucket, level.0, self.level_name(level.1));
        let accept = ("accept", wire::ENVELOPE_TYPE.as_bytes().to_vec());
        RequestTemplate { method, path, headers: vec![accept], body: Bytes::new() }
    }

    async fn write(&self, id: ObjectId, value: Option<Value>, options: WriteOptions) -> Result<WriteAnswer, Error> {
        let entropy = &self.http.env.entropy;
        let method = if value.is_some() { Method::PUT } else { Method::DELETE };
        let mut template = self.template(method, &id, ("w", options.w));
        template.body = value.map(|value| value.bytes).unwrap_or_default();
        if let Some(context) = &options.context {
            template.headers.push((wire::CONTEXT, context.0.clone().into_bytes()));
        }
        let drawn = || entropy.chance(KEYED).then(|| format!("{:032x}", entropy.u128()).into());
        if let Some(key) = options.idempotency_key.or_else(drawn) {
            template.headers.push((wire::IDEMPOTENCY_KEY, key.to_vec()));
        }
        let sent_back = options.return_body || entropy.chance(SENT_BACK);
        if sent_back {
            template.path.push_str("&return=body");
        }
        let answer = self.http.execute(self.node, &template, options.timeout).await?;
        let siblings = if sent_back { Some(answer.envelope()?.1) } else { None };
        let replayed = answer.headers.contains_key(wire::REPLAYED);
        if replayed {
            self.http.coverage.count("idempotent replays");
        }
        Ok(WriteAnswer {
            expires_at: None,
            context: answer.header(wire::CONTEXT).map(|token| ContextToken(token.to_owned())),
            floor: answer.floor(),
            etag: answer.header("etag").and_then(wire::parse_etag).ok_or_else(|| invalid_response("no etag"))?,
            sibling_count: answer.header(wire::SIBLINGS).and_then(|count| count.parse().ok()).unwrap_or(1),
            siblings,
            replayed,
            superseded: false,
            counted: Counted::default(),
            explain: None,
        })
    }
}

impl Kv for Client {
    fn get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        Box::pin(async move {
            let template = self.template(Method::GET, &id, ("r", options.r));
            let answer = self.http.execute(self.node, &template, options.timeout).await?;
            let (envelope, siblings) = answer.envelope()?;
            Ok(ReadAnswer {
                siblings,
                context: envelope.context.ok_or_else(|| invalid_response("an envelope without a context"))?,
                floor: answer.floor(),
                etag: None,
                counted: envelope.read.unwrap_or_default(),
                cache: None,
                explain: None,
            })
        })
    }

    fn submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        Box::pin(self.write(request.id, request.value, request.options))
    }

    fn list(&self, _: Bucket, _: ListOptions) -> BoxFuture<'_, Result<KeyPage, Error>> {
        unused()
    }

    fn transact(&self, _: TransactionRequest) -> BoxFuture<'_, Result<TransactionAnswer, Error>> {
        unused()
    }

    fn changes(&self, _: Bucket, _: ChangeOptions) -> BoxFuture<'_, Result<ChangePage, Error>> {
        unused()
    }

    fn bucket_defaults(&self, _: Bucket, _: Duration) -> BoxFuture<'_, Result<BucketDefaults, Error>> {
        unused()
    }

    fn change_bucket(&self, _: Bucket, _: BucketChange) -> BoxFuture<'_, Result<Confirmation, Error>> {
        unused()
    }

    fn update_lease(&self, _: ObjectId, _: Lease, _: LeaseUpdate) -> BoxFuture<'static, Result<(), Error>> {
        unused()
    }

    fn as_watch(&self) -> Option<&dyn WatchKv> {
        None
    }

    fn as_indexes(&self) -> Option<&dyn IndexKv> {
        None
    }
}

fn unused<T>() -> BoxFuture<'static, Result<T, Error>> {
    Box::pin(async { Err(Error::refused(ErrorCode::NotYet, "the workload only gets, puts and deletes")) })
}
