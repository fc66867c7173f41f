//! Draining before shutdown: reject new requests, finish those in flight and hand off hints.
//!
//! A drained node keeps working as a replica, so quorums are unaffected until it stops. Peers learn of the drain from
//! the next heartbeat and stop forwarding requests to it. Clients are directed to other nodes.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Node;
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
}

impl DrainAdmin for Node {
    fn drain_view(&self) -> DrainView {
        let inner = &self.inner;
        // Read this before the hints, so that a write finishing in between appears in one of the two.
        let under_way = inner.coordinator.in_flight() as u64;
        let (me, up) = (inner.replica.identity().store(), inner.peers.up());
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
        let snapshot = inner.layout_manager.snapshot();
        // A single-node cluster has no remaining quorum to put at risk.
        let live =
            snapshot.iter().flat_map(|snapshot| snapshot.chain.live()).filter(|layout| layout.members().len() > 1);
        // Exclude draining peers, which are about to stop, degraded peers, and recovering peers, because heartbeats do
        // not report which of their partitions are unsynced.
        let stays = |store| {
            store != me
                && up.degradation(store).is_none()
                && up.get(store).is_some_and(|peer| peer.up && !peer.mood.draining && !peer.mood.in_doubt)
        };
        let short = live.flat_map(|layout| unavailable_partitions(layout, stays));
        let mut risks: Vec<String> = short.map(|short| short.to_string()).collect();
        let members = snapshot.iter().flat_map(|snapshot| snapshot.newest().members());
        let in_doubt = members.filter(|member| up.get(member.store).is_some_and(|peer| peer.up && peer.mood.in_doubt));
        let in_doubt: Vec<&str> = in_doubt.map(|member| member.name.as_str()).collect();
        if !risks.is_empty() && !in_doubt.is_empty() {
            let names = in_doubt.join(", ");
            risks.push(format!(
                "up, but not serving reads for partitions that are still syncing: {names} (see `quorate doctor`)"
            ));
        }
        if !risks.is_empty() {
            let members = snapshot.iter().flat_map(|snapshot| snapshot.newest().members());
            let degraded = members.filter_map(|member| Some((&member.name, up.degradation(member.store)?)));
            risks.extend(degraded.map(|(name, cause)| format!("{name} is up, but degraded: {cause}")));
        }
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
