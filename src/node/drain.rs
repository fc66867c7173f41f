//! Draining before shutdown: reject new requests, finish those in flight and hand off hints.
//!
//! A drained node keeps working as a replica, so quorums are unaffected until it stops. Peers learn of the drain from
//! the next heartbeat and stop forwarding requests to it. Clients are directed to other nodes.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Node;
use super::margin::{Impairment, Stopping, impaired_members};
use crate::dynamo::cluster::LayoutSnapshot;
use crate::dynamo::peers::HEARTBEAT_EVERY;
use crate::kv::admin::{DrainAdmin, DrainView, HintsLeft};
use crate::platform::env::bugs;
use crate::protocol::ring::risk::unavailable_partitions;
use crate::protocol::types::Mono;

/// Longest wait at shutdown for the peers to learn of the drain.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Node {
    /// Waits until the peers know that this node is draining. A write that is forwarded to it as it stops has an unknown
    /// outcome and cannot be retried. Nothing is forwarded while every member owns every key.
    pub(super) async fn wait_until_peers_stop_forwarding(&self, deadline: Mono) {
        let (env, Some(snapshot)) = (&self.inner.env, self.inner.layout_manager.snapshot()) else { return };
        let (layout, spec) = (snapshot.newest(), snapshot.newest().spec());
        let mut buckets = spec.buckets.values().chain([&spec.default_bucket]);
        let has_non_owners = snapshot.chain.live().len() > 1
            || buckets.any(|settings| settings.effective_n(layout) < layout.members().len());
        if !has_non_owners || env.buggify.breaks(bugs::STOP_WITHOUT_NOTICE) {
            return;
        }
        let deadline = deadline.min(env.clock.now() + NOTICE_TIMEOUT);
        while !self.inner.peers.are_flags_known() && env.clock.now() < deadline {
            env.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Lists the reasons that stopping this node would make requests fail.
    fn list_stop_risks(&self, snapshot: &LayoutSnapshot) -> Vec<String> {
        let up = self.inner.peers.up();
        let stays = |store| store != snapshot.me && Impairment::of(store, snapshot, &up).is_none();
        // A single-node cluster has no remaining quorum to put at risk.
        let live = snapshot.chain.live().iter().filter(|layout| layout.members().len() > 1);
        let shortfalls = live.flat_map(|layout| unavailable_partitions(layout, stays));
        let mut risks: Vec<String> = shortfalls.map(|shortfall| shortfall.to_string()).collect();
        if risks.is_empty() {
            return self.describe_buckets_without_margin(snapshot.newest(), Stopping::ThisNode).into_iter().collect();
        }
        // Explain why members that appear to be running were not counted.
        let running =
            impaired_members(snapshot, &up).into_iter().filter(|member| member.impairment != Impairment::Down);
        risks.extend(running.map(|member| member.to_string()));
        risks
    }
}

impl DrainAdmin for Node {
    fn drain_view(&self) -> DrainView {
        let inner = &self.inner;
        // Read this before the hints, so that a write finishing in between appears in one of the two.
        let under_way = inner.coordinator.in_flight() as u64;
        let up = inner.peers.up();
        let waiting = inner.replica.hints().targets().into_iter().filter(|(store, _)| up.is_up(*store));
        let hints: Vec<HintsLeft> = waiting
            .map(|(store, waiting)| HintsLeft { node: self.inner.layout_manager.name(store), keys: waiting.keys })
            .collect();
        // After two heartbeats, every reachable peer knows about the drain.
        let announced_at = Mono(inner.draining_since.load(Ordering::Acquire)) + HEARTBEAT_EVERY * 2;
        let state = if !inner.draining.load(Ordering::Acquire) {
            "serving"
        } else if under_way > 0 || !hints.is_empty() || inner.env.clock.now() < announced_at {
            "draining"
        } else {
            "drained"
        };
        let risks = inner.layout_manager.snapshot().map(|snapshot| self.list_stop_risks(&snapshot)).unwrap_or_default();
        DrainView { node: inner.config.node.name.clone(), state: state.into(), under_way, hints, risks }
    }

    fn set_draining(&self, drains: bool) -> DrainView {
        if drains {
            self.drain();
        } else {
            self.inner.draining.store(false, Ordering::Release);
            self.publish_heartbeat_flags();
        }
        self.drain_view()
    }
}
