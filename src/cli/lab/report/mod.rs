//! Writes the results of an experiment as CSV, JSON and HTML.

mod chart;
mod figures;
pub(crate) mod format;
mod page;
mod spreadsheet;
pub(crate) mod tables;

use std::path::Path;
use std::{fs, io};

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
    let replace = |name: &str, contents: &[u8]| {
        fs::write(directory.join(TEMPORARY_FILE), contents)?;
        fs::rename(directory.join(TEMPORARY_FILE), directory.join(name))
    };
    replace(RESULTS_FILE, &serde_json::to_vec_pretty(results)?)?;
    replace("results.csv", &spreadsheet::render(results)?)?;
    let spec = toml::to_string(&results.spec).map_err(io::Error::other)?;
    replace("run-spec.toml", spec.as_bytes())?;
    replace("tradeoff.svg", figures::tradeoff(results).render().map_err(io::Error::other)?.as_bytes())?;
    replace(PAGE_FILE, page::render(results, &spec).map_err(io::Error::other)?.as_bytes())
}
