//! Runs all settings of an experiment, shows progress, and stops cleanly on a signal.

use std::io::IsTerminal;
use std::path::Path;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use indicatif::{ProgressBar, ProgressStyle};
use tokio_util::sync::CancellationToken;

use super::cluster_regions::default_owners;
use crate::cli::commands::dev::ScratchDir;
use crate::cli::lab::engine::{Endpoint, run_on_endpoints, run_real, simulate, simulated_requests};
use crate::cli::lab::error::LabError;
use crate::cli::lab::report;
use crate::cli::lab::results::{Engine, Measurement, Results};
use crate::cli::lab::spec::{QuorumSetting, Spec};
use crate::cli::support::args::ConnectionArgs;
use crate::cli::support::build_profile::warn_if_unoptimised;
use crate::cli::support::connect::client;
use crate::cli::support::output::{Failure, note};
use crate::cli::support::scratch_bucket::{self, down_nodes, owners};
use crate::cli::support::signals::Signals;
use crate::client::Client;
use crate::platform::env::Env;
use crate::protocol::types::Bucket;

/// Maximum number of simulations at once, which bounds memory use.
const MAX_SIMULATIONS: usize = 8;
/// Maximum wait for the layout change that creates or deletes a bucket.
const LAYOUT_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The number of requests that an unoptimised simulator serves in about two CPU minutes.
const LONG_SIMULATION: f64 = 120_000.0;

/// The nodes to measure.
pub(super) enum Nodes<'a> {
    Simulated,
    Real,
    Existing(&'a ConnectionArgs, Vec<Endpoint>),
}

/// Measures the settings, lets `amend` add to the results, and writes them to `out`. Returns those that have finished, and
/// the failure or signal that prevented the rest.
pub(super) async fn measure_and_save(
    spec: Spec,
    settings: &[QuorumSetting],
    nodes: &Nodes<'_>,
    out: &Path,
    amend: impl FnOnce(&mut Results),
) -> (Results, Result<(), Failure>) {
    let engine = match nodes {
        Nodes::Simulated => Engine::Sim,
        Nodes::Real => Engine::Real,
        Nodes::Existing(..) => Engine::Endpoint,
    };
    let unwritable = |error| {
        let text = format!("cannot write the results to {}: {error}", out.display());
        Failure::general(text, "choose another directory with --out")
    };
    if let Err(error) = report::prepare(out) {
        return (Results::new(engine, spec, Vec::new(), settings.len()), Err(unwritable(error)));
    }

    // The simulator keeps virtual time, so its results do not depend on the build.
    if engine != Engine::Sim {
        warn_if_unoptimised("which raises the measured latencies");
    } else if simulated_requests(&spec, settings) > LONG_SIMULATION {
        warn_if_unoptimised("so this run will take minutes");
    }

    let (measurements, ended) = measure_all(&spec, settings, nodes).await;
    let mut results = Results::new(engine, spec, measurements, settings.len());
    amend(&mut results);
    if !results.settings.is_empty() {
        if let Err(error) = report::write(&results, out) {
            return (results, Err(unwritable(error)));
        }
        note(&format!("report: {}", out.join(report::PAGE_FILE).display()));
    }
    (results, ended)
}

async fn measure_all(
    spec: &Spec,
    settings: &[QuorumSetting],
    nodes: &Nodes<'_>,
) -> (Vec<Measurement>, Result<(), Failure>) {
    let env = Env::real();
    let stop = CancellationToken::new();
    let mut signals = match Signals::for_terminal() {
        Ok(signals) => signals,
        Err(failure) => return (Vec::new(), Err(failure)),
    };
    let on_signal = stop.clone();
    env.tasks.spawn(async move {
        signals.next().await;
        on_signal.cancel();
    });
    let progress = progress_bar(settings.len());
    let mut runner = Runner { spec, settings, env, stop: &stop, progress, finished: Vec::new() };
    let ended = match nodes {
        Nodes::Simulated => runner.simulated().await,
        Nodes::Real => runner.real().await,
        Nodes::Existing(connection, endpoints) => runner.existing(connection, endpoints).await,
    };
    runner.progress.finish_and_clear();
    stop.cancel();
    (runner.finished, ended)
}

struct Runner<'a> {
    spec: &'a Spec,
    settings: &'a [QuorumSetting],
    env: Env,
    stop: &'a CancellationToken,
    progress: ProgressBar,
    finished: Vec<Measurement>,
}

