//! `quorate lab advise`: chooses a setting from the results of a run.

use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use serde_json::json;

use super::instructions::Instructions;
use super::{DEFAULT_OUT, LEGEND, render, render_guarantees, render_optional};
use crate::cli::lab::report::RESULTS_FILE;
use crate::cli::lab::report::format::{estimate, percent, time};
use crate::cli::lab::report::tables::{self, Table};
use crate::cli::lab::results::{ClientResults, Measurement, Results};
use crate::cli::lab::spec::{RegionName, Share, Time, list_names};
use crate::cli::lab::stats::to_ms;
use crate::cli::support::args::Format;
use crate::cli::support::output::{Exit, Failure, json, note, print};
use crate::cli::support::text_file;

pub(super) const HELP: &str = "\
A setting meets --stale if the upper end of its 95% confidence interval does, or if its read and write quorums are
strict and overlap, and it had no stale read. With regions, the clients of each region must be within the limits,
except while all its nodes are crashed or paused. Of the settings whose p99 ties with the fastest, the one with the
fewest stale reads is recommended. The advice holds only for the delays and regions that were measured. The exit code
is 1 if no setting qualifies.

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
    /// States the limits, including the default one, and the requests that they do not apply to.
    fn requirements(&self, regions_down: &[RegionName]) -> String {
        let mut limits = Vec::from_iter(self.p99.map(|limit| format!("--p99 {limit}")));
        limits.extend(self.stale.map(|limit| format!("--stale {limit}")));
        limits.push(format!("--availability {}", self.availability));
        let required = format!("Required: {}.", limits.join(" "));
        if regions_down.is_empty() {
            return required;
        }
        format!(
            "{required} No setting can serve the clients in {} while their own region is down, so those requests \
             count only in a setting's totals, and not against these limits.",
            list_names(regions_down)
        )
    }

    /// Describes each limit that a setting misses, in the region that misses it most.
    fn missed_limits(&self, measured: &Measurement) -> Vec<String> {
        let mut objections = Vec::new();
        let (slowest, place) = worst(measured, p99);
        if self.p99.is_some_and(|limit| p99(&slowest) > to_ms(limit.0)) {
            objections.push(format!("p99 {}{place}", time(slowest.p99_ms())));
        }
        let guaranteed = measured.is_never_stale();
        let (ClientResults { stale, .. }, place) = worst(measured, |results| results.stale.ci95[1]);
        if let Some(limit) = self.stale.map(Share::fraction).filter(|limit| !guaranteed && stale.ci95[1] > *limit) {
            objections.push(match stale.share {
                Some(share) if share > limit => format!("stale {}{place}", percent(share)),
                _ => format!("too few reads to confirm stale {}{place}", estimate(stale)),
            });
        }
        let available = |results: &ClientResults| results.availability.all.share.unwrap_or(0.0);
        let (least_available, place) = worst(measured, |results| -available(results));
        if available(&least_available) < self.availability.fraction() {
            objections.push(format!("available {}{place}", percent(least_available.availability.all.share)));
        }
        objections
    }
}

/// Returns the results of the region with the highest cost, and a suffix that names it. Without regions, returns all.
fn worst(measured: &Measurement, cost: impl Fn(&ClientResults) -> f64) -> (ClientResults, String) {
    let with_requests = measured.by_region.iter().filter(|region| region.results.availability.all.samples > 0);
    match with_requests.max_by(|a, b| cost(&a.results).total_cmp(&cost(&b.results))) {
        Some(region) => (region.results, format!(" in {}", region.region)),
        None => (measured.overall(), String::new()),
    }
}

/// Replaces the results of each region that was down by those from while it was up, and returns these regions.
fn exclude_outages(settings: &mut [Measurement]) -> Vec<RegionName> {
    let mut names = Vec::new();
    for measured in settings.iter_mut().flat_map(|measured| &mut measured.by_region) {
        let Some(while_up) = measured.while_up else { continue };
        measured.results = while_up;
        if !names.contains(&measured.region) {
            names.push(measured.region.clone());
        }
    }
    names
}

