//! Merkle trees, with which two replicas find their differing keys at a cost proportional to the difference.
//!
//! **Leaves** are always current. Each write updates its leaf in the same batch, using [`leaf_element`], `leaf_of`
//! and `hour_of`, so trees are never rebuilt.
//!
//! **A round** starts by sending `CompareParams` and the `Roots` of all shared partitions, at ten bytes each. If
//! any differ, a `Walk` descends four children at a time using three-byte salted fingerprints. Below the leaves it
//! splits by key hash until few keys remain, and then compares those. Many partitions share each message. Finding a
//! thousand differences among a million keys costs about 100 bytes each, including key names, however full the leaves
//! are. Listing whole leaves would cost 300 to 3,500.
//!
//! The result is one `Difference` per key: fetch, send or both. For both, fetch and merge first, and send the result
//! only if it differs from the fetched object. Receivers always merge, so a stale or spurious difference is harmless.
//!
//! **Properties.**
//!
//! - Leaves are sums, so the trees of several placement classes and expiry hours can be added (`tree`).
//! - Neither side scans a partition if each key that differs is among the last writes of one (`candidates`).
//! - Otherwise each side scans the keys of the partition once, however many differ (`slice`).
//! - Expiry never appears as a difference (`hour`).
//! - A fingerprint collision hides a difference for one round only (`salt`).
//! - Each request is self-contained, so it can be retried and keys may change between steps. A key that differs
//!   throughout is found, and one that is equal throughout is never reported.
//! - Recently written keys are skipped, because their replication may still be in flight.
//!
//! **Limits.** A request has at most `NODES_MAX` queries and `REQUEST_MAX` bytes, and a reply `REPLY_MAX` bytes;
//! the excess is retried or split. The walk is depth-first, so only a few thousand nodes are pending. Each side buffers
//! at most `MAX_SCAN_BYTES` of keys.
//!
//! This module does no I/O. `repair` schedules and runs comparisons, `ring` determines the shared classes, and
//! `replica` stores the leaves.

mod candidates;
mod hour;
mod leaf;
mod messages;
mod node;
mod responder;
mod salt;
mod scan;
mod slice;
mod tree;
mod walk;

#[cfg(test)]
mod tests;

pub(crate) use candidates::{Candidates, MAX_CANDIDATE_BYTES, candidate_budgets};
pub use hour::NO_EXPIRY_HOUR;
pub(crate) use hour::{first_hour, first_retained_hour, hour_of};
pub(crate) use leaf::leaf_of;
pub use leaf::{LEAVES, leaf_element};
pub(crate) use messages::{
    CompareParams, KeyComparison, KeyFingerprint, MerkleAnswer, MerkleQuery, MerkleReply, MerkleRequest, NODES_MAX,
    ROOTS_MAX, Roots, RootsReply,
};
pub(crate) use node::MerkleNode;
pub(crate) use responder::{MerkleResponder, answer_roots};
pub(crate) use salt::FingerprintWidth;
pub(crate) use scan::{MerkleEntry, MerkleReadPlan, MerkleReadResult, MerkleScan};
pub(crate) use slice::{DifferingLeaves, LeafSet, Slice, SliceBudget, SliceBuilder, SliceRange};
pub(crate) use tree::Root;
pub use tree::Tree;
pub use walk::Exchange;
pub(crate) use walk::{Difference, Walk};
