//! The snapshot admin API: starts cluster snapshots and tracks their progress.
//!
//! A node runs one snapshot at a time and keeps the last [`MAX_HISTORY`] operations in memory.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, MutexGuard};

use tokio_util::sync::CancellationToken;

use crate::dynamo::repair::{Required, SnapshotRoundProgress, SnapshotWaitReason, Snapshots};
use crate::kv::admin::layouts::OperationView;
use crate::kv::admin::{
    SNAPSHOT_ID, SnapshotBegun, SnapshotMember, SnapshotRequest, SnapshotView, SnapshotsView, UnreachableMember,
};
use crate::kv::wire::date;
use crate::kv::{Error, ErrorCode};
use crate::node::Node;
use crate::node::state::NodeState;
use crate::platform::env::BoxFuture;
use crate::protocol::snapshot::{Manifest, NAME_MAX, SnapshotStep, is_valid_name};
use crate::protocol::types::sync::Mutex;

/// Number of snapshot operations kept for status queries.
const MAX_HISTORY: usize = 32;
/// Number of steps that each member performs in a snapshot.
const STEPS: u64 = 4;

/// A running or finished snapshot operation.
#[derive(Debug, Default)]
struct SnapshotOperation {
    id: String,
    name: String,
    state: Mutex<State>,
    cancel: CancellationToken,
    /// Cancelled once the operation has an outcome.
    ended: CancellationToken,
}

#[derive(Debug, Default)]
struct State {
    progress: Option<SnapshotRoundProgress>,
    outcome: Option<Result<Manifest, String>>,
}

impl SnapshotOperation {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn view(&self) -> OperationView {
        let state = self.state();
        let id = self.id.clone();
        let base = OperationView::default();
        match &state.outcome {
            Some(Ok(manifest)) => {
                let all = manifest.members.iter().map(|member| member.name.clone()).collect();
                let state = "done".to_owned();
                let total = STEPS * manifest.members.len() as u64;
                OperationView { id, state, done: total, total, snapshot: Some(view(manifest, &all)), ..base }
            }
            Some(Err(reason)) => OperationView { id, state: "failed".into(), error: Some(reason.clone()), ..base },
            None => {
                let mut done = 0;
                let mut total = 0;
                let mut error = None;
                if let Some(made) = state.progress {
                    total = STEPS * made.members;
                    match made.step {
                        Ok(step) => done = steps_before(step) * made.members + made.done,
                        Err(SnapshotWaitReason::OneLayout) => {
                            error = Some("waiting for a layout change to finish".into())
                        }
                        Err(SnapshotWaitReason::Another) => {
                            error = Some("waiting for another snapshot to finish".into())
                        }
                    }
                }
                OperationView { id, state: "running".into(), done, total, error, ..base }
            }
        }
    }
}

const fn steps_before(step: SnapshotStep) -> u64 {
    match step {
        SnapshotStep::Open => 0,
        SnapshotStep::Copy => 1,
        SnapshotStep::Weigh => 2,
        SnapshotStep::Finish => 3,
    }
}

fn view(manifest: &Manifest, holders: &BTreeSet<String>) -> SnapshotView {
    let member = |member: &crate::protocol::snapshot::MemberCopy| SnapshotMember {
        name: member.name.clone(),
        kept: holders.contains(&member.name),
        bytes: member.bytes,
        new_bytes: member.new_bytes,
    };
    let members: Vec<SnapshotMember> = manifest.members.iter().map(member).collect();
    SnapshotView {
        id: manifest.id.clone(),
        name: manifest.name.clone(),
        began: manifest.began.clone(),
        layout: manifest.layout,
        complete: members.iter().all(|member| member.kept),
        bytes: members.iter().map(|member| member.bytes).sum(),
        new_bytes: members.iter().map(|member| member.new_bytes).sum(),
        members,
    }
}

#[doc(hidden)]
impl Node {
    /// Starts a snapshot of all members.
    pub fn begin_snapshot(&self, request: SnapshotRequest) -> Result<SnapshotBegun, Error> {
        self.services().snapshots.begin(request, Required::All)
    }

    /// Returns the progress of a snapshot operation.
    pub fn snapshot_operation(&self, id: &str) -> Result<OperationView, Error> {
        self.services().snapshots.operation(id)
    }

    /// Lists the snapshots on all members.
    pub fn snapshots(&self) -> BoxFuture<'_, Result<SnapshotsView, Error>> {
        self.with_services(move |services| Box::pin(services.snapshots.list()))
    }

    /// Removes a snapshot from all members and returns the remaining ones.
    pub fn remove_snapshot(&self, name: String) -> BoxFuture<'_, Result<SnapshotsView, Error>> {
        self.with_services(move |services| Box::pin(services.snapshots.remove(name)))
    }
}

