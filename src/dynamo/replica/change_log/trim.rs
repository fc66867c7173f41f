//! Retention: deletes the oldest records of each change log, and the logs of ended feeds.

use std::sync::Arc;

use tracing::warn;

use super::ChangeLog;
use super::record::{StoredLog, encode_trimmed, key_of};
use crate::dynamo::replica::shard::Shard;
use crate::dynamo::replica::{ReplicaError, Upkeep};
use crate::platform::storage::{Batch, Durability, Keyspace, StorageError};
use crate::protocol::types::{PartitionId, Wall};

/// Maximum records deleted per storage job.
const CHUNK: usize = 1024;

impl Upkeep<'_> {
    /// Deletes the records that are older than `oldest` or beyond `max_bytes` per log. Returns the bytes that remain.
    pub(crate) async fn trim_change_logs(self, oldest: Wall, max_bytes: u64) -> Result<u64, ReplicaError> {
        let all: Vec<Arc<ChangeLog>> = self.replica.inner.change_logs.all.lock().values().cloned().collect();
        let mut bytes = 0;
        let mut failure = None;
        for log in all {
            let shard = PartitionId(log.feed.bucket_id as u32);
            loop {
                let log = Arc::clone(&log);
                let more =
                    self.replica.run(shard, move |shard| shard.trim_log(&log, oldest, max_bytes)).await.flatten();
                if more != Ok(true) {
                    failure = failure.or(more.err());
                    break;
                }
            }
            let state = log.state.lock();
            bytes += state.head.offset - state.trimmed.offset;
        }
        failure.map_or(Ok(bytes), Err)
    }
}

impl Shard {
    /// Deletes one chunk of records, and returns whether more may be due.
    fn trim_log(&self, log: &ChangeLog, oldest: Wall, max_bytes: u64) -> Result<bool, ReplicaError> {
        let has_ended = self.change_logs.active_log(log.feed).is_none();
        let (mut trimmed, head, is_idle) = {
            let state = log.state.lock();
            (state.trimmed, state.head, state.pending.is_empty())
        };
        let before = trimmed;

        let stored = StoredLog { storage: &*self.storage, feed: log.feed };
        let mut batch = Batch::new();
        for record in stored.records(trimmed.offset, head.offset).take(CHUNK) {
            let record = match record {
                Err(error @ StorageError::Corrupt { .. }) => {
                    warn!(%error, "a change log is damaged and was abandoned; its consumers get 410");
                    trimmed = head;
                    break;
                }
                record => record?,
            };
            if !has_ended && record.end.time >= oldest.0 && head.offset - record.start <= max_bytes {
                break;
            }
            batch.delete(Keyspace::Meta, key_of(log.feed, record.end.offset));
            trimmed = record.end;
        }

        let deleted = batch.changes().len();
        let is_gone = has_ended && is_idle && deleted < CHUNK;
        if is_gone {
            batch.delete(Keyspace::Meta, key_of(log.feed, 0));
        } else if trimmed != before {
            batch.put(Keyspace::Meta, key_of(log.feed, 0), encode_trimmed(trimmed));
        } else {
            return Ok(false);
        }

        // Readers check this after their scan.
        log.state.lock().trimmed = trimmed;
        self.commit_now(batch, Durability::Os)?;
        if is_gone {
            self.change_logs.all.lock().remove(&log.feed);
        }
        Ok(deleted == CHUNK)
    }
}
