//! Offline conversion of a store from a snapshot into a member of the restored cluster.

use bytes::Bytes;
use thiserror::Error;

use crate::dynamo::peers::SEEN;
use crate::dynamo::replica::{self, clear_meta};
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError, meta_keys};
use crate::protocol::ring::restored::RestoredLayouts;
use crate::protocol::ring::{Member, Tracker};

/// Error from restoring a store from a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum RestoreStoreError {
    /// The store is not a copy of any member in the snapshot.
    #[error("the store is not a copy of any member listed in the snapshot")]
    Stranger,
    /// A storage operation failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Rewrites and flushes a copied store's identity and layouts, and returns the member it becomes. This is not atomic:
/// no node may start on the store until it returns.
///
/// # Errors
/// Fails on a storage error or if the store is not a copy of a member.
pub fn restore(storage: &dyn Storage, restored: &RestoredLayouts) -> Result<Member, RestoreStoreError> {
    let copied = replica::copied_from(storage)?.ok_or(RestoreStoreError::Stranger)?;
    let me = restored.member(copied).ok_or(RestoreStoreError::Stranger)?;
    let newest = restored.chain.newest();
    let version = newest.version();

    let mut batch = Batch::new();
    clear_meta(storage, &mut batch, &[meta_keys::ALL_LAYOUT, SEEN])?;
    batch.put(Keyspace::Meta, Bytes::from_static(meta_keys::LAYOUT_CHAIN), restored.chain.encode());
    // There is no older layout to sync from.
    let tracker = Tracker { ack: version, synced: [version].into(), sync_ack: version };
    batch.put(Keyspace::Meta, Bytes::from_static(meta_keys::TRACKER), tracker.encode());
    storage.commit(batch, Durability::Os)?;

    replica::restore(storage, me.store, &restored.stores, newest.grid().q())?;
    storage.flush()?;
    Ok(me.clone())
}
