//! The tables and charts of the comparison with Cassandra. Each row is also printed as soon as it is known.

use std::time::Duration;

use super::subject::{Outcome, Sample, System, total};
use super::{KILL_RATE, Schedule};
use crate::Result;
use crate::chart::{self, Line};
use crate::measurement::Measurement;
use crate::report::{Report, number, ratio, table};

pub(super) const SUMMARY_HEADER: &str = "Quorate | Requests/s | p99 (ms) | p99.9 (ms) | Rate ÷ Cassandra | p99 ÷ Cassandra | p99.9 ÷ Cassandra | CPU ÷ Cassandra";
/// The figures that a summary divides by Cassandra's.
pub(super) const RATIOS: [fn(&Measurement) -> f64; 4] =
    [Measurement::per_second, Measurement::p99_millis, Measurement::p999_millis, Measurement::cpu_micros];

#[derive(Default)]
pub(super) struct Results {
    rows: Vec<String>,
    /// The cases that succeeded.
    outcomes: Vec<(String, System, Outcome)>,
    failed: Vec<String>,
    /// The warm-ups that reached their time limit.
    pub(super) unsteady: Vec<String>,
    kill_rows: Vec<String>,
    /// The requests that were due in each second of the run with a kill.
    timelines: Vec<(System, Vec<Measurement>)>,
}

impl Results {
    /// Adds a row, for which `None` means that the case failed.
    pub(super) fn add_case(&mut self, case: &str, system: System, outcome: Option<Outcome>) {
        let Some(outcome) = outcome else {
            self.failed.push(format!("{case} on {}", system.name()));
            return self.rows.push(format!("{case} | {} | failed | | | | |", system.name()));
        };
        let Outcome { total, jit_seconds, peak_resident_mib } = &outcome;
        let per_cpu_second = 1e6 / total.cpu_micros();
        let jit_percent = 100.0 * jit_seconds / total.cpu_seconds;
        let figures =
            [total.per_second(), per_cpu_second, jit_percent, total.p99_millis(), *peak_resident_mib].map(number);
        let row = format!("{case} | {} | {} | {}", system.name(), figures.join(" | "), total.errors);
        eprintln!("| {row} |");
        self.rows.push(row);
        self.outcomes.push((case.into(), system, outcome));
    }

    pub(super) fn add_kill(&mut self, system: System, samples: &[Sample], schedule: Schedule) {
        let during =
            |period: std::ops::Range<Duration>| total(samples.iter().filter(|sample| period.contains(&sample.start)));
        let seconds = 0..schedule.kill_run_time.as_secs();
        let timeline: Vec<_> = seconds.map(|at| during(Duration::from_secs(at)..Duration::from_secs(at + 1))).collect();
        let (before, after) = (during(Duration::ZERO..schedule.kill_after), during(schedule.kill_after..Duration::MAX));
        let worst =
            timeline[schedule.kill_after.as_secs() as usize..].iter().map(Measurement::p99_millis).fold(0.0, f64::max);
        let figures = [before.p99_millis(), after.p99_millis(), worst].map(number).join(" | ");
        let row = format!("{} | {figures} | {}", system.name(), before.errors + after.errors);
        eprintln!("killing a node: | {row} |");
        self.kill_rows.push(row);
        self.timelines.push((system, timeline));
    }

    pub(super) fn publish(self, report: &Report, schedule: Schedule, version: &str) -> Result<()> {
        if self.outcomes.is_empty() {
            return Err("no case of the comparison with Cassandra succeeded".into());
        }
        let header = "Case | System | Requests/s | Requests per CPU second | JIT share of CPU (%) | p99 (ms) | \
                      Peak MiB per node | Errors";
        let mut notes = format!("Cassandra {version}, {} keys.", number(schedule.keys as f64));
        notes.extend(
            [System::Quorate, System::Cassandra].into_iter().filter_map(|system| self.errors_and_memory(system)),
        );
        if !self.failed.is_empty() {
            notes += &format!(" These cases failed: {}.", self.failed.join("; "));
        }
        if !self.unsteady.is_empty() {
            notes += &format!(" The warm-up reached its time limit for {}.", self.unsteady.join(", "));
        }
        report.print(&[table(header, self.rows.iter().cloned())]);
        report.section("cassandra", &[self.summary(), notes], None)?;

        let title = format!("{KILL_RATE} requests per second; a node is killed at {} s", schedule.kill_after.as_secs());
        let panels = [
            ("p99 (ms)", self.lines(Measurement::p99_millis)),
            ("Errors per second", self.lines(|second| second.errors as f64)),
        ];
        let header = "System | p99 before (ms) | p99 after (ms) | p99 of the worst second after (ms) | Errors";
        report.section("kill", &[table(header, self.kill_rows)], Some(chart::render_timelines(&title, &panels)?))
    }

    fn outcomes_of(&self, system: System) -> impl Iterator<Item = (&str, &Outcome)> {
        self.outcomes.iter().filter(move |(_, own, _)| *own == system).map(|(case, _, outcome)| (&**case, outcome))
    }

    /// Returns a table of Quorate's rate and p99, and the ratios of its figures to Cassandra's.
    fn summary(&self) -> String {
        let rows = self.outcomes_of(System::Quorate).filter_map(|(case, Outcome { total, .. })| {
            let (_, peer) = self.outcomes_of(System::Cassandra).find(|(other, _)| *other == case)?;
            let own = [total.per_second(), total.p99_millis(), total.p999_millis()].map(number);
            let ratios = RATIOS.map(|metric| ratio(metric(total) / metric(&peer.total)));
            Some(format!("{case} | {} | {}", own.join(" | "), ratios.join(" | ")))
        });
        table(SUMMARY_HEADER, rows)
    }

    fn errors_and_memory(&self, system: System) -> Option<String> {
        let peak = self.outcomes_of(system).map(|(_, outcome)| outcome.peak_resident_mib).reduce(f64::max)?;
        let errors: u64 = self.outcomes_of(system).map(|(_, outcome)| outcome.total.errors).sum();
        Some(format!(" {} had {errors} errors, and a node peaked at {} MiB.", system.name(), number(peak)))
    }

    fn lines(&self, value: fn(&Measurement) -> f64) -> Vec<Line> {
        let line = |(system, seconds): &(System, Vec<Measurement>)| Line {
            label: system.name(),
            values: seconds.iter().map(value).collect(),
            highlighted: *system == System::Quorate,
        };
        self.timelines.iter().map(line).collect()
    }
}
