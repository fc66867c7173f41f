//! Hands over this node's data, and removes the node from its cluster.
//!
//! The leaving node proposes both layouts itself: one that gives it no partitions, and one that drops it. In a fleet the
//! first also covers every other member that is leaving, so that no data moves twice.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tracing::{debug, info, warn};

use super::shutdown::HandOverError;
use super::{drain, stranded_handover};
use crate::dynamo::cluster::{Evacuation, Fleet, JoinState, LayoutSnapshot};
use crate::kv::{Error, ErrorCode, ErrorReason};
use crate::node::NodeServices;
use crate::node::state::NodeState;
use crate::platform::env::join::join_all;
use crate::platform::transport::messages::layouts::Layouts;
use crate::protocol::ring::{Layout, Member, change, drops_majority};
use crate::protocol::types::{Mono, StoreId};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Time in which members of a fleet that are stopped together learn of each other.
const GATHER_TIME: Duration = Duration::from_millis(200);
/// Time for which a leave lets joiners go first, if some member stays anyway.
const ADMISSION_TIME: Duration = Duration::from_secs(5);
/// Time in which a listed instance must ask to join, if no member stays.
const DISCOVERY_TIME: Duration = Duration::from_secs(2);
/// Time in which the members learn that an instance has withdrawn its join request, or it learns of its admission.
const WITHDRAWAL_TIME: Duration = Duration::from_millis(1500);
/// Time without a majority after which a stopping member no longer waits for a cut to heal.
const EVACUATE_AFTER: Duration = Duration::from_secs(5);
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
pub(super) async fn leave_fleet(
    services: &NodeServices,
    fleet: &Fleet,
    timeout: Duration,
) -> Result<(), HandOverError> {
    let node = &*services.state;
    let began = node.env.clock.now();
    let mut obstacle = None;
    let leaving = async {
        let mut departure = Departure::begin(services).await;
        // Whatever the result, the others must see that this node does not stay.
        departure.is_final = true;
        node.cache.begin_stop();
        tokio::select! {
            biased;
            () = departure.persist(&mut obstacle) => return true,
            () = until_evacuation_is_due(node, fleet, began + timeout / 3 * 2) => {}
        }
        obstacle =
            Some("a cut kept the layout from changing, and the copy to this region's members is incomplete".into());
        evacuate(node, fleet).await
    };

    let has_left = node.env.timeout(timeout, leaving).await;
    if matches!(has_left, Ok(true)) {
        let _timed_out =
            node.env.timeout((began + timeout).since(node.env.clock.now()), node.cache.finish_stop()).await;
        return Ok(());
    }

    let cause =
        obstacle.unwrap_or_else(|| "a layout change has not finished; the members' logs show its progress".to_owned());
    Err(HandOverError { timed_out_after: has_left.is_err().then_some(timeout), cause })
}

/// Returns once a cut blocks the leave, and either the region can take all data or `last_chance` has come.
async fn until_evacuation_is_due(node: &NodeState, fleet: &Fleet, last_chance: Mono) {
    loop {
        node.env.clock.sleep(RETRY_DELAY).await;
        let Some(plan) = Evacuation::plan(fleet) else { continue };
        let is_due = node.env.clock.now() >= last_chance
            || fleet.time_without_majority() >= EVACUATE_AFTER && plan.is_complete();
        if is_due && fleet.own_report().is_cut_off {
            return;
        }
    }
}