pub(super) fn advise(args: &AdviseArgs) -> Result<(), Failure> {
    let results = load(&args.results)?;
    let limits = results.limits();
    let conditions = results.conditions();
    let Results { mut settings, complete, spec, .. } = results;
    let requirements = args.requirements(&exclude_outages(&mut settings));
    if !complete && args.output == Some(Format::Json) {
        note("note: the run stopped early, so some settings were not measured");
    }
    settings.sort_by(|a, b| p99(&a.overall()).total_cmp(&p99(&b.overall())));
    let (qualifying, rejected): (Vec<_>, Vec<_>) =
        settings.iter().partition(|measured| args.missed_limits(measured).is_empty());
    let recommended = recommend(&qualifying);
    let rows =
        rejected.iter().map(|measured| vec![measured.setting.to_string(), args.missed_limits(measured).join("; ")]);
    let reasons = Table { header: vec!["SETTING", "REJECTED FOR"], rows: rows.enumerate().collect() };
    if args.output == Some(Format::Json) {
        let qualifying: Vec<_> = qualifying.iter().map(|measured| measured.setting).collect();
        let explain =
            |measured: &Measurement| json!({ "setting": measured.setting, "reasons": args.missed_limits(measured) });
        let rejected: Vec<_> = rejected.into_iter().map(explain).collect();
        print(&json(&json!({
            "recommended": recommended.map(|measured| measured.setting),
            "instructions": recommended.map(|measured| Instructions::new(&spec, measured.setting)),
            "qualifying": qualifying,
            "rejected": rejected,
            "requirements": requirements,
            "conditions": conditions,
            "limits": limits,
        }))?)?;
    } else if let Some(measured) = recommended {
        let wide = args.output == Some(Format::Wide);
        let instructions = Instructions::new(&spec, measured.setting);
        let regions = render_optional(tables::regions([measured], wide));
        let guarantees = render_guarantees([measured.setting]);
        let table = render(tables::settings(qualifying, wide));
        let reasons = render_optional((!rejected.is_empty()).then_some(reasons));
        let advice = format!("Use {}:\n{instructions}{regions}{guarantees}", measured.setting);
        print(format!("{advice}\nQualifying settings, fastest first:\n{table}{LEGEND}{reasons}").as_bytes())?;
    } else {
        print(render(reasons).as_bytes())?;
    }
    if args.output != Some(Format::Json) {
        note(&requirements);
        note(&conditions);
        note(&limits);
    }
    let next = "relax --p99, --stale or --availability, or measure other settings or conditions";
    recommended.map(drop).ok_or_else(|| Failure::new(Exit::Failed, "none of the measured settings qualifies", next))
}

/// Returns the least stale of the settings that are not measurably slower than the first.
fn recommend<'a>(fastest_first: &[&'a Measurement]) -> Option<&'a Measurement> {
    let fastest = fastest_first.first()?;
    let tied = fastest_first.iter().copied().filter(|measured| !fastest.is_faster_than(measured));
    // Settings tie if their slower operation crosses to the same region, though the other may not cross at all.
    let quicker_operation = |measured: &Measurement| {
        let latencies = measured.read_ms.iter().chain(&measured.write_ms).filter(|_| measured.setting.regions > 1);
        latencies.map(|latency| latency.p99).reduce(f64::min)
    };
    let cost = |measured: &Measurement| {
        (!measured.is_never_stale(), measured.stale.share.unwrap_or(1.0), quicker_operation(measured))
    };
    tied.reduce(|best, other| if cost(other) < cost(best) { other } else { best })
}

fn p99(results: &ClientResults) -> f64 {
    results.p99_ms().unwrap_or(f64::INFINITY)
}

fn load(path: &Path) -> Result<Results, Failure> {
    let path = if path.is_dir() { path.join(RESULTS_FILE) } else { path.to_owned() };
    text_file::read(&path).and_then(|text| Ok(serde_json::from_str(&text)?)).map_err(|error| {
        let text = format!("cannot read lab results from {}: {error}", path.display()).replace(char::is_control, " ");
        Failure::new(Exit::Usage, text, "run `quorate lab run` first, and give its --out directory or results.json")
    })
}
