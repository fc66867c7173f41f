//! The kind of a bucket, and the behaviour that follows from it.
//!
//! The layout stores a kind as a [`Role`] and a [`Mode`], and newer kinds as a [`KindCode`] in the bucket's ID. Code
//! that depends on the kind uses [`BucketKind`] instead of comparing those.

use std::time::Duration;

use super::bucket_id::KindCode;
use crate::protocol::causality::MergeRules;
use crate::protocol::causality::mergeable::DataType;
use crate::protocol::ring::{BucketSettings, Mode, Role};

/// A bucket's content type and conflict rule, which are fixed when the bucket is configured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BucketKind {
    /// Stored values, of which all concurrent ones are kept.
    Siblings,
    /// Stored values, of which the latest is kept.
    LastWriteWins,
    /// Entries in memory. Replicas store nothing under the bucket's name.
    Cache,
    /// Stored values that change by consensus.
    Linearizable,
    /// Counters, sets or maps, whose concurrent updates are combined.
    Mergeable(DataType),
}

impl BucketKind {
    pub(crate) const fn of(role: Role, mode: Mode) -> Self {
        match (role, mode) {
            (Role::Store, Mode::Siblings) => Self::Siblings,
            (Role::Store, Mode::Lww) => Self::LastWriteWins,
            (Role::Cache, _) => Self::Cache,
        }
    }

    /// Returns the `mode` of a kind that stores objects of its own form. Such a bucket must start empty, and releases
    /// before 0.3.0 do not support it.
    pub(crate) const fn special_mode(self) -> Option<&'static str> {
        match self {
            Self::Linearizable => Some("linearizable"),
            Self::Mergeable(data_type) => Some(data_type.name()),
            Self::Siblings | Self::LastWriteWins | Self::Cache => None,
        }
    }

    pub(crate) const fn data_type(self) -> Option<DataType> {
        if let Self::Mergeable(data_type) = self { Some(data_type) } else { None }
    }

    pub(crate) const fn is_cache(self) -> bool {
        matches!(self, Self::Cache)
    }

    /// Returns whether the bucket can be the backing bucket of a cache.
    pub(crate) const fn can_back_cache(self) -> bool {
        match self {
            Self::Siblings | Self::LastWriteWins => true,
            Self::Cache | Self::Linearizable | Self::Mergeable(_) => false,
        }
    }

    /// Returns the rules by which coordinators, replicas, hints and repair merge the bucket's objects.
    pub(crate) const fn merge_rules(self, idempotency_window: Duration) -> MergeRules {
        let last_write_wins = match self {
            Self::LastWriteWins => true,
            Self::Siblings | Self::Cache | Self::Linearizable | Self::Mergeable(_) => false,
        };
        MergeRules { last_write_wins, idempotency_window }
    }
}

impl BucketSettings {
    pub(crate) const fn kind(&self) -> BucketKind {
        match self.decoded_id().kind.decode() {
            Some(kind) => kind,
            None => BucketKind::of(self.role, self.mode),
        }
    }

    /// Records `kind` in the ID. The caller sets the role and mode.
    pub(crate) fn set_kind_code(&mut self, kind: BucketKind) {
        self.update_id(|id| id.kind = KindCode::of(kind));
    }

    /// Returns the `mode` setting.
    pub(crate) const fn mode_name(&self) -> &'static str {
        match self.kind().special_mode() {
            Some(mode) => mode,
            None => self.mode.as_str(),
        }
    }

    /// Returns whether the ID holds a kind, which releases before 0.3.0 would mistake for an ordinary bucket.
    pub(super) fn has_kind_code(&self) -> bool {
        self.decoded_id().kind != KindCode::NONE
    }

    /// Returns whether releases before 0.3.0 would misread the ID.
    pub(in crate::protocol::ring) fn needs_format_2(&self) -> bool {
        let id = self.decoded_id();
        self.has_kind_code() || id != id.without_feed()
    }

    /// Returns whether this release knows the bucket's kind.
    pub(in crate::protocol::ring) fn has_known_kind(&self) -> bool {
        self.decoded_id().kind == KindCode::of(self.kind())
    }
}
