//! Steps and waits for a cluster in which not every member is up.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::Path;
use std::time::{Duration, Instant};

use quorate::kv::admin::RingView;
use serde_json::Value;

use crate::membership::cluster::{Cluster, quorate};
use crate::support::server::{Server, pause};

/// Limit of every wait, which a busy machine does not reach.
const LIMIT: Duration = Duration::from_secs(120);
const SETTINGS: [(&str, &str); 3] =
    [("cluster.partitions", "32"), ("cluster.idempotency.window", "1s"), ("node.collect.linger", "1s")];

impl Cluster {
    /// Starts a node in each of `zones`, and waits until they know each other's releases. Only then can a change pass
    /// over one that is down.
    pub(crate) async fn in_zones(zones: &str) -> Self {
        Self::in_zones_with(zones, &[]).await
    }

    pub(super) async fn in_zones_with(zones: &str, settings: &[(&'static str, &'static str)]) -> Self {
        let mut cluster = Self::new(zones.len(), &[&SETTINGS, settings].concat());
        for ((_, server), zone) in cluster.nodes.iter_mut().zip(zones.chars()) {
            server.set("node.zone", &zone.to_string());
        }
        cluster.start().await;
        for server in cluster.servers() {
            server.wait_for_gossip().await;
        }
        cluster
    }

    pub(crate) fn get(&self, name: &str) -> &Server {
        &self.nodes.iter().find(|(found, _)| *found == name).unwrap().1
    }

    /// Returns n1, which takes the admin commands and is never down.
    pub(crate) fn first(&self) -> &Server {
        self.get("n1")
    }

    pub(crate) async fn ring(&self) -> RingView {
        self.first().client().ring().await.unwrap()
    }

    /// Polls `attempt` until it succeeds, and prints how long that took.
    pub(crate) async fn eventually<T>(&self, what: &str, mut attempt: impl AsyncFnMut() -> Result<T, String>) -> T {
        let began = Instant::now();
        loop {
            match attempt().await {
                Ok(result) => {
                    println!("{what} after {:.1?}", began.elapsed());
                    return result;
                }
                Err(last) if began.elapsed() > LIMIT => {
                    self.fail(format!("timed out waiting until {what}: {last}")).await
                }
                Err(_) => pause(Duration::from_millis(100)).await,
            }
        }
    }

    /// Prints every node's log and view of the layouts, and panics.
    pub(crate) async fn fail(&self, why: impl Display) -> ! {
        for (name, server) in &self.nodes {
            println!("-- {name}\n{}", server.log());
            if server.is_running() {
                println!("{:?}\n{:?}", server.client().layout().await, server.client().status().await);
            }
        }
        panic!("{why}");
    }

    /// Kills a member, and waits until the others have noticed.
    pub(crate) async fn kill(&mut self, name: &str) {
        self.node(name).kill();
        self.wait_until_down(name).await;
    }

    pub(crate) async fn wait_until_down(&self, name: &str) {
        for server in self.running() {
            let what = format!("{name} is down");
            server
                .wait_for(&what, |status| status.members.iter().all(|it| it.name != name || it.state == "down"))
                .await;
        }
    }

    /// Adds a node that joins automatically, without starting it.
    pub(crate) fn joiner(&mut self, name: &'static str, zone: &str) -> &mut Server {
        let server = self.fresh(name);
        server.set("node.zone", zone);
        server
    }

    /// Adds a node that waits for a plan, without starting it.
    pub(crate) fn candidate(&mut self, name: &'static str, zone: &str) -> &mut Server {
        let server = self.joiner(name, zone);
        server.set("node.membership.auto_join", "false");
        server
    }

    /// Plans and commits a change, without waiting for it. Retries, since a candidate may not be known yet or an
    /// automatic change may intervene.
    pub(crate) async fn commit(&self, plan: &str) {
        let words: Vec<&str> = ["layout", "plan"].into_iter().chain(plan.split(' ')).collect();
        self.eventually(&format!("{plan} is committed"), async || {
            let planned = quorate(self.first(), &words)?;
            let version = planned["version"].to_string();
            quorate(self.first(), &["layout", "commit", planned["id"].as_str().unwrap(), "--version", &version])
        })
        .await;
    }

