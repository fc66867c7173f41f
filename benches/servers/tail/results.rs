//! The percentiles and stalls of one phase.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::probe::Flushes;
use crate::arrivals::Sample;
use crate::measurement::Measurement;
use crate::report::number;

const STALL: Duration = Duration::from_millis(50);

pub(super) const HEADER: &str = "Beside | Seconds | p50 (ms) | p99 | p99.9 | p99 of the worst second | Flush loop's p99.9 | Stalls | Not shared by the loop | Errors";

fn total(latencies: impl Iterator<Item = Duration>) -> Measurement {
    Measurement { latencies: latencies.collect(), ..Measurement::default() }
}

/// Returns the periods in which some request was taking longer than `STALL`.
fn stalls(samples: &[Sample]) -> Vec<Range<Duration>> {
    let slow = samples.iter().filter(|sample| sample.latency > STALL);
    let mut periods: Vec<_> = slow.map(|sample| sample.due..sample.due + sample.latency).collect();
    periods.sort_by_key(|period| period.start);
    periods.dedup_by(|next, period| {
        let overlaps = next.start <= period.end;
        if overlaps {
            period.end = period.end.max(next.end);
        }
        overlaps
    });
    periods
}

/// Prints each stall. Returns the number that the flush loop did not share.
pub(crate) fn print_stalls(name: &str, samples: &[Sample], flushes: &Flushes) -> usize {
    let mut unshared = 0;
    for stall in stalls(samples) {
        let length = stall.end - stall.start;
        let overlap = |flush: &Range<Duration>| flush.end.min(stall.end).saturating_sub(flush.start.max(stall.start));
        let shared: Duration = flushes.iter().map(overlap).sum();
        unshared += usize::from(shared < length / 2);
        eprintln!("{name}: stall of {length:.0?} at {:.2?}, of which the flush loop waited {shared:.0?}", stall.start);
    }

    unshared
}

/// Returns a phase's row, and prints each stall.
pub(super) fn row(name: &str, samples: &[Sample], flushes: &Flushes) -> String {
    let unshared = print_stalls(name, samples, flushes);
    let mut seconds = BTreeMap::<_, Measurement>::new();
    for sample in samples {
        seconds.entry(sample.due.as_secs()).or_default().latencies.push(sample.latency);
    }
    let all = total(samples.iter().map(|sample| sample.latency));
    let figures = [
        all.quantile_millis(0.5),
        all.p99_millis(),
        all.p999_millis(),
        seconds.values().map(Measurement::p99_millis).fold(0.0, f64::max),
        total(flushes.iter().map(|flush| flush.end.saturating_sub(flush.start))).p999_millis(),
    ];
    let errors = samples.iter().filter(|sample| sample.has_failed).count();
    format!(
        "{name} | {} | {} | {} | {unshared} | {errors}",
        seconds.len(),
        figures.map(number).join(" | "),
        stalls(samples).len()
    )
}
