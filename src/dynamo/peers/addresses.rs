//! Durable record of the members that have moved. Its addresses take precedence over the layout's, because a cluster
//! whose members cannot find each other cannot change its layout.
//!
//! Bound: one entry per store that has ever moved.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use bytes::Bytes;

use crate::dynamo::replica::{Replica, ReplicaError};
use crate::platform::storage::{StorageError, meta_keys};
use crate::protocol::ring::Member;
use crate::protocol::types::StoreId;

/// The new peer address of each store that has moved.
#[derive(Clone, Default)]
pub(super) struct Moves(pub(super) BTreeMap<StoreId, String>);

impl Moves {
    pub(super) fn address_of<'a>(&'a self, member: &'a Member) -> &'a str {
        self.0.get(&member.store).unwrap_or(&member.peer_address)
    }
}

/// The stored [`Moves`].
pub(super) struct AddressBook {
    moves: ArcSwap<Moves>,
    flushing: tokio::sync::Mutex<()>,
}

impl AddressBook {
    pub(super) fn load(replica: &Replica) -> Result<Self, StorageError> {
        let mut moves = Moves::default();
        for entry in meta_keys::scan(replica.storage().as_ref(), meta_keys::ADDRESSES) {
            let (key, value) = entry?;
            // An unreadable entry is skipped; its member announces the address again.
            moves.0.extend(
                StoreId::from_slice(&key[meta_keys::ADDRESSES.len()..]).zip(String::from_utf8(value.to_vec()).ok()),
            );
        }
        Ok(Self { moves: ArcSwap::from_pointee(moves), flushing: tokio::sync::Mutex::default() })
    }

    pub(super) fn moves(&self) -> Guard<Arc<Moves>> {
        self.moves.load()
    }

    /// Flushes and publishes the member's address `to`. Does nothing unless its current address is `from`, so only one
    /// of two concurrent moves succeeds.
    pub(super) async fn record(
        &self,
        replica: &Replica,
        member: &Member,
        from: &str,
        to: &str,
    ) -> Result<(), ReplicaError> {
        let _flushing = self.flushing.lock().await;
        let mut moves = Moves::clone(&self.moves());
        if from == to || moves.address_of(member) != from {
            return Ok(());
        }

        let key = Bytes::from([meta_keys::ADDRESSES, &member.store.as_bytes()[..]].concat());
        replica.persist_meta(vec![(key, Bytes::from(to.to_owned()))]).await?;
        moves.0.insert(member.store, to.to_owned());
        self.moves.store(Arc::new(moves));
        Ok(())
    }
}
