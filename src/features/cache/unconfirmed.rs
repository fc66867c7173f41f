//! A durable record of the writes that no owner confirmed, and that a restart would otherwise erase (I-CACHE-BOUNDED).
//!
//! It has no keys, only a watermark for each owner that missed such a write. The next process reports the watermarks, so
//! those owners drop their older entries.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::sync::Mutex;

use crate::dynamo::replica::{Replica, ReplicaError};
use crate::platform::storage::{StorageError, meta_keys};
use crate::protocol::types::StoreId;

/// The lead of a watermark over its write, in microseconds. The writes of that time share one flush.
pub(super) const LEAD: u64 = 1_000_000;

pub(super) struct UnconfirmedWrites {
    replica: Replica,
    /// The watermarks that earlier processes stored.
    pub(super) inherited: BTreeMap<StoreId, u64>,
    /// The watermarks on disk. Locked during a flush.
    stored: Mutex<BTreeMap<StoreId, u64>>,
}

impl UnconfirmedWrites {
    pub(super) fn load(replica: &Replica) -> Result<Self, StorageError> {
        let mut inherited = BTreeMap::new();
        for entry in meta_keys::scan(replica.storage().as_ref(), meta_keys::MISSED_INVALIDATIONS) {
            let (key, value) = entry?;
            let version = <[u8; 8]>::try_from(&value[..]).ok().map(u64::from_be_bytes);
            inherited.extend(StoreId::from_slice(&key[meta_keys::MISSED_INVALIDATIONS.len()..]).zip(version));
        }
        Ok(Self { replica: replica.clone(), stored: Mutex::new(inherited.clone()), inherited })
    }

    /// Makes sure that the stored watermarks of `owners` cover the write with this version.
    pub(super) async fn record(&self, mut owners: Vec<StoreId>, version: u64) -> Result<(), ReplicaError> {
        let mut stored = self.stored.lock().await;
        owners.retain(|owner| stored.get(owner).is_none_or(|watermark| *watermark < version));
        if owners.is_empty() {
            return Ok(());
        }
        let watermark = version.saturating_add(LEAD);
        let entry = |owner: &StoreId| {
            (
                Bytes::from([meta_keys::MISSED_INVALIDATIONS, &owner.as_bytes()[..]].concat()),
                Bytes::copy_from_slice(&watermark.to_be_bytes()),
            )
        };
        self.replica.persist_meta(owners.iter().map(entry).collect()).await?;
        stored.extend(owners.into_iter().map(|owner| (owner, watermark)));
        Ok(())
    }
}
