//! The limits on the operations of batches that run at once.

use tokio::sync::{Semaphore, SemaphorePermit};

use super::{BatchItem, BatchResult};

/// Number of operations that a batch may run without slots, although each read may return a large object.
pub(super) const NARROW: usize = 4;
/// Size of a result up to which further reads may run beside each other.
const SMALL_RESULT_BYTES: usize = 16 << 10;
/// Number of further reads that each small result allows.
const GROWTH: usize = 8;
/// The slots that a batch takes to run several writes whose results may be large. Without them, it runs one at a time.
const SLOTS_FOR_LARGE_RESULTS: u32 = 48;

/// The operations beyond [`NARROW`] that all batches of a node share, so that they do not crowd out other requests.
#[derive(Debug)]
pub(crate) struct BatchSlots(Semaphore);

impl BatchSlots {
    pub(crate) const fn new(slots: usize) -> Self {
        Self(Semaphore::const_new(slots))
    }
}

/// The running operations of one batch.
pub(super) struct Window<'a> {
    /// `None` once the node is overloaded.
    slots: Option<&'a BatchSlots>,
    taken: Vec<SemaphorePermit<'a>>,
    running: usize,
    /// The running operations that return values.
    returning: usize,
    max_reads: usize,
    large_results: Option<SemaphorePermit<'a>>,
}

impl<'a> Window<'a> {
    pub(super) const fn new(slots: &'a BatchSlots) -> Self {
        Self { slots: Some(slots), taken: Vec::new(), running: 0, returning: 0, max_reads: NARROW, large_results: None }
    }

    /// Counts an operation as running, if it may start.
    pub(super) fn try_start(&mut self, item: &BatchItem) -> bool {
        // A read's result can be dropped if it turns out too large, but a write's cannot.
        let max_returning = if matches!(item, BatchItem::Read(..)) { self.max_reads } else { NARROW };
        if item.returns_value() && self.returning >= max_returning {
            return false;
        }
        let is_returning_write = item.returns_value() && matches!(item, BatchItem::Write(_));
        if is_returning_write && self.returning > 0 && !self.has_small_results() && self.large_results.is_none() {
            self.large_results = self.slots.and_then(|slots| slots.0.try_acquire_many(SLOTS_FOR_LARGE_RESULTS).ok());
            if self.large_results.is_none() {
                return false;
            }
        }
        if self.running >= NARROW {
            let Some(slot) = self.slots.and_then(|slots| slots.0.try_acquire().ok()) else { return false };
            self.taken.push(slot);
        }
        self.running += 1;
        self.returning += usize::from(item.returns_value());
        true
    }

    const fn has_small_results(&self) -> bool {
        self.max_reads > NARROW
    }

    /// Returns whether so many operations are running that the batch itself may overload the node.
    pub(super) const fn is_wide(&self) -> bool {
        self.running > NARROW
    }

    pub(super) fn finish(&mut self, item: &BatchItem, result: &BatchResult) {
        self.running -= 1;
        self.taken.truncate(self.running.saturating_sub(NARROW));
        if item.returns_value() {
            self.returning -= 1;
            self.max_reads = if result.bytes() > SMALL_RESULT_BYTES { NARROW } else { self.max_reads + GROWTH };
        }
        if self.has_small_results() {
            self.large_results = None;
        }
    }

    pub(super) const fn record_overload(&mut self) {
        self.slots = None;
    }
}
