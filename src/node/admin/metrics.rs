//! Updates the gauges that are read on demand, and renders all metrics.

use crate::dynamo::cluster::JoinState;
use crate::node::state::NodeState;
use crate::platform::env::Blocking;
use crate::platform::metrics::{TransportMetrics, process_bytes, set_counter};
use crate::platform::transport::counters::Stats;

pub(super) fn text(node: &NodeState) -> String {
    let metrics = &node.metrics;
    let health = node.replica.health();

    let is_serving = node.join_state() == JoinState::Serving && !node.is_draining();
    metrics.replica.serving.set(i64::from(is_serving && node.peers.has_reached_cluster()));
    metrics.repair.paused.set(gauge(node.worker_registry.all().iter().filter(|worker| worker.is_paused()).count()));
    metrics.replica.quarantined.set(gauge(health.quarantined().len()));
    metrics.replica.unsynced.set(gauge(health.unsynced().len()));

    if let Some((space, reserve)) = health.disk_space().space() {
        metrics.replica.disk_free.set(gauge(space.free));
        metrics.replica.disk_size.set(gauge(space.total));
        metrics.replica.disk_reserve.set(gauge(reserve));
    }

    update_transport_metrics(&metrics.transport, &node.transport.stats());
    // A simulation must not depend on its process.
    if node.env.blocking != Blocking::Inline {
        metrics.upkeep.resident_memory.set(process_bytes("VmRSS:").unwrap_or(0));
    }
    update_storage_metrics(node);
    update_security_metrics(node);

    metrics.replica.queue.set(gauge(node.replica.queued()));
    metrics.replica.read_only.set(i64::from(health.is_read_only()));
    metrics.replica.deletes_only.set(i64::from(health.disk_space().is_below_reserve()));

    let (keys, bytes) = node.replica.hints().total();
    metrics.hints.waiting.set(gauge(keys));
    metrics.hints.owed.set(gauge(node.replica.hints().quorum_counted()));
    metrics.hints.waiting_bytes.set(gauge(bytes));

    let layout = node.layout_manager.newest();
    metrics.peers.members.set(gauge(layout.as_ref().map_or(0, |layout| layout.members().len())));
    metrics.peers.layout.set(gauge(layout.map_or(0, |layout| layout.version())));
    metrics.degradation.set(&node.config.node.name, node.inspector.degraded_members());

    metrics.text()
}

fn gauge(value: impl TryInto<i64>) -> i64 {
    value.try_into().unwrap_or(i64::MAX)
}

fn update_storage_metrics(node: &NodeState) {
    let upkeep = &node.metrics.upkeep;
    upkeep.store_damaged.set(node.replica.upkeep().file_damage().is_some().into());
    upkeep.longest_job.set(node.replica.longest_job().as_secs_f64());
    upkeep.uncounted_partitions.set(gauge(node.replica.upkeep().uncounted_partitions().len()));

    if let Some(stats) = node.replica.storage().figures() {
        let metrics = &node.metrics.store;
        metrics.tables.set(gauge(stats.tables));
        metrics.buffers.set(gauge(stats.buffers));
        metrics.cached.set(gauge(stats.cached));
        metrics.behind.set(gauge(stats.behind));
        metrics.compactions.set(gauge(stats.compactions));
        metrics.stopped.set(stats.stopped.into());
    }
    node.usage.update_metrics();
}

fn update_security_metrics(node: &NodeState) {
    let metrics = &node.metrics.security;
    let policy = node.security.policy();
    #[cfg(tls)]
    let expiry = policy.tls.as_ref().map_or(0, |tls| tls.expires_at());
    #[cfg(not(tls))]
    let expiry = 0;
    metrics.tls_expiry.set(expiry);
    metrics.tls_required.set(policy.requires_tls().into());
    metrics.tokens_checksum.set(policy.tokens_checksum().into());

    let expiries = policy.tokens.iter().flat_map(|tokens| tokens.next_expiries(node.env.clock.wall()));
    node.metrics.token_expiry.set(expiries.map(|(expiry, name)| (name, expiry.unix_seconds())));
    set_counter(&metrics.handshake_failures, node.security.handshake_failures.get());
}

/// Copies the transport's counters into the metrics.
fn update_transport_metrics(metrics: &TransportMetrics, stats: &Stats) {
    metrics.connections.set(gauge(stats.open_inbound + stats.open_outbound));
    for (counter, total) in [
        (&metrics.frames_sent, stats.frames_out),
        (&metrics.frames_received, stats.frames_in),
        (&metrics.bytes_sent, stats.bytes_out),
        (&metrics.bytes_received, stats.bytes_in),
        (&metrics.bad_frames, stats.bad_checksums + stats.bad_frames),
        (&metrics.rejected, stats.rejected_handshakes),
    ] {
        set_counter(counter, total);
    }
}
