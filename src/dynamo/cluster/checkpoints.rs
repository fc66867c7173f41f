//! On-disk checkpoints of partition transfers for incomplete layouts.

use bytes::Bytes;

use crate::platform::storage::{Storage, StorageError, meta_keys};
use crate::protocol::types::{PartitionId, StoreId};

/// Stored record of a finished or partial transfer from one source, for one layout version.
pub(super) struct Checkpoint {
    pub(super) key: Bytes,
    pub(super) partition: PartitionId,
    pub(super) source: StoreId,
    pub(super) layout: u64,
}

pub(super) fn checkpoint_key(prefix: &[u8], partition: PartitionId, source: StoreId) -> Bytes {
    [prefix, &partition.0.to_be_bytes(), source.as_bytes()].concat().into()
}

/// Returns the metadata key of a transfer's resume position. The value is the layout version (8 bytes, big endian) and
/// the last durably stored key. It is deleted together with the records of finished transfers.
#[must_use]
pub fn resume_key(partition: PartitionId, source: StoreId) -> Bytes {
    checkpoint_key(meta_keys::TRANSFER_POSITIONS, partition, source)
}

/// Loads the checkpoints under `prefix`. Undecodable ones are skipped, so their transfers are repeated.
pub(super) fn load_checkpoints(storage: &dyn Storage, prefix: &[u8]) -> Result<Vec<Checkpoint>, StorageError> {
    let point = |key: Bytes, value: &Bytes| {
        let (partition, source) = key.get(prefix.len()..)?.split_at_checked(4)?;
        let partition = PartitionId(u32::from_be_bytes(partition.try_into().ok()?));
        let layout = u64::from_be_bytes(value.get(..8)?.try_into().ok()?);
        Some(Checkpoint { partition, source: StoreId::from_slice(source)?, layout, key: key.clone() })
    };
    let points = meta_keys::scan(storage, prefix).map(|entry| entry.map(|(key, value)| point(key, &value)));
    points.filter_map(Result::transpose).collect()
}
