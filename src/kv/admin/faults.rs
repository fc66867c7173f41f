//! Admin API for fault injection on nodes started with `--enable-faults`.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Kind of fault to inject.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FaultKind {
    /// Drop all traffic between the node and a peer.
    Cut,
    /// Delay traffic between the node and a peer by `ms`.
    Slow,
    /// Stop responding to clients and peers. The admin API keeps working.
    Pause,
    /// Stop the node immediately, as in a power failure.
    Kill,
    /// Offset the node's wall clock by `ms`, which may be negative.
    Skew,
    /// Clear injected faults.
    Heal,
}

/// Request to inject a fault.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FaultRequest {
    /// Kind of fault.
    pub kind: FaultKind,
    /// Target node. Defaults to the receiving node, which can also revive another node in the same process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Peer whose link is affected. Defaults to all peers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// Delay or clock offset in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ms: Option<i64>,
}

impl FaultRequest {
    /// Creates a request that targets the receiving node and all its peer links.
    #[must_use]
    pub const fn new(kind: FaultKind) -> Self {
        Self { kind, node: None, peer: None, ms: None }
    }
}

/// An active injected fault.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FaultView {
    /// Kind of fault.
    pub kind: FaultKind,
    /// Peer whose link is affected. Absent for a fault of the node itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// Delay or clock offset in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ms: Option<i64>,
}

impl fmt::Display for FaultView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let peer = self.peer.as_deref().unwrap_or("all");
        let ms = self.ms.unwrap_or_default();
        match self.kind {
            FaultKind::Cut => write!(f, "cut off from {peer}"),
            FaultKind::Slow => write!(f, "{ms} ms delay to and from {peer}"),
            FaultKind::Pause => f.write_str("paused"),
            FaultKind::Skew if ms < 0 => write!(f, "clock {} ms behind", -ms),
            FaultKind::Skew => write!(f, "clock {ms} ms ahead"),
            FaultKind::Kill => f.write_str("killed"),
            FaultKind::Heal => f.write_str("healthy"),
        }
    }
}

/// The faults that are set on one node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct FaultsView {
    /// Name of the responding node.
    pub node: String,
    /// Active faults.
    pub faults: Vec<FaultView>,
}

impl FaultsView {
    /// Formats the faults as a comma-separated line.
    #[must_use]
    pub fn line(&self) -> String {
        self.line_with_disk(None)
    }

    pub(crate) fn line_with_disk(&self, disk: Option<DiskFault>) -> String {
        let faults = self.faults.iter().map(ToString::to_string);
        faults.chain(disk.map(|fault| fault.to_string())).collect::<Vec<_>>().join(", ")
    }
}

/// A fault that delays the flushes of a node's disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum DiskFault {
    /// Each flush takes longer.
    Slow {
        /// Extra time in milliseconds, from 1 to 3,600,000.
        ms: u64,
    },
    /// No flush finishes until the fault is cleared.
    // Without the braces, serde would accept unknown fields.
    Hang {},
}

impl fmt::Display for DiskFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Slow { ms } => write!(f, "disk flushes take {ms} ms longer"),
            Self::Hang {} => f.write_str("disk hung"),
        }
    }
}

/// The disk fault that is set on one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct DiskFaultView {
    /// The active fault. Absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskFault>,
}
