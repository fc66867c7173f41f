//! Resource use of processes, read from `/proc`, and a directory for their data.
//!
//! CPU times have a resolution of 10 ms.

use std::io;
use std::path::PathBuf;

/// Returns the CPU seconds used by a process, including threads that have exited.
pub(crate) fn cpu_seconds(pid: u32) -> f64 {
    user_and_system_seconds(&read(pid, "stat"), 11)
}

/// Returns the CPU seconds used by a process and its children, whether they are running or have exited.
pub(crate) fn cpu_seconds_with_children(pid: u32) -> f64 {
    let children = read(pid, &format!("task/{pid}/children"));
    let running = children.split_whitespace().filter_map(|child| child.parse().ok()).map(cpu_seconds);
    running.filter(|seconds| seconds.is_finite()).sum::<f64>() + cpu_seconds(pid) + cpu_seconds_of_exited_children(pid)
}

/// Returns the CPU seconds used by the children that a process has waited for.
pub(crate) fn cpu_seconds_of_exited_children(pid: u32) -> f64 {
    user_and_system_seconds(&read(pid, "stat"), 13)
}

/// Returns the CPU seconds used by the running threads of a process whose names contain `name`.
pub(crate) fn thread_cpu_seconds(pid: u32, name: &str) -> f64 {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let stats = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
    stats.filter(|stat| stat.contains(name)).map(|stat| user_and_system_seconds(&stat, 11)).sum()
}

/// Returns a process's resident memory in bytes.
pub(crate) fn resident(pid: u32) -> u64 {
    counter(pid, "status", "VmRSS:").unwrap_or(0) * 1024
}

/// Returns the number that follows `label` in a file such as `status` or `io`.
pub(crate) fn counter(pid: u32, file: &str, label: &str) -> Option<u64> {
    read(pid, file).lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()
}

/// Creates a temporary directory in `BENCH_DIR`, or in the system's temporary directory.
pub(crate) fn scratch() -> io::Result<tempfile::TempDir> {
    let root = std::env::var_os("BENCH_DIR").map_or_else(std::env::temp_dir, PathBuf::from);
    tempfile::Builder::new().prefix("quorate-bench-").tempdir_in(root)
}

/// Returns the async threads for each of `processes` processes: `BENCH_THREADS`, or an equal share of the cores. More
/// threads would cause contention that nodes on separate machines do not have.
pub(crate) fn async_threads(processes: usize) -> usize {
    let configured = std::env::var("BENCH_THREADS").ok().and_then(|threads| threads.parse().ok());
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    configured.unwrap_or(cores / processes).max(1)
}

/// Adds two adjacent fields of `stat`, numbered from the one after the command name.
fn user_and_system_seconds(stat: &str, first: usize) -> f64 {
    let fields: Vec<&str> = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace().collect();
    let ticks = |index: usize| fields.get(index).and_then(|field| field.parse::<f64>().ok()).unwrap_or(f64::NAN);
    // Linux counts these in USER_HZ, 100 everywhere.
    (ticks(first) + ticks(first + 1)) / 100.0
}

fn read(pid: u32, file: &str) -> String {
    std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default()
}
