//! GC rounds and their candidate objects.

use bytes::Bytes;

use super::Epoch;
use crate::protocol::causality::Dot;
use crate::protocol::types::Digest;

/// Maximum number of keys per round, because marking reads all of them in one storage operation.
pub(crate) const MAX_KEYS_PER_ROUND: usize = 256;

/// Unique ID of a GC round. Ordered by epoch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct GcRoundId {
    /// Epoch to which the round raises the owners.
    pub epoch: Epoch,
    /// Random value that distinguishes two drivers that chose the same epoch.
    pub nonce: u64,
    /// Hash of the round's candidates and preceding rounds.
    pub listed: Digest,
}

/// Object with tombstones to remove or version-vector entries to prune.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct GcCandidate {
    /// The object's stored key.
    pub stored: Bytes,
    /// Digest of an object that contains only tombstones, which must match on every owner. `None` for pruning, where
    /// the rest of the object may differ.
    pub digest: Option<Digest>,
    /// Tombstones or entries to remove. Partition owners that do not store this bucket strip them too.
    pub dots: Vec<Dot>,
}

/// GC round that a driver sends to the owners for marking.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GcRound {
    id: GcRoundId,
    listed: Vec<GcCandidate>,
    after: Vec<GcRoundId>,
}

impl GcRound {
    /// Creates a round for the `listed` candidates. `after` contains the rounds that all owners have already dropped.
    #[must_use]
    pub fn new(epoch: Epoch, nonce: u64, listed: Vec<GcCandidate>, after: Vec<GcRoundId>) -> Self {
        let mut hasher = blake3::Hasher::new();
        for GcCandidate { stored, digest, dots } in &listed {
            hasher.update(&(stored.len() as u64).to_be_bytes()).update(stored);
            hasher.update(&[u8::from(digest.is_some())]).update(&digest.unwrap_or(Digest([0; 16])).0);
            hasher.update(&(dots.len() as u64).to_be_bytes());
            for Dot { actor, stamp } in dots {
                hasher.update(&actor.0.to_be_bytes()).update(&stamp.0.to_be_bytes());
            }
        }

        // No key has this length, so it separates the two lists unambiguously.
        hasher.update(&u64::MAX.to_be_bytes());
        for GcRoundId { epoch, nonce, listed } in &after {
            hasher.update(&epoch.0.to_be_bytes()).update(&nonce.to_be_bytes()).update(&listed.0);
        }

        let mut hash = [0; 16];
        hash.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
        Self { id: GcRoundId { epoch, nonce, listed: Digest(hash) }, listed, after }
    }

    /// Returns the round's ID.
    #[must_use]
    pub const fn id(&self) -> GcRoundId {
        self.id
    }

    /// Returns the round's candidates.
    #[must_use]
    pub fn candidates(&self) -> &[GcCandidate] {
        &self.listed
    }

    /// Returns the number of objects that the round removes entirely.
    #[must_use]
    pub(crate) fn deletions(&self) -> u64 {
        self.listed.iter().filter(|listed| listed.digest.is_some()).count() as u64
    }

    /// Returns the rounds that all owners had dropped when this one began.
    #[must_use]
    pub fn after(&self) -> &[GcRoundId] {
        &self.after
    }
}
