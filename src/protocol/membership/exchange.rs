//! Gossip messages, their size limits, and the packing of deltas.

use std::time::Duration;

use super::{Entry, GossipState, ProcessRun};
use crate::protocol::types::NodeId;

/// Maximum number of nodes in a digest (48 KiB). A larger view is compared over several exchanges.
pub const KNOWN_MAX: usize = 1024;
/// Approximate maximum size of a delta in bytes. A single value always fits.
pub const DELTA_MAX: usize = 48 * 1024;
/// Maximum number of removed node ids in a delta (8 KiB). Larger sets are sent in randomly chosen parts.
pub(crate) const REMOVED_MAX: usize = 512;
const HEADER: usize = 48;

/// The newest version of one node's state that a view contains. A zero run and version mean the node is unknown.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct DigestEntry {
    /// The node whose gossip state this describes.
    pub node: NodeId,
    /// The node's newest known process run.
    pub life: ProcessRun,
    /// Version up to which all of that run's changes are known.
    pub version: u64,
}

impl DigestEntry {
    pub(super) const fn unknown(node: NodeId) -> Self {
        Self { node, life: ProcessRun { generation: 0, boot: 0 }, version: 0 }
    }

    pub(super) const fn of(node: NodeId, state: &GossipState) -> Self {
        Self { node, life: state.process_run(), version: state.version() }
    }

    pub(super) const fn position(&self) -> (ProcessRun, u64) {
        (self.life, self.version)
    }
}

/// The node ids that a digest covers. Nodes in scope but not listed are unknown to the sender.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum DigestScope {
    /// All node ids.
    All,
    /// An inclusive range of ids, which may wrap around.
    Arc(NodeId, NodeId),
}

impl DigestScope {
    pub(super) fn has(self, node: NodeId) -> bool {
        match self {
            Self::All => true,
            Self::Arc(first, last) if first <= last => first <= node && node <= last,
            Self::Arc(first, last) => first <= node || node <= last,
        }
    }
}

/// Summary of the state versions in a gossip view.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Digest {
    /// The node ids covered.
    pub scope: DigestScope,
    /// The known nodes in scope, at most [`KNOWN_MAX`].
    pub known: Vec<DigestEntry>,
    /// Hash of the set of removed node ids.
    pub removed: u128,
}

/// Changes to one node's state after version `base`.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct NodeDelta {
    /// The node whose gossip state this describes.
    pub node: NodeId,
    /// The process run that made the changes.
    pub life: ProcessRun,
    /// The version the receiver already has. Changes up to it are omitted.
    pub base: u64,
    /// Time since the node's last known activity.
    pub age: Duration,
    /// The changes in version order, possibly truncated to fit the message.
    pub entries: Vec<Entry>,
}

/// Gossip state that the receiver is missing.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Delta {
    /// State changes, at most one entry per node.
    pub nodes: Vec<NodeDelta>,
    /// Ids of removed nodes, if the two sets differ.
    pub removed: Vec<NodeId>,
}

/// Reply to a digest, with updates for its sender and requests for its newer state.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Push {
    /// State that the digest's sender is missing.
    pub delta: Delta,
    /// The local versions of the nodes for which the digest was newer.
    pub wants: Vec<DigestEntry>,
    /// Hash of the local set of removed node ids.
    pub removed: u128,
}

impl Digest {
    /// Returns the approximate encoded size in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        HEADER + HEADER * self.known.len()
    }
}

impl Delta {
    /// Returns the approximate encoded size in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        let entries = self.nodes.iter().flat_map(|node| &node.entries);
        16 * self.removed.len() + HEADER * self.nodes.len() + entries.map(Entry::wire_size).sum::<usize>()
    }
}

impl Push {
    /// Returns the approximate encoded size in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        16 + self.delta.weight() + HEADER * self.wants.len()
    }
}

/// The part of one node's state that a peer is missing.
pub(super) struct MissingState<'a> {
    pub(super) node: NodeId,
    pub(super) state: &'a GossipState,
    pub(super) base: u64,
    pub(super) age: Duration,
}

/// Fills a delta round-robin, one change per node at a time, starting at a random node. A node's changes stop at the
/// first that does not fit, so there are no gaps.
pub(super) fn pack_delta(mut missing: Vec<MissingState<'_>>, removed: Vec<NodeId>, random: u64) -> Delta {
    let mut left = DELTA_MAX - 16 * removed.len().min(REMOVED_MAX);
    if !missing.is_empty() {
        let at = random % missing.len() as u64;
        missing.rotate_left(usize::try_from(at).unwrap_or(0));
    }

    let mut nodes: Vec<NodeDelta> = Vec::new();
    let mut open: Vec<(usize, &[Entry])> = Vec::new();
    for lack in &missing {
        let changes = lack.state.after(lack.base);
        // Add the first change together with the header, which alone is useless for an already known run.
        let weight = HEADER + changes.first().map_or(0, Entry::wire_size);
        if weight > left {
            continue;
        }

        left -= weight;
        let mut delta = NodeDelta {
            node: lack.node,
            life: lack.state.process_run(),
            base: lack.base,
            age: lack.age,
            entries: Vec::new(),
        };
        if let Some((first, rest)) = changes.split_first() {
            delta.entries.push(first.clone());
            open.push((nodes.len(), rest));
        }
        nodes.push(delta);
    }

    while !open.is_empty() {
        open.retain_mut(|(node, rest)| {
            let Some((next, later)) = rest.split_first().filter(|(next, _)| next.wire_size() <= left) else {
                return false;
            };
            left -= next.wire_size();
            nodes[*node].entries.push(next.clone());
            *rest = later;
            true
        });
    }
    Delta { nodes, removed }
}
