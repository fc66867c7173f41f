//! A node's memory budget and the resource limits of its storage engine.

use std::sync::LazyLock;

use super::config::ConfigError;

const MIB: usize = 1 << 20;

/// The default of `background_jobs`. Each compaction needs temporary disk space, so there are only a few.
static BACKGROUND_JOBS: LazyLock<u16> =
    LazyLock::new(|| (std::thread::available_parallelism().map_or(1, usize::from) / 2).clamp(2, 6) as u16);
/// The default of `open_files`. An embedded node leaves most descriptors to its application.
static OPEN_FILES: LazyLock<u16> = LazyLock::new(|| open_files_within(descriptor_limit() / 2, DEFAULT_CONNECTIONS));
/// The default of `node.limits.connections`.
const DEFAULT_CONNECTIONS: u64 = 4096;
/// Descriptors for peers, the admin API and the store's other files.
const OTHER_DESCRIPTORS: u64 = 512;

/// Returns the process's soft limit on open files.
fn descriptor_limit() -> u64 {
    #[cfg(feature = "rocksdb")]
    return rustix::process::getrlimit(rustix::process::Resource::Nofile).current.unwrap_or(u64::MAX);
    #[cfg(not(feature = "rocksdb"))]
    0
}

/// Returns half of a node's `descriptors`, or less if its connections need more than the other half.
fn open_files_within(descriptors: u64, connections: u64) -> u16 {
    let spare = descriptors.saturating_sub(connections).saturating_sub(OTHER_DESCRIPTORS);
    u16::try_from(spare.min(descriptors / 2)).unwrap_or(u16::MAX).max(ResourceOptions::MIN_DEFAULT_OPEN_FILES)
}

/// Resource limits of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ResourceOptions {
    /// The budget from which the cache and buffer sizes were derived (`node.memory`).
    pub(crate) memory: Option<usize>,
    /// Bytes of writes buffered in memory before they go to table files (`node.storage.write_buffers`).
    pub write_buffers: usize,
    /// Threads that flush and compact table files (`node.storage.background_jobs`). Default: half of the cores, from 2 to 6.
    pub background_jobs: u16,
    /// Data files kept open (`node.storage.open_files`). Default: up to a quarter of the soft limit that the process had
    /// when it first created options, and at least 512.
    pub open_files: u16,
    /// Bytes of large responses that the client listeners hold in memory (`node.limits.responses`).
    pub responses: usize,
}

impl Default for ResourceOptions {
    fn default() -> Self {
        Self {
            memory: None,
            write_buffers: 64 * MIB,
            background_jobs: *BACKGROUND_JOBS,
            open_files: *OPEN_FILES,
            responses: MemoryShares::MAX_IN_FLIGHT,
        }
    }
}

impl ResourceOptions {
    pub(crate) const MIN_DEFAULT_OPEN_FILES: u16 = 512;

    /// Returns the default of `open_files` for a node that has its process to itself.
    #[cfg(feature = "cli")]
    pub(crate) fn open_files_of_server(connections: usize) -> u16 {
        open_files_within(descriptor_limit(), connections as u64)
    }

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
    fn open_files_leave_descriptors_for_connections() {
        for (limit, files) in [(1024, 512), (8192, 3584), (65_536, 32_768), (u64::MAX, 65_535)] {
            assert_eq!(open_files_within(limit, 4096), files);
        }
        assert_eq!(open_files_within(65_536, 60_000), 5024);
    }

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
