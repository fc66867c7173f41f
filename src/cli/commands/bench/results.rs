//! Benchmark results: request counts and latencies by operation and outcome.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use comfy_table::Cell;
use hdrhistogram::Histogram;
use serde::Serialize;

use crate::cli::support::output::{OutputStyle, micros, table};

/// The type of a benchmark request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Op {
    /// A read.
    Get,
    /// A write.
    Put,
    /// A write to a counter.
    Increment,
}

/// The outcome of a benchmark request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum BenchOutcome {
    /// The request succeeded.
    Ok,
    /// A read that found no value.
    NotFound,
    /// A read that returned several siblings.
    Siblings,
    /// The request was rejected and had no effect.
    NotApplied,
    /// The request timed out or lost its connection, and may have been applied.
    Unknown,
}

impl Op {
    const fn label(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Put => "put",
            Self::Increment => "increment",
        }
    }
}

impl BenchOutcome {
    const fn label(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::NotFound => "not found",
            Self::Siblings => "siblings",
            Self::NotApplied => "not applied",
            Self::Unknown => "unknown",
        }
    }
}

/// Latency histograms per operation and outcome, in microseconds, with three significant digits.
#[derive(Clone, Default, Debug)]
pub(super) struct BenchResults(BTreeMap<(Op, BenchOutcome), Histogram<u64>>);

const DIGITS: u8 = 3;

impl BenchResults {
    pub(super) fn record(&mut self, op: Op, end: BenchOutcome, time: Duration) {
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX).max(1);
        if let Some(histogram) = self.histogram(op, end) {
            // Cannot fail, because the histogram resizes automatically.
            let _fits = histogram.record(micros);
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        for ((op, end), theirs) in &other.0 {
            if let Some(ours) = self.histogram(*op, *end) {
                // Cannot fail, because the histogram resizes automatically.
                let _result = ours.add(theirs);
            }
        }
    }

    fn histogram(&mut self, op: Op, end: BenchOutcome) -> Option<&mut Histogram<u64>> {
        match self.0.entry((op, end)) {
            Entry::Occupied(known) => Some(known.into_mut()),
            Entry::Vacant(new) => Some(new.insert(Histogram::new(DIGITS).ok()?)),
        }
    }

    /// Counts the requests whose outcome matches the predicate.
    pub(super) fn count(&self, predicate: impl Fn(BenchOutcome) -> bool) -> u64 {
        self.0.iter().filter(|((_, end), _)| predicate(*end)).map(|(_, histogram)| histogram.len()).sum()
    }

    /// Returns a latency quantile (0 to 1) of all successful requests, in microseconds.
    pub(super) fn quantile(&self, share: f64) -> u64 {
        let mut done = Self::default();
        for ((_, end), histogram) in self.0.iter().filter(|((_, end), _)| *end == BenchOutcome::Ok) {
            if let Some(all) = done.histogram(Op::Get, *end) {
                let _result = all.add(histogram);
            }
        }
        done.0.values().next().map_or(0, |all| all.value_at_quantile(share))
    }

    pub(super) fn report(&self, time: Duration) -> Vec<Row> {
        let seconds = time.as_secs_f64().max(f64::EPSILON);
        let row = |((op, end), histogram): (&(Op, BenchOutcome), &Histogram<u64>)| Row {
            op: *op,
            outcome: *end,
            count: histogram.len(),
            per_second: (histogram.len() as f64 / seconds * 10.0).round() / 10.0,
            p50_us: histogram.value_at_quantile(0.5),
            p90_us: histogram.value_at_quantile(0.9),
            p99_us: histogram.value_at_quantile(0.99),
            p99_9_us: histogram.value_at_quantile(0.999),
            max_us: histogram.max(),
        };
        self.0.iter().map(row).collect()
    }
}

/// Statistics for one combination of operation and outcome.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub(super) struct Row {
    op: Op,
    outcome: BenchOutcome,
    count: u64,
    per_second: f64,
    p50_us: u64,
    p90_us: u64,
    p99_us: u64,
    p99_9_us: u64,
    max_us: u64,
}

pub(super) fn render(rows: &[Row], paint: OutputStyle) -> String {
    let row = |row: &Row| {
        let times = [row.p50_us, row.p90_us, row.p99_us, row.p99_9_us, row.max_us];
        let counts = [row.op.label().to_owned(), row.outcome.label().to_owned(), row.count.to_string()];
        let rate = format!("{:.0}", row.per_second);
        counts.into_iter().chain([rate]).chain(times.map(|time| micros(Some(time)))).map(Cell::new).collect()
    };
    let header = ["OP", "OUTCOME", "COUNT", "PER SECOND", "P50", "P90", "P99", "P99.9", "MAX"];
    table(&header, rows.iter().map(row).collect(), paint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_latencies_by_operation_and_outcome() {
        let mut tally = BenchResults::default();
        for millis in 1..=100 {
            tally.record(Op::Get, BenchOutcome::Ok, Duration::from_millis(millis));
        }
        let mut other = BenchResults::default();
        other.record(Op::Put, BenchOutcome::Unknown, Duration::from_secs(1));
        other.record(Op::Get, BenchOutcome::Ok, Duration::from_millis(200));
        tally.merge(&other);
        assert_eq!((tally.count(|end| end == BenchOutcome::Ok), tally.count(|_| true)), (101, 102));
        assert!((50_000..=52_000).contains(&tally.quantile(0.5)), "{}", tally.quantile(0.5));
        let shown = render(&tally.report(Duration::from_secs(10)), OutputStyle::plain());
        let rows: Vec<Vec<&str>> = shown.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(rows[1][..4], ["get", "ok", "101", "10"], "{shown}");
        assert_eq!(rows[2][..3], ["put", "unknown", "1"], "{shown}");
    }
}
