//! Formats results as Markdown, prints them and replaces the marked sections of the performance page.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::Result;
use crate::options::Options;

const PAGE: &str = "docs/performance.md";
const END_MARKER: &str = "<!-- end of results -->";

pub(crate) struct Report {
    page: Option<PathBuf>,
    /// A description of the build and the machine.
    setup: String,
    failures: Vec<String>,
}

impl Report {
    pub(crate) fn new(options: &Options, unfiltered: bool) -> Result<Self> {
        let is_standard = unfiltered
            && !options.quick
            && options.keys.is_none()
            && options.settings.is_empty()
            && (options.build.is_some() || !is_incremental())
            && !options.uses_prebuilt_rocksdb();
        let page = options.page.clone().or(is_standard.then(|| PAGE.into()));
        if let Some(page) = &page
            && !fs::read_to_string(page).is_ok_and(|text| text.contains(END_MARKER))
        {
            return Err(format!(
                "cannot write the results: {} must be a page with the markers of {PAGE}",
                page.display()
            )
            .into());
        }
        Ok(Self { page, setup: describe_setup(options)?, failures: Vec::new() })
    }

    /// Records a failed step, so that the run can continue without it.
    pub(crate) fn check<T>(&mut self, step: &str, result: Result<T>) -> Option<T> {
        if let Err(error) = &result {
            eprintln!("{step}: FAILED: {error}");
            self.failures.push(step.to_owned());
        }
        result.ok()
    }

    /// Prints results, with the build and the machine. Returns the results alone, because the page states those once.
    pub(crate) fn print(&self, blocks: &[String]) -> String {
        let blocks: Vec<&str> = blocks.iter().map(String::as_str).filter(|block| !block.is_empty()).collect();
        let body = blocks.join("\n\n");
        println!("\n{body}\n\n{}\n", self.setup);
        body
    }

    /// Prints a section and, if the run has a page, writes it there below its chart.
    pub(crate) fn section(&self, name: &str, blocks: &[String], svg: Option<String>) -> Result<()> {
        let mut body = self.print(blocks);
        let Some(page) = &self.page else { return Ok(()) };
        if let Some(svg) = svg {
            let file = format!("performance-{name}.svg");
            fs::write(page.with_file_name(&file), svg)?;
            body = format!("![Charts of the figures below]({file})\n\n{body}");
        }
        let (text, marker) = (fs::read_to_string(page)?, format!("<!-- results: {name} -->"));
        let missing = || format!("{} needs the lines {marker} and {END_MARKER}", page.display());
        let (before, rest) = text.split_once(&marker).ok_or_else(missing)?;
        let (_, after) = rest.split_once(END_MARKER).ok_or_else(missing)?;
        fs::write(page, format!("{before}{marker}\n\n{body}\n\n{END_MARKER}{after}"))?;
        eprintln!("updated {}", page.display());
        Ok(())
    }

    pub(crate) fn finish(self) -> Result<()> {
        if self.failures.is_empty() { Ok(()) } else { Err(format!("failed: {}", self.failures.join("; ")).into()) }
    }
}

fn is_incremental() -> bool {
    std::env::var_os("CARGO_INCREMENTAL").is_some_and(|value| value == "1")
}

fn describe_setup(options: &Options) -> Result<String> {
    let mut build = vec![options.build.clone().unwrap_or_else(|| "release profile, without LTO".into())];
    build.extend((options.build.is_none() && is_incremental()).then(|| "incremental".into()));
    let rocksdb =
        if std::env::var_os("ROCKSDB_STATIC").is_some() { "RocksDB in large units" } else { "prebuilt RocksDB" };
    build.extend(options.uses_prebuilt_rocksdb().then(|| rocksdb.into()));
    build.extend(options.settings.iter().cloned());
    build.extend(options.quick.then(|| "quick run on little data".into()));
    let cpuinfo = fs::read_to_string("/proc/cpuinfo")?;
    let model = cpuinfo.lines().find_map(|line| Some(line.strip_prefix("model name")?.split_once(": ")?.1));
    Ok(format!(
        "Measured with Quorate ({}) on {} cores ({}).",
        build.join(", "),
        std::thread::available_parallelism()?,
        model.unwrap_or(std::env::consts::ARCH)
    ))
}

/// Returns the version number that a program prints for `--version`.
pub(crate) fn version(program: &Path) -> Result<String> {
    let name = program.display();
    let output =
        Command::new(program).arg("--version").output().map_err(|error| format!("cannot run {name}: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let number = text.split([' ', '=', '\n']).find(|word| word.starts_with(|first: char| first.is_ascii_digit()));
    Ok(number.ok_or_else(|| format!("{name} --version printed no version"))?.to_owned())
}

/// Builds a table from lines whose cells are separated by `|`. Without rows, the result is empty.
pub(crate) fn table(header: &str, rows: impl IntoIterator<Item = String>) -> String {
    let rows: Vec<String> = rows.into_iter().map(|row| format!("| {row} |")).collect();
    if rows.is_empty() {
        return String::new();
    }
    format!("| {header} |\n|{}\n{}", "---|".repeat(header.split('|').count()), rows.join("\n"))
}

/// Formats a ratio with two decimals below 1, and otherwise as a number.
pub(crate) fn ratio(value: f64) -> String {
    if value < 1.0 { format!("{value:.2}") } else { number(value) }
}

/// Formats a number with one decimal below 100, and with thousands separators above.
pub(crate) fn number(value: f64) -> String {
    if value < 100.0 {
        return format!("{value:.1}");
    }
    let mut text = format!("{value:.0}");
    for at in (1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(at, ',');
    }
    text
}

/// Formats the figures of several rounds.
pub(crate) fn median_and_range(rounds: impl IntoIterator<Item = f64>) -> String {
    median_and_range_with(rounds, ratio)
}

/// Like [`median_and_range`], with a function that formats each figure.
pub(crate) fn median_and_range_with(rounds: impl IntoIterator<Item = f64>, format: fn(f64) -> String) -> String {
    let mut sorted = Vec::from_iter(rounds);
    sorted.sort_by(f64::total_cmp);
    let [least, .., most] = sorted[..] else { return sorted.into_iter().map(format).collect() };
    format!("{} ({} to {})", format(sorted[sorted.len() / 2]), format(least), format(most))
}
