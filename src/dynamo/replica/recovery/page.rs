//! Paged reads of a partition for transfer to another node.
//!
//! A node that copies from several replicas would receive most objects repeatedly, so it sends an inventory of what it
//! has (16 bytes per key) and receives only the rest. Both sides hash the records rather than trust the index, so a
//! wrong index entry cannot cause an object to be skipped.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use thiserror::Error;

use crate::dynamo::replica::place::Place;
use crate::dynamo::replica::shard::Shard;
use crate::dynamo::replica::upkeep::scan::{Chunk, Limit, Span};
use crate::dynamo::replica::{Recovery, ReplicaError};
use crate::platform::storage::{Keyspace, Storage};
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
pub(crate) struct PartitionPage {
    /// Pairs of storage key and record.
    pub(crate) entries: Vec<(Bytes, Bytes)>,
    /// Stored keys in the page's range that could not be read.
    pub(crate) unreadable: Vec<Bytes>,
    /// Key to resume after, or `None` on the last page.
    pub(crate) next: Option<Bytes>,
}

/// The object versions that a node stores, each as a 16-byte hash of storage key and digest.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Inventory(Vec<u128>);

/// An encoded inventory with an invalid length.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("invalid inventory of {0} bytes; expected at most {STATES} hashes of {STATE} bytes each")]
pub(crate) struct InvalidInventory(usize);

impl Inventory {
    fn of(mut states: Vec<u128>) -> Self {
        states.sort_unstable();
        Self(states)
    }

    /// Encodes the inventory as consecutive big-endian hashes.
    #[must_use]
    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(STATE * self.0.len());
        self.0.iter().for_each(|state| bytes.put_u128(*state));
        bytes.freeze()
    }

    /// Decodes the output of [`Inventory::encode`].
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, InvalidInventory> {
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

impl Recovery<'_> {
    /// Reads about `max_bytes` of a partition after key `after`, omitting the objects in `inventory`. Omitted objects
    /// count toward the limit, which bounds the work per page.
    pub(crate) async fn page(
        self,
        partition: PartitionId,
        after: Bytes,
        max_bytes: usize,
        inventory: Inventory,
    ) -> Result<PartitionPage, ReplicaError> {
        let add = move |page: &mut PartitionPage, stored: Bytes, record: Option<Bytes>| match record {
            Some(record) if inventory.contains(&stored, &record) => {}
            Some(record) => page.entries.push((stored, record)),
            None => page.unreadable.push(stored),
        };
        let Chunk { items, next } = self.fold_records(Span::of(partition).after(&after), max_bytes, add).await?;
        Ok(PartitionPage { next, ..items })
    }

    /// Builds an inventory of about `max_bytes` of a partition after key `after`. Also returns the bytes covered.
    pub(crate) async fn inventory(
        self,
        partition: PartitionId,
        after: Bytes,
        max_bytes: usize,
    ) -> Result<(Inventory, usize), ReplicaError> {
        let add = |found: &mut (Vec<u128>, usize), stored: Bytes, record: Option<Bytes>| {
            let (states, bytes) = found;
            *bytes += stored.len() + record.as_ref().map_or(0, Bytes::len);
            states.extend(record.map(|record| inventory_hash(&stored, &record)));
        };
        let (states, bytes) = self.fold_records(Span::of(partition).after(&after), max_bytes, add).await?.items;
        Ok((Inventory::of(states), bytes))
    }

    /// Calls `add` with the first keys of a span and their records, as they may be sent. `None` is an unreadable record.
    async fn fold_records<T: Default + Send + 'static>(
        self,
        span: Span,
        max_bytes: usize,
        add: impl Fn(&mut T, Bytes, Option<Bytes>) + Send + Sync + 'static,
    ) -> Result<Chunk<T>, ReplicaError> {
        let limit = Limit { keys: STATES, bytes: max_bytes };
        let add = Arc::new(add);
        let add_scanned = Arc::clone(&add);
        let gc_states = Arc::clone(&self.replica.inner.gc_states);

        let read = move |storage: &dyn Storage, span: &Span| {
            let records = span.read(storage, Keyspace::Objects, limit)?;
            let mut items = T::default();
            for (stored, record) in records.items {
                if let Some(record) = gc_states.filter_outgoing(span.partition, &stored, record) {
                    add_scanned(&mut items, stored, Some(record));
                }
            }
            Ok(Chunk { items, next: records.next })
        };

        let step = self.replica.upkeep().scan_step(span.clone(), read, move |shard, chunk| match chunk {
            Ok(chunk) if !shard.health.is_damaged(span.partition) => Ok(chunk),
            _ => {
                let records = shard.read_beside_damage(&span, Limit { keys: UNREADABLE, ..limit })?;
                let mut items = T::default();
                records.items.into_iter().for_each(|(stored, record)| add(&mut items, stored, record));
                Ok(Chunk { items, next: records.next })
            }
        });
        step.await
    }
}

/// Storage keys with their records, or `None` for an unreadable one.
type Records = Vec<(Bytes, Option<Bytes>)>;

impl Shard {
    /// Looks up each key of the index, so that a damaged record is quarantined and hides no later one.
    fn read_beside_damage(&self, span: &Span, limit: Limit) -> Result<Chunk<Records>, ReplicaError> {
        let load = |(stored, _)| {
            let place = Place { partition: span.partition, leaf: 0, stored };
            self.read_to_send(&place).transpose().map(|record| (place.stored, record.ok()))
        };
        let records = span.scan(&*self.storage, Keyspace::Index).filter_map(|entry| entry.map(load).transpose());
        Ok(limit.collect(records, |record| record.as_ref().map_or(0, Bytes::len))?)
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
