//! Decompresses gzip. A checksum follows the data that it covers, so damage shows only at the end of a member.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Seek, SeekFrom};

use flate2::bufread::GzDecoder;

pub(super) const MAGIC: &[u8] = b"\x1f\x8b";

/// The cause of an I/O error from [`Members`] if the data is at fault.
#[derive(Debug, thiserror::Error)]
#[error("the gzip data is damaged or truncated ({0})")]
pub(super) struct Damaged(io::Error);

/// A reader of concatenated gzip members. Zero bytes may follow a member, as tapes and block devices leave them.
pub(super) struct Members<R> {
    /// `None` after the last member.
    member: Option<GzDecoder<BufReader<R>>>,
}

impl<R: Read> Members<R> {
    pub(super) fn new(reader: R) -> Self {
        Self { member: Some(GzDecoder::new(BufReader::new(reader))) }
    }

    fn decompress(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(member) = &mut self.member {
            let length = member.read(buffer)?;
            if length > 0 || buffer.is_empty() {
                return Ok(length);
            }

            let has_more = skip_zeros(member.get_mut())?;
            if let Some(ended) = self.member.take()
                && has_more
            {
                self.member = Some(GzDecoder::new(ended.into_inner()));
            }
        }
        Ok(0)
    }
}

impl<R: Read> Read for Members<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.decompress(buffer).map_err(|error| match error.kind() {
            ErrorKind::InvalidInput | ErrorKind::InvalidData | ErrorKind::UnexpectedEof => {
                io::Error::other(Damaged(error))
            }
            _ => error,
        })
    }
}

/// Checks every checksum from the offset `start`, and restores the file's position.
pub(super) fn verify(mut file: &File, start: u64) -> io::Result<()> {
    let position = file.stream_position()?;
    file.seek(SeekFrom::Start(start))?;
    io::copy(&mut Members::new(file), &mut io::sink())?;
    file.seek(SeekFrom::Start(position)).map(drop)
}

/// Skips zero bytes, and returns whether other data follows.
fn skip_zeros(reader: &mut impl BufRead) -> io::Result<bool> {
    loop {
        let available = reader.fill_buf()?;
        match available.iter().take_while(|byte| **byte == 0).count() {
            0 => return Ok(!available.is_empty()),
            zeros => reader.consume(zeros),
        }
    }
}
