//! Responder side of a Merkle comparison. It keeps no state between messages.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::messages::{
    KEYS_MAX, KeyComparison, KeyFingerprint, MerkleAnswer, MerkleQuery, MerkleReply, MerkleRequest, NODES_MAX,
    REPLY_MAX, ROOTS_MAX, Roots, RootsReply,
};
use super::node::MAX_DEPTH;
use super::salt::{EXCLUDED, Salt};
use super::scan::{Keys, MerkleReadPlan, MerkleReadResult, ScannedKey};
use super::tree::{Root, Tree};
use crate::protocol::types::PartitionId;

/// Maximum bytes of key names per answer. Beyond this, the initiator must descend to the node's children.
const NAMES_MAX: usize = REPLY_MAX / 4;

/// Compares the initiator's roots with the local ones. `root_of` returns a partition's root under the request's
/// parameters, or `None` if it is unavailable. `first` is this node's earliest compared expiry hour.
pub(crate) fn answer_roots(
    roots: &Roots,
    first: u32,
    mut root_of: impl FnMut(PartitionId) -> Option<Root>,
) -> RootsReply {
    if roots.roots.len() > ROOTS_MAX || !roots.terms.is_within_limits() {
        return RootsReply::Malformed;
    }
    if first > roots.terms.first {
        return RootsReply::Later(first);
    }

    let salt = roots.terms.salt();
    let mut differ = Vec::new();
    let mut cannot = Vec::new();
    for (partition, fingerprint) in &roots.roots {
        match root_of(*partition) {
            None => cannot.push(*partition),
            Some(root) if salt.root(root) != *fingerprint => differ.push(*partition),
            Some(_) => {}
        }
    }
    RootsReply::Compared { differ, cannot }
}

/// Builder of the reply to one request. For each partition, read the data described by [`Self::next_read`] and pass it
/// to [`Self::read`]. Then call [`Self::reply`].
#[derive(Debug)]
pub(crate) struct MerkleResponder<'a> {
    request: &'a MerkleRequest,
    salt: Salt,
    answers: Vec<Option<Vec<MerkleAnswer>>>,
    bytes_left: usize,
}

impl<'a> MerkleResponder<'a> {
    /// Validates `request` against the limits and `first`, this node's earliest compared expiry hour. `Err` contains
    /// the reply to send immediately.
    pub(crate) fn new(request: &'a MerkleRequest, first: u32) -> Result<Self, MerkleReply> {
        if !is_well_formed(request) {
            return Err(MerkleReply::Malformed);
        }
        if first > request.terms.first {
            return Err(MerkleReply::Later(first));
        }
        let questions: usize = request.parts.iter().map(|(_, questions)| questions.len()).sum();
        let short = MerkleReply::EMPTY_SIZE + 2 * request.parts.len() + questions;
        let salt = request.terms.salt();
        Ok(Self { request, salt, answers: Vec::new(), bytes_left: REPLY_MAX.saturating_sub(short) })
    }

    /// Returns the data to read for the next partition, or `None` when all are answered.
    #[must_use]
    pub(crate) fn next_read(&self) -> Option<MerkleReadPlan> {
        let (partition, questions) = self.request.parts.get(self.answers.len())?;
        let mut wanted = MerkleReadPlan { partition: *partition, tree: false, nodes: Vec::new() };
        for question in questions {
            match question {
                MerkleQuery::Children { node, .. } if node.is_above_leaves() => wanted.tree = true,
                MerkleQuery::Children { node, .. } => wanted.nodes.push((*node, 0)),
                MerkleQuery::Keys { node, .. } => wanted.nodes.push((*node, KEYS_MAX)),
            }
        }
        Some(wanted)
    }

    /// Answers the queries for the next partition. Pass `None` if it could not be read.
    pub(crate) fn read(&mut self, read: Option<&MerkleReadResult>) {
        let request = self.request;
        let Some((_, questions)) = request.parts.get(self.answers.len()) else { return };
        let answers = read.and_then(|read| questions.iter().map(|question| self.answer(question, read)).collect());
        self.answers.push(answers);
    }

    /// Returns the finished reply.
    #[must_use]
    pub(crate) fn reply(self) -> MerkleReply {
        MerkleReply::Answers(self.answers)
    }

    fn answer(&mut self, question: &MerkleQuery, read: &MerkleReadResult) -> Option<MerkleAnswer> {
        match question {
            MerkleQuery::Children { node, sums } => {
                let local = match node.children() {
                    Some(children) if node.is_above_leaves() => {
                        let tree: &Tree = read.tree.as_ref()?;
                        children.map(|child| tree.sum(child))
                    }
                    _ => read.survey.as_ref()?.node(*node)?.children,
                };
                let differ =
                    local.iter().zip(sums).map(|(local, requested)| u8::from(self.salt.sum(*local) != *requested));
                Some(MerkleAnswer::Children(differ.rev().fold(0, |mask, differs| mask << 1 | differs)))
            }
            MerkleQuery::Keys { node, prints } => {
                let local = match &read.survey.as_ref()?.node(*node)?.keys {
                    Keys::Listed(local) => local,
                    Keys::TooMany if node.depth() < MAX_DEPTH => return Some(MerkleAnswer::Split),
                    // Too many keys share all 32 hash bits, so the node can be neither listed nor split.
                    Keys::TooMany => return None,
                    Keys::OverBudget => return Some(MerkleAnswer::NoRoom),
                };

                let (marks, mut names) = compare(prints, local);
                let mut size = 0;
                let fitting = names.iter().take_while(|name| {
                    size += MerkleAnswer::name_size(name);
                    size <= NAMES_MAX
                });
                let max = fitting.count();
                if max < names.len() && node.depth() < MAX_DEPTH {
                    return Some(MerkleAnswer::Split);
                }
                names.truncate(max);

                let answer = MerkleAnswer::Keys { marks, names };
                let Some(left) = self.bytes_left.checked_sub(answer.size()) else { return Some(MerkleAnswer::NoRoom) };
                self.bytes_left = left;
                Some(answer)
            }
        }
    }
}

