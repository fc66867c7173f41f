//! The encodings of a bucket's ID and generation.
//!
//! A layout's stored format has no fields for the later settings of [`BucketSettings`], and packs them into these two numbers.
//! Both are stored and sent to peers. Only this module knows their bits.

use super::grouping::Delimiter;
use crate::protocol::causality::mergeable::DataType;
use crate::protocol::ring::{BucketKind, BucketSettings};

const CREATED_IN_MASK: u64 = 0xffff_ffff;
const FEED_STARTS_SHIFT: u32 = 32;
const FEED_STARTS_MASK: u64 = 0xff_ffff;
const KIND_SHIFT: u32 = 56;
const KIND_MASK: u64 = 0x0f;
const WAS_EMPTY: u64 = 1 << 60;
const TRANSACTIONS: u64 = 1 << 61;
const FEED: u64 = 1 << 62;
const PLACEHOLDER: u64 = 1 << 63;

/// The first wide generation. It is below 2^53, so that JSON numbers hold a generation exactly.
const WIDE: u64 = 1 << 48;

/// The contents of [`BucketSettings::id`], from the lowest bits up. The cluster's default settings have the default ID.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(in crate::protocol::ring) struct BucketId {
    /// The version of the layout that created the entry.
    pub(super) created_in: u64,
    /// The number of times that the change feed has been started. It wraps at 2^24.
    pub(super) feed_starts: u64,
    pub(in crate::protocol::ring) kind: KindCode,
    /// Whether the bucket had no data when it got its replica counts.
    pub(in crate::protocol::ring) was_empty: bool,
    /// Whether the bucket may hold locks and has a hidden bucket.
    pub(in crate::protocol::ring) has_transactions: bool,
    /// Whether the bucket has `changes=true`.
    pub(super) has_feed: bool,
    /// Whether the entry only preserves the generation of a deleted or purged bucket.
    pub(in crate::protocol::ring) is_placeholder: bool,
}

impl BucketId {
    #[inline]
    pub(in crate::protocol::ring) const fn decode(bits: u64) -> Self {
        Self {
            created_in: bits & CREATED_IN_MASK,
            feed_starts: (bits >> FEED_STARTS_SHIFT) & FEED_STARTS_MASK,
            kind: KindCode((bits >> KIND_SHIFT) & KIND_MASK),
            was_empty: bits & WAS_EMPTY != 0,
            has_transactions: bits & TRANSACTIONS != 0,
            has_feed: bits & FEED != 0,
            is_placeholder: bits & PLACEHOLDER != 0,
        }
    }

    #[inline]
    pub(in crate::protocol::ring) fn encode(self) -> u64 {
        let flag = |is_set, bit| if is_set { bit } else { 0 };
        self.created_in
            | ((self.feed_starts & FEED_STARTS_MASK) << FEED_STARTS_SHIFT)
            | (self.kind.0 << KIND_SHIFT)
            | flag(self.was_empty, WAS_EMPTY)
            | flag(self.has_transactions, TRANSACTIONS)
            | flag(self.has_feed, FEED)
            | flag(self.is_placeholder, PLACEHOLDER)
    }

    /// Returns the ID that the bucket would have if it had never had a change feed.
    pub(in crate::protocol::ring) const fn without_feed(self) -> Self {
        Self { has_feed: false, feed_starts: 0, ..self }
    }
}

/// The number of a kind that role and mode cannot express. Such a bucket's mode is `Siblings`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(in crate::protocol::ring) struct KindCode(u64);

impl KindCode {
    /// The code of every kind that follows from role and mode.
    pub(in crate::protocol::ring) const NONE: Self = Self(0);

    pub(in crate::protocol::ring) const fn of(kind: BucketKind) -> Self {
        match kind {
            BucketKind::Siblings | BucketKind::LastWriteWins | BucketKind::Cache => Self::NONE,
            BucketKind::Linearizable => Self(1),
            BucketKind::Mergeable(DataType::Counter) => Self(2),
            BucketKind::Mergeable(DataType::Set) => Self(3),
            BucketKind::Mergeable(DataType::Map) => Self(4),
        }
    }

    /// Returns `None` for [`Self::NONE`], and for a kind of a newer release.
    #[inline]
    pub(in crate::protocol::ring) const fn decode(self) -> Option<BucketKind> {
        match self.0 {
            1 => Some(BucketKind::Linearizable),
            2 => Some(BucketKind::Mergeable(DataType::Counter)),
            3 => Some(BucketKind::Mergeable(DataType::Set)),
            4 => Some(BucketKind::Mergeable(DataType::Map)),
            _ => None,
        }
    }
}

