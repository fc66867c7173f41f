//! The tables shown in the terminal and on the page.

use super::format::{interval, percent, time};
use crate::cli::lab::results::{Availability, ClientResults, Measurement, Results};
use crate::cli::lab::spec::{Loss, Overlap, QuorumSetting, Serves, Survival};
use crate::cli::lab::stats::Proportion;

/// A table of text.
pub(crate) struct Table {
    pub(crate) header: Vec<&'static str>,
    /// Each row, with the index of the setting that it describes.
    pub(crate) rows: Vec<(usize, Vec<String>)>,
}

/// A heading, whether the column appears only in the wide table, and the cell's text.
type Column<Row> = (&'static str, bool, fn(&Row) -> String);

const COLUMNS: [Column<Measurement>; 14] = [
    ("SETTING", false, |row| format!("{}{}", row.setting, if row.best { " *" } else { "" })),
    ("MEAN", false, |row| time(row.mean_ms.map(|mean| mean.value))),
    ("READ P50", true, |row| time(row.read_ms.map(|latency| latency.p50))),
    ("READ P99", false, |row| time(row.read_ms.map(|latency| latency.p99))),
    ("WRITE P50", true, |row| time(row.write_ms.map(|latency| latency.p50))),
    ("WRITE P99", false, |row| time(row.write_ms.map(|latency| latency.p99))),
    ("READS", true, |row| row.stale.samples.to_string()),
    ("STALE", false, stale),
    ("95% CI", false, |row| if row.is_never_stale() { "-".into() } else { interval(row.stale) }),
    ("MAX BEHIND", true, |row| row.max_versions_behind().to_string()),
    ("SIBLINGS", true, |row| percent(row.siblings.share)),
    ("AVAILABLE", false, |row| percent(row.availability.all.share)),
    ("CONVERGED", true, |row| time(row.converge_ms)),
    ("MODEL RMSE", true, |row| percent(row.prediction_rmse)),
];

/// Formats a setting's share of stale reads.
pub(crate) fn stale(measured: &Measurement) -> String {
    if measured.is_never_stale() { "never".into() } else { percent(measured.stale.share) }
}

const REGION_CELLS: [Column<ClientResults>; 7] = [
    ("READ P50", true, |row| time(row.read_ms.map(|latency| latency.p50))),
    ("READ P99", false, |row| time(row.read_ms.map(|latency| latency.p99))),
    ("WRITE P50", true, |row| time(row.write_ms.map(|latency| latency.p50))),
    ("WRITE P99", false, |row| time(row.write_ms.map(|latency| latency.p99))),
    ("STALE", false, |row| percent(row.stale.share)),
    ("95% CI", true, |row| interval(row.stale)),
    ("AVAILABLE", false, |row| percent(row.availability.all.share)),
];

/// The meaning of the columns of [`settings`].
pub(super) const SETTING_COLUMNS: [(&str, &str); 11] = [
    ("SETTING", "N replicas, of which a read waits for R and a write for W. * marks a best trade-off."),
    ("MEAN", "The mean latency of a request, for this workload's shares of reads and writes."),
    ("P50, P99", "The time within which half, or 99%, of the successful requests completed."),
    ("READS", "The number of successful reads."),
    (
        "STALE",
        "The share of them that missed a write acknowledged before they started; never if the quorums rule it out.",
    ),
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

/// The meaning of the columns of [`regions`] that [`settings`] lacks.
pub(super) const REGION_COLUMNS: [(&str, &str); 1] =
    [("CLIENTS", "The region that the requests came from. A client uses only the nodes of its own region.")];

/// The meaning of the columns of [`guarantees`].
pub(crate) const GUARANTEE_COLUMNS: [(&str, &str); 4] = [
    ("REPLICAS", "Copies of each key. N=3x2 is 3 in each of 2 regions; N=3+2 lists them."),
    ("FRESH FOR", "The regions whose acknowledged writes every read sees."),
    ("ONE LOST", "Which of reads and writes the others serve while a region is down."),
    ("CUT OFF", "Which of them a region serves while it is cut off from the others."),
];

/// Builds a table with one row per setting.
pub(crate) fn settings<'a>(measurements: impl IntoIterator<Item = &'a Measurement>, wide: bool) -> Table {
    let columns = || COLUMNS.iter().filter(|(_, wide_only, _)| wide || !wide_only);
    let rows = measurements.into_iter().map(|row| columns().map(|(.., cell)| cell(row)).collect());
    Table { header: columns().map(|(heading, ..)| *heading).collect(), rows: rows.enumerate().collect() }
}

/// Builds a table with one row per setting and client region, or `None` without regions.
pub(crate) fn regions<'a>(measurements: impl IntoIterator<Item = &'a Measurement>, wide: bool) -> Option<Table> {
    let columns = || REGION_CELLS.iter().filter(|(_, wide_only, _)| wide || !wide_only);
    let mut rows = Vec::new();
    for (index, measurement) in measurements.into_iter().enumerate() {
        for region in &measurement.by_region {
            let mut cells = vec![measurement.setting.to_string(), region.region.to_string()];
            cells.extend(columns().map(|(.., cell)| cell(&region.results)));
            rows.push((index, cells));
        }
    }
    let header = ["SETTING", "CLIENTS"].into_iter().chain(columns().map(|(heading, ..)| *heading)).collect();
    (!rows.is_empty()).then_some(Table { header, rows })
}

