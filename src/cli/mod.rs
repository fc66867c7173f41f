//! The `quorate` commands, and the loading of [`node::Config`](crate::node::Config) from file, environment and flags.
//!
//! Data goes to stdout and diagnostics to stderr. The exit code identifies the kind of failure (`output::Exit`), and
//! errors suggest a next step. `server`, `dev` and the child processes of `demo` all start nodes through `running`.

mod args;
mod bench;
mod bucket;
mod bucket_args;
mod cert;
mod commands;
mod compact;
mod compat;
pub mod config;
mod connect;
mod credentials;
mod demo;
mod dev;
mod doctor;
mod drain;
mod export;
mod export_format;
mod fault;
mod help;
mod hints;
mod hosts;
mod import;
mod keys;
mod lab;
mod layout;
mod levels;
mod log_aliases;
mod log_queue;
mod logs;
mod manual;
mod members;
mod node_views;
mod notify;
mod object_io;
mod objects;
mod open_files;
mod output;
mod regions;
mod reload;
mod repair;
mod restore;
mod ring;
mod running;
#[cfg(feature = "rocksdb")]
mod salvage;
mod scratch_bucket;
mod series;
mod server;
mod settings;
mod siblings;
mod signals;
mod snapshot;
mod staged_file;
mod staleness;
mod status;
mod terminal;
mod text_file;
mod token;
mod tombstones;
mod top;
mod topology;
mod workers;

use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory, FromArgMatches};

use commands::{Cli, Command};
use output::{Exit, Failure, OutputStyle};

/// Maximum time that leftover tasks may delay process exit.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the command that the process was started with.
#[must_use]
pub fn main() -> ExitCode {
    let mut typed = help::fit_to_width(Cli::command(), OutputStyle::stdout().width()).get_matches();
    let cli = Cli::from_arg_matches_mut(&mut typed).unwrap_or_else(|error| error.exit());
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return Failure::new(Exit::Failed, format!("cannot start threads: {error}"), "").report(),
    };
    let ended = runtime.block_on(async {
        match cli.command {
            Command::Server(args) => Box::pin(server::server(*args)).await,
            Command::Dev(args) => Box::pin(dev::dev(args)).await,
            Command::Demo(args) => Box::pin(demo::demo(args)).await,
            Command::Put(args) => Box::pin(objects::put(args)).await,
            Command::Get(args) => Box::pin(objects::get(args)).await,
            Command::Delete(args) => Box::pin(objects::delete(args)).await,
            Command::Siblings(args) => Box::pin(siblings::siblings(args)).await,
            Command::Resolve(args) => Box::pin(siblings::resolve(args)).await,
            Command::Config(args) => settings::config(args),
            Command::Cert(args) => cert::cert(&args),
            Command::Token(args) => token::token(args),
            Command::Doctor(args) => Box::pin(doctor::doctor(*args)).await,
            Command::Completions(args) => manual::completions(&args, Cli::command()),
            Command::Man(args) => manual::man(&args, Cli::command()),
            Command::Bench(args) => Box::pin(bench::bench(args)).await,
            Command::Lab(args) => Box::pin(lab::lab(args)).await,
            Command::Fault(args) => Box::pin(fault::fault(args)).await,
            Command::Drain(args) => Box::pin(drain::drain(args)).await,
            Command::Top(args) => Box::pin(top::top(args)).await,
            Command::Import(args) => Box::pin(import::import(args)).await,
            Command::Export(args) => Box::pin(export::export(args)).await,
            Command::Keys(args) => Box::pin(keys::keys(args)).await,
            Command::Bucket(args) => Box::pin(bucket::bucket(args)).await,
            Command::Where(args) => Box::pin(objects::show_replicas(args)).await,
            Command::Members(args) => Box::pin(members::members(args)).await,
            Command::Regions(args) => Box::pin(regions::regions(args)).await,
            Command::Staleness(args) => Box::pin(staleness::staleness(args)).await,
            Command::Ring(args) => Box::pin(ring::ring(args)).await,
            Command::Hints(args) => Box::pin(hints::hints(args)).await,
            Command::Layout(args) => Box::pin(layout::layout(args)).await,
            Command::Status(args) => Box::pin(status::status(args)).await,
            Command::Repair(args) => Box::pin(repair::repair(args)).await,
            Command::Snapshot(args) => Box::pin(snapshot::snapshot(args)).await,
            Command::Restore(args) => restore::restore(args),
            #[cfg(feature = "rocksdb")]
            Command::Salvage(args) => salvage::salvage(&args),
            Command::Compact(args) => Box::pin(compact::compact(args)).await,
            Command::Tombstones(args) => Box::pin(tombstones::tombstones(args)).await,
            Command::Workers(args) => Box::pin(workers::workers(args)).await,
        }
    });
    runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
    log_queue::finish(ended)
}
