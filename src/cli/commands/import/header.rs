//! Finds the header and delimiter of a CSV file. The header is the first line that has the key column.

use std::cmp::Reverse;

use csv::ReaderBuilder;

use super::args::FileArgs;
use super::error::FileError;
use crate::types::parse::excerpt;

const DELIMITERS: [u8; 4] = [b',', b'\t', b';', b'|'];
/// Number of lines searched for the header.
const SEARCHED_LINES: usize = 50;
/// Maximum number of column names in an error.
const LISTED_COLUMNS: usize = 20;

/// One line, split at one delimiter.
pub(super) struct Candidate {
    pub(super) lines_above: usize,
    pub(super) delimiter: u8,
    /// The cells that are not empty.
    names: Vec<String>,
}

pub(super) fn csv_builder(args: &FileArgs, delimiter: u8) -> ReaderBuilder {
    let mut builder = ReaderBuilder::new();
    builder.has_headers(false).flexible(true).delimiter(delimiter).quoting(!args.no_quotes);
    builder
}

/// Returns the position of the key column, ignoring case if there is no exact match.
pub(super) fn key_column(names: &[String], key: &str) -> Option<usize> {
    let exact = names.iter().position(|name| name == key);
    exact.or_else(|| names.iter().position(|name| name.to_lowercase() == key.trim().to_lowercase()))
}

pub(super) fn find(sample: &str, key: &str, args: &FileArgs) -> Result<Candidate, FileError> {
    let delimiters = if args.delimiter.is_some() { args.delimiter.as_slice() } else { &DELIMITERS };
    let has_key = |line: &Candidate| key_column(&line.names, key).is_some();
    // A line with only the key's name is a title, unless there is no wider header.
    let first_with_key = |delimiter: &u8| {
        candidates(sample, *delimiter, args)
            .filter(has_key)
            .min_by_key(|line| (line.names.len() == 1, line.lines_above))
    };
    let mut found: Vec<Candidate> = delimiters.iter().filter_map(first_with_key).collect();
    found.sort_by_key(|line| (line.names.len() == 1, line.lines_above));
    // Where two delimiters fit, the header is the line that is as wide as the rows below it.
    if found.get(1).is_some_and(|second| second.names.len() > 1) {
        let ambiguous = FileError::AmbiguousDelimiter(found[0].delimiter.into(), found[1].delimiter.into());
        found.retain(|header| fits_most_rows(header, sample, args));
        if found.len() != 1 {
            return Err(ambiguous);
        }
    }
    found.into_iter().next().ok_or_else(|| {
        let lines = delimiters.iter().flat_map(|delimiter| candidates(sample, *delimiter, args));
        let widest = lines.min_by_key(|line| Reverse(line.names.len())).map(|line| line.names).unwrap_or_default();
        let columns = widest.iter().take(LISTED_COLUMNS).map(|name| excerpt(name)).collect();
        FileError::NoHeader { key: key.to_owned(), columns }
    })
}

fn fits_most_rows(header: &Candidate, sample: &str, args: &FileArgs) -> bool {
    let below = candidates(sample, header.delimiter, args).filter(|line| line.lines_above > header.lines_above);
    let (fitting, others): (Vec<_>, Vec<_>) = below.partition(|line| line.names.len() == header.names.len());
    fitting.len() > others.len()
}

/// Parses one record from the start of each line, so that a stray quote in a title cannot hide the header.
fn candidates(sample: &str, delimiter: u8, args: &FileArgs) -> impl Iterator<Item = Candidate> {
    let starts = [0].into_iter().chain(sample.match_indices('\n').map(|(at, _)| at + 1));
    starts.take(SEARCHED_LINES).enumerate().filter_map(move |(lines_above, start)| {
        let rest = Some(&sample[start..]).filter(|rest| !rest.starts_with('\n'))?;
        let record = csv_builder(args, delimiter).from_reader(rest.as_bytes()).into_records().next()?.ok()?;
        let names = record.iter().map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned).collect();
        Some(Candidate { lines_above, delimiter, names })
    })
}
