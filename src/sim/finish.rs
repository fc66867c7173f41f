//! Final phase of a run: heals all faults, restarts every node, waits for a healthy cluster, reads every object at R =
//! all through every node, and compares the replicas' data and gossip views.
//!
//! Some machines may be non-members: a wiped node that has not been readmitted, or a node on a copied directory. R =
//! all then means an object's remaining owners, each of which must store every acknowledged write. Non-members must not
//! have been admitted by the end.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::Unbounded;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::check::{Violation, converge};
use super::cluster::Cluster;
use super::layouts::settled;
use super::net::CrashKind;
use super::workload::Runner;
use crate::dynamo::cluster::{GossipSnapshot, JoinState};
use crate::dynamo::replica::name_of;
use crate::kv::{ReadOptions, WriteOptions};
use crate::platform::env::{Clock, Entropy};
use crate::platform::storage::Keyspace;
use crate::protocol::causality::decode_head;
use crate::protocol::quorum::Level;
use crate::protocol::types::{ObjectId, Stamp, Wall, whole_micros};

/// Time allowed for each recovery step after the heal.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

fn cluster_violation(rule: &'static str, description: &str, detail: String) -> Violation {
    Violation { rule, about: description.to_owned(), op: None, detail }
}

/// Runs the final phase for a cluster in which every machine is a member.
pub async fn finish(cluster: &Cluster, runner: &Runner, entropy: &Entropy) -> Vec<Violation> {
    finish_without(cluster, runner, entropy, &BTreeSet::new()).await
}

/// Runs the final phase, excluding the machines in `out`, whose directories were wiped or are copies.
pub async fn finish_without(
    cluster: &Cluster,
    runner: &Runner,
    entropy: &Entropy,
    out: &BTreeSet<usize>,
) -> Vec<Violation> {
    heal(cluster, entropy).await;
    finish_healed(cluster, runner, out).await
}

/// Runs the final phase after layout churn. Waits for a stable layout and checks its members.
pub async fn finish_settled(cluster: &Cluster, runner: &Runner, entropy: &Entropy) -> Vec<Violation> {
    heal(cluster, entropy).await;
    match settled(cluster, 3 * RECOVERY_TIMEOUT).await {
        Ok(out) => finish_healed(cluster, runner, &out).await,
        Err(reason) => {
            vec![cluster_violation("wedged", "cluster", format!("{:?} after the heal: {reason}", 3 * RECOVERY_TIMEOUT))]
        }
    }
}

async fn finish_healed(cluster: &Cluster, runner: &Runner, out: &BTreeSet<usize>) -> Vec<Violation> {
    let end = FinalChecks { cluster, runner, out };
    if !end.wait_until_healthy().await {
        let detail =
            format!("{RECOVERY_TIMEOUT:?} after the heal: {:?}; workers: {:?}", end.health_problems(), end.failures());
        return vec![cluster_violation("not-well", "cluster", detail)];
    }
    // Wait for heartbeats to propagate each node's state.
    cluster.time().sleep(Duration::from_secs(1)).await;
    // All hints must be delivered.
    if !cluster.until(RECOVERY_TIMEOUT, || end.hints().is_empty()).await {
        return vec![cluster_violation(
            "hints-left",
            "cluster",
            format!("hints remain {RECOVERY_TIMEOUT:?} after the cluster became healthy: {:?}", end.hints()),
        )];
    }
    let mut violations = end.check_idempotency().await;
    // Read everything, so that latent corruption is detected and repaired.
    for _ in 0..5 {
        let unread = end.read_all().await;
        end.wait_until_healthy().await;
        if unread == 0 {
            break;
        }
    }
    violations.extend(end.check_tombstones_collected().await);
    let nodes: Vec<u32> = end.members().filter_map(|machine| u32::try_from(machine).ok()).collect();
    runner.last_reads(u32::MAX, &nodes, |key| end.remaining_owners(&runner.id(key))).await;
    // Responses do not wait for the slowest owner, so let it catch up.
    cluster.time().sleep(Duration::from_secs(10)).await;
    violations.extend(end.check_convergence().await);
    violations.extend(end.check_gossip_views().await);
    violations.extend(end.check_non_members());
    violations
}

async fn heal(cluster: &Cluster, entropy: &Entropy) {
    cluster.disable_rare_paths();
    cluster.net().heal();
    for machine in 0..cluster.len() {
        cluster.resume(machine);
        cluster.clock(machine).correct();
    }
    cluster.time().sleep(Duration::from_secs(3)).await;
    for machine in 0..cluster.len() {
        cluster.disk(machine, |disk| disk.heal());
        // Stop or crash at random. A failed stop leaves no clean-shutdown marker, just like a crash.
        if entropy.chance(0.5) {
            drop(cluster.stop(machine).await);
        } else {
            cluster.crash(machine, CrashKind::Killed);
        }
        cluster.start(machine).await.unwrap_or_else(|error| panic!("node {machine} failed to start: {error}"));
    }
}

