//! Decides when a started node is ready, which tells an operator that the next node may be stopped (I-READY).
//!
//! A node is ready once it is in two-way contact with the members that it can reach, and its replicas count toward
//! quorums. It then stays ready, so that a later fault elsewhere does not take it out of a load balancer. The
//! exception is a node that is degraded or read-only in a way that its clients would notice.
//!
//! A rebuild cannot finish while a member that it needs is down. The node is then ready only provisionally, if the other
//! replicas can serve its requests, and waits for the rebuild again when the member returns.
//!
//! `dynamo::peers::recognition` and `dynamo::peers::handshakes` supply the members' view of this node, and
//! `cli::daemon::startup` tells the service manager.

mod strict;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tracing::info;

use super::margin::{Stopping, describe_buckets_without_margin, impaired_members};
use crate::dynamo::cluster::{JoinState, LayoutSnapshot, MissingMajority};
use crate::dynamo::replica::WriteBlockReason;
use crate::kv::Error;
use crate::node::buckets::catalog::Catalog;
use crate::node::state::{LACKS_LAYOUT, MISSES_LAYOUT, NodeState};
use crate::platform::env::Bug;
use crate::platform::transport::CallError;
use crate::protocol::membership::degradation::Cause;
use crate::protocol::ring::Member;
use crate::protocol::ring::change::has_same_placement;
use crate::protocol::ring::live::replicas_of;
use crate::protocol::ring::risk::unavailable_partitions;
use crate::protocol::ring::sync::placements;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, StoreId};

/// Time for which a member must be unreachable before the node stops waiting for it. It covers the reconnect backoff
/// and the time in which a peer still takes the previous process for alive.
const CONTACT_GRACE: Duration = Duration::from_secs(5);
/// Time for which a node that reaches no other member waits before it is ready alone.
const ISOLATION_GRACE: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Polling interval while the node waits for a member that may never return.
const STALLED_POLL_INTERVAL: Duration = Duration::from_millis(250);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const UNCONFIRMED_CLOCK: &str = "this node refuses requests that involve an expiry, because no majority has confirmed its \
                                 clock; start the members that are down, or run `quorate confirm-clock --node NAME`";

/// The reason that a serving node is not ready.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
enum Obstacle {
    #[error("{0}")]
    Blocked(WriteBlockReason),
    #[error("this node is waiting for {0} to answer")]
    NoContact(String),
    #[error("{0} does not consider this node up yet; if this lasts, check that it can connect to this node")]
    NotCounted(String),
    #[error("this node has reached no other member since it started; `quorate status` shows why")]
    Isolated,
    #[error("this node has reached no other member since it started, and authentication with one has failed: {0}")]
    Unauthenticated(CallError),
    #[error("{0} partitions on this node do not count toward reads until they have synced with all other owners")]
    Unsynced(usize),
    #[error("this node's replicas do not count toward reads until layout {0} is complete; see `quorate layout show`")]
    Rebuilding(u64),
    #[error("this node is waiting until it can vote on layout changes; see `quorate layout show`")]
    NotVoting,
    #[error(
        "this node's join was aborted, so it owns no partitions; `quorate status` on a member shows when it gets some"
    )]
    AwaitsPartitions,
    #[error("layout {0} is not complete yet; see `quorate layout show`")]
    ChangePending(u64),
    #[error(
        "{cause}; that cannot finish without {missing}, and too few other replicas are available; start it, or run \
         `quorate layout skip` if it is permanently lost"
    )]
    Stalled { cause: Box<Self>, missing: String },
    #[error("{cause}; {missing}")]
    NoMajority { cause: Box<Self>, missing: MissingMajority },
    #[error(
        "a cut keeps the fleet from admitting this node; it serves requests, but stores nothing, and stays unready so that \
         a deploy does not stop the members that have the data"
    )]
    Guest,
}

/// The readiness of a serving node.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Readiness {
    Waiting(Obstacle),
    /// Ready until the members that the node's rebuild needs return.
    Provisional,
    /// Ready until the node drains or stops.
    Ready,
}

impl Default for Readiness {
    fn default() -> Self {
        Self::Waiting(Obstacle::Blocked(WriteBlockReason::Starting))
    }
}

/// The service that tracks whether the node is ready.
pub(crate) struct ReadinessMonitor {
    node: Arc<NodeState>,
    catalog: Catalog,
    readiness: Mutex<Readiness>,
}

impl ReadinessMonitor {
    pub(crate) fn new(node: &Arc<NodeState>, catalog: &Catalog) -> Self {
        Self { node: Arc::clone(node), catalog: catalog.clone(), readiness: Mutex::default() }
    }

