//! Finds the differences under some leaves without a scan, by comparing the keys that were last written there.
//!
//! Replicas mostly differ by a write that only one of them has applied. Each therefore names its last written keys under
//! the leaves that differ: the *candidates*. Both look up all candidates, and subtract their elements from the sum of those
//! leaves. What remains is the sum of all other keys.
//!
//! **The result is used only if the two remainders are equal.** No other key differs then, so the comparison finds what a
//! scan would. A replica that has forgotten a write, or that applies one between its reads, causes only unequal
//! remainders. The initiator then tries more candidates, and finally scans (see `slice`).

use std::collections::BTreeMap;

use bytes::Bytes;

use super::leaf::leaf_element;
use super::messages::CompareParams;
use super::salt::EXCLUDED;
use super::scan::MerkleEntry;
use super::slice::LeafSet;
use super::tree::Tree;
use super::walk::{Difference, Exchange};
use crate::protocol::types::PartitionId;

/// Maximum bytes of keys that each replica names. Its last key may exceed it.
pub(crate) const MAX_CANDIDATE_BYTES: usize = 32 << 10;
/// Bytes of keys for each differing leaf in the first attempt, and the factor by which each further attempt has more.
const FIRST_BYTES_PER_LEAF: usize = 64;
const GROWTH: usize = 8;

/// Returns the bytes of keys that each replica names in successive attempts.
pub(crate) fn candidate_budgets(leaves: LeafSet) -> impl Iterator<Item = usize> {
    let first = FIRST_BYTES_PER_LEAF * leaves.iter().count().max(1);
    std::iter::successors(Some(first), |bytes| Some(bytes * GROWTH)).take_while(|bytes| *bytes <= MAX_CANDIDATE_BYTES)
}

/// One replica's state under some leaves of a partition, split into the candidates and all other keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Candidates {
    /// The fingerprint of each candidate's element. That of a missing object is zero.
    pub(crate) keys: BTreeMap<Bytes, u64>,
    /// The fingerprint of the sum of all other keys.
    pub(crate) remainder: u64,
}

impl Candidates {
    /// Splits the sum of `leaves`, given each candidate's index entry, if it has one.
    pub(crate) fn new(
        params: &CompareParams,
        tree: &Tree,
        leaves: LeafSet,
        entries: BTreeMap<Bytes, Option<MerkleEntry>>,
    ) -> Self {
        let salt = params.salt();
        let mut remainder = leaves.iter().fold(0, |sum, leaf| tree.leaf(leaf).wrapping_add(sum));
        let mut keys = BTreeMap::new();
        for (stored, entry) in entries {
            let entry = entry.filter(|entry| leaves.contains(entry.leaf) && params.includes(entry.class, entry.hour));
            let element = entry.as_ref().map_or(0, |entry| leaf_element(&stored, &entry.digest));
            remainder = remainder.wrapping_sub(element);
            let is_fresh = entry.is_some_and(|entry| entry.is_fresh);
            keys.insert(stored, if is_fresh { EXCLUDED } else { salt.element(element) });
        }
        Self { keys, remainder: salt.sum(remainder) }
    }

    /// Returns all differences under the leaves, or `None` if a key that is no candidate may differ.
    pub(crate) fn differences(
        &self,
        peer: &Self,
        params: &CompareParams,
        partition: PartitionId,
    ) -> Option<Vec<Difference>> {
        if self.remainder != peer.remainder || !self.keys.keys().eq(peer.keys.keys()) {
            return None;
        }

        let missing = params.salt().element(0);
        let difference = |((stored, &local), &remote): ((&Bytes, &u64), &u64)| {
            let exchange = if local == remote || local == EXCLUDED || remote == EXCLUDED {
                return None;
            } else if local == missing {
                Exchange::Fetch
            } else if remote == missing {
                Exchange::Send
            } else {
                Exchange::Both
            };
            Some(Difference { partition, stored: stored.clone(), exchange })
        };
        Some(self.keys.iter().zip(peer.keys.values()).filter_map(difference).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::merkle::{FingerprintWidth, NO_EXPIRY_HOUR};
    use crate::protocol::types::Digest;

    const KEYS: u8 = 3;

    /// The states of a key on one replica.
    #[derive(Clone, Copy, PartialEq, Debug)]
    enum State {
        Missing,
        Expired,
        Old,
        New,
        Fresh,
    }

    const STATES: [State; 5] = [State::Missing, State::Expired, State::Old, State::New, State::Fresh];

    fn params() -> CompareParams {
        CompareParams { salt: 1, width: FingerprintWidth::Full, first: 10, classes: vec![0] }
    }

    fn name(key: u8) -> Bytes {
        vec![key].into()
    }

    /// Returns a replica whose keys have these states, with the first `named` of them as candidates.
    fn replica(states: &[State], named: u8) -> Candidates {
        let mut tree = Tree::new();
        let mut leaves = LeafSet::default();
        let mut entries = BTreeMap::new();
        for (key, state) in (0..KEYS).zip(states) {
            let entry = MerkleEntry {
                stored: name(key),
                digest: Digest([*state as u8; 16]),
                leaf: key % 2,
                class: 0,
                hour: if *state == State::Expired { 9 } else { NO_EXPIRY_HOUR },
                is_fresh: *state == State::Fresh,
            };
            leaves.insert(entry.leaf);
            let entry = Some(entry).filter(|_| *state != State::Missing);
            if let Some(entry) = &entry {
                tree.add(&params(), entry.class, entry.hour, entry.leaf, leaf_element(&entry.stored, &entry.digest));
            }
            if key < named {
                entries.insert(name(key), entry);
            }
        }
        Candidates::new(&params(), &tree, leaves, entries)
    }

    #[test]
    fn comparison_reports_every_difference_or_no_result() {
        let is_absent = |state| matches!(state, State::Missing | State::Expired);
        let differs = |local, remote| local != remote && !(is_absent(local) && is_absent(remote));
        let all: Vec<[State; 3]> = (0..125).map(|n: usize| [n, n / 5, n / 25].map(|at| STATES[at % 5])).collect();

        for (local, remote) in all.iter().flat_map(|local| all.iter().map(move |remote| (local, remote))) {
            let pair = |key: u8| (local[usize::from(key)], remote[usize::from(key)]);
            let difference = |key| {
                let exchange = match pair(key) {
                    (State::Fresh, _) | (_, State::Fresh) => return None,
                    (local, remote) if !differs(local, remote) => return None,
                    (local, _) if is_absent(local) => Exchange::Fetch,
                    (_, remote) if is_absent(remote) => Exchange::Send,
                    _ => Exchange::Both,
                };
                Some(Difference { partition: PartitionId(0), stored: name(key), exchange })
            };
            for named in 0..=KEYS {
                let is_complete = !(named..KEYS).map(pair).any(|(local, remote)| differs(local, remote));
                let expected = is_complete.then(|| (0..KEYS).filter_map(difference).collect::<Vec<_>>());
                let found = replica(local, named).differences(&replica(remote, named), &params(), PartitionId(0));
                assert_eq!(found, expected, "{local:?}, {remote:?}, {named} candidates");
            }
        }
    }
}
