//! Initiator side of a Merkle comparison.
//!
//! The caller loops until [`Walk::next_reads`] is empty: read that data, send the result of [`Walk::build_request`],
//! and pass the reply to [`Walk::handle_reply`]. After a lost reply, [`Walk::requeue`] schedules the queries again; the
//! caller limits the retries. [`Walk::unfinished`] lists the partitions that were not fully compared.
//!
//! Pending nodes form a stack, so the walk is depth-first. Apart from unstarted partitions, each tree level has at most
//! the nodes produced by one request.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::messages::{
    CompareParams, KEYS_MAX, KeyComparison, MerkleAnswer, MerkleQuery, MerkleReply, MerkleRequest, NODES_MAX,
    REQUEST_MAX,
};
use super::node::{LEAF_DEPTH, MAX_DEPTH, MerkleNode, Position};
use super::salt::Salt;
use super::scan::{Keys, MerkleReadPlan, MerkleReadResult};
use super::slice::DifferingLeaves;
use crate::protocol::types::PartitionId;

/// Maximum number of keys to compare directly. For more, comparing children first is cheaper: it costs four
/// fingerprints and eliminates about three quarters of the keys, which cost two each.
const MAX_DIRECT_KEYS: usize = 6;
/// Bytes reserved in a request for the header, the parameters, and each partition's number and query count.
const REQUEST_OVERHEAD: usize = 1024 + 10 * NODES_MAX;

/// Transfer needed to repair a key. States are merged, so order and repetition do not matter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Exchange {
    /// Only the peer has the key.
    Fetch,
    /// Only this node has the key.
    Send,
    /// The copies differ. Fetch and merge, then send the result unless it equals the fetched object.
    Both,
}

/// A key that differs.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct Difference {
    /// The key's partition.
    pub(crate) partition: PartitionId,
    /// The stored key. It may come from the peer, so validate it as untrusted input.
    pub(crate) stored: Bytes,
    /// Transfer that repairs the key.
    pub(crate) exchange: Exchange,
}

/// Error for a reply that does not match its request. It aborts the walk and leaves its partitions unfinished.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("invalid reply to a Merkle comparison: {0}")]
pub(crate) struct InvalidMerkleReply(pub(crate) &'static str);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct PendingNode {
    partition: PartitionId,
    node: MerkleNode,
    /// Whether the peer has too many keys to list, so the children must be compared.
    split: bool,
}

#[derive(Debug)]
struct SentQuery {
    open: PendingNode,
    /// Keys in the order of the fingerprints sent, or `None` for a children query.
    keys: Option<Vec<Bytes>>,
}

/// State machine that descends the Merkle trees of differing partitions to find the differing keys.
#[derive(Debug)]
pub(crate) struct Walk {
    params: CompareParams,
    salt: Salt,
    open: Vec<PendingNode>,
    /// Nodes being read for the next request.
    taken: Vec<PendingNode>,
    sent: Vec<SentQuery>,
    unfinished: BTreeSet<PartitionId>,
    /// The differing leaves found so far, if the walk stops at them.
    leaves: Option<DifferingLeaves>,
}

impl Walk {
    /// Starts a walk over the partitions whose roots differ.
    #[must_use]
    pub(crate) fn new(terms: CompareParams, differ: impl IntoIterator<Item = PartitionId>) -> Self {
        let open = |partition| PendingNode { partition, node: MerkleNode::ROOT, split: false };
        let mut open: Vec<PendingNode> = differ.into_iter().map(open).collect();
        open.reverse();
        let salt = terms.salt();
        let unfinished = BTreeSet::new();
        Self { params: terms, salt, open, taken: Vec::new(), sent: Vec::new(), unfinished, leaves: None }
    }

    /// Starts a walk below leaves that differ.
    pub(crate) fn below(terms: CompareParams, leaves: &DifferingLeaves) -> Self {
        let mut walk = Self::new(terms, []);
        for (partition, leaves) in leaves.iter().rev() {
            let nodes = leaves.iter().map(|leaf| Position::new(leaf, 0).at(LEAF_DEPTH));
            walk.open.extend(nodes.map(|node| PendingNode { partition: *partition, node, split: false }));
        }
        walk
    }

    /// Makes the walk end at the leaves, so that it scans no keys. [`Walk::take_leaves`] returns those that differ.
    pub(crate) fn stop_at_leaves(&mut self) {
        self.leaves.get_or_insert_default();
    }

