//! The positions from which a partition's resync continues after an error or a restart.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

use crate::dynamo::replica::{Replica, ReplicaError};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{PartitionId, StoreId};

#[derive(Clone, Message)]
struct Stored {
    /// The live layouts. Under others, the node may have deleted what it had copied.
    #[prost(uint64, repeated, tag = "1")]
    live: Vec<u64>,
    /// The last key that was copied from each source, by its store ID in hex.
    #[prost(btree_map = "string, bytes", tag = "2")]
    copied_through: BTreeMap<String, Vec<u8>>,
}

/// The cursors of one resync of a partition.
pub(super) struct Cursors<'a> {
    replica: &'a Replica,
    partition: PartitionId,
    resync_token: u64,
    stored: Mutex<Stored>,
}

fn key_of(source: StoreId) -> String {
    format!("{:032x}", source.bits())
}

impl<'a> Cursors<'a> {
    pub(super) async fn load(
        replica: &'a Replica,
        partition: PartitionId,
        resync_token: u64,
        live: &[u64],
    ) -> Result<Self, ReplicaError> {
        let stored = Stored::decode(replica.recovery().resync_progress(partition).await?)
            .ok()
            .filter(|stored| stored.live == live);
        let stored = stored.unwrap_or_else(|| Stored { live: live.to_vec(), ..Stored::default() });
        Ok(Self { replica, partition, resync_token, stored: Mutex::new(stored) })
    }

    /// Returns the key after which to copy from a source.
    pub(super) fn of(&self, source: StoreId) -> Bytes {
        self.stored.lock().copied_through.get(&key_of(source)).cloned().unwrap_or_default().into()
    }

    /// Records that all of a source's objects up to `last` are merged.
    pub(super) async fn advance(&self, source: StoreId, last: &[u8]) -> Result<(), ReplicaError> {
        self.stored.lock().copied_through.insert(key_of(source), last.to_vec());
        let save = || {
            self.replica.recovery().save_resync_progress(
                self.partition,
                self.resync_token,
                self.stored.lock().encode_to_vec(),
            )
        };
        self.replica.retry_if_overloaded(save).await
    }
}
