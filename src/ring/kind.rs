//! The kind of a bucket, and the behaviour that follows from it.
//!
//! The layout stores a kind as a [`Role`] and a [`Mode`], which are released types, and newer kinds in
//! [`KIND_BITS`] of the bucket's ID. Code that depends on the kind uses
//! [`BucketKind`] instead of comparing those, so that a new kind is added here.

use std::time::Duration;

use super::{BucketSettings, Layout, Mode, Role};
use crate::causality::MergeRules;

/// The bits of a bucket ID that hold a kind which has no [`Mode`]. Such a bucket's mode is `Siblings`.
const KIND_BITS: u64 = 0x7f << 56;
const LINEARIZABLE: u64 = 1 << 56;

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
            Self::Siblings | Self::LastWriteWins | Self::Cache => 0,
        }
    }

    pub(crate) const fn is_cache(self) -> bool {
        matches!(self, Self::Cache)
    }

    /// Returns whether the bucket can be the backing bucket of a cache.
    pub(crate) const fn can_back_cache(self) -> bool {
        match self {
            Self::Siblings | Self::LastWriteWins => true,
            Self::Cache | Self::Linearizable => false,
        }
    }

    /// Returns the rules by which coordinators, replicas, hints and repair merge the bucket's objects.
    pub(crate) const fn merge_rules(self, idempotency_window: Duration) -> MergeRules {
        let last_write_wins = match self {
            Self::LastWriteWins => true,
            Self::Siblings | Self::Cache | Self::Linearizable => false,
        };
        MergeRules { last_write_wins, idempotency_window }
    }
}

impl Layout {
    /// Returns whether some bucket has a kind that releases before 0.3.0 lack.
    pub(crate) fn needs_bucket_kinds(&self) -> bool {
        self.spec().buckets.values().any(BucketSettings::has_kind_bits)
    }
}

impl BucketSettings {
    pub(crate) const fn kind(&self) -> BucketKind {
        match self.id & KIND_BITS {
            LINEARIZABLE => BucketKind::Linearizable,
            _ => BucketKind::of(self.role, self.mode),
        }
    }

    /// Returns the ID under which the bucket's other settings are gossiped. It rises when a bucket is created again.
    pub(crate) const fn gossip_id(&self) -> u64 {
        self.id & !KIND_BITS
    }

    /// Returns the `mode` setting.
    pub(crate) const fn mode_name(&self) -> &'static str {
        match self.kind() {
            BucketKind::Linearizable => "linearizable",
            _ => self.mode.as_str(),
        }
    }

    /// Returns whether the ID holds a kind, which releases before 0.3.0 would mistake for an ordinary bucket.
    pub(super) const fn has_kind_bits(&self) -> bool {
        self.id & KIND_BITS != 0
    }

    /// Returns whether this release knows the bucket's kind.
    pub(super) const fn has_known_kind(&self) -> bool {
        self.id & KIND_BITS == self.kind().id_bits()
    }
}
