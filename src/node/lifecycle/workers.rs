//! Starts and configures a member's background workers.

use std::sync::Arc;

use tracing::error;

use crate::dynamo::cluster::{AutoLayout, NodeContext, start_format_5};
use crate::dynamo::repair::{
    self, AntiEntropy, AntiEntropyOptions, HintOptions, Hints, Reaper, ReaperOptions, RecoveryState, Scrub,
    ScrubOptions, Snapshots, Transfers,
};
use crate::node::state::NodeState;

/// Handles to a member's background workers.
pub(crate) struct Workers {
    pub(crate) transfers: Transfers,
    pub(crate) anti_entropy: AntiEntropy,
    pub(crate) hints: Hints,
    pub(crate) recovery: Arc<RecoveryState>,
    /// `None` if the stored scrub report could not be read.
    pub(crate) scrub: Option<Scrub>,
    pub(crate) reaper: Reaper,
    pub(crate) auto_layout: AutoLayout,
    pub(crate) snapshots: Snapshots,
}

impl Workers {
    pub(crate) fn start(node: &Arc<NodeState>) -> Self {
        let window = node.config.cluster.idempotency_window;
        let NodeState { env, layout_manager, peers, config, worker_registry, .. } = &**node;
        let rate = config.node.transfer_rate as u64;
        let context = NodeContext::of(layout_manager);

        let recovery = repair::spawn_recovery(&context, worker_registry, window);
        let transfers = Transfers::spawn(&context, worker_registry, window, rate);
        repair::spawn_cleanup(&context, worker_registry);
        if let Err(error) = repair::spawn_purging(&context, worker_registry) {
            error!(failed = %error, "cannot start deleting the data of purged buckets: disk read failed");
        }
        repair::spawn_expiry(&context, worker_registry);
        repair::spawn_reclaiming(&context, &node.gossiper);

        let options = ReaperOptions {
            linger: config.node.collect_linger,
            idempotency_window: window,
            max_clock_drift: config.cluster.max_clock_drift,
        };
        let reaper = Reaper::spawn(&context, worker_registry, options);

        let options = AntiEntropyOptions {
            idempotency_window: window,
            interval: config.node.repair_interval,
            rate: config.node.repair_rate as u64,
        };
        let anti_entropy = AntiEntropy::spawn(&context, worker_registry, reaper.clone(), options);

        let options = HintOptions {
            window: config.node.hint_window,
            idempotency_window: config.cluster.idempotency_window,
            rate: config.node.hint_rate as u64,
        };
        let hints = Hints::spawn(&context, worker_registry, options);

        let options = ScrubOptions { interval: config.node.scrub_interval, rate: config.node.scrub_rate as u64 };
        let scrub = Scrub::spawn(&context, worker_registry, options)
            .inspect_err(|error| error!(failed = %error, "cannot start the scrub worker: disk read failed"))
            .ok();

        let shared = Arc::clone(node);
        env.tasks.spawn(async move { shared.feeds.trim_logs(|| shared.options.load().changes.clone()).await });
        repair::spawn_compaction(&context, worker_registry);
        repair::spawn_indexing(&context, worker_registry);
        env.tasks.spawn(start_format_5(layout_manager.clone()));

        let snapshots = Snapshots::spawn(&context);
        let joiners = node.cluster_service.joiners().clone();
        let auto_layout =
            AutoLayout::start(env, layout_manager.clone(), peers.clone(), joiners, node.auto_join.clone());
        Self { transfers, anti_entropy, hints, recovery, scrub, reaper, auto_layout, snapshots }
    }
}

/// Applies the current rate limits and intervals to the background workers.
pub(super) fn configure_workers(node: &NodeState) {
    let Some(workers) = node.workers.get() else { return };
    let config = node.current_config.load();
    let config = &config.node;

    for (name, rate) in [
        ("transfers", config.transfer_rate),
        ("hints", config.hint_rate),
        ("anti-entropy", config.repair_rate),
        ("scrub", config.scrub_rate),
    ] {
        if let Some(worker) = node.worker_registry.named(name) {
            worker.set_rate(rate as u64);
        }
    }

    workers.hints.set_window(config.hint_window);
    workers.anti_entropy.set_interval(config.repair_interval);
    if let Some(scrub) = &workers.scrub {
        scrub.set_interval(config.scrub_interval);
    }
}
