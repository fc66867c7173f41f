//! The kind of a bucket, and the behaviour that follows from it.
//!
//! The layout stores a kind as a [`Role`] and a [`Mode`], which are released types. Code that depends on the kind uses
//! [`BucketKind`] instead of comparing those, so that a new kind is added here.

use std::time::Duration;

use super::{BucketSettings, Mode, Role};
use crate::causality::MergeRules;

/// A bucket's content type and conflict rule, which are fixed when the bucket is configured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BucketKind {
    /// Stored values, of which all concurrent ones are kept.
    Siblings,
    /// Stored values, of which the latest is kept.
    LastWriteWins,
    /// Entries in memory. Replicas store nothing under the bucket's name.
    Cache,
}

impl BucketKind {
    pub(crate) const fn of(role: Role, mode: Mode) -> Self {
        match (role, mode) {
            (Role::Store, Mode::Siblings) => Self::Siblings,
            (Role::Store, Mode::Lww) => Self::LastWriteWins,
            (Role::Cache, _) => Self::Cache,
        }
    }

    pub(crate) const fn is_cache(self) -> bool {
        matches!(self, Self::Cache)
    }

    /// Returns whether the bucket can be the backing bucket of a cache.
    pub(crate) const fn can_back_cache(self) -> bool {
        match self {
            Self::Siblings | Self::LastWriteWins => true,
            Self::Cache => false,
        }
    }

    /// Returns the rules by which coordinators, replicas, hints and repair merge the bucket's objects.
    pub(crate) const fn merge_rules(self, idempotency_window: Duration) -> MergeRules {
        let last_write_wins = match self {
            Self::LastWriteWins => true,
            Self::Siblings | Self::Cache => false,
        };
        MergeRules { last_write_wins, idempotency_window }
    }
}

impl BucketSettings {
    pub(crate) const fn kind(&self) -> BucketKind {
        BucketKind::of(self.role, self.mode)
    }
}