/// The contents of [`BucketSettings::generation`].
///
/// A generation starts as a plain count. From the first delimiter on it is `WIDE | count << 8 | delimiter`, with a zero
/// byte for none, so it still only rises.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::protocol::ring) struct Generation {
    /// The number of generations before this one.
    pub(in crate::protocol::ring) count: u64,
    pub(super) delimiter: Option<Delimiter>,
    /// Whether the bucket has, or once had, a delimiter.
    pub(super) is_wide: bool,
}

impl Generation {
    #[inline]
    pub(in crate::protocol::ring) const fn decode(bits: u64) -> Self {
        if bits < WIDE {
            return Self { count: bits, delimiter: None, is_wide: false };
        }
        let delimiter = match bits as u8 {
            0 => None,
            byte => Some(Delimiter(byte)),
        };
        Self { count: (bits - WIDE) >> 8, delimiter, is_wide: true }
    }

    pub(in crate::protocol::ring) fn encode(self) -> u64 {
        if self.is_wide {
            WIDE + (self.count << 8) + u64::from(self.delimiter.map_or(0, Delimiter::byte))
        } else {
            self.count
        }
    }

    pub(in crate::protocol::ring) const fn next(self, delimiter: Option<Delimiter>) -> Self {
        Self { count: self.count + 1, delimiter, is_wide: self.is_wide || delimiter.is_some() }
    }
}

impl BucketSettings {
    #[inline]
    pub(in crate::protocol::ring) const fn decoded_id(&self) -> BucketId {
        BucketId::decode(self.id)
    }

    pub(super) fn update_id(&mut self, update: impl FnOnce(&mut BucketId)) {
        let mut id = self.decoded_id();
        update(&mut id);
        self.id = id.encode();
    }

    /// Returns the ID under which the bucket's other settings are gossiped. It rises when a bucket is created again.
    pub(crate) const fn gossip_id(&self) -> u64 {
        self.id & (PLACEHOLDER | CREATED_IN_MASK)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert_eq, proptest};

    use super::*;

    #[test]
    fn each_field_has_its_stored_bits() {
        let zero = BucketId::default();
        for (id, bits) in [
            (zero, 0),
            (BucketId { created_in: 0xffff_ffff, ..zero }, 0x0000_0000_ffff_ffff),
            (BucketId { feed_starts: 0xff_ffff, ..zero }, 0x00ff_ffff_0000_0000),
            (BucketId { kind: KindCode(15), ..zero }, 0x0f00_0000_0000_0000),
            (BucketId { was_empty: true, ..zero }, 0x1000_0000_0000_0000),
            (BucketId { has_transactions: true, ..zero }, 0x2000_0000_0000_0000),
            (BucketId { has_feed: true, ..zero }, 0x4000_0000_0000_0000),
            (BucketId { is_placeholder: true, ..zero }, 0x8000_0000_0000_0000),
        ] {
            assert_eq!(id.encode(), bits);
            assert_eq!(BucketId::decode(bits), id);
        }
    }

    #[test]
    fn each_kind_has_its_stored_code() {
        let mergeable = [DataType::Counter, DataType::Set, DataType::Map].map(BucketKind::Mergeable);
        for (code, kind) in (1..).zip([BucketKind::Linearizable].into_iter().chain(mergeable)) {
            assert_eq!(KindCode::of(kind), KindCode(code));
            assert_eq!(KindCode(code).decode(), Some(kind));
        }
        assert!(!BucketSettings { id: 5 << KIND_SHIFT, ..BucketSettings::default() }.has_known_kind());
    }

    #[test]
    fn feed_starts_wrap_without_changing_the_kind() {
        let mut settings = BucketSettings { id: 0x02ff_ffff_0000_0007, ..BucketSettings::default() };
        settings.set_changes(true);
        assert_eq!(settings.id, 0x4200_0000_0000_0007);
    }

    proptest! {
        #[test]
        fn decoding_loses_no_bits(bits in any::<u64>(), shift in 0..32_u32) {
            prop_assert_eq!(BucketId::decode(bits).encode(), bits);
            prop_assert_eq!(Generation::decode(bits >> shift).encode(), bits >> shift);
        }
    }
}
