//! The kind of a bucket, and the behaviour that follows from it.
//!
//! The layout stores a kind as a [`Role`] and a [`Mode`], and newer kinds as a [`KindCode`] in the bucket's ID. Code
//! that depends on the kind uses [`BucketKind`] instead of comparing those.

use std::time::Duration;

use super::bucket_id::KindCode;
use crate::protocol::causality::MergeRules;
use crate::protocol::causality::mergeable::DataType;
use crate::protocol::ring::{BucketSettings, Mode, Role};
use crate::protocol::types::parse;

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

impl Mode {
    /// Returns the mode's name as used in settings.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Siblings => "siblings",
            Self::Lww => "lww",
        }
    }
}

impl Role {
    pub(crate) const NAMES: [(&str, Self); 2] = [("store", Self::Store), ("cache", Self::Cache)];

    /// Returns the role's name as used in settings.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Store => "store",
            Self::Cache => "cache",
        }
    }
}

impl BucketKind {
    /// The kinds of stores, by their `mode` setting.
    pub(crate) const MODES: [(&str, Self); 6] = [
        ("siblings", Self::Siblings),
        ("lww", Self::LastWriteWins),
        ("linearizable", Self::Linearizable),
        ("counter", Self::Mergeable(DataType::Counter)),
        ("set", Self::Mergeable(DataType::Set)),
        ("map", Self::Mergeable(DataType::Map)),
    ];

    /// Returns the kind of a store with this `mode`, or `None` if only a newer release knows it.
    pub(crate) fn of_mode(mode: &str) -> Option<Self> {
        parse::one_of(mode, &Self::MODES).ok()
    }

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

    /// Returns the `mode` setting of a bucket of this kind. A cache can have either `mode`.
    pub(crate) const fn mode_name(self, mode: Mode) -> &'static str {
        match self.special_mode() {
            Some(name) => name,
            None => mode.as_str(),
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
        self.kind().mode_name(self.mode)
    }

    /// Returns whether releases before 0.3.0 would misread the ID.
    pub(in crate::protocol::ring) fn needs_format_2(&self) -> bool {
        let id = self.decoded_id();
        id.kind != KindCode::NONE || id != id.without_feed()
    }

    /// Returns whether this release knows the bucket's kind.
    pub(in crate::protocol::ring) fn has_known_kind(&self) -> bool {
        self.decoded_id().kind == KindCode::of(self.kind())
    }
}
