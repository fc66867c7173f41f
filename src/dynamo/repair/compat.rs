//! Hidden aliases and wrappers that keep released names and signatures compiling. New code must not use them.

use std::sync::Arc;
use std::time::Duration;

use super::{AntiEntropyOptions, HintOptions, Reaper, ReaperOptions, RecoveryState, ScrubOptions, WorkerRegistry};
use crate::dynamo::cluster::{LayoutManager, NodeContext};
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::Replica;
use crate::platform::env::Env;
use crate::platform::metrics::Metrics;
use crate::platform::storage::StorageError;

#[doc(hidden)]
pub use crate::dynamo::repair::{
    DataLossPermit as Accepted, GcBacklog as Waits, GcBlockingNode as HeldUp, HandoffStage as Stage,
    RecoveryState as Mending, SnapshotRoundProgress as Made, SnapshotWaitReason as Before, StoredSnapshots as Kept,
    WorkerRegistry as Roster, WorkerStatus as Log, execute_gc_step as take_step, handle_snapshot_request as take_part,
};

#[doc(hidden)]
impl super::AntiEntropy {
    #[must_use]
    #[allow(clippy::too_many_arguments, reason = "a released signature")]
    pub fn start(
        env: &Env,
        replica: Replica,
        peers: Peers,
        layout_manager: LayoutManager,
        metrics: Arc<Metrics>,
        window: Duration,
        interval: Duration,
        rate: u64,
        reaper: Reaper,
        registry: &WorkerRegistry,
    ) -> Self {
        let context = NodeContext { env: env.clone(), replica, peers, layout_manager, metrics };
        Self::spawn(&context, registry, reaper, AntiEntropyOptions { idempotency_window: window, interval, rate })
    }
    pub async fn repair_and_tell(
        &self,
        scope: &crate::dynamo::repair::Scope,
        on_progress: &(dyn Fn(&crate::dynamo::repair::Repaired) + Send + Sync),
    ) -> (crate::dynamo::repair::Repaired, Option<String>) {
        self.repair_with_progress(scope, on_progress).await
    }
}

#[doc(hidden)]
impl super::Worker {
    pub fn about(&self) -> &'static str {
        self.description()
    }
    pub fn allow(&self, rate: u64) {
        self.set_rate(rate)
    }
}

#[doc(hidden)]
impl Reaper {
    #[must_use]
    pub fn start(
        env: &Env,
        replica: Replica,
        peers: Peers,
        layout_manager: LayoutManager,
        metrics: Arc<Metrics>,
        options: ReaperOptions,
        registry: &WorkerRegistry,
    ) -> Self {
        let context = NodeContext { env: env.clone(), replica, peers, layout_manager, metrics };
        Self::spawn(&context, registry, options)
    }
    pub fn linger(&self) -> Duration {
        self.grace_period()
    }
    pub fn waits(
        &self,
    ) -> std::collections::BTreeMap<crate::protocol::types::PartitionId, crate::dynamo::repair::GcBacklog> {
        self.backlog()
    }
}

#[doc(hidden)]
impl super::Hints {
    #[must_use]
    pub fn start(
        env: &Env,
        replica: Replica,
        peers: Peers,
        layout_manager: LayoutManager,
        metrics: Arc<Metrics>,
        options: HintOptions,
        registry: &WorkerRegistry,
    ) -> Self {
        let context = NodeContext { env: env.clone(), replica, peers, layout_manager, metrics };
        Self::spawn(&context, registry, options)
    }
    pub fn carried(&self) -> u64 {
        self.bytes_in_flight()
    }
}

#[doc(hidden)]
pub fn start(
    env: &Env,
    replica: Replica,
    peers: Peers,
    layout_manager: LayoutManager,
    window: Duration,
    registry: &WorkerRegistry,
) -> Arc<RecoveryState> {
    let context = NodeContext { env: env.clone(), replica, peers, ..NodeContext::of(&layout_manager) };
    super::spawn_recovery(&context, registry, window)
}

#[doc(hidden)]
pub fn clear_leftovers(
    env: &Env,
    replica: Replica,
    peers: Peers,
    layout_manager: LayoutManager,
    registry: &WorkerRegistry,
) {
    let context = NodeContext { env: env.clone(), replica, peers, ..NodeContext::of(&layout_manager) };
    super::spawn_cleanup(&context, registry);
}

#[doc(hidden)]
pub fn start_purging(
    env: &Env,
    replica: Replica,
    layout_manager: LayoutManager,
    metrics: Arc<Metrics>,
    registry: &WorkerRegistry,
) -> Result<(), StorageError> {
    let context = NodeContext { env: env.clone(), replica, metrics, ..NodeContext::of(&layout_manager) };
    super::spawn_purging(&context, registry)
}

#[doc(hidden)]
pub fn start_expiry(env: &Env, replica: Replica, layout_manager: LayoutManager, registry: &WorkerRegistry) {
    let context = NodeContext { env: env.clone(), replica, ..NodeContext::of(&layout_manager) };
    super::spawn_expiry(&context, registry);
}

#[doc(hidden)]
impl super::Scrub {
    pub fn start(
        env: &Env,
        replica: Replica,
        layout_manager: LayoutManager,
        metrics: Arc<Metrics>,
        options: ScrubOptions,
        registry: &WorkerRegistry,
    ) -> Result<Self, StorageError> {
        let context = NodeContext { env: env.clone(), replica, metrics, ..NodeContext::of(&layout_manager) };
        Self::spawn(&context, registry, options)
    }
}

#[doc(hidden)]
impl super::Snapshots {
    #[must_use]
    pub fn start(
        env: &Env,
        replica: Replica,
        peers: Peers,
        layout_manager: LayoutManager,
        metrics: Arc<Metrics>,
    ) -> Self {
        let context = NodeContext { env: env.clone(), replica, peers, layout_manager, metrics };
        Self::spawn(&context)
    }
}

#[doc(hidden)]
impl super::Transfers {
    #[must_use]
    #[allow(clippy::too_many_arguments, reason = "a released signature")]
    pub fn start(
        env: &Env,
        replica: Replica,
        peers: Peers,
        layout_manager: LayoutManager,
        metrics: Arc<Metrics>,
        window: Duration,
        rate: u64,
        registry: &WorkerRegistry,
    ) -> Self {
        let context = NodeContext { env: env.clone(), replica, peers, layout_manager, metrics };
        Self::spawn(&context, registry, window, rate)
    }
}
