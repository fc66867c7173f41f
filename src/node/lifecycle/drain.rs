//! Draining before shutdown: reject new requests, finish those in flight and hand off hints.
//!
//! A drained node keeps working as a replica, so quorums are unaffected until it stops. Peers learn of the drain from
//! the next heartbeat and stop forwarding requests to it. Clients are directed to other nodes.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::margin::{Impairment, Stopping, describe_buckets_without_margin, impaired_members};
use crate::dynamo::cluster::LayoutSnapshot;
use crate::dynamo::peers::HEARTBEAT_EVERY;
use crate::kv::admin::{DrainView, HintsLeft};
use crate::node::Node;
use crate::node::buckets::catalog::Catalog;
use crate::node::state::NodeState;
use crate::platform::env::Bug;
use crate::protocol::ring::risk::unavailable_partitions;
use crate::protocol::ring::{BucketKind, BucketSettings};
use crate::protocol::types::Mono;

/// Longest wait at shutdown for the peers to learn of the drain.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[doc(hidden)]
impl Node {
    /// Returns the drain progress.
    pub fn drain_view(&self) -> DrainView {
        let services = self.services();
        let node = &services.state;
        // Read this before the hints, so that a write finishing in between appears in one of the two.
        let under_way = node.coordinator.in_flight() as u64;
        let up = node.peers.up();
        let waiting = node.replica.hints().targets().into_iter().filter(|(store, _)| up.is_up(*store));
        let hints: Vec<HintsLeft> = waiting
            .map(|(store, waiting)| HintsLeft { node: node.layout_manager.name(store), keys: waiting.keys })
            .collect();

        // After two heartbeats, every reachable peer knows about the drain.
        let announced_at = Mono(node.draining_since.load(Ordering::Acquire)) + HEARTBEAT_EVERY * 2;
        let state = if !node.is_draining() {
            "serving"
        } else if under_way > 0 || !hints.is_empty() || node.env.clock.now() < announced_at {
            "draining"
        } else {
            "drained"
        };

        let risks = node
            .layout_manager
            .snapshot()
            .map(|snapshot| list_stop_risks(node, &services.catalog, &snapshot))
            .unwrap_or_default();
        DrainView { node: node.config.node.name.clone(), state: state.into(), under_way, hints, risks }
    }

    /// Stops or resumes accepting new client requests.
    pub fn set_draining(&self, drains: bool) -> DrainView {
        if drains {
            self.drain();
        } else {
            self.services().state.draining.store(false, Ordering::Release);
            self.services().state.publish_heartbeat_flags();
        }
        self.drain_view()
    }
}

/// Stops accepting client requests. Requests in flight continue.
pub(crate) fn begin(node: &NodeState) {
    if !node.is_draining() {
        node.draining_since.store(node.env.clock.now().0, Ordering::Release);
        node.draining.store(true, Ordering::Release);
        node.watches.interrupt();
        node.feeds.interrupt();
    }
    node.publish_heartbeat_flags();
}

/// Waits until the peers know that this node is draining. A write that is forwarded to it as it stops has an unknown
/// outcome and cannot be retried. Nothing is forwarded while every member owns every key, except atomic operations.
pub(super) async fn wait_until_peers_stop_forwarding(node: &NodeState, deadline: Mono) {
    let env = &node.env;
    let Some(snapshot) = node.layout_manager.snapshot() else { return };
    let layout = snapshot.newest();
    let spec = layout.spec();

    let forwards = |settings: &BucketSettings| {
        settings.effective_n(layout) < layout.members().len()
            || matches!(settings.kind(), BucketKind::Linearizable | BucketKind::Cache)
    };
    let mut buckets = spec.buckets.values().chain([&spec.default_bucket]);
    let may_forward = snapshot.chain.live().len() > 1 || buckets.any(forwards);
    if !may_forward || node.is_leaving.get() || env.buggify.injects(Bug::StopWithoutNotice) {
        return;
    }

    let deadline = deadline.min(env.clock.now() + NOTICE_TIMEOUT);
    env.deadline(deadline).wait_until(POLL_INTERVAL, || node.peers.are_flags_known()).await;
}

/// Lists the reasons that stopping this node would make requests fail.
fn list_stop_risks(node: &NodeState, catalog: &Catalog, snapshot: &LayoutSnapshot) -> Vec<String> {
    let up = node.peers.up();
    let stays = |store| store != snapshot.me && Impairment::of(store, snapshot, &up).is_none();
    // A single-node cluster has no remaining quorum to put at risk.
    let live = snapshot.chain.live().iter().filter(|layout| layout.members().len() > 1);
    let shortfalls = live.flat_map(|layout| unavailable_partitions(layout, stays));
    let mut risks: Vec<String> = shortfalls.map(|shortfall| shortfall.to_string()).collect();
    if risks.is_empty() {
        return describe_buckets_without_margin(node, catalog, snapshot.newest(), Stopping::ThisNode)
            .into_iter()
            .collect();
    }

    // Explain why members that appear to be running were not counted.
    let running = impaired_members(snapshot, &up).into_iter().filter(|member| member.impairment != Impairment::Down);
    risks.extend(running.map(|member| member.to_string()));
    risks
}
