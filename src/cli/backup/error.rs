//! Errors of backups and archives.

use std::time::Duration;

use crate::kv;
use crate::kv::wire::date::rfc3339;
use crate::platform::storage::StorageError;
use crate::protocol::ring::NoMajority;
use crate::protocol::snapshot::NAME_MAX;
use crate::protocol::types::{Bucket, Wall};

/// The format of the manifests that this release writes and reads.
pub(super) const FORMAT: u64 = 1;
pub(super) const MAX_MANIFEST_BYTES: u64 = 256 << 20;

#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    /// The message does not quote the URL, which may have a password.
    #[error("invalid backup URL: {0}")]
    Url(&'static str),
    #[error(
        "a backup name must be 1 to {NAME_MAX} letters, digits, '.', '_' or '-' and must not start with '.', got {0:?}"
    )]
    Name(String),
    /// `cause` has no credentials.
    #[error("cannot use {location}: {cause}")]
    Store { location: String, cause: String },
    #[error("{location} rejects the credentials: {cause}")]
    Credentials { location: String, cause: String },
    #[error("there is no directory {0}")]
    NoDirectory(String),
    #[error("there is no backup named {0}")]
    NotFound(String),
    #[error("backup {0} is unfinished")]
    Unfinished(String),
    #[error("a complete backup named {0} already exists")]
    Exists(String),
    #[error("backup {0} was deleted or pruned while it ran")]
    Abandoned(String),
    #[error("the manifest {object} {source}")]
    Manifest { object: String, source: ManifestError },
    #[error("the object files/{checksum}-*, which holds {file} of {member}, is missing")]
    Missing { member: String, file: String, checksum: String },
    #[error("the object {object}, which holds {file} of {member}, has changed: its checksum does not match")]
    Changed { member: String, file: String, object: String },
    #[error("the part of {member} is damaged: {cause}")]
    DamagedPart { member: String, cause: String },
    #[error("{file} in the snapshot on {member} does not match its checksum")]
    DamagedSnapshot { member: String, file: String },
    #[error("the backup has no part of {member:?}; it has those of {}", .present.join(", "))]
    NoPart { member: String, present: Vec<String> },
    #[error("too few parts remain: {0}")]
    TooFewParts(#[from] NoMajority),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Cluster(#[from] kv::Error),
    /// A failure of this machine's disk.
    #[error(transparent)]
    Local(#[from] StorageError),
}

impl BackupError {
    /// Returns whether this is the loss of a store's options, which only `quorate restore` and `verify` need.
    pub(crate) fn is_about_options(&self) -> bool {
        matches!(self, Self::Missing { file, .. } | Self::Changed { file, .. } if file.starts_with("OPTIONS-"))
    }

    pub(super) fn damaged_part(member: &str, cause: &impl std::fmt::Display) -> Self {
        Self::DamagedPart { member: member.to_owned(), cause: cause.to_string() }
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ManifestError {
    #[error("is not a valid manifest: {0}")]
    Json(#[from] serde_json::Error),
    #[error("has format {0}, but this version of Quorate reads only format {FORMAT}; use a later one")]
    Format(u64),
    #[error("has changed: its checksum does not match")]
    Checksum,
    #[error("is missing")]
    Missing,
    #[error("belongs to an earlier backup of this name; delete that object")]
    OtherBackup,
    #[error("is larger than {MAX_MANIFEST_BYTES} bytes")]
    TooLarge,
    #[error("has an invalid {0}")]
    Invalid(&'static str),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ArchiveError {
    #[error("the archive has no restore point of bucket {0}")]
    NoPoint(Bucket),
    #[error("the archive of this bucket has no chain {0:?}")]
    NoChain(String),
    #[error("{} is before the first restore point, which ends at {}", rfc3339(*.time), rfc3339(*.first))]
    TooEarly { time: Wall, first: Wall },
    #[error("the restore point nearest to {} is from {}, and the changes between them are unknown", rfc3339(*.time), rfc3339(*.nearest))]
    Gap { time: Wall, nearest: Wall },
    #[error("the time is ambiguous, because several clusters have archived this bucket: {0}")]
    SeveralClusters(String),
    #[error("the time is ambiguous, because the clock was set back and passed it twice: {0}")]
    RepeatedTime(String),
    #[error("the bucket may have been purged or lost between {} and {}, when its feed was interrupted", rfc3339(*.from), rfc3339(*.to))]
    Interrupted { from: Wall, to: Wall },
    #[error("a release before 0.9.0 has archived this point, so it may have only a part of a transaction")]
    UncheckedTransactions,
    #[error("the segment {0} is missing")]
    Missing(String),
    #[error("the segment {segment} is damaged: {cause}")]
    Damaged { segment: String, cause: String },
    #[error("the segment {0} was written by a newer release")]
    NewerFormat(String),
    #[error("this archive has the keys with the prefix {0:?}, which does not match --prefix")]
    OtherPrefix(String),
    #[error("{0}")]
    Omitted(String),
    #[error("the change feed did not report the period that its page covers")]
    NoCoverage,
    #[error("this machine's clock differs from the cluster's by {0:.1?}, so the follower stores nothing")]
    ClockSkew(Duration),
}
