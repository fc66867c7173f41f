//! A node's memory budget and the resource limits of its storage engine.

use super::config::ConfigError;

const MIB: usize = 1 << 20;

/// Resource limits of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ResourceOptions {
    /// The budget from which the cache and buffer sizes were derived (`node.memory`).
    pub(crate) memory: Option<usize>,
    /// Bytes of writes buffered in memory before they go to table files (`node.storage.write_buffers`).
    pub write_buffers: usize,
    /// Threads that flush and compact table files (`node.storage.background_jobs`).
    pub background_jobs: u16,
    /// Data files kept open (`node.storage.open_files`).
    pub open_files: u16,
    /// Bytes of large responses that the client listeners hold in memory (`node.limits.responses`).
    pub responses: usize,
}

impl Default for ResourceOptions {
    fn default() -> Self {
        Self {
            memory: None,
            write_buffers: 64 * MIB,
            background_jobs: 2,
            open_files: 512,
            responses: MemoryShares::MAX_IN_FLIGHT,
        }
    }
}

impl ResourceOptions {
    /// Returns the limit on the bytes of writes that wait for the disk.
    pub(super) fn queued_writes(&self) -> usize {
        self.memory.map_or(MemoryShares::MAX_IN_FLIGHT, |budget| MemoryShares::of(budget).bodies)
    }

    /// Returns the limit of an in-memory store, which gets the shares of the buffers and caches that a disk needs.
    pub(super) fn memory_store_limit(&self) -> Option<usize> {
        self.memory.map(MemoryShares::of).map(|shares| shares.write_buffers + shares.blocks + shares.records)
    }

    pub(crate) fn check(&self) -> Result<(), ConfigError> {
        let invalid = |setting, problem| Err(ConfigError::new(setting, problem));
        let Self { memory, write_buffers, background_jobs, open_files, responses: _ } = *self;
        if let Some(bytes) = memory.filter(|bytes| *bytes < MemoryShares::MIN_BUDGET) {
            return invalid(
                "node.memory",
                format!("must be at least {}MiB, got {bytes}B", MemoryShares::MIN_BUDGET / MIB),
            );
        }
        if write_buffers < MIB {
            return invalid("node.storage.write_buffers", format!("must be at least 1MiB, got {write_buffers}B"));
        }
        if !(2..=64).contains(&background_jobs) {
            return invalid("node.storage.background_jobs", format!("must be 2 to 64, got {background_jobs}"));
        }
        if open_files < 32 {
            return invalid("node.storage.open_files", format!("must be at least 32, got {open_files}"));
        }
        Ok(())
    }
}

/// The division of a memory budget, in bytes. Each share is a whole number of MiB.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct MemoryShares {
    pub(crate) write_buffers: usize,
    pub(crate) blocks: usize,
    pub(crate) records: usize,
    pub(crate) cache_buckets: usize,
    /// Limits on request bodies and responses. They are rarely reached, so they overlap the other shares.
    pub(crate) bodies: usize,
    pub(crate) responses: usize,
}

impl MemoryShares {
    pub(crate) const MIN_BUDGET: usize = 64 * MIB;
    /// Memory that a node needs for its code, threads and connections.
    const FIXED: usize = 40 * MIB;
    /// Larger write buffers would lengthen the log replay after a crash.
    const MAX_WRITE_BUFFERS: usize = 256 * MIB;
    const MAX_IN_FLIGHT: usize = 256 * MIB;

    /// Divides `budget`, leaving a tenth for requests in flight and allocator overhead.
    pub(crate) fn of(budget: usize) -> Self {
        let available_mib = (budget.max(Self::MIN_BUDGET) - Self::FIXED) / MIB;
        let percent = |share: usize| available_mib * share / 100 * MIB;
        let write_buffers = percent(30).min(Self::MAX_WRITE_BUFFERS);
        let in_flight = |divisor: usize| (budget.max(Self::MIN_BUDGET) / divisor / MIB * MIB).min(Self::MAX_IN_FLIGHT);
        Self {
            write_buffers,
            blocks: percent(60) - write_buffers,
            records: percent(10),
            cache_buckets: percent(20),
            bodies: in_flight(4),
            responses: in_flight(8),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_fit_the_budget_and_meet_their_minimums() {
        for budget in [MemoryShares::MIN_BUDGET, 100_000_000, 1 << 30, usize::MAX] {
            let MemoryShares { write_buffers, blocks, records, cache_buckets, .. } = MemoryShares::of(budget);
            let shares = [write_buffers, blocks, records, cache_buckets];
            let total = MemoryShares::FIXED + shares.iter().sum::<usize>();
            assert!((budget / 5 * 4..budget).contains(&total), "{shares:?} of {budget}");
            assert!(shares.iter().all(|share| *share >= MIB), "{shares:?}");
        }
    }
}
