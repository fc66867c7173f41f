//! Snapshot manifest: a JSON file stored with each member's copy. The files differ only in `member`.

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Manifest format version.
pub(crate) const FORMAT: u32 = 1;
/// Maximum length of a snapshot name in bytes.
pub(crate) const NAME_MAX: usize = 64;

/// Description of a complete cluster snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Manifest {
    /// Manifest format version.
    pub format: u32,
    /// Quorate version that wrote the snapshot.
    pub version: String,
    /// Random snapshot ID, as 32 hexadecimal digits.
    pub id: String,
    /// Human-readable snapshot name.
    pub name: String,
    /// Start time (RFC 3339). The snapshot contains every write acknowledged before it.
    pub began: String,
    /// The cluster's id.
    pub cluster: String,
    /// The cluster's name.
    pub cluster_name: String,
    /// Member whose copy this manifest is stored with.
    pub member: String,
    /// All members, each with a copy of its own.
    pub members: Vec<MemberCopy>,
    /// The version of the cluster's layout.
    pub layout: u64,
    /// Highest layout version that any member's copy may contain.
    pub newest: u64,
    /// The layout in its storage encoding, as hexadecimal.
    pub encoded: String,
}

/// One member's part of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MemberCopy {
    /// The member's name.
    pub name: String,
    /// The member's store ID.
    pub store: String,
    /// Total size of the copy's files in bytes.
    pub bytes: u64,
    /// Bytes not shared with earlier snapshots, which is the additional disk space used.
    pub new_bytes: u64,
}

/// Error from decoding a snapshot manifest.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ManifestError {
    /// The bytes are not valid manifest JSON.
    #[error("invalid snapshot manifest: {0}")]
    Unreadable(String),
    /// The manifest has an unsupported format version.
    #[error(
        "the manifest has format {0}, but this version of Quorate supports only format {FORMAT}; use the version \
     that wrote it, or a later one"
    )]
    Format(u32),
}

/// Returns whether `name` is a valid snapshot name, which must be safe to use as a directory name.
#[must_use]
pub(crate) fn is_valid_name(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=NAME_MAX).contains(&name.len()) && name.bytes().all(plain) && !name.starts_with('.')
}

impl Manifest {
    /// Serializes the manifest as JSON.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        // Serializing strings, numbers and lists cannot fail.
        serde_json::to_vec_pretty(self).unwrap_or_default()
    }

    /// Parses a manifest, ignoring fields added by later releases.
    pub fn decode(bytes: &[u8]) -> Result<Self, ManifestError> {
        let manifest: Self =
            serde_json::from_slice(bytes).map_err(|error| ManifestError::Unreadable(error.to_string()))?;
        if manifest.format == FORMAT { Ok(manifest) } else { Err(ManifestError::Format(manifest.format)) }
    }

    /// Returns the encoded layout, or `None` if it is not valid hexadecimal.
    #[must_use]
    pub fn layout_bytes(&self) -> Option<Vec<u8>> {
        let digit = |digit: &u8| char::from(*digit).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
        let (pairs, rest) = self.encoded.as_bytes().as_chunks::<2>();
        let bytes = pairs.iter().map(|[high, low]| Some(digit(high)? << 4 | digit(low)?)).collect();
        if rest.is_empty() { bytes } else { None }
    }

    /// Stores the encoded layout as hexadecimal.
    pub(crate) fn set_layout_bytes(&mut self, bytes: &[u8]) {
        self.encoded = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]).map(hex_digit).collect();
    }
}

fn hex_digit(half: u8) -> char {
    char::from_digit(u32::from(half), 16).unwrap_or('0')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_round_trips_and_ignores_unknown_fields() {
        let mut manifest = Manifest { format: FORMAT, name: "monday".into(), layout: 3, ..Manifest::default() };
        manifest.members.push(MemberCopy { name: "n1".into(), bytes: 9, ..MemberCopy::default() });
        manifest.set_layout_bytes(&[0, 1, 0xAB, 0xFF]);
        assert_eq!(manifest.encoded, "0001abff");
        assert_eq!(manifest.layout_bytes(), Some(vec![0, 1, 0xAB, 0xFF]));
        let text = String::from_utf8(manifest.encode()).unwrap();
        let later = text.replacen('{', "{\"colour\": \"blue\",", 1);
        assert_eq!(Manifest::decode(later.as_bytes()), Ok(manifest.clone()));
        let other = text.replacen("\"format\": 1", "\"format\": 2", 1);
        assert_eq!(Manifest::decode(other.as_bytes()), Err(ManifestError::Format(2)));
        assert!(matches!(Manifest::decode(b"{}"), Err(ManifestError::Unreadable(_))));
        for invalid in ["0", "0g", "zz"] {
            manifest.encoded = invalid.into();
            assert_eq!(manifest.layout_bytes(), None, "{invalid}");
        }
    }

    #[test]
    fn snapshot_name_must_be_a_safe_directory_name() {
        for name in ["monday", "2026-01-01T00.00", "a", &"x".repeat(NAME_MAX)] {
            assert!(is_valid_name(name), "{name}");
        }
        for name in ["", ".", "..", ".hidden", "a/b", "a b", "ä", "a\0", &"x".repeat(NAME_MAX + 1)] {
            assert!(!is_valid_name(name), "{name}");
        }
    }
}
