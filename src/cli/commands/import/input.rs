//! The text of an imported file: decompressed, converted to UTF-8, and limited in row size.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read, Seek};
use std::os::fd::AsFd;

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};
use encoding_rs_io::DecodeReaderBytesBuilder;

use super::args::FileArgs;
use super::error::{FileError, RowError};
use super::gzip;
use crate::cli::support::output::size;

/// Signatures of other file types, with their offsets.
const UNSUPPORTED: [(usize, &[u8], &str); 8] = [
    (0, b"PK\x03\x04", "a ZIP archive or an Excel workbook"),
    (0, b"\xd0\xcf\x11\xe0", "an Excel workbook"),
    (0, b"\x28\xb5\x2f\xfd", "a zstd file"),
    (0, b"\xfd7zXZ", "an xz file"),
    (0, b"PAR1\x15", "a Parquet file"),
    (0, b"\xff\xfe\0\0", "UTF-32 text"),
    (257, b"ustar\0", "a tar archive"),
    (257, b"ustar  \0", "a tar archive"),
];
const SIGNATURE_BYTES: u64 = 265;

/// A reader that returns at most one line per call and keeps what it returned since [`Input::start_row`]. Parsers
/// therefore never read past their row, and the row's text and line number are known exactly. A line ends in LF, CRLF
/// or CR.
pub(super) struct Input {
    reader: BufReader<Box<dyn Read>>,
    encoding: &'static Encoding,
    /// Whether the text is gzip from a pipe, whose checksum can be checked only after its rows were read.
    pub(super) is_unverified: bool,
    /// Line number of the next byte.
    line: u64,
    after_cr: bool,
    row: Vec<u8>,
    row_line: u64,
    max_row: u64,
}

impl Input {
    pub(super) fn open(args: &FileArgs, max_row: u64) -> Result<Self, FileError> {
        let is_stdin = args.path.as_os_str() == "-";
        let file = if is_stdin { io::stdin().as_fd().try_clone_to_owned()?.into() } else { File::open(&args.path)? };
        let offset = if file.metadata()?.is_file() { Some((&file).stream_position()?) } else { None };
        let mut reader: Box<dyn Read> = Box::new(file.try_clone()?);
        let is_gzip = look_ahead(&mut reader, 2)? == gzip::MAGIC;
        if is_gzip {
            offset.map_or(Ok(()), |offset| gzip::verify(&file, offset))?;
            reader = Box::new(gzip::Members::new(reader));
        }
        let start = look_ahead(&mut reader, SIGNATURE_BYTES)?;
        let matches = |at: usize, signature| start.get(at..).is_some_and(|rest| rest.starts_with(signature));
        if let Some((.., kind)) = UNSUPPORTED.into_iter().find(|(at, signature, _)| matches(*at, signature)) {
            return Err(FileError::Unsupported(kind));
        }

        let declared = Encoding::for_bom(&start).map(|(encoding, _)| encoding).or(args.encoding);
        // ASCII text in UTF-16 is also valid in other encodings, and would give keys with zero bytes.
        if start.contains(&0) && !declared.is_some_and(|encoding| [UTF_8, UTF_16LE, UTF_16BE].contains(&encoding)) {
            return Err(FileError::ZeroBytes);
        }

        // UTF-8 passes through undecoded, so that `row` can tell malformed bytes from a real U+FFFD.
        let encoding = declared.unwrap_or(UTF_8);
        let decoded = DecodeReaderBytesBuilder::new()
            .encoding((encoding != UTF_8).then_some(encoding))
            .utf8_passthru(true)
            .strip_bom(true)
            .build(reader);
        let text = Self::new(Box::new(decoded), max_row);
        Ok(Self { encoding, is_unverified: is_gzip && offset.is_none(), ..text })
    }

    /// Reads UTF-8 text.
    pub(super) fn new(reader: Box<dyn Read>, max_row: u64) -> Self {
        Self {
            reader: BufReader::new(reader),
            encoding: UTF_8,
            is_unverified: false,
            line: 1,
            after_cr: false,
            row: Vec::new(),
            row_line: 1,
            max_row,
        }
    }

    pub(super) fn line(&self) -> u64 {
        self.line
    }

    /// Returns the next `lines` lines with LF endings, without consuming them. The sample ends after the size of a row
    /// without a line break, or twice that in all, so a first and second line of any valid length are complete.
    pub(super) fn sample(&mut self, lines: usize) -> Result<String, FileError> {
        self.finish_crlf()?;
        let mut bytes = Vec::new();
        let mut line_feeds = 0;
        let mut returns = 0;
        let max_row = self.max_row;
        let is_short =
            |seen: usize, length: usize| seen < lines && length as u64 <= max_row * if seen == 0 { 1 } else { 2 };
        while is_short(line_feeds.max(returns), bytes.len()) && self.peek()?.is_some() {
            let chunk = self.reader.buffer();
            line_feeds += chunk.iter().filter(|byte| **byte == b'\n').count();
            returns += chunk.iter().filter(|byte| **byte == b'\r').count();
            bytes.extend_from_slice(chunk);
            self.reader.consume(chunk.len());
        }
        let mut sample = with_line_feeds(&String::from_utf8_lossy(&bytes));
        if let Some((end, _)) = sample.match_indices('\n').nth(lines - 1) {
            sample.truncate(end + 1);
        }
        let rest = std::mem::replace(&mut self.reader, BufReader::new(Box::new(io::empty())));
        self.reader = BufReader::new(Box::new(Cursor::new(bytes).chain(rest)));
        Ok(sample)
    }

