//! Admin API for listing and controlling background workers.

use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::kv::{Error, ErrorCode};

/// A command for a background worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WorkerCommand {
    /// Stop at the next safe point, until resumed or the node restarts.
    Pause,
    /// Continue after a pause.
    Resume,
    /// Start the next run now, or on resume if paused.
    Run,
}

impl WorkerCommand {
    /// Every command.
    pub const ALL: [Self; 3] = [Self::Pause, Self::Resume, Self::Run];

    /// Returns the command's name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Run => "run",
        }
    }
}

impl FromStr for WorkerCommand {
    type Err = Error;

    fn from_str(word: &str) -> Result<Self, Error> {
        Self::ALL.into_iter().find(|command| command.as_str() == word).ok_or_else(|| {
            let detail = format!("unknown worker command {word:?}; expected pause, resume or run");
            Error::refused(ErrorCode::NotKnown, detail)
        })
    }
}

/// Returns the error for an unknown worker name, listing the valid ones.
#[must_use]
pub(crate) fn unknown_worker(name: &str, known: &WorkersView) -> Error {
    let names: Vec<&str> = known.workers.iter().map(|worker| worker.name.as_str()).collect();
    let available = if names.is_empty() {
        "no worker has started on this node yet".to_owned()
    } else {
        format!("this node's workers are {}", names.join(", "))
    };
    Error::refused(ErrorCode::NotKnown, format!("unknown worker {name:?}; {available}"))
}

/// The background workers of one node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct WorkersView {
    /// Name of the responding node.
    pub node: String,
    /// Status of each worker. Empty until the node is serving.
    pub workers: Vec<WorkerView>,
    /// Results of the current or most recent scrub, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scrub: Option<ScrubView>,
}

/// Results of a scrub, which reads all stored data to detect corruption.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ScrubView {
    /// Start time (RFC 3339).
    pub began: String,
    /// End time (RFC 3339). Absent while the scrub is running.
    pub ended: Option<String>,
    /// Keys read.
    pub keys: u64,
    /// Bytes of records read.
    pub bytes: u64,
    /// Keys found damaged.
    pub found: u64,
    /// Damaged keys since recovered from other replicas.
    pub mended: u64,
    /// Damaged keys awaiting recovery.
    pub waiting: u64,
    /// Index entries that could not be read, or were missing, and were written again.
    pub index_entries: u64,
    /// Index entries that disagreed with their records. They were rebuilt, and the partition is checked by
    /// anti-entropy.
    #[serde(default)]
    pub disagreeing: u64,
    /// Merkle leaves that could not be read, or were not the sum of their objects, and were recomputed.
    pub leaves: u64,
    /// Partitions with damage that could not be attributed to a key. They are resynced in full from other replicas.
    pub gaps: u64,
}

/// Status of a background worker.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct WorkerView {
    /// Worker name.
    pub name: String,
    /// One-sentence description of the worker.
    pub about: String,
    /// `running`, `idle`, `paused` (until it is resumed, its time limit passes or the node starts again).
    pub state: String,
    /// Progress of the current run in worker-specific units. Absent if idle or unknown.
    pub done: Option<u64>,
    /// Total work of the current run, in the units of `done`.
    pub total: Option<u64>,
    /// Rate limit in bytes per second, or 0 for unlimited. Absent if the worker has no rate setting.
    pub rate: Option<u64>,
    /// Runs that have ended since the node started.
    pub runs: u64,
    /// End time of the last run (RFC 3339).
    pub ended: Option<String>,
    /// Most recent error. Later runs may have succeeded.
    pub error: Option<String>,
    /// Time of the most recent error (RFC 3339).
    pub error_at: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_command_or_worker_error_lists_valid_names() {
        for command in WorkerCommand::ALL {
            assert_eq!(command.as_str().parse::<WorkerCommand>().unwrap(), command);
        }
        let error = "stop".parse::<WorkerCommand>().unwrap_err();
        assert!(error.code == ErrorCode::NotKnown && error.detail.contains("pause, resume or run"), "{error:?}");
        let worker = |name: &str| WorkerView { name: name.into(), ..WorkerView::default() };
        let known = WorkersView { node: "n1".into(), workers: vec![worker("hints"), worker("expiry")], scrub: None };
        let error = unknown_worker("hint", &known);
        assert!(error.detail.contains("hints, expiry"), "{error:?}");
        assert!(unknown_worker("hints", &WorkersView::default()).detail.contains("yet"));
    }
}
