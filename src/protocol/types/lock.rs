//! The lock that a transaction keeps in a key's register, which `atomic` and `transactions` share.

use std::time::Duration;

use bytes::{Buf, BufMut};

use super::version::Version;
use super::{Key, StoreId, Wall};

/// A register in which one store commits its transactions, one at a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct SlotId {
    pub(crate) store: StoreId,
    pub(crate) index: u8,
}

impl SlotId {
    /// The start of every slot's key in a hidden bucket.
    pub(crate) const PREFIX: &str = "slot/";

    pub(crate) fn key(self) -> Key {
        Key::new(format!("{}{:032x}/{}", Self::PREFIX, self.store.bits(), self.index)).expect("a slot's key is short")
    }

    pub(crate) fn from_key(key: &[u8]) -> Option<Self> {
        let (store, index) = std::str::from_utf8(key).ok()?.strip_prefix(Self::PREFIX)?.split_once('/')?;
        Some(Self { store: StoreId::from_bits(u128::from_str_radix(store, 16).ok()?), index: index.parse().ok()? })
    }
}

/// One attempt of a transaction. It can commit only while its slot has this version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct AttemptId {
    pub(crate) slot: SlotId,
    pub(crate) version: Version,
}

/// The start of a transaction, which all its attempts share. The lesser one wins a conflict.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Age {
    pub(crate) began: Wall,
    pub(crate) tiebreak: u64,
}

/// An attempt's claim on a key. It changes neither the value nor the version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Lock {
    pub(crate) attempt: AttemptId,
    pub(crate) age: Age,
    /// Time for which others wait before they settle the lock.
    pub(crate) patience: Duration,
    /// The proposer sets this and `next`.
    pub(crate) taken_at: Wall,
    /// The version that the attempt's write will have.
    pub(crate) next: Version,
}

impl Lock {
    /// Returns the time for which others should still wait, which is at most the patience whatever the clocks say.
    pub(crate) fn patience_left(&self, now: Wall) -> Duration {
        self.patience.saturating_sub(Duration::from_millis(now.0.saturating_sub(self.taken_at.0)))
    }

    /// Encodes the fields in order, as big-endian integers with times in milliseconds.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(81);
        out.put_u128(self.attempt.slot.store.bits());
        out.put_u8(self.attempt.slot.index);
        out.put_u128(self.attempt.version.0);
        for number in [self.age.began.0, self.age.tiebreak, self.patience.as_millis() as u64, self.taken_at.0] {
            out.put_u64(number);
        }
        out.put_u128(self.next.0);
        out
    }

    pub(crate) fn decode(mut from: &[u8]) -> Option<Self> {
        let slot = SlotId { store: StoreId::from_bits(from.try_get_u128().ok()?), index: from.try_get_u8().ok()? };
        Some(Self {
            attempt: AttemptId { slot, version: Version(from.try_get_u128().ok()?) },
            age: Age { began: Wall(from.try_get_u64().ok()?), tiebreak: from.try_get_u64().ok()? },
            patience: Duration::from_millis(from.try_get_u64().ok()?),
            taken_at: Wall(from.try_get_u64().ok()?),
            next: Version(from.try_get_u128().ok()?),
        })
    }
}