    /// Starts a new row at the current position, and returns its line number.
    pub(super) fn start_row(&mut self) -> u64 {
        self.row.clear();
        self.row_line = self.line;
        self.line
    }

    /// Returns the text read since the row started.
    pub(super) fn row(&self) -> Result<&str, RowError> {
        let text = std::str::from_utf8(&self.row).map_err(|_| RowError::NotUtf8)?;
        // The decoder marks malformed input with U+FFFD.
        if self.encoding != UTF_8 && text.contains(char::REPLACEMENT_CHARACTER) {
            return Err(RowError::Undecodable(self.encoding.name()));
        }
        Ok(text)
    }

    /// Returns the row so far with the next few characters, to explain a syntax error at its end.
    pub(super) fn row_and_next(&self) -> String {
        const NEXT_BYTES: usize = 16;
        let next = self.reader.buffer();
        String::from_utf8_lossy(&[&self.row[..], &next[..next.len().min(NEXT_BYTES)]].concat()).into_owned()
    }

    /// Reads the rest of the line as a new row. Returns its line number, or `None` at the end of the file.
    pub(super) fn next_line(&mut self) -> Result<Option<u64>, FileError> {
        self.finish_crlf()?;
        let line = self.start_row();
        while self.line == line && self.advance(usize::MAX).map_err(|error| self.error(error))? > 0 {}
        Ok((!self.row.is_empty()).then_some(line))
    }

    pub(super) fn skip_lines(&mut self, count: u64) -> Result<(), FileError> {
        let until = self.line.saturating_add(count);
        while self.line < until && self.next_line()?.is_some() {}
        Ok(())
    }

    /// Skips any of `bytes`, and returns the next byte without consuming it.
    pub(super) fn skip_any(&mut self, bytes: &[u8]) -> Result<Option<u8>, FileError> {
        while self.peek()?.is_some_and(|byte| bytes.contains(&byte)) {
            self.skip_byte()?;
        }
        self.peek()
    }

    pub(super) fn skip_byte(&mut self) -> Result<(), FileError> {
        self.start_row();
        self.advance(1).map(drop).map_err(|error| self.error(error))
    }

    /// Adds the current row's line number to an error, unless gzip data is damaged at an unknown earlier place.
    pub(super) fn error(&self, source: impl Into<io::Error>) -> FileError {
        match source.into().downcast::<gzip::Damaged>() {
            Ok(damage) => FileError::DamagedStream(damage),
            Err(source) => FileError::Read { line: self.row_line, source },
        }
    }

    fn peek(&mut self) -> Result<Option<u8>, FileError> {
        let next = self.reader.fill_buf().map(|available| available.first().copied());
        next.map_err(|error| self.error(error))
    }

    fn finish_crlf(&mut self) -> Result<(), FileError> {
        if std::mem::take(&mut self.after_cr) && self.peek()? == Some(b'\n') {
            self.reader.consume(1);
        }
        Ok(())
    }

    /// Appends up to `limit` bytes of the current line to the row, and returns their number.
    fn advance(&mut self, limit: usize) -> io::Result<usize> {
        let available = self.reader.fill_buf()?;
        let available = &available[..limit.min(available.len())];
        let end = available.iter().position(|byte| matches!(byte, b'\r' | b'\n'));
        let taken = end.map_or(available, |end| &available[..=end]);
        if end.is_some() && !(self.after_cr && taken == b"\n") {
            self.line += 1;
        }
        self.after_cr = taken.ends_with(b"\r");
        self.row.extend_from_slice(taken);
        let length = taken.len();
        self.reader.consume(length);
        if self.row.len() as u64 > self.max_row {
            let advice = "check for an unclosed quote, or raise the bucket's max_value and max_object";
            return Err(io::Error::other(format!("the row is longer than {}; {advice}", size(self.max_row))));
        }
        Ok(length)
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.advance(buffer.len())?;
        buffer[..length].copy_from_slice(&self.row[self.row.len() - length..]);
        Ok(length)
    }
}

/// Converts CRLF and CR line endings to LF.
pub(super) fn with_line_feeds(text: &str) -> String {
    if text.contains('\r') { text.replace("\r\n", "\n").replace('\r', "\n") } else { text.to_owned() }
}

/// Returns the next `length` bytes of `reader`, which will return them again.
fn look_ahead(reader: &mut Box<dyn Read>, length: u64) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    reader.take(length).read_to_end(&mut start)?;
    let rest = std::mem::replace(reader, Box::new(io::empty()));
    *reader = Box::new(Cursor::new(start.clone()).chain(rest));
    Ok(start)
}