    /// Returns the leaves at which the walk has stopped. It stops at no more.
    pub(crate) fn take_leaves(&mut self) -> DifferingLeaves {
        self.leaves.take().unwrap_or_default()
    }

    /// Records partitions that were not fully compared below the leaves.
    pub(crate) fn mark_unfinished(&mut self, partitions: &BTreeSet<PartitionId>) {
        self.unfinished.extend(partitions);
    }

    /// Returns the comparison parameters.
    #[must_use]
    pub(crate) const fn params(&self) -> &CompareParams {
        &self.params
    }

    /// Returns the partitions that may have undiscovered differences.
    #[must_use]
    pub(crate) const fn unfinished(&self) -> &BTreeSet<PartitionId> {
        &self.unfinished
    }

    /// Returns the local data needed for the next request, or nothing when the walk is over. Aborts the walk if
    /// `first`, the earliest compared expiry hour, has advanced, because expired objects may then legitimately differ.
    pub(crate) fn next_reads(&mut self, first: u32) -> Vec<MerkleReadPlan> {
        self.requeue();
        if first > self.params.first {
            self.abort();
        }

        let from = self.open.len().saturating_sub(NODES_MAX);
        self.taken = self.open.split_off(from);
        self.taken.sort_unstable();

        let mut wanted: Vec<MerkleReadPlan> = Vec::new();
        for PendingNode { partition, node, split } in &self.taken {
            if wanted.last().is_none_or(|last| last.partition != *partition) {
                wanted.push(MerkleReadPlan { partition: *partition, tree: false, nodes: Vec::new() });
            }
            if let Some(last) = wanted.last_mut() {
                if node.is_above_leaves() {
                    last.tree = true;
                } else {
                    let max = if node.depth() == MAX_DEPTH { KEYS_MAX } else { MAX_DIRECT_KEYS };
                    last.nodes.push((*node, if *split { 0 } else { max }));
                }
            }
        }
        wanted
    }

    /// Builds the next request from the data read. Partitions missing from `read` are marked unfinished. If it returns
    /// `None`, continue with [`Walk::next_reads`].
    pub(crate) fn build_request(&mut self, read: &BTreeMap<PartitionId, MerkleReadResult>) -> Option<MerkleRequest> {
        let mut request = MerkleRequest { terms: self.params.clone(), parts: Vec::new() };
        let mut capacity = REQUEST_MAX - REQUEST_OVERHEAD;
        for open in std::mem::take(&mut self.taken) {
            let Some((question, keys)) = read.get(&open.partition).and_then(|read| self.build_query(&open, read))
            else {
                self.unfinished.insert(open.partition);
                continue;
            };

            let Some(left) = capacity.checked_sub(question.size(self.params.width)) else {
                self.open.push(open);
                continue;
            };
            capacity = left;

            match request.parts.last_mut() {
                Some((partition, questions)) if *partition == open.partition => questions.push(question),
                _ => request.parts.push((open.partition, vec![question])),
            }
            self.sent.push(SentQuery { open, keys });
        }
        (!self.sent.is_empty()).then_some(request)
    }

    fn build_query(&self, open: &PendingNode, read: &MerkleReadResult) -> Option<(MerkleQuery, Option<Vec<Bytes>>)> {
        let node = open.node;
        let sums = if node.is_above_leaves() {
            let tree = read.tree.as_ref()?;
            node.children()?.map(|child| tree.sum(child))
        } else {
            let surveyed = read.survey.as_ref()?.node(node)?;
            if let Keys::Listed(keys) = &surveyed.keys
                && !open.split
            {
                let prints = keys.iter().map(|key| key.fingerprint).collect();
                let names = keys.iter().map(|key| key.stored.clone()).collect();
                return Some((MerkleQuery::Keys { node, prints }, Some(names)));
            }
            node.children()?;
            surveyed.children
        };

        Some((MerkleQuery::Children { node, sums: sums.map(|sum| self.salt.sum(sum)) }, None))
    }

    /// Processes a reply and returns the differences it reveals.
    pub(crate) fn handle_reply(&mut self, reply: MerkleReply) -> Result<Vec<Difference>, InvalidMerkleReply> {
        let partitions: BTreeSet<PartitionId> = self.sent.iter().map(|query| query.open.partition).collect();
        let found = match reply {
            MerkleReply::Answers(parts) => self.process_answers(parts),
            MerkleReply::Later(first) if first > self.params.first => {
                self.abort();
                return Ok(Vec::new());
            }
            MerkleReply::Later(_) => {
                Err(InvalidMerkleReply("the peer's expiry hour is not later than the requested one"))
            }
            MerkleReply::Malformed => Err(InvalidMerkleReply("the peer rejected the request as malformed")),
        };

        if found.is_err() {
            self.unfinished.extend(partitions);
            self.abort();
        }
        found
    }