    /// Waits until the running nodes among `owners` have one complete layout, in which exactly these own partitions.
    pub(crate) async fn wait_for_owners(&self, owners: &[&str]) {
        let wanted: BTreeSet<&str> = owners.iter().copied().collect();
        self.eventually(&format!("{} own the data", owners.join(" ")), async || {
            let mut versions = BTreeSet::new();
            for name in owners.iter().filter(|name| self.get(name).is_running()) {
                let client = self.get(name).client();
                let ring = client.ring().await.map_err(|error| format!("{name}: {error}"))?;
                let view = client.layout().await.map_err(|error| format!("{name}: {error}"))?;
                let found: BTreeSet<&str> =
                    ring.partitions.iter().flat_map(|it| &it.owners).map(String::as_str).collect();
                require(found == wanted, format!("{name} has the owners {found:?}"))?;
                require(view.complete && ring.live.len() == 1, format!("{name} has {view:?}"))?;
                versions.insert(ring.version);
            }
            require(versions.len() == 1, format!("the nodes have the layouts {versions:?}"))
        })
        .await;
    }

    /// Waits until a joiner has copied some of its data, and all running nodes write to it.
    pub(crate) async fn wait_until_copying(&self, name: &str) {
        self.eventually(&format!("{name} is copying"), async || {
            require(metric(self.get(name), "transfer_objects_total").await? > 0, "it has copied nothing")?;
            for server in self.running() {
                let ring = server.client().ring().await.map_err(|error| error.to_string())?;
                require(!owned_by(&ring, name).is_empty(), "a node does not know of the join")?;
            }
            Ok(())
        })
        .await;
        self.assert_copying(name).await;
    }

    pub(super) async fn assert_copying(&self, name: &str) {
        let view = self.first().client().layout().await.unwrap();
        let left = metric(self.get(name), "transfer_partitions_left").await.unwrap();
        if view.complete || left == 0 || owned_by(&self.ring().await, name).is_empty() {
            self.fail(format!("the join of {name} is not in progress")).await;
        }
    }

    /// Waits until a new member has copied all its data, even if the change is incomplete.
    pub(super) async fn wait_until_copied(&self, name: &str) {
        self.eventually(&format!("{name} has copied its data"), async || {
            require(metric(self.get(name), "transfer_objects_total").await? > 0, "it has copied nothing")?;
            let left = metric(self.get(name), "transfer_partitions_left").await?;
            require(left == 0, format!("{left} partitions are left"))
        })
        .await;
    }

    /// Starts a member that was down, and waits until it is ready in a complete layout with these owners.
    pub(super) async fn bring_back(&mut self, name: &str, owners: &[&str]) {
        self.node(name).start();
        self.wait_for_owners(owners).await;
        self.get(name).wait_until_ready().await;
        self.assert_no_resync(name).await;
    }

    /// Asserts that a member has neither taken its absence for a rollback nor resynced a partition.
    pub(super) async fn assert_no_resync(&self, name: &str) {
        let server = self.get(name);
        for symptom in ["rollback_proofs_total", "unsynced_partitions"] {
            if metric(server, symptom).await != Ok(0) {
                self.fail(format!("{name} has {symptom} above 0")).await;
            }
        }
        for symptom in ["rollback", "rolled back", "finished recovering"] {
            if server.log().contains(symptom) {
                self.fail(format!("{name} logged {symptom:?}")).await;
            }
        }
    }

    /// Runs `quorate backup VERB` on a directory.
    pub(super) async fn backup(&self, verb: &str, directory: &Path) -> Value {
        let url = format!("file://{}", directory.display());
        let endpoint = self.first().client_address();
        let words = ["backup", verb, &url, "--name", "test", "--endpoint", &endpoint, "--timeout", "20s"];
        match quorate(self.first(), &words) {
            Ok(report) => report,
            Err(message) => self.fail(format!("backup {verb}: {message}")).await,
        }
    }
}

/// Limits a node's transfers from its next start on. They begin with a burst of 1 MiB, so a slow join needs ballast.
pub(crate) fn throttle(server: &mut Server) -> &mut Server {
    server.set_transfer_rate("4KiB");
    server
}

pub(super) fn require(condition: bool, otherwise: impl Into<String>) -> Result<(), String> {
    if condition { Ok(()) } else { Err(otherwise.into()) }
}

/// Returns the value of `quorate_NAME`.
pub(super) async fn metric(server: &Server, name: &str) -> Result<u64, String> {
    let text = server.client().metrics().await.map_err(|error| error.to_string())?;
    let prefix = format!("quorate_{name} ");
    let value = text.lines().find_map(|line| line.strip_prefix(&prefix));
    Ok(value.ok_or(format!("there is no metric {name}"))?.parse().unwrap())
}

/// Returns a member's partitions in the newest layout.
pub(super) fn owned_by(ring: &RingView, name: &str) -> BTreeSet<u32> {
    ring.partitions.iter().filter(|it| it.owners.iter().any(|owner| owner == name)).map(|it| it.id).collect()
}
