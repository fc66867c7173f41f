//! Errors in an imported file.

use std::{fmt, io};

use thiserror::Error;

use super::gzip::Damaged;
use crate::cli::export_format::FieldError;
use crate::cli::support::json_text::characters;
use crate::kv::LifetimeError;
use crate::kv::admin::plans::quoted;
use crate::protocol::causality::mergeable::InvalidUpdate;
use crate::protocol::types::InvalidKey;
use crate::protocol::types::parse::excerpt;

/// The spaces that look like ordinary ones, and that locales put between a number's thousands.
pub(super) const NO_BREAK_SPACES: [char; 2] = ['\u{a0}', '\u{202f}'];

/// An error after which the rest of the file cannot be read.
#[derive(Debug, Error)]
pub(super) enum FileError {
    #[error(transparent)]
    Open(#[from] io::Error),
    #[error("line {line}: {source}")]
    Read { line: u64, source: io::Error },
    #[error(transparent)]
    DamagedStream(Damaged),
    #[error("this is {0}; unpack it or save it as CSV first")]
    Unsupported(&'static str),
    #[error(
        "the file has NUL bytes, like UTF-16 without a byte order mark; name its encoding with --encoding utf-16le, \
         utf-16be or utf-8"
    )]
    ZeroBytes,
    #[error("line {line}: {source}")]
    Syntax { line: u64, source: RowError },
    #[error("line {line}: expected {expected}")]
    Expected { line: u64, expected: &'static str },
    #[error("the file has no rows")]
    Empty,
    #[error("--key is required unless the file comes from `quorate export`; the file starts with {0:?}")]
    KeyRequired(String),
    #[error("the file comes from `quorate export`; omit --key to restore it, or add --format jsonl to store its lines")]
    KeyForExport,
    #[error(
        "found no header with a column {key:?}; the columns seem to be {columns:?}; check --key, --delimiter and --quote, or \
         name the columns of a file without a header with --columns"
    )]
    NoHeader { key: String, columns: Vec<String> },
    #[error(
        "found no header with a column {key:?}; the columns seem to be {columns:?}, after one without a name; select that one with --key ''"
    )]
    KeyMayBeUnnamed { key: String, columns: Vec<String> },
    #[error(
        "found no header that starts with an empty cell, as --key '' needs; the columns seem to be {0:?}; check --key, and \
         in R use write.csv, or write.table with col.names=NA"
    )]
    NoUnnamedColumn(Vec<String>),
    #[error(
        "the header is in doubt: line {line} has {key:?}, but may be a row or a title; correct --key, name the header \
         with --header-line, or name the columns of a file without one with --columns. The candidates are:{candidates}"
    )]
    AmbiguousHeader { key: String, line: u64, candidates: HeaderCandidates },
    #[error(
        "line {line} looks like data and not like a header, because of {cell:?}; name the columns with --columns, as in \
         --columns id,name --key id, or confirm the header with --header-line {line}"
    )]
    HeaderIsData { line: u64, cell: String },
    #[error("line {0} looks like a header; omit --columns, or skip it with --skip-lines {0}")]
    DataIsHeader(u64),
    #[error(
        "line {0} looks like a title, because it has one cell and a blank row follows; skip it with --skip-lines {0}"
    )]
    DataIsTitle(u64),
    #[error("found no header with a column {key:?}; the name {column:?} has a no-break space (U+00A0 or U+202F)")]
    NoBreakSpaceInHeader { key: String, column: String },
    #[error("{flag} names the column {name:?}, but the columns are {columns:?}")]
    NoColumn { flag: &'static str, name: String, columns: String },
    #[error(
        "no row has the field {name:?}, so none has its own expiry; correct {flag}, and replace any imported rows with \
         --overwrite"
    )]
    NoExpiryField { flag: &'static str, name: String },
    #[error("{0} applies only to CSV and TSV; the fields of JSON keep their types")]
    TypeForJson(&'static str),
    #[error("the rows could be in any of {0:?}; choose one with --rows, where \".\" is the document itself")]
    AmbiguousRows(Vec<String>),
    #[error("line {line}: the document has no array {path:?}; check --rows")]
    NoRows { line: u64, path: String },
    #[error("line {line}: more than {max} objects are nested")]
    TooDeep { line: u64, max: usize },
    #[error("the delimiter could be {0:?} or {1:?}; choose one with --delimiter")]
    AmbiguousDelimiter(char, char),
    #[error("line {line}: the header has two columns named {name:?}; rename one")]
    DuplicateColumn { line: u64, name: String },
    #[error("cannot use a temporary file to detect duplicate keys: {0}; set TMPDIR to a directory with free space")]
    Scratch(io::Error),
}

/// The number and start of each line that could be the header.
#[derive(Debug)]
pub(super) struct HeaderCandidates(pub(super) Vec<(u64, String)>);

impl fmt::Display for HeaderCandidates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(line, text)| write!(f, "\n  line {line}: {text:?}"))
    }
}

