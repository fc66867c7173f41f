//! The tables shown in the terminal and on the page.

use super::format::{interval, percent, time};
use crate::cli::lab::results::{Measurement, Results};

/// A table of text.
pub(crate) struct Table {
    pub(crate) header: Vec<&'static str>,
    /// Each row, with the index of the setting that it describes.
    pub(crate) rows: Vec<(usize, Vec<String>)>,
}

/// A heading, whether the column appears only in the wide table, and the cell's text.
type Column = (&'static str, bool, fn(&Measurement) -> String);

const COLUMNS: [Column; 13] = [
    ("SETTING", false, |row| format!("{}{}", row.setting, if row.best { " *" } else { "" })),
    ("READ P50", true, |row| time(row.read_ms.map(|latency| latency.p50))),
    ("READ P99", false, |row| time(row.read_ms.map(|latency| latency.p99))),
    ("WRITE P50", true, |row| time(row.write_ms.map(|latency| latency.p50))),
    ("WRITE P99", false, |row| time(row.write_ms.map(|latency| latency.p99))),
    ("READS", false, |row| row.stale.samples.to_string()),
    ("STALE", false, |row| percent(row.stale.share)),
    ("95% CI", false, |row| interval(row.stale)),
    ("MAX BEHIND", true, |row| row.max_versions_behind().to_string()),
    ("SIBLINGS", true, |row| percent(row.siblings.share)),
    ("AVAILABLE", false, |row| percent(row.availability.all.share)),
    ("CONVERGED", true, |row| time(row.converge_ms)),
    ("MODEL RMSE", true, |row| percent(row.prediction_rmse)),
];

/// The meaning of the columns of [`settings`].
pub(super) const SETTING_COLUMNS: [(&str, &str); 10] = [
    ("SETTING", "N replicas, of which a read waits for R and a write for W. * marks a best trade-off."),
    ("P50, P99", "The time within which half, or 99%, of the successful requests completed."),
    ("READS", "The number of successful reads."),
    ("STALE", "The share of them that missed a write acknowledged before they started."),
    ("95% CI", "The confidence interval of that share."),
    ("MAX BEHIND", "The most writes that one read missed."),
    ("SIBLINGS", "The share of reads that returned concurrent versions."),
    ("AVAILABLE", "The share of all requests that succeeded."),
    ("CONVERGED", "The longest time until the replicas agreed after a fault or the workload; - if over 60 s."),
    ("MODEL RMSE", "The root-mean-square difference between measured and predicted freshness."),
];

/// The meaning of the columns of [`faults`].
pub(super) const FAULT_COLUMNS: [(&str, &str); 3] = [
    ("READS OK, WRITES OK", "The shares of the requests due during the fault that succeeded."),
    ("STALE", "The share of those reads that were stale."),
    ("CONVERGED", "The time from the end of the fault until the replicas agreed; - if over 60 s."),
];

/// Builds a table with one row per setting.
pub(crate) fn settings<'a>(measurements: impl IntoIterator<Item = &'a Measurement>, wide: bool) -> Table {
    let columns = || COLUMNS.iter().filter(|(_, wide_only, _)| wide || !wide_only);
    let rows = measurements.into_iter().map(|row| columns().map(|(.., cell)| cell(row)).collect());
    Table { header: columns().map(|(heading, ..)| *heading).collect(), rows: rows.enumerate().collect() }
}

/// Builds a table with one row per fault and setting, or `None` without faults.
pub(crate) fn faults(results: &Results) -> Option<Table> {
    let mut rows = Vec::new();
    for position in 0..results.spec.faults.len() {
        for (index, measurement) in results.settings.iter().enumerate() {
            let fault = &measurement.faults[position];
            let shares = [fault.availability.reads, fault.availability.writes, fault.stale];
            let [reads, writes, stale] = shares.map(|proportion| percent(proportion.share));
            let setting = measurement.setting.to_string();
            rows.push((index, vec![setting, fault.name.clone(), reads, writes, stale, time(fault.converge_ms)]));
        }
    }
    let header = vec!["SETTING", "DURING", "READS OK", "WRITES OK", "STALE", "CONVERGED"];
    (!rows.is_empty()).then_some(Table { header, rows })
}
