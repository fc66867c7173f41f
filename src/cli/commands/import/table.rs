//! Reads CSV and TSV rows as JSON objects of strings, numbers and nulls, in column order.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Once;

use csv::ByteRecord;
use serde::ser::{SerializeMap, Serializer};
use serde_json::value::RawValue;

use super::args::FileArgs;
use super::dialect::{Cell, Dialect};
use super::error::{FileError, NO_BREAK_SPACES, RowError};
use super::expiry::ExpiryColumn;
use super::header;
use super::input::Input;
use super::key::{KeySpec, find_columns};
use super::row::{Expiry, ParsedRow, Row, RowReader};
use crate::cli::support::json_text;
use crate::cli::support::output::note;
use crate::kv::Lifetime;
use crate::protocol::types::parse::excerpt;

const TOTAL_LABELS: [&str; 4] = ["total", "totals", "subtotal", "grand total"];

pub(super) struct TableReader {
    csv: csv::Reader<Input>,
    dialect: Dialect,
    delimiter: u8,
    record: ByteRecord,
    /// The line of `record`, if that is the first row of a file without a header and has not been returned yet.
    first_row: Option<u64>,
    /// The names in the header, some of which may be empty.
    columns: Vec<String>,
    /// The JSON field of each column.
    fields: Vec<String>,
    key: KeySpec,
    key_columns: Vec<usize>,
    number_columns: Vec<usize>,
    expiry: Option<(usize, ExpiryColumn)>,
    null_markers: Vec<String>,
    quoted_marker_note: Once,
    trim: bool,
}

impl TableReader {
    /// Reads up to and including the header.
    pub(super) fn new(mut input: Input, sample: &str, key: KeySpec, args: &FileArgs) -> Result<Self, FileError> {
        let has_header = args.columns.is_empty();
        let found = if has_header {
            header::find(sample, input.line(), &key, args)?
        } else {
            header::find_first_row(sample, &key, args)?
        };
        input.skip_lines(found.lines_above as u64)?;

        let dialect = Dialect::of(args);
        let mut table = Self {
            csv: dialect.builder(found.delimiter).from_reader(input),
            dialect,
            delimiter: found.delimiter,
            record: ByteRecord::new(),
            first_row: None,
            columns: Vec::new(),
            fields: Vec::new(),
            key,
            key_columns: Vec::new(),
            number_columns: Vec::new(),
            expiry: None,
            null_markers: args.null.clone(),
            quoted_marker_note: Once::new(),
            trim: args.trim,
        };
        let line = table.next_record()?.ok_or(FileError::Empty)?;
        if has_header {
            if sample.lines().take(found.lines_above).any(|above| !above.trim().is_empty()) {
                note(&format!("note: the header is on line {line}; ignoring the text above it"));
            }
            let cells = table.cells(line).map_err(|source| FileError::Syntax { line, source })?;
            table.columns = column_names(&Vec::from_iter(cells.iter().map(|cell| &*cell.text)), line)?;
        } else {
            table.use_named_columns(args, line, sample.lines().nth(found.lines_above + 1))?;
        }

        if !table.trim && table.record.len() > 1 && table.record.iter().skip(1).all(|cell| cell.starts_with(b" ")) {
            let first = if has_header { "header" } else { "first row" };
            note(&format!("note: the {first} has spaces after its delimiters; removing spaces around all cells"));
            table.trim = true;
        }
        table.select_columns(args)?;
        Ok(table)
    }

