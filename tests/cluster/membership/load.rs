//! Continuous client load that checks consistency while the cluster changes.
//!
//! Each client repeats four quorum operations, rotating over the nodes: a blind PUT of a unique key, an increment of
//! one of its own counters, a read of any acknowledged key, and a read of any counter. The expected value is recorded
//! *before* each read, so an older result is a stale read (I-OVERLAP). Anything missing at the end is a lost write
//! (I-ACK).
//!
//! Connection failures, 503 and 504 are counted and retried on the next node, with the same Idempotency-Key. Any other
//! error fails the test. Without retries, every error does.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quorate::client::Client;
use quorate::kv::{Error, ErrorCode, Kv, ReadAnswer, ReadOptions, WriteOptions};
use quorate::protocol::quorum::Level;
use tokio::task::JoinHandle;

use crate::support::data::{for_each_concurrent, id, read, value};
use crate::support::server::{Server, pause};

/// Number of concurrent clients.
const CLIENTS: usize = 4;
/// Counters per client, enough to span many partitions.
const COUNTERS: usize = 16;
/// Pause between a client's rounds, which leaves CPU for the nodes.
const ROUND_PAUSE: Duration = Duration::from_millis(10);
/// Timeout of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a request that is not retried, which a busy machine does not reach.
const ONLY_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum attempts per request, which last at least 30 seconds in total.
const ATTEMPTS: u64 = 600;

/// A handle to the running clients.
pub(crate) struct Load {
    shared: Arc<Shared>,
    tasks: Vec<JoinHandle<()>>,
    last_report: (u64, BTreeMap<&'static str, u64>),
    since: std::time::Instant,
}

/// State shared by all clients.
struct Shared {
    may_retry: bool,
    nodes: Mutex<Vec<Client>>,
    turn: AtomicUsize,
    keys: Mutex<Vec<String>>,
    /// Highest acknowledged value of each counter.
    counters: Vec<AtomicU64>,
    requests: AtomicU64,
    retries: Mutex<BTreeMap<&'static str, u64>>,
    /// Stale reads and non-retryable errors.
    violations: Mutex<Vec<String>>,
    ending: AtomicBool,
}

/// The writes that the cluster acknowledged.
pub(crate) struct Acknowledged {
    keys: Vec<String>,
    counters: Vec<u64>,
}

impl Load {
    /// Starts the clients against the given nodes.
    pub(crate) fn start<'a>(nodes: impl IntoIterator<Item = &'a Server>) -> Self {
        Self::spawn(nodes, true)
    }

