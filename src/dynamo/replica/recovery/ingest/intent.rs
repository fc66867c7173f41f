//! The stored note that a range is being ingested, with the records that this node had in it.
//!
//! The two files of a run and the commit that follows them are not atomic together, and a file can replace a record that
//! arrived while it was staged. Undoing the intent returns the range to its earlier state.

use bytes::Bytes;
use prost::Message;

use crate::dynamo::replica::index::index_entry;
use crate::dynamo::replica::upkeep::scan::successor;
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError, meta_keys};
use crate::protocol::causality::{decode_object, digest_of_record};

/// Storage keys and, in the same order, their records.
#[derive(Message)]
struct SavedRecords {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    keys: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    records: Vec<Bytes>,
}

pub(super) struct Intent {
    pub(super) first: Bytes,
    pub(super) last: Bytes,
    /// All storage keys from `first` to `last`, with their records.
    pub(super) records: Vec<(Bytes, Bytes)>,
}

fn malformed() -> StorageError {
    StorageError::Corrupt {
        keyspace: Keyspace::Meta,
        detail: "the records saved for an ingestion are malformed".into(),
    }
}

impl Intent {
    /// Completes a stored intent. One that release 0.6.0 has written has no saved records.
    fn load(storage: &dyn Storage, first: Bytes, last: Bytes) -> Result<Self, StorageError> {
        let saved = storage.get(Keyspace::Meta, &[meta_keys::INGEST_SAVED, &first].concat())?;
        let saved = SavedRecords::decode(saved.unwrap_or_default()).map_err(|_| malformed())?;
        Ok(Self { first, last, records: saved.keys.into_iter().zip(saved.records).collect() })
    }

    pub(super) fn store(&self, batch: &mut Batch) {
        let (keys, records) = self.records.iter().cloned().unzip();
        batch.put(Keyspace::Meta, [meta_keys::INGEST_INTENTS, &self.first].concat(), self.last.clone());
        batch.put(
            Keyspace::Meta,
            [meta_keys::INGEST_SAVED, &self.first].concat(),
            SavedRecords { keys, records }.encode_to_vec(),
        );
    }

    pub(super) fn remove(&self, batch: &mut Batch) {
        for prefix in [meta_keys::INGEST_INTENTS, meta_keys::INGEST_SAVED] {
            batch.delete(Keyspace::Meta, [prefix, &self.first].concat());
        }
    }

    /// Deletes the range and stores the saved records again. The leaves and the census have never stopped counting them.
    pub(super) fn undo(&self, storage: &dyn Storage) -> Result<(), StorageError> {
        let mut batch = Batch::new();
        self.remove(&mut batch);
        for (stored, record) in &self.records {
            let object = decode_object(record.clone()).map_err(|_| malformed())?;
            batch.put(Keyspace::Index, stored.clone(), index_entry(&digest_of_record(record), &object));
            batch.put(Keyspace::Objects, stored.clone(), record.clone());
        }
        let range = |keyspace| (keyspace, self.first.clone(), successor(&self.last));
        storage.commit_with_range_deletes(&super::run::KEYSPACES.map(range), batch, Durability::Flush).map(drop)
    }
}

/// Undoes what a crash has left of any run. No checkpoint covers such a run, so the transfer fetches it again.
pub(in crate::dynamo::replica) fn undo_unfinished(storage: &dyn Storage) -> Result<(), StorageError> {
    if storage.maintenance().is_none() {
        return Ok(());
    }
    for entry in meta_keys::scan(storage, meta_keys::INGEST_INTENTS) {
        let (row, last) = entry?;
        Intent::load(storage, row.slice(meta_keys::INGEST_INTENTS.len()..), last)?.undo(storage)?;
    }
    Ok(())
}
