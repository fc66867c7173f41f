//! Reads CSV and TSV rows as JSON objects of strings, numbers and nulls, in column order.

use std::collections::BTreeSet;
use std::sync::Once;

use csv::ByteRecord;
use serde::ser::{SerializeMap, Serializer};
use serde_json::value::RawValue;

use super::args::FileArgs;
use super::error::{FileError, RowError};
use super::header;
use super::input::{Input, with_line_feeds};
use super::key::{KeySpec, find_columns};
use super::row::{ParsedRow, Row, RowReader};
use crate::cli::support::output::note;
use crate::protocol::types::parse::excerpt;

const TOTAL_LABELS: [&str; 4] = ["total", "totals", "subtotal", "grand total"];

pub(super) struct TableReader {
    csv: csv::Reader<Input>,
    record: ByteRecord,
    /// The names in the header, some of which may be empty.
    columns: Vec<String>,
    /// The JSON field of each column.
    fields: Vec<String>,
    key: KeySpec,
    key_columns: Vec<usize>,
    number_columns: Vec<usize>,
    null_markers: Vec<String>,
    quoted_marker_note: Once,
    quoting: bool,
    trim: bool,
}

/// The cells of one record.
struct Cells<'a> {
    texts: Vec<&'a str>,
    /// Whether each was in quotation marks. Empty if none was.
    quoted: Vec<bool>,
}

impl TableReader {
    /// Reads up to and including the header.
    pub(super) fn new(mut input: Input, sample: &str, key: KeySpec, args: &FileArgs) -> Result<Self, FileError> {
        let found = header::find(sample, input.line(), &key, args)?;
        input.skip_lines(found.lines_above as u64)?;
        let csv = header::csv_builder(args, found.delimiter).from_reader(input);
        let mut table = Self {
            csv,
            record: ByteRecord::new(),
            columns: Vec::new(),
            fields: Vec::new(),
            key,
            key_columns: Vec::new(),
            number_columns: Vec::new(),
            null_markers: args.null.clone(),
            quoted_marker_note: Once::new(),
            quoting: !args.no_quotes,
            trim: args.trim,
        };
        let line = table.next_record()?.ok_or(FileError::Empty)?;
        if sample.lines().take(found.lines_above).any(|above| !above.trim().is_empty()) {
            note(&format!("note: the header is on line {line}; ignoring the text above it"));
        }
        let cells = table.cells(line).map_err(|source| FileError::Syntax { line, source })?.texts;
        let is_padded = cells.len() > 1 && cells[1..].iter().all(|name| name.starts_with(' '));
        table.columns = column_names(&cells, line)?;
        if is_padded {
            note("note: the header has spaces after its delimiters; removing spaces around all cells");
            table.trim = true;
        }
        let missing = FileError::Expected { line, expected: "a header with the key column" };
        let names: Vec<&str> = table.columns.iter().map(String::as_str).collect();
        table.key_columns = table.key.columns(&names).ok_or(missing)?;
        let unknown = |name| FileError::NoNumberColumn { name: excerpt(name), header: excerpt(&names.join(",")) };
        table.number_columns = find_columns(&args.number, &names).map_err(unknown)?;
        table.fields = field_names(&table.columns);
        Ok(table)
    }

    /// Reads the next record that is not blank, and returns its line number.
    fn next_record(&mut self) -> Result<Option<u64>, FileError> {
        loop {
            self.csv.get_mut().skip_any(b"\r\n")?;
            let line = self.csv.get_mut().start_row();
            if !self.csv.read_byte_record(&mut self.record).map_err(|error| self.csv.get_ref().error(error))? {
                return Ok(None);
            }
            if !self.record.as_slice().trim_ascii().is_empty() {
                return Ok(Some(line));
            }
        }
    }

    fn cells(&self, line: u64) -> Result<Cells<'_>, RowError> {
        let text = self.csv.get_ref().row()?;
        let cells: Result<Vec<&str>, _> = self.record.iter().map(std::str::from_utf8).collect();
        let cells = cells.map_err(|_| RowError::NotUtf8)?;

