//! Reads rows from JSON Lines or from JSON documents. Field order and numbers stay as written.

use super::document::{Event, TOP_LEVEL, WHITESPACE, Walker};
use super::error::{FileError, NO_BREAK_SPACES, RowError};
use super::input::Input;
use super::object::ObjectParser;
use super::row::{ParsedRow, Row, RowReader};
use crate::cli::export_format::INCOMPLETE_MARKER;
use crate::protocol::types::json;
use crate::protocol::types::parse::excerpt;

/// One row per line, so a syntax error affects only that row.
pub(super) struct LinesReader {
    pub(super) input: Input,
    /// `None` for an export.
    pub(super) parser: Option<ObjectParser>,
}

impl RowReader for LinesReader {
    fn next_row(&mut self) -> Result<Option<ParsedRow>, FileError> {
        self.input.skip_any(WHITESPACE)?;
        let Some(line) = self.input.next_line()? else { return finish(self.parser.as_ref()) };
        Ok(Some((line, parse_row(&self.input, self.parser.as_ref()))))
    }
}

/// The elements of a top-level array, or a sequence of objects. Rows may span lines, so a syntax error ends the file.
pub(super) struct DocumentReader {
    walker: Walker,
    parser: Option<ObjectParser>,
}

impl DocumentReader {
    pub(super) fn new(input: Input, parser: Option<ObjectParser>) -> Self {
        Self { walker: Walker::new(input, false), parser }
    }
}

impl RowReader for DocumentReader {
    fn next_row(&mut self) -> Result<Option<ParsedRow>, FileError> {
        while let Some(event) = self.walker.next()? {
            if let Event::Value(line) = event {
                return Ok(Some((line, parse_row(&self.walker.input, self.parser.as_ref()))));
            }
        }
        finish(self.parser.as_ref())
    }
}

/// The elements of one array in each document, as in `{"data":[...]}`.
pub(super) struct NestedReader {
    walker: Walker,
    parser: Option<ObjectParser>,
    path: String,
    /// Whether `path` was detected in the start of the file. Any other place that could hold rows is then an error.
    is_detected: bool,
    document_has_rows: bool,
    is_first_document: bool,
}

impl NestedReader {
    pub(super) fn new(input: Input, parser: Option<ObjectParser>, path: String, is_detected: bool) -> Self {
        Self {
            walker: Walker::new(input, true),
            parser,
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
            let is_key = || self.parser.as_ref().is_some_and(|parser| parser.key.uses(&path));
            match event {
                _ if self.is_detected && !self.is_first_document => return Err(ambiguous(TOP_LEVEL)),
                Event::Array => self.document_has_rows |= path == self.path,
                Event::Value(line) if path == self.path => {
                    return Ok(Some((line, parse_row(input, self.parser.as_ref()))));
                }
                Event::Value(_) if path.is_empty() => return Err(no_rows()),
                Event::Value(_) if self.is_detected && parse_row(input, self.parser.as_ref()).is_ok() => {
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
        finish(self.parser.as_ref())
    }
}

fn parse_row(input: &Input, parser: Option<&ObjectParser>) -> Result<Row, RowError> {
    let text = input.row()?.trim_start_matches('\u{feff}').trim_end();
    match parser {
        _ if text.starts_with(NO_BREAK_SPACES) => Err(RowError::JsonNoBreakSpace),
        _ if !text.starts_with('{') => Err(RowError::NotObject),
        Some(parser) => parser.parse(text),
        None if text == INCOMPLETE_MARKER => Err(RowError::IncompleteExport),
        None => Ok(Row::from_export(json::from_slice(text.as_bytes())?)?),
    }
}

/// Ends the file.
fn finish(parser: Option<&ObjectParser>) -> Result<Option<ParsedRow>, FileError> {
    parser.map_or(Ok(()), ObjectParser::finish).map(|()| None)
}
