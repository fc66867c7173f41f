//! Records client histories under kills, pauses, stutters, slow and hung flushes and a join, and
//! under joins beside a dead node, for `scripts/test linearizable` to check with Porcupine.
//!
//! The same workload runs on a linearizable bucket and on an ordinary one. The ordinary bucket has no conditions or
//! increments, so its clients do what an application would: they read at quorum, decide, and write at quorum.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quorate::client::Client;
use quorate::kv::{Condition, Error, ErrorCode, Kv, Outcome, ReadOptions, Version, WriteOptions, WriteRequest};
use quorate::protocol::types::ObjectId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::Serialize;

use super::{BUCKET, POLL_INTERVAL, create_bucket, id, number, start_cluster, sum, wait_for_layout, wait_until};
use crate::support::cpu;
use crate::support::faults::Fault;
use crate::support::server::{Server, pause};

const ORDINARY_BUCKET: &str = "ordinary";
const CLIENTS: usize = 8;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Longer than a request and than the failure detector's limit.
const FAULT_LENGTH: Duration = Duration::from_secs(5);
/// The faults that follow the kills, in turn. A run has seven, and its seed selects the first.
const FAULTS: [Fault; 4] = [Fault::Stutter, Fault::Pause, Fault::HungFlushes, Fault::SlowFlushes];
/// Few keys at a time, because the checker's work grows exponentially with the number of unknown outcomes on one key.
const CHANGING_KEYS: Keys = Keys { count: 2, calls: 300 };
/// Enough keys that several move in each layout change, with calls before, during and after it.
const LASTING_KEYS: Keys = Keys { count: 24, calls: usize::MAX };
/// Number of calls between two faults.
const CALLS_PER_PHASE: usize = 400;

/// Clients share `count` keys, and move on to others after `calls` calls.
#[derive(Clone, Copy)]
struct Keys {
    count: usize,
    calls: usize,
}

/// A request. Values and amounts are random, so a value identifies its version.
#[derive(Clone, Copy, Serialize)]
#[serde(tag = "op", rename_all = "snake_case")]
enum Request {
    Read,
    Put {
        value: i64,
    },
    /// `expected` is `None` for an absent key.
    CompareAndSet {
        expected: Option<i64>,
        value: i64,
    },
    Delete,
    Increment {
        value: i64,
    },
}

#[derive(Default, Serialize)]
struct Response {
    /// The result of a read or increment.
    value: Option<i64>,
    rejected: bool,
    #[serde(serialize_with = "version_as_text")]
    version: Option<Version>,
}

#[allow(clippy::ref_option, reason = "serde requires this signature")]
fn version_as_text<S: serde::Serializer>(version: &Option<Version>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&version.map(|version| version.to_string()).unwrap_or_default())
}

/// One line of a history, as `tests/porcupine/main.go` reads it. Times are in nanoseconds.
#[derive(Serialize)]
struct Call {
    client: usize,
    key: String,
    request: Request,
    start: u128,
    end: u128,
    /// `None` if the outcome is unknown.
    response: Option<Response>,
}

struct Workload {
    bucket: &'static str,
    keys: Keys,
    began: Instant,
    calls: RefCell<Vec<Call>>,
    is_stopping: Cell<bool>,
}

impl Workload {
    fn new(bucket: &'static str, keys: Keys) -> Self {
        Self { bucket, keys, began: Instant::now(), calls: RefCell::default(), is_stopping: Cell::new(false) }
    }