        let misquoted = || RowError::Quotes(line + with_line_feeds(text.trim_end()).matches('\n').count() as u64);
        let has_quotes = self.quoting && text.contains('"');
        let quoted = if has_quotes { find_quoted(text, &cells).ok_or_else(misquoted)? } else { Vec::new() };
        Ok(Cells { texts: if self.trim { cells.into_iter().map(str::trim).collect() } else { cells }, quoted })
    }

    /// Returns whether a cell has a marker for null. R writes a missing value as `NA`, and the text as `"NA"`.
    fn is_null(&self, cells: &Cells<'_>, at: usize) -> bool {
        let is_marker = |text: &str| self.null_markers.iter().any(|marker| marker == text);
        if self.number_columns.contains(&at) {
            return is_marker(cells.texts[at].trim());
        }

        let text = cells.texts[at];
        if !is_marker(text) {
            return false;
        }

        let is_quoted = cells.quoted.get(at) == Some(&true);
        if is_quoted {
            // Some programs quote every cell, so the user may have expected null.
            self.quoted_marker_note.call_once(|| note(&format!("note: {text:?} in quotation marks is stored as text")));
        }
        !is_quoted
    }

    fn parse(&self, line: u64) -> Result<Row, RowError> {
        let record = self.cells(line)?;
        let cells = &record.texts;
        let expected = self.columns.len();
        if cells.len() < expected || cells[expected..].iter().any(|extra| !extra.trim().is_empty()) {
            return Err(RowError::Width { expected, got: cells.len() });
        }
        if self.columns.iter().zip(cells).all(|(name, cell)| name == cell.trim_start_matches('\u{feff}').trim()) {
            return Err(RowError::RepeatedHeader);
        }
        if let Some(at) = self.key_columns.iter().find(|at| self.is_null(&record, **at)) {
            return Err(RowError::NullKey(excerpt(cells[*at])));
        }
        let parts: Vec<String> = self.key_columns.iter().map(|at| cells[*at].to_owned()).collect();
        if let Some(padded) = parts.iter().find(|part| *part != part.trim()) {
            return Err(RowError::PaddedKey(excerpt(padded)));
        }
        let key = self.key.join(&parts)?;
        if TOTAL_LABELS.iter().any(|label| key.eq_ignore_ascii_case(label)) {
            note(&format!("note: line {line} looks like a spreadsheet's total, but is read as the key {key:?}"));
        }
        let mut object = Vec::new();
        let stored = (0..expected).filter(|at| !(self.columns[*at].is_empty() && cells[*at].is_empty()));
        let mut serializer = serde_json::Serializer::new(&mut object);
        let mut map = serializer.serialize_map(None)?;
        for at in stored {
            let field = &self.fields[at];
            if self.is_null(&record, at) {
                map.serialize_entry(field, RawValue::NULL)?;
            } else if self.number_columns.contains(&at) {
                map.serialize_entry(field, number(field, cells[at].trim())?)?;
            } else {
                map.serialize_entry(field, cells[at])?;
            }
        }
        map.end()?;
        Row::from_json(&key, object)
    }
}

impl RowReader for TableReader {
    fn next_row(&mut self) -> Result<Option<ParsedRow>, FileError> {
        Ok(self.next_record()?.map(|line| (line, self.parse(line))))
    }
}

/// Returns a cell as a JSON number with the same digits, or as null if it is empty.
fn number<'a>(column: &str, cell: &'a str) -> Result<&'a RawValue, RowError> {
    if cell.is_empty() {
        return Ok(RawValue::NULL);
    }
    if !cell.contains(|character: char| character.is_ascii_digit()) {
        return Err(RowError::MayBeNull { column: excerpt(column), cell: excerpt(cell) });
    }

    match serde_json::from_str(cell) {
        Ok(number) if cell.parse().is_ok_and(f64::is_finite) => Ok(number),
        _ => Err(RowError::NotNumber { column: excerpt(column), cell: excerpt(cell) }),
    }
}

/// Trims the names and drops unnamed columns at the end, which spreadsheets often add.
fn column_names(cells: &[&str], line: u64) -> Result<Vec<String>, FileError> {
    let width = cells.iter().rposition(|name| !name.trim().is_empty()).map_or(0, |last| last + 1);
    let names: Vec<String> = cells[..width].iter().map(|name| name.trim().to_owned()).collect();
    let mut seen = BTreeSet::new();
    match names.iter().find(|name| !name.is_empty() && !seen.insert(name.as_str())) {
        Some(name) => Err(FileError::DuplicateColumn { line, name: excerpt(name) }),
        None => Ok(names),
    }
}

/// Returns distinct field names. A single unnamed column keeps its empty name, and several are named by position.
fn field_names(columns: &[String]) -> Vec<String> {
    let taken: BTreeSet<&String> = columns.iter().collect();
    let are_distinct = taken.len() == columns.len();
    let field = |(at, name): (usize, &String)| {
        if are_distinct || !name.is_empty() {
            return name.clone();
        }
        let mut field = format!("column_{}", at + 1);
        while taken.contains(&field) {
            field.push('_');
        }
        field
    };
    columns.iter().enumerate().map(field).collect()
}

/// Returns whether each cell is quoted, or `None` unless all appear in `text` either plainly or quoted as in RFC 4180. The
/// `csv` crate accepts any input, so it would silently drop misplaced quotes and merge the rows after an unclosed one.
fn find_quoted(text: &str, cells: &[&str]) -> Option<Vec<bool>> {
    let mut quoted = Vec::with_capacity(cells.len());
    let mut rest = text;
    for cell in cells {
        quoted.push(rest.starts_with('"'));
        let after = match rest.strip_prefix('"') {
            Some(inner) => inner.strip_prefix(&cell.replace('"', "\"\""))?.strip_prefix('"')?,
            None if cell.trim_start().starts_with('"') => return None,
            None => rest.strip_prefix(cell)?,
        };
        rest = after.get(1..).unwrap_or_default();
    }
    Some(quoted)
}
