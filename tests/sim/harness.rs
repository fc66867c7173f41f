//! Helpers that the simulations share: running a seed, starting and crashing nodes, and writing and reading keys.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate::kv::{ContextToken, Error, ReadAnswer, ReadOptions, WriteAnswer, WriteOptions};
use quorate::node::Config;
use quorate::platform::env::Bug;
use quorate::platform::transport::CallError;
use quorate::platform::transport::messages::RequestBody;
use quorate::protocol::quorum::Level;
use quorate::protocol::types::{Bucket, Key, ObjectId};
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::net::CrashKind;
use quorate::sim::time::{self, SimTime};
use quorate::transactions::TransactionRequest;

use crate::intercept::intercepting;

pub(crate) const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn sim<T, F: Future<Output = T>>(seed: u64, body: impl FnOnce(SimTime) -> F) -> T {
    time::run(seed, body).unwrap()
}

/// Returns an empty transaction whose timeout is short enough for faults to end it halfway.
pub(crate) fn short_transaction(bucket: Bucket) -> TransactionRequest {
    let mut request = TransactionRequest::new(bucket);
    request.timeout = SECOND;
    request
}

pub(crate) fn id(key: &str) -> ObjectId {
    ObjectId::new(Bucket::new("sloppy").unwrap(), Key::new(key.to_owned()).unwrap())
}

/// Starts a cluster with per-machine configuration and waits until it is healthy.
pub(crate) async fn start_cluster(
    time: SimTime,
    setup: Setup,
    configure: impl Fn(usize, &mut Config) + Copy + Send + 'static,
) -> Cluster {
    start_machines(Cluster::new(time, setup), configure).await
}

pub(crate) async fn start_machines(
    cluster: Cluster,
    configure: impl Fn(usize, &mut Config) + Copy + Send + 'static,
) -> Cluster {
    (0..cluster.len()).for_each(|machine| cluster.configure(machine, move |config| configure(machine, config)));
    cluster.start_all().await;
    assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
    cluster
}

pub(crate) fn machine(name: &str) -> usize {
    name.trim_start_matches('n').parse().unwrap()
}

/// Returns the machine indexes of a key's owners and fallbacks, in preference order.
pub(crate) fn owners_and_fallbacks(cluster: &Cluster, key: &str) -> (Vec<usize>, Vec<usize>) {
    let node = (0..cluster.len()).find_map(|machine| cluster.node(machine)).unwrap();
    let owners = node.owners(&id(key)).unwrap();
    let names_of =
        |views: &[quorate::kv::admin::OwnerView]| views.iter().map(|view| machine(&view.node)).collect::<Vec<_>>();
    (names_of(&owners.owners), names_of(&owners.fallbacks))
}

/// Kills the machines and waits until all other nodes mark them down.
pub(crate) async fn kill_and_wait(cluster: &Cluster, machines: &[usize]) {
    machines.iter().for_each(|machine| cluster.crash(*machine, CrashKind::Killed));
    let is_informed = |machine: usize| {
        let Some(node) = cluster.node(machine) else { return true };
        let down = node.status().attention.iter().filter(|warning| warning.code == "member_down").count();
        down >= (0..cluster.len()).filter(|other| cluster.node(*other).is_none()).count()
    };
    assert!(cluster.until(20 * SECOND, || (0..cluster.len()).all(is_informed)).await);
}

pub(crate) async fn put(
    cluster: &Cluster,
    machine: usize,
    key: &str,
    value: &str,
    w: Level,
    context: Option<ContextToken>,
) -> Result<WriteAnswer, Error> {
    let options = WriteOptions { w, sloppy: w != Level::Any, context, explain: true, ..WriteOptions::default() };
    cluster.kv(machine).unwrap().put(id(key), value.to_owned().into(), options).await
}

pub(crate) async fn read(
    cluster: &Cluster,
    machine: usize,
    key: &str,
    r: Level,
    sloppy: bool,
) -> Result<ReadAnswer, Error> {
    let options = ReadOptions { r, sloppy, explain: true, ..ReadOptions::default() };
    cluster.kv(machine).unwrap().get(id(key), options).await
}

pub(crate) fn values(answer: &ReadAnswer) -> Vec<String> {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let live = answer.siblings.iter().filter_map(|view| view.value.as_ref());
    let mut values: Vec<String> = live.map(|value| text(&value.bytes)).collect();
    values.sort();
    values
}

/// Returns the number of quorum-counted hints on all running nodes.
pub(crate) fn quorum_hint_count(cluster: &Cluster) -> u64 {
    (0..cluster.len())
        .filter_map(|machine| cluster.node(machine))
        .map(|node| node.replica().hints().quorum_counted())
        .sum()
}

/// Returns whether every key has three identical copies and no hints remain.
pub(crate) fn settled(cluster: &Cluster) -> bool {
    let mut copies: BTreeMap<Vec<u8>, Vec<Vec<u8>>> = BTreeMap::new();
    for machine in 0..cluster.len() {
        let Some(node) = cluster.node(machine) else { return false };
        if node.replica().hints().total() != (0, 0) {
            return false;
        }
        for (key, record) in cluster.audit(machine).records {
            copies.entry(key.to_vec()).or_default().push(record.to_vec());
        }
    }
    copies.values().all(|records| records.len() == 3 && records.iter().all(|record| *record == records[0]))
}

/// Restarts all crashed nodes and waits until hints are delivered and replicas converge.
pub(crate) async fn restart_and_converge(cluster: &Cluster) {
    for machine in (0..cluster.len()).filter(|machine| cluster.node(*machine).is_none()).collect::<Vec<_>>() {
        cluster.start(machine).await.unwrap();
    }
    assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
    assert!(
        cluster.until(60 * SECOND, || settled(cluster)).await,
        "{} hints are still pending: {}",
        quorum_hint_count(cluster),
        cluster.tally()
    );
    assert_eq!(cluster.tally().clashes, 0, "one dot with two values");
}

/// Returns a flag, and wrappers that drop requests to store a hint while it is set.
pub(crate) fn hint_dropping(broken: Option<Bug>) -> (Arc<AtomicBool>, NodeWrappers) {
    let drop_hints = Arc::new(AtomicBool::new(false));
    let switch = Arc::clone(&drop_hints);
    let wraps = intercepting(broken, move |call| {
        if matches!(call.request.ask, Some(RequestBody::Keep(_))) && switch.load(Ordering::Relaxed) {
            return Box::pin(async { Err(CallError::Lost("dropped by the test".to_owned())) });
        }
        call.send()
    });
    (drop_hints, wraps)
}
