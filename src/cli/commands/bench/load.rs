//! The load generator. It uses hyper directly, because the typed client's overhead would dominate the measurement.
//!
//! Clients are divided among a few threads, each with its own runtime and connections, so a request never changes threads. In
//! open-loop mode a pacer releases requests on schedule, any free client takes the next one, and latency is
//! measured from the scheduled time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::{HeaderValue, Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::sync::Semaphore;

use super::pool::Pool;
use super::results::{BenchOutcome, BenchResults, Op};
use super::target::{Nodes, Target};
use crate::cli::lab::load::{RequestMix, due_at};
use crate::kv::Outcome;
use crate::kv::wire::{CONTEXT, ProblemDocument};
use crate::platform::env::Env;
use crate::protocol::types::Mono;
use crate::protocol::types::sync::Mutex;

/// Time after which a request and its connection are abandoned. Longer than any server-side timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(35);
/// Delay before reconnecting or retrying.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Shortest sleep of the pacer. Requests due within one tick are released together.
const TICK: Duration = Duration::from_micros(100);
const MAX_RESPONSE_BYTES: usize = 64 << 20;

type ContextsByKey = BTreeMap<u64, Vec<u8>>;

/// Parameters of the generated load.
#[derive(Clone, Debug)]
pub(super) struct BenchWorkload {
    pub(super) nodes: Nodes,
    /// URL prefix of the keys: `/v1/kv/BUCKET/bench/`.
    pub(super) path: String,
    /// Query strings for reads and for writes, such as `?r=one`.
    pub(super) queries: [String; 2],
    /// The latest context of each key, if writes need one to replace a value.
    pub(super) contexts: Option<Arc<Mutex<ContextsByKey>>>,
    pub(super) keys: u64,
    pub(super) mix: RequestMix,
    /// The type of the writes, and the value of a put.
    pub(super) write: Op,
    pub(super) value: Bytes,
    pub(super) clients: usize,
    pub(super) rate: Option<u32>,
}

/// State shared by the load threads: stop flag, request schedule and results.
pub(super) struct BenchRun {
    pub(super) env: Env,
    pub(super) stop: AtomicBool,
    /// One set of results per thread, to avoid lock contention.
    tallies: Vec<Mutex<BenchResults>>,
    /// One permit per request whose scheduled time has come.
    due: Semaphore,
    taken: AtomicU64,
    began: Mono,
}

impl BenchRun {
    pub(super) fn new(env: &Env, threads: usize) -> Self {
        Self {
            env: env.clone(),
            stop: AtomicBool::new(false),
            tallies: (0..threads).map(|_| Mutex::default()).collect(),
            due: Semaphore::new(0),
            taken: AtomicU64::new(0),
            began: env.clock.now(),
        }
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Stops the run, so that no new requests are sent.
    pub(super) fn end(&self) {
        self.stop.store(true, Ordering::Relaxed);
        self.due.close();
    }

    /// Returns and resets the results recorded since the last call.
    pub(super) fn take(&self) -> BenchResults {
        let mut all = BenchResults::default();
        for tally in &self.tallies {
            let mut tally = tally.lock();
            all.merge(&std::mem::take(&mut *tally));
        }
        all
    }

    /// Waits for the next request and returns the time its latency is measured from, or `None` once the run has
    /// stopped.
    async fn next(&self, rate: Option<u32>) -> Option<Mono> {
        let Some(rate) = rate else { return (!self.is_stopped()).then(|| self.env.clock.now()) };
        self.due.acquire().await.ok()?.forget();
        let nth = self.taken.fetch_add(1, Ordering::Relaxed);
        Some(self.began + due_at(nth, rate.into()))
    }

    /// Releases requests on schedule until the run stops.
    fn pace(&self, rate: u32) {
        let mut released = 0;
        while !self.is_stopped() {
            let passed = self.env.clock.now().since(self.began);
            let due = u64::try_from(passed.as_nanos() * u128::from(rate) / 1_000_000_000).unwrap_or(u64::MAX) + 1;
            self.due.add_permits(usize::try_from(due - released).unwrap_or(0).min(Semaphore::MAX_PERMITS >> 1));
            released = due;
            std::thread::sleep(due_at(due, rate.into()).saturating_sub(passed).clamp(TICK, RETRY_DELAY));
        }
    }
}

/// Spawns the load threads, which run until stopped. The caller must join them.
pub(super) fn start(
    plan: &Arc<BenchWorkload>,
    run: &Arc<BenchRun>,
) -> std::io::Result<Vec<std::thread::JoinHandle<()>>> {
    let threads = run.tallies.len();
    let mut running = Vec::new();
    for thread in 0..threads {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let plan = Arc::clone(plan);
        let run = Arc::clone(run);
        running.push(std::thread::Builder::new().name(format!("load-{thread}")).spawn(move || {
            let clients = (thread..plan.clients).step_by(threads);
            let pool = Pool::new(&run.env);
            runtime.block_on(join_all(clients.map(|client| run_client(&plan, &run, &pool, thread, client))));
        })?);
    }
    if let Some(rate) = plan.rate {
        let run = Arc::clone(run);
        running.push(std::thread::Builder::new().name("pacer".into()).spawn(move || run.pace(rate))?);
    }
    Ok(running)
}

/// Sends one client's requests sequentially until the run stops.
async fn run_client(plan: &BenchWorkload, run: &BenchRun, pool: &Pool, thread: usize, client: usize) {
    let mut rng = StdRng::seed_from_u64(run.env.entropy.u64());
    while let Some(from) = run.next(plan.rate).await {
        let op = if plan.mix.draw_is_read(&mut rng) { Op::Get } else { plan.write };
        let key = plan.mix.draw_key(&mut rng);
        let mut exchange = Exchange::new(plan.nodes.route(client, key), pool, &run.env);
        let end = exchange.execute(plan, op, key).await;
        let time = run.env.clock.now().since(from);
        run.tallies[thread].lock().record(op, end, time);
        if exchange.is_disconnected {
            run.env.clock.sleep(RETRY_DELAY).await;
        }
    }
}

/// Writes every key once, so that reads find a value. Returns the worst outcome.
pub(super) async fn preload_keys(plan: &BenchWorkload, env: &Env) -> BenchOutcome {
    let clients = plan.clients.min(64);
    let pool = &Pool::new(env);
    let one = |client: usize| async move {
        let mut worst = BenchOutcome::Ok;
        for key in (client as u64..plan.keys).step_by(clients) {
            let mut end = Exchange::new(plan.nodes.route(client, key), pool, env).execute(plan, plan.write, key).await;
            for attempt in 1..=20 {
                if end == BenchOutcome::Ok {
                    break;
                }
                env.clock.sleep(RETRY_DELAY).await;
                // Try the next node, in case this one is down.
                end = Exchange::new(plan.nodes.endpoint(client + attempt), pool, env)
                    .execute(plan, plan.write, key)
                    .await;
            }
            worst = worst.max(end);
            if worst != BenchOutcome::Ok {
                break;
            }
        }
        worst
    };
    join_all((0..clients).map(one)).await.into_iter().max().unwrap_or(BenchOutcome::Ok)
}

/// The requests of one operation, which all go to one node.
struct Exchange<'a> {
    node: Target,
    pool: &'a Pool,
    env: &'a Env,
    /// Whether the latest request got no response.
    is_disconnected: bool,
    /// The context in the latest response.
    context: Option<HeaderValue>,
}

