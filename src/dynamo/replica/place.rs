//! Maps an object to its storage key, partition and Merkle leaf.
//!
//! Storage key: partition (u32) | bucket length (u8) | bucket | bucket generation (u64) | key, big endian. Each
//! partition, and each bucket within it, is a contiguous range in key order.

use bytes::{BufMut, Bytes};

use crate::protocol::merkle::leaf_of;
use crate::protocol::ring::Grid;
use crate::protocol::ring::grouping::{Delimiter, group_token};
use crate::protocol::types::{Bucket, Key, ObjectId, PartitionId};

/// An object's location in storage.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Place {
    /// The object's partition.
    pub partition: PartitionId,
    /// The object's leaf in the partition's Merkle tree.
    pub leaf: u8,
    /// The storage key in the `Objects` and `Index` keyspaces.
    pub stored: Bytes,
}

impl Place {
    /// Computes the location of `id` under a bucket generation.
    #[must_use]
    pub fn of(grid: Grid, id: &ObjectId, generation: u64) -> Self {
        let token = id.token();
        // The leaf follows from the whole key, so that a large group does not fill one.
        let group = Delimiter::of(generation).map(|delimiter| group_token(&id.bucket, &id.key, Some(delimiter)));
        let partition = grid.partition(group.unwrap_or(token));
        let bucket = id.bucket.as_str().as_bytes();
        let mut stored = Vec::with_capacity(4 + 1 + bucket.len() + 8 + id.key.as_bytes().len());
        stored.extend_from_slice(&partition.0.to_be_bytes());
        stored.push(u8::try_from(bucket.len()).unwrap_or(u8::MAX));
        stored.extend_from_slice(bucket);
        stored.extend_from_slice(&generation.to_be_bytes());
        stored.extend_from_slice(id.key.as_bytes());
        Self { partition, leaf: leaf_of(token, grid.q().trailing_zeros()), stored: stored.into() }
    }
}

/// Returns the Merkle leaf of a storage key, unless it is malformed.
pub(super) fn leaf_of_key(grid: Grid, stored: &Bytes) -> Option<u8> {
    name_of(stored).map(|(id, _)| leaf_of(id.token(), grid.q().trailing_zeros()))
}

/// Returns the bucket name in a storage key.
pub(super) fn bucket_name_of(stored: &[u8]) -> Option<&[u8]> {
    stored.get(5..5 + usize::from(*stored.get(4)?))
}

/// Returns the bucket of a storage key or bucket prefix.
pub(crate) fn bucket_of(stored: &[u8]) -> Option<Bucket> {
    Bucket::or_hidden(std::str::from_utf8(bucket_name_of(stored)?).ok()?).ok()
}

/// Returns the bucket generation and the object's key in a storage key.
pub(super) fn generation_and_key_of(stored: &[u8]) -> Option<(u64, &[u8])> {
    let (generation, key) = stored.get(5 + usize::from(*stored.get(4)?)..)?.split_first_chunk()?;
    Some((u64::from_be_bytes(*generation), key))
}

/// Parses a storage key into object ID and bucket generation. Returns `None` if it is malformed.
#[must_use]
pub fn name_of(stored: &Bytes) -> Option<(ObjectId, u64)> {
    let bucket = std::str::from_utf8(bucket_name_of(stored)?).ok()?;
    let len = bucket.len();
    let generation = u64::from_be_bytes(stored.get(5 + len..13 + len)?.try_into().ok()?);
    let key = Key::new(stored.slice(13 + len..)).ok()?;
    Some((ObjectId::new(Bucket::or_hidden(bucket).ok()?, key), generation))
}

/// Returns a partition's half-open storage key range. The end is `None` for partition `u32::MAX`.
#[must_use]
pub(crate) fn range_of(partition: PartitionId) -> (Bytes, Option<Bytes>) {
    let at = |p: u32| Bytes::copy_from_slice(&p.to_be_bytes());
    (at(partition.0), partition.0.checked_add(1).map(at))
}

/// Builds the key of a Merkle leaf: partition (u32) | placement class (u16) | expiry hour (u32,
/// [`MAIN`](crate::protocol::merkle::MAIN) if the object never expires) | leaf (u8).
#[must_use]
pub(super) fn leaf_key(partition: PartitionId, class: u16, hour: u32, leaf: u8) -> Bytes {
    let mut key = Vec::with_capacity(11);
    key.put_u32(partition.0);
    key.put_u16(class);
    key.put_u32(hour);
    key.put_u8(leaf);
    key.into()
}

/// Returns the placement class, expiry hour and leaf in a [`leaf_key`].
pub(super) fn parse_leaf_key(key: &[u8]) -> Option<(u16, u32, u8)> {
    let (class, rest) = key.get(4..)?.split_first_chunk()?;
    let (hour, leaf) = rest.split_first_chunk()?;
    Some((u16::from_be_bytes(*class), u32::from_be_bytes(*hour), *leaf.first()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn storage_key_round_trips(bucket in "[A-Za-z0-9._-]{1,128}", key in proptest::collection::vec(any::<u8>(), 1..1024), generation: u64) {
            let id = ObjectId::new(Bucket::new(&bucket).unwrap(), Key::new(key).unwrap());
            let place = Place::of(Grid::new(1024).unwrap(), &id, generation);
            prop_assert_eq!(name_of(&place.stored), Some((id, generation)));
            let (from, to) = range_of(place.partition);
            prop_assert!(from <= place.stored && place.stored < to.unwrap());
        }

        #[test]
        fn arbitrary_bytes_parse_only_as_their_own_encoding(bytes in proptest::collection::vec(prop_oneof![any::<u8>(), 0..4_u8, b'a'..=b'z'], 0..40)) {
            let stored = Bytes::from(bytes);
            if let Some((id, generation)) = name_of(&stored) {
                // Parsing ignores the four partition bytes.
                let encoded = Place::of(Grid::new(1).unwrap(), &id, generation).stored;
                prop_assert_eq!(&encoded[4..], &stored[4..]);
            }
            // A storage key has 13 fixed bytes, a non-empty bucket and a non-empty key.
            prop_assert_eq!(name_of(&stored.slice(..stored.len().min(14))), None);
        }

        #[test]
        fn keys_of_a_bucket_keep_their_order(a in proptest::collection::vec(any::<u8>(), 1..20), b in proptest::collection::vec(any::<u8>(), 1..20)) {
            let stored = |key: &Vec<u8>| {
                let id = ObjectId::new(Bucket::new("b").unwrap(), Key::new(key.clone()).unwrap());
                Place::of(Grid::new(1).unwrap(), &id, 0).stored
            };
            prop_assert_eq!(a.cmp(&b), stored(&a).cmp(&stored(&b)));
        }
    }
}
