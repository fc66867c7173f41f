//! Finds the header and delimiter of a CSV file.
//!
//! The header is the first line that has the key columns. A data row can have them too, as the state `ID` has for
//! `--key id`, so the file is refused if any other line could be the header.

use std::cmp::Reverse;

use csv::{ReaderBuilder, StringRecord};

use super::args::FileArgs;
use super::error::{FileError, HeaderCandidates};
use super::key::KeySpec;
use crate::protocol::types::parse::excerpt;

const DELIMITERS: [u8; 4] = [b',', b'\t', b';', b'|'];
/// Number of lines searched for the header.
const SEARCHED_LINES: usize = 50;
/// Number of lines examined, which includes some rows below any header.
pub(super) const SAMPLE_LINES: usize = 2 * SEARCHED_LINES;
/// Maximum number of column names in an error.
const LISTED_COLUMNS: usize = 20;
/// Maximum number of other possible headers in an error.
const LISTED_RIVALS: usize = 4;

/// The position of the header in the sample, and its delimiter.
pub(super) struct Header {
    pub(super) lines_above: usize,
    pub(super) delimiter: u8,
}

pub(super) fn csv_builder(args: &FileArgs, delimiter: u8) -> ReaderBuilder {
    let mut builder = ReaderBuilder::new();
    builder.has_headers(false).flexible(true).delimiter(delimiter).quoting(!args.no_quotes);
    builder
}

/// Finds the header in `sample`, which starts on line `first_line` of the file.
pub(super) fn find(sample: &str, first_line: u64, key: &KeySpec, args: &FileArgs) -> Result<Header, FileError> {
    // Excel reads a first line such as `sep=;` as the delimiter.
    let declared = match sample.lines().next().unwrap_or_default().as_bytes() {
        [b's', b'e', b'p', b'=', delimiter] if *delimiter != b'"' => Some(*delimiter),
        _ => None,
    };
    let delimiters = args.delimiter.or(declared).map_or(DELIMITERS.to_vec(), |delimiter| vec![delimiter]);
    let search = Search { sample, key, args };
    let starts = [0].into_iter().chain(sample.match_indices('\n').map(|(at, _)| at + 1));
    let searched = if args.header_line.is_some() { 1 } else { SEARCHED_LINES };
    // Each line is parsed on its own, so that a stray quote in a title cannot hide the header.
    let lines: Vec<Line> = (starts.take(searched).enumerate().skip(declared.is_some().into()))
        .flat_map(|(index, start)| delimiters.iter().map(move |delimiter| (index, start, *delimiter)))
        .filter_map(|(index, start, delimiter)| {
            search.records(index, start, delimiter).next().filter(|line| line.index == index)
        })
        .collect();
    let header = search.first_with_key(&lines)?;
    let rivals = if args.header_line.is_some() { None } else { search.rivals(header, &lines) };
    let Some(mut listed) = rivals else { return Ok(Header { lines_above: header.index, delimiter: header.delimiter }) };
    listed.dedup();
    listed.truncate(LISTED_RIVALS);
    listed.push(header.index);
    listed.sort_unstable();
    let describe = |index: usize| (first_line + index as u64, excerpt(sample.lines().nth(index).unwrap_or_default()));
    let candidates = HeaderCandidates(listed.into_iter().map(describe).collect());
    Err(FileError::AmbiguousHeader { key: key.names(), line: first_line + header.index as u64, candidates })
}

/// How well a line's cells match the names of the key columns.
#[derive(Clone, Copy, PartialEq)]
enum KeyMatch {
    Missing,
    IgnoringCase,
    Exact,
}

/// The shape of one record, split at one delimiter.
struct Line {
    /// Line number and byte offset in the sample, from 0.
    index: usize,
    start: usize,
    delimiter: u8,
    /// Number of cells, and of those that are not empty.
    width: usize,
    filled: usize,
    /// Number of cells up to the last that is not empty.
    used_width: usize,
    starts_empty: bool,
    key: KeyMatch,
    first_number: Option<usize>,
    /// Whether a space follows each delimiter, as in a sentence.
    is_spaced: bool,
    /// The first cells that are not empty.
    names: Vec<String>,
}

struct Search<'a> {
    sample: &'a str,
    key: &'a KeySpec,
    args: &'a FileArgs,
}

