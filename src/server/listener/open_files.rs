//! File descriptor budget. A node treats failure to open a storage file as a disk failure, so clients must not use up
//! all descriptors. Before listening, the process raises its limit to the system maximum and reserves some for storage
//! and peers.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors reserved for peers and the admin API.
const RESERVED_FILES: usize = 256;
/// The default of `node.storage.open_files`.
const DATA_FILES: usize = 512;

/// Raises the open file limit to its maximum and returns how many of the `wanted` connections fit within it.
pub fn connections_within_files(wanted: usize) -> usize {
    connections_beside(DATA_FILES, wanted)
}

/// Like [`connections_within_files`], for a store that keeps up to `data_files` files open.
pub(crate) fn connections_beside(data_files: usize, wanted: usize) -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let files = if raised.is_ok() { maximum } else { current };
    let capacity = files
        .map_or(wanted, |files| connection_limit(usize::try_from(files).unwrap_or(usize::MAX), data_files, wanted));
    if capacity < wanted {
        tracing::warn!(
            wanted = wanted,
            taken = capacity,
            "the open file limit is too low for node.limits.connections; raise it (ulimit -n, LimitNOFILE)"
        );
    }
    capacity
}

/// Returns the connection limit. Clients may always use a quarter of the descriptors, so the node stays reachable.
fn connection_limit(files: usize, data_files: usize, wanted: usize) -> usize {
    wanted.min(files.saturating_sub(RESERVED_FILES + data_files).max(files / 4)).max(1)
}

#[cfg(test)]
mod tests {
    use super::connection_limit;

    #[test]
    fn clients_leave_enough_for_the_store() {
        for (files, wanted, taken) in
            [(1 << 20, 4096, 4096), (4096, 4096, 3328), (1024, 4096, 256), (1024, 100, 100), (256, 4096, 64), (0, 9, 1)]
        {
            assert_eq!(connection_limit(files, 512, wanted), taken, "{files} files");
        }
        assert_eq!(connection_limit(4096, 2048, 4096), 1792);
    }
}
