//! The command that runs under a lock, and the signals that stop it.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::process::{ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::{Child, Command};
use tokio::signal::unix::SignalKind;

use crate::cli::support::output::{Exit, Failure, warn};
use crate::cli::support::signals::listen_for;
use crate::kv::Version;

const TOKEN_VARIABLE: &str = "QUORATE_FENCING_TOKEN";

/// A running command.
pub(super) struct Job {
    child: Child,
    /// The command's own process group. It has none if stdin is a terminal, which only the foreground group may read.
    group: Option<Pid>,
    watchdog: Option<Child>,
}

impl Job {
    pub(super) fn start(words: &[OsString], fencing_token: Version) -> Result<Self, Failure> {
        let (program, has_group) = (&words[0], !std::io::stdin().is_terminal());
        if has_group {
            // Ctrl-Z would stop only this process, and leave the command running without renewals. The handler stays.
            drop(listen_for(SignalKind::from_raw(Signal::TSTP.as_raw()))?);
        }
        let mut command = Command::new(program);
        command.args(&words[1..]).env(TOKEN_VARIABLE, fencing_token.to_string());
        if has_group {
            command.process_group(0);
        }
        let child = command.spawn().map_err(|error| {
            Failure::new(Exit::Failed, format!("cannot run {}: {error}", program.to_string_lossy()), "")
        })?;
        let (group, watchdog) = (pid_of(&child).filter(|_| has_group), start_watchdog(&child, has_group));
        Ok(Self { child, group, watchdog })
    }

    pub(super) async fn wait(&mut self) -> Result<ExitStatus, Failure> {
        let status = self.child.wait().await;
        // The command's children must not outlive the lock either.
        self.signal(Signal::KILL);
        if let Some(watchdog) = &mut self.watchdog {
            let _ = watchdog.kill().await;
        }
        status.map_err(|error| Failure::new(Exit::Failed, format!("cannot wait for the command: {error}"), ""))
    }

    /// Passes on a signal that this process received.
    pub(super) fn forward(&self, name: &str) {
        match name {
            // The terminal has sent it to the command too.
            "SIGINT" if self.group.is_none() => {}
            "SIGINT" => self.signal(Signal::INT),
            "SIGHUP" => self.signal(Signal::HUP),
            _ => self.signal(Signal::TERM),
        }
    }

    /// Sends a signal, unless the processes have ended.
    pub(super) fn signal(&self, signal: Signal) {
        let _ = match (self.group, pid_of(&self.child)) {
            (Some(group), _) => kill_process_group(group, signal),
            (None, Some(pid)) => kill_process(pid, signal),
            (None, None) => Ok(()),
        };
    }

    pub(super) async fn kill(mut self) {
        self.signal(Signal::KILL);
        let _ = self.wait().await;
    }
}

fn pid_of(child: &Child) -> Option<Pid> {
    Pid::from_raw(child.id()?.try_into().ok()?)
}

/// Starts a shell that kills the command when its stdin closes. Otherwise the command would go on without the lock after
/// this process is killed.
fn start_watchdog(child: &Child, has_group: bool) -> Option<Child> {
    let target = format!("{}{}", if has_group { "-" } else { "" }, child.id()?);
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", r#"read -r line; kill -KILL "$0""#, &target]).process_group(0);
    let started = shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    let unguarded = "the command will keep running if `quorate lock` is killed";
    started.inspect_err(|error| warn("warning:", &format!("cannot start /bin/sh, so {unguarded}: {error}"))).ok()
}
