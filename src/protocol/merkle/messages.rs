//! Messages of a Merkle comparison, and estimates of their size.
//!
//! The transport encodes lists as untagged columns, with varint numbers and delta-encoded partitions. The `size`
//! methods mirror that encoding and add `HEADER` for the frame and layout versions.

use bytes::Bytes;

use super::node::MerkleNode;
use super::salt::{FingerprintWidth, Salt};
use super::tree::Root;
use crate::protocol::types::PartitionId;

/// Maximum number of tree nodes queried per request.
pub(crate) const NODES_MAX: usize = 600;
/// Maximum number of partitions per root comparison.
pub(crate) const ROOTS_MAX: usize = 4096;
/// Maximum request size in bytes.
pub(crate) const REQUEST_MAX: usize = 48 * 1024;
/// Maximum reply size in bytes.
pub(crate) const REPLY_MAX: usize = 64 * 1024;
/// Maximum number of keys listed per tree node. Larger nodes are compared by their children.
pub(super) const KEYS_MAX: usize = 256;
/// Maximum number of placement classes per message.
const CLASSES_MAX: usize = 256;
const HEADER: usize = 64;

const fn varint_len(number: u64) -> usize {
    (64 - (number | 1).leading_zeros() as usize).div_ceil(7)
}

/// Returns the size in bytes of delta-encoded partition numbers.
fn partitions_size(partitions: impl IntoIterator<Item = PartitionId>) -> usize {
    let mut last = 0;
    let size = |PartitionId(partition)| {
        let size = varint_len(u64::from(partition.wrapping_sub(last)));
        last = partition;
        size
    };
    partitions.into_iter().map(size).sum()
}

/// Parameters that both replicas use for a comparison.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct CompareParams {
    /// Random salt, regenerated for each round.
    pub salt: u64,
    /// Fingerprint width.
    pub width: FingerprintWidth,
    /// Earliest expiry hour to compare ([`first_hour`](super::first_hour)).
    pub first: u32,
    /// Placement classes that both replicas store for these partitions; at most 256.
    pub classes: Vec<u16>,
}

impl CompareParams {
    /// Returns whether objects with this placement class and expiry hour are compared.
    #[must_use]
    pub(crate) fn includes(&self, class: u16, hour: u32) -> bool {
        hour >= self.first && self.classes.contains(&class)
    }

    /// Returns whether the number of classes is within the message limit.
    pub(super) const fn is_within_limits(&self) -> bool {
        self.classes.len() <= CLASSES_MAX
    }

    pub(super) fn salt(&self) -> Salt {
        Salt::new(self.salt, self.width)
    }

    fn size(&self) -> usize {
        8 + 1 + 5 + 1 + 2 * self.classes.len()
    }
}

/// The roots of partitions, to be compared with the receiver's.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Roots {
    /// Comparison parameters.
    pub terms: CompareParams,
    /// Root fingerprints in partition order; at most [`ROOTS_MAX`].
    pub roots: Vec<(PartitionId, u64)>,
}

impl Roots {
    /// Fingerprints `roots` and splits them into requests.
    #[must_use]
    pub fn of(params: &CompareParams, roots: &[(PartitionId, Root)]) -> Vec<Self> {
        let salt = params.salt();
        let to_fingerprint = |(partition, root): &(PartitionId, Root)| (*partition, salt.root(*root));
        let some = |roots: &[_]| Self { terms: params.clone(), roots: roots.iter().map(to_fingerprint).collect() };
        roots.chunks(ROOTS_MAX).map(some).collect()
    }

    /// Estimates the encoded size in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        let partitions = partitions_size(self.roots.iter().map(|(partition, _)| *partition));
        HEADER + self.terms.size() + partitions + 8 * self.roots.len()
    }
}

/// The answer to [`Roots`].
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum RootsReply {
    /// Nothing was compared, because the responder's first expiry hour is later. Retry with this one.
    Later(u32),
    /// Nothing was compared, because the request is invalid.
    Malformed,
    /// The roots were compared.
    Compared {
        /// Partitions that differ.
        differ: Vec<PartitionId>,
        /// Partitions that the responder cannot compare.
        cannot: Vec<PartitionId>,
    },
}

impl RootsReply {
    /// Estimates the encoded size in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        HEADER
            + match self {
                Self::Later(_) => 5,
                Self::Malformed => 1,
                Self::Compared { differ, cannot } => {
                    partitions_size(differ.iter().copied()) + partitions_size(cannot.iter().copied())
                }
            }
    }
}

