//! The entries of a fault timeline.

use std::fmt::{self, Display};
use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::topology::RegionName;
use super::values::{Time, ValueError, list, serde_as_text};
use crate::protocol::types::parse::{self, ParseError};

serde_as_text!(FaultKind, FaultTarget);

/// A fault that affects some nodes for part of the workload.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Fault {
    pub(crate) name: Option<String>,
    pub(crate) kind: FaultKind,
    #[serde(alias = "node", alias = "region", alias = "regions", deserialize_with = "list")]
    pub(crate) nodes: Vec<FaultTarget>,
    /// Time from the start of the workload.
    pub(crate) at: Time,
    #[serde(rename = "for", alias = "duration")]
    pub(crate) duration: Time,
    /// Extra delay of each message to or from a slow node, or of each flush of a slow disk.
    pub(crate) by: Option<Time>,
}

impl Fault {
    pub(crate) fn period(&self) -> Range<Duration> {
        self.at.0..self.at.0.saturating_add(self.duration.0)
    }

    /// Returns the fault's name, or a description such as `crash n3`.
    pub(crate) fn label(&self) -> String {
        let nodes: Vec<String> = self.nodes.iter().map(ToString::to_string).collect();
        self.name.clone().unwrap_or_else(|| format!("{} {}", self.kind, nodes.join(",")))
    }
}

impl FromStr for Fault {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let joined = text.replace(", ", ",");
        let (kind, nodes, at, duration, by) = match joined.split_whitespace().collect::<Vec<_>>()[..] {
            [kind, nodes, "at", at, "for", duration] => (kind, nodes, at, duration, None),
            [kind, nodes, "at", at, "for", duration, "by", by] => (kind, nodes, at, duration, Some(by.parse()?)),
            _ => {
                return Err(ValueError::expected(
                    "like 'crash n3 at 5s for 2s' or 'slow n1,n2 at 5s for 2s by 50ms'",
                    text,
                ));
            }
        };
        let nodes = nodes.split(',').map(str::parse).collect::<Result<_, _>>()?;
        Ok(Self { name: None, kind: kind.parse()?, nodes, at: at.parse()?, duration: duration.parse()?, by })
    }
}

/// The effect of a fault on its nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FaultKind {
    /// They stop without a clean shutdown, and restart from their disks.
    Crash,
    /// Their timers, messages and client requests wait.
    Pause,
    /// They cannot exchange messages with the other nodes. Clients still reach both sides.
    Partition,
    /// Their messages take longer.
    Slow,
    /// Their disk flushes take longer.
    SlowDisk,
    /// Their disk flushes wait until the fault ends.
    HangDisk,
}

impl FaultKind {
    const ALL: [Self; 6] = [Self::Crash, Self::Pause, Self::Partition, Self::Slow, Self::SlowDisk, Self::HangDisk];

    const fn name(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::Pause => "pause",
            Self::Partition => "partition",
            Self::Slow => "slow",
            Self::SlowDisk => "slow-disk",
            Self::HangDisk => "hang-disk",
        }
    }

    pub(crate) const fn delays_flushes(self) -> bool {
        matches!(self, Self::SlowDisk | Self::HangDisk)
    }
}

impl FromStr for FaultKind {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        // `quorate fault` calls a partition a cut.
        if parse::same_word("cut", text.trim()) {
            return Ok(Self::Partition);
        }
        parse::one_of(text, &Self::ALL.map(|kind| (kind.name(), kind)))
    }
}

impl Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A node, or all nodes of a region.
#[derive(Clone, Debug)]
pub(crate) enum FaultTarget {
    Node(NodeIndex),
    Region(RegionName),
}

impl FromStr for FaultTarget {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let target = text.parse().map(Self::Node).or_else(|_| text.parse().map(Self::Region));
        target.map_err(|_| ValueError::expected("a node name such as n1, or a region", text))
    }
}

impl Display for FaultTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => node.fmt(f),
            Self::Region(region) => region.fmt(f),
        }
    }
}

/// A node's position in the cluster. Index 0 is written `n1`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct NodeIndex(pub(crate) usize);

impl FromStr for NodeIndex {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let index = text.trim_start_matches(['n', 'N']).parse::<usize>().ok().and_then(|number| number.checked_sub(1));
        index.map(Self).ok_or_else(|| ValueError::expected("a node name: n1, n2 and so on", text))
    }
}

impl Display for NodeIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0 + 1)
    }
}
