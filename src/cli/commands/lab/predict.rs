//! `quorate lab predict`: estimates freshness and latency without running nodes.

use clap::Args;
use comfy_table::Cell;
use serde_json::json;

use super::render_guarantees;
use super::spec_args::{Preset, SpecArgs};
use crate::cli::lab::model::{self, DEFAULT_TRIALS, Estimate, Model, Prediction};
use crate::cli::lab::report::format::{percent, time};
use crate::cli::lab::spec::{QuorumSetting, Time};
use crate::cli::lab::stats::to_ms;
use crate::cli::support::build_profile::warn_if_unoptimised;
use crate::cli::support::output::{Failure, Format, OutputStyle, print, print_json, table};

/// The number of trials that an unoptimised binary runs in about half a CPU minute.
const LONG_PREDICTION: u64 = 2_000_000;

pub(super) const HELP: &str = "\
Each column that is headed by a time shows the probability that a read is fresh, if it starts that long after a write
was acknowledged. Only N, R, W, the nodes, the regions and the delays affect the prediction.

Examples:
  quorate lab predict --preset disk                   the PBS paper's model and delays
  quorate lab predict --preset disk --model quorate   Quorate with the same delays
  quorate lab predict --preset regions --at 0ms,50ms  by the client's region
  quorate lab predict -n 5 -r 1,2 -w 1 --delay 'exp(2ms)' --at 0ms,3ms -o json";

const BRIEF_TIMES_MS: [f64; 3] = [0.0, 1.0, 10.0];
const ALL_TIMES_MS: [f64; 11] = [0.0, 1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0, 200.0, 500.0, 1000.0];

#[derive(Args, Debug)]
pub(super) struct PredictArgs {
    #[command(flatten)]
    spec: SpecArgs,
    /// Default: wars for the presets ssd, disk and ymmr, otherwise quorate.
    #[arg(long, ignore_case = true)]
    model: Option<Model>,
    /// Times after a write at which to predict freshness.
    #[arg(long, value_name = "TIME,...", value_delimiter = ',')]
    at: Option<Vec<Time>>,
    /// Number of trials for each setting.
    #[arg(long, default_value_t = DEFAULT_TRIALS, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    trials: u32,
    /// Output format.
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<Format>,
}

pub(super) fn predict(args: &PredictArgs) -> Result<(), Failure> {
    let spec = args.spec.load(|spec| spec.faults.clear())?;
    let from_paper = matches!(args.spec.preset, Some(Preset::Ssd | Preset::Disk | Preset::Ymmr));
    let model = args.model.unwrap_or(if from_paper { Model::Wars } else { Model::Quorate });
    let times = match (&args.at, args.output) {
        (Some(times), _) => times.iter().map(|time| to_ms(time.0)).collect(),
        (None, None | Some(Format::Table)) => BRIEF_TIMES_MS.to_vec(),
        (None, _) => ALL_TIMES_MS.to_vec(),
    };
    let mut settings = spec.settings();
    // The models have only strict quorums.
    settings.iter_mut().for_each(|setting| setting.sloppy = false);
    settings.dedup_by_key(|setting| (setting.replicas, setting.r, setting.w));
    if u64::from(args.trials) * settings.len() as u64 > LONG_PREDICTION {
        warn_if_unoptimised("so this prediction will be slow");
    }

    let predictions: Vec<_> =
        settings.iter().map(|setting| model::predict(model, &spec, *setting, args.trials, &times)).collect();
    if args.output == Some(Format::Json) {
        let conditions = spec.network.describe_delays();
        return print_json(&json!({
            "model": model,
            "trials": args.trials,
            "seed": spec.seed,
            "conditions": conditions,
            "settings": predictions,
        }));
    }
    let name = match model {
        Model::Wars => "WARS",
        Model::Quorate => "Quorate",
    };
    let title = format!("Fresh reads by time since the write ({name} model, {} trials)", args.trials);
    let title = OutputStyle::stdout().wrapped(&title, 0);
    let delays = OutputStyle::stdout().wrapped(&spec.network.describe_delays(), 0);
    let table = render(&settings, &predictions, &times);
    print(format!("{title}\n{delays}\n\n{table}{}", render_guarantees(settings)))
}

/// Renders one row per setting, followed by one per client region if there are regions.
fn render(settings: &[QuorumSetting], predictions: &[Prediction], times_ms: &[f64]) -> String {
    let has_regions = predictions.iter().any(|predicted| !predicted.by_region.is_empty());
    let times: Vec<String> = times_ms.iter().map(|ms| format!("{ms} MS")).collect();
    let mut header = vec!["N", "R", "W"];
    header.extend(has_regions.then_some("CLIENTS"));
    header.extend(times.iter().map(String::as_str).chain(["99.9% AFTER", "READ P99.9", "WRITE P99.9"]));
    let mut rows = Vec::new();
    for (setting, predicted) in settings.iter().zip(predictions) {
        let row = |clients: Option<&str>, estimate: &Estimate| {
            let mut cells = vec![setting.replicas.to_string(), setting.r.to_string(), setting.w.to_string()];
            cells.extend(clients.map(str::to_owned));
            cells.extend(estimate.p_consistent.iter().map(|(_, share)| percent(*share)));
            cells.extend([estimate.t_visibility_ms, estimate.read_ms.p99_9, estimate.write_ms.p99_9].map(time));
            cells.into_iter().map(Cell::new).collect()
        };
        rows.push(row(has_regions.then_some("(all)"), &predicted.overall));
        rows.extend(predicted.by_region.iter().map(|region| row(Some(region.region.as_str()), &region.estimate)));
    }
    table(&header, rows, OutputStyle::stdout())
}
