//! Selects the data for each chart.

use super::chart::{Chart, Point, Series};
use super::format::{estimate, percent, time};
use crate::cli::lab::results::{FreshnessPoint, Measurement, Results, TimelinePoint};
use crate::cli::lab::stats::Proportion;

/// With more settings than this, only the best trade-offs are labelled.
const MAX_LABELS: usize = 12;

/// Charts staleness against latency, with one point per setting.
pub(super) fn tradeoff(results: &Results) -> Chart {
    let series = |measured: &Measurement| {
        let [read, write] =
            [measured.read_ms, measured.write_ms].map(|latency| time(latency.map(|latency| latency.p99)));
        let mean = time(measured.mean_ms.map(|mean| mean.value));
        let stale = estimate(measured.stale);
        let tooltip = format!("{}: read p99 {read}, write p99 {write}, mean {mean}, stale {stale}", measured.setting);
        Series {
            points: Vec::from_iter(measured.cost().map(|at| Point {
                at,
                error_bar: Some(measured.stale.ci95),
                tooltip,
            })),
            label: label(results, measured),
            ringed: measured.best,
            ..Series::default()
        }
    };
    let series: Vec<Series> = results.settings.iter().map(series).collect();
    let mut frontier: Vec<_> =
        results.settings.iter().filter(|measured| measured.best).filter_map(Measurement::cost).collect();
    frontier.sort_by(|a, b| a.0.total_cmp(&b.0));
    Chart {
        frontier,
        has_lines: false,
        x_label: "Mean latency of a request, reads and writes together (ms)",
        y_label: "Stale reads",
        x_max: largest_x(&series) * 1.15,
        y_range: 0.0..y_values(&series).fold(0.001, f64::max),
        bands: Vec::new(),
        series,
    }
}

/// Names a setting, without its N if all settings share it. Returns `None` if the chart has no space for the name.
fn label(results: &Results, Measurement { setting, best, .. }: &Measurement) -> Option<String> {
    let is_crowded = results.settings.len() > MAX_LABELS;
    let mut labelled = results.settings.iter().filter(|other| other.best).take(MAX_LABELS);
    if is_crowded && !(*best && labelled.any(|other| other.setting == *setting)) {
        return None;
    }
    let shares_n = results.settings.iter().all(|other| other.setting.replicas == setting.replicas);
    let name = setting.to_string();
    Some(if shares_n { name.replace(&format!("N={} ", setting.replicas), "") } else { name })
}

/// Charts measured and predicted freshness after a write.
pub(super) fn freshness(results: &Results) -> Chart {
    let series = |measured: &Measurement| {
        let point = |&FreshnessPoint { t_ms, fresh, predicted }: &FreshnessPoint| {
            let tooltip =
                format!("{} after {t_ms} ms: {}, predicted {}", measured.setting, estimate(fresh), percent(predicted));
            Some(Point { at: (t_ms, fresh.share?), error_bar: Some(fresh.ci95), tooltip })
        };
        Series {
            points: measured.freshness.iter().filter_map(point).collect(),
            reference: measured.freshness.iter().filter_map(|point| Some((point.t_ms, point.predicted?))).collect(),
            label: label(results, measured),
            ..Series::default()
        }
    };
    let series: Vec<Series> = results.settings.iter().map(series).collect();
    Chart {
        frontier: Vec::new(),
        has_lines: true,
        x_label: "Time from the write's acknowledgement to the read (ms)",
        y_label: "Probability of a fresh read",
        x_max: largest_x(&series),
        y_range: y_values(&series).fold(0.99, f64::min)..1.0,
        bands: Vec::new(),
        series,
    }
}

/// Charts availability over the fault timeline.
pub(super) fn availability(results: &Results) -> Chart {
    timeline(results, "Successful requests", |point| point.available)
}

/// Charts staleness over the fault timeline.
pub(super) fn staleness(results: &Results) -> Chart {
    let chart = timeline(results, "Stale reads", |point| point.stale);
    Chart { y_range: 0.0..y_values(&chart.series).fold(0.01, f64::max), ..chart }
}

fn timeline(results: &Results, y_label: &'static str, value: fn(&TimelinePoint) -> Proportion) -> Chart {
    let series = |measured: &Measurement| {
        let point = |point: &TimelinePoint| {
            let tooltip = format!("{} at {:.2} s: {}", measured.setting, point.second, estimate(value(point)));
            Some(Point { at: (point.second, value(point).share?), error_bar: None, tooltip })
        };
        Series {
            points: measured.timeline.iter().filter_map(point).collect(),
            label: label(results, measured),
            ..Series::default()
        }
    };
    let faults = results.spec.faults.iter();
    Chart {
        frontier: Vec::new(),
        has_lines: true,
        x_label: "Time from the start of the workload (s)",
        y_label,
        x_max: results.spec.workload.duration.0.as_secs_f64(),
        y_range: 0.0..1.0,
        bands: faults
            .map(|fault| (fault.at.0.as_secs_f64()..fault.period().end.as_secs_f64(), fault.label()))
            .collect(),
        series: results.settings.iter().map(series).collect(),
    }
}

fn largest_x(series: &[Series]) -> f64 {
    series.iter().flat_map(|series| &series.points).map(|point| point.at.0).fold(0.1, f64::max)
}

fn y_values(series: &[Series]) -> impl Iterator<Item = f64> {
    series.iter().flat_map(|series| {
        let measured = series.points.iter().flat_map(|point| point.error_bar.unwrap_or([point.at.1; 2]));
        measured.chain(series.reference.iter().map(|(_, y)| *y))
    })
}
