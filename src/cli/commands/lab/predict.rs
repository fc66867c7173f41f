//! `quorate lab predict`: estimates freshness and latency without running nodes.

use clap::Args;
use comfy_table::Cell;
use serde_json::json;

use super::spec_args::{Preset, SpecArgs};
use crate::cli::lab::model::{self, DEFAULT_TRIALS, Model, Prediction};
use crate::cli::lab::report::format::{percent, time};
use crate::cli::lab::spec::Time;
use crate::cli::lab::stats::to_ms;
use crate::cli::support::args::Format;
use crate::cli::support::output::{Failure, OutputStyle, json, print, table};

pub(super) const HELP: &str = "\
Each column that is headed by a time shows the probability that a read is fresh, if it starts that long after a write
was acknowledged. Only N, R, W, the cluster size and the delays affect the prediction.

Examples:
  quorate lab predict --preset disk                   the PBS paper's model and delays
  quorate lab predict --preset disk --model quorate   Quorate with the same delays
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
    let mut settings = spec.sweep.settings();
    settings.dedup_by_key(|setting| (setting.n, setting.r, setting.w));
    let predictions: Vec<_> =
        settings.into_iter().map(|setting| model::predict(model, &spec, setting, args.trials, &times)).collect();
    if args.output == Some(Format::Json) {
        return print(&json(
            &json!({ "model": model, "trials": args.trials, "seed": spec.seed, "settings": predictions }),
        )?);
    }
    let name = match model {
        Model::Wars => "WARS",
        Model::Quorate => "Quorate",
    };
    let title = format!("Fresh reads by time since the write ({name} model, {} trials)", args.trials);
    print(format!("{}\n\n{}", OutputStyle::stdout().wrapped(&title, 0), render(&predictions, &times)).as_bytes())
}

fn render(predictions: &[Prediction], times_ms: &[f64]) -> String {
    let times: Vec<String> = times_ms.iter().map(|ms| format!("{ms} MS")).collect();
    let mut header = vec!["N", "R", "W"];
    header.extend(times.iter().map(String::as_str).chain(["99.9% AFTER", "READ P99.9", "WRITE P99.9"]));
    let row = |predicted: &Prediction| {
        let fresh = predicted.p_consistent.iter().map(|(_, share)| percent(*share));
        let times = [predicted.t_visibility_ms, predicted.read_ms.p99_9, predicted.write_ms.p99_9].map(time);
        [predicted.n, predicted.r, predicted.w]
            .map(Cell::new)
            .into_iter()
            .chain(fresh.chain(times).map(Cell::new))
            .collect()
    };
    table(&header, predictions.iter().map(row).collect(), OutputStyle::stdout())
}