    async fn run_client(&self, client: usize, nodes: &[Client], seed: u64) {
        let mut random = StdRng::seed_from_u64(seed * 100 + client as u64);
        // The key, value and version that this client last saw in each slot.
        let mut seen: Vec<Option<(String, i64, Option<Version>)>> = vec![None; self.keys.count];
        while !self.is_stopping.get() {
            let slot = random.random_range(0..self.keys.count);
            let value = random.random_range(1..1 << 48);
            let key = format!("k{}-{slot}", self.calls.borrow().len() / self.keys.calls);
            let known = seen[slot].clone().filter(|(read_key, _, _)| *read_key == key);
            let request = match random.random_range(0..10) {
                0..4 => Request::Read,
                4 => Request::Put { value },
                5 => Request::Delete,
                6..8 => Request::CompareAndSet { expected: known.as_ref().map(|(_, value, _)| *value), value },
                _ => Request::Increment { value },
            };
            let (node, start) = (&nodes[random.random_range(0..nodes.len())], self.began.elapsed().as_nanos());
            let result = match self.bucket {
                BUCKET => send(node, id(BUCKET, &key), request, known.and_then(|(_, _, version)| version)).await,
                bucket => emulate(node, id(bucket, &key), request).await,
            };
            let end = self.began.elapsed().as_nanos();
            if let (Request::Read | Request::Increment { .. }, Ok(response)) = (request, &result) {
                seen[slot] = response.value.map(|value| (key.clone(), value, response.version));
            }
            // A write that was reported as not applied is left out, so the checker rejects any trace of it.
            let has_no_effect =
                |error: &Error| error.outcome == Outcome::NotApplied || matches!(request, Request::Read);
            if result.as_ref().is_err_and(has_no_effect) {
                pause(POLL_INTERVAL).await;
            } else {
                self.calls.borrow_mut().push(Call { client, key, request, start, end, response: result.ok() });
            }
        }
    }

    async fn wait_for_progress(&self) {
        let wanted = self.calls.borrow().len() + CALLS_PER_PHASE;
        wait_until("the clients make progress", async || self.calls.borrow().len() >= wanted).await;
    }

    /// Writes the history to a file in the directory `QUORATE_HISTORIES`.
    fn save(&self, name: &str) {
        let output = PathBuf::from(std::env::var_os("QUORATE_HISTORIES").expect("a directory for the histories"));
        let lines: Vec<String> = self.calls.borrow().iter().map(|call| serde_json::to_string(call).unwrap()).collect();
        std::fs::write(output.join(name), lines.join("\n")).unwrap();
    }
}

/// Sends a request as it is. `version` belongs to the value that a compare-and-set expects.
async fn send(node: &Client, id: ObjectId, request: Request, version: Option<Version>) -> Result<Response, Error> {
    let write = match request {
        Request::Read => {
            let read = node.get(id, ReadOptions { timeout: REQUEST_TIMEOUT, ..ReadOptions::default() }).await?;
            return Ok(Response {
                value: number(&read),
                rejected: false,
                version: read.etag.map(|etag| etag.version()),
            });
        }
        Request::Put { value } => WriteRequest::put(id, value.to_string()),
        Request::CompareAndSet { value, .. } => WriteRequest::put(id, value.to_string())
            .with_condition(version.map_or(Condition::Absent, Condition::Version)),
        Request::Delete => WriteRequest::delete(id),
        Request::Increment { value } => WriteRequest::increment(id, value),
    };
    match node.submit(write.with_options(WriteOptions { timeout: REQUEST_TIMEOUT, ..WriteOptions::default() })).await {
        Ok(written) => {
            let value = matches!(request, Request::Increment { .. }).then(|| sum(&written));
            Ok(Response { value, rejected: false, version: Some(written.etag.version()) })
        }
        Err(error) if error.code == ErrorCode::PreconditionFailed => {
            Ok(Response { value: None, rejected: true, version: error.current_version() })
        }
        Err(error) => Err(error),
    }
}

/// Performs a request with plain reads and writes. An ordinary bucket has no versions, so only values are recorded.
async fn emulate(node: &Client, id: ObjectId, request: Request) -> Result<Response, Error> {
    let plain = async |request| send(node, id.clone(), request, None).await.map(|response| response.value);
    let current = async || plain(Request::Read).await.map_err(|error| Error::refused(error.code, error.detail));
    let value = match request {
        Request::CompareAndSet { expected, .. } if current().await? != expected => {
            return Ok(Response { rejected: true, ..Response::default() });
        }
        Request::CompareAndSet { value, .. } => plain(Request::Put { value }).await?,
        Request::Increment { value } => {
            let value = current().await?.unwrap_or(0) + value;
            plain(Request::Put { value }).await.map(|_| Some(value))?
        }
        _ => plain(request).await?,
    };
    Ok(Response { value, ..Response::default() })
}

