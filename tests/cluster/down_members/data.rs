//! Keys in chosen partitions, and checks of their requests, repair and GC.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate::client::Client;
use quorate::kv::admin::WorkerCommand;
use quorate::kv::{Kv, ReadOptions, WriteOptions};
use quorate::protocol::quorum::Level;
use quorate::protocol::ring::Grid;
use serde_json::Value;

use super::cluster::{owned_by, require};
use crate::membership::cluster::{Cluster, quorate};
use crate::support::data::{for_each_concurrent, id, value, write};
use crate::support::server::Server;

/// Timeout of the requests that detect a recovery. A long one would delay the detection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) type Records = Vec<(String, String)>;

/// Returns 8 MiB of records, which take a throttled joiner minutes to copy.
pub(crate) fn ballast() -> Records {
    (0..512).map(|number| (format!("ballast/{number}"), format!("{number:016384}"))).collect()
}

/// Asserts that a node reads every record at this level.
pub(crate) async fn assert_stored(server: &Server, records: &[(String, String)], r: Level) {
    let client = &server.client();
    for_each_concurrent(records, |(key, wanted)| async move {
        assert!(value(client, key, r).await.as_ref() == Some(wanted), "{key} is missing or wrong");
    })
    .await;
}

/// One key in each partition. Its value is the key.
pub(crate) struct Keys(pub(super) BTreeMap<u32, String>);

impl Keys {
    pub(crate) async fn new(cluster: &Cluster, prefix: &str) -> Self {
        let partitions = cluster.ring().await.q;
        let grid = Grid::new(partitions).unwrap();
        let mut keys = BTreeMap::new();
        for key in (0..).map(|number| format!("{prefix}/{number}")) {
            keys.entry(grid.partition(id(&key).token()).0).or_insert(key);
            if keys.len() == partitions as usize {
                break;
            }
        }
        Self(keys)
    }

    /// Returns the keys in these partitions, of which there must be some.
    pub(super) fn only(&self, partitions: &BTreeSet<u32>) -> Self {
        assert!(!partitions.is_empty(), "the layout has no partition that suits the test");
        Self(partitions.iter().map(|partition| (*partition, self.0[partition].clone())).collect())
    }

    pub(crate) fn records(&self) -> Records {
        self.0.values().map(|key| (key.clone(), key.clone())).collect()
    }

    pub(crate) async fn put(&self, server: &Server, w: Level) {
        let client = &server.client();
        for_each_concurrent(self.0.values(), |key| async move {
            client.put(id(key), key.clone().into(), write(w)).await.unwrap();
        })
        .await;
    }

    pub(super) async fn delete(&self, server: &Server, w: Level) {
        let client = &server.client();
        for_each_concurrent(self.0.values(), |key| async move {
            client.delete(id(key), write(w)).await.unwrap();
        })
        .await;
    }

    /// Checks that every owner's copy of every key is a `value`, `deleted` or `missing`. This repairs nothing.
    pub(super) async fn are_all(&self, cluster: &Cluster, state: &str) -> Result<(), String> {
        for key in self.0.values() {
            let copies = copies(cluster, key).await;
            require(copies.values().all(|copy| copy == state), format!("{key} has the copies {copies:?}"))?;
        }
        Ok(())
    }

    /// Waits until GC has removed these deleted keys from all their owners.
    pub(super) async fn wait_until_collected(&self, cluster: &Cluster) {
        let what = format!("the tombstones of {} partitions are collected", self.0.len());
        cluster.eventually(&what, async || self.are_all(cluster, "missing").await).await;
    }
}

/// Returns the state of each owner's copy of a key.
pub(super) async fn copies(cluster: &Cluster, key: &str) -> BTreeMap<String, String> {
    let http = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    let url = format!("http://{}/v1/replicas/{}/{key}?timeout=20s", cluster.first().client_address(), id(key).bucket);
    let response = http.get(url).send().await.unwrap().error_for_status().unwrap();
    let view: Value = serde_json::from_slice(&response.bytes().await.unwrap()).unwrap();
    let text = |field: &Value| field.as_str().unwrap().to_owned();
    view["replicas"].as_array().unwrap().iter().map(|copy| (text(&copy["node"]), text(&copy["state"]))).collect()
}

