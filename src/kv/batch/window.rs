//! The limit on the operations of a batch that run at once.

/// The limit for operations that may each return a large object, and for all once the node is overloaded.
pub(super) const NARROW: usize = 4;
/// Size of a result up to which further reads may run beside each other.
const SMALL_RESULT_BYTES: usize = 16 << 10;
/// Number of further reads that each small result allows.
const GROWTH: usize = 8;

pub(super) struct Window {
    running: usize,
    /// The running operations that return values.
    reads: usize,
    max_reads: usize,
    is_overloaded: bool,
}

impl Window {
    pub(super) const fn new() -> Self {
        Self { running: 0, reads: 0, max_reads: NARROW, is_overloaded: false }
    }

    /// Counts an operation as running, if it may start.
    pub(super) fn try_start(&mut self, returns_value: bool) -> bool {
        if (self.is_overloaded && self.running >= NARROW) || (returns_value && self.reads >= self.max_reads) {
            return false;
        }
        self.running += 1;
        self.reads += usize::from(returns_value);
        true
    }

    /// Returns whether so many operations are running that the batch itself may overload the node.
    pub(super) const fn is_wide(&self) -> bool {
        self.running > NARROW
    }

    pub(super) const fn finish(&mut self, returned_bytes: Option<usize>) {
        self.running -= 1;
        if let Some(bytes) = returned_bytes {
            self.reads -= 1;
            self.max_reads = if bytes > SMALL_RESULT_BYTES { NARROW } else { self.max_reads + GROWTH };
        }
    }

    pub(super) const fn record_overload(&mut self) {
        self.is_overloaded = true;
    }
}
