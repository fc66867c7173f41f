//! Finds the header and delimiter of a CSV file.
//!
//! The header is the first line that has the key columns. A data row can have them too, as the state `ID` has for
//! `--key id`, so the file is refused if any other line could be the header, or if the line resembles the rows below it.

use std::cmp::Reverse;

use csv::StringRecord;

use super::args::FileArgs;
use super::dialect::Dialect;
use super::error::{FileError, HeaderCandidates, NO_BREAK_SPACES};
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

/// Returns the delimiter that a first line such as `sep=;` declares, as Excel reads it.
fn declared_delimiter(sample: &str) -> Option<u8> {
    match sample.lines().next().unwrap_or_default().as_bytes() {
        [b's', b'e', b'p', b'=', delimiter] if *delimiter != b'"' => Some(*delimiter),
        _ => None,
    }
}

/// Finds the first row and the delimiter of a file whose header is given by `--columns`.
pub(super) fn find_first_row(sample: &str, key: &KeySpec, args: &FileArgs) -> Result<Header, FileError> {
    let declared = declared_delimiter(sample);
    let lines_above = declared.is_some().into();
    if let Some(delimiter) = args.delimiter.or(declared) {
        return Ok(Header { lines_above, delimiter });
    }

    // Any delimiter that a line lacks gives it one cell, which is no evidence.
    let search = Search { sample, key, args };
    let split_rows = |delimiter| search.records(0, 0, delimiter).filter(|row| row.width > 1);
    let fits = |row: &Line| (row.used_width..=row.width).contains(&args.columns.len());
    let mut ranked = DELIMITERS.map(|at| ((split_rows(at).filter(fits).count(), split_rows(at).count()), at));
    ranked.sort_by_key(|(evidence, _)| Reverse(*evidence));
    let [((fitting, _), delimiter), ((rival_fitting, _), rival), ..] = ranked;
    if fitting > 0 && fitting == rival_fitting {
        return Err(FileError::AmbiguousDelimiter(delimiter.into(), rival.into()));
    }
    Ok(Header { lines_above, delimiter })
}

/// Finds the header in `sample`, which starts on line `first_line` of the file.
pub(super) fn find(sample: &str, first_line: u64, key: &KeySpec, args: &FileArgs) -> Result<Header, FileError> {
    let declared = declared_delimiter(sample);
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
    let found = Header { lines_above: header.index, delimiter: header.delimiter };
    if args.header_line.is_some() {
        return Ok(found);
    }

    let line = first_line + header.index as u64;
    let Some(mut listed) = search.rivals(header, &lines) else {
        return search.data_cell(header).map_or(Ok(found), |cell| Err(FileError::HeaderIsData { line, cell }));
    };
    listed.dedup();
    listed.truncate(LISTED_RIVALS);
    listed.push(header.index);
    listed.sort_unstable();
    let describe = |index: usize| (first_line + index as u64, excerpt(sample.lines().nth(index).unwrap_or_default()));
    let candidates = HeaderCandidates(listed.into_iter().map(describe).collect());
    Err(FileError::AmbiguousHeader { key: key.names(), line, candidates })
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
        let records = Dialect::of(self.args).builder(delimiter).from_reader(text).into_records().map_while(Result::ok);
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
        let is_key = |column: &&String| self.key.uses(&column.replace(NO_BREAK_SPACES, " "));
        if let Some(column) = columns.iter().filter(|column| column.contains(NO_BREAK_SPACES)).find(is_key) {
            return FileError::NoBreakSpaceInHeader { key, column: column.clone() };
        }

        match (widest.is_some_and(|line| line.starts_empty), self.key.has_unnamed_column()) {
            (true, false) => FileError::KeyMayBeUnnamed { key, columns },
            (false, true) => FileError::NoUnnamedColumn(columns),
            _ => FileError::NoHeader { key, columns },
        }
    }

    /// Returns a cell of the header that looks like data: a number for the key's name, or one with the shape of a cell below.
    fn data_cell(&self, header: &Line) -> Option<String> {
        // A data frame's columns are often numbered, and no row would start with an empty cell.
        if header.starts_empty && self.key.has_unnamed_column() {
            return None;
        }

        let mut builder = Dialect::of(self.args).builder(header.delimiter);
        let reader = builder.trim(csv::Trim::All).from_reader(&self.sample.as_bytes()[header.start..]);
        let mut records = reader.into_records().map_while(Result::ok);
        let first = records.next()?;
        let rows: Vec<StringRecord> = records.filter(|row| *row != first).collect();
        let names: Vec<&str> = first.iter().collect();
        let key_columns = self.key.columns(&names)?;

        let is_data = |at: &usize| {
            let Some(shape) = Shape::of(names[*at]) else { return false };
            let is_key_value = key_columns.contains(at) && !matches!(shape, Shape::Pattern(_));
            let below = rows.iter().filter_map(|row| Shape::of(row.get(*at)?));
            // Years often name columns of other numbers, which may happen to look like one.
            let (alike, others): (Vec<_>, Vec<_>) = below.partition(|other| shape.includes(other));
            is_key_value || alike.len() > others.len()
        };
        (0..names.len()).find(is_data).map(|at| excerpt(names[at]))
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

/// The form of a cell that is unusual for the name of a column.
#[derive(PartialEq)]
enum Shape {
    Year,
    Number,
    Uuid,
    Email,
    /// A text with digits, such as a date or `user7`, in which one `0` stands for each run of them.
    Pattern(String),
}

impl Shape {
    fn of(cell: &str) -> Option<Self> {
        if cell.parse().is_ok_and(|year: u16| (1900..2100).contains(&year)) {
            return Some(Self::Year);
        }
        if cell.parse().is_ok_and(f64::is_finite) {
            return Some(Self::Number);
        }
        if cell.len() == 36 && cell.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit()) {
            return Some(Self::Uuid);
        }
        if cell.split_once('@').is_some_and(|(user, host)| !user.is_empty() && host.contains('.')) {
            return Some(Self::Email);
        }

        let mut pattern: Vec<char> = cell.chars().map(|c| if c.is_ascii_digit() { '0' } else { c }).collect();
        pattern.dedup_by(|one, other| *one == '0' && *other == '0');
        pattern.contains(&'0').then(|| Self::Pattern(pattern.into_iter().collect()))
    }

    fn includes(&self, other: &Self) -> bool {
        self == other || (self, other) == (&Self::Number, &Self::Year)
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