    /// Starts clients for which any failed request fails the test. The nodes must stay up.
    pub(crate) fn start_without_retries<'a>(nodes: impl IntoIterator<Item = &'a Server>) -> Self {
        Self::spawn(nodes, false)
    }

    fn spawn<'a>(nodes: impl IntoIterator<Item = &'a Server>, may_retry: bool) -> Self {
        let shared = Shared {
            may_retry,
            nodes: Mutex::default(),
            turn: AtomicUsize::default(),
            keys: Mutex::default(),
            counters: (0..CLIENTS * COUNTERS).map(|_| AtomicU64::default()).collect(),
            requests: AtomicU64::default(),
            retries: Mutex::default(),
            violations: Mutex::default(),
            ending: AtomicBool::default(),
        };
        let mut load = Self {
            shared: Arc::new(shared),
            tasks: Vec::new(),
            last_report: Default::default(),
            since: std::time::Instant::now(),
        };
        load.set_nodes(nodes);
        load.tasks = (0..CLIENTS).map(|client| tokio::spawn(Arc::clone(&load.shared).run(client))).collect();
        load
    }

    /// Replaces the nodes that the clients use. Some may be down.
    pub(crate) fn set_nodes<'a>(&self, nodes: impl IntoIterator<Item = &'a Server>) {
        *self.shared.nodes.lock().unwrap() = nodes.into_iter().map(Server::client).collect();
    }

    /// Waits until 200 more requests have succeeded.
    pub(crate) async fn wait_for_progress(&self) {
        let wanted = self.shared.requests.load(Ordering::Relaxed) + 200;
        for _ in 0..2400 {
            if self.shared.requests.load(Ordering::Relaxed) >= wanted {
                return;
            }
            pause(Duration::from_millis(50)).await;
        }
        panic!("reads and writes came to a halt: {:?} {:?}", self.shared.retries, self.shared.violations);
    }

    /// Prints statistics since the last report, and panics on any stale read or unexpected error.
    pub(crate) fn report(&mut self, step: &str) {
        let violations = self.shared.violations.lock().unwrap().clone();
        assert!(
            violations.is_empty(),
            "{step}: {} wrong, such as {:?}",
            violations.len(),
            &violations[..violations.len().min(5)]
        );
        let requests = self.shared.requests.load(Ordering::Relaxed);
        let retries = self.shared.retries.lock().unwrap().clone();
        let since = |code: &&str| retries[code] - self.last_report.1.get(code).unwrap_or(&0);
        let tried: Vec<String> =
            retries.keys().filter(|code| since(code) > 0).map(|code| format!("{code} {}", since(code))).collect();
        let tried = if tried.is_empty() { "none".to_owned() } else { tried.join(", ") };
        let (count, took) = (requests - self.last_report.0, self.since.elapsed());
        println!("{step}: {count} requests in {took:.1?}, 0 stale, 0 errors; tried again: {tried}");
        (self.last_report, self.since) = ((requests, retries), std::time::Instant::now());
    }

    /// Stops the clients after their current round.
    pub(crate) async fn end(mut self) -> Acknowledged {
        self.shared.ending.store(true, Ordering::Relaxed);
        for task in std::mem::take(&mut self.tasks) {
            task.await.unwrap();
        }
        self.report("at the end");
        let keys = std::mem::take(&mut *self.shared.keys.lock().unwrap());
        Acknowledged {
            keys,
            counters: self.shared.counters.iter().map(|count| count.load(Ordering::Relaxed)).collect(),
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Shared {
    async fn run(self: Arc<Self>, client: usize) {
        // A fixed pseudo-random sequence makes runs comparable.
        let mut state = client as u64 + 1;
        let mut any = |below: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) as usize % below
        };
        for round in 0_u64.. {
            if self.ending.load(Ordering::Relaxed) {
                return;
            }
            let key = format!("live/{client}/{round}");
            if self.put(&key, key.clone(), WriteOptions::default()).await {
                self.keys.lock().unwrap().push(key);
            }
            self.count(client * COUNTERS + any(COUNTERS)).await;
            let known = {
                let keys = self.keys.lock().unwrap();
                (!keys.is_empty()).then(|| keys[any(keys.len())].clone())
            };
            if let Some(key) = known
                && let Some(found) = self.get(&key).await
                && !texts(&found).contains(&key)
            {
                self.record_violation(format!("stale: {key} was acknowledged and is not found: {found:?}"));
            }
            self.read_counter(any(self.counters.len())).await;
            pause(ROUND_PAUSE).await;
        }
    }

    /// Reads a counter, records a violation if it is stale, and returns its value with the response.
    async fn read_counter(&self, counter: usize) -> Option<(u64, ReadAnswer)> {
        let floor = self.counters[counter].load(Ordering::SeqCst);
        let found = self.get(&name(counter)).await?;
        let shown = greatest(&found);
        if shown < floor {
            self.record_violation(format!(
                "stale: counter {counter} was acknowledged at {floor}, and reads {shown}: {found:?}"
            ));
        }
        Some((shown, found))
    }

    /// Increments a counter. Each counter has a single writer.
    async fn count(&self, counter: usize) {
        let Some((shown, found)) = self.read_counter(counter).await else { return };
        let options = WriteOptions { context: Some(found.context), ..WriteOptions::default() };
        if self.put(&name(counter), (shown + 1).to_string(), options).await {
            self.counters[counter].fetch_max(shown + 1, Ordering::SeqCst);
        }
    }

    async fn get(&self, key: &str) -> Option<ReadAnswer> {
        let options = ReadOptions { timeout: self.timeout(), ..ReadOptions::default() };
        self.until_answered(key, |node| {
            let options = options.clone();
            async move { node.get(id(key), options).await }
        })
        .await
    }

    /// Writes a value and returns whether it was acknowledged.
    async fn put(&self, key: &str, text: String, options: WriteOptions) -> bool {
        // The idempotency key is unique per write and constant across retries.
        let once = Bytes::from(format!("{key}={text}"));
        let options = WriteOptions { timeout: self.timeout(), idempotency_key: Some(once), ..options };
        let attempt = |node: Client| {
            let (options, text) = (options.clone(), text.clone());
            async move { node.put(id(key), text.into(), options).await }
        };
        self.until_answered(key, attempt).await.is_some()
    }

    async fn until_answered<T, F>(&self, key: &str, attempt: impl Fn(Client) -> F) -> Option<T>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut last = None;
        for _ in 0..ATTEMPTS {
            let node = {
                let nodes = self.nodes.lock().unwrap();
                nodes[self.turn.fetch_add(1, Ordering::Relaxed) % nodes.len()].clone()
            };
            match attempt(node).await {
                Ok(answer) => {
                    self.requests.fetch_add(1, Ordering::Relaxed);
                    return Some(answer);
                }
                Err(error) if self.may_retry && is_retryable(error.code) => {
                    *self.retries.lock().unwrap().entry(error.code.as_str()).or_default() += 1;
                    last = Some(error);
                }
                Err(error) => {
                    self.record_violation(format!("{key}: {error:?}"));
                    return None;
                }
            }
            pause(Duration::from_millis(50)).await;
        }
        self.record_violation(format!("{key}: no node answered, {ATTEMPTS} times: {last:?}"));
        None
    }

    fn timeout(&self) -> Duration {
        if self.may_retry { ATTEMPT_TIMEOUT } else { ONLY_ATTEMPT_TIMEOUT }
    }

    fn record_violation(&self, what: String) {
        self.violations.lock().unwrap().push(what);
    }
}