impl Search<'_> {
    /// Parses the records that are not blank, from the line `index` at the offset `start`.
    fn records(&self, index: usize, start: usize, delimiter: u8) -> impl Iterator<Item = Line> {
        let text = &self.sample.as_bytes()[start..];
        let records = csv_builder(self.args, delimiter).from_reader(text).into_records().map_while(Result::ok);
        let describe = move |record: StringRecord| {
            let position = record.position()?;
            let offset = usize::try_from(position.byte()).ok()?;
            // The position is that of any empty lines before the record.
            let empty_lines = text[offset..].iter().take_while(|byte| **byte == b'\n').count();
            let cells: Vec<&str> = record.iter().map(str::trim).collect();
            let filled = cells.iter().filter(|cell| !cell.is_empty());
            Some(Line {
                index: index + usize::try_from(position.line()).ok()? - 1 + empty_lines,
                start: start + offset + empty_lines,
                delimiter,
                width: cells.len(),
                filled: filled.clone().count(),
                used_width: cells.iter().rposition(|cell| !cell.is_empty())? + 1,
                starts_empty: cells.first()?.is_empty(),
                key: match self.key.columns(&cells) {
                    None => KeyMatch::Missing,
                    Some(_) if self.key.exact_columns(&cells).is_some() => KeyMatch::Exact,
                    Some(_) => KeyMatch::IgnoringCase,
                },
                first_number: cells.iter().position(|cell| cell.parse().is_ok_and(f64::is_finite)),
                is_spaced: record.iter().skip(1).all(|cell| cell.is_empty() || cell.starts_with(' ')),
                names: filled.take(LISTED_COLUMNS).map(|name| excerpt(name)).collect(),
            })
        };
        records.filter_map(describe)
    }

    fn rows_below(&self, header: &Line) -> impl Iterator<Item = Line> {
        self.records(header.index, header.start, header.delimiter).skip(1)
    }

    fn fits_most_rows(&self, header: &Line) -> bool {
        let fits = |row: &Line| (row.used_width..=row.width).contains(&header.used_width);
        let (fitting, others): (Vec<_>, Vec<_>) = self.rows_below(header).partition(fits);
        fitting.len() > others.len()
    }

    /// Returns the first line with the key columns. One with nothing else is a title, unless there is no wider one.
    fn first_with_key<'l>(&self, lines: &'l [Line]) -> Result<&'l Line, FileError> {
        let with_key = lines.iter().filter(|line| line.key != KeyMatch::Missing);
        let Some(first) = with_key.clone().min_by_key(|line| (line.filled == 1, line.index)) else {
            return Err(self.no_header(lines));
        };
        let splits: Vec<&Line> = with_key.filter(|line| line.index == first.index && line.filled > 1).collect();
        let [one, other, ..] = splits[..] else { return Ok(first) };
        match splits.iter().filter(|split| self.fits_most_rows(split)).collect::<Vec<_>>()[..] {
            [only] => Ok(only),
            _ => Err(FileError::AmbiguousDelimiter(one.delimiter.into(), other.delimiter.into())),
        }
    }

    /// Explains that no line has the key columns, with the names in the widest line.
    fn no_header(&self, lines: &[Line]) -> FileError {
        let key = self.key.names();
        // An unnamed column counts, or the row below such a header would be wider.
        let widest = lines.iter().min_by_key(|line| Reverse(line.filled + usize::from(line.starts_empty)));
        let columns = widest.map(|line| line.names.clone()).unwrap_or_default();

        match (widest.is_some_and(|line| line.starts_empty), self.key.has_unnamed_column()) {
            (true, false) => FileError::KeyMayBeUnnamed { key, columns },
            (false, true) => FileError::NoUnnamedColumn(columns),
            _ => FileError::NoHeader { key, columns },
        }
    }

    /// Returns `None` if `header` is beyond doubt, and otherwise the other lines that could be the header.
    fn rivals(&self, header: &Line, lines: &[Line]) -> Option<Vec<usize>> {
        let above: Vec<&Line> = lines.iter().filter(|line| line.index < header.index).collect();
        let fits = self.fits_most_rows(header);
        let is_blank = |index: usize| {
            let text = self.sample.lines().nth(index).unwrap_or_default();
            text.bytes().all(|byte| byte == header.delimiter || byte.is_ascii_whitespace())
        };
        let last_blank = (0..header.index).rfind(|index| is_blank(*index));
        let earlier = above.iter().filter(|line| !fits || !is_title(line, header, last_blank < Some(line.index)));
        let later = self.rows_below(header).enumerate().filter(|(position, line)| {
            let could_be_header = line.key != KeyMatch::Missing && line.first_number.is_none();
            let stands_out = *position == 0 || header.key != KeyMatch::Exact || is_blank(line.index - 1);
            let is_better = (line.key == KeyMatch::Exact && stands_out) || (!fits && line.filled > header.filled);
            could_be_header && is_better && line.names != header.names
        });
        let rivals: Vec<usize> = earlier.map(|line| line.index).chain(later.map(|(_, line)| line.index)).collect();
        // The file may have no header at all.
        let resembles_row = header.key == KeyMatch::IgnoringCase && header.first_number.is_some();
        (resembles_row || !rivals.is_empty()).then_some(rivals)
    }
}

/// Returns whether `line`, which is above `header`, is clearly no part of the table. `is_adjacent` means that no blank
/// row separates them.
fn is_title(line: &Line, header: &Line, is_adjacent: bool) -> bool {
    let is_sentence = line.is_spaced && line.filled > 1 && !header.is_spaced;
    let header_resembles_row = header.key != KeyMatch::Exact || header.first_number.is_some();
    match (is_adjacent, header_resembles_row) {
        _ if line.filled >= header.filled => false,
        (_, true) if line.key != KeyMatch::Missing => false,
        _ if is_sentence => true,
        (true, true) => line.width == 1,
        // A header's first column may be unnamed, but a title starts there.
        (true, false) => line.used_width == 1,
        (false, true) => line.filled == 1,
        (false, false) => true,
    }
}