    pub(crate) async fn wait(&self) -> Result<(), Error> {
        while let Err(reason) = self.check() {
            if self.node.is_draining() || matches!(self.node.join_state(), JoinState::Refused(_)) {
                let stopped = || Error::not_serving(reason);
                return Err(self.node.ensure_serving().err().unwrap_or_else(stopped));
            }
            self.node.env.clock.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns the reason that this node is not ready, if any.
    pub(crate) fn check(&self) -> Result<(), String> {
        match self.node.join_state() {
            _ if self.node.is_draining() => Err("drained or shutting down".into()),
            _ if self.node.peers.degradation().misses_layout() => {
                Err(format!("this node is degraded: {MISSES_LAYOUT}"))
            }
            JoinState::Serving if self.node.replica.health().is_read_only() && !self.has_other_replicas_to_use() => {
                Err("this node cannot write, because its disk is full or has failed, and too few other replicas are \
                     available"
                    .into())
            }
            JoinState::Serving if self.node.peers.lacks_layout() && !self.node.replica.health().is_read_only() => {
                Err(LACKS_LAYOUT.into())
            }
            JoinState::Serving => match &*self.readiness.lock() {
                Readiness::Waiting(obstacle) => Err(obstacle.to_string()),
                Readiness::Provisional | Readiness::Ready => match self.node.peers.own_degradation() {
                    Some(cause) if !self.can_serve_despite(cause) => Err(format!("this node is degraded: {cause}")),
                    // The stalls of a peer can delay that verdict.
                    _ if self.node.peers.is_stuttering() && self.has_other_replicas_to_use() => {
                        Err(format!("this node is degraded: {}", Cause::Stalls))
                    }
                    _ => Ok(()),
                },
            },
            JoinState::Starting => Err("starting".into()),
            JoinState::Waiting(reason) | JoinState::Refused(reason) => Err(reason),
        }
    }

    fn can_serve_despite(&self, cause: Cause) -> bool {
        match cause {
            Cause::Stalls => false,
            // The node leaves its clients' requests to the other owners.
            Cause::SlowDisk => self.has_other_replicas_to_use(),
            // It may merely be far from its peers, and near its clients.
            Cause::SlowResponses => true,
        }
    }

    fn has_other_replicas_to_use(&self) -> bool {
        self.node.layout_manager.snapshot().is_some_and(|snapshot| self.can_serve_from_other_replicas(&snapshot))
    }

    /// Lists the reasons that stopping another node may make requests fail although this one is ready.
    pub(crate) fn gaps(&self) -> Vec<String> {
        let Some(snapshot) = self.node.layout_manager.snapshot() else { return Vec::new() };
        let up = self.node.peers.up();
        let mut gaps: Vec<String> = impaired_members(&snapshot, &up).iter().map(ToString::to_string).collect();
        let name = &self.node.config.node.name;
        gaps.extend(up.degradation(snapshot.me).map(|cause| format!("{name} is degraded: {cause}")));
        if snapshot.is_guest() {
            gaps.push(format!("{name} is a guest, and holds no replicas until the fleet can admit it"));
            return gaps;
        }

        let voting = || self.check_voting(&snapshot).err().filter(|obstacle| *obstacle == Obstacle::NotVoting);
        gaps.extend(self.check_replicas(&snapshot).err().or_else(voting).map(|obstacle| obstacle.to_string()));

        let health = self.node.replica.health();
        if health.is_read_only() || health.disk_space().is_below_reserve() {
            gaps.push("this node stores no new values, because its disk is full or has failed".into());
        }
        if !health.is_read_only()
            && let Some(reason) = self.node.replica.identity().write_block_reason()
        {
            gaps.push(format!("this node cannot coordinate writes: {reason}"));
        }
        if self.node.peers.clock().now().known().is_none() {
            gaps.push(UNCONFIRMED_CLOCK.into());
        }

        if self.node.replica.upkeep().file_damage().is_some() {
            gaps.push("this node's store is damaged, and needs a salvage".into());
        }
        let quarantined = health.quarantined().len();
        if quarantined > 0 {
            gaps.push(format!(
                "this node cannot read {quarantined} keys until it has fetched them from the other owners"
            ));
        }

        gaps.extend(describe_buckets_without_margin(&self.node, &self.catalog, snapshot.newest(), Stopping::AnyNode));
        gaps
    }

    /// Returns whether this empty node waits for the other nodes of a new cluster, or for an operator's plan.
    #[cfg(feature = "cli")]
    pub(crate) fn awaits_operator(&self) -> bool {
        matches!(self.node.join_state(), JoinState::Waiting(_))
            && self.node.layout_manager.snapshot().is_none()
            && !(self.node.cluster_service.has_found_cluster() && self.node.auto_join.get())
    }

    /// Publishes that a guest is not ready. A controller stops an old instance for each new one that is.
    pub(super) fn assess_guest(&self) {
        *self.readiness.lock() = Readiness::Waiting(Obstacle::Guest);
    }

    /// Publishes the readiness of this node, which has just begun to serve, until it is ready.
    pub(crate) async fn run(&self) {
        let clock = &self.node.env.clock;
        let serving_since = clock.now();
        let mut logged_at = serving_since;
        while let Some(snapshot) = self.node.layout_manager.snapshot() {
            let readiness = self.assess_readiness(&snapshot, serving_since);
            *self.readiness.lock() = readiness.clone();

            let is_stalled = matches!(
                readiness,
                Readiness::Provisional
                    | Readiness::Waiting(
                        Obstacle::Stalled { .. } | Obstacle::NoMajority { .. } | Obstacle::AwaitsPartitions
                    )
            );
            match readiness {
                Readiness::Ready => return info!(gaps = ?self.gaps(), "ready"),
                Readiness::Waiting(obstacle) if clock.now().since(logged_at) >= LOG_INTERVAL => {
                    info!(why = %obstacle, "not ready yet");
                    logged_at = clock.now();
                }
                Readiness::Waiting(_) | Readiness::Provisional => {}
            }
            clock.sleep(if is_stalled { STALLED_POLL_INTERVAL } else { POLL_INTERVAL }).await;
        }
    }

    fn assess_readiness(&self, snapshot: &LayoutSnapshot, serving_since: Mono) -> Readiness {
        // A node whose clock drifts cannot coordinate writes, but its replicas count.
        let block = self.node.replica.identity().write_block_reason();
        if let Some(reason) = block.filter(|reason| *reason != WriteBlockReason::ClockDrift) {
            return Readiness::Waiting(Obstacle::Blocked(reason));
        }

        let replicas = self.check_replicas(snapshot);
        // The members must have received the flags that match this result.
        self.node.publish_heartbeat_flags();
        let missing = match self.check_contact(snapshot, serving_since) {
            Ok(missing) => missing,
            Err(obstacle) => return Readiness::Waiting(replicas.err().unwrap_or(obstacle)),
        };

        let Err(obstacle) = replicas.and_then(|()| self.check_voting(snapshot)) else { return Readiness::Ready };
        let needed = self.missing_members_needed(&obstacle, snapshot, missing);
        match obstacle {
            _ if needed.is_empty() => Readiness::Waiting(obstacle),
            // The node's replicas count, so it does not wait for what cannot happen.
            Obstacle::NotVoting | Obstacle::ChangePending(_) => Readiness::Ready,
            _ if self.can_serve_from_other_replicas(snapshot) => Readiness::Provisional,
            cause => Readiness::Waiting(match MissingMajority::find(snapshot, &self.node.peers.up()) {
                Some(missing) => Obstacle::NoMajority { cause: cause.into(), missing },
                None => Obstacle::Stalled { cause: cause.into(), missing: needed.join(", ") },
            }),
        }
    }

    /// Returns the names of the `missing` members without which `obstacle` cannot go away.
    fn missing_members_needed<'a>(
        &self,
        obstacle: &Obstacle,
        snapshot: &LayoutSnapshot,
        missing: Vec<&'a Member>,
    ) -> Vec<&'a str> {
        let stores: BTreeSet<StoreId> = missing.iter().map(|member| member.store).collect();
        let needed = match obstacle {
            _ if stores.is_empty() => stores,
            Obstacle::AwaitsPartitions => BTreeSet::new(),
            Obstacle::Unsynced(_) => self.members_needed_for_resync(snapshot, &stores),
            Obstacle::Rebuilding(_) | Obstacle::ChangePending(_) => {
                snapshot.view().pending_steps().into_iter().map(|(store, _)| store).collect()
            }
            // An acceptor that lost its votes asks every member, and a layout that makes this node a voter may not be
            // planned while one is down.
            _ => stores,
        };
        missing.into_iter().filter(|member| needed.contains(&member.store)).map(|member| member.name.as_str()).collect()
    }

