//! The text of an imported file: decompressed, converted to UTF-8 with LF line endings, and limited in row size.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};

use encoding_rs::{Encoding, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::read::MultiGzDecoder;

use super::args::FileArgs;
use super::error::{FileError, RowError};
use crate::cli::support::output::size;
use crate::cli::support::text_file::detect_encoding;

/// Bytes examined to detect the format and the header.
const SAMPLE_BYTES: u64 = 64 << 10;
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
const UNSUPPORTED: [(&[u8], &str); 6] = [
    (b"PK\x03\x04", "a ZIP archive or an Excel workbook"),
    (b"\xd0\xcf\x11\xe0", "an Excel workbook"),
    (b"\x28\xb5\x2f\xfd", "a zstd file"),
    (b"\xfd7zXZ", "an xz file"),
    (b"PAR1\x15", "a Parquet file"),
    (b"\xff\xfe\0\0", "UTF-32 text"),
];

/// A reader that returns at most one line per call and keeps what it returned since [`Input::start_row`]. Parsers
/// therefore never read past their row, and the row's text and line number are known exactly.
pub(super) struct Input {
    reader: BufReader<Box<dyn Read>>,
    encoding: &'static Encoding,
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
        let mut reader: Box<dyn Read> =
            if is_stdin { Box::new(io::stdin()) } else { Box::new(File::open(&args.path)?) };
        if look_ahead(&mut reader, 2)? == GZIP_MAGIC {
            reader = Box::new(MultiGzDecoder::new(reader));
        }
        let start = look_ahead(&mut reader, 8)?;
        if let Some((_, kind)) = UNSUPPORTED.into_iter().find(|(magic, _)| start.starts_with(magic)) {
            return Err(FileError::Unsupported(kind));
        }
        let has_bom = Encoding::for_bom(&start).is_some();
        let encoding = args.encoding.filter(|_| !has_bom).unwrap_or_else(|| detect_encoding(&start));
        let decoder = DecodeReaderBytesBuilder::new()
            .encoding(Some(encoding).filter(|encoding| *encoding != UTF_8))
            .utf8_passthru(true)
            .strip_bom(true)
            .build(reader);
        Ok(Self {
            reader: BufReader::new(Box::new(decoder)),
            encoding,
            line: 1,
            after_cr: false,
            row: Vec::new(),
            row_line: 1,
            max_row,
        })
    }

    /// Returns the start of the remaining text without consuming it.
    pub(super) fn sample(&mut self) -> Result<String, FileError> {
        self.peek()?;
        let mut rest: Box<dyn Read> =
            Box::new(std::mem::replace(&mut self.reader, BufReader::new(Box::new(io::empty()))));
        let sample = look_ahead(&mut rest, SAMPLE_BYTES)?;
        self.reader = BufReader::new(rest);
        Ok(String::from_utf8_lossy(&sample).replace("\r\n", "\n").replace('\r', "\n"))
    }

    /// Starts a new row at the current position, and returns its line number.
    pub(super) fn start_row(&mut self) -> u64 {
        self.row.clear();
        self.row_line = self.line;
        self.line
    }

    /// Returns the text read since the row started.
    pub(super) fn row(&self) -> Result<&str, RowError> {
        // The decoder substitutes U+FFFD for invalid input.
        let is_intact = |text: &&str| self.encoding == UTF_8 || !text.contains(char::REPLACEMENT_CHARACTER);
        std::str::from_utf8(&self.row).ok().filter(is_intact).ok_or(RowError::Encoding(self.encoding.name()))
    }

    /// Reads the rest of the line as a new row. Returns its line number, or `None` at the end of the file.
    pub(super) fn next_line(&mut self) -> Result<Option<u64>, FileError> {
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

    /// Adds the current row's line number to an error.
    pub(super) fn error(&self, source: impl Into<io::Error>) -> FileError {
        FileError::Read { line: self.row_line, source: source.into() }
    }

    fn peek(&mut self) -> Result<Option<u8>, FileError> {
        let next = self.finish_crlf().and_then(|()| Ok(self.reader.fill_buf()?.first().copied()));
        next.map_err(|error| self.error(error))
    }

    fn finish_crlf(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.after_cr) && self.reader.fill_buf()?.starts_with(b"\n") {
            self.reader.consume(1);
        }
        Ok(())
    }

    /// Appends up to `limit` bytes of the current line to the row, and returns their number.
    fn advance(&mut self, limit: usize) -> io::Result<usize> {
        self.finish_crlf()?;
        let available = self.reader.fill_buf()?;
        let available = &available[..limit.min(available.len())];
        let end = available.iter().position(|byte| matches!(byte, b'\r' | b'\n'));
        let length = end.map_or(available.len(), |end| end + 1);
        self.row.extend_from_slice(&available[..end.unwrap_or(length)]);
        if let Some(end) = end {
            self.after_cr = available[end] == b'\r';
            self.row.push(b'\n');
            self.line += 1;
        }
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

/// Returns the next `length` bytes of `reader`, which will return them again.
fn look_ahead(reader: &mut Box<dyn Read>, length: u64) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    reader.take(length).read_to_end(&mut start)?;
    let rest = std::mem::replace(reader, Box::new(io::empty()));
    *reader = Box::new(Cursor::new(start.clone()).chain(rest));
    Ok(start)
}
