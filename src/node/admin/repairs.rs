//! The repair admin API: starts on-demand anti-entropy runs and tracks their progress.
//!
//! A node runs at most [`MAX_CONCURRENT`] repairs and keeps the last [`MAX_HISTORY`] in memory.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use crate::dynamo::repair::{Repaired, Scope, Worker};
use crate::kv::admin::layouts::OperationView;
use crate::kv::admin::{REPAIR_ID, RepairBegun, RepairRequest, RepairView};
use crate::kv::{Error, ErrorCode};
use crate::node::Node;
use crate::node::lifecycle::workers::Workers;
use crate::node::state::NodeState;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Mono, PartitionId};

/// Maximum number of running repairs. They interleave one replica pair at a time.
const MAX_CONCURRENT: usize = 4;
/// Number of repairs kept for status queries.
const MAX_HISTORY: usize = 32;
/// Maximum wait for the recovery worker to discard unrecoverable keys.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A running or finished on-demand repair.
#[derive(Debug)]
struct RepairOperation {
    id: String,
    dry_run: bool,
    /// Number of replica pairs to compare.
    total: u64,
    began: Mono,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    done: Repaired,
    given_up: u64,
    /// `None` while running, `Some(None)` on success, or the reason that the repair is incomplete.
    outcome: Option<Option<String>>,
}

impl RepairOperation {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

#[doc(hidden)]
impl Node {
    /// Starts comparing this node's data with the other replicas and repairing differences.
    pub fn begin_repair(&self, request: RepairRequest) -> Result<RepairBegun, Error> {
        self.services().repairs.begin(request)
    }

    /// Returns the progress of a repair.
    pub fn repair_operation(&self, id: &str) -> Result<OperationView, Error> {
        self.services().repairs.operation(id)
    }
}

/// The recent repairs started on this node.
pub(crate) struct RepairOperations {
    node: Arc<NodeState>,
    history: Mutex<VecDeque<Arc<RepairOperation>>>,
}

impl RepairOperations {
    pub(crate) fn new(node: &Arc<NodeState>) -> Self {
        Self { node: Arc::clone(node), history: Mutex::default() }
    }

    fn begin(self: &Arc<Self>, request: RepairRequest) -> Result<RepairBegun, Error> {
        let workers = self.node.workers.get();
        let workers = workers.ok_or_else(|| Error::not_serving("this node is not serving yet"))?;
        let scope = self.repair_scope(&request)?;
        if self.is_anti_entropy_paused() {
            let detail = format!(
                "anti-entropy is paused on {}: resume it with `quorate workers resume anti-entropy`",
                self.node.config.node.name
            );
            return Err(Error::refused(ErrorCode::Paused, detail));
        }

        let total = match workers.anti_entropy.pairs(&scope) {
            Some(pairs) => pairs,
            // The layout change may be blocked on exactly this unrecoverable data.
            None if request.accept_data_loss => 0,
            None => {
                let detail = "cannot repair during a layout change; wait for it to finish (`quorate layout show`)";
                return Err(Error::refused(ErrorCode::LayoutRefused, detail));
            }
        };

        let node = &self.node;
        let operation = Arc::new(RepairOperation {
            id: format!("{REPAIR_ID}{:016x}", node.env.entropy.u64()),
            dry_run: scope.dry_run,
            total,
            began: node.env.clock.now(),
            state: Mutex::default(),
        });

        {
            let mut repairs = self.history.lock();
            let running = repairs.iter().filter(|repair| repair.state().outcome.is_none()).count();
            if running >= MAX_CONCURRENT {
                let detail = format!("{running} repairs are already running on this node; wait for one to finish");
                return Err(Error::overloaded(detail));
            }
            if repairs.len() >= MAX_HISTORY
                && let Some(oldest) = repairs.iter().position(|repair| repair.state().outcome.is_some())
            {
                repairs.remove(oldest);
            }
            repairs.push_back(Arc::clone(&operation));
        }

        let id = operation.id.clone();
        let give_up = if request.accept_data_loss { scope.partition } else { None };
        node.env.tasks.spawn(Arc::clone(self).run_repair(operation, scope, give_up));
        Ok(RepairBegun { id, node: node.config.node.name.clone() })
    }

    fn operation(&self, id: &str) -> Result<OperationView, Error> {
        let found = self.history.lock().iter().find(|repair| repair.id == id).cloned();
        found.map(|operation| self.repair_view(&operation)).ok_or_else(|| unknown_repair(id))
    }

    fn repair_scope(&self, request: &RepairRequest) -> Result<Scope, Error> {
        let RepairRequest { bucket, partition, dry_run, once, accept_data_loss } = request.clone();
        let bucket =
            bucket.map(|name| Bucket::new(&name).map_err(|error| Error::bad_parameter(format!("bucket: {error}"))));
        let q = self.node.config.cluster.partitions;
        if let Some(partition) = partition.filter(|partition| *partition >= q) {
            return Err(Error::bad_parameter(format!("partition must be 0 to {}, got {partition}", q - 1)));
        }

        if accept_data_loss && (partition.is_none() || dry_run || bucket.is_some()) {
            let detail = "accept_data_loss requires a partition and cannot be combined with dry_run or bucket";
            return Err(Error::bad_parameter(detail));
        }
        Ok(Scope { bucket: bucket.transpose()?, partition: partition.map(PartitionId), dry_run, once })
    }

