//! Compares a row with the value that its key already has.

use super::row::{Expiry, Row, Version};
use crate::kv::{Lifetime, SiblingView};
use crate::protocol::index::{OrderBy, OrderError};
use crate::protocol::types::Wall;

/// The treatment of a key that has another value than its row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnExisting {
    Reject,
    Skip,
    Overwrite,
}

#[cfg(feature = "backup")]
impl OnExisting {
    /// Returns the choice of a restore, which has already refused a bucket with keys unless the user has made one.
    pub(crate) const fn of_restore(overwrite: bool) -> Self {
        if overwrite { Self::Overwrite } else { Self::Skip }
    }
}

/// The relation of a key's siblings to its row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    Nothing,
    Row,
    /// The row with some values twice, as two simultaneous imports can leave it.
    RepeatedRow,
    /// Some of the row's siblings or entries, and nothing else.
    Part,
    /// A value of the row beside one that it lacks.
    Conflict,
    Other,
}

impl Row {
    pub(super) fn compare(&self, siblings: &[SiblingView]) -> Found {
        if siblings.is_empty() {
            return Found::Nothing;
        }
        if !self.updates.is_empty() {
            if self.has_contents_of(siblings) {
                return Found::Row;
            }
            return if self.is_partly_in(siblings) { Found::Part } else { Found::Other };
        }

        // A row may have the same value in several siblings.
        let is_stored = |version: &Version| {
            let needed = self.versions.iter().filter(|other| other.value == version.value).count();
            siblings.iter().filter(|sibling| sibling.value == version.value).count() >= needed
        };
        match siblings.iter().filter(|sibling| self.has(sibling)).count() {
            0 => Found::Other,
            own if own < siblings.len() => Found::Conflict,
            _ if !self.versions.iter().all(is_stored) => Found::Part,
            own if own > self.versions.len() => Found::RepeatedRow,
            _ => Found::Row,
        }
    }

    /// Returns whether the row's value is higher than any that its key has, in an ordered bucket.
    pub(super) fn is_above(&self, order_by: &OrderBy, siblings: &[SiblingView]) -> Result<bool, OrderError> {
        let own = self.values().next().map(|value| order_by.term_of(&value.bytes)).transpose()?;
        let stored = siblings.iter().filter_map(|sibling| order_by.term_of(&sibling.value.as_ref()?.bytes).ok());
        Ok(own > stored.max())
    }

    /// Returns whether siblings with the row's values also expire as the row does.
    pub(super) fn has_expiries_of(&self, siblings: &[SiblingView]) -> bool {
        self.versions.iter().filter(|version| version.value.is_some()).all(|version| {
            // The only value of a map or a large collection need not have the row's bytes.
            let mut copies = siblings.iter().filter(|sibling| siblings.len() == 1 || sibling.value == version.value);
            copies.any(|sibling| version.expiry.could_give(sibling.expires_at))
        })
    }
}

impl Expiry {
    /// Returns whether an earlier import could have stored this expiry as `stored`.
    fn could_give(self, stored: Option<Wall>) -> bool {
        match self {
            Self::At(at) => stored == Some(at),
            Self::After(Lifetime::For(_)) => stored.is_some(),
            Self::After(Lifetime::Forever) => stored.is_none(),
            Self::After(Lifetime::Unsaid) => true,
        }
    }
}
