//! The command that runs under a lock, as `quorate lock` controls it through its `supervisor`.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, PipeWriter, Write};
use std::os::fd::AsRawFd;
use std::time::Duration;

use rustix::process::{Signal, getpgrp};
use tokio::process::{Child, Command};

use super::descendants;
use super::supervisor::{Order, Plan, SUPERVISOR};
use crate::kv::Version;
use crate::platform::env::Env;

const TOKEN_VARIABLE: &str = "QUORATE_FENCING_TOKEN";

pub(super) struct Job {
    supervisor: Child,
    orders: PipeWriter,
    /// The controlling terminal. With one, the command shares this process's group, so that job control treats both alike.
    terminal: Option<File>,
    /// The descendants that are not the command's, such as a shell's process substitution.
    inherited: Vec<rustix::process::Pid>,
}

impl Job {
    /// Starts the supervisor, which starts the command after the first [`Job::run_for`].
    pub(super) fn start(words: &[OsString], token: Version, grace: Duration, last_grace: Duration) -> io::Result<Self> {
        let (reader, orders) = io::pipe()?;
        let terminal = File::open("/dev/tty").ok();
        rustix::io::fcntl_setfd(&reader, rustix::io::FdFlags::empty())?;
        // Renewals must go on if the supervisor is suspended.
        rustix::io::ioctl_fionbio(&orders, true)?;
        let group = terminal.as_ref().map_or(0, |_| getpgrp().as_raw_nonzero().get());
        let plan = serde_json::to_string(&Plan { pipe: reader.as_raw_fd(), group, grace, last_grace })?;
        // An upgrade may have replaced the file while this process waited for the lock.
        let program = if cfg!(target_os = "linux") { "/proc/self/exe".into() } else { std::env::current_exe()? };
        descendants::adopt_orphans();
        let inherited = descendants::list(&[]);
        let mut command = Command::new(program);
        command.arg0(SUPERVISOR).arg(plan).args(words).env(TOKEN_VARIABLE, token.to_string()).process_group(0);
        Ok(Self { supervisor: command.spawn()?, orders, terminal, inherited })
    }

    /// Lets the command run for this long from now.
    pub(super) fn run_for(&mut self, time: Duration) {
        self.send(Order::RunFor(time));
    }

    /// Passes on a signal, unless the terminal has sent it to the command too.
    pub(super) fn forward(&mut self, signal: Signal) {
        let is_foreground = |terminal: &File| rustix::termios::tcgetpgrp(terminal) == Ok(getpgrp());
        if !((signal == Signal::INT || signal == Signal::QUIT) && self.terminal.as_ref().is_some_and(is_foreground)) {
            self.send(Order::Signal(signal.as_raw()));
        }
    }

    fn send(&mut self, order: Order) {
        // If the supervisor has ended, `wait` reports that.
        let _ = self.orders.write_all(format!("{}\n", serde_json::json!(order)).as_bytes());
    }

    /// Waits until every descendant has ended. Returns the command's exit code, or `None` if the supervisor was killed.
    pub(super) async fn wait(&mut self, env: &Env) -> Option<i32> {
        let code = self.supervisor.wait().await.ok().and_then(|status| status.code());
        // A supervisor that exits by itself has ended them all.
        if code.is_none() {
            self.kill(env).await;
        }
        code
    }

    /// Kills the supervisor and the command's processes.
    pub(super) async fn kill(&self, env: &Env) {
        descendants::kill_all(env, &self.inherited).await;
    }
}
