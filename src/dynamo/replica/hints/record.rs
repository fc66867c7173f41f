//! The on-disk format of hints.
//!
//! Key: target store ID (16) | the object's storage key. The hints of one target, and within it of one partition, are
//! contiguous.
//!
//! Value: version (u8, 1) | kind (u8) | flags (u8) | revision (16) | creation time (u64, wall-clock milliseconds, big
//! endian). Flag bit 0 means quorum-counted. Bit 1 (kind 2 only) means that the target also missed this node's own
//! copy.
//!
//! - Kind 1, *reference hint*: this node replicates the object and sends its current state at delivery, so any number
//!   of overwrites need one hint.
//! - Kind 2, *value hint*: this node is a fallback. The value continues with epoch (u64) | ownership ID (u64) | the
//!   merged record. It is always quorum-counted.
//!
//! A hint of unknown version or kind is preserved, because a newer build may have counted it toward a quorum.

use bytes::{BufMut, Bytes, BytesMut};

use crate::protocol::types::{Digest, PartitionId, StoreId, Wall};

const VERSION: u8 = 1;
const BY_REFERENCE: u8 = 1;
const BY_VALUE: u8 = 2;
const OWED: u8 = 1;
const REFERS: u8 = 2;
/// Encoded size of a reference hint.
const LEN: usize = 27;
/// Additional header bytes of a value hint.
const KEPT_LEN: usize = 16;

/// A record that a replica missed a write that this node can deliver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hint {
    /// Whether the hint counted toward a quorum and so must not be dropped.
    pub owed: bool,
    /// Identifies the missed state. An acknowledgement removes the hint only if this is unchanged since the object was
    /// read.
    pub revision: Digest,
    /// Creation time of the oldest hint merged into this one.
    pub since: Wall,
    /// The object, if this is a value hint.
    pub kept: Option<HintedObject>,
    /// Whether the target missed this node's own copy. True for a reference hint, and for a value hint merged with one,
    /// in which case both copies are sent.
    pub refers: bool,
}

/// The payload of a value hint.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HintedObject {
    /// The GC epoch under which the object was read; the lowest one after a merge.
    pub epoch: u64,
    /// Random ID from which the actor for writes to this hint is derived, or 0 if none is assigned.
    pub tenure: u64,
    /// The encoded object.
    pub record: Bytes,
}

impl Hint {
    /// Encodes the hint for storage.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let more = self.kept.as_ref().map_or(0, |kept| KEPT_LEN + kept.record.len());
        let mut value = BytesMut::with_capacity(LEN + more);
        value.put_u8(VERSION);
        value.put_u8(if self.kept.is_some() { BY_VALUE } else { BY_REFERENCE });
        let refers = self.refers && self.kept.is_some();
        value.put_u8(if self.owed { OWED } else { 0 } | if refers { REFERS } else { 0 });
        value.put_slice(&self.revision.0);
        value.put_u64(self.since.0);
        if let Some(kept) = &self.kept {
            value.put_u64(kept.epoch);
            value.put_u64(kept.tenure);
            value.put_slice(&kept.record);
        }
        value.freeze()
    }

    /// Decodes a stored hint. Returns `None` if it is malformed or has an unknown format.
    #[must_use]
    pub fn decode(value: &Bytes) -> Option<Self> {
        let [VERSION, kind @ (BY_REFERENCE | BY_VALUE), flags, rest @ ..] = &value[..] else { return None };
        if flags & !(if *kind == BY_VALUE { OWED | REFERS } else { OWED }) != 0 {
            return None;
        }

        let (revision, rest) = rest.split_at_checked(16)?;
        let (since, rest) = rest.split_first_chunk()?;
        let owed = flags & OWED != 0;
        let since = Wall(u64::from_be_bytes(*since));
        let kept = match *kind {
            BY_VALUE => {
                let (epoch, rest) = rest.split_first_chunk()?;
                let (tenure, record) = rest.split_first_chunk()?;
                let epoch = u64::from_be_bytes(*epoch);
                let tenure = u64::from_be_bytes(*tenure);
                Some(HintedObject { epoch, tenure, record: value.slice_ref(record) })
            }
            _ if rest.is_empty() => None,
            _ => return None,
        };

        let refers = kept.is_none() || flags & REFERS != 0;
        Some(Self { owed, revision: Digest::from_slice(revision)?, since, kept, refers })
    }

    /// Combines this hint with a later one for the same target and key. Different revisions yield a new one, so that no
    /// earlier acknowledgement removes the result. If both carry an object, the caller must already have merged them
    /// into `later`.
    #[must_use]
    pub fn merged(self, later: Self) -> Self {
        let revision = if self.revision == later.revision {
            self.revision
        } else {
            let mut hasher = blake3::Hasher::new();
            hasher.update(&self.revision.0).update(&later.revision.0);
            let mut half = [0; 16];
            half.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
            Digest(half)
        };

        let kept = match (self.kept, later.kept) {
            (Some(older), Some(newer)) => Some(HintedObject { epoch: older.epoch.min(newer.epoch), ..newer }),
            (older, newer) => newer.or(older),
        };
        let owed = self.owed || later.owed;
        let refers = self.refers || later.refers;
        Self { owed, revision, since: self.since.min(later.since), kept, refers }
    }
}

/// Builds a hint's key from its target and the object's storage key.
#[must_use]
pub(in crate::dynamo::replica) fn hint_key(target: StoreId, stored: &[u8]) -> Bytes {
    let mut key = BytesMut::with_capacity(16 + stored.len());
    key.put_slice(target.as_bytes());
    key.put_slice(stored);
    key.freeze()
}

