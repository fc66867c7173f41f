//! Unix signal handling for long-running commands.

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::output::{Exit, Failure};

/// Shutdown signals: SIGTERM, SIGINT and, for interactive commands, SIGHUP.
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Option<Signal>,
}

impl Signals {
    /// Listens for SIGTERM and SIGINT only, because a server outlives its terminal.
    pub(crate) fn for_server() -> Result<Self, Failure> {
        let (terminate, interrupt) = (listen_for(SignalKind::terminate())?, listen_for(SignalKind::interrupt())?);
        Ok(Self { terminate, interrupt, hangup: None })
    }

    /// Also listens for SIGHUP, so that an interactive command cleans up when its terminal closes.
    pub(crate) fn for_terminal() -> Result<Self, Failure> {
        Ok(Self { hangup: Some(listen_for(SignalKind::hangup())?), ..Self::for_server()? })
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
    signal(kind).map_err(|error| Failure::new(Exit::Failed, format!("cannot install a signal handler: {error}"), ""))
}
