//! `quorate lab run`: its arguments and output.

use std::path::PathBuf;

use clap::{Arg, Args};

use super::cluster_regions::ClusterRegions;
use super::runner::measure_all;
use super::spec_args::{SpecArgs, set};
use super::{DEFAULT_OUT, LEGEND, render, render_guarantees, render_optional};
use crate::cli::lab::engine::simulated_requests;
use crate::cli::lab::report::{self, PAGE_FILE, tables};
use crate::cli::lab::results::{Engine, Results};
use crate::cli::lab::spec::{Fault, KeyDistribution, ReadRepair, Share, Size, Spec, Switch, Time, ValueError};
use crate::cli::support::args::{ConnectionArgs, Format};
use crate::cli::support::build_profile::warn_if_unoptimised;
use crate::cli::support::output::{Exit, Failure, json, note, print};

pub(super) const HELP: &str = "\
Writes report.html, results.csv, results.json, tradeoff.svg and run-spec.toml, replacing those of an earlier run.
Ctrl-C keeps the settings that have finished.

A spec looks like this, and run-spec.toml is a fuller example:
  sweep = { n = [3], r = [1, 2], w = [1, 2] }
  workload = { duration = \"20s\", reads = \"90%\" }
  network = { delay = \"exp(2ms)\" }
  faults = [{ kind = \"crash\", nodes = [\"n3\"], at = \"5s\", for = \"5s\" }]

Examples:
  quorate lab run --preset teaching
  quorate lab run -n 3 -r 1,2,3 -w 1,2,3 --delay 'exp(2ms)' --out quorums
  quorate lab run -r 2 -w 2 --sloppy off,on --fault 'crash n1,n2 at 2s for 5s'
  quorate lab run --preset regions --fault 'partition ap at 5s for 10s'
  quorate lab run --regions eu=3,us=3 --wan 80ms --delay 1ms
  quorate lab run lab-results/run-spec.toml --engine real --out real
  quorate lab run --endpoint http://n1:7400,http://n2:7400,http://n3:7400";

#[derive(Args, Debug)]
#[command(mut_arg("endpoints", explicit_endpoints), mut_arg("timeout", optional_timeout))]
pub(super) struct RunArgs {
    #[command(flatten)]
    spec: SpecArgs,
    /// Sloppy quorum modes to compare: off, on. Default: off.
    #[arg(long, value_name = "MODE,...", value_delimiter = ',', num_args = 0..=1, default_missing_value = "on")]
    sloppy: Option<Vec<Switch>>,
    /// Read repair modes to compare: auto, sync, async, off. Default: auto.
    #[arg(long, value_name = "MODE,...", value_delimiter = ',')]
    read_repair: Option<Vec<ReadRepair>>,
    /// Duration of the workload for each setting. Default: 10s.
    #[arg(long, value_name = "TIME")]
    duration: Option<Time>,
    /// Mean requests per second, sent whether or not earlier ones have completed. Default: 500.
    #[arg(long, value_name = "N")]
    rate: Option<u32>,
    /// Percentage of requests that are reads. Default: 70%.
    #[arg(long, value_name = "PERCENT", value_parser = read_share)]
    reads: Option<Share>,
    /// Number of keys. Default: 100.
    #[arg(long)]
    keys: Option<usize>,
    /// Popularity of the keys: uniform, zipf or 'zipf(EXPONENT)'. Default: 'zipf(0.99)'.
    #[arg(long, value_name = "NAME")]
    distribution: Option<KeyDistribution>,
    /// Size of each value. Default: 100B.
    #[arg(long, value_name = "SIZE")]
    value_size: Option<Size>,
    /// Share of messages between nodes that are lost, such as 0.5%.
    #[arg(long, value_name = "PERCENT")]
    loss: Option<Share>,
    /// Time that a simulated disk takes to flush a batch of writes. Default: 2ms.
    #[arg(long, value_name = "TIME", conflicts_with = "endpoints")]
    flush: Option<Time>,
    /// A fault (crash, pause, partition, slow, slow-disk or hang-disk), such as 'partition n1,n2 at 2s for 5s' or
    /// 'slow-disk n3 at 2s for 5s by 400ms'. A region's name stands for its nodes. May be repeated. Replaces the spec's faults.
    #[arg(long = "fault", value_name = "FAULT")]
    faults: Option<Vec<Fault>>,
    /// Ignore the spec's faults.
    #[arg(long, conflicts_with = "faults")]
    no_faults: bool,
    /// Number of writes from which the freshness curve is measured. Default: up to 30000 in the simulator, and up to
    /// 200 on real nodes.
    #[arg(long, value_name = "COUNT")]
    probes: Option<usize>,
    /// The nodes to measure. Default: sim.
    #[arg(long, ignore_case = true)]
    engine: Option<Engine>,
    /// Directory for the results.
    #[arg(long, value_name = "DIR", default_value = DEFAULT_OUT)]
    out: PathBuf,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// Removes the default and the environment variable, so that the lab loads a real cluster only on request.
fn explicit_endpoints(arg: Arg) -> Arg {
    let arg = arg.default_value(None).env(None).conflicts_with_all([
        "nodes",
        "regions",
        "wan",
        "delay",
        "write_delay",
        "loss",
        "faults",
    ]);
    arg.help("Measure an existing cluster, in temporary buckets. List the client URL of every node")
}

/// Makes the default zero, which keeps the spec's timeout.
fn optional_timeout(arg: Arg) -> Arg {
    arg.default_value("0s").hide_default_value(true).help("Request timeout. Default: 1s")
}

/// Also accepts a whole percentage without its sign, as `quorate bench` does.
fn read_share(text: &str) -> Result<Share, ValueError> {
    if text.parse::<u8>().is_ok() { format!("{text}%").parse() } else { text.parse() }
}

impl RunArgs {
    fn engine(&self) -> Result<Engine, Failure> {
        match (self.engine, self.connection.endpoints.is_empty()) {
            (Some(Engine::Real), true) if self.flush.is_some() => Err(Failure::new(
                Exit::Usage,
                "--flush applies only to the simulator; real nodes flush to a real disk",
                "remove --flush or --engine",
            )),
            (engine, true) => Ok(engine.unwrap_or(Engine::Sim)),
            (Some(Engine::Sim), false) => Err(Failure::new(
                Exit::Usage,
                "the simulator cannot measure an existing cluster",
                "remove --engine or --endpoint",
            )),
            (_, false) => Ok(Engine::Endpoint),
        }
    }

    fn apply(&self, spec: &mut Spec, engine: Engine) {
        let is_preset = self.spec.preset.is_some();
        match self.duration {
            Some(duration) if is_preset => spec.stretch_to(duration),
            duration => set(&mut spec.workload.duration, duration),
        }
        set(&mut spec.sweep.sloppy, self.sloppy.clone());
        set(&mut spec.sweep.read_repair, self.read_repair.clone());
        set(&mut spec.workload.rate, self.rate);
        set(&mut spec.workload.reads, self.reads);
        set(&mut spec.workload.keys, self.keys);
        set(&mut spec.workload.distribution, self.distribution);
        set(&mut spec.workload.value_size, self.value_size);
        set(&mut spec.workload.timeout.0, Some(self.connection.timeout).filter(|timeout| !timeout.is_zero()));
        set(&mut spec.network.loss, self.loss);
        set(&mut spec.disk.flush, self.flush);
        set(&mut spec.probes.count, self.probes.map(Some));
        set(&mut spec.faults, self.faults.clone());
        if self.no_faults || (is_preset && engine == Engine::Endpoint) {
            spec.faults.clear();
        }
    }
}

/// The number of requests that an unoptimised simulator serves in about two CPU minutes.
const LONG_SIMULATION: f64 = 120_000.0;

pub(super) async fn run(args: &RunArgs) -> Result<(), Failure> {
    let engine = args.engine()?;
    let cluster = match engine {
        Engine::Endpoint => Some(ClusterRegions::discover(&args.connection).await?),
        Engine::Sim | Engine::Real => None,
    };
    let mut has_faults = false;
    let spec = args.spec.load(|spec| {
        args.apply(spec, engine);
        if let Some(cluster) = &cluster {
            // The faults may name regions that the cluster lacks, and are refused below for a better reason.
            has_faults = !std::mem::take(&mut spec.faults).is_empty();
            cluster.apply(spec);
        }
    })?;
    if has_faults {
        let text = "the spec has faults, but the lab does not inject faults into an existing cluster";
        return Err(Failure::new(Exit::Usage, text, "add --no-faults, or replace --endpoint with --engine real"));
    }
    let endpoints = match &cluster {
        Some(cluster) => cluster.endpoints(&spec, &args.connection)?,
        None => Vec::new(),
    };
    let unwritable = |error| {
        let text = format!("cannot write the results to {}: {error}", args.out.display());
        Failure::new(Exit::Failed, text, "choose another directory with --out")
    };
    report::prepare(&args.out).map_err(unwritable)?;

    // The simulator keeps virtual time, so its results do not depend on the build.
    if engine != Engine::Sim {
        warn_if_unoptimised("which raises the measured latencies");
    } else if simulated_requests(&spec) > LONG_SIMULATION {
        warn_if_unoptimised("so this run will take minutes");
    }

    let (measurements, ended) = Box::pin(measure_all(&spec, engine, &args.connection, &endpoints)).await;
    if !measurements.is_empty() {
        let results = Results::new(engine, spec, measurements);
        // Print the results even if they cannot be saved.
        let saved = report::write(&results, &args.out);
        show(&results, args.connection.output)?;
        saved.map_err(unwritable)?;
        note(&format!("report: {}", args.out.join(PAGE_FILE).display()));
    }
    ended
}

fn show(results: &Results, format: Option<Format>) -> Result<(), Failure> {
    if format == Some(Format::Json) {
        return print(&json(results)?);
    }
    let wide = format == Some(Format::Wide);
    let settings = render(tables::settings(&results.settings, wide));
    let regions = render_optional(tables::regions(&results.settings, wide));
    let guarantees = render_guarantees(results.settings.iter().map(|measured| measured.setting));
    let faults = render_optional(tables::faults(results));
    print(format!("{settings}{LEGEND}{regions}{guarantees}{faults}").as_bytes())?;
    note(&results.conditions());
    note(&results.limits());
    Ok(())
}
