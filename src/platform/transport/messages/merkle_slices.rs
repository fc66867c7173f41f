//! The request that compares Merkle tree nodes within a key range.

use bytes::Bytes;
use prost::Message;

use super::merkle::{Descend, Descended};
use super::rpc::NamedRpc;
use crate::protocol::merkle::{LeafSet, NODES_MAX, SliceRange};
use crate::protocol::types::PartitionId;

/// A [`Descend`] over only the keys of a [`SliceRange`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct DescendSlice {
    #[prost(message, required, tag = "1")]
    pub(crate) descend: Descend,
    #[prost(uint32, repeated, tag = "2")]
    partitions: Vec<u32>,
    /// The leaves of each partition: a bitmap of 32 bytes, or a shorter list of their numbers.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    leaves: Vec<Bytes>,
    #[prost(bytes = "bytes", tag = "4")]
    after: Bytes,
    #[prost(bytes = "bytes", optional, tag = "5")]
    through: Option<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct DescendSliceReply {
    /// Absent if the responder is overloaded or stopping.
    #[prost(oneof = "SliceOutcome", tags = "1, 2")]
    pub(crate) outcome: Option<SliceOutcome>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum SliceOutcome {
    #[prost(message, tag = "1")]
    Compared(Descended),
    /// Nothing was compared, because the responder can hold the range only through this key.
    #[prost(bytes, tag = "2")]
    EndAt(Bytes),
}

impl NamedRpc for DescendSlice {
    const NAME: &'static str = "merkle.slice";
    type Reply = DescendSliceReply;
}

impl DescendSlice {
    pub(crate) fn new(range: &SliceRange, descend: Descend) -> Self {
        Self {
            descend,
            partitions: range.leaves.keys().map(|partition| partition.0).collect(),
            leaves: range.leaves.values().map(encode_leaves).collect(),
            after: range.after.clone(),
            through: range.through.clone(),
        }
    }

    /// Decodes the range, or returns `None` if it is malformed.
    pub(crate) fn range(&self) -> Option<SliceRange> {
        if self.partitions.len() != self.leaves.len() || self.partitions.len() > NODES_MAX {
            return None;
        }
        let partitions = self.partitions.iter().copied().map(PartitionId);
        let leaves = partitions.zip(self.leaves.iter().map(|leaves| decode_leaves(leaves))).collect();
        // The bounds are kept with the slice, and must not keep the request's buffer alive.
        let through = self.through.as_deref().map(Bytes::copy_from_slice);
        Some(SliceRange { leaves, after: Bytes::copy_from_slice(&self.after), through })
    }
}

fn encode_leaves(leaves: &LeafSet) -> Bytes {
    let list: Vec<u8> = leaves.iter().collect();
    if list.len() < leaves.0.len() { list.into() } else { Bytes::copy_from_slice(&leaves.0) }
}

fn decode_leaves(encoded: &[u8]) -> LeafSet {
    encoded.try_into().map(LeafSet).unwrap_or_else(|_| encoded.iter().copied().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_round_trips_with_any_number_of_leaves() {
        for count in [0, 1, 31, 32, 33, 256] {
            let mut leaves = LeafSet::default();
            (0..=u8::MAX).rev().take(count).for_each(|leaf| leaves.insert(leaf));
            let leaves = [(PartitionId(7), leaves)].into();
            let range = SliceRange { leaves, after: "a".into(), through: Some("b".into()) };
            let encoded = DescendSlice::new(&range, Descend::default()).encode_to_vec();
            assert_eq!(DescendSlice::decode(&encoded[..]).unwrap().range(), Some(range));
        }
        assert_eq!(DescendSlice { partitions: vec![7], ..DescendSlice::default() }.range(), None);
    }
}
