//! Paged reads of a partition for transfer to another node.
//!
//! A node that copies from several replicas would receive most objects repeatedly, so it sends an inventory of what it
//! has (16 bytes per key) and receives only the rest. Both sides hash the records rather than trust the index, so a
//! wrong index entry cannot cause an object to be skipped.

use std::ops::Bound;

use bytes::{BufMut, Bytes, BytesMut};
use thiserror::Error;

use super::place::{Place, range_of};
use super::shard::Shard;
use super::{Replica, ReplicaError};
use crate::platform::storage::Keyspace;
use crate::protocol::causality::digest_of_record;
use crate::protocol::merkle::leaf_element;
use crate::protocol::types::PartitionId;

/// Maximum unreadable keys reported per page.
const UNREADABLE: usize = 1000;
/// Maximum number of hashes in an inventory.
const STATES: usize = 8192;
const STATE: usize = 16;

/// A page of a partition, in order of stored keys.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PartitionPage {
    /// Pairs of storage key and record.
    pub entries: Vec<(Bytes, Bytes)>,
    /// Stored keys in the page's range that could not be read.
    pub unreadable: Vec<Bytes>,
    /// Key to resume after, or `None` on the last page.
    pub next: Option<Bytes>,
}

/// The object versions that a node stores, each as a 16-byte hash of storage key and digest.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Inventory(Vec<u128>);

/// An encoded inventory with an invalid length.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("invalid inventory of {0} bytes; expected at most {STATES} hashes of {STATE} bytes each")]
pub struct InvalidInventory(usize);

impl Inventory {
    fn of(mut states: Vec<u128>) -> Self {
        states.sort_unstable();
        Self(states)
    }

    /// Encodes the inventory as consecutive big-endian hashes.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(STATE * self.0.len());
        self.0.iter().for_each(|state| bytes.put_u128(*state));
        bytes.freeze()
    }

    /// Decodes the output of [`Inventory::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, InvalidInventory> {
        let (states, rest) = bytes.as_chunks::<STATE>();
        if !rest.is_empty() || states.len() > STATES {
            return Err(InvalidInventory(bytes.len()));
        }
        Ok(Self::of(states.iter().map(|state| u128::from_be_bytes(*state)).collect()))
    }

    fn contains(&self, stored: &[u8], record: &[u8]) -> bool {
        !self.0.is_empty() && self.0.binary_search(&inventory_hash(stored, record)).is_ok()
    }
}

fn inventory_hash(stored: &[u8], record: &[u8]) -> u128 {
    leaf_element(stored, &digest_of_record(record))
}

impl Replica {
    /// Reads about `max_bytes` of a partition after key `after`, omitting the objects in `inventory`. Omitted objects
    /// count toward the limit, which bounds the work per page.
    pub async fn page(
        &self,
        partition: PartitionId,
        after: Bytes,
        max_bytes: usize,
        inventory: Inventory,
    ) -> Result<PartitionPage, ReplicaError> {
        self.run(partition, move |shard| {
            let mut page = PartitionPage::default();
            let mut bytes = 0;
            page.next = shard.visit_records(partition, &after, |stored, record| {
                match record {
                    Some(record) => {
                        bytes += stored.len() + record.len();
                        if !inventory.contains(&stored, &record) {
                            page.entries.push((stored, record));
                        }
                    }
                    None => page.unreadable.push(stored),
                }
                bytes < max_bytes && page.unreadable.len() < UNREADABLE
            })?;
            Ok(page)
        })
        .await?
    }

    /// Builds an inventory of about `max_bytes` of a partition after key `after`. Also returns the bytes covered.
    pub async fn inventory(
        &self,
        partition: PartitionId,
        after: Bytes,
        max_bytes: usize,
    ) -> Result<(Inventory, usize), ReplicaError> {
        self.run(partition, move |shard| {
            let (mut states, mut bytes) = (Vec::new(), 0);
            shard.visit_records(partition, &after, |stored, record| {
                bytes += stored.len();
                if let Some(record) = record {
                    bytes += record.len();
                    states.push(inventory_hash(&stored, &record));
                }
                bytes < max_bytes && states.len() < STATES
            })?;
            Ok((Inventory::of(states), bytes))
        })
        .await?
    }
}

impl Shard {
    /// Calls `wants_more` with each key after `after` and its record (`None` if unreadable) until it returns false,
    /// then returns that key. Iterates over the index, so that one damaged record does not hide later ones.
    fn visit_records(
        &self,
        partition: PartitionId,
        after: &Bytes,
        mut wants_more: impl FnMut(Bytes, Option<Bytes>) -> bool,
    ) -> Result<Option<Bytes>, ReplicaError> {
        let (first, end) = range_of(partition);
        let from = if after.is_empty() { Bound::Included(&first[..]) } else { Bound::Excluded(&after[..]) };
        let to = end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&end[..]));
        for entry in self.storage.scan(Keyspace::Index, from, to) {
            let (stored, _) = entry.map_err(ReplicaError::from)?;
            let place = Place { partition, leaf: 0, stored: stored.clone() };
            let record = match self.read_to_send(&place) {
                Ok(None) => continue,
                read => read.ok(),
            };
            if !wants_more(stored.clone(), record.flatten()) {
                return Ok(Some(stored));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inventory_round_trips_and_matches_on_key_and_record() {
        let states = [(&b"k1"[..], &b"one"[..]), (b"k2", b"two"), (b"k3", b"one")];
        let inventory = Inventory::of(states.iter().map(|(stored, record)| inventory_hash(stored, record)).collect());
        let decoded = Inventory::decode(&inventory.encode()).unwrap();
        assert_eq!(decoded, inventory);
        assert!(states.iter().all(|(stored, record)| decoded.contains(stored, record)));
        assert!(!decoded.contains(b"k2", b"one"), "the same record under another key does not match");
        assert!(!Inventory::default().contains(b"k1", b"one"));
    }

    #[test]
    fn inventory_with_invalid_length_is_rejected() {
        assert_eq!(Inventory::decode(&[7; 17]), Err(InvalidInventory(17)));
        assert!(Inventory::decode(&vec![7; STATE * STATES]).is_ok());
        assert!(Inventory::decode(&vec![7; STATE * (STATES + 1)]).is_err());
    }
}
