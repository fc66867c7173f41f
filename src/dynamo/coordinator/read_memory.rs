//! The limit on the memory of the records that reads hold while they wait for other replicas.
//!
//! A record's size is unknown until it has been loaded. Loads from disk therefore have their own limit, and a large
//! record that does not fit is dropped and loaded again once there is memory for it. Small records never wait for large ones.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::dynamo::replica::LocalRead;

/// The default limit on a value. A larger record counts as this size.
pub(super) const ASSUMED_BYTES: usize = 1 << 20;
pub(super) const SMALL_RECORD_BYTES: usize = 64 << 10;
/// The limit is at least this, so that disk reads can always overlap.
const MIN_LIMIT: usize = 8 * ASSUMED_BYTES;

/// Clones share the limits.
#[derive(Clone)]
pub(super) struct ReadMemory {
    /// Bytes of the large records that reads hold.
    held: Arc<Semaphore>,
    /// Loads of unknown size.
    loads: Arc<Semaphore>,
    /// Bytes of the records that reads fetch from peers while their local record is loading.
    pub(super) hedges: Arc<Semaphore>,
}

/// One read's share of [`ReadMemory`], released on drop.
#[derive(Default)]
pub(super) struct RecordPermit {
    _permit: Option<OwnedSemaphorePermit>,
}

impl ReadMemory {
    pub(super) fn new() -> Self {
        let unlimited = || Arc::new(Semaphore::new(Semaphore::MAX_PERMITS));
        Self { held: unlimited(), loads: unlimited(), hedges: unlimited() }
    }

    /// Sets the limit. Call once, before the first read.
    pub(super) fn limit_to(&self, bytes: usize) {
        let bytes = bytes.max(MIN_LIMIT);
        self.held.forget_permits(Semaphore::MAX_PERMITS.saturating_sub(bytes));
        self.loads.forget_permits(Semaphore::MAX_PERMITS - bytes / ASSUMED_BYTES);
        self.hedges.forget_permits(Semaphore::MAX_PERMITS.saturating_sub(bytes));
    }

    /// Reserves memory for a record that is already loaded. Returns `None` if the read has to drop it and wait.
    pub(super) fn try_keep(&self, found: &LocalRead) -> Option<RecordPermit> {
        match counted_bytes(found) {
            0 => Some(RecordPermit::default()),
            bytes => {
                Some(RecordPermit { _permit: Some(Arc::clone(&self.held).try_acquire_many_owned(bytes as u32).ok()?) })
            }
        }
    }

    /// Runs `load` and reserves memory for its record, which may take a wait and a second run.
    pub(super) async fn load<F: Future<Output = LocalRead>>(self, load: impl Fn() -> F) -> (LocalRead, RecordPermit) {
        {
            let _loading = self.loads.acquire().await;
            let found = load().await;
            if let Some(permit) = self.try_keep(&found) {
                return (found, permit);
            }
        }
        let permit = self.held.acquire_many_owned(ASSUMED_BYTES as u32).await.ok();
        let found = load().await;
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