    /// Takes the header from `--columns`, so that the current record is a row.
    fn use_named_columns(&mut self, args: &FileArgs, line: u64, next_line: Option<&str>) -> Result<(), FileError> {
        self.columns = column_names(&Vec::from_iter(args.columns.iter().map(String::as_str)), line)?;
        let pairs = self.columns.iter().zip(&self.record);
        let repeated = pairs.filter(|(name, cell)| name.as_bytes().eq_ignore_ascii_case(cell.trim_ascii()));
        let repeated: Vec<&String> = repeated.map(|(name, _)| name).collect();
        let is_key = |name: &&String| args.key.iter().flat_map(|key| key.split(',')).any(|part| part == *name);
        if 2 * repeated.len() > self.columns.len() || repeated.iter().any(is_key) {
            return Err(FileError::DataIsHeader(line));
        }

        // A spreadsheet pads a title with empty cells, so it has the width of a row.
        let filled = self.record.iter().filter(|cell| !cell.is_empty()).count();
        let is_blank = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte == self.delimiter);
        if filled == 1 && next_line.is_some_and(is_blank) {
            return Err(FileError::DataIsTitle(line));
        }
        self.first_row = Some(line);
        Ok(())
    }

    /// Finds the columns that the flags name.
    fn select_columns(&mut self, args: &FileArgs) -> Result<(), FileError> {
        let names: Vec<&str> = self.columns.iter().map(String::as_str).collect();
        let find = |flag: &'static str, wanted: &[String]| {
            let unknown = |name| FileError::NoColumn { flag, name: excerpt(name), columns: excerpt(&names.join(",")) };
            find_columns(wanted, &names).map_err(unknown)
        };

        self.key_columns = find("--key", &args.key)?;
        self.number_columns = find("--number", &args.number)?;
        if let Some(column) = ExpiryColumn::of(args) {
            let found = find(column.flag(), std::slice::from_ref(&column.name))?;
            self.expiry = found.first().map(|at| (*at, column));
        }
        self.fields = field_names(&self.columns);
        Ok(())
    }

    /// Reads the next record that is not blank, and returns its line number.
    fn next_record(&mut self) -> Result<Option<u64>, FileError> {
        if let Some(line) = self.first_row.take() {
            return Ok(Some(line));
        }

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

    fn cells(&self, line: u64) -> Result<Vec<Cell<'_>>, RowError> {
        let text = self.csv.get_ref().row()?;
        let parsed: Result<Vec<&str>, _> = self.record.iter().map(std::str::from_utf8).collect();
        let mut cells = self.dialect.cells(text, &parsed.map_err(|_| RowError::NotUtf8)?, line, &self.null_markers)?;
        if self.trim {
            cells.iter_mut().for_each(|cell| cell.text = Cow::Owned(cell.text.trim().to_owned()));
        }
        Ok(cells)
    }

    /// Returns whether a cell has a marker for null. R writes a missing value as `NA`, and the text as `"NA"`.
    fn is_null(&self, cells: &[Cell<'_>], at: usize) -> bool {
        let Cell { text, is_literal } = &cells[at];
        let is_marker = |text: &str| self.null_markers.iter().any(|marker| marker == text);
        if self.number_columns.contains(&at) {
            return is_marker(text.trim());
        }
        if !is_marker(text) {
            return false;
        }

        if *is_literal {
            // Some programs quote every cell, so the user may have expected null.
            self.quoted_marker_note.call_once(|| note(&format!("note: {text:?} in quotation marks is stored as text")));
        }
        !is_literal
    }

    fn check_width(&self, cells: &[Cell<'_>]) -> Result<(), RowError> {
        let expected = self.columns.len();
        let got = cells.len();
        if got < expected {
            return Err(RowError::Width { expected, got });
        }
        if cells[expected..].iter().all(|extra| extra.text.trim().is_empty()) {
            return Ok(());
        }

        if let Some(error) = self.dialect.explain_extra_cells(self.csv.get_ref().row()?, cells) {
            return Err(error);
        }
        let is_number = |cell: &Cell<'_>| !cell.is_literal && cell.text.parse().is_ok_and(f64::is_finite);
        match cells.windows(2).rfind(|pair| self.delimiter == b',' && pair.iter().all(is_number)) {
            Some([whole, part]) => {
                Err(RowError::SplitNumber { expected, got, number: excerpt(&format!("{},{}", whole.text, part.text)) })
            }
            _ => Err(RowError::Width { expected, got }),
        }
    }

    fn key_of(&self, cells: &[Cell<'_>]) -> Result<String, RowError> {
        if let Some(at) = self.key_columns.iter().find(|at| self.is_null(cells, **at)) {
            return Err(RowError::NullKey(excerpt(&cells[*at].text)));
        }

        let parts: Vec<String> = self.key_columns.iter().map(|at| cells[*at].text.to_string()).collect();
        match parts.iter().find(|part| *part != part.trim()) {
            Some(part) if part != part.trim_matches(NO_BREAK_SPACES) => Err(RowError::NoBreakSpaceInKey(excerpt(part))),
            Some(part) => Err(RowError::PaddedKey(excerpt(part))),
            None => self.key.join(&parts),
        }
    }

    fn parse(&self, line: u64) -> Result<Row, RowError> {
        let cells = &self.cells(line)?;
        self.check_width(cells)?;
        if self.columns.iter().zip(cells).all(|(name, cell)| name == cell.text.trim_start_matches('\u{feff}').trim()) {
            return Err(RowError::RepeatedHeader);
        }

        let key = self.key_of(cells)?;
        if TOTAL_LABELS.iter().any(|label| key.eq_ignore_ascii_case(label)) {
            note(&format!("note: line {line} looks like a spreadsheet's total, but is read as the key {key:?}"));
        }
        let expiry = match &self.expiry {
            Some((at, column)) if !self.is_null(cells, *at) => column.parse(&cells[*at].text)?,
            _ => Expiry::After(Lifetime::UNSPECIFIED),
        };

        let mut object = Vec::new();
        let stored = (0..self.columns.len()).filter(|at| !(self.columns[*at].is_empty() && cells[*at].text.is_empty()));
        let mut serializer = serde_json::Serializer::new(&mut object);
        let mut map = serializer.serialize_map(None)?;
        for at in stored {
            let field = &self.fields[at];
            if self.is_null(cells, at) {
                map.serialize_entry(field, RawValue::NULL)?;
            } else if self.number_columns.contains(&at) {
                map.serialize_entry(field, number(field, cells[at].text.trim())?)?;
            } else {
                map.serialize_entry(field, &cells[at].text)?;
            }
        }
        map.end()?;
        Row::from_json(&key, object, expiry)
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

    let number = json_text::number(cell).filter(|_| cell.parse().is_ok_and(f64::is_finite));
    number.ok_or_else(|| RowError::not_number(&format!("{:?}", excerpt(column)), cell))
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
