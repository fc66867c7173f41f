//! The kind of a bucket, and the behaviour that follows from it.
//!
//! The layout stores a kind as a [`Role`] and a [`Mode`], which are released types, and newer kinds in
//! [`KIND_BITS`] of the bucket's ID. Code that depends on the kind uses
//! [`BucketKind`] instead of comparing those, so that a new kind is added here.

use std::time::Duration;

use super::exclusion::WAS_EMPTY;
use super::feed::FEED_BITS;
use super::transactions::TRANSACTIONS;
use super::{BucketSettings, Layout, Mode, Role};
use crate::protocol::causality::MergeRules;
use crate::protocol::causality::mergeable::DataType;

/// The bits of a bucket ID that hold a kind which has no [`Mode`]. Such a bucket's mode is `Siblings`.
const KIND_BITS: u64 = 0x0f << 56;
const LINEARIZABLE: u64 = 1 << 56;
const COUNTER: u64 = 2 << 56;
const SET: u64 = 3 << 56;
const MAP: u64 = 4 << 56;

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

    /// Returns the bits that a bucket of this kind has in its ID.
    pub(crate) const fn id_bits(self) -> u64 {
        match self {
            Self::Linearizable => LINEARIZABLE,
            Self::Mergeable(DataType::Counter) => COUNTER,
            Self::Mergeable(DataType::Set) => SET,
            Self::Mergeable(DataType::Map) => MAP,
            Self::Siblings | Self::LastWriteWins | Self::Cache => 0,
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

impl Layout {
    /// Returns whether some bucket has a kind or a change feed, which releases before 0.3.0 lack.
    pub(crate) fn needs_bucket_kinds(&self) -> bool {
        self.spec().buckets.values().any(BucketSettings::needs_format_2)
    }
}

impl BucketSettings {
    pub(crate) const fn kind(&self) -> BucketKind {
        match self.id & KIND_BITS {
            LINEARIZABLE => BucketKind::Linearizable,
            COUNTER => BucketKind::Mergeable(DataType::Counter),
            SET => BucketKind::Mergeable(DataType::Set),
            MAP => BucketKind::Mergeable(DataType::Map),
            _ => BucketKind::of(self.role, self.mode),
        }
    }

    /// Returns the ID under which the bucket's other settings are gossiped. It rises when a bucket is created again.
    pub(crate) const fn gossip_id(&self) -> u64 {
        self.id & !(KIND_BITS | FEED_BITS | TRANSACTIONS | WAS_EMPTY)
    }

    /// Returns the `mode` setting.
    pub(crate) const fn mode_name(&self) -> &'static str {
        match self.kind().special_mode() {
            Some(mode) => mode,
            None => self.mode.as_str(),
        }
    }

    /// Returns whether the ID holds a kind, which releases before 0.3.0 would mistake for an ordinary bucket.
    pub(super) const fn has_kind_bits(&self) -> bool {
        self.id & KIND_BITS != 0
    }

    /// Returns whether releases before 0.3.0 would misread the ID.
    pub(super) const fn needs_format_2(&self) -> bool {
        self.id & (KIND_BITS | FEED_BITS) != 0
    }

    /// Returns whether this release knows the bucket's kind.
    pub(super) const fn has_known_kind(&self) -> bool {
        self.id & KIND_BITS == self.kind().id_bits()
    }
}