impl Runner<'_> {
    async fn simulated(&mut self) -> Result<(), Failure> {
        let threads = std::thread::available_parallelism().map_or(1, usize::from).min(MAX_SIMULATIONS);
        let spec = self.spec;
        let stop = self.stop;
        let mut runs =
            stream::iter(self.settings).map(|setting| simulate(spec, *setting, stop)).buffer_unordered(threads);
        while let Some(measured) = runs.next().await {
            self.record(measured)?;
        }
        Ok(())
    }

    /// Measures one setting at a time, so that they do not compete for the machine.
    async fn real(&mut self) -> Result<(), Failure> {
        for &setting in self.settings {
            let directory = ScratchDir::new("quorate-lab")?;
            self.record(run_real(self.spec, setting, directory.path(), self.stop).await)?;
        }
        Ok(())
    }

    async fn existing(&mut self, connection: &ConnectionArgs, nodes: &[Endpoint]) -> Result<(), Failure> {
        let connection = ConnectionArgs { timeout: scratch_bucket::TIMEOUT, ..connection.clone() };
        let manager = client(&connection)?;
        self.check_members(&manager).await?;
        self.note("note: measuring the cluster as it is, without added delays, loss or faults");
        if nodes.len() == 1 {
            self.note("note: a node reads its own writes, so one endpoint hides stale reads; list every node");
        }
        for settings in self.settings.chunk_by(|a, b| a.replicas == b.replicas) {
            let bucket_settings = self.spec.bucket_settings(settings[0].replicas);
            let (bucket, _) = scratch_bucket::create(&manager, "lab", &bucket_settings).await?;
            let measure = async {
                self.wait_for_layout(&manager, &bucket).await?;
                check_replicas(&manager, &bucket, settings[0]).await?;
                for &setting in settings {
                    self.record(run_on_endpoints(self.spec, setting, nodes, bucket.clone(), self.stop).await)?;
                }
                Ok::<_, Failure>(())
            };
            let ended = measure.await;
            scratch_bucket::delete(&manager, &bucket).await;
            ended?;
            self.wait_for_layout(&manager, &bucket).await?;
        }
        Ok(())
    }

    /// Refuses a non-default N while a member is down, because the layout change would stay pending until it returns.
    async fn check_members(&self, client: &Client) -> Result<(), Failure> {
        let owners = default_owners(client).await?;
        let replicas = owners.owners.len();
        let needs_transfer = self.settings.iter().any(|setting| setting.replicas.total() != replicas);

        match down_nodes(&owners).next() {
            Some(down) if needs_transfer => {
                let text = format!("cannot create a bucket with other than {replicas} replicas while {down} is down");
                Err(Failure::general(text, format!("start {down}, or give -n the cluster's default")))
            }
            _ => Ok(()),
        }
    }

    /// Waits until the live members finish a bucket's layout change, which enlarges quorums and blocks other changes.
    async fn wait_for_layout(&self, client: &Client, bucket: &Bucket) -> Result<(), Failure> {
        let deadline = self.env.deadline_in(LAYOUT_TIMEOUT);
        loop {
            let view = client.bucket(bucket, scratch_bucket::TIMEOUT).await;
            let waits_for = view.map_err(Failure::from_read_error)?.waits_for;
            let owners = owners(client, bucket).await?;
            if self.stop.is_cancelled() || waits_for.iter().all(|name| down_nodes(&owners).any(|down| down == name)) {
                return Ok(());
            }
            if !deadline.pause(POLL_INTERVAL).await {
                let text = format!("the layout change for bucket {bucket} still waits for {}", waits_for.join(", "));
                return Err(Failure::general(text, "check `quorate status`"));
            }
        }
    }

    fn record(&mut self, measured: Result<Measurement, LabError>) -> Result<(), Failure> {
        let done = self.finished.len();
        let total = self.settings.len();
        let measurement = measured.map_err(|error| match error {
            LabError::Preload(cause) => Failure::from_read_error(&cause),
            _ => Failure::general(format!("stopped after {done} of {total} settings: {error}"), ""),
        })?;
        self.progress.inc(1);
        if !std::io::stderr().is_terminal() && done + 1 < total {
            note(&format!("measured {} of {total}: {}", done + 1, measurement.setting));
        }
        self.finished.push(measurement);
        Ok(())
    }

    fn note(&self, text: &str) {
        self.progress.suspend(|| note(text));
    }
}

async fn check_replicas(client: &Client, bucket: &Bucket, setting: QuorumSetting) -> Result<(), Failure> {
    let replicas = owners(client, bucket).await?.owners.len();
    if replicas == setting.replicas.total() {
        return Ok(());
    }
    let n = setting.replicas;
    let text = format!("cannot measure N = {n}, because this cluster stores {replicas} replicas of such a bucket");
    Err(Failure::usage(text, "choose another N, or measure with `quorate staleness`"))
}

/// Creates a progress bar, which is drawn only if stderr is a terminal.
fn progress_bar(settings: usize) -> ProgressBar {
    let style = ProgressStyle::with_template("{elapsed:>4}  {bar:16}  {pos}/{len} settings");
    let bar = ProgressBar::new(settings as u64).with_style(style.expect("the template is valid"));
    bar.enable_steady_tick(Duration::from_secs(1));
    bar
}
