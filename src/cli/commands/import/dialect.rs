//! The quoting of a CSV file.
//!
//! The `csv` crate accepts any input: it drops misplaced quotes, and merges the rows after an unclosed one. Each record is
//! therefore checked against its text. One that another common dialect would read differently is rejected, unless a flag has
//! named the dialect.

use std::borrow::Cow;

use csv::ReaderBuilder;

use super::args::{Escape, FileArgs, Quote};
use super::error::RowError;
use super::input::with_line_feeds;

#[derive(Clone, Copy)]
pub(super) struct Dialect {
    has_quotes: bool,
    quote: Option<Quote>,
    escape: Option<Escape>,
}

pub(super) struct Cell<'a> {
    pub(super) text: Cow<'a, str>,
    /// Whether quotes or escapes mark it as text, so that it is no marker for null.
    pub(super) is_literal: bool,
}

impl Dialect {
    pub(super) const fn of(args: &FileArgs) -> Self {
        Self { has_quotes: !args.no_quotes, quote: args.quote, escape: args.escape }
    }

    pub(super) fn builder(self, delimiter: u8) -> ReaderBuilder {
        let mut builder = ReaderBuilder::new();
        builder.has_headers(false).flexible(true).delimiter(delimiter);
        builder.quoting(self.has_quotes).quote(self.quote() as u8).escape(self.has_escapes().then_some(b'\\'));
        builder
    }

    fn quote(self) -> char {
        if self.quote == Some(Quote::Single) { '\'' } else { '"' }
    }

    fn has_escapes(self) -> bool {
        self.escape == Some(Escape::Backslash)
    }

    /// Checks the cells that the `csv` crate has found in `text`, which starts on `line`.
    pub(super) fn cells<'a>(
        self,
        text: &str,
        parsed: &[&'a str],
        line: u64,
        null_markers: &[String],
    ) -> Result<Vec<Cell<'a>>, RowError> {
        let misquoted = || {
            let last_line = line + with_line_feeds(text.trim_end()).matches('\n').count() as u64;
            if self.may_have_escapes(text) { RowError::MayBeEscaped } else { RowError::Quotes(last_line) }
        };

        let mut cells = Vec::with_capacity(parsed.len());
        let mut rest = text;
        for &cell in parsed {
            let after = if let Some(inner) = rest.strip_prefix(self.quote()).filter(|_| self.has_quotes) {
                cells.push(Cell { text: cell.into(), is_literal: true });
                self.skip_quoted(inner, cell)?
            } else {
                self.check_unquoted(cell)?;
                let is_escaped = self.has_escapes() && cell.contains('\\') && !null_markers.iter().any(|m| m == cell);
                let text = if is_escaped { unescape(cell)?.into() } else { cell.into() };
                cells.push(Cell { text, is_literal: is_escaped });
                rest.strip_prefix(cell)
            };
            rest = after.ok_or_else(misquoted)?.get(1..).unwrap_or_default();
        }
        Ok(cells)
    }

    /// Returns the other dialect that would explain why a row has too many cells.
    pub(super) fn explain_extra_cells(self, text: &str, cells: &[Cell<'_>]) -> Option<RowError> {
        if self.may_have_escapes(text) {
            return Some(RowError::MayBeEscaped);
        }
        let opens_quote = |cell: &Cell<'_>| !cell.is_literal && cell.text.starts_with('\'');
        (self.may_have_single_quotes() && cells.iter().any(opens_quote)).then_some(RowError::MayBeSingleQuoted)
    }

    fn may_have_escapes(self, text: &str) -> bool {
        let precedes_quote = |(at, _): (usize, &str)| text[at + 1..].starts_with(self.quote());
        self.has_quotes && self.escape.is_none() && text.match_indices('\\').any(precedes_quote)
    }

    fn may_have_single_quotes(self) -> bool {
        self.has_quotes && self.quote.is_none()
    }

    fn check_unquoted(self, cell: &str) -> Result<(), RowError> {
        let is_in_apostrophes = || cell.trim().strip_prefix('\'').is_some_and(|inner| inner.ends_with('\''));
        if self.has_quotes && cell.trim_start().starts_with(self.quote()) {
            Err(RowError::SpaceBeforeQuote)
        } else if self.may_have_escapes(cell) {
            Err(RowError::MayBeEscaped)
        } else if self.may_have_single_quotes() && is_in_apostrophes() {
            Err(RowError::MayBeSingleQuoted)
        } else {
            Ok(())
        }
    }

    /// Returns the text after a quoted cell, or `None` unless `text` starts with that cell and its closing quote.
    fn skip_quoted<'t>(self, mut text: &'t str, cell: &str) -> Result<Option<&'t str>, RowError> {
        for character in cell.chars() {
            let unescaped = if self.has_escapes() && text.starts_with('\\') {
                check_escape(text[1..].chars().next())?;
                text.strip_prefix('\\')
            } else if character == self.quote() {
                text.strip_prefix(character)
            } else {
                Some(text)
            };
            let Some(after) = unescaped.and_then(|text| text.strip_prefix(character)) else { return Ok(None) };
            text = after;
        }
        Ok(text.strip_prefix(self.quote()))
    }
}

/// Removes the backslashes of an unquoted cell. The `csv` crate does so only inside quotes.
fn unescape(cell: &str) -> Result<String, RowError> {
    let mut characters = cell.chars();
    let mut text = String::with_capacity(cell.len());
    while let Some(character) = characters.next() {
        text.push(if character == '\\' { check_escape(characters.next())? } else { character });
    }
    Ok(text)
}

/// Checks the character after a backslash. Programs disagree on whether `\n` is a line break, an `n` or both characters.
fn check_escape(escaped: Option<char>) -> Result<char, RowError> {
    match escaped {
        None => Err(RowError::EscapedDelimiter),
        Some(character) if character.is_alphanumeric() => Err(RowError::UnknownEscape(character)),
        Some(character) => Ok(character),
    }
}
