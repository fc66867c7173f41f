//! `quorate lab advise`: chooses a setting for a cluster that the flags describe, or from the results of a run.

use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};

use super::DEFAULT_OUT;
use super::advice::Advice;
use super::question::{self, Question};
use super::requirements::RequirementArgs;
use super::spec_args::{ClusterArgs, CommonArgs};
use super::workload_args::WorkloadArgs;
use crate::cli::lab::report::{PAGE_FILE, RESULTS_FILE};
use crate::cli::lab::results::Results;
use crate::cli::support::output::{Failure, Format};
use crate::cli::support::text_file;

pub(super) const HELP: &str = "\
With --regions or --nodes, it simulates that cluster first. Otherwise it uses the results of an earlier run, and puts its
advice at the top of their report. The losses that `quorate lab tune` required stay required, unless a flag replaces them.

It recommends the qualifying setting with the lowest mean latency for the workload's mix of reads and writes. Of those
that tie, it takes the least stale. With regions, the clients of each region must be within the limits, except while all
its nodes are crashed or paused. A setting meets --stale if the upper end of its 95% confidence interval does too, or if
its read and write quorums are strict and overlap, and it had no stale read. By default, a setting must keep every
acknowledged write if one disk is lost, but may fail requests meanwhile. The exit code is 1 if no setting qualifies.

Examples:
  quorate lab advise --regions eu=3,us=2 --wan 40ms --reads 90% --stale 0.1%
  quorate lab advise --nodes 5 -n 3,5 --kind lww --survive node --stale 0%
  quorate lab advise --read-p99 5ms --write-p99 100ms --stale 0.1%
  quorate lab advise quorums --stale 0% --availability 99.9% -o json";

const LIMITS: [&str; 9] = [
    "stale",
    "p99",
    "read_p99",
    "write_p99",
    "availability",
    "survive",
    "data_survives",
    "reads_survive",
    "writes_survive",
];

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("limits").args(LIMITS).required(true).multiple(true)))]
pub(super) struct AdviseArgs {
    /// The output directory of `quorate lab run`, or its results.json.
    #[arg(default_value = DEFAULT_OUT, conflicts_with_all = ["nodes", "regions"])]
    results: PathBuf,
    /// Output format.
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<Format>,
    #[command(flatten, next_help_heading = "Requirements")]
    requirements: RequirementArgs,
    #[command(flatten, next_help_heading = question::HEADING)]
    cluster: Option<ClusterArgs>,
    #[command(flatten)]
    common: Option<CommonArgs>,
    #[command(flatten)]
    workload: Option<WorkloadArgs>,
    /// Directory for the simulation's results. Default: lab-results.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

pub(super) async fn advise(args: AdviseArgs) -> Result<(), Failure> {
    let (results, directory) = match args.cluster {
        Some(cluster) => {
            let mut spec = question::base_spec();
            cluster.apply(&mut spec);

            let question = Question {
                common: args.common.unwrap_or_default(),
                workload: args.workload.unwrap_or_default(),
                stale: args.requirements.stale,
                out: args.out.unwrap_or_else(|| DEFAULT_OUT.into()),
            };
            question.apply(&mut spec)?;
            let settings = spec.settings();
            (question.simulate(spec, &settings, |_| ()).await?, Some(question.out))
        }
        None if args.common.is_some() || args.workload.is_some() || args.out.is_some() => {
            let text = "the flags describe a new simulation, but not its cluster";
            let next = "add --regions or --nodes, or give only requirements to judge an earlier run";
            return Err(Failure::usage(text, next));
        }
        None => (load(&args.results)?, Some(args.results).filter(|path| path.join(PAGE_FILE).exists())),
    };

    let requirements = args.requirements.resolve(results.required.unwrap_or_default());
    Advice::new(results, requirements, None).show(args.output, directory.as_deref())
}

fn load(path: &Path) -> Result<Results, Failure> {
    let path = if path.is_dir() { path.join(RESULTS_FILE) } else { path.to_owned() };
    text_file::read(&path).and_then(|text| Ok(Results::from_json(&text)?)).map_err(|error| {
        let text = format!("cannot read lab results from {}: {error}", path.display()).replace(char::is_control, " ");
        Failure::usage(text, "describe a cluster with --regions or --nodes, or run `quorate lab run`")
    })
}
