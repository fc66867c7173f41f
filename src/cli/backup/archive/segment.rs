//! The content of a segment: [`MAGIC`], a checksum of its path and the rest, a version byte, and gzipped JSON lines. The
//! first line is the [`Header`], and each other one a [`Row`].

use std::io::{Read, Write};

use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use object_store::path::Path;
use serde::{Deserialize, Serialize};

use super::row::{KeyState, Row};
use super::{ArchiveError, Omitted};
use crate::cli::backup::repository::read_object;
use crate::cli::backup::{BackupError, Repository};
use crate::cli::export_format::{ExportedKey, ExportedSettings};
use crate::kv::{Change, ChangeCursor, Transactions};
use crate::protocol::ring::BucketKind;
use crate::protocol::types::Key;

const MAGIC: &[u8] = b"quorate archive\n";
const VERSION: u8 = 1;
/// The limit of a segment, also after decompression. A full segment plus a page with the largest object is smaller.
const MAX_BYTES: usize = 1 << 30;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Header {
    /// The position in the feed after the rows.
    pub(super) cursor: ChangeCursor,
    /// The prefix of all keys in the chain.
    pub(crate) prefix: String,
    /// The bucket's settings and indexes.
    pub(crate) bucket: serde_json::Value,
    /// The time for which the archive keeps its points. Release 0.7.0 does not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) keep_ms: Option<u64>,
    /// The keys that the chain lacks up to here. Unknown in a chain that release 0.7.0 has extended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) omitted: Option<Omitted>,
    /// The state of the bucket's transactions after the rows. Releases before 0.9.0 do not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) transactions: Option<Transactions>,
}

impl Header {
    pub(crate) fn transactions(&self) -> Transactions {
        self.transactions.unwrap_or_else(|| self.unrecorded_transactions())
    }

    /// Returns what must be assumed of transactions if a release before 0.9.0 has served or stored a page.
    pub(super) fn unrecorded_transactions(&self) -> Transactions {
        if self.is_linearizable() { Transactions::Unchecked } else { Transactions::None }
    }

    pub(super) fn is_linearizable(&self) -> bool {
        kind_of(&self.bucket) == Some(BucketKind::Linearizable)
    }
}

/// Reads the kind from a bucket's description.
fn kind_of(bucket: &serde_json::Value) -> Option<BucketKind> {
    BucketKind::of_mode(bucket["settings"]["mode"].as_str()?)
}

/// Returns whether the dots of a bucket with this description are the times of its values, which a touch keeps.
pub(super) fn has_timed_dots(bucket: &serde_json::Value) -> bool {
    matches!(kind_of(bucket), Some(BucketKind::Siblings | BucketKind::LastWriteWins))
}

pub(super) fn append_row(rows: &mut Vec<u8>, change: Change, has_timed_dots: bool) {
    let siblings = change.values.unwrap_or_default();
    let row = Row {
        etag: change.etag.map(|etag| etag.to_string()),
        written_ms: siblings.iter().map(|sibling| sibling.written_at).max().or(change.deleted_at).map(|at| at.0),
        assigned_ms: siblings.iter().map(|sibling| sibling.dot.stamp.wall().0).max().filter(|_| has_timed_dots),
        export: ExportedKey::new(&change.key, siblings, ExportedSettings::default()),
    };
    append_line(rows, &row);
}

/// Returns the key and line that a segment would have for a change.
pub(super) fn row_of(change: Change, has_timed_dots: bool) -> (Key, Bytes) {
    let key = change.key.clone();
    let mut line = Vec::new();
    append_row(&mut line, change, has_timed_dots);
    (key, line.into())
}

fn append_line(lines: &mut Vec<u8>, document: &impl Serialize) {
    serde_json::to_writer(&mut *lines, document).expect("strings serialize to a Vec");
    lines.push(b'\n');
}

fn checksum(path: &Path, body: &[u8]) -> [u8; 32] {
    blake3::Hasher::new().update(path.as_ref().as_bytes()).update(body).finalize().into()
}

pub(super) fn encode(path: &Path, header: &Header, rows: &[u8]) -> Vec<u8> {
    let mut first_line = Vec::new();
    append_line(&mut first_line, header);
    let mut encoder = GzEncoder::new(vec![VERSION], Compression::fast());
    let written = encoder.write_all(&first_line).and_then(|()| encoder.write_all(rows));
    let body = written.and_then(|()| encoder.finish()).expect("a Vec accepts every write");
    [MAGIC, &checksum(path, &body), &body].concat()
}

/// A downloaded segment that has not been checked yet.
pub(super) struct Segment {
    pub(super) path: Path,
    pub(super) bytes: Vec<u8>,
}

impl Segment {
    pub(super) async fn download(repository: &Repository, path: Path) -> Result<Self, BackupError> {
        let mut segment = Self { path: path.clone(), bytes: Vec::new() };
        let append = |piece: &[u8]| {
            segment.bytes.extend_from_slice(piece);
            if segment.bytes.len() > MAX_BYTES { Err(segment.damaged("it is too large").into()) } else { Ok(()) }
        };
        if read_object(repository, &path, append).await? {
            Ok(segment)
        } else {
            Err(ArchiveError::Missing(path.into()).into())
        }
    }

    /// Checks the whole segment. Returns its header, and each row's key and line, oldest first.
    pub(super) fn decode(&self) -> Result<(Header, Vec<(Key, Bytes)>), ArchiveError> {
        let parts = self.bytes.strip_prefix(MAGIC).and_then(<[u8]>::split_first_chunk);
        let intact = parts.filter(|(sum, body)| **sum == checksum(&self.path, body));
        let (_, body) = intact.ok_or_else(|| self.damaged("its checksum does not match"))?;
        let compressed =
            body.strip_prefix(&[VERSION]).ok_or_else(|| ArchiveError::NewerFormat(self.path.to_string()))?;
        let mut text = Vec::new();
        let length = GzDecoder::new(compressed).take(MAX_BYTES as u64).read_to_end(&mut text);
        if !length.is_ok_and(|length| length < MAX_BYTES) {
            return Err(self.damaged("it cannot be decompressed"));
        }
        let text = Bytes::from(text);
        let mut lines = text.split_inclusive(|byte| *byte == b'\n');
        let header = lines.next().and_then(|line| serde_json::from_slice(line).ok());
        let rows = lines.map(|line| Some((KeyState::decode(line)?.key, text.slice_ref(line)))).collect();
        header.zip(rows).ok_or_else(|| self.damaged("a line is malformed"))
    }

    fn damaged(&self, cause: &str) -> ArchiveError {
        ArchiveError::Damaged { segment: self.path.to_string(), cause: cause.to_owned() }
    }
}

/// Turns a missing or damaged segment into `None`.
pub(super) fn if_intact(read: Result<Header, BackupError>) -> Result<Option<Header>, BackupError> {
    match read {
        Err(BackupError::Archive(ArchiveError::Missing(_) | ArchiveError::Damaged { .. })) => Ok(None),
        read => read.map(Some),
    }
}
