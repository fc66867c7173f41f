//! Measures a process's CPU time, also over periods shorter than a clock tick.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use crate::process;

/// The rounding of a process's total: a tick of user time and one of system time.
const ROUNDING_SECONDS: f64 = 0.02;

pub(super) struct CpuTimer {
    pid: u32,
    total_seconds: f64,
    thread_nanos: BTreeMap<PathBuf, u64>,
}

impl CpuTimer {
    pub(super) fn since_launch(pid: u32) -> Self {
        Self { pid, total_seconds: 0.0, thread_nanos: BTreeMap::new() }
    }

    pub(super) fn start(pid: u32) -> Self {
        let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
        let thread_nanos = threads.filter_map(|thread| {
            let text = fs::read_to_string(thread.path().join("schedstat")).ok()?;
            Some((thread.path(), text.split(' ').next()?.parse().ok()?))
        });
        Self { pid, total_seconds: process::cpu_seconds(pid), thread_nanos: thread_nanos.collect() }
    }

    /// Returns the CPU time so far. The threads' times are exact, but only the total includes threads that have exited.
    pub(super) fn seconds(&self) -> f64 {
        let now = Self::start(self.pid);
        let before = |thread| self.thread_nanos.get(thread).copied().unwrap_or(0);
        let nanos: u64 = now.thread_nanos.iter().map(|(thread, nanos)| nanos.saturating_sub(before(thread))).sum();
        (nanos as f64 / 1e9).max(now.total_seconds - self.total_seconds - ROUNDING_SECONDS)
    }
}
