//! `quorate lab advise`: chooses a setting from the results of a run.

use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use serde_json::json;

use super::{DEFAULT_OUT, LEGEND, render};
use crate::cli::lab::report::RESULTS_FILE;
use crate::cli::lab::report::format::{estimate, percent, time};
use crate::cli::lab::report::tables::{self, Table};
use crate::cli::lab::results::{Measurement, Results};
use crate::cli::lab::spec::{QuorumSetting, ReadRepair, Share, Time};
use crate::cli::lab::stats::to_ms;
use crate::cli::support::args::Format;
use crate::cli::support::output::{Exit, Failure, json, note, print};
use crate::cli::support::text_file;

pub(super) const HELP: &str = "\
A setting meets --stale if the upper end of its 95% confidence interval does, or if it is a strict quorum with R + W >
N and had no stale read. Of the settings whose p99 ties with the fastest, the one with the fewest stale reads is
recommended. The exit code is 1 if no setting qualifies.

Examples:
  quorate lab advise --p99 10ms --stale 0.1%
  quorate lab advise quorums --stale 0% --availability 99.9% -o json";

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("limits").required(true).multiple(true)))]
pub(super) struct AdviseArgs {
    /// The output directory of `quorate lab run`, or its results.json.
    #[arg(default_value = DEFAULT_OUT)]
    results: PathBuf,
    /// Highest acceptable p99 latency, for both reads and writes.
    #[arg(long, value_name = "TIME", group = "limits")]
    p99: Option<Time>,
    /// Highest acceptable share of stale reads, such as 0.1%.
    #[arg(long, value_name = "PERCENT", group = "limits")]
    stale: Option<Share>,
    /// Lowest acceptable share of successful requests, over the whole run.
    #[arg(long, value_name = "PERCENT", group = "limits", default_value = "99%")]
    availability: Share,
    /// Output format.
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<Format>,
}

impl AdviseArgs {
    /// Describes each limit that a setting misses.
    fn missed_limits(&self, measured: &Measurement) -> Vec<String> {
        let Measurement { stale, availability, .. } = measured;
        let mut objections = Vec::new();
        if self.p99.is_some_and(|limit| p99(measured) > to_ms(limit.0)) {
            objections.push(format!("p99 {}", time(measured.p99_ms())));
        }
        let guaranteed = measured.is_never_stale();
        if let Some(limit) = self.stale.map(Share::fraction).filter(|limit| !guaranteed && stale.ci95[1] > *limit) {
            objections.push(match stale.share {
                Some(share) if share > limit => format!("stale {}", percent(share)),
                _ => format!("too few reads to confirm stale {}", estimate(*stale)),
            });
        }
        if availability.all.share.unwrap_or(0.0) < self.availability.fraction() {
            objections.push(format!("available {}", percent(availability.all.share)));
        }
        objections
    }
}

pub(super) fn advise(args: &AdviseArgs) -> Result<(), Failure> {
    let results = load(&args.results)?;
    let limits = results.limits();
    let Results { mut settings, complete, .. } = results;
    if !complete {
        note("note: the run stopped early, so some settings were not measured");
    }
    settings.sort_by(|a, b| p99(a).total_cmp(&p99(b)));
    let (qualifying, rejected): (Vec<_>, Vec<_>) =
        settings.iter().partition(|measured| args.missed_limits(measured).is_empty());
    let recommended = recommend(&qualifying);
    if args.output == Some(Format::Json) {
        let qualifying: Vec<_> = qualifying.iter().map(|measured| measured.setting).collect();
        let explain =
            |measured: &Measurement| json!({ "setting": measured.setting, "reasons": args.missed_limits(measured) });
        let rejected: Vec<_> = rejected.into_iter().map(explain).collect();
        print(&json(
            &json!({ "recommended": recommended, "qualifying": qualifying, "rejected": rejected, "limits": limits }),
        )?)?;
    } else if let Some(setting) = recommended {
        let table = render(tables::settings(qualifying, args.output == Some(Format::Wide)));
        print(format!("{}\nQualifying settings, fastest first:\n{table}{LEGEND}", instructions(setting)).as_bytes())?;
    } else {
        let rows =
            rejected.iter().map(|measured| vec![measured.setting.to_string(), args.missed_limits(measured).join("; ")]);
        print(render(Table { header: vec!["SETTING", "REJECTED FOR"], rows: rows.enumerate().collect() }).as_bytes())?;
    }
    if args.output != Some(Format::Json) {
        note(&limits);
    }
    let next = "relax --p99, --stale or --availability, or measure other settings";
    recommended.map(drop).ok_or_else(|| Failure::new(Exit::Failed, "none of the measured settings qualifies", next))
}

/// Returns the least stale of the settings that are not measurably slower than the first.
fn recommend(fastest_first: &[&Measurement]) -> Option<QuorumSetting> {
    let fastest = fastest_first.first()?;
    let tied = fastest_first.iter().filter(|measured| !fastest.is_faster_than(measured));
    let staleness = |measured: &Measurement| (!measured.is_never_stale(), measured.stale.share.unwrap_or(1.0));
    let least_stale = tied.reduce(|best, other| if staleness(other) < staleness(best) { other } else { best });
    least_stale.map(|measured| measured.setting)
}

fn p99(measured: &Measurement) -> f64 {
    measured.p99_ms().unwrap_or(f64::INFINITY)
}

fn instructions(setting: QuorumSetting) -> String {
    let QuorumSetting { n, r, w, sloppy, read_repair } = setting;
    let mut text = format!("Use {setting}:\n  quorate bucket set BUCKET n={n} r={r} w={w} sloppy={sloppy}\n");
    if read_repair != ReadRepair::Auto {
        text += &format!("and send repair={read_repair} with each read.\n");
    }
    text
}

fn load(path: &Path) -> Result<Results, Failure> {
    let path = if path.is_dir() { path.join(RESULTS_FILE) } else { path.to_owned() };
    text_file::read(&path).and_then(|text| Ok(serde_json::from_str(&text)?)).map_err(|error| {
        let text = format!("cannot read lab results from {}: {error}", path.display()).replace(char::is_control, " ");
        Failure::new(Exit::Usage, text, "run `quorate lab run` first, and give its --out directory or results.json")
    })
}
