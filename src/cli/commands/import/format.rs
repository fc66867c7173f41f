//! Detects a file's format and chooses its reader.

use std::io::Cursor;

use serde::de::IgnoredAny;

use super::args::{FileArgs, FileFormat};
use super::document::{Event, TOP_LEVEL, Walker};
use super::error::FileError;
use super::header::SAMPLE_LINES;
use super::input::Input;
use super::json::{DocumentReader, LinesReader, NestedReader};
use super::key::KeySpec;
use super::object::ObjectParser;
use super::row::{Row, RowReader};
use super::table::TableReader;
use crate::cli::export_format::{ExportedKey, INCOMPLETE_MARKER};
use crate::cli::support::output::note;
use crate::protocol::types::parse::excerpt;

/// Maximum number of arrays in an error.
const LISTED_ARRAYS: usize = 10;

pub(super) fn open_reader(mut input: Input, args: &FileArgs) -> Result<Box<dyn RowReader>, FileError> {
    input.skip_lines(args.header_line.map_or(args.skip_lines, |line| line - 1))?;
    if args.header_line.is_none() {
        input.skip_any(b"\r\n")?;
    }
    let sample = input.sample(SAMPLE_LINES)?;
    let start = sample.trim_start();
    let parser = KeySpec::of(args).map(|key| ObjectParser::new(key, args));
    let first_line = start.lines().next().unwrap_or_default();
    // The export of an empty bucket is empty.
    let may_be_export = start.is_empty() || start.contains("\"siblings\"") || first_line == INCOMPLETE_MARKER;
    let is_export = || {
        serde_json::from_slice::<ExportedKey>(first_line.as_bytes()).is_ok_and(|line| Row::from_export(line).is_ok())
    };
    let format = match (&args.rows, args.header_line) {
        (Some(_), _) => FileFormat::Json,
        (_, Some(_)) => FileFormat::Csv,
        _ if !args.columns.is_empty() => args.format.unwrap_or(FileFormat::Csv),
        _ => args.format.unwrap_or_else(|| detect_format(start)),
    };
    for (flag, values) in [("--number", &args.number), ("--null", &args.null), ("--columns", &args.columns)] {
        if format != FileFormat::Csv && !values.is_empty() {
            return Err(FileError::TypeForJson(flag));
        }
    }
    if parser.is_none() && start.is_empty() {
        note("note: the file is empty; unless its bucket had no keys, the export was interrupted");
    }
    let may_nest = args.rows.is_none() && args.format != Some(FileFormat::Jsonl) && start.starts_with('{');
    let detected = match &parser {
        Some(_) if start.is_empty() => return Err(FileError::Empty),
        Some(_) if args.format.is_none() && is_export() => return Err(FileError::KeyForExport),
        None if !may_be_export => return Err(FileError::KeyRequired(excerpt(start))),
        Some(parser) if may_nest && format != FileFormat::Csv => find_nested_rows(&mut input, start, parser)?,
        _ => None,
    };
    if let Some(path) = detected {
        note(&format!("note: the rows are in {:?}; ignoring the rest of the document", excerpt(&path)));
        return Ok(Box::new(NestedReader::new(input, parser, path, true)));
    }
    if let Some(path) = args.rows.as_deref().filter(|path| *path != TOP_LEVEL) {
        let path = path.strip_prefix('.').unwrap_or(path);
        return Ok(Box::new(NestedReader::new(input, parser, path.to_owned(), false)));
    }
    Ok(match (format, parser) {
        (FileFormat::Csv, Some(parser)) => Box::new(TableReader::new(input, &sample, parser.key, args)?),
        (FileFormat::Json, parser) => Box::new(DocumentReader::new(input, parser)),
        (_, parser) => Box::new(LinesReader { input, parser }),
    })
}

fn detect_format(start: &str) -> FileFormat {
    let is_object = |line: &str| line.starts_with('{') && serde_json::from_str::<IgnoredAny>(line).is_ok();
    let mut lines = start.lines().map(str::trim).filter(|line| !line.is_empty());
    let first = lines.next().unwrap_or_default();
    let second = lines.next().unwrap_or_default();
    let mut tokens = start.bytes().filter(|byte| !byte.is_ascii_whitespace());
    match (tokens.next(), tokens.next()) {
        (Some(b'['), None | Some(b'{' | b'[' | b']' | b'"')) => FileFormat::Json,
        _ if is_object(first) => FileFormat::Jsonl,
        (Some(b'{'), _) if !matches!(first_value(start), FirstValue::Invalid) => FileFormat::Json,
        // The first line may be a bad row.
        _ if is_object(second) => FileFormat::Jsonl,
        (Some(b'{'), _) if second.is_empty() => FileFormat::Jsonl,
        (Some(b'{'), _) => FileFormat::Json,
        // An array below a comment is reported as invalid JSON, not as CSV without a header.
        _ if second == "[" || second.starts_with("[{") => FileFormat::Json,
        _ => FileFormat::Csv,
    }
}

/// The state of the first JSON value in a sample.
enum FirstValue {
    /// It is all of the sample.
    Alone,
    Followed,
    /// It continues beyond the sample.
    Unfinished,
    Invalid,
}

fn first_value(sample: &str) -> FirstValue {
    let mut values = serde_json::Deserializer::from_str(sample).into_iter::<IgnoredAny>();
    match values.next() {
        Some(Ok(_)) if sample[values.byte_offset()..].trim().is_empty() => FirstValue::Alone,
        Some(Ok(_)) => FirstValue::Followed,
        Some(Err(error)) if error.is_eof() => FirstValue::Unfinished,
        _ => FirstValue::Invalid,
    }
}

/// Returns the path of the array that holds the rows, if the file is a single object with such an array.
fn find_nested_rows(input: &mut Input, start: &str, parser: &ObjectParser) -> Result<Option<String>, FileError> {
    if matches!(first_value(start), FirstValue::Followed | FirstValue::Invalid) {
        return Ok(None);
    }
    let document = input.sample(usize::MAX)?;
    if matches!(first_value(&document), FirstValue::Followed) {
        return Ok(None);
    }
    let mut is_row = parser.has_key(&document);
    let has_wrapped_key = parser.has_wrapped_key(&document);
    let mut walker = Walker::new(Input::new(Box::new(Cursor::new(document)), u64::MAX), true);
    let mut with_key = Vec::new();
    let mut with_objects = Vec::new();
    // The sample may end anywhere. The reader reports real syntax errors, with their lines.
    while let Ok(Some(event)) = walker.next() {
        let path = walker.path();
        let row = walker.input.row().unwrap_or_default();
        is_row |= matches!(event, Event::Scalar) && parser.key.uses(&path);
        if matches!(event, Event::Value(_)) && row.starts_with('{') && !with_key.contains(&path) {
            let found = if parser.has_key(row) { &mut with_key } else { &mut with_objects };
            if found.len() < LISTED_ARRAYS && !found.contains(&path) {
                found.push(path);
            }
        }
    }
    match (with_key.len(), is_row) {
        // Each element is then reported with the fields that it does have.
        (0, false) if with_objects.len() == 1 && !has_wrapped_key => Ok(with_objects.pop()),
        (0, _) | (1, false) => Ok(with_key.pop()),
        _ => {
            let paths = with_key.iter().map(|path| excerpt(path)).chain(is_row.then(|| TOP_LEVEL.to_owned()));
            Err(FileError::AmbiguousRows(paths.collect()))
        }
    }
}
