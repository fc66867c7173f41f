//! The worker admin API: lists, pauses, resumes and triggers background workers.

use std::time::Duration;

use tracing::info;

use crate::dynamo::repair::{Report, Worker, WorkerStatus};
use crate::kv::Error;
use crate::kv::admin::{ScrubView, WorkerCommand, WorkerView, WorkersView, unknown_worker};
use crate::kv::wire::date;
use crate::node::Node;
use crate::node::state::NodeState;

#[doc(hidden)]
impl Node {
    /// Lists this node's background workers.
    pub fn workers_view(&self) -> WorkersView {
        let workers = self.services().state.worker_registry.all().iter().map(view).collect();
        WorkersView {
            node: self.services().state.config.node.name.clone(),
            workers,
            scrub: scrub_view(&self.services().state),
        }
    }

    /// Pauses, resumes or triggers a worker and returns its new status.
    pub fn steer(&self, name: &str, command: WorkerCommand) -> Result<WorkerView, Error> {
        let node = &self.services().state;
        let worker = node.worker_registry.named(name).ok_or_else(|| unknown_worker(name, &self.workers_view()))?;

        info!(worker = name, told = command.as_str(), "received a worker control command");
        match command {
            WorkerCommand::Pause => worker.pause(),
            WorkerCommand::Resume => worker.resume(),
            WorkerCommand::Run => worker.run(),
        }

        node.publish_heartbeat_flags();
        Ok(view(&worker))
    }

    /// Pauses a worker, which resumes by itself after `time` unless it was already paused without a time limit.
    pub fn pause_for(&self, name: &str, time: Duration) -> Result<WorkerView, Error> {
        let node = &self.services().state;
        let worker = node.worker_registry.named(name).ok_or_else(|| unknown_worker(name, &self.workers_view()))?;

        info!(worker = name, ?time, "pausing a worker for a limited time");
        worker.pause_for(time);
        node.publish_heartbeat_flags();
        Ok(view(&worker))
    }
}

fn view(worker: &Worker) -> WorkerView {
    let WorkerStatus { progress, runs, ended, error, .. } = worker.log();
    WorkerView {
        name: worker.name().into(),
        about: worker.description().into(),
        state: worker.state().into(),
        done: progress.map(|(done, _)| done),
        total: progress.map(|(_, total)| total),
        rate: worker.rate(),
        runs,
        ended: ended.map(date::rfc3339),
        error: error.as_ref().map(|(reason, _)| reason.clone()),
        error_at: error.map(|(_, at)| date::rfc3339(at)),
    }
}

/// Returns the report of the current or last scrub, or `None` if none has started.
pub(super) fn scrub_view(node: &NodeState) -> Option<ScrubView> {
    let report = node.workers.get()?.scrub.as_ref()?.report();
    let Report { began, ended, keys, bytes, found, waiting, index, disagreed, leaves, gaps, .. } = report;
    Some(ScrubView {
        began: date::rfc3339(began?),
        ended: ended.map(date::rfc3339),
        keys,
        bytes,
        found,
        mended: found.saturating_sub(waiting),
        waiting,
        index_entries: index,
        disagreeing: disagreed,
        leaves,
        gaps,
    })
}
