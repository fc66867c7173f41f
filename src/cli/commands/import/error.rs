//! Errors in an imported file.

use std::{fmt, io};

use thiserror::Error;

use super::gzip::Damaged;
use crate::cli::export_format::FieldError;
use crate::protocol::causality::mergeable::InvalidUpdate;
use crate::protocol::types::InvalidKey;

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
    #[error("found no header with a column {key:?}; the columns seem to be {columns:?}; check --key and --delimiter")]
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
        "the header is in doubt: line {line} has {key:?}, but may be a row or a title; correct --key, or name the header \
         with --header-line. The candidates are:{candidates}"
    )]
    AmbiguousHeader { key: String, line: u64, candidates: HeaderCandidates },
    #[error("--number names the column {name:?}, but the header has {header:?}")]
    NoNumberColumn { name: String, header: String },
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
    #[error("a quotation mark is misplaced or not closed by line {0}; use --no-quotes if quotes are ordinary text")]
    Quotes(u64),
    #[error("the header is repeated")]
    RepeatedHeader,
    #[error("the key {0:?} has spaces around it; remove them with --trim")]
    PaddedKey(String),
    #[error("{column:?} must be a number such as -1234.5, without separators, units or leading zeros, got {cell:?}")]
    NotNumber { column: String, cell: String },
    #[error("{column:?} must be a number, got {cell:?}; if that marks a missing value, name it with --null")]
    MayBeNull { column: String, cell: String },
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
    #[error("duplicate key {key:?}; keeping the row on line {first}")]
    Duplicate { key: String, first: u64 },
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

/// Removes serde's line and column, which count from the start of the row and not of the file.
fn without_position(error: &serde_json::Error) -> String {
    error.to_string().trim_end_matches(&format!(" at line {} column {}", error.line(), error.column())).to_owned()
}