/// Copies this node's data to the replicas in its region, and returns whether they have all of it.
async fn evacuate(node: &NodeState, fleet: &Fleet) -> bool {
    info!("a cut keeps this node from leaving; copying its data to the members of its region");
    node.peers.stop_serving();
    loop {
        node.env.clock.sleep(POLL_INTERVAL).await;
        if node.coordinator.in_flight() == 0 && node.layout_manager.in_flight().count() == 0 {
            break;
        }
    }

    // A receiver may stop, or the cut may heal and bring a new layout.
    while let Some(plan) = Evacuation::plan(fleet) {
        let can_succeed = plan.is_complete();
        let has_succeeded = plan.run().await;
        if has_succeeded || !can_succeed {
            return has_succeeded;
        }
        node.env.clock.sleep(RETRY_DELAY).await;
    }
    false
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
        if has_peers && let Some(fleet) = &node.fleet {
            join_all([Box::pin(fleet.survey()), node.env.clock.sleep(GATHER_TIME)]).await;
            stranded_handover::hand_over(node).await;
        }
        this
    }

    /// Advances until this node has left or need not. `obstacle` has the last reason that it could not.
    async fn persist(&mut self, obstacle: &mut Option<String>) {
        loop {
            match self.advance().await {
                Progress::Waiting => {
                    *obstacle = None;
                    self.node.env.clock.sleep(POLL_INTERVAL).await;
                }
                Progress::Left => return info!("this node has handed over its data and left the fleet"),
                Progress::Pointless(error) => {
                    if self.node.layout_manager.snapshot().is_some_and(|snapshot| !snapshot.is_guest()) {
                        warn!(why = error.detail, "stopping without handing over this node's data");
                    }
                    return;
                }
                Progress::Blocked(error) => {
                    if obstacle.is_none() {
                        warn!(why = error.detail, "cannot hand over this node's data yet");
                    }
                    *obstacle = Some(error.detail);
                    self.node.env.clock.sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    async fn advance(&mut self) -> Progress {
        let node = self.node;
        let join_state = node.join_state();
        let Some(snapshot) = node.layout_manager.snapshot().filter(|snapshot| !snapshot.is_guest()) else {
            let is_withdrawing = node.fleet.is_some()
                && node.cluster_service.has_found_cluster()
                && node.env.clock.now().since(self.began) < WITHDRAWAL_TIME;
            return if join_state == JoinState::Starting || is_withdrawing {
                Progress::Waiting
            } else {
                Progress::Pointless(Error::not_in_cluster())
            };
        };

        // A peer can report the removal before this node has fetched the layout.
        let has_handed_over = snapshot.newest().leaving().any(|member| member.store == snapshot.me);
        if !snapshot.is_member() || has_handed_over && matches!(join_state, JoinState::Refused(_)) {
            let has_left = self.staying(&snapshot).is_empty() || self.is_removal_known(&snapshot).await;
            self.is_final |= has_left;
            return if has_left { Progress::Left } else { Progress::Waiting };
        }

        if let JoinState::Refused(reason) = join_state {
            let detail = format!("this node cannot hand over its data: {reason}");
            return Progress::Pointless(Error::not_serving(detail));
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

        let leaving = self.leaving_together(snapshot).into_iter().collect();
        let Err(error) = self.services.layouts.decommission(leaving).await else { return Progress::Waiting };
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

    /// Returns this node and the other stopping members of a fleet. Some must wait for a later layout if one that drops
    /// most of a bucket's replicas would end its feed.
    fn leaving_together(&self, snapshot: &LayoutSnapshot) -> BTreeSet<StoreId> {
        let newest = snapshot.newest();
        let up = self.node.peers.up();
        let leaves_too = |store| up.is_up(store) && self.node.fleet.as_ref().is_some_and(|it| it.is_leaving(store));
        let members = newest.members().iter().map(|member| member.store);
        let mut others: Vec<StoreId> = members.filter(|store| *store != snapshot.me && leaves_too(*store)).collect();

        loop {
            let leaving = others.iter().copied().chain([snapshot.me]).collect();
            let ends_feed = |next: Layout| newest.feeds().any(|(bucket, _)| drops_majority(newest, &next, bucket));
            let has_feeds = newest.feeds().next().is_some();
            if !(has_feeds && change::leave(&snapshot.chain, &leaving).is_ok_and(ends_feed)) || others.pop().is_none() {
                return leaving;
            }
        }
    }

    /// Returns whether a fleet should admit its waiting instances first, because too few members would be left.
    fn awaits_joiners(&self, snapshot: &LayoutSnapshot, staying: usize) -> bool {
        let node = self.node;
        let Some(fleet) = &node.fleet else { return false };
        if !snapshot.reaches_majority(&node.peers.up()) {
            return false;
        }

        let waited = node.env.clock.now().since(self.began);
        if node.cluster_service.joiners().now().iter().all(|joiner| joiner.by_plan) {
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
        let query = |member: &Member| peers.call_for_answer(member.store, &Layouts { since }, RPC_TIMEOUT);
        let members = snapshot.newest().members().iter();
        let calls: Vec<_> = members.filter(|member| up.is_up(member.store)).map(query).collect();
        let oldest = join_all(calls).await.into_iter().flatten().map(|answer| answer.newest_layout).min();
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
