//! The processes that this one has started, directly or not, whatever their process group or session.

use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, wait};

use crate::cli::support::signals::ps;
use crate::platform::env::Env;

/// Interval between checks while descendants are ending.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Makes this process the parent of its orphaned descendants, so that none escapes. Only Linux can.
pub(super) fn adopt_orphans() {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(getpid()));
}

/// Returns the descendants, parents first, without the `spared` ones and theirs.
pub(super) fn list(spared: &[Pid]) -> Vec<Pid> {
    let mut others = processes_with_parents();
    let mut found = vec![getpid()];
    let mut next = 0;
    while let Some(&parent) = found.get(next) {
        let children = others.extract_if(.., |(_, own_parent)| *own_parent == parent).map(|(child, _)| child);
        found.extend(children.filter(|child| !spared.contains(child)));
        next += 1;
    }
    found.split_off(1)
}

/// Sends a signal to every descendant.
pub(super) fn signal_all(signal: Signal) {
    signal_each(&list(&[]), signal);
}

fn signal_each(processes: &[Pid], signal: Signal) {
    for process in processes {
        // It may have ended meanwhile.
        let _ = kill_process(*process, signal);
    }
}

/// Collects the children that have ended, and returns whether any is left.
pub(super) fn reap(mut on_exit: impl FnMut(Pid, WaitStatus)) -> bool {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => on_exit(pid, status),
            Ok(None) | Err(Errno::INTR) => return true,
            Err(_) => return false,
        }
    }
}

/// Kills descendants until only the `spared` ones are left. One pass is not enough, because a process can fork during it.
pub(super) async fn kill_all(env: &Env, spared: &[Pid]) {
    while reap(|_, _| {}) {
        let left = list(spared);
        if left.is_empty() && !spared.is_empty() {
            return;
        }
        signal_each(&left, Signal::KILL);
        env.clock.sleep(POLL_INTERVAL).await;
    }
}

fn processes_with_parents() -> Vec<(Pid, Pid)> {
    let pid = |text: &str| Pid::from_raw(text.trim().parse().ok()?);
    let from_proc = |entry: std::io::Result<std::fs::DirEntry>| {
        let own =
            pid(entry.ok()?.file_name().to_str().filter(|name| name.bytes().all(|byte| byte.is_ascii_digit()))?)?;
        let stat = std::fs::read(format!("/proc/{}/stat", own.as_raw_nonzero())).ok()?;
        // The state and the parent follow the name, which can contain anything.
        Some((own, pid(String::from_utf8_lossy(&stat).rsplit_once(')')?.1.split_whitespace().nth(1)?)?))
    };
    if cfg!(target_os = "linux") {
        return std::fs::read_dir("/proc").into_iter().flatten().filter_map(from_proc).collect();
    }
    let from_ps = |line: &str| line.trim().split_once(' ').and_then(|(own, parent)| pid(own).zip(pid(parent)));
    ps(&["-A", "-o", "pid=", "-o", "ppid="]).lines().filter_map(from_ps).collect()
}
