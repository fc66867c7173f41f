//! Many clients increment one key while a node fails. They retry under the same idempotency key until they get a result.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::client::Client;
use quorate::kv::{ErrorReason, Kv, WriteOptions, WriteRequest};

use super::{BUCKET, NAMES, POLL_INTERVAL, id, number, read_options, start_cluster, sum, wait_until, write_options};
use crate::support::cpu;
use crate::support::server::{Server, pause};

const CLIENTS: usize = 64;
/// Number of increments before the failure, and again after it.
const INCREMENTS: usize = 640;

#[derive(Default)]
struct Counter {
    results: RefCell<Vec<i64>>,
    retries: Cell<usize>,
    /// Number of requests whose retry came after the key had forgotten them. Each has counted once or not at all.
    forgotten: Cell<usize>,
    is_stopping: Cell<bool>,
    /// The clients' timeout, if they are to give up on a paused node soon.
    timeout: Option<Duration>,
}

impl Counter {
    /// Runs one client. It moves to the next node after an error.
    async fn increment(&self, client: usize, nodes: &[Client]) {
        let mut node = client % nodes.len();
        for request in (0..).take_while(|_| !self.is_stopping.get()) {
            let idempotency_key = Some(format!("{client}-{request}").into());
            let timeout = self.timeout.unwrap_or(write_options().timeout);
            let options = WriteOptions { idempotency_key, timeout, ..write_options() };
            let request = WriteRequest::increment(id(BUCKET, "counter"), 1).with_options(options);
            let mut attempts = 0;
            let written = loop {
                match nodes[node].submit(request.clone()).await {
                    Ok(written) => break Some(written),
                    Err(error) if error.reason() == Some(ErrorReason::RetryTooOld) => break None,
                    Err(error) => assert!(attempts < 3000, "{error:?}"),
                }
                (node, attempts) = ((node + 1) % nodes.len(), attempts + 1);
                pause(POLL_INTERVAL).await;
            };
            self.retries.set(self.retries.get() + attempts);
            self.forgotten.set(self.forgotten.get() + usize::from(written.is_none()));
            self.results.borrow_mut().extend(written.as_ref().map(sum));
        }
    }

    async fn wait_for_increments(&self) {
        let wanted = self.results.borrow().len() + INCREMENTS;
        wait_until("the clients make progress", async || self.results.borrow().len() >= wanted).await;
    }
}

async fn proposals(node: &Client) -> u64 {
    let metrics = node.metrics().await.unwrap();
    let sample = metrics.lines().find(|line| line.starts_with("quorate_linearizable_proposals_total")).unwrap();
    sample.rsplit(' ').next().unwrap().parse().unwrap()
}

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Kill,
    Pause,
}

/// Kills or pauses the owner with this position in the key's order of preference. The first owner is the proposer.
async fn count_during(fault: Fault, owner: usize) {
    let _cpu = cpu::exclusive().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = start_cluster(root.path(), &[]).await;
    let nodes: Vec<Client> = servers.iter().map(Server::client).collect();
    let owners = nodes[0].owners(&id(BUCKET, "counter")).await.unwrap().owners;
    let victim = NAMES.iter().position(|name| *name == owners[owner].node).unwrap();

    let counter = Counter { timeout: (fault == Fault::Pause).then_some(Duration::from_secs(1)), ..Counter::default() };
    let failure = async {
        counter.wait_for_increments().await;
        assert!(proposals(&nodes[victim]).await > 0 || owner > 0, "the first owner must be the proposer");
        if fault == Fault::Kill {
            servers[victim].kill();
        } else {
            // Requests wait in the node's sockets while their retries are applied and evicted.
            servers[victim].signal("STOP");
            wait_until("clients give up on the node", async || counter.retries.get() > 0).await;
            counter.wait_for_increments().await;
            servers[victim].signal("CONT");
        }
        counter.wait_for_increments().await;
        counter.is_stopping.set(true);
    };
    tokio::join!(join_all((0..CLIENTS).map(|client| counter.increment(client, &nodes))), failure);

    let mut results = counter.results.take();
    results.sort_unstable();
    let total = *results.last().unwrap();
    let requests = i64::try_from(results.len() + counter.forgotten.get()).unwrap();
    assert!(results[0] >= 1 && results.is_sorted_by(|a, b| a < b), "each result must occur once");
    assert!(total <= requests, "{requests} requests have counted to {total}");
    assert!(counter.retries.get() > 0, "the failure must interrupt some requests");
    if fault == Fault::Kill {
        servers[victim].start();
    }
    for (server, node) in servers.iter().zip(&nodes) {
        server.wait_until_up(3).await;
        assert_eq!(number(&node.get(id(BUCKET, "counter"), read_options()).await.unwrap()), Some(total));
    }
}

#[tokio::test]
async fn counter_is_exact_when_its_proposer_is_killed() {
    count_during(Fault::Kill, 0).await;
}

#[tokio::test]
async fn counter_is_exact_when_another_node_is_killed() {
    count_during(Fault::Kill, 1).await;
}

#[tokio::test]
async fn counter_is_exact_when_a_node_is_paused() {
    count_during(Fault::Pause, 0).await;
    count_during(Fault::Pause, 1).await;
}