    /// Returns the `missing` members that hold up an unsynced partition. An owner needs all other owners. Any other
    /// node needs a majority of them, to learn their GC state.
    fn members_needed_for_resync(&self, snapshot: &LayoutSnapshot, missing: &BTreeSet<StoreId>) -> BTreeSet<StoreId> {
        let live = snapshot.chain.live();
        let buckets = placements(live);
        let mut needed = BTreeSet::new();
        for partition in self.node.replica.health().unsynced() {
            for bucket in &buckets {
                let sets: Vec<Vec<StoreId>> = live
                    .iter()
                    .map(|layout| replicas_of(layout, partition, bucket.as_ref()).stores().collect())
                    .collect();
                let is_owner = sets.iter().any(|owners| owners.contains(&snapshot.me));
                for owners in sets {
                    let absent: Vec<StoreId> = owners.iter().copied().filter(|store| missing.contains(store)).collect();
                    if is_owner || 2 * absent.len() >= owners.len() {
                        needed.extend(absent);
                    }
                }
            }
        }
        needed
    }

    /// Checks that each member counts this node or has been unreachable for long enough, and returns the latter.
    fn check_contact<'a>(
        &self,
        snapshot: &'a LayoutSnapshot,
        serving_since: Mono,
    ) -> Result<Vec<&'a Member>, Obstacle> {
        let peers = &self.node.peers;
        let now = self.node.env.clock.now();
        let up = peers.up();
        let members = snapshot.newest().members();
        let mut missing = Vec::new();
        let has_grace = !self.injects(Bug::ReadyWithoutContactGrace);
        for member in members.iter().filter(|member| member.store != snapshot.me) {
            let Some(status) = up.get(member.store) else { return Err(Obstacle::NoContact(member.name.clone())) };
            if status.up
                && let Some(hello) = &status.hello
                && (peers.is_counted_by(hello) || self.injects(Bug::ReadyBeforeCounted))
            {
                continue;
            }

            // A process that cannot finish its startup answers heartbeats with this flag, but sends none.
            if status.up && !status.flags.blocks_writes {
                return Err(Obstacle::NotCounted(member.name.clone()));
            }
            if has_grace && now.since(status.since) < CONTACT_GRACE {
                return Err(Obstacle::NoContact(member.name.clone()));
            }
            missing.push(member);
        }

        let is_isolated = !missing.is_empty() && !peers.has_reached_cluster();
        if is_isolated && let Some(error) = peers.handshakes().authentication_failure(now) {
            return Err(Obstacle::Unauthenticated(error));
        }
        if is_isolated && now.since(serving_since) < ISOLATION_GRACE { Err(Obstacle::Isolated) } else { Ok(missing) }
    }

    /// Checks that this node's replicas count toward quorums in every live layout.
    fn check_replicas(&self, snapshot: &LayoutSnapshot) -> Result<(), Obstacle> {
        let unsynced = self.node.replica.health().unsynced().len();
        if unsynced > 0 && !self.injects(Bug::ReadyWhileUnsynced) {
            return Err(Obstacle::Unsynced(unsynced));
        }
        if snapshot.newest().awaits_partitions(snapshot.me) {
            return Err(Obstacle::AwaitsPartitions);
        }
        let is_newcomer = snapshot.chain.live()[0].active_members().all(|member| member.store != snapshot.me);
        if is_newcomer && !self.injects(Bug::ReadyWhileRebuilding) {
            return Err(Obstacle::Rebuilding(snapshot.newest().version()));
        }
        Ok(())
    }

    /// Checks that this node can vote on replacing another, and that the layout that made it a voter is complete. The
    /// layouts that lack this node are then dropped. A change that moves data is not awaited, because it can take hours.
    fn check_voting(&self, snapshot: &LayoutSnapshot) -> Result<(), Obstacle> {
        let live = snapshot.chain.live();
        let newest = snapshot.newest();
        if self.injects(Bug::ReadyBeforeVoting) || self.injects(Bug::ReadyWhileRebuilding) {
            Ok(())
        } else if !snapshot.is_voter() || self.node.layout_manager.is_voting_suspended() {
            Err(Obstacle::NotVoting)
        } else if live.len() > 1 && has_same_placement(&live[0], newest) {
            Err(Obstacle::ChangePending(newest.version()))
        } else {
            Ok(())
        }
    }

    /// Returns whether every partition has a read quorum without this node, including one in its region.
    fn can_serve_from_other_replicas(&self, snapshot: &LayoutSnapshot) -> bool {
        let up = self.node.peers.up();
        let oldest = &snapshot.chain.live()[0];
        let counts =
            |store| store != snapshot.me && up.get(store).is_some_and(|peer| peer.up && !peer.flags.needs_recovery);
        let home = snapshot.region();
        let shortfalls = unavailable_partitions(oldest, counts);
        oldest.regions().any(|region| region == home)
            && !shortfalls.iter().any(|shortfall| shortfall.region.as_deref() == Some(home))
    }

    fn injects(&self, bug: Bug) -> bool {
        self.node.env.buggify.injects(bug)
    }
}