/// The recent snapshot operations started on this node.
pub(crate) struct SnapshotOperations {
    node: Arc<NodeState>,
    history: Mutex<VecDeque<Arc<SnapshotOperation>>>,
}

impl SnapshotOperations {
    pub(crate) fn new(node: &Arc<NodeState>) -> Self {
        Self { node: Arc::clone(node), history: Mutex::default() }
    }

    /// Starts a snapshot in the background.
    pub(crate) fn begin(&self, request: SnapshotRequest, required: Required) -> Result<SnapshotBegun, Error> {
        let node = &self.node;
        if node.fleet.is_some() {
            let detail = "a fleet keeps its data only in memory, so it has no snapshots or backups; save each bucket with `quorate export`";
            return Err(Error::bad_parameter(detail));
        }
        let snapshots = self.snapshot_runner()?;

        // The name becomes a directory name, so avoid colons.
        let now = || date::rfc3339(node.env.clock.wall()).replace(':', "-");
        let name = request.name.unwrap_or_else(now);
        if !is_valid_name(&name) {
            let detail = format!(
                "a snapshot name must be 1 to {NAME_MAX} letters, digits, '.', '_' or '-' and must not start \
                 with '.', got {name:?}"
            );
            return Err(Error::bad_parameter(detail));
        }

        let id = format!("{SNAPSHOT_ID}{:016x}", node.env.entropy.u64());
        let operation = Arc::new(SnapshotOperation { id, name, ..SnapshotOperation::default() });
        {
            let mut history = self.history.lock();
            if let Some(other) = history.iter().find(|other| other.state().outcome.is_none()) {
                let detail = format!("snapshot {} is in progress on this node; wait for it to finish", other.name);
                return Err(Error::overloaded(detail));
            }
            if history.len() >= MAX_HISTORY {
                history.pop_front();
            }
            history.push_back(Arc::clone(&operation));
        }

        let id = operation.id.clone();
        let name = operation.name.clone();
        node.env.tasks.spawn(async move {
            let report_progress = |made: SnapshotRoundProgress| operation.state().progress = Some(made);
            let ended = snapshots.make(&operation.name, required, &operation.cancel, &report_progress).await;
            operation.state().outcome = Some(ended);
            operation.ended.cancel();
        });
        Ok(SnapshotBegun { id, name, node: node.config.node.name.clone() })
    }

    fn operation(&self, id: &str) -> Result<OperationView, Error> {
        let found = self.history.lock().iter().find(|operation| operation.id == id).cloned();
        found.map(|operation| operation.view()).ok_or_else(|| unknown_snapshot(id))
    }

    async fn list(&self) -> Result<SnapshotsView, Error> {
        let kept = self.snapshot_runner()?.list().await;
        let kept = kept.map_err(Error::not_serving)?;
        Ok(SnapshotsView {
            node: self.node.config.node.name.clone(),
            snapshots: kept.snapshots.iter().map(|(manifest, holders)| view(manifest, holders)).collect(),
            unheard: kept.unheard.into_iter().map(|(name, why)| UnreachableMember { name, why }).collect(),
        })
    }

    async fn remove(&self, name: String) -> Result<SnapshotsView, Error> {
        let is_running =
            |operation: &&Arc<SnapshotOperation>| operation.name == name && !operation.ended.is_cancelled();
        let running = self.history.lock().iter().find(is_running).cloned();
        if let Some(operation) = &running {
            operation.cancel.cancel();
            operation.ended.cancelled().await;
        }

        let before = self.list().await?;
        if !before.snapshots.iter().any(|snapshot| snapshot.name == name) {
            return if running.is_some() { Ok(before) } else { Err(unknown_snapshot(&name)) };
        }

        self.snapshot_runner()?.remove(&name).await.map_err(|reason| {
            let detail =
                format!("the snapshot was not removed from all members: {reason}; retry when they are available");
            Error::new(ErrorCode::NotServing, crate::kv::Outcome::Unknown, detail)
        })?;
        self.list().await
    }

    fn snapshot_runner(&self) -> Result<Snapshots, Error> {
        let workers = self.node.workers.get();
        let workers = workers.ok_or_else(|| Error::not_serving("this node is not serving yet"))?;
        Ok(workers.snapshots.clone())
    }
}

fn unknown_snapshot(name: &str) -> Error {
    let detail = format!("snapshot {name:?} not found; see `quorate snapshot list`");
    Error::refused(ErrorCode::NotKnown, detail)
}
