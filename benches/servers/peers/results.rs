//! The tables and chart of the comparison.

use std::collections::{BTreeMap, BTreeSet};

use super::cases::{Case, System};
use crate::Result;
use crate::chart::{self, Bar, Panel};
use crate::measurement::Measurement;
use crate::report::{Report, number, ratio, table};

#[derive(Clone, Copy)]
struct Metric {
    name: &'static str,
    value: fn(&Measurement) -> f64,
    higher_is_better: bool,
}

const RATE: Metric = Metric { name: "Requests/s", value: Measurement::per_second, higher_is_better: true };
const P99: Metric = Metric { name: "p99 (ms)", value: Measurement::p99_millis, higher_is_better: false };
const CPU: Metric = Metric { name: "Server CPU (µs)", value: Measurement::cpu_micros, higher_is_better: false };
const METRICS: [Metric; 3] = [RATE, P99, CPU];

/// The measurement of each case and system, or `None` if it failed.
#[derive(Default)]
pub(super) struct Results(BTreeMap<Case, BTreeMap<System, Option<Measurement>>>);

impl Results {
    pub(super) fn insert(&mut self, case: Case, system: System, outcome: Option<Measurement>) {
        self.0.entry(case).or_default().insert(system, outcome);
    }

    pub(super) fn publish(&self, report: &Report, versions: &[String]) -> Result<()> {
        if self.0.is_empty() {
            return Err("the filters select nothing; etcd-json runs only with --size 100B".into());
        }
        report.print(&METRICS.map(|metric| self.metric_table(metric)));
        let mut blocks = vec![self.summary(), self.errors()];
        blocks.extend((!versions.is_empty()).then(|| format!("Versions: {}.", versions.join(", "))));
        report.section("peers", &blocks, Some(self.chart()?))
    }

    fn systems(&self) -> BTreeSet<System> {
        self.0.values().flat_map(BTreeMap::keys).copied().collect()
    }

    fn value(&self, case: Case, system: System, metric: Metric) -> Option<f64> {
        self.0.get(&case)?.get(&system)?.as_ref().map(metric.value)
    }

    /// Returns Quorate's figure divided by the peer's.
    fn ratio(&self, case: Case, peer: System, metric: Metric) -> Option<f64> {
        Some(self.value(case, System::Quorate, metric)? / self.value(case, peer, metric)?)
    }

    fn beats_quorate(&self, case: Case, peer: System, metric: Metric) -> Option<bool> {
        self.ratio(case, peer, metric).map(|ratio| if metric.higher_is_better { ratio < 1.0 } else { ratio > 1.0 })
    }

    fn metric_table(&self, metric: Metric) -> String {
        let systems = self.systems();
        let cell = |case: Case, system: System| match self.value(case, system, metric) {
            Some(value) if self.beats_quorate(case, system, metric) == Some(true) => format!("**{}**", number(value)),
            Some(value) => number(value),
            None if self.0[&case].contains_key(&system) => "failed".into(),
            None => String::new(),
        };
        let rows = self.0.keys().map(|case| {
            let cells: Vec<_> = systems.iter().map(|system| cell(*case, *system)).collect();
            format!("{} | {}", case.name(), cells.join(" | "))
        });
        let names: Vec<_> = systems.iter().map(|system| system.name()).collect();
        table(&format!("{} | {}", metric.name, names.join(" | ")), rows)
    }

    /// Returns a table of Quorate's rate and p99, and their ratios to those of etcd and Redis.
    fn summary(&self) -> String {
        let peers: Vec<_> =
            [System::Etcd, System::Redis].into_iter().filter(|peer| self.systems().contains(peer)).collect();
        let row = |case: &Case| {
            let own = [RATE, P99].map(|metric| self.value(*case, System::Quorate, metric).map(number));
            let ratios =
                peers.iter().flat_map(|peer| [RATE, P99].map(|metric| self.ratio(*case, *peer, metric).map(ratio)));
            let cells: Vec<_> =
                own.into_iter().chain(ratios).map(|cell| cell.unwrap_or_else(|| "n/a".into())).collect();
            format!("{} | {}", case.name(), cells.join(" | "))
        };
        let columns: Vec<_> = peers.iter().map(|peer| format!(" | Rate ÷ {0} | p99 ÷ {0}", peer.name())).collect();
        table(&format!("Quorate | Requests/s | p99 (ms){}", columns.concat()), self.0.keys().map(row))
    }

    fn errors(&self) -> String {
        let rows = self.0.iter().flat_map(|(case, outcomes)| {
            outcomes.iter().filter_map(|(system, outcome)| {
                let total = outcome.as_ref().filter(|total| total.errors > 0)?;
                Some(format!("{} | {} | {} | {}", case.name(), system.name(), total.errors, total.latencies.len()))
            })
        });
        let table = table("Case | System | Errors, retried | Requests", rows);
        if table.is_empty() { "No request in these figures needed a retry.".into() } else { table }
    }

    fn chart(&self) -> Result<String> {
        let bar = |case, system: System| {
            let value = self.value(case, system, RATE)?;
            Some(Bar { label: system.name().into(), value, highlighted: system == System::Quorate })
        };
        let panels = self.0.keys().map(|case| Panel {
            title: case.name(),
            bars: self.systems().into_iter().filter_map(|system| bar(*case, system)).collect(),
        });
        chart::render("Requests per second (higher is better)", &panels.collect::<Vec<_>>(), 3)
    }
}