/// Splits a hint's key into target and storage key. Returns `None` if it is malformed.
#[must_use]
pub(in crate::dynamo::replica) fn target_of(key: &Bytes) -> Option<(StoreId, Bytes)> {
    let target = StoreId::from_slice(key.get(..16)?)?;
    let stored = key.slice(16..);
    partition_of(&stored).map(|_| (target, stored))
}

/// Returns the partition encoded in a storage key.
#[must_use]
pub(super) fn partition_of(stored: &[u8]) -> Option<PartitionId> {
    stored.first_chunk().map(|bytes| PartitionId(u32::from_be_bytes(*bytes)))
}

/// Returns the bytes that a hint counts toward the size limit.
#[must_use]
pub(super) fn hint_size(stored: &[u8], hint: &Hint) -> u64 {
    let kept = hint.kept.as_ref().map_or(0, |kept| KEPT_LEN + kept.record.len());
    (16 + stored.len() + LEN + kept) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn hint(revision: u8, since: u64) -> Hint {
        Hint { owed: false, revision: Digest([revision; 16]), since: Wall(since), kept: None, refers: true }
    }

    fn kept(epoch: u64, tenure: u64, record: &'static [u8]) -> Option<HintedObject> {
        Some(HintedObject { epoch, tenure, record: Bytes::from_static(record) })
    }

    #[test]
    fn golden_bytes() {
        let golden: Vec<u8> = [&[1, 1, 1][..], &[0xAB; 16], &[0, 0, 1, 0x8C, 0, 0, 0, 7]].concat();
        let revision = Digest([0xAB; 16]);
        let since = Wall(0x018C_0000_0007);
        let hint = Hint { owed: true, revision, since, kept: None, refers: true };
        assert_eq!(hint.encode(), golden);
        assert_eq!(Hint::decode(&golden.clone().into()).as_ref(), Some(&hint));
        assert_eq!(golden.len() as u64 + 16 + 5, hint_size(b"12345", &hint));
        let by_value = Hint { kept: kept(3, 0x0102, b"object"), refers: false, ..hint };
        let mut bytes = golden;
        bytes[1] = 2;
        bytes.extend([&[0; 7][..], &[3], &[0; 6], &[1, 2], b"object"].concat());
        assert_eq!(by_value.encode(), bytes);
        assert_eq!(bytes.len() as u64 + 16 + 5, hint_size(b"12345", &by_value));
        assert_eq!(Hint::decode(&bytes.clone().into()).as_ref(), Some(&by_value));
        bytes[2] = 3;
        assert_eq!(Hint::decode(&bytes.into()), Some(Hint { refers: true, ..by_value }));
        let key = hint_key(StoreId::from_bits(0x0102), &[0, 0, 0, 9, 1, b'b']);
        assert_eq!(key[..], [&[0; 14][..], &[1, 2, 0, 0, 0, 9, 1, b'b']].concat());
        assert_eq!(target_of(&key), Some((StoreId::from_bits(0x0102), key.slice(16..))));
        assert_eq!(partition_of(&key[16..]), Some(PartitionId(9)));
        assert_eq!(target_of(&key.slice(..19)), None, "the key is too short to contain a partition");
    }

    #[test]
    fn unknown_hint_formats_do_not_decode() {
        let plain = hint(1, 2).encode();
        for (at, byte) in [(0, 2), (1, 2), (1, 3), (2, 2)] {
            let mut other = plain.to_vec();
            other[at] = byte;
            assert_eq!(Hint::decode(&other.into()), None);
        }
        assert_eq!(Hint::decode(&plain.slice(..26)), None);
        assert_eq!(Hint::decode(&[&plain[..], b"x"].concat().into()), None);
    }

    #[test]
    fn merge_keeps_oldest_time_and_never_repeats_a_revision() {
        let one = hint(1, 500);
        let other = hint(2, 300);
        let both = one.clone().merged(other.clone());
        assert_eq!(both.since, Wall(300));
        assert!(both.revision != one.revision && both.revision != other.revision);
        let again = both.clone().merged(one.clone());
        assert!(
            again.revision != one.revision && again.revision != both.revision,
            "an earlier acknowledgement must not match"
        );
        assert_eq!(one.clone().merged(hint(1, 900)), one, "the same state is the same hint");
        let owed = Hint { owed: true, kept: kept(4, 9, b"v"), refers: false, ..one.clone() };
        let both = [one.clone().merged(owed.clone()), owed.clone().merged(one)];
        assert!(both.iter().all(|hint| hint.owed && hint.kept == owed.kept), "the hinted object is preserved");
        assert!(both.iter().all(|hint| hint.refers), "the reference is preserved");
        assert!(!owed.clone().merged(owed.clone()).refers);
        let later = Hint { kept: kept(6, 9, b"vw"), ..owed.clone() };
        assert_eq!(owed.merged(later).kept, kept(4, 9, b"vw"), "the least epoch");
    }

    proptest! {
        #[test]
        fn hint_encoding_round_trips(owed: bool, revision: [u8; 16], since: u64, garbage in proptest::collection::vec(any::<u8>(), 0..60)) {
            let plain = Hint { owed, revision: Digest(revision), since: Wall(since), kept: None, refers: true };
            let kept = Some(HintedObject { epoch: since, tenure: !since, record: garbage.clone().into() });
            let both = Hint { kept: kept.clone(), ..plain.clone() };
            for hint in [plain.clone(), both, Hint { kept, refers: false, ..plain }] {
                prop_assert_eq!(Hint::decode(&hint.encode()), Some(hint));
            }
            let garbage = Bytes::from(garbage);
            let _ = (Hint::decode(&garbage), target_of(&garbage));
        }
    }
}
