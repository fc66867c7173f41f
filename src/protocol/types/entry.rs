//! The input and results of an atomic operation on one key, which the modules of `datatypes` share.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Wall;

/// A key's value with its attributes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Entry {
    pub(crate) value: Bytes,
    pub(crate) content_type: Option<String>,
    pub(crate) meta: BTreeMap<String, String>,
    pub(crate) written_at: Wall,
    pub(crate) expires_at: Option<Wall>,
}

impl Entry {
    pub(crate) fn is_expired(&self, now: Wall) -> bool {
        self.expires_at.is_some_and(|at| at <= now)
    }
}

/// An [`Entry`] in peer messages and commit records.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct WireEntry {
    #[prost(bytes = "bytes", tag = "1")]
    value: Bytes,
    #[prost(string, optional, tag = "2")]
    content_type: Option<String>,
    #[prost(btree_map = "string, string", tag = "3")]
    meta: BTreeMap<String, String>,
    #[prost(uint64, tag = "4")]
    written_at_ms: u64,
    #[prost(uint64, optional, tag = "5")]
    expires_at_ms: Option<u64>,
}

impl From<Entry> for WireEntry {
    fn from(Entry { value, content_type, meta, written_at, expires_at }: Entry) -> Self {
        Self { value, content_type, meta, written_at_ms: written_at.0, expires_at_ms: expires_at.map(|at| at.0) }
    }
}

impl From<WireEntry> for Entry {
    fn from(WireEntry { value, content_type, meta, written_at_ms, expires_at_ms }: WireEntry) -> Self {
        Self { value, content_type, meta, written_at: Wall(written_at_ms), expires_at: expires_at_ms.map(Wall) }
    }
}

/// The effect of an action on a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    Keep,
    Put(Entry),
    Delete,
    /// A Redis command has deleted a key that had no value. Only a cache acts on that, because another region or a running load
    /// may have one.
    Invalidate,
}

impl Change {
    /// Returns the change after which a key has `entry`.
    pub(crate) fn to(entry: Option<Entry>) -> Self {
        entry.map_or(Self::Delete, Self::Put)
    }
}

/// The reason that an operation changed nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rejection {
    ConditionFailed,
    NotAnInteger,
    Overflow,
    ValueTooLarge,
    /// Another request had the same idempotency key.
    KeyReused,
    /// A transaction has locked the key.
    Locked,
    /// The key may have forgotten an earlier attempt. It is never stored, and is sent only in reply to a request that has
    /// the time of that attempt or a write ID.
    RetryTooOld,
}

impl Rejection {
    /// The rejections in the order of their stored and transmitted codes, which start at 1.
    const BY_CODE: [Self; 7] = [
        Self::ConditionFailed,
        Self::NotAnInteger,
        Self::Overflow,
        Self::ValueTooLarge,
        Self::KeyReused,
        Self::Locked,
        Self::RetryTooOld,
    ];

    pub(crate) fn code(self) -> u8 {
        (1..).zip(Self::BY_CODE).find(|(_, known)| *known == self).map_or(0, |(code, _)| code)
    }

    pub(crate) fn from_code(code: u8) -> Option<Self> {
        Self::BY_CODE.get(usize::from(code).checked_sub(1)?).copied()
    }
}
