//! `results.csv`: one row per setting. Shares are fractions, and a missing value is an empty cell.

use std::fmt::Display;
use std::io;

use crate::cli::lab::results::{ClientResults, Measurement, Results};
use crate::cli::lab::stats::{Latency, Proportion};
use crate::protocol::types::escape;

pub(super) fn render(results: &Results) -> io::Result<Vec<u8>> {
    let mut writer = csv::Writer::from_writer(Vec::new());
    for (index, measurement) in results.settings.iter().enumerate() {
        let Row { header, cells } = row(results, measurement);
        if index == 0 {
            writer.write_record(header)?;
        }
        writer.write_record(cells)?;
    }
    writer.into_inner().map_err(csv::IntoInnerError::into_error)
}

fn row(results: &Results, measured: &Measurement) -> Row {
    let mut row = Row::default();
    let availability = &measured.availability;
    row.value("n", measured.setting.replicas.n());
    row.value("r", measured.setting.r);
    row.value("w", measured.setting.w);
    row.value("sloppy", measured.setting.sloppy);
    row.value("read_repair", measured.setting.read_repair);
    row.value("reads", measured.stale.samples);
    row.value("stale_reads", measured.stale.count);
    row.proportion("stale_share", measured.stale);
    row.value("writes", availability.writes.count);
    row.value("failed_reads", availability.reads.samples - availability.reads.count);
    row.value("failed_writes", availability.writes.samples - availability.writes.count);
    row.proportion("availability", availability.all);
    row.latency("read", measured.read_ms);
    row.latency("write", measured.write_ms);
    row.value("max_versions_behind", measured.max_versions_behind());
    row.value("sibling_reads", measured.siblings.count);
    row.value("max_siblings", measured.max_siblings);
    row.optional("converge_ms", measured.converge_ms);
    row.optional("fresh_at_0ms", measured.freshness.first().and_then(|point| point.fresh.share));
    row.optional("prediction_rmse", measured.prediction_rmse);
    row.value("best", measured.best);
    for (number, fault) in (1..).zip(&measured.faults) {
        row.user_text(&format!("fault{number}"), &fault.name);
        row.value(&format!("fault{number}_requests"), fault.availability.all.samples);
        row.proportion(&format!("fault{number}_availability"), fault.availability.all);
        row.optional(&format!("fault{number}_converge_ms"), fault.converge_ms);
    }
    row.user_text("experiment", &results.spec.name);
    row.value("seed", results.spec.seed);
    if !measured.by_region.is_empty() {
        row.value("replicas", measured.setting.replicas.total());
    }
    for (number, region) in (1..).zip(&measured.by_region) {
        row.user_text(&format!("region{number}"), region.region.as_str());
        row.client_results(&format!("region{number}"), &region.results);
    }
    for (fault_number, fault) in (1..).zip(&measured.faults) {
        for (number, region) in (1..).zip(&fault.by_region) {
            row.client_results(&format!("fault{fault_number}_region{number}"), &region.results);
        }
    }

    // Programs may read the columns above by position.
    row.optional("mean_ms", measured.mean_ms.map(|mean| mean.value));
    row.optional("mean_low_ms", measured.mean_ms.map(|mean| mean.ci95[0]));
    row.optional("mean_high_ms", measured.mean_ms.map(|mean| mean.ci95[1]));
    row.value("data_survives", measured.survives.data);
    row.value("reads_survive", measured.survives.reads);
    row.value("writes_survive", measured.survives.writes);
    for (region, count) in results.spec.named_counts(measured.setting.replicas) {
        row.value(&format!("n_{region}"), count);
    }
    row
}

#[derive(Default)]
struct Row {
    header: Vec<String>,
    cells: Vec<String>,
}

impl Row {
    fn value(&mut self, column: &str, value: impl Display) {
        self.header.push(column.to_owned());
        self.cells.push(value.to_string());
    }

    fn optional(&mut self, column: &str, value: Option<f64>) {
        self.value(column, value.map(|value| value.to_string()).unwrap_or_default());
    }

    fn user_text(&mut self, column: &str, text: &str) {
        self.value(column, escape::spreadsheet(text));
    }

    fn proportion(&mut self, column: &str, proportion: Proportion) {
        self.optional(column, proportion.share);
        self.value(&format!("{column}_low"), proportion.ci95[0]);
        self.value(&format!("{column}_high"), proportion.ci95[1]);
    }

    fn client_results(&mut self, prefix: &str, results: &ClientResults) {
        self.value(&format!("{prefix}_requests"), results.availability.all.samples);
        self.proportion(&format!("{prefix}_stale_share"), results.stale);
        self.proportion(&format!("{prefix}_availability"), results.availability.all);
        self.latency(&format!("{prefix}_read"), results.read_ms);
        self.latency(&format!("{prefix}_write"), results.write_ms);
    }

    fn latency(&mut self, operation: &str, latency: Option<Latency>) {
        let values = latency
            .map(|Latency { p50, p90, p99, p99_9, p99_ci95: [low, high], .. }| [p50, p90, p99, low, high, p99_9]);
        for (index, name) in ["p50", "p90", "p99", "p99_low", "p99_high", "p999"].into_iter().enumerate() {
            self.optional(&format!("{operation}_{name}_ms"), values.map(|values| values[index]));
        }
    }
}
