//! Limits on the memory of the records that requests hold while they wait for disks and other replicas.
//!
//! A record's size is unknown until it has been loaded. Loads from disk therefore have their own limit, and a large
//! record that does not fit is dropped and loaded again once there is memory for it. Small records never wait for large ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::dynamo::replica::LocalRead;

/// The default limit on a value. A load counts as at least this size.
pub(super) const ASSUMED_BYTES: usize = 1 << 20;
pub(super) const SMALL_RECORD_BYTES: usize = 64 << 10;
/// A limit is at least this, so that disk reads can overlap.
const MIN_LIMIT: usize = 8 * ASSUMED_BYTES;
/// The most that a semaphore hands out at once, on any platform.
const MAX_SHARE: usize = 256 << 20;

/// A number of bytes that requests share, in the order of their arrival. A request for more gets all of them.
pub(super) struct ByteLimit {
    pub(super) free: Arc<Semaphore>,
    max_share: AtomicUsize,
}

/// One request's share of a [`ByteLimit`], released on drop.
#[derive(Default)]
pub(crate) struct RecordPermit {
    _permit: Option<OwnedSemaphorePermit>,
}

impl ByteLimit {
    pub(super) fn unlimited() -> Self {
        Self { free: Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)), max_share: MAX_SHARE.into() }
    }

    /// Sets the limit. Call once, before the first request.
    pub(super) fn limit_to(&self, bytes: usize) {
        let bytes = bytes.max(MIN_LIMIT);
        self.free.forget_permits(Semaphore::MAX_PERMITS.saturating_sub(bytes));
        self.max_share.fetch_min(bytes, Relaxed);
    }

    fn share(&self, bytes: usize) -> u32 {
        bytes.min(self.max_share.load(Relaxed)) as u32
    }

    fn try_take(&self, bytes: usize) -> Option<RecordPermit> {
        let permit = Arc::clone(&self.free).try_acquire_many_owned(self.share(bytes)).ok()?;
        Some(RecordPermit { _permit: Some(permit) })
    }

    pub(super) async fn take(&self, bytes: usize) -> RecordPermit {
        RecordPermit { _permit: Arc::clone(&self.free).acquire_many_owned(self.share(bytes)).await.ok() }
    }
}

/// The memory of the records that one kind of request loads.
pub(super) struct RecordMemory {
    /// The number of copies that such a request makes of its record.
    copies: usize,
    held: ByteLimit,
    loads: ByteLimit,
    /// The size that a load counts as. It follows the largest of the latest records.
    expected: AtomicUsize,
}

impl RecordMemory {
    pub(super) fn new(copies: usize) -> Self {
        Self { copies, held: ByteLimit::unlimited(), loads: ByteLimit::unlimited(), expected: ASSUMED_BYTES.into() }
    }

    pub(super) fn limit_to(&self, bytes: usize) {
        self.held.limit_to(bytes);
        self.loads.limit_to(bytes);
    }

    /// Reserves memory for a record that is already loaded. Returns `None` if the request has to drop it and wait.
    pub(super) fn try_keep(&self, found: &LocalRead) -> Option<RecordPermit> {
        let bytes = size_of_record(found);
        if bytes <= SMALL_RECORD_BYTES {
            return Some(RecordPermit::default());
        }

        self.expected.fetch_max(bytes, Relaxed);
        self.held.try_take(self.copies * bytes)
    }

    /// Runs `load` and reserves memory for its record, which may take a wait and a second run.
    pub(super) async fn load<F: Future<Output = LocalRead>>(&self, load: impl Fn() -> F) -> (LocalRead, RecordPermit) {
        let bytes = {
            let _loading = self.loads.take(self.expected.load(Relaxed)).await;
            let found = load().await;
            // A concurrent update may be lost, which the next large record repairs.
            self.expected.store(ASSUMED_BYTES.max(self.expected.load(Relaxed) / 8 * 7), Relaxed);
            if let Some(permit) = self.try_keep(&found) {
                return (found, permit);
            }
            size_of_record(&found)
        };

        let permit = self.held.take(self.copies * bytes).await;
        (load().await, permit)
    }
}

fn size_of_record(found: &LocalRead) -> usize {
    match found {
        Ok(Some(record)) => record.len(),
        Ok(None) | Err(_) => 0,
    }
}

/// The limits on the records that reads hold while they wait for other replicas.
pub(super) struct ReadMemory {
    pub(super) local: RecordMemory,
    /// The records that reads fetch from peers while their local record is loading.
    pub(super) hedges: ByteLimit,
}

impl ReadMemory {
    pub(super) fn new() -> Self {
        Self { local: RecordMemory::new(1), hedges: ByteLimit::unlimited() }
    }

    /// Sets the limits. Call once, before the first read.
    pub(super) fn limit_to(&self, bytes: usize) {
        self.local.limit_to(bytes);
        self.hedges.limit_to(bytes);
    }
}
