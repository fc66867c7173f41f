//! Limits the bytes of the writes that wait for the storage threads, which a slow or hung disk lets pile up.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::dynamo::replica::LocalWrite;
use crate::dynamo::replica::Replica;
use crate::dynamo::replica::hints::HintOp;
use crate::dynamo::replica::shard::Op;

/// The size of the writes that are queued or being committed, on all storage threads.
pub(in crate::dynamo::replica) struct QueueMemory {
    used: AtomicUsize,
    limit: AtomicUsize,
}

impl Default for QueueMemory {
    fn default() -> Self {
        Self { used: AtomicUsize::new(0), limit: AtomicUsize::new(usize::MAX) }
    }
}

impl QueueMemory {
    /// Returns false if the limit is reached. The last write may pass it, so that none is too large.
    pub(in crate::dynamo::replica) fn try_reserve(&self, bytes: usize) -> bool {
        let limit = self.limit.load(Relaxed);
        bytes == 0 || self.used.fetch_update(Relaxed, Relaxed, |used| (used < limit).then_some(used + bytes)).is_ok()
    }

    pub(in crate::dynamo::replica) fn release(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Relaxed);
    }
}

impl Op {
    /// Returns the size of the client data that the operation stores.
    pub(in crate::dynamo::replica) fn bytes(&self) -> usize {
        match self {
            Self::Merge { request, .. } => request.record.len(),
            Self::MergeMany { requests, .. } => requests.iter().map(|request| request.record.len()).sum(),
            Self::Vote { request, .. } => request.record.len(),
            Self::Hint(HintOp::Keep { request, .. }) => request.record.len(),
            Self::ClientWrite { write, .. } => size_of_write(write),
            Self::AddToRegister { request, .. } => size_of_write(request),
            Self::Read { .. } | Self::Flush { .. } | Self::Hint(_) | Self::Run(_) | Self::Stop => 0,
        }
    }
}

impl Replica {
    /// Rejects writes as overloaded while those that wait for the disk have this many bytes.
    pub(crate) fn limit_queued_writes(&self, bytes: usize) {
        self.inner.queue_memory.limit.store(bytes, Relaxed);
    }
}

fn size_of_write(request: &LocalWrite) -> usize {
    let payload = &request.change.payload;
    let meta: usize = payload.meta.values().map(String::len).sum();
    request.place.stored.len() + payload.value.as_ref().map_or(0, |value| value.len()) + meta
}