/// Builds a table of what follows from the levels of each strict setting, or `None` for one region.
pub(crate) fn guarantees(settings: impl IntoIterator<Item = QuorumSetting>) -> Option<Table> {
    let serves = |serves: Serves| match (serves.reads, serves.writes) {
        (true, true) => "both",
        (true, false) => "reads",
        (false, true) => "writes",
        (false, false) => "neither",
    };
    let row = |(index, setting): (usize, QuorumSetting)| {
        let guarantees = setting.guarantees()?;
        let fresh_for = match guarantees.overlap {
            Overlap::AllRegions => "all",
            Overlap::OwnRegion => "own",
            Overlap::None => "none",
        };
        let mut cells = vec![setting.to_string(), guarantees.replicas.to_string()];
        cells.extend(
            [fresh_for, serves(guarantees.other_region_lost), serves(guarantees.own_region_cut_off)].map(str::to_owned),
        );
        Some((index, cells))
    };
    let rows: Vec<_> = settings.into_iter().enumerate().filter_map(row).collect();
    let header = ["SETTING"].into_iter().chain(GUARANTEE_COLUMNS.map(|(heading, _)| heading)).collect();
    (!rows.is_empty()).then_some(Table { header, rows })
}

/// Builds a table of what a setting survives, with one row per loss that the cluster can suffer.
pub(crate) fn survival(Survival { data, reads, writes }: Survival, has_regions: bool) -> Table {
    let row = |(name, loss): (&str, Loss)| {
        let kept = if data >= loss { "are kept" } else { "may be lost" };
        let succeed = |survived: Loss| if survived >= loss { "succeed" } else { "may fail" };
        (0, [name, kept, succeed(reads), succeed(writes)].map(str::to_owned).to_vec())
    };

    let mut rows = vec![row(("a disk or node", Loss::Node))];
    if has_regions {
        rows.push(row(("a region", Loss::Region)));
    }
    Table { header: vec!["AFTER LOSING", "ACKNOWLEDGED WRITES", "READS", "NEW WRITES"], rows }
}

/// Builds a table with one row per fault, setting and client region, or `None` without faults.
pub(crate) fn faults(results: &Results) -> Option<Table> {
    let mut rows = Vec::new();
    for position in 0..results.spec.faults.len() {
        for (index, measurement) in results.settings.iter().enumerate() {
            let fault = &measurement.faults[position];
            let mut add_row = |region: Option<String>, availability: Availability, stale: Proportion| {
                let mut cells = vec![measurement.setting.to_string(), fault.name.clone()];
                cells.extend(region);
                cells.extend([availability.reads, availability.writes, stale].map(|part| percent(part.share)));
                cells.push(time(fault.converge_ms));
                rows.push((index, cells));
            };
            if fault.by_region.is_empty() {
                add_row(None, fault.availability, fault.stale);
            }
            for region in &fault.by_region {
                add_row(Some(region.region.to_string()), region.results.availability, region.results.stale);
            }
        }
    }
    let mut header = vec!["SETTING", "DURING"];
    header.extend(results.spec.regions.as_ref().map(|_| "CLIENTS"));
    header.extend(["READS OK", "WRITES OK", "STALE", "CONVERGED"]);
    (!rows.is_empty()).then_some(Table { header, rows })
}
