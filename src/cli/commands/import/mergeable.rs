//! Converts rows to the contents of counters, sets and maps.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::value::RawValue;

use super::error::RowError;
use super::row::{Expiry, Row};
use crate::kv::admin::BucketView;
use crate::kv::{Lifetime, SiblingView, Update, Value};
use crate::protocol::causality::mergeable::{DataType, MAX_ENTRIES};
use crate::protocol::types::parse::excerpt;

/// Maximum size of the names and values in one update of a row that exceeds the limits.
const PART_BYTES: usize = 256 << 10;
/// Maximum number of members or fields in such an update.
const PART_ENTRIES: usize = 1 << 14;
/// Maximum number of 64-bit amounts that add up to a counter, of which each actor can contribute one.
const MAX_AMOUNTS: usize = 4096;

/// The settings of a bucket of counters, sets or maps that an import needs.
#[derive(Clone, Copy)]
pub(super) struct MergeableBucket {
    pub(super) data_type: DataType,
    default_ttl: Lifetime,
}

impl MergeableBucket {
    pub(super) fn of(bucket: &BucketView) -> Option<Self> {
        let default_ttl = bucket.ttl.as_deref().and_then(|ttl| ttl.parse().ok()).unwrap_or(Lifetime::Forever);
        Some(Self { data_type: bucket.kind()?.data_type()?, default_ttl })
    }

    /// Sets the updates of a row that has one version.
    pub(super) fn convert(self, mut row: Row) -> Result<Row, RowError> {
        for version in &mut row.versions {
            // Without a TTL, an update would keep the expiry of the value that it replaces.
            if matches!(version.expiry, Expiry::After(Lifetime::UNSPECIFIED)) {
                version.expiry = Expiry::After(self.default_ttl);
            }
        }
        let Some(Value { bytes, meta, .. }) = row.values().next().cloned() else { return Ok(row) };
        let mode = self.data_type.name();
        if !meta.is_empty() {
            return Err(RowError::Metadata(mode));
        }
        let (expected, updates) = match self.data_type {
            DataType::Counter => ("an integer", counter_updates(&bytes, &mut row)),
            DataType::Set => ("a JSON array of strings", set_updates(&bytes, &mut row)),
            DataType::Map => ("a JSON object", map_updates(&bytes, &mut row)),
        };
        let got = || excerpt(&String::from_utf8_lossy(&bytes));
        row.updates = updates.ok_or_else(|| RowError::WrongType { mode, expected, got: got() })?;
        row.updates.iter().try_for_each(|update| update.check(self.data_type))?;
        Ok(row)
    }
}

impl Row {
    /// Returns whether a counter, set or map has this row's value, whose entries may be in another order.
    pub(super) fn has_contents_of(&self, siblings: &[SiblingView]) -> bool {
        let stored = siblings.first().and_then(|sibling| sibling.value.as_ref());
        stored.zip(self.values().next()).is_some_and(|(Value { bytes: stored, .. }, Value { bytes: own, .. })| {
            stored == own || is_part_of(stored, own) && is_part_of(own, stored)
        })
    }

    /// Returns whether a key has a part of this row and nothing else, as after an interruption.
    pub(crate) fn is_partly_in(&self, siblings: &[SiblingView]) -> bool {
        let are_own = siblings.iter().all(|sibling| self.has(sibling));
        if self.updates.len() < 2 {
            return are_own && siblings.len() != self.versions.len();
        }
        let stored = siblings.first().and_then(|sibling| sibling.value.as_ref());
        !are_own && stored.zip(self.values().next()).is_some_and(|(part, whole)| is_part_of(&part.bytes, &whole.bytes))
    }
}

/// Returns whether some of the updates that build a counter, set or map could have left `part`.
fn is_part_of(part: &[u8], whole: &[u8]) -> bool {
    fn both<'a, T: serde::Deserialize<'a>>(part: &'a [u8], whole: &'a [u8]) -> Option<(T, T)> {
        serde_json::from_slice(part).ok().zip(serde_json::from_slice(whole).ok())
    }
    if let Some((part, whole)) = both::<i128>(part, whole) {
        let amount = i128::from(if whole < 0 { i64::MIN } else { i64::MAX });
        return part % amount == 0 && (1..=whole / amount).contains(&(part / amount));
    }
    if let Some((part, whole)) = both::<BTreeSet<String>>(part, whole) {
        return part.is_subset(&whole);
    }
    both::<BTreeMap<String, &RawValue>>(part, whole).is_some_and(|(part, whole)| {
        part.iter().all(|(name, value)| whole.get(name).is_some_and(|own| own.get() == value.get()))
    })
}

fn counter_updates(json: &[u8], row: &mut Row) -> Option<Vec<Update>> {
    let mut rest: i128 = serde_json::from_slice(json).ok()?;
    let mut updates = Vec::new();
    while updates.is_empty() || rest != 0 && updates.len() < MAX_AMOUNTS {
        let amount = i64::try_from(rest).unwrap_or(if rest < 0 { i64::MIN } else { i64::MAX });
        updates.push(Update::new().increment(amount));
        rest -= i128::from(amount);
    }
    row.exceeds_limits |= updates.len() > 1;
    (rest == 0).then_some(updates)
}

fn set_updates(json: &[u8], row: &mut Row) -> Option<Vec<Update>> {
    let members: Vec<String> = serde_json::from_slice(json).ok()?;
    in_parts(members, row, String::len, |update, member| Some(update.insert(member)))
}

fn map_updates(json: &[u8], row: &mut Row) -> Option<Vec<Update>> {
    let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(json).ok()?;
    let size = |(name, value): &(String, &RawValue)| name.len() + value.get().len();
    in_parts(fields.into_iter().collect(), row, size, |update, (name, value)| update.set(name, value).ok())
}

/// Puts the entries into one update, or into several if the row exceeds the limits.
fn in_parts<T>(
    entries: Vec<T>,
    row: &mut Row,
    size: impl Fn(&T) -> usize,
    add: impl Fn(Update, T) -> Option<Update>,
) -> Option<Vec<Update>> {
    row.exceeds_limits |= row.was_stored && entries.len() > MAX_ENTRIES;
    let mut updates = Vec::new();
    let mut last = Update::new();
    let mut bytes = 0;
    let mut count = 0;
    for entry in entries {
        if row.exceeds_limits && count > 0 && (bytes + size(&entry) > PART_BYTES || count == PART_ENTRIES) {
            updates.push(std::mem::take(&mut last));
            bytes = 0;
            count = 0;
        }
        bytes += size(&entry);
        count += 1;
        last = add(last, entry)?;
    }
    updates.push(last);
    Some(updates)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_that_a_client_has_changed_is_no_part_of_a_row() {
        let amount = i64::MAX.to_string();
        let sum = (2 * i128::from(i64::MAX) + 1).to_string();
        let cases = [
            (r#"["a"]"#, r#"["a","c"]"#, r#"["a","b"]"#),
            (r#"{"a":1}"#, r#"{"a":2}"#, r#"{"a":1,"b":2}"#),
            (&amount, "7", &sum),
        ];
        for (part, changed, whole) in cases {
            assert!(is_part_of(part.as_bytes(), whole.as_bytes()), "{part}");
            assert!(!is_part_of(changed.as_bytes(), whole.as_bytes()), "{changed}");
        }
    }
}
