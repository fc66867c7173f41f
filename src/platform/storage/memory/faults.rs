//! Fault injection settings for a simulated disk.

use std::time::Duration;

/// Faults injected by a simulated disk. The default is none. Probabilities are per operation, from 0 to 1.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Faults {
    /// Probability that a read, or one of the first entries of a scan, fails with an I/O error.
    pub read_error: f64,
    /// Probability that a read finds its key corrupt. It stays corrupt until put or deleted.
    pub damage: f64,
    /// Probability of a cache miss.
    pub uncached: f64,
    /// Probability that a commit fails without writing anything.
    pub commit_error: f64,
    /// Probability that a flush fails, leaving the durability of its data unknown.
    pub flush_error: f64,
    /// Minimum and maximum of the random flush delay.
    pub flush_stall: Option<(Duration, Duration)>,
    /// Disk capacity in bytes of keys and values.
    pub capacity: Option<u64>,
}

impl Faults {
    pub(super) fn affects_reads(&self) -> bool {
        self.read_error > 0.0 || self.damage > 0.0
    }
}
