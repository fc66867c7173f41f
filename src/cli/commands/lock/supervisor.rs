//! The process between `quorate lock` and its command.
//!
//! It ends only after all of the command's descendants, and stops them unless `quorate lock` keeps extending their time.
//! It has a process group of its own, so it also does that when `quorate lock` is suspended or killed.

use std::ffi::OsString;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::SignalKind;
use tokio::sync::mpsc;

use super::descendants::{self, POLL_INTERVAL};
use super::relay::Relay;
use crate::cli::support::output::{Exit, Failure};
use crate::cli::support::signals::listen_for;
use crate::platform::env::Env;
use crate::protocol::types::Mono;

/// The program name under which the binary acts as a supervisor. `pkill quorate` must not match it.
pub(in crate::cli) const SUPERVISOR: &str = "lock-supervisor";

/// The supervisor's first argument, in JSON. The command follows.
#[derive(Serialize, Deserialize)]
pub(super) struct Plan {
    /// The descriptor of the pipe that carries each [`Order`] as a line of JSON.
    pub(super) pipe: i32,
    /// The command's process group, or 0 for a new one.
    pub(super) group: i32,
    /// Time between SIGTERM and SIGKILL while the lock is held.
    pub(super) grace: Duration,
    /// The same when the lock is about to expire.
    pub(super) last_grace: Duration,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Order {
    /// The command may run for this long. It starts with the first such order.
    RunFor(Duration),
    /// Passes on the signal with this number.
    Signal(i32),
}

/// Runs the command in `args`, and returns its exit code as a shell reports it.
pub(in crate::cli) async fn supervise(args: Vec<OsString>) -> ExitCode {
    let plan = args.first().and_then(|plan| serde_json::from_str(plan.to_str()?).ok());
    let result = match (plan, args.get(1..)) {
        (Some(plan), Some([program, arguments @ ..])) => run(&plan, Command::new(program).args(arguments)).await,
        _ => Err(Failure::usage(format!("only `quorate lock` can start {SUPERVISOR}"), "")),
    };
    result.map_or_else(|failure| failure.report(), ExitCode::from)
}

async fn run(plan: &Plan, command: &mut Command) -> Result<u8, Failure> {
    // A service manager signals every process, but only `quorate lock` decides what that means.
    let _discarded = Relay::listen()?;
    let mut child_ended = listen_for(SignalKind::child())?;
    let env = Env::real();
    let mut orders = read_orders(plan.pipe)?;
    let Some(Order::RunFor(time)) = orders.recv().await else { return Ok(Exit::LockLost as u8) };
    descendants::adopt_orphans();
    let child = command.process_group(plan.group).spawn().map_err(|error| {
        Failure::general(format!("cannot run {}: {error}", command.get_program().to_string_lossy()), "")
    })?;
    let mut job = Job { command: Pid::from_child(&child), code: None, is_terminated: false, kill_at: None };
    let mut run_until = env.clock.now() + time;
    while job.reap() {
        let now = env.clock.now();
        if now >= run_until {
            job.stop(now + plan.last_grace);
        } else if job.code.is_some() {
            job.stop(now + plan.grace);
        }
        if job.kill_at.is_some_and(|at| at <= now) {
            descendants::signal_all(Signal::KILL);
        }
        let idle = if job.kill_at.is_some() { POLL_INTERVAL } else { run_until.since(now) };
        tokio::select! {
            biased;
            order = orders.recv() => match order {
                Some(Order::RunFor(time)) => run_until = env.clock.now() + time,
                Some(Order::Signal(number)) => Signal::from_named_raw(number).into_iter().for_each(|one| job.signal(one)),
                None => break,
            },
            _ = child_ended.recv() => {}
            () = env.clock.sleep(idle) => {}
        }
    }
    descendants::kill_all(&env, &[]).await;
    Ok(job.code.unwrap_or(Exit::LockLost as u8))
}

struct Job {
    command: Pid,
    /// The command's exit code, once it has ended.
    code: Option<u8>,
    /// Whether the descendants have got a signal that asks them to end.
    is_terminated: bool,
    kill_at: Option<Mono>,
}

impl Job {
    /// Returns whether any descendant is left.
    fn reap(&mut self) -> bool {
        descendants::reap(|pid, status| {
            if pid == self.command && self.code.is_none() {
                self.code =
                    status.exit_status().or(status.terminating_signal().map(|n| 128 + n)).map(|code| code as u8);
            }
        })
    }

    fn signal(&mut self, signal: Signal) {
        if signal != Signal::USR1 && signal != Signal::USR2 {
            self.is_terminated |= signal == Signal::TERM;
            descendants::signal_all(signal);
            // A suspended process cannot handle it.
            descendants::signal_all(Signal::CONT);
        } else if self.code.is_none() {
            let _ = kill_process(self.command, signal);
        }
    }

    fn stop(&mut self, kill_at: Mono) {
        if !self.is_terminated {
            self.signal(Signal::TERM);
        }
        self.kill_at = Some(self.kill_at.map_or(kill_at, |earlier| earlier.min(kill_at)));
    }
}

/// Returns the orders, which end when `quorate lock` does.
fn read_orders(pipe: i32) -> Result<mpsc::Receiver<Order>, Failure> {
    // Opening a pipe by name would block if its writer has ended.
    let flags = rustix::fs::OFlags::RDONLY | rustix::fs::OFlags::NONBLOCK | rustix::fs::OFlags::CLOEXEC;
    let file = rustix::fs::open(format!("/dev/fd/{pipe}"), flags, rustix::fs::Mode::empty())
        .and_then(|file| rustix::fs::fcntl_setfl(&file, rustix::fs::OFlags::empty()).map(|()| file))
        .map_err(|error| Failure::general(format!("cannot open /dev/fd/{pipe}: {error}"), ""))?;
    let (sender, orders) = mpsc::channel(16);
    std::thread::spawn(move || {
        let lines = BufReader::new(std::fs::File::from(file)).lines();
        lines.map_while(|line| serde_json::from_str(&line.ok()?).ok()).try_for_each(|order| sender.blocking_send(order))
    });
    Ok(orders)
}