/// The reason that one row is skipped.
#[derive(Debug, Error)]
pub(crate) enum RowError {
    #[error("the text is not valid UTF-8; name the file's encoding, such as --encoding windows-1252")]
    NotUtf8,
    #[error("the text is not valid {0}, or has the character U+FFFD; check --encoding, or save the file as UTF-8")]
    Undecodable(&'static str),
    #[error("the header has {expected} columns, but this row has {got}")]
    Width { expected: usize, got: usize },
    #[error(
        "the header has {expected} columns, but this row has {got}; if {number:?} has a decimal comma or another separator, \
         quote the cell or write the number as in 1234.5"
    )]
    SplitNumber { expected: usize, got: usize, number: String },
    #[error(
        "a backslash precedes a quotation mark; pass --escape backslash if it is an escape, as cqlsh writes it, or --escape \
         none if it is text"
    )]
    MayBeEscaped,
    #[error("a cell seems to be in single quotes; pass --quote single if it is, or --quote double if they are text")]
    MayBeSingleQuoted,
    #[error(
        "a space precedes a cell's opening quotation mark; remove it, or use --no-quotes if quotes are ordinary text"
    )]
    SpaceBeforeQuote,
    #[error(
        "programs disagree on the meaning of \\{0}; write the character itself in a quoted cell, keep all backslashes with \
         --escape none, or name a marker for missing values with --null"
    )]
    UnknownEscape(char),
    #[error("a backslash escapes a delimiter or line break outside quotes; put that cell in quotation marks")]
    EscapedDelimiter,
    #[error("a quotation mark is misplaced or not closed by line {0}; use --no-quotes if quotes are ordinary text")]
    Quotes(u64),
    #[error("the header is repeated")]
    RepeatedHeader,
    #[error("the key {0:?} has spaces around it; remove them with --trim")]
    PaddedKey(String),
    #[error("the key {0:?} has a no-break space (U+00A0 or U+202F) around it; remove it with --trim")]
    NoBreakSpaceInKey(String),
    #[error("{place} must be a number, got {text:?}; {cause}")]
    NotNumber { place: String, text: String, cause: NumberFault },
    #[error("{column:?} must be a number, got {cell:?}{}; if that marks a missing value, name it with --null", nan_remark(.cell))]
    MayBeNull { column: String, cell: String },
    #[error(
        "the expiry must be a Unix time after 2001, or a date with a time zone such as 2030-01-31T12:00:00Z, got {0:?}; for a \
         time to live, use --ttl-column, and for a marker of no expiry, --null"
    )]
    NotTime(String),
    #[error(transparent)]
    Ttl(#[from] LifetimeError),
    #[error("{0} is not a valid typed value; --keep-types stores rows as they are written")]
    InvalidTyped(String),
    #[error("typed values are nested more than {0} deep; --keep-types stores rows as they are written")]
    TypedTooDeep(usize),
    #[error("invalid JSON: {0}")]
    JsonNumber(NumberFault),
    #[error("invalid JSON: a no-break space (U+00A0 or U+202F) is outside a string; replace it with an ordinary space")]
    JsonNoBreakSpace,
    #[error("the key {key:?} is nested or wrapped in a type; select it with --key {}", quoted(.path))]
    WrappedKey { key: String, path: String },
    #[error("the key is {0:?}, which --null marks as missing; quote the cell if it is text")]
    NullKey(String),
    #[error("invalid JSON: {}", without_position(.0))]
    Json(#[from] serde_json::Error),
    #[error("the row must be a JSON object")]
    NotObject,
    #[error("the row has no field {key:?}; its fields include {fields:?}; for nested data, see --key and --rows")]
    NoKey { key: String, fields: Vec<String> },
    #[error("the key must be a string or a number, got {0}")]
    KeyType(String),
    #[error("{part:?} contains the key separator {separator:?}; choose another with --key-separator")]
    SeparatorInKey { part: String, separator: String },
    #[error("a part of the key is empty")]
    EmptyKeyPart,
    #[error(transparent)]
    Key(#[from] InvalidKey),
    #[error("the row is a part of a large collection, which only a bucket with mode=linearizable can hold")]
    PartNeedsLinearizable,
    #[error("the row continues a large collection, but the row before it is not a part of that")]
    StrayPart,
    #[error("the value is {size} bytes, but the bucket's max_value is {max}")]
    TooLarge { size: u64, max: u64 },
    #[error("the siblings total {size} bytes, but the bucket's max_object is {max}")]
    ObjectTooLarge { size: usize, max: u64 },
    #[error("the key has {count} siblings, but the bucket keeps at most {max}")]
    TooManySiblings { count: usize, max: usize },
    #[error("the bucket has mode={mode}, so the value must be {expected}, got {got:?}")]
    WrongType { mode: &'static str, expected: &'static str, got: String },
    #[error("the value has metadata, which a bucket with mode={0} cannot store")]
    Metadata(&'static str),
    #[error(transparent)]
    Update(#[from] InvalidUpdate),
    #[error(transparent)]
    Export(#[from] FieldError),
    #[error("the export that wrote this file failed, so keys are missing; export again")]
    IncompleteExport,
}

impl RowError {
    pub(super) fn not_number(place: &str, text: &str) -> Self {
        let cause = if text.contains(NO_BREAK_SPACES) {
            NumberFault::NoBreakSpace
        } else if text.contains(',') {
            NumberFault::Comma
        } else if is_not_finite(text) {
            NumberFault::NotFinite
        } else {
            NumberFault::Other
        };
        Self::NotNumber { place: place.to_owned(), text: excerpt(text), cause }
    }

    pub(super) fn invalid_typed(json: &str) -> Self {
        Self::InvalidTyped(excerpt(json))
    }

    /// Converts a syntax error in `json`. The parser says only what it expected, so common causes are named instead.
    pub(super) fn of_json(error: serde_json::Error, json: &str) -> Self {
        let bare: String = characters(json).filter(|(_, in_string)| !in_string).map(|(c, _)| c).collect();
        // In an array, `1,5` is two numbers.
        let has_decimal_comma = bare.split(':').skip(1).any(|value| {
            let digits = value.trim_start().trim_start_matches('-');
            let rest = digits.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
            rest.len() < digits.len() && matches!(rest.as_bytes(), [b',', b'0'..=b'9', ..])
        });

        if bare.contains(NO_BREAK_SPACES) {
            Self::JsonNoBreakSpace
        } else if bare.split(|c: char| !c.is_alphabetic()).any(is_not_finite) {
            Self::JsonNumber(NumberFault::NotFinite)
        } else if has_decimal_comma {
            Self::JsonNumber(NumberFault::Comma)
        } else {
            Self::Json(error)
        }
    }
}

/// The reason that a text is not a number in JSON.
#[derive(Debug, Error)]
pub(crate) enum NumberFault {
    #[error("JSON has no NaN or Infinity, so write null or a string")]
    NotFinite,
    #[error("a number cannot have a decimal comma or a thousands separator, so write it as in 1234.5")]
    Comma,
    #[error("it has a no-break space (U+00A0 or U+202F), so write it as in 1234.5")]
    NoBreakSpace,
    #[error("write it as in -1234.5, without separators, units or leading zeros")]
    Other,
}

/// Returns whether a text is a word such as `NaN` or `-inf`.
fn is_not_finite(text: &str) -> bool {
    text.parse().is_ok_and(|number: f64| !number.is_finite()) && !text.contains(|c: char| c.is_ascii_digit())
}

fn nan_remark(cell: &str) -> &'static str {
    if is_not_finite(cell) { ", and JSON has no NaN or Infinity" } else { "" }
}

/// Removes serde's line and column, which count from the start of the row and not of the file.
fn without_position(error: &serde_json::Error) -> String {
    error.to_string().trim_end_matches(&format!(" at line {} column {}", error.line(), error.column())).to_owned()
}
