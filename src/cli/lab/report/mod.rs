//! Writes the results of an experiment as CSV, JSON and HTML.

mod chart;
mod figures;
pub(crate) mod format;
mod page;
mod spreadsheet;
pub(crate) mod tables;

use std::path::Path;
use std::{fs, io};

pub(crate) use page::Verdict;

use super::results::Results;

pub(crate) const RESULTS_FILE: &str = "results.json";
pub(crate) const PAGE_FILE: &str = "report.html";
/// Each file is written under this name and then renamed, so that a reader never sees part of one.
const TEMPORARY_FILE: &str = ".quorate-lab.tmp";

/// Creates the output directory and checks that it is writable.
pub(crate) fn prepare(directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    fs::write(directory.join(TEMPORARY_FILE), "")?;
    fs::remove_file(directory.join(TEMPORARY_FILE))
}

/// Writes all output files, replacing those of an earlier run.
pub(crate) fn write(results: &Results, directory: &Path) -> io::Result<()> {
    replace(directory, RESULTS_FILE, serde_json::to_vec_pretty(results)?)?;
    replace(directory, "results.csv", spreadsheet::render(results)?)?;
    replace(directory, "run-spec.toml", toml::to_string(&results.spec).map_err(io::Error::other)?)?;
    write_page(results, None, directory)
}

/// Writes the page and its first chart.
pub(crate) fn write_page(results: &Results, verdict: Option<Verdict>, directory: &Path) -> io::Result<()> {
    let spec = toml::to_string(&results.spec).map_err(io::Error::other)?;
    replace(directory, "tradeoff.svg", figures::tradeoff(results).render().map_err(io::Error::other)?)?;
    replace(directory, PAGE_FILE, page::render(results, &spec, verdict).map_err(io::Error::other)?)
}

fn replace(directory: &Path, name: &str, contents: impl AsRef<[u8]>) -> io::Result<()> {
    fs::write(directory.join(TEMPORARY_FILE), contents)?;
    fs::rename(directory.join(TEMPORARY_FILE), directory.join(name))
}
