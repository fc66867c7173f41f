//! Counts the instructions and allocations of nodes that run under callgrind.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::process::{Command, Stdio};

use tempfile::TempDir;

use crate::launch::Plan;
use crate::{Result, process};

/// The functions through which Rust code allocates from mimalloc. RocksDB uses the system's allocator.
const ALLOCATORS: [&str; 3] = ["mi_malloc_aligned", "mi_zalloc_aligned", "mi_realloc_aligned"];

/// User-space instructions and heap allocations of one process.
#[derive(Clone, Copy, Default)]
pub(crate) struct Counts {
    pub(crate) instructions: u64,
    pub(crate) allocations: u64,
}

impl Counts {
    /// Subtracts a multiple of `other`.
    pub(crate) fn minus(self, other: Self, times: f64) -> Self {
        let minus = |own: u64, other: u64| own.saturating_sub((other as f64 * times) as u64);
        Self {
            instructions: minus(self.instructions, other.instructions),
            allocations: minus(self.allocations, other.allocations),
        }
    }
}

/// The directory with the measured program and callgrind's output.
pub(crate) struct Callgrind(TempDir);

impl Callgrind {
    /// Has the nodes of `plan` run under callgrind, which counts nothing until [`Callgrind::reset`].
    pub(crate) fn wrap(plan: &mut Plan) -> Result<Self> {
        let directory = process::scratch()?;
        symlink(&plan.program, directory.path().join("quorate"))?;
        // Relative to a node's own directory, because arguments cannot contain spaces.
        let path = format!("../{}", directory.path().file_name().unwrap_or_default().display());
        for arguments in &mut plan.nodes {
            *arguments = format!(
                "--tool=callgrind --instr-atstart=no --fair-sched=yes --callgrind-out-file={path}/counts.%p \
                 {path}/quorate {arguments}"
            );
        }
        plan.program = "valgrind".into();
        Ok(Self(directory))
    }

    /// Starts counting from zero.
    pub(crate) fn reset(&self, pids: &[u32]) -> Result<()> {
        send(pids, &["instrumentation", "on"])?;
        send(pids, &["zero"])
    }

    /// Returns each process's counts since the last reset.
    pub(crate) fn read(&self, pids: &[u32]) -> Result<Vec<Counts>> {
        send(pids, &["dump"])?;
        let read = |pid: &u32| {
            let prefix = format!("counts.{pid}.");
            let mut files = fs::read_dir(self.0.path())?.flatten();
            let dump = files.find(|file| file.file_name().to_string_lossy().starts_with(&prefix));
            let path = dump.ok_or("callgrind wrote no counts")?.path();
            let counts = parse(&fs::read_to_string(&path)?);
            fs::remove_file(path)?;
            Ok(counts)
        };
        pids.iter().map(read).collect()
    }
}

/// Sends a monitor command to all processes at once.
fn send(pids: &[u32], command: &[&str]) -> Result<()> {
    let start = |pid: &u32| {
        let mut vgdb = Command::new("vgdb");
        // The name of its pipe depends on the environment, which must therefore be that of the nodes.
        vgdb.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        vgdb.arg(format!("--pid={pid}")).args(command).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()
    };
    for child in pids.iter().map(start).collect::<Vec<_>>() {
        let output = child?.wait_with_output()?;
        if !output.status.success() {
            return Err(format!("vgdb failed: {}", String::from_utf8_lossy(&output.stderr)).into());
        }
    }
    Ok(())
}

/// Reads callgrind's format, in which `fn=` names the caller and `cfn=` the callee of the `calls=` that follow. A
/// function's name appears only with the first use of its number.
fn parse(dump: &str) -> Counts {
    let mut counts = Counts::default();
    let mut allocators = BTreeSet::new();
    let mut calls_allocator = false;
    for (field, value) in dump.lines().filter_map(|line| line.split_once(['=', ':'])) {
        let (first, rest) = value.trim_start().split_once(' ').unwrap_or((value.trim_start(), ""));
        match field {
            "fn" | "cfn" => {
                if ALLOCATORS.contains(&rest) {
                    allocators.insert(first);
                }
                calls_allocator = field == "cfn" && allocators.contains(first);
            }
            "calls" if calls_allocator => counts.allocations += first.parse().unwrap_or(0),
            "totals" => counts.instructions = first.parse().unwrap_or(0),
            _ => {}
        }
    }
    counts
}
