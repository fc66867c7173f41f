//! Hands over this node's data, and removes the node from its cluster.
//!
//! The leaving node proposes both layouts itself: one that gives it no partitions, and one that drops it. In a fleet the
//! first also covers every other member that is leaving, so that no data moves twice.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tracing::{debug, info, warn};

use super::drain;
use crate::dynamo::cluster::{JoinState, LayoutSnapshot};
use crate::kv::{Error, ErrorCode, ErrorReason};
use crate::node::NodeServices;
use crate::node::state::{NodeState, not_in_cluster_error};
use crate::platform::env::join::join_all;
use crate::platform::storage::StorageError;
use crate::platform::transport::messages::RequestBody;
use crate::platform::transport::messages::layouts::Layouts;
use crate::protocol::ring::{Member, change};
use crate::protocol::types::Mono;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Time in which members of a fleet that are stopped together learn of each other.
const GATHER_TIME: Duration = Duration::from_millis(200);
/// Time for which a leave lets joiners go first, if some member stays anyway.
const ADMISSION_TIME: Duration = Duration::from_secs(5);
/// Time in which a listed instance must ask to join, if no member stays.
const DISCOVERY_TIME: Duration = Duration::from_secs(2);
const RPC_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of the proposal that drops this node. Any member proposes the same a little later.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of a departure.
enum Progress {
    Waiting,
    Left,
    /// The node has nothing to hand over, or no member to give it to.
    Pointless(Error),
    /// The layout cannot change until other members start or join.
    Blocked(Error),
}

/// Leaves the cluster. If that fails or is cancelled, the node accepts requests again.
pub(crate) async fn leave(services: &NodeServices) -> Result<(), Error> {
    let mut departure = Departure::begin(services).await;
    loop {
        match departure.advance().await {
            Progress::Waiting => services.state.env.clock.sleep(POLL_INTERVAL).await,
            Progress::Left => return Ok(()),
            Progress::Pointless(error) | Progress::Blocked(error) => return Err(error),
        }
    }
}

/// Leaves a fleet before a shutdown. It waits out obstacles, because a fleet removes and admits members by itself.
pub(super) async fn leave_fleet(services: &NodeServices, timeout: Duration) -> Result<(), StorageError> {
    let env = &services.state.env;
    let mut obstacle = None;
    let leaving = async {
        let mut departure = Departure::begin(services).await;
        loop {
            match departure.advance().await {
                Progress::Waiting => {
                    obstacle = None;
                    env.clock.sleep(POLL_INTERVAL).await;
                }
                Progress::Left => return info!("this node has handed over its data and left the fleet"),
                Progress::Pointless(error) => {
                    // The others must still see that this node does not stay.
                    departure.is_final = true;
                    if services.state.layout_manager.snapshot().is_some() {
                        warn!(why = error.detail, "stopping without handing over this node's data");
                    }
                    return;
                }
                Progress::Blocked(error) => {
                    if obstacle.is_none() {
                        warn!(why = error.detail, "cannot hand over this node's data yet");
                    }
                    obstacle = Some(error.detail);
                    env.clock.sleep(RETRY_DELAY).await;
                }
            }
        }
    };
    let result = env.timeout(timeout, leaving).await;
    result.map_err(|_| {
        let cause =
            obstacle.unwrap_or_else(|| "a layout change has not finished; see `quorate layout show`".to_owned());
        StorageError::Io(format!(
            "this node did not hand over its data within {timeout:?}, so the fleet treats its stop as a crash: {cause}"
        ))
    })
}

/// Guard of a node that refuses client requests, but still coordinates the writes that its peers forward.
struct Departure<'a> {
    services: &'a NodeServices,
    node: &'a NodeState,
    began: Mono,
    was_draining: bool,
    is_final: bool,
}

impl<'a> Departure<'a> {
    async fn begin(services: &'a NodeServices) -> Self {
        let node = &*services.state;
        let this =
            Self { services, node, began: node.env.clock.now(), was_draining: node.is_draining(), is_final: false };
        node.is_leaving.set(true);
        drain::begin(node);
        let has_peers = node.layout_manager.newest().is_some_and(|layout| layout.members().len() > 1);
        if let Some(fleet) = node.fleet.as_ref().filter(|_| has_peers) {
            join_all([Box::pin(fleet.survey()), node.env.clock.sleep(GATHER_TIME)]).await;
        }
        this
    }

