//! Reads small text files as editors save them: UTF-8 with or without a byte order mark (BOM), or UTF-16 with one.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use encoding_rs::UTF_8;

/// Maximum size of a file that is read whole.
const MAX_BYTES: usize = 16 << 20;

const BOM: &str = "\u{feff}";

/// Returns a file's text without a BOM and with LF line endings.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    decode(&read_bounded(path)?)
}

/// Reads a secret. A UTF-8 file keeps its BOM, for the reason given in [`crate::protocol::types::secret`].
pub(crate) fn read_secret(path: &Path) -> io::Result<String> {
    decode_secret(&read_bounded(path)?)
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
    // A BOM overrides UTF-8.
    let (text, encoding, malformed) = UTF_8.decode(bytes);
    let text = text.replace("\r\n", "\n").replace('\r', "\n");

    // ASCII text in UTF-16 is also valid UTF-8.
    let problem = if text.contains('\0') {
        "it has NUL bytes, like UTF-16 without a byte order mark".to_owned()
    } else if malformed {
        let line = 1 + text.lines().take_while(|line| !line.contains(char::REPLACEMENT_CHARACTER)).count();
        format!("line {line} is not valid {}", encoding.name())
    } else {
        return Ok(text);
    };
    Err(io::Error::new(io::ErrorKind::InvalidData, format!("{problem}; save the file as UTF-8")))
}

fn decode_secret(bytes: &[u8]) -> io::Result<String> {
    let text = decode(bytes)?;
    // A BOM on a line of its own is not a secret.
    let after_bom = text.trim_start_matches(BOM);
    if after_bom.lines().next().is_none_or(|line| line.trim().is_empty()) {
        return Ok(after_bom.to_owned());
    }
    Ok(if bytes.starts_with(BOM.as_bytes()) { format!("{BOM}{text}") } else { text })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str) -> [Vec<u8>; 2] {
        [u16::to_le_bytes, u16::to_be_bytes].map(|order| text.encode_utf16().flat_map(order).collect())
    }

    #[test]
    fn encodings_and_line_endings_give_the_same_text() {
        let clean = "a = 'é\u{fffd}'\nb = 1\n";
        for text in ["\n", "\r\n", "\r"].map(|end| clean.replace('\n', end)) {
            let marked = format!("{BOM}{text}");
            for bytes in utf16(&marked).into_iter().chain([text.into_bytes(), marked.into_bytes()]) {
                assert_eq!(decode(&bytes).unwrap(), clean);
            }
        }
    }

    #[test]
    fn other_encodings_are_refused_with_the_cause() {
        for read in [decode, decode_secret] {
            let problem = |bytes: &[u8]| read(bytes).unwrap_err().to_string();
            assert!(problem(b"a\n\xe9\n").starts_with("line 2 is not valid UTF-8"));
            assert!(problem(b"\xff\xfea\0\r\0\0\xd8").starts_with("line 2 is not valid UTF-16LE"));
            for bytes in ["a = 1\n", "a = 'é'\n"].into_iter().flat_map(utf16) {
                assert!(problem(&bytes).contains("UTF-16 without a byte order mark"));
            }
        }
    }

    #[test]
    fn secret_keeps_only_a_utf8_bom_on_its_line() {
        assert_eq!(decode_secret("\u{feff}secret\r\n".as_bytes()).unwrap(), "\u{feff}secret\n");
        assert_eq!(decode_secret("\u{feff}\r\nsecret".as_bytes()).unwrap(), "\nsecret");
        for bytes in utf16("\u{feff}secret\r\n") {
            assert_eq!(decode_secret(&bytes).unwrap(), "secret\n");
        }
    }
}
