//! `quorate lab run`: its arguments and output.

use std::path::PathBuf;

use clap::{Arg, Args};

use super::cluster_regions::ClusterRegions;
use super::runner::{Nodes, measure_and_save};
use super::spec_args::{SpecArgs, set};
use super::workload_args::WorkloadArgs;
use super::{DEFAULT_OUT, legend, render, render_guarantees, render_optional};
use crate::cli::lab::report::tables;
use crate::cli::lab::results::{Engine, Results};
use crate::cli::lab::spec::Spec;
use crate::cli::support::args::ConnectionArgs;
use crate::cli::support::output::{Failure, Format, note, print, print_json};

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
  quorate lab run --regions eu=3,us=2 --wan 80ms -n 2 -n eu=3,us=1 --kind lww
  quorate lab run lab-results/run-spec.toml --engine real --out real
  quorate lab run --endpoint http://n1:7400,http://n2:7400,http://n3:7400";

#[derive(Args, Debug)]
#[command(mut_arg("endpoints", explicit_endpoints), mut_arg("timeout", optional_timeout))]
pub(super) struct RunArgs {
    #[command(flatten)]
    spec: SpecArgs,
    #[command(flatten)]
    workload: WorkloadArgs,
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
        "flush",
    ]);
    arg.help("Measure an existing cluster, in temporary buckets. List the client URL of every node")
}

/// Makes the default zero, which keeps the spec's timeout.
fn optional_timeout(arg: Arg) -> Arg {
    arg.default_value("0s").hide_default_value(true).help("Request timeout. Default: 1s")
}

impl RunArgs {
    fn engine(&self) -> Result<Engine, Failure> {
        match (self.engine, self.connection.endpoints.is_empty()) {
            (Some(Engine::Real), true) if self.workload.flush.is_some() => Err(Failure::usage(
                "--flush applies only to the simulator; real nodes flush to a real disk",
                "remove --flush or --engine",
            )),
            (engine, true) => Ok(engine.unwrap_or(Engine::Sim)),
            (Some(Engine::Sim), false) => {
                Err(Failure::usage("the simulator cannot measure an existing cluster", "remove --engine or --endpoint"))
            }
            (_, false) => Ok(Engine::Endpoint),
        }
    }

    fn apply(&self, spec: &mut Spec, engine: Engine) {
        let is_preset = self.spec.preset.is_some();
        if is_preset && let Some(duration) = self.workload.duration {
            spec.stretch_to(duration);
        }

        self.workload.apply(spec);
        set(&mut spec.workload.timeout.0, Some(self.connection.timeout).filter(|timeout| !timeout.is_zero()));
        set(&mut spec.probes.count, self.probes.map(Some));
        if self.no_faults || (is_preset && engine == Engine::Endpoint) {
            spec.faults.clear();
        }
    }
}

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
        return Err(Failure::usage(text, "add --no-faults, or replace --endpoint with --engine real"));
    }

    let nodes = match (&cluster, engine) {
        (Some(cluster), _) => Nodes::Existing(&args.connection, cluster.endpoints(&spec, &args.connection)?),
        (None, Engine::Real) => Nodes::Real,
        (None, _) => Nodes::Simulated,
    };
    let settings = spec.settings();
    let (results, ended) = Box::pin(measure_and_save(spec, &settings, &nodes, &args.out, |_| ())).await;

    // Print the results even if the run stopped early or they cannot be saved.
    if !results.settings.is_empty() {
        show(&results, args.connection.output)?;
    }
    ended
}

fn show(results: &Results, format: Option<Format>) -> Result<(), Failure> {
    if format == Some(Format::Json) {
        return print_json(results);
    }
    let wide = format == Some(Format::Wide);
    let settings = render(tables::settings(&results.settings, wide));
    let regions = render_optional(tables::regions(&results.settings, wide));
    let guarantees = render_guarantees(results.settings.iter().map(|measured| measured.setting));
    let faults = render_optional(tables::faults(results));
    print(format!("{settings}{}{regions}{guarantees}{faults}", legend()))?;
    note(&results.conditions());
    note(&results.limits());
    Ok(())
}