struct FinalChecks<'a> {
    cluster: &'a Cluster,
    runner: &'a Runner,
    out: &'a BTreeSet<usize>,
}

impl FinalChecks<'_> {
    fn members(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.cluster.len()).filter(|machine| !self.out.contains(machine))
    }

    fn health_problems(&self) -> Vec<String> {
        self.cluster.health_problems_excluding(self.out)
    }

    /// Returns the last error of each background worker on each member.
    fn failures(&self) -> Vec<String> {
        let for_machine = |machine| {
            let workers = self.cluster.node(machine).map(|node| node.workers_view().workers).unwrap_or_default();
            let failed = workers.into_iter().filter_map(|worker| Some((worker.name, worker.error?)));
            failed.map(|(name, reason)| format!("n{machine} {name}: {reason}")).collect::<Vec<_>>()
        };
        self.members().flat_map(for_machine).collect()
    }

    async fn wait_until_healthy(&self) -> bool {
        self.cluster.until(RECOVERY_TIMEOUT, || self.health_problems().is_empty()).await
    }

    /// Lists hints that should be gone, because their target is up or no longer a member.
    fn hints(&self) -> Vec<String> {
        let stores = |machine| Some(self.cluster.node(machine)?.replica().identity().store());
        let up: BTreeSet<_> = self.members().filter_map(stores).collect();
        let mut waits = Vec::new();
        for machine in self.members() {
            let Some(node) = self.cluster.node(machine) else { continue };
            let Some(newest) = node.layouts().newest() else { continue };
            for (target, waiting) in node.replica().hints().targets() {
                if up.contains(&target) || !newest.has_store(target) {
                    waits.push(format!("n{machine} for {target}: {waiting:?}"));
                }
            }
        }
        waits
    }

    /// Checks that GC, if enabled, eventually removes all tombstones except those dated in the future by a wrong clock.
    async fn check_tombstones_collected(&self) -> Option<Violation> {
        let linger = self.cluster.setup().linger?;
        let left = |machine: usize| {
            let records = self.cluster.audit(machine).records;
            let deleted = |record: &Bytes| {
                let head = decode_head(record);
                head.is_ok_and(|head| {
                    let written = head.context.greatest_stamp().map_or(Wall(0), Stamp::wall);
                    let eligible = written + 2 * linger <= Clock::wall(&*self.cluster.clock(machine));
                    eligible && head.siblings.iter().all(|sibling| sibling.is_tombstone)
                })
            };
            let unfinished = self.cluster.node(machine).map_or(0, |node| node.replica().gc().unfinished_rounds().len());
            records.values().filter(|record| deleted(record)).count() + unfinished
        };
        if self.cluster.until(3 * RECOVERY_TIMEOUT, || self.members().all(|machine| left(machine) == 0)).await {
            return None;
        }
        let describe = |machine| {
            let view = self.cluster.node(machine).map(|node| node.tombstones_view());
            format!("n{machine} has {} tombstones or unfinished rounds: {view:?}", left(machine))
        };
        let detail: Vec<String> = self.members().map(describe).collect();
        Some(cluster_violation(
            "uncollected",
            "cluster",
            format!("GC incomplete {:?} after the cluster became healthy: {detail:?}", 3 * RECOVERY_TIMEOUT),
        ))
    }

    /// Returns the number of an object's owners that are not excluded.
    fn remaining_owners(&self, id: &ObjectId) -> u8 {
        let node = self.members().find_map(|machine| self.cluster.node(machine));
        let owners = node.and_then(|node| node.owners(id).ok()).map(|owners| owners.owners).unwrap_or_default();
        let gone: BTreeSet<String> = self.out.iter().map(|machine| format!("n{machine}")).collect();
        u8::try_from(owners.iter().filter(|owner| !gone.contains(&owner.node)).count()).unwrap_or(u8::MAX)
    }

    /// Checks that retrying a write through another node with the same Idempotency-Key does not apply it twice.
    async fn check_idempotency(&self) -> Vec<Violation> {
        let id = self.runner.id("repeated");
        let options = || WriteOptions {
            w: Level::Count(self.remaining_owners(&id)),
            idempotency_key: Some(Bytes::from_static(b"once")),
            timeout: Duration::from_secs(5),
            ..WriteOptions::default()
        };
        let mut replayed = Vec::new();
        for machine in self.members().take(2) {
            let Some(kv) = self.cluster.kv(machine) else { continue };
            match kv.put(id.clone(), "once".into(), options()).await {
                Ok(answer) => replayed.push(answer.replayed),
                Err(error) => {
                    return vec![cluster_violation(
                        "repeated",
                        "repeated",
                        format!("refused on a healed cluster: {error}"),
                    )];
                }
            }
        }
        if replayed == [false, true] {
            return Vec::new();
        }
        vec![cluster_violation(
            "repeated",
            "repeated",
            format!("replayed flags were {replayed:?}, expected [false, true]"),
        )]
    }

    /// Reads every object at R = all through the first member, and through each member with a corrupt record. Returns the
    /// number of failed reads.
    ///
    /// Only a coordinator is sure to load its record. The other replicas may answer from their key index.
    async fn read_all(&self) -> usize {
        let mut unread = 0;
        for (position, machine) in self.members().enumerate() {
            if position == 0 || self.has_corrupt_record(machine) {
                unread += self.read_all_through(machine).await;
            }
        }
        unread
    }

    fn has_corrupt_record(&self, machine: usize) -> bool {
        self.cluster.node(machine).is_some_and(|node| {
            node.replica().storage().scan(Keyspace::Objects, Unbounded, Unbounded).any(|entry| entry.is_err())
        })
    }

    async fn read_all_through(&self, machine: usize) -> usize {
        let mut unread = 0;
        for key in self.runner.keys() {
            let Some(kv) = self.cluster.kv(machine) else { continue };
            let id = self.runner.id(&key);
            let r = Level::Count(self.remaining_owners(&id));
            let options = ReadOptions { r, timeout: Duration::from_secs(5), ..ReadOptions::default() };
            if kv.get(id, options).await.is_err() {
                unread += 1;
            }
        }
        unread
    }

    /// Compares the replicas, retrying if GC is enabled, because owners drop tombstones at different times. Audit
    /// failures are not retried: a store must always be internally consistent.
    async fn check_convergence(&self) -> Vec<Violation> {
        let give_up = self.cluster.time().now() + whole_micros(RECOVERY_TIMEOUT);
        loop {
            let differ = self.compare();
            let collects = self.cluster.setup().linger.is_some();
            let audit_failed = differ.iter().any(|violation| violation.rule == "audit");
            if differ.is_empty() || audit_failed || !collects || self.cluster.time().now() >= give_up {
                return differ;
            }
            self.cluster.time().sleep(Duration::from_secs(5)).await;
        }
    }

    /// Audits each member's store and checks that all replicas are identical.
    fn compare(&self) -> Vec<Violation> {
        let mut violations = Vec::new();
        let mut dumps = BTreeMap::new();
        for machine in self.members() {
            let audit = self.cluster.audit(machine);
            violations.extend(
                audit.wrong.into_iter().map(|violation| cluster_violation("audit", &format!("n{machine}"), violation)),
            );
            let records = audit.records.into_iter().map(|(key, record)| (key.to_vec(), record.to_vec())).collect();
            dumps.insert(format!("n{machine}"), records);
        }
        let owners = |stored: &[u8]| {
            name_of(&Bytes::copy_from_slice(stored)).map_or(0, |(id, _)| usize::from(self.remaining_owners(&id)))
        };
        violations.extend(converge(&dumps, owners));
        violations
    }

    /// Checks that all members converge on the same gossip view, and that it includes every member.
    async fn check_gossip_views(&self) -> Option<Violation> {
        let views = || -> Vec<_> {
            let gossip = |machine| self.cluster.node(machine).map(|node| node.gossip_state());
            self.members().map(|machine| (machine, gossip(machine).unwrap_or_default())).collect()
        };
        let first = |views: &[(usize, Arc<GossipSnapshot>)]| {
            views.first().map(|(_, gossip)| Arc::clone(gossip)).unwrap_or_default()
        };
        let equal = |views: &[(usize, Arc<GossipSnapshot>)]| {
            let first = first(views);
            first.nodes.len() >= views.len() && views.iter().all(|(_, gossip)| *gossip == first)
        };
        if self.cluster.until(RECOVERY_TIMEOUT, || equal(&views())).await {
            return None;
        }
        let views = views();
        let first = first(&views);
        let other = views.iter().find(|(_, gossip)| *gossip != first);
        let detail = match other {
            Some((machine, gossip)) => {
                format!("gossip view of n{machine} is {gossip:?}, but another node has {first:?}")
            }
            None => format!("gossip knows only {} of {} nodes: {first:?}", first.nodes.len(), views.len()),
        };
        Some(cluster_violation("views-differ", "cluster", detail))
    }

    /// Reports excluded machines that are serving quorums.
    fn check_non_members(&self) -> Vec<Violation> {
        let is_serving = |machine: &usize| {
            let node = self.cluster.node(*machine);
            node.is_some_and(|node| node.join_state() == JoinState::Serving && node.replica().identity().may_vote())
        };
        let out = self.out.iter().filter(|machine| is_serving(machine));
        out.map(|machine| {
            cluster_violation("let-in", &format!("n{machine}"), "the node is serving but is not a member".to_owned())
        })
        .collect()
    }
}
