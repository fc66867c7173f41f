//! The limit on the memory of the local records that reads hold while they wait for other replicas.
//!
//! A record's size is unknown until it has been loaded. A load from disk therefore reserves [`ASSUMED_BYTES`], and
//! returns what it does not need. Small cached records, which most reads find, need no reservation.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::replica::ReplicaError;

/// The default limit on a value. A larger record counts as this size.
const ASSUMED_BYTES: usize = 1 << 20;
const SMALL_RECORD_BYTES: usize = 64 << 10;
/// The limit is at least this, so that disk reads can always overlap.
const MIN_LIMIT: usize = 8 * ASSUMED_BYTES;

type LocalRead = Result<Option<Bytes>, ReplicaError>;

/// A semaphore of bytes. Clones share it.
#[derive(Clone)]
pub(super) struct ReadMemory(Arc<Semaphore>);

/// One read's share of [`ReadMemory`], released on drop.
#[derive(Default)]
pub(super) struct RecordPermit {
    _permit: Option<OwnedSemaphorePermit>,
}

impl ReadMemory {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)))
    }

    /// Sets the limit. Call once, before the first read.
    pub(super) fn limit_to(&self, bytes: usize) {
        self.0.forget_permits(Semaphore::MAX_PERMITS.saturating_sub(bytes.max(MIN_LIMIT)));
    }

    /// Reserves memory for a record that is already loaded. Returns `None` if the read has to drop it and wait.
    pub(super) fn try_keep(&self, found: &LocalRead) -> Option<RecordPermit> {
        match counted_bytes(found) {
            0 => Some(RecordPermit::default()),
            bytes => {
                Some(RecordPermit { _permit: Some(Arc::clone(&self.0).try_acquire_many_owned(bytes as u32).ok()?) })
            }
        }
    }

    /// Waits for memory, and then runs `load`.
    pub(super) async fn load(self, load: impl Future<Output = LocalRead>) -> (LocalRead, RecordPermit) {
        let permit = self.0.acquire_many_owned(ASSUMED_BYTES as u32).await.ok();
        let found = load.await;
        let needed = counted_bytes(&found);
        (found, RecordPermit { _permit: permit.and_then(|mut permit| permit.split(needed)) })
    }
}

fn counted_bytes(found: &LocalRead) -> usize {
    match found {
        Ok(Some(record)) if record.len() > SMALL_RECORD_BYTES => record.len().min(ASSUMED_BYTES),
        _ => 0,
    }
}
