//! Reads rows from JSON Lines or from JSON documents. Field order and numbers stay as written.

use super::document::{Event, TOP_LEVEL, WHITESPACE, Walker};
use super::error::{FileError, RowError};
use super::input::Input;
use super::key::KeySpec;
use super::row::{ParsedRow, Row, RowReader};
use crate::cli::export_format::INCOMPLETE_MARKER;
use crate::protocol::types::json;
use crate::protocol::types::parse::excerpt;

/// One row per line, so a syntax error affects only that row.
pub(super) struct LinesReader {
    pub(super) input: Input,
    /// `None` for an export.
    pub(super) key: Option<KeySpec>,
}

impl RowReader for LinesReader {
    fn next_row(&mut self) -> Result<Option<ParsedRow>, FileError> {
        self.input.skip_any(WHITESPACE)?;
        Ok(self.input.next_line()?.map(|line| (line, parse_row(&self.input, self.key.as_ref()))))
    }
}

/// The elements of a top-level array, or a sequence of objects. Rows may span lines, so a syntax error ends the file.
pub(super) struct DocumentReader {
    walker: Walker,
    key: Option<KeySpec>,
}

impl DocumentReader {
    pub(super) fn new(input: Input, key: Option<KeySpec>) -> Self {
        Self { walker: Walker::new(input, false), key }
    }
}

impl RowReader for DocumentReader {
    fn next_row(&mut self) -> Result<Option<ParsedRow>, FileError> {
        while let Some(event) = self.walker.next()? {
            if let Event::Value(line) = event {
                return Ok(Some((line, parse_row(&self.walker.input, self.key.as_ref()))));
            }
        }
        Ok(None)
    }
}

/// The elements of one array in each document, as in `{"data":[...]}`.
pub(super) struct NestedReader {
    walker: Walker,
    key: Option<KeySpec>,
    path: String,
    /// Whether `path` was detected in the start of the file. Any other place that could hold rows is then an error.
    is_detected: bool,
    document_has_rows: bool,
    is_first_document: bool,
}

impl NestedReader {
    pub(super) fn new(input: Input, key: Option<KeySpec>, path: String, is_detected: bool) -> Self {
        Self {
            walker: Walker::new(input, true),
            key,
            path,
            is_detected,
            document_has_rows: false,
            is_first_document: true,
        }
    }
}

impl RowReader for NestedReader {
    fn next_row(&mut self) -> Result<Option<ParsedRow>, FileError> {
        while let Some(event) = self.walker.next()? {
            let path = self.walker.path();
            let input = &self.walker.input;
            let no_rows = || FileError::NoRows { line: input.line(), path: excerpt(&self.path) };
            let ambiguous = |other| FileError::AmbiguousRows(vec![excerpt(&self.path), excerpt(other)]);
            let is_key = || self.key.as_ref().is_some_and(|key| key.uses(&path));
            match event {
                _ if self.is_detected && !self.is_first_document => return Err(ambiguous(TOP_LEVEL)),
                Event::Array => self.document_has_rows |= path == self.path,
                Event::Value(line) if path == self.path => {
                    return Ok(Some((line, parse_row(input, self.key.as_ref()))));
                }
                Event::Value(_) if path.is_empty() => return Err(no_rows()),
                Event::Value(_) if self.is_detected && parse_row(input, self.key.as_ref()).is_ok() => {
                    return Err(ambiguous(&path));
                }
                Event::Scalar if self.is_detected && is_key() => return Err(ambiguous(TOP_LEVEL)),
                Event::Value(_) | Event::Scalar => {}
                Event::DocumentEnd if self.document_has_rows => {
                    self.document_has_rows = false;
                    self.is_first_document = false;
                }
                Event::DocumentEnd => return Err(no_rows()),
            }
        }
        Ok(None)
    }
}

fn parse_row(input: &Input, key: Option<&KeySpec>) -> Result<Row, RowError> {
    let text = input.row()?.trim_start_matches('\u{feff}').trim_end();
    match key {
        _ if !text.starts_with('{') => Err(RowError::NotObject),
        Some(key) => Row::from_json(&key.of_object(text)?, compact(text)),
        None if text == INCOMPLETE_MARKER => Err(RowError::IncompleteExport),
        None => Ok(Row::from_export(json::from_slice(text.as_bytes())?)?),
    }
}

/// Removes the whitespace between the tokens of valid JSON. Parsing and printing it would round long numbers.
fn compact(json: &str) -> Vec<u8> {
    let mut in_string = false;
    let mut escaped = false;
    let is_significant = |byte: &u8| {
        in_string ^= *byte == b'"' && !escaped;
        escaped = *byte == b'\\' && !escaped;
        in_string || !WHITESPACE.contains(byte)
    };
    json.bytes().filter(is_significant).collect()
}