    async fn run_repair(self: Arc<Self>, operation: Arc<RepairOperation>, scope: Scope, give_up: Option<PartitionId>) {
        let Some(workers) = self.node.workers.get() else { return };
        let mut left = None;
        if let Some(partition) = give_up {
            let abandoned;
            (abandoned, left) = self.discard_unrecoverable_keys(workers, partition).await;
            operation.state().given_up = abandoned;
        }

        let on_progress = |done: &Repaired| operation.state().done = *done;
        let (done, reason) = match workers.anti_entropy.pairs(&scope) {
            // Anti-entropy does not run during a layout change.
            None if give_up.is_some() => (Repaired::default(), None),
            _ => workers.anti_entropy.repair_with_progress(&scope, &on_progress).await,
        };

        let mut state = operation.state();
        state.done = done;
        let unfinished = || {
            let reason =
                reason.as_deref().unwrap_or("a replica may be resyncing, or reindexing a bucket whose n changed");
            format!("{} replica pairs could not be fully compared: {reason}", done.unfinished)
        };
        let compared = match (done.unfinished, done.failed) {
            (1.., _) => Some(unfinished()),
            (0, 1..) => Some(format!("{} differing keys could not be repaired; run the repair again", done.failed)),
            (0, 0) => None,
        };
        let reason: Vec<String> = left.into_iter().chain(compared).collect();
        state.outcome = Some((!reason.is_empty()).then(|| reason.join("; ")));
    }

    /// Has the recovery worker discard a partition's quarantined keys that no owner can supply. Returns the number
    /// discarded and, if recovery is still incomplete, the reason.
    async fn discard_unrecoverable_keys(&self, workers: &Workers, partition: PartitionId) -> (u64, Option<String>) {
        let Workers { recovery, .. } = workers;
        let node = &self.node;

        let before = recovery.given_up.load(Ordering::Relaxed);
        let began = node.env.clock.wall();
        let accepted = recovery.accept_loss(partition);
        let worker = node.worker_registry.named("mending");
        worker.iter().for_each(Worker::run);

        let health = node.replica.health();
        let left = || health.quarantined().iter().filter(|(at, _)| *at == partition).count();
        let unsynced = || !health.is_synced(partition);
        let paused = || worker.as_ref().is_some_and(Worker::is_paused);
        let has_ended = || left() == 0 && !unsynced() || paused();
        node.env.deadline_in(DISCARD_TIMEOUT).wait_until(POLL_INTERVAL, has_ended).await;
        let left = left();
        let unsynced = unsynced();
        drop(accepted);

        let given_up = recovery.given_up.load(Ordering::Relaxed) - before;
        if left == 0 && !unsynced {
            return (given_up, None);
        }

        let reason = if paused() {
            let node = &node.config.node.name;
            format!(
                "the recovery worker is paused on {node}; run `quorate workers resume mending`, then run \
                     the repair again"
            )
        } else if let Some((error, at)) = worker.as_ref().and_then(|worker| worker.log().error)
            && at >= began
        {
            format!("{error}; fix that, then run the repair again")
        } else {
            "not all other owners have been queried yet; run the repair again".to_owned()
        };
        let reason = match left {
            0 => format!("partition {partition} is not synced yet: {reason}"),
            left => format!("{left} keys of partition {partition} still cannot be read: {reason}"),
        };
        (given_up, Some(reason))
    }

    fn is_anti_entropy_paused(&self) -> bool {
        self.node.worker_registry.named("anti-entropy").is_some_and(|worker| worker.is_paused())
    }

    fn repair_view(&self, operation: &RepairOperation) -> OperationView {
        let state = operation.state();
        let Repaired { compared, differed, keys, repaired, failed, bytes, unfinished } = state.done;
        let total = operation.total;
        let label = match &state.outcome {
            None => "running",
            Some(None) => "done",
            Some(Some(_)) => "incomplete",
        };
        let paused = self.is_anti_entropy_paused();
        let error = match &state.outcome {
            Some(reason) => reason.clone(),
            None => paused
                .then(|| "anti-entropy is paused on this node; the repair continues when it is resumed".to_owned()),
        };

        let running = self.node.env.clock.now().since(operation.began).as_secs_f64();
        let eta = running * total.saturating_sub(compared) as f64 / compared as f64;
        OperationView {
            id: operation.id.clone(),
            state: label.to_owned(),
            done: if label == "done" { total } else { compared.min(total) },
            total,
            eta_s: (label == "running" && compared > 0).then_some(eta.ceil() as u64),
            error,
            repair: Some(RepairView {
                node: self.node.config.node.name.clone(),
                dry_run: operation.dry_run,
                compared,
                differed,
                keys,
                repaired,
                failed,
                bytes,
                unfinished,
                given_up: state.given_up,
            }),
            ..OperationView::default()
        }
    }
}

fn unknown_repair(id: &str) -> Error {
    let detail = format!("repair {id:?} not found; query the node that started it (only recent repairs are kept)");
    Error::refused(ErrorCode::NotKnown, detail)
}
