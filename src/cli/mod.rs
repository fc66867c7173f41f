//! The `quorate` commands, and the loading of [`node::Config`](crate::node::Config) from file, environment and flags.
//!
//! `commands` has one module per command, `support` the helpers that they share, and `daemon` the process around a
//! node that `server`, `dev` or `demo` starts. `lab` and `backup` are the libraries behind those two commands.
//!
//! Data goes to stdout and diagnostics to stderr. The exit code identifies the kind of failure
//! (`support::output::Exit`), and errors suggest a next step.

#[cfg(feature = "backup")]
mod backup;
mod commands;
pub mod config;
mod daemon;
mod export_format;
mod lab;
mod retry;
mod support;

#[cfg(all(feature = "backup", feature = "unstable"))]
pub use backup::archive::unstable;

use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory, FromArgMatches};

use commands::Cli;
use daemon::log_queue;
use support::help;
use support::help_groups::group_commands;
use support::output::{Failure, OutputStyle};

/// Maximum time that leftover tasks may delay process exit.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the command that the process was started with.
#[must_use]
pub fn main() -> ExitCode {
    let is_supervisor = std::env::args_os().next().is_some_and(|name| name == commands::SUPERVISOR);
    let cli = (!is_supervisor).then(parse_arguments);
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return Failure::general(format!("cannot start threads: {error}"), "").report(),
    };
    let Some(cli) = cli else { return runtime.block_on(commands::supervise(std::env::args_os().skip(1).collect())) };
    let ended = runtime.block_on(cli.run());
    runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
    daemon::traces::finish();
    log_queue::finish(ended)
}

fn parse_arguments() -> Cli {
    let width = help::line_width(OutputStyle::stdout().width());
    let mut matches = group_commands(help::fit_to_width(Cli::command(), width), width).get_matches();
    Cli::from_arg_matches_mut(&mut matches).unwrap_or_else(|error| error.exit())
}