/// Returns true for connection failures, 503, 504, and retries that overlap their first attempt.
fn is_retryable(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::Unreachable
            | ErrorCode::QuorumUnavailable
            | ErrorCode::Overloaded
            | ErrorCode::NotServing
            | ErrorCode::ReplicasFailed
            | ErrorCode::ClockDrift
            | ErrorCode::ReadTimeout
            | ErrorCode::WriteTimeout
            | ErrorCode::IdempotencyInFlight
    )
}

fn name(counter: usize) -> String {
    format!("counter/{counter}")
}

fn texts(found: &ReadAnswer) -> Vec<String> {
    let values = found.siblings.iter().filter_map(|sibling| sibling.value.as_ref());
    values.map(|value| String::from_utf8_lossy(&value.bytes).into_owned()).collect()
}

/// Returns the highest sibling. Retrying a write with an unknown outcome may have created several.
fn greatest(found: &ReadAnswer) -> u64 {
    texts(found).iter().map(|text| text.parse().unwrap()).max().unwrap_or(0)
}

impl Acknowledged {
    /// Returns the number of objects written.
    pub(crate) fn objects(&self) -> usize {
        self.keys.len() + self.counters.iter().filter(|count| **count > 0).count()
    }

    /// Asserts that all acknowledged writes and `records` are readable at quorum through each node.
    pub(crate) async fn assert_readable(&self, records: &[(String, String)], nodes: &[&Server]) {
        assert!(
            self.keys.len() > 100 && self.counters.iter().sum::<u64>() > 100,
            "too few writes for a meaningful check"
        );
        let lost = Mutex::new(Vec::new());
        for node in nodes {
            let (client, lost) = (&node.client(), &lost);
            for_each_concurrent(records, |(key, wanted)| async move {
                if value(client, key, Level::Quorum).await.as_ref() != Some(wanted) {
                    lost.lock().unwrap().push(key.clone());
                }
            })
            .await;
            for_each_concurrent(&self.keys, |key| async move {
                let found = client.get(id(key), read(Level::Quorum)).await.unwrap();
                if !texts(&found).contains(key) {
                    lost.lock().unwrap().push(key.clone());
                }
            })
            .await;
            for (counter, wanted) in self.counters.iter().enumerate() {
                let found = client.get(id(&name(counter)), read(Level::Quorum)).await.unwrap();
                if greatest(&found) < *wanted {
                    lost.lock().unwrap().push(name(counter));
                }
            }
        }
        let lost = lost.into_inner().unwrap();
        assert!(lost.is_empty(), "{} lost, such as {:?}", lost.len(), &lost[..lost.len().min(5)]);
        println!(
            "{} acknowledged keys, {} counts and {} records are found through each of {} nodes",
            self.keys.len(),
            self.counters.iter().sum::<u64>(),
            records.len(),
            nodes.len()
        );
    }
}
