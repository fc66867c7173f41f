//! Prepares a store from a snapshot for use by a restored node.
//!
//! The node keeps its node ID but gets a new store ID and incarnation, so its dots cannot collide with those of the
//! original cluster (I-MINT). All partitions start unsynced, because the nodes were copied at different times. Hints
//! may have counted toward quorums, so they are retargeted to the new store IDs. GC state and watermarks are kept to
//! prevent resurrection.

use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;

use crate::dynamo::replica::health::unsynced_entry;
use crate::dynamo::replica::hints;
use crate::dynamo::replica::secondary::IndexSet;
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError, meta_keys};
use crate::protocol::types::{PartitionId, StoreId};

/// Metadata prefixes that belong to the original store's identity.
const CLEARED_PREFIXES: [&[u8]; 3] = [meta_keys::ALL_IDENTITY, meta_keys::OWNERSHIP_IDS, meta_keys::ALL_REPLICA];
/// Maximum hints retargeted per batch.
const BATCH: usize = 256;

/// Adds to `batch` a delete for each [`Keyspace::Meta`] key with one of these prefixes.
///
/// # Errors
/// Any storage error.
pub(crate) fn clear_meta(storage: &dyn Storage, batch: &mut Batch, prefixes: &[&[u8]]) -> Result<(), StorageError> {
    for prefix in prefixes {
        for entry in meta_keys::scan(storage, prefix) {
            batch.delete(Keyspace::Meta, entry?.0);
        }
    }
    Ok(())
}

/// Returns the store ID recorded in a copied store, if any.
///
/// # Errors
/// Any storage error.
pub(crate) fn copied_from(storage: &dyn Storage) -> Result<Option<StoreId>, StorageError> {
    Ok(storage.get(Keyspace::Meta, meta_keys::STORE_ID)?.as_deref().and_then(StoreId::from_slice))
}

/// Converts a copied store into store `me` of a restored cluster. `stores` maps old store IDs to new ones. Uses several
/// unflushed batches, so no node may start on the store until the whole restore is complete.
///
/// # Errors
/// Any storage error.
pub fn restore(
    storage: &dyn Storage,
    me: StoreId,
    stores: &BTreeMap<StoreId, StoreId>,
    partitions: u32,
) -> Result<(), StorageError> {
    IndexSet::load(storage)?.rebuild(storage)?;
    let node = storage.get(Keyspace::Meta, meta_keys::NODE_ID)?;
    let mut batch = Batch::new();
    clear_meta(storage, &mut batch, &CLEARED_PREFIXES)?;
    node.into_iter().for_each(|node| batch.put(Keyspace::Meta, meta_keys::NODE_ID, node));
    batch.put(Keyspace::Meta, meta_keys::STORE_ID, me.as_bytes().to_vec());
    for partition in (0..partitions).map(PartitionId) {
        let (key, mark) = unsynced_entry(partition);
        // Do not overwrite an existing rolled-back flag.
        if storage.get(Keyspace::Meta, &key)?.is_none() {
            batch.put(Keyspace::Meta, key, mark);
        }
    }
    storage.commit(batch, Durability::Os)?;

    let mut batch = Batch::new();
    for entry in storage.scan(Keyspace::Hints, Unbounded, Unbounded) {
        let (key, value) = entry?;
        // Hints for non-members stay unchanged; delivery redirects them to the current replicas.
        let Some((to, stored)) = hints::target_of(&key).and_then(|(old, stored)| Some((stores.get(&old)?, stored)))
        else {
            continue;
        };
        batch.delete(Keyspace::Hints, key);
        batch.put(Keyspace::Hints, hints::hint_key(*to, &stored), value);
        if batch.changes().len() >= 2 * BATCH {
            storage.commit(std::mem::take(&mut batch), Durability::Os)?;
        }
    }
    storage.commit(batch, Durability::Os).map(drop)
}