/// Kills and restarts each node in turn, and then gives it the next of `faults`.
async fn disrupt_each(servers: &mut [Server], workload: &Workload, faults: &mut impl Iterator<Item = Fault>) {
    let members = servers.len();
    for server in servers {
        server.kill();
        workload.wait_for_progress().await;
        server.start();
        server.wait_until_up(members).await;
        workload.wait_for_progress().await;
        let fault = faults.next().unwrap().inject(server.pid()).unwrap();
        pause(FAULT_LENGTH).await;
        drop(fault);
        server.wait_until_up(members).await;
        workload.wait_for_progress().await;
    }
}

fn seed() -> u64 {
    std::env::var("QUORATE_SEED").map_or(1, |seed| seed.parse().unwrap())
}

#[tokio::test]
#[ignore = "run by scripts/test linearizable"]
async fn record_histories() {
    let _cpu = cpu::exclusive().await;
    let seed = seed();
    let root = tempfile::tempdir().unwrap();
    let mut servers = start_cluster(root.path(), &[]).await;
    create_bucket(&servers, ORDINARY_BUCKET, "lww").await;
    let mut joiner = Server::fresh(root.path(), "n4", &servers[0].seeds);
    joiner.set("cluster.partitions", "32");
    let nodes: Vec<Client> = servers.iter().chain([&joiner]).map(Server::client).collect();

    let workloads = [Workload::new(BUCKET, CHANGING_KEYS), Workload::new(ORDINARY_BUCKET, CHANGING_KEYS)];
    let mut faults = FAULTS.into_iter().cycle().skip(seed as usize % FAULTS.len());
    let disrupt = async {
        workloads[0].wait_for_progress().await;
        disrupt_each(&mut servers, &workloads[0], &mut faults).await;
        let before = nodes[0].layout().await.unwrap().reads_in;
        joiner.start();
        servers.push(joiner);
        wait_for_layout(&servers, before + 1).await;
        disrupt_each(&mut servers, &workloads[0], &mut faults).await;
        workloads.iter().for_each(|workload| workload.is_stopping.set(true));
    };
    let clients = workloads.iter().flat_map(|workload| (0..CLIENTS).map(move |client| (workload, client)));
    tokio::join!(join_all(clients.map(|(workload, client)| workload.run_client(client, &nodes, seed))), disrupt);

    for (workload, name) in workloads.iter().zip(["linearizable.jsonl", "ordinary.jsonl"]) {
        let calls = workload.calls.borrow();
        assert!(calls.iter().any(|call| call.response.is_none()), "the faults must cause unknown outcomes");
        workload.save(name);
    }
}

/// One of three nodes dies, two join in turn, and the dead one returns to layouts that it has never seen.
#[tokio::test]
#[ignore = "run by scripts/test linearizable"]
async fn record_joins_beside_a_dead_node() {
    let _cpu = cpu::exclusive().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = start_cluster(root.path(), &[]).await;
    for server in &servers {
        server.wait_for_gossip().await;
    }
    let mut dead = servers.pop().unwrap();
    let joiners = ["n4", "n5"].map(|name| Server::fresh(root.path(), name, &dead.seeds));
    let nodes: Vec<Client> = servers.iter().chain([&dead]).chain(&joiners).map(Server::client).collect();

    let workload = Workload::new(BUCKET, LASTING_KEYS);
    let disrupt = async {
        workload.wait_for_progress().await;
        dead.kill();
        workload.wait_for_progress().await;
        for mut joiner in joiners {
            let before = nodes[0].layout().await.unwrap().reads_in;
            joiner.set("cluster.partitions", "32");
            joiner.start();
            joiner.wait_until_ready().await;
            servers.push(joiner);
            wait_for_layout(&servers, before + 1).await;
            workload.wait_for_progress().await;
        }
        // The cluster rebalances when the node returns.
        let before = nodes[0].layout().await.unwrap().reads_in;
        dead.start();
        servers.push(dead);
        wait_for_layout(&servers, before + 1).await;
        workload.wait_for_progress().await;
        workload.is_stopping.set(true);
    };
    tokio::join!(join_all((0..CLIENTS).map(|client| workload.run_client(client, &nodes, seed()))), disrupt);
    workload.save("joins.jsonl");
}
