//! The requests that `quorate backup` sends to a node, and their bodies.
#![cfg_attr(not(feature = "backup"), allow(dead_code, reason = "each side uses one direction"))]

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum number of bytes that one request reads from a snapshot's file.
pub(crate) const MAX_READ_BYTES: u64 = 8 << 20;

/// One member's part of a snapshot.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct PartDocument {
    /// The text of its `snapshot.json`.
    pub(crate) manifest: String,
    /// The files of its store.
    pub(crate) files: Vec<SnapshotFile>,
}

/// A file of a member's store in a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct SnapshotFile {
    /// The name, without a directory.
    pub(crate) name: String,
    /// The size.
    pub(crate) bytes: u64,
    /// The BLAKE3 hash, in hex.
    pub(crate) checksum: String,
}

/// The report of a complete backup.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CompletionDocument {
    /// The start of its snapshot (RFC 3339).
    pub(crate) began: String,
}

/// Some pages of a large collection from a backup, in their stored form.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PagesDocument {
    /// The collection's key, in base64url.
    pub(crate) key_b64: String,
    /// The ID that the pages get, in hex. All requests for one collection have the same.
    pub(crate) tree: String,
    /// Each page's number, and its contents in base64url.
    pub(crate) pages: Vec<(usize, String)>,
    /// In the last request, the key's entry with the root of the pages, in base64url.
    #[serde(default)]
    pub(crate) entry_b64: Option<String>,
    /// Whether to replace a value that the key has.
    #[serde(default)]
    pub(crate) overwrite: bool,
}

/// The effect of a request with pages.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub(crate) enum PagesOutcome {
    /// The pages, and the entry if there is one, are stored.
    Stored,
    /// Nothing is stored, because the key has a value.
    KeyExists,
    /// Nothing is stored, because a collection has this tree ID. Start again with another.
    TreeInUse,
}
