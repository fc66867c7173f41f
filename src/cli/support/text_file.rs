//! Reads small text files as editors save them: UTF-8 or UTF-16, with or without a byte order mark (BOM).

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// Maximum size of a file that is read whole.
const MAX_BYTES: usize = 16 << 20;

/// Returns a file's text without a BOM and with LF line endings.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    decode(&read_bounded(path)?)
}

/// Reads a secret. A UTF-8 file keeps its BOM, for the reason given in [`crate::protocol::types::secret`].
pub(crate) fn read_secret(path: &Path) -> io::Result<String> {
    let text = String::from_utf8(read_bounded(path)?).or_else(|error| decode(error.as_bytes()))?;
    // A BOM on a line of its own is not a secret.
    let after_bom = text.trim_start_matches('\u{feff}');
    let starts_blank = after_bom.lines().next().is_none_or(|line| line.trim().is_empty());
    Ok(if starts_blank { after_bom.to_owned() } else { text })
}

/// Detects the encoding from a BOM, or from the zero bytes that ASCII characters have in UTF-16.
pub(crate) fn detect_encoding(start: &[u8]) -> &'static Encoding {
    match (Encoding::for_bom(start), start) {
        (Some((encoding, _)), _) => encoding,
        (None, [1..=255, 0, 1..=255, 0, ..]) => UTF_16LE,
        (None, [0, 1..=255, 0, 1..=255, ..]) => UTF_16BE,
        (None, _) => UTF_8,
    }
}

fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_BYTES {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("it exceeds {} MiB", MAX_BYTES >> 20)));
    }
    Ok(bytes)
}

fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, encoding, malformed) = detect_encoding(bytes).decode(bytes);
    if malformed {
        let line = 1 + text.lines().take_while(|line| !line.contains(char::REPLACEMENT_CHARACTER)).count();
        let problem = format!("line {line} is not valid {}; save the file as UTF-8", encoding.name());
        return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
    }
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodings_and_line_endings_give_the_same_text() {
        for text in ["a = 'é'\n", "\u{feff}a = 'é'\r\n"] {
            let utf16 = |order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect::<Vec<u8>>();
            for bytes in [text.as_bytes().to_vec(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                assert_eq!(decode(&bytes).unwrap(), "a = 'é'\n");
            }
        }
        assert!(decode(b"a\n\xe9\n").unwrap_err().to_string().starts_with("line 2 is not valid UTF-8"));
    }
}