impl<'a> Exchange<'a> {
    const fn new(node: Target, pool: &'a Pool, env: &'a Env) -> Self {
        Self { node, pool, env, is_disconnected: false, context: None }
    }

    async fn execute(&mut self, plan: &BenchWorkload, op: Op, key: u64) -> BenchOutcome {
        let Some(contexts) = &plan.contexts else { return self.request(plan, op, key, None).await };
        let contexts = || contexts.lock();
        let known = if op == Op::Put { contexts().get(&key).cloned() } else { None };
        let outcome = self.request(plan, op, key, known).await;
        // A write that leaves siblings returns no context. Read one, so that the next write resolves them.
        if op == Op::Put && self.context.is_none() && !self.is_disconnected {
            self.request(plan, Op::Get, key, None).await;
        }
        contexts().extend(self.context.take().map(|context| (key, context.as_bytes().to_vec())));
        outcome
    }

    async fn request(&mut self, plan: &BenchWorkload, op: Op, key: u64, context: Option<Vec<u8>>) -> BenchOutcome {
        self.context = None;
        let (method, query, body) = match op {
            Op::Get => (Method::GET, &plan.queries[0], Bytes::new()),
            Op::Put => (Method::PUT, &plan.queries[1], plan.value.clone()),
            Op::Increment => (Method::PATCH, &plan.queries[1], Bytes::from_static(br#"{"increment":1}"#)),
        };
        let mut request =
            Request::builder().method(method).uri(format!("{}{}{key}{query}", self.node.prefix, plan.path));
        if let Some(context) = context {
            request = request.header(CONTEXT, context);
        }
        if let Some(token) = &self.node.authorization {
            request = request.header(header::AUTHORIZATION, token);
        }
        let Ok(request) = request.header(header::HOST, &*self.node.address).body(Full::new(body)) else {
            return BenchOutcome::NotApplied;
        };
        let env = self.env;
        let outcome = env.timeout(REQUEST_TIMEOUT, self.send(request)).await.ok().flatten();
        self.is_disconnected = outcome.is_none();
        outcome.unwrap_or(BenchOutcome::Unknown)
    }

    /// Sends a request. Returns `None` if the connection is no longer usable.
    async fn send(&mut self, request: Request<Full<Bytes>>) -> Option<BenchOutcome> {
        let mut sender = self.pool.take(&self.node).await?;
        sender.ready().await.ok()?;
        let answer = sender.send_request(request).await.ok()?;
        let status = answer.status();
        self.context = answer.headers().get(CONTEXT).cloned();
        let body = Limited::new(answer.into_body(), MAX_RESPONSE_BYTES).collect().await.ok()?.to_bytes();
        self.pool.put_back(&self.node, sender);
        Some(classify_response(status, &body))
    }
}

fn classify_response(status: StatusCode, body: &[u8]) -> BenchOutcome {
    match status {
        StatusCode::NOT_FOUND => BenchOutcome::NotFound,
        StatusCode::CONFLICT => BenchOutcome::Siblings,
        _ if status.is_success() => BenchOutcome::Ok,
        _ => match serde_json::from_slice::<ProblemDocument>(body).map(|problem| problem.outcome) {
            Ok(Outcome::NotApplied) => BenchOutcome::NotApplied,
            _ => BenchOutcome::Unknown,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_rejected_from_unknown_outcomes() {
        assert_eq!(classify_response(StatusCode::NO_CONTENT, b""), BenchOutcome::Ok);
        assert_eq!(classify_response(StatusCode::NOT_FOUND, b""), BenchOutcome::NotFound);
        assert_eq!(classify_response(StatusCode::GATEWAY_TIMEOUT, b"not JSON"), BenchOutcome::Unknown);
        let problem =
            r#"{"type":"t","title":"t","status":503,"code":"overloaded","detail":"d","outcome":"not_applied"}"#;
        assert_eq!(classify_response(StatusCode::SERVICE_UNAVAILABLE, problem.as_bytes()), BenchOutcome::NotApplied);
    }
}
