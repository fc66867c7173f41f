//! `quorate lab tune`: chooses a setting for a bucket of a running cluster.

use std::path::PathBuf;

use clap::Args;
use serde_json::json;

use super::DEFAULT_OUT;
use super::advice::Advice;
use super::cluster_reports::ClusterReports;
use super::inputs::Inputs;
use super::instructions::ExistingBucket;
use super::question::{self, Question};
use super::requirements::RequirementArgs;
use super::spec_args::CommonArgs;
use super::workload_args::WorkloadArgs;
use crate::cli::lab::results::Results;
use crate::cli::lab::spec::Share;
use crate::cli::support::args::AdminArgs;
use crate::cli::support::object_io::parse_bucket;
use crate::cli::support::output::{Failure, Format, note, print};
use crate::protocol::quorum::Level;

pub(super) const HELP: &str = "\
It reads the regions, round trips, flush times, the bucket's requests and its sampled reads from the nodes, and sends no
test load. It prints these inputs, simulates the alternatives to the bucket's setting, and chooses as `quorate lab
advise` does. It changes nothing. A flag replaces an input, and run-spec.toml in --out has all of them.

By default no read may be stale, and a setting must survive whatever the current one does. It keeps the bucket's
setting unless another lowers the mean latency by a tenth, and its replicas unless you list others with -n.

Examples:
  quorate lab tune orders --stale 0.1%
  quorate lab tune orders --survive region --read-p99 5ms
  quorate lab tune orders -n 3,5 --reads 99% -o json";

#[derive(Args, Debug)]
pub(super) struct TuneArgs {
    /// The bucket.
    bucket: String,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten, next_help_heading = "Requirements")]
    requirements: RequirementArgs,
    #[command(flatten, next_help_heading = "Simulation (the defaults apply only if the cluster reports no value)")]
    common: CommonArgs,
    #[command(flatten)]
    workload: WorkloadArgs,
    /// Directory for the spec and the results.
    #[arg(long, value_name = "DIR", default_value = DEFAULT_OUT)]
    out: PathBuf,
}

pub(super) async fn tune(args: TuneArgs) -> Result<(), Failure> {
    let TuneArgs { bucket, admin, mut requirements, common, workload, out } = args;
    let name = parse_bucket(&bucket)?;
    let format = admin.connection.output;
    requirements.stale.get_or_insert(Share { percent: 0.0 });
    let question = Question { common, workload, stale: requirements.stale, out };

    let reports = ClusterReports::fetch(&admin, &name).await?;
    let mut inputs = Inputs::derive(question::base_spec(), &reports, &question)?;
    question.apply(&mut inputs.spec)?;

    let setting = inputs.current_setting(&reports);
    match setting {
        Some(setting) => inputs.spec.include(setting),
        None => note("note: the lab cannot measure the bucket's current levels, so it has no comparison"),
    }
    question::check(&inputs.spec)?;
    if format != Some(Format::Json) {
        print(format!("{}\n", inputs.render()))?;
    }

    let requirements = requirements.resolve(inputs.current_survival(&reports));
    let view = &reports.bucket.view;
    let uses_fallbacks = view.sloppy || matches!(view.w.parse(), Ok(Level::Any));
    let listed = reports.regions.keys().find(|region| reports.bucket.view.regions.contains_key(*region));
    let only_region = if reports.regions.len() == 1 { listed.and_then(|region| region.parse().ok()) } else { None };
    let bucket = ExistingBucket {
        name,
        replicas: inputs.replicas,
        only_region,
        uses_fallbacks,
        setting,
        inputs: json!(inputs.rows),
    };

    // Counting replicas rules out many settings, which then need no simulation.
    let mut settings = inputs.spec.settings();
    settings.retain(|other| setting == Some(*other) || requirements.reasons_to_skip(&inputs.spec, *other).is_empty());
    let amend = |results: &mut Results| {
        results.required = Some(requirements.survives);
        if let Some(current) = setting {
            results.include_observed(current, |region| reports.stale_reads(region));
        }
    };
    let results = question.simulate(inputs.spec, &settings, amend).await?;
    Advice::new(results, requirements, Some(bucket)).show(format, Some(&question.out))
}
