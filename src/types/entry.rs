//! The input and results of an atomic operation on one key, which `atomic` and `redis_core` share.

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

/// The effect of an action on a key.
pub(crate) enum Change {
    Keep,
    Put(Entry),
    Delete,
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
}

impl Rejection {
    /// The rejections in the order of their stored and transmitted codes, which start at 1.
    const BY_CODE: [Self; 5] =
        [Self::ConditionFailed, Self::NotAnInteger, Self::Overflow, Self::ValueTooLarge, Self::KeyReused];

    pub(crate) fn code(self) -> u8 {
        (1..).zip(Self::BY_CODE).find(|(_, known)| *known == self).map_or(0, |(code, _)| code)
    }

    pub(crate) fn from_code(code: u8) -> Option<Self> {
        Self::BY_CODE.get(usize::from(code).checked_sub(1)?).copied()
    }
}
