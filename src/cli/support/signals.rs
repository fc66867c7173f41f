//! Unix signal handling for long-running commands.

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::output::Failure;

/// Shutdown signals: SIGTERM, SIGINT and, for interactive commands, SIGHUP.
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Option<Signal>,
}

impl Signals {
    /// Listens for SIGTERM and SIGINT only, because a server outlives its terminal.
    pub(crate) fn for_server() -> Result<Self, Failure> {
        let terminate = listen_for(SignalKind::terminate())?;
        let interrupt = listen_for(SignalKind::interrupt())?;
        Ok(Self { terminate, interrupt, hangup: None })
    }

    /// Also listens for SIGHUP, so that an interactive command cleans up when its terminal closes, unless it runs
    /// under `nohup`.
    pub(crate) fn for_terminal() -> Result<Self, Failure> {
        let hangup = Some(SignalKind::hangup()).filter(|kind| !is_ignored(*kind));
        Ok(Self { hangup: hangup.map(listen_for).transpose()?, ..Self::for_server()? })
    }

    /// Waits for a shutdown signal and returns its name.
    pub(crate) async fn next(&mut self) -> &'static str {
        let hangup = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            _ = hangup => "SIGHUP",
        }
    }
}

pub(crate) fn listen_for(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| Failure::general(format!("cannot install a signal handler: {error}"), ""))
}

/// Returns whether this process ignores a signal, as its parent can arrange.
pub(crate) fn is_ignored(kind: SignalKind) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).map(str::to_owned);
    let mask = mask.unwrap_or_else(|| ps(&["-o", "sigignore=", "-p", &std::process::id().to_string()]));
    u64::from_str_radix(mask.trim(), 16).is_ok_and(|mask| mask >> (kind.as_raw_value() - 1) & 1 == 1)
}

/// Returns the output of `ps`, for systems without `/proc`.
pub(crate) fn ps(args: &[&str]) -> String {
    let output = std::process::Command::new("ps").args(args).output();
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}
