//! The memory of this process, which only Linux reports.

/// Returns a size in `/proc/self/status`, such as `VmRSS:`, in bytes.
pub(crate) fn process_bytes(label: &str) -> Option<i64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kib: i64 =
        status.lines().find_map(|line| line.strip_prefix(label))?.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kib << 10)
}