    /// Requeues the outstanding queries after a lost reply.
    pub(crate) fn requeue(&mut self) {
        self.open.append(&mut self.taken);
        self.open.extend(self.sent.drain(..).map(|query| query.open));
    }

    #[cfg(test)]
    pub(super) const fn open(&self) -> usize {
        self.open.len()
    }

    /// Aborts the walk and marks all pending partitions unfinished.
    pub(crate) fn abort(&mut self) {
        self.requeue();
        self.unfinished.extend(self.open.drain(..).map(|open| open.partition));
        self.unfinished.extend(self.leaves.take().into_iter().flat_map(BTreeMap::into_keys));
    }

    fn process_answers(
        &mut self,
        parts: Vec<Option<Vec<MerkleAnswer>>>,
    ) -> Result<Vec<Difference>, InvalidMerkleReply> {
        let by_partition: Vec<usize> =
            self.sent.chunk_by(|a, b| a.open.partition == b.open.partition).map(<[SentQuery]>::len).collect();
        if parts.len() != by_partition.len() {
            return Err(InvalidMerkleReply("wrong number of partitions"));
        }

        let fits = parts
            .iter()
            .zip(&by_partition)
            .all(|(part, requested)| part.as_ref().is_none_or(|part| part.len() == *requested));
        if !fits {
            return Err(InvalidMerkleReply("wrong number of answers"));
        }
        if parts.iter().flatten().flatten().all(|answer| *answer == MerkleAnswer::NoRoom)
            && parts.iter().any(Option::is_some)
        {
            return Err(InvalidMerkleReply("the peer deferred every query"));
        }

        let mut found = Vec::new();
        let mut again = Vec::new();
        let mut queries = std::mem::take(&mut self.sent).into_iter();
        for (part, len) in parts.into_iter().zip(by_partition) {
            let queries: Vec<SentQuery> = queries.by_ref().take(len).collect();
            let Some(part) = part else {
                self.unfinished.extend(queries.first().map(|query| query.open.partition));
                continue;
            };
            for (query, answer) in queries.into_iter().zip(part) {
                self.process_answer(query, answer, &mut found, &mut again)?;
            }
        }

        // Push deferred queries last, so that they are retried first.
        self.open.append(&mut again);
        Ok(found)
    }

    fn process_answer(
        &mut self,
        query: SentQuery,
        answer: MerkleAnswer,
        found: &mut Vec<Difference>,
        again: &mut Vec<PendingNode>,
    ) -> Result<(), InvalidMerkleReply> {
        let SentQuery { open, keys } = query;
        match (answer, keys) {
            (MerkleAnswer::Children(differ), None) => {
                let children = open.node.children().into_iter().flatten().enumerate();
                let children = children.filter(|(at, _)| differ >> at & 1 == 1).map(|(_, node)| node);
                for node in children {
                    match &mut self.leaves {
                        Some(leaves) if node.depth() == LEAF_DEPTH => {
                            leaves.entry(open.partition).or_default().insert(node.leaves().start as u8);
                        }
                        _ => self.open.push(PendingNode { node, split: false, ..open }),
                    }
                }
            }
            (MerkleAnswer::Keys { marks, names }, Some(keys)) if marks.len() == keys.len() => {
                let mut differ: BTreeMap<Bytes, Exchange> = BTreeMap::new();
                for (stored, mark) in keys.iter().zip(marks) {
                    match mark {
                        KeyComparison::Same => continue,
                        KeyComparison::Lacking => differ.insert(stored.clone(), Exchange::Send),
                        KeyComparison::Differs => differ.insert(stored.clone(), Exchange::Both),
                    };
                }
                for stored in names {
                    let exchange = if keys.contains(&stored) { Exchange::Both } else { Exchange::Fetch };
                    differ.insert(stored, exchange);
                }

                let partition = open.partition;
                found.extend(differ.into_iter().map(|(stored, exchange)| Difference { partition, stored, exchange }));
            }
            (MerkleAnswer::Split, Some(_)) if open.node.depth() < MAX_DEPTH => {
                self.open.push(PendingNode { split: true, ..open })
            }
            (MerkleAnswer::NoRoom, _) => again.push(open),
            _ => return Err(InvalidMerkleReply("an answer does not match its query")),
        }
        Ok(())
    }
}
