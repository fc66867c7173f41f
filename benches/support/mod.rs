//! Shared benchmark code: CPU accounting, runtimes and sample values.
//!
//! Benchmarks use CPU time because wall time is unreliable on shared machines. `/proc/PID/stat` has a resolution of 10
//! ms, so each measurement runs for several seconds.

#[cfg(feature = "http")]
pub(crate) mod nodes;
mod process;

use std::io;

#[allow(unused_imports, reason = "each benchmark uses a subset")]
pub(crate) use process::{cpu_seconds, resident, scratch};

/// The same allocator as the server binary.
#[cfg(feature = "allocator")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Builds a runtime with an equal share of the cores for one of `processes` processes. More threads would cause
/// contention that nodes on separate machines do not have. `BENCH_THREADS` overrides the thread count.
pub(crate) fn runtime(processes: usize) -> io::Result<tokio::runtime::Runtime> {
    let configured = std::env::var("BENCH_THREADS").ok().and_then(|threads| threads.parse().ok());
    let share = || std::thread::available_parallelism().map_or(1, |cores| cores.get() / processes);
    let threads: usize = configured.unwrap_or_else(share);
    tokio::runtime::Builder::new_multi_thread().worker_threads(threads.max(1)).enable_all().build()
}

/// Generates deterministic pseudo-random printable bytes that compress poorly.
pub(crate) fn value(size: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        33 + (state % 94) as u8
    };
    (0..size).map(|_| next()).collect()
}

/// Measures the CPU microseconds that these processes use per operation. `work` returns its operation count.
pub(crate) fn cpu_per_operation<T>(
    pids: &[u32],
    work: impl FnOnce() -> Result<(f64, T), String>,
) -> Result<(f64, T), String> {
    let all = || pids.iter().map(|pid| cpu_seconds(*pid)).sum::<f64>();
    let before = all();
    let (operations, result) = work()?;
    Ok(((all() - before) * 1e6 / operations, result))
}
