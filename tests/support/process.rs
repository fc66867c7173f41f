//! Helpers that start, signal and stop `quorate` processes.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Output, Stdio};

use super::ports::free_base;

/// Builds a command for the binary under test, without inherited `QUORATE_*` variables.
pub(crate) fn quorate<A: AsRef<OsStr>>(args: impl IntoIterator<Item = A>) -> Command {
    // `QUORATE_COMMAND_BINARY` selects another build, to see a test fail on it.
    let binary = std::env::var_os("QUORATE_COMMAND_BINARY").unwrap_or_else(|| env!("CARGO_BIN_EXE_quorate").into());
    let mut command = Command::new(binary);
    command.args(args).stdin(Stdio::null()).env("NO_COLOR", "1").env_remove("COLUMNS");
    // Commands must work with the default stack size.
    command.env_remove("RUST_MIN_STACK");
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("QUORATE_") {
            command.env_remove(name);
        }
    }
    command
}

/// A child process that is terminated on drop.
pub(crate) struct Process(pub(crate) Child);

impl Process {
    /// Starts the command and waits for a line on stdout that contains `sign`.
    pub(crate) fn start(mut command: Command, sign: &str) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut process = Self(child);
        let mut seen = Vec::new();
        loop {
            match lines.next() {
                Some(Ok(line)) if line.contains(sign) => break,
                Some(Ok(line)) => seen.push(line),
                _ => {
                    panic!("the process exited ({:?}) before printing {sign:?}:\n{}", process.0.wait(), seen.join("\n"))
                }
            }
        }
        // Drain stdout so that the process never blocks on a full pipe.
        std::thread::spawn(move || lines.for_each(drop));
        process
    }

    /// Starts a three-node `quorate dev` cluster and returns it with its base port.
    pub(crate) fn dev() -> (Self, u16) {
        let base = free_base();
        (Self::start(quorate(["dev", "--base-port", &base.to_string()]), "quorate where"), base)
    }

    /// Sends a signal by name.
    pub(crate) fn signal(&self, name: &str) {
        let sent = Command::new("kill").args([format!("-{name}"), self.0.id().to_string()]).status().unwrap();
        assert!(sent.success());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Ok(None) = self.0.try_wait() {
            // SIGTERM lets the process remove its temporary data.
            self.signal("TERM");
        }
        let _gone = self.0.wait();
    }
}

pub(crate) fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub(crate) fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}
