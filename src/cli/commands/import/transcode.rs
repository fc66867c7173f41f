//! Converts text to UTF-8 and removes its byte order mark.

use std::io::{self, BufRead, BufReader, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding};

/// Replaces malformed input. Unlike U+FFFD it cannot occur in valid text, so only rows with malformed input are rejected.
const MALFORMED: u8 = 0xff;
const BUFFER_BYTES: usize = 16 << 10;

pub(super) struct Transcoder<R> {
    source: BufReader<R>,
    /// `None` at the end of the input.
    decoder: Option<Decoder>,
    decoded: Vec<u8>,
    unread: std::ops::Range<usize>,
}

impl<R: Read> Transcoder<R> {
    pub(super) fn new(source: R, encoding: &'static Encoding) -> Self {
        let decoder = Some(encoding.new_decoder_with_bom_removal());
        Self { source: BufReader::new(source), decoder, decoded: vec![0; BUFFER_BYTES + 1], unread: 0..0 }
    }
}

impl<R: Read> Read for Transcoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty()
            && let Some(decoder) = &mut self.decoder
        {
            let encoded = self.source.fill_buf()?;
            let is_last = encoded.is_empty();
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(encoded, &mut self.decoded[..BUFFER_BYTES], is_last);
            self.source.consume(read);
            self.unread = 0..written;
            match result {
                DecoderResult::Malformed(..) => {
                    self.decoded[written] = MALFORMED;
                    self.unread.end += 1;
                }
                DecoderResult::InputEmpty if is_last => self.decoder = None,
                DecoderResult::InputEmpty | DecoderResult::OutputFull => {}
            }
        }
        let length = (&self.decoded[self.unread.clone()]).read(buffer)?;
        self.unread.start += length;
        Ok(length)
    }
}