    async fn advance(&mut self) -> Progress {
        let node = self.node;
        let join_state = node.join_state();
        let Some(snapshot) = node.layout_manager.snapshot() else {
            return if join_state == JoinState::Starting {
                Progress::Waiting
            } else {
                Progress::Pointless(not_in_cluster_error())
            };
        };
        // A peer can report the removal before this node has fetched the layout.
        let has_handed_over = snapshot.newest().leaving().any(|member| member.store == snapshot.me);
        if !snapshot.is_member() || has_handed_over && matches!(join_state, JoinState::Refused(_)) {
            self.is_final = self.staying(&snapshot).is_empty() || self.is_removal_known(&snapshot).await;
            return if self.is_final { Progress::Left } else { Progress::Waiting };
        }
        if let JoinState::Refused(reason) = join_state {
            let detail = format!("this node cannot hand over its data: {reason}");
            return Progress::Pointless(Error::refused(ErrorCode::NotServing, detail));
        }
        let staying = self.staying(&snapshot).len();
        if (!has_handed_over || staying == 0) && self.awaits_joiners(&snapshot, staying) {
            return Progress::Waiting;
        }
        if staying == 0 {
            let detail = "no other member stays in the cluster to take over this node's data";
            return Progress::Pointless(Error::refused(ErrorCode::LayoutRefused, detail));
        }
        if join_state != JoinState::Serving || !snapshot.view().is_complete() {
            return Progress::Waiting;
        }
        self.propose_next_layout(&snapshot).await
    }

    async fn propose_next_layout(&self, snapshot: &LayoutSnapshot) -> Progress {
        let node = self.node;
        if snapshot.newest().leaving().next().is_some() {
            if let Ok(Some(next)) = change::follow_up(&snapshot.chain)
                && node.coordinator.in_flight() == 0
                && let Err(error) = node.layout_manager.propose(next, PROPOSAL_TIMEOUT).await
            {
                debug!(%error, "failed to drop the members that have handed over their data; retrying");
            }
            return Progress::Waiting;
        }
        if !self.are_settings_handed_over(snapshot) {
            return Progress::Waiting;
        }
        let up = node.peers.up();
        let leaves_too = |store| up.is_up(store) && node.fleet.as_ref().is_some_and(|fleet| fleet.is_leaving(store));
        let members = snapshot.newest().members().iter().map(|member| member.store);
        let leaving = members.filter(|store| *store == snapshot.me || leaves_too(*store));
        let Err(error) = self.services.layouts.decommission(leaving.collect()).await else { return Progress::Waiting };
        let is_overtaken = node.layout_manager.snapshot().is_none_or(|current| !current.routes_like(snapshot));
        if is_overtaken || error.code == ErrorCode::LayoutConflict {
            Progress::Waiting
        } else if error.reason() == Some(ErrorReason::ForceRequired) {
            let detail = "too few of the other members are up to keep a quorum without this node; start them, or check \
                the network";
            Progress::Blocked(Error { detail: detail.into(), ..error })
        } else {
            Progress::Blocked(error)
        }
    }

    /// Returns whether a fleet should admit its waiting instances first, because too few members would be left.
    fn awaits_joiners(&self, snapshot: &LayoutSnapshot, staying: usize) -> bool {
        let node = self.node;
        let Some(fleet) = node.fleet.as_ref().filter(|_| snapshot.reaches_majority(&node.peers.up())) else {
            return false;
        };
        let waited = node.env.clock.now().since(self.began);
        if node.cluster_service.joiners().now().is_empty() {
            return staying == 0 && waited < DISCOVERY_TIME && fleet.lists_non_member(snapshot);
        }
        staying == 0 || staying < usize::from(snapshot.newest().spec().default_bucket.n) && waited < ADMISSION_TIME
    }

    /// Returns the members that could take over this node's data.
    fn staying<'s>(&self, snapshot: &'s LayoutSnapshot) -> Vec<&'s Member> {
        let departs = |store| self.node.fleet.as_ref().is_some_and(|it| it.is_leaving(store) || it.is_gone(store));
        let others = snapshot.newest().members().iter().filter(|member| member.store != snapshot.me);
        others.filter(|member| member.weight > 0 && !departs(member.store)).collect()
    }

    /// Returns whether a staying member has the gossiped bucket settings. In a fleet, all of them may have just joined.
    fn are_settings_handed_over(&self, snapshot: &LayoutSnapshot) -> bool {
        let gossip = self.node.gossiper.snapshot();
        let own = Some(self.node.buckets.hash());
        let has_settings = |member: &&Member| gossip.of(member.node).is_some_and(|metadata| metadata.buckets == own);
        self.node.fleet.is_none() || self.staying(snapshot).iter().any(has_settings)
    }

    /// Returns whether some members answer, and all of them have the layout that drops this node. Until then they may
    /// need its vote.
    async fn is_removal_known(&self, snapshot: &LayoutSnapshot) -> bool {
        let peers = &self.node.peers;
        let since = snapshot.newest().version() + u64::from(snapshot.is_member());
        let up = peers.up();
        let query = |member: &Member| peers.call(member.store, RequestBody::Layouts(Layouts { since }), 0, RPC_TIMEOUT);
        let members = snapshot.newest().members().iter();
        let calls: Vec<_> = members.filter(|member| up.is_up(member.store)).map(query).collect();
        let oldest = join_all(calls).await.into_iter().flatten().map(|reply| reply.head).min();
        oldest.is_some_and(|version| version >= since)
    }
}

impl Drop for Departure<'_> {
    fn drop(&mut self) {
        if !self.is_final {
            self.node.is_leaving.set(false);
            self.node.draining.store(self.was_draining, Ordering::Release);
            self.node.publish_heartbeat_flags();
        }
    }
}
