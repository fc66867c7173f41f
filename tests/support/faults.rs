//! Faults of a running child process that need no help from it. `scripts/bench sick` uses them too.
//!
//! strace delays the flushes, because a preloaded library has no effect on a Go program such as etcd. While it is
//! attached, the process also stops briefly at all other system calls. That adds a few milliseconds to a request at
//! most, far below the delay that marks a node degraded.

use std::io::{self, BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

pub(crate) const FLUSH_DELAY: Duration = Duration::from_millis(400);
pub(crate) const STUTTER_STOP: Duration = Duration::from_millis(500);
pub(crate) const STUTTER_RUN: Duration = Duration::from_millis(100);
/// Longer than any fault is kept.
const HANG: Duration = Duration::from_secs(1000);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    /// Every `fsync` and `fdatasync` takes [`FLUSH_DELAY`] longer.
    SlowFlushes,
    /// No `fsync` or `fdatasync` returns.
    HungFlushes,
    /// The process is stopped for [`STUTTER_STOP`] and runs for [`STUTTER_RUN`], in turn.
    Stutter,
    /// The process is stopped.
    Pause,
}

/// A fault that lasts until it is dropped. Drop it before its process is killed.
#[must_use = "dropping it ends the fault"]
pub(crate) enum ActiveFault {
    Flushes(Tracer),
    Stops(Stopper),
}

impl Fault {
    /// Starts the fault. This blocks for some milliseconds while strace attaches.
    pub(crate) fn inject(self, pid: u32) -> io::Result<ActiveFault> {
        match self {
            Self::SlowFlushes => Tracer::attach(pid, FLUSH_DELAY).map(ActiveFault::Flushes),
            Self::HungFlushes => Tracer::attach(pid, HANG).map(ActiveFault::Flushes),
            Self::Stutter => Stopper::start(pid, STUTTER_STOP).map(ActiveFault::Stops),
            Self::Pause => Stopper::start(pid, HANG).map(ActiveFault::Stops),
        }
    }
}

/// Checks that strace is installed, and that the kernel lets it attach to a child of this process.
pub(crate) fn check_strace() -> io::Result<()> {
    let mut child = Command::new("sleep").arg("60").spawn()?;
    let attached = Fault::SlowFlushes.inject(child.id()).map(drop);
    let killed = child.kill();
    child.wait()?;
    attached.and(killed)
}

/// An strace process that delays another's flushes.
pub(crate) struct Tracer(Child);

impl Tracer {
    fn attach(pid: u32, delay: Duration) -> io::Result<Self> {
        let injection = format!("inject=fsync,fdatasync:delay_enter={}", delay.as_micros());
        let mut tracer = Command::new("strace")
            .args(["-f", "-o", "/dev/null", "-e", "trace=fsync,fdatasync", "-e", &injection, "-p", &pid.to_string()])
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .map(Self)
            .map_err(|error| io::Error::other(format!("cannot run strace: {error}")))?;
        // The first line comes when all threads are attached. The pipe stays open for the lines about new threads.
        let mut line = String::new();
        if let Some(messages) = &mut tracer.0.stderr {
            BufReader::new(messages).read_line(&mut line)?;
        }
        if line.contains(" attached") {
            Ok(tracer)
        } else {
            Err(io::Error::other(format!("cannot delay flushes, which needs the right to use ptrace: {}", line.trim())))
        }
    }
}

impl Drop for Tracer {
    fn drop(&mut self) {
        // The kernel then detaches the threads, and a delayed flush runs at once.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// A thread that stops and continues a process.
pub(crate) struct Stopper {
    end: mpsc::Sender<()>,
    thread: Option<JoinHandle<io::Result<()>>>,
}

impl Stopper {
    fn start(pid: u32, stop_time: Duration) -> io::Result<Self> {
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or(io::ErrorKind::InvalidInput)?;
        kill_process(pid, Signal::STOP)?;
        let (end, ended) = mpsc::channel::<()>();
        let thread = thread::spawn(move || -> io::Result<()> {
            let ends_within = |time| ended.recv_timeout(time) != Err(RecvTimeoutError::Timeout);
            loop {
                let has_ended = ends_within(stop_time);
                kill_process(pid, Signal::CONT)?;
                if has_ended || ends_within(STUTTER_RUN) {
                    return Ok(());
                }
                kill_process(pid, Signal::STOP)?;
            }
        });
        Ok(Self { end, thread: Some(thread) })
    }
}

impl Drop for Stopper {
    fn drop(&mut self) {
        // The thread fails only if the process is gone.
        if self.end.send(()).is_ok() {
            drop(self.thread.take().map(JoinHandle::join));
        }
    }
}