/// Short salted hashes of a key and its object.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct KeyFingerprint {
    /// Hash that distinguishes the key from others in its tree node.
    pub key: u64,
    /// Hash of the object's leaf element, or 0 if the sender excludes the key.
    pub element: u64,
}

/// Query about one tree node.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum MerkleQuery {
    /// Compares the sums of the node's children.
    Children {
        /// The Merkle tree node.
        node: MerkleNode,
        /// Fingerprints of the children's sums.
        sums: [u64; 4],
    },
    /// Compares the node's keys. Valid only at or below the leaves.
    Keys {
        /// The Merkle tree node.
        node: MerkleNode,
        /// Fingerprints of all the sender's keys in the node.
        prints: Vec<KeyFingerprint>,
    },
}

impl MerkleQuery {
    /// Returns the queried tree node.
    #[must_use]
    pub const fn node(&self) -> MerkleNode {
        match self {
            Self::Children { node, .. } | Self::Keys { node, .. } => *node,
        }
    }

    pub(super) fn size(&self, width: FingerprintWidth) -> usize {
        // Encoded as a count (0 for a children query) followed by the fingerprints.
        let (count, fingerprints) = match self {
            Self::Children { .. } => (0, 4),
            Self::Keys { prints, .. } => (prints.len() + 1, 2 * prints.len()),
        };
        varint_len(self.node().number()) + varint_len(count as u64) + fingerprints * width.bytes()
    }
}

/// Batch of queries about partitions whose roots differ.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct MerkleRequest {
    /// Comparison parameters.
    pub terms: CompareParams,
    /// Queries grouped by partition; at most [`NODES_MAX`] in total.
    pub parts: Vec<(PartitionId, Vec<MerkleQuery>)>,
}

impl MerkleRequest {
    /// Estimates the encoded size in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        let partitions = partitions_size(self.parts.iter().map(|(partition, _)| *partition));
        let counts = self.parts.iter().map(|(_, questions)| varint_len(questions.len() as u64));
        let questions = self.parts.iter().flat_map(|(_, questions)| questions);
        let questions = questions.map(|question| question.size(self.terms.width));
        HEADER + self.terms.size() + partitions + counts.sum::<usize>() + questions.sum::<usize>()
    }
}

/// Result of comparing one key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum KeyComparison {
    /// The objects are equal, or one side excludes the key.
    Same,
    /// The responder does not have the key.
    Lacking,
    /// The replicas store different objects.
    Differs,
}

/// Answer to one [`MerkleQuery`].
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum MerkleAnswer {
    /// Bit mask of the children that differ; bit 0 is the first child.
    Children(u8),
    /// The keys that differ.
    Keys {
        /// Result for each queried key, in query order.
        marks: Vec<KeyComparison>,
        /// Stored keys that only the responder has.
        names: Vec<Bytes>,
    },
    /// The node has too many keys to list; query its children instead.
    Split,
    /// The responder reached a size limit; repeat the query.
    NoRoom,
}

impl MerkleAnswer {
    pub(super) fn size(&self) -> usize {
        1 + match self {
            Self::Children(_) | Self::Split | Self::NoRoom => 0,
            Self::Keys { marks, names } => marks.len().div_ceil(4) + names.iter().map(Self::name_size).sum::<usize>(),
        }
    }

    pub(super) fn name_size(name: &Bytes) -> usize {
        varint_len(name.len() as u64) + name.len()
    }
}

/// Reply to a [`MerkleRequest`].
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum MerkleReply {
    /// Nothing was compared, because the responder's first expiry hour has advanced to this one.
    Later(u32),
    /// Nothing was compared, because the request is invalid.
    Malformed,
    /// Answers by partition and query, in request order. `None` for a partition that the responder cannot compare.
    Answers(Vec<Option<Vec<MerkleAnswer>>>),
}

impl MerkleReply {
    pub(super) const EMPTY_SIZE: usize = HEADER;

    /// Estimates the encoded size in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        let part = |part: &Option<Vec<MerkleAnswer>>| 1 + part.iter().flatten().map(MerkleAnswer::size).sum::<usize>();
        HEADER
            + match self {
                Self::Later(_) => 5,
                Self::Malformed => 1,
                Self::Answers(parts) => parts.iter().map(part).sum(),
            }
    }
}
