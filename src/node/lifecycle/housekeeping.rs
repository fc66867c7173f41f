//! The periodic tasks that run from a node's start.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::node::NodeServices;
use crate::node::state::NodeState;
use crate::protocol::membership::degradation::Cause;
use crate::protocol::pacing::ClientDemand;

/// Interval for refreshing heartbeat flags, layout progress and free disk space.
pub(super) const HOUSEKEEPING_INTERVAL: Duration = Duration::from_millis(250);

/// Periodically updates the heartbeat flags, layout progress and usage.
pub(super) async fn run(services: Arc<NodeServices>) {
    let node = &services.state;
    let mut answered = 0;
    let mut demand = ClientDemand::default();
    loop {
        let now = node.env.clock.now();
        let all = node.metrics.reads.all() + node.metrics.writes.all();
        node.busy.store(demand.record(all - answered), Ordering::Release);
        answered = all;

        node.worker_registry.end_expired_pauses();
        node.publish_heartbeat_flags();
        services.layouts.observe_layouts();
        node.cache.maintain();
        node.watches.maintain();
        node.usage.maintain();

        node.security.policy().warn_of_expiring_tokens(now, || node.env.clock.wall());
        node.security.log_suppressed(node.env.clock.now());
        node.env.clock.sleep(HOUSEKEEPING_INTERVAL).await;
    }
}

/// Periodically measures free disk space, deletes obsolete marks and probes a slow disk. Runs as its own task so that a
/// hung disk does not stall housekeeping.
pub(super) async fn monitor_disk(node: Arc<NodeState>) {
    loop {
        node.env.clock.sleep(HOUSEKEEPING_INTERVAL).await;
        node.replica.measure().await;
        // A mark that stays is found again at the next interval or start.
        let _ = node.replica.isolated_writes().delete_obsolete(&node.replica).await;
        if node.peers.own_degradation() == Some(Cause::SlowDisk) || node.disk_fault().is_some() {
            node.replica.probe_disk().await;
            node.layout_manager.transfer_activity().count_probe(node.env.clock.now());
        }
    }
}
