//! Reads certificate, key and token files.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Maximum size of a certificate, key or token file.
pub(crate) const MAX_BYTES: usize = 4 << 20;

/// A file that cannot be used. The message never quotes the contents, which may be secret.
#[derive(Debug, thiserror::Error)]
#[error("{name}: {cause}")]
pub(crate) struct FileError {
    name: String,
    cause: Box<dyn std::error::Error + Send + Sync>,
}

impl FileError {
    pub(crate) fn new(path: &Path, cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self { name: printable_name(path), cause: cause.into() }
    }
}

/// Returns a file's name for an error message. Users sometimes give a secret in place of its file, and a base64 secret
/// can look like a path, so the name is shown only if the file or one of its directories exists.
pub(crate) fn printable_name(path: &Path) -> String {
    // The root directory always exists, so it proves nothing.
    if path.ancestors().any(|known| known.parent().is_some() && known.symlink_metadata().is_ok()) {
        path.display().to_string()
    } else {
        "the file (name not shown, in case it is the secret itself)".to_owned()
    }
}

/// Returns a file's lines without indentation or byte order marks, each ending in LF.
pub(crate) fn read(path: &Path) -> Result<String, FileError> {
    let text = read_utf8(path).map_err(|error| FileError::new(path, error))?;
    let lines = text.lines().flat_map(|line| line.split('\r'));
    // Concatenating PEM files can leave a mark on any line.
    Ok(lines.flat_map(|line| [line.trim_start_matches('\u{feff}').trim(), "\n"]).collect())
}

fn read_utf8(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_BYTES {
        return Err(io::Error::other(format!("the file exceeds {} MiB", MAX_BYTES >> 20)));
    }
    let text = String::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    text.ok_or_else(|| io::Error::other("not UTF-8 text; save the file as UTF-8, or convert DER or PKCS#12 to PEM"))
}
