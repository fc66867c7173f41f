//! Reads rows from JSON Lines, a JSON array or a sequence of indented objects. Field order and numbers stay as written.

use std::collections::BTreeMap;

use serde::de::{Deserialize, IgnoredAny};
use serde_json::value::RawValue;

use super::error::{FileError, RowError};
use super::input::Input;
use super::row::{ParsedRow, Row, RowReader};
use crate::cli::support::export_format::INCOMPLETE_MARKER;
use crate::types::json;
use crate::types::parse::excerpt;

const WHITESPACE: &[u8] = b" \t\r\n";
/// Maximum number of field names in an error.
const LISTED_FIELDS: usize = 10;

/// One row per line, so a syntax error affects only that row.
pub(super) struct LinesReader {
    pub(super) input: Input,
    /// The key field, or `None` for an export.
    pub(super) key: Option<String>,
}

impl RowReader for LinesReader {
    fn next_row(&mut self) -> Result<Option<ParsedRow>, FileError> {
        self.input.skip_any(WHITESPACE)?;
        Ok(self.input.next_line()?.map(|line| (line, parse_row(&self.input, self.key.as_deref()))))
    }
}

/// Rows that may span lines, so a syntax error ends the file.
pub(super) struct DocumentReader {
    input: Input,
    key: Option<String>,
    position: Position,
}

#[derive(Clone, Copy, PartialEq)]
enum Position {
    TopLevel,
    BeforeElement,
    AfterElement,
}

impl DocumentReader {
    pub(super) fn new(input: Input, key: Option<String>) -> Self {
        Self { input, key, position: Position::TopLevel }
    }

    /// Skips array punctuation. Returns the line of the next row, or `None` at the end of the file.
    fn seek_row(&mut self) -> Result<Option<u64>, FileError> {
        use Position::{AfterElement, BeforeElement, TopLevel};
        loop {
            let next = self.input.skip_any(WHITESPACE)?;
            let line = self.input.start_row();
            let expected = |expected| Err(FileError::Expected { line, expected });
            self.position = match (self.position, next) {
                (TopLevel, None) => return Ok(None),
                (_, None) => return expected("] to close the array; the file may be truncated"),
                (TopLevel, Some(b'[')) | (AfterElement, Some(b',')) => BeforeElement,
                (BeforeElement | AfterElement, Some(b']')) => TopLevel,
                (AfterElement, _) => return expected("a comma or ] after the row"),
                // The parser would consume the byte after a number.
                (_, Some(b'-' | b'0'..=b'9')) => return expected("a JSON object, not a number"),
                _ => return Ok(Some(line)),
            };
            self.input.skip_byte()?;
        }
    }
}

impl RowReader for DocumentReader {
    fn next_row(&mut self) -> Result<Option<ParsedRow>, FileError> {
        let Some(line) = self.seek_row()? else { return Ok(None) };
        match IgnoredAny::deserialize(&mut serde_json::Deserializer::from_reader(&mut self.input)) {
            Err(error) if error.is_io() => return Err(self.input.error(error)),
            Err(error) => {
                return Err(FileError::Syntax {
                    line: line + error.line().saturating_sub(1) as u64,
                    source: error.into(),
                });
            }
            Ok(IgnoredAny) if self.position == Position::BeforeElement => self.position = Position::AfterElement,
            Ok(IgnoredAny) => {}
        }
        Ok(Some((line, parse_row(&self.input, self.key.as_deref()))))
    }
}

fn parse_row(input: &Input, key: Option<&str>) -> Result<Row, RowError> {
    let text = input.row()?.trim_start_matches('\u{feff}').trim_end();
    match key {
        _ if !text.starts_with('{') => Err(RowError::NotObject),
        Some(key) => Row::from_json(&key_of(text, key)?, compact(text)),
        None if text == INCOMPLETE_MARKER => Err(RowError::IncompleteExport),
        None => Ok(Row::from_export(json::from_slice(text.as_bytes())?)?),
    }
}

fn key_of(object: &str, key: &str) -> Result<String, RowError> {
    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(object)?;
    let Some(value) = fields.get(key).map(|value| value.get()) else {
        let fields = fields.keys().take(LISTED_FIELDS).map(|name| excerpt(name)).collect();
        return Err(RowError::NoKey { key: key.to_owned(), fields });
    };
    match value.as_bytes() {
        [b'"', ..] => Ok(serde_json::from_str(value)?),
        [b'-' | b'0'..=b'9', ..] => Ok(value.to_owned()),
        _ => Err(RowError::KeyType(excerpt(value))),
    }
}

/// Removes the whitespace between the tokens of valid JSON. Parsing and printing it would round long numbers.
fn compact(json: &str) -> Vec<u8> {
    let (mut in_string, mut escaped) = (false, false);
    let is_significant = |byte: &u8| {
        in_string ^= *byte == b'"' && !escaped;
        escaped = *byte == b'\\' && !escaped;
        in_string || !WHITESPACE.contains(byte)
    };
    json.bytes().filter(is_significant).collect()
}