/// Writes that one member missed, and that only anti-entropy can bring it.
pub(super) struct MissedWrites {
    member: &'static str,
    pub(super) keys: Keys,
}

impl MissedWrites {
    /// The settings that the cluster needs.
    pub(super) const NO_HINTS: &[(&str, &str)] = &[("node.hints.max_bytes", "0B")];

    /// Writes to each of a member's partitions while it is stopped, and leaves anti-entropy paused.
    pub(super) async fn create(cluster: &mut Cluster, member: &'static str) -> Self {
        let keys = Keys::new(cluster, "missed").await.only(&owned_by(&cluster.ring().await, member));
        control_anti_entropy(cluster, WorkerCommand::Pause).await;
        assert!(cluster.node(member).terminate().success());
        cluster.wait_until_down(member).await;
        keys.put(cluster.first(), Level::Quorum).await;
        cluster.node(member).start();
        cluster.get(member).wait_until_up(cluster.nodes.len()).await;
        control_anti_entropy(cluster, WorkerCommand::Pause).await;
        cluster.get(member).wait_until_ready().await;
        for server in cluster.servers() {
            server.wait_for_gossip().await;
        }
        Self { member, keys }
    }

    /// Runs `quorate repair` on those of `partitions` that the member owns, until it has their writes.
    pub(super) async fn repair(&self, cluster: &Cluster, partitions: &BTreeSet<u32>) {
        let keys = self.keys.only(&(partitions & &self.keys.0.keys().copied().collect()));
        for key in keys.0.values() {
            assert_eq!(copies(cluster, key).await[self.member], "missing", "{key} needs no repair");
        }
        control_anti_entropy(cluster, WorkerCommand::Resume).await;
        let what = format!("{} partitions are repaired", keys.0.len());
        cluster
            .eventually(&what, async || {
                for partition in keys.0.keys() {
                    quorate(
                        cluster.first(),
                        &["repair", "--node", self.member, "--partition", &partition.to_string()],
                    )?;
                }
                keys.are_all(cluster, "value").await
            })
            .await;
    }
}

pub(super) async fn control_anti_entropy(cluster: &Cluster, command: WorkerCommand) {
    for server in cluster.running() {
        server.client().control_worker("anti-entropy", command).await.unwrap();
    }
}

/// Quorum requests to every partition through every running node.
#[derive(Default)]
pub(crate) struct Probe {
    rounds: usize,
    pub(crate) acknowledged: Records,
}

impl Probe {
    /// Writes and reads a new key per partition and node.
    async fn round(&mut self, cluster: &Cluster, timeout: Duration) -> Result<(), String> {
        self.rounds += 1;
        let mut requests = Vec::new();
        for (name, server) in cluster.nodes.iter().filter(|(_, server)| server.is_running()) {
            let keys = Keys::new(cluster, &format!("probe/{}/{name}", self.rounds)).await;
            let client = server.client();
            requests.extend(keys.0.into_values().map(|key| (client.clone(), key)));
        }
        let acknowledged = &RefCell::new(&mut self.acknowledged);
        let failures = &RefCell::new(Vec::new());
        let attempt = async |(client, key): &(Client, String)| {
            client.put(id(key), key.clone().into(), WriteOptions { timeout, ..WriteOptions::default() }).await?;
            acknowledged.borrow_mut().push((key.clone(), key.clone()));
            client.get(id(key), ReadOptions { timeout, ..ReadOptions::default() }).await
        };
        for_each_concurrent(&requests, |request| async move {
            match attempt(request).await {
                Ok(found) => assert!(!found.siblings.is_empty(), "{} was acknowledged and is not found", request.1),
                Err(error) => failures.borrow_mut().push(format!("{}: {error}", request.1)),
            }
        })
        .await;
        let failures = failures.take();
        require(
            failures.is_empty(),
            format!("{} of {} failed, such as {:?}", failures.len(), requests.len(), failures.first()),
        )
    }

    pub(crate) async fn assert_available(&mut self, cluster: &Cluster) {
        if let Err(failures) = self.round(cluster, Duration::from_secs(20)).await {
            cluster.fail(failures).await;
        }
    }

    pub(crate) async fn wait_until_available(&mut self, cluster: &Cluster) {
        cluster.eventually("all quorum requests succeed", async || self.round(cluster, PROBE_TIMEOUT).await).await;
    }
}
