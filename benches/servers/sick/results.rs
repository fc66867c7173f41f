//! The table and the timelines of the runs.

use std::ops::Range;

use super::{FAULTS, Run, Schedule, Target};
use crate::Result;
use crate::arrivals::{DEADLINE, REQUESTS_PER_SECOND};
use crate::case::VALUE;
use crate::chart::{self, Line};
use crate::faults::{FLUSH_DELAY, STUTTER_RUN, STUTTER_STOP};
use crate::measurement::Measurement;
use crate::report::{Report, number, table};

/// Seconds into the fault that a system has to detect it.
const DETECTION_SECONDS: u32 = 2;

impl Run {
    /// Returns the totals of the requests that were due in these seconds.
    fn during(&self, seconds: Range<u32>) -> Measurement {
        let mut total = Measurement::default();
        for sample in self.samples.iter().filter(|sample| seconds.contains(&(sample.due.as_secs() as u32))) {
            total.latencies.push(sample.latency);
            total.errors += u64::from(sample.has_failed);
        }
        total
    }

    fn row(&self, schedule: Schedule) -> String {
        let before = self.during(0..schedule.fault_start).p99_millis();
        let detected = self.during(schedule.fault_start + DETECTION_SECONDS..schedule.fault_end);
        let (p99, all_errors) = (detected.p99_millis(), self.during(0..schedule.end).errors);
        let [before, p99, ratio] = [before, p99, p99 / before].map(number);
        format!(
            "{} | {} | {before} | {p99} | {ratio} | {} | {all_errors}",
            self.fault,
            self.target.name(),
            detected.errors
        )
    }

    fn line(&self, schedule: Schedule, value: fn(&Measurement) -> f64) -> Line {
        let values = (0..schedule.end).map(|second| value(&self.during(second..second + 1))).collect();
        Line { label: self.target.name(), values, highlighted: self.target == Target::Quorate }
    }
}

fn errors(total: &Measurement) -> f64 {
    total.errors as f64
}

fn timelines(runs: &[Run], schedule: Schedule) -> Result<String> {
    let titles = FAULTS.map(|(_, fault)| (fault, format!("{fault}: p99 (ms)"), format!("{fault}: errors per second")));
    let mut panels: Vec<(&str, Vec<Line>)> = Vec::new();
    for (fault, p99_title, errors_title) in &titles {
        let of_fault = || runs.iter().filter(|run| run.fault == *fault);
        panels.push((p99_title.as_str(), of_fault().map(|run| run.line(schedule, Measurement::p99_millis)).collect()));
        panels.push((errors_title.as_str(), of_fault().map(|run| run.line(schedule, errors)).collect()));
    }
    let title = format!("One of three nodes has a fault from {} s to {} s", schedule.fault_start, schedule.fault_end);
    chart::render_timelines(&title, &panels)
}

pub(super) fn publish(report: &Report, runs: &[Run], schedule: Schedule, etcd_version: Option<&str>) -> Result<()> {
    let header = format!(
        "Fault | Node | p99 before, ms | p99 from {DETECTION_SECONDS} s into it, ms | Ratio | \
         Errors from {DETECTION_SECONDS} s into it | Errors in all"
    );
    let method = format!(
        "The two healthy nodes get {REQUESTS_PER_SECOND} requests a second: half quorum reads and half flushed writes \
         of {} B. Latency counts from when a request is due. A request fails after {} s and is not retried. The \
         fault lasts {} s: a slow disk adds {} ms to each flush, and a stutter stops the process for {} ms of every \
         {}.{}",
        VALUE.len(),
        DEADLINE.as_secs(),
        schedule.fault_end - schedule.fault_start,
        FLUSH_DELAY.as_millis(),
        STUTTER_STOP.as_millis(),
        (STUTTER_STOP + STUTTER_RUN).as_millis(),
        etcd_version.map(|version| format!(" etcd is version {version}.")).unwrap_or_default()
    );
    let blocks = [table(&header, runs.iter().map(|run| run.row(schedule))), method];
    report.section("sick", &blocks, Some(timelines(runs, schedule)?))
}
