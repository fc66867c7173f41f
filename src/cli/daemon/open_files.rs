//! The open file limit (`RLIMIT_NOFILE`). Default soft limits are low, so servers and `quorate bench` raise theirs.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Estimates the file descriptors a server needs for client connections, database files, peers and internal use.
pub(crate) const fn required_descriptors(connections: u64, data_files: u64) -> u64 {
    const REST: u64 = 512;
    connections + data_files + REST
}

/// Raises the soft limit to the hard limit. On failure the old limit stays, and a server's excess connections wait.
pub(crate) fn raise() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum {
        let _lower = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    }
}

/// Returns the hard limit, which child processes inherit, or `None` if unlimited.
pub(crate) fn hard_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).maximum
}

/// Parses the soft limit from `/proc/PID/limits`. Returns `None` if it is unlimited or missing.
pub(crate) fn parse_soft_limit(text: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_soft_limit_from_proc() {
        let text = "Limit                     Soft Limit           Hard Limit           Units     \n\
                    Max processes             127345               127345               processes \n\
                    Max open files            1024                 524288               files     \n";
        assert_eq!(parse_soft_limit(text), Some(1024));
        assert_eq!(parse_soft_limit("Max open files            unlimited            unlimited            files"), None);
        assert!(parse_soft_limit(&std::fs::read_to_string("/proc/self/limits").unwrap()).is_some());
    }

    #[test]
    fn raise_sets_soft_limit_to_hard_limit() {
        raise();
        assert_eq!(getrlimit(Resource::Nofile).current, hard_limit());
    }
}