fn is_well_formed(request: &MerkleRequest) -> bool {
    let questions = || request.parts.iter().flat_map(|(_, questions)| questions);
    let is_valid = |question: &MerkleQuery| match question {
        MerkleQuery::Children { node, .. } => node.children().is_some(),
        MerkleQuery::Keys { node, prints } => !node.is_above_leaves() && prints.len() <= KEYS_MAX,
    };

    questions().all(is_valid)
        && questions().count() <= NODES_MAX
        && request.terms.is_within_limits()
        && request.parts.iter().all(|(_, questions)| !questions.is_empty())
}

/// Classifies each queried key, and returns the names of local keys that the initiator should fetch.
///
/// Keys are paired by fingerprint. If several differing keys collide (about one in millions), all are exchanged, so
/// none is missed. Two different keys are confused only if exactly one remains on each side, and only until the next
/// salt.
fn compare(requested: &[KeyFingerprint], local: &[ScannedKey]) -> (Vec<KeyComparison>, Vec<Bytes>) {
    let mut by_key: BTreeMap<u64, (Vec<usize>, Vec<&ScannedKey>)> = BTreeMap::new();
    for (index, fingerprint) in requested.iter().enumerate() {
        by_key.entry(fingerprint.key).or_default().0.push(index);
    }
    for listed in local {
        by_key.entry(listed.fingerprint.key).or_default().1.push(listed);
    }

    let mut marks = vec![KeyComparison::Same; requested.len()];
    let mut names = Vec::new();
    for (mut remote, mut local) in by_key.into_values() {
        let left_out = remote.iter().any(|index| requested[*index].element == EXCLUDED)
            || local.iter().any(|listed| listed.fingerprint.element == EXCLUDED);
        if left_out {
            continue;
        }

        remote.retain(|index| match local.iter().position(|listed| listed.fingerprint == requested[*index]) {
            None => true,
            Some(same) => {
                local.swap_remove(same);
                false
            }
        });

        let mark = if local.is_empty() { KeyComparison::Lacking } else { KeyComparison::Differs };
        remote.iter().for_each(|index| marks[*index] = mark);
        if (remote.len(), local.len()) != (1, 1) {
            names.extend(local.into_iter().map(|listed| listed.stored.clone()));
        }
    }
    (marks, names)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Test case: queried fingerprints, local fingerprints, expected marks and expected names.
    type Row<'a> = (&'a [(u64, u64)], &'a [(u64, u64)], &'a str, &'a [u8]);

    fn print((key, element): &(u64, u64)) -> KeyFingerprint {
        KeyFingerprint { key: *key, element: *element }
    }

    /// Returns the marks as letters, and the indices of the local keys that were named.
    fn compare_summary(requested: &[(u64, u64)], local: &[(u64, u64)]) -> (String, Vec<u8>) {
        let requested: Vec<KeyFingerprint> = requested.iter().map(print).collect();
        let name = |(at, local)| ScannedKey { fingerprint: print(local), stored: Bytes::from(vec![at as u8]) };
        let local: Vec<ScannedKey> = local.iter().enumerate().map(name).collect();
        let (marks, names) = compare(&requested, &local);
        let letter = |mark: &KeyComparison| match mark {
            KeyComparison::Same => 's',
            KeyComparison::Lacking => 'l',
            KeyComparison::Differs => 'd',
        };
        let mut names: Vec<u8> = names.iter().map(|name| name[0]).collect();
        names.sort_unstable();
        (marks.iter().map(letter).collect(), names)
    }

    #[test]
    fn fingerprint_collisions_do_not_hide_differing_keys() {
        let table: &[Row<'_>] = &[
            (&[], &[], "", &[]),
            (&[(1, 5), (2, 6), (3, 7)], &[(3, 7), (2, 9), (4, 7)], "lds", &[2]),
            // Of two colliding keys, the identical one is paired and the other is unmatched.
            (&[(1, 5), (1, 6)], &[(1, 6)], "ls", &[]),
            (&[(1, 5)], &[(1, 6), (1, 5)], "s", &[0]),
            // The pairing is ambiguous, so all keys are exchanged.
            (&[(1, 5), (1, 6)], &[(1, 7)], "dd", &[0]),
            (&[(1, 5)], &[(1, 6), (1, 7)], "d", &[0, 1]),
            (&[(1, 5), (1, 5)], &[(1, 5)], "sl", &[]),
            // Keys excluded by either side.
            (&[(1, EXCLUDED), (2, 5)], &[(1, 5), (2, EXCLUDED), (3, EXCLUDED)], "ss", &[]),
            (&[(1, EXCLUDED)], &[], "s", &[]),
        ];
        for (requested, local, marks, names) in table {
            assert_eq!(
                compare_summary(requested, local),
                ((*marks).to_owned(), names.to_vec()),
                "{requested:?} {local:?}"
            );
        }
    }
}
