//! Errors of backups.

use super::archive::ArchiveError;
use super::manifest::ManifestError;
use crate::kv;
use crate::platform::storage::StorageError;
use crate::protocol::ring::NoMajority;
use crate::protocol::snapshot::NAME_MAX;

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
