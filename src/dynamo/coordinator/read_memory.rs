//! The limits on the memory of the records that reads hold while they wait for other replicas.

use super::record_memory::{ByteLimit, RecordMemory};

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
