//! A client's change to a counter, set or map, and its JSON form.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use thiserror::Error;

use super::DataType;

/// Maximum size of a set's member or a map's field name.
const MAX_NAME_BYTES: usize = 1024;
/// Maximum fields that one update increments. Each takes a place in the ledger.
const MAX_INCREMENTED_FIELDS: usize = 64;

/// A change to a counter, set or map. Its JSON form is the body of a `PATCH`.
///
/// The parts apply together, in this order: `clear`, `remove`, `add` or `set`, `increment`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Update {
    /// Removes the whole value first, as a `DELETE` would.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) clear: bool,
    /// Members to remove from a set, or fields from a map.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[schemars(with = "Vec<String>")]
    pub(super) remove: BTreeSet<String>,
    /// Members to add to a set.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[schemars(with = "Vec<String>")]
    pub(super) add: BTreeSet<String>,
    /// Fields of a map, and their new values.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, serde_json::Value>")]
    pub(super) set: BTreeMap<String, JsonText>,
    /// The amount to add to a counter, or to each of some fields of a map.
    #[serde(skip_serializing_if = "Option::is_none")]
    increment: Option<Amounts>,
    /// Whether to delete the key if no entry is left.
    #[serde(skip)]
    pub(crate) deletes_if_empty: bool,
}

/// A JSON value as the client wrote it, so that long numbers and the order of keys are kept.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct JsonText(pub(super) Box<RawValue>);

impl PartialEq for JsonText {
    fn eq(&self, other: &Self) -> bool {
        self.0.get() == other.0.get()
    }
}

impl Eq for JsonText {}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(untagged)]
enum Amounts {
    Counter(i64),
    Fields(BTreeMap<String, i64>),
}

/// The reason why an update does not suit its bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub(crate) enum InvalidUpdate {
    #[error("a {} does not support {part}; send a PATCH such as {}", data_type.name(), data_type.example_update())]
    WrongPart { data_type: DataType, part: &'static str },
    #[error("a member or field name must be at most {MAX_NAME_BYTES} bytes, got {0}")]
    LongName(usize),
    #[error("one update can increment at most {MAX_INCREMENTED_FIELDS} fields, got {0}")]
    TooManyIncrements(usize),
}

impl Update {
    /// Creates an update that changes nothing.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Removes the whole value before the other parts apply.
    #[must_use]
    pub fn clear(self) -> Self {
        Self { clear: true, ..self }
    }

    /// Removes a member from a set, or a field from a map.
    #[must_use]
    pub fn remove(mut self, name: impl Into<String>) -> Self {
        self.remove.insert(name.into());
        self
    }

    /// Adds a member to a set.
    #[must_use]
    pub fn insert(mut self, member: impl Into<String>) -> Self {
        self.add.insert(member.into());
        self
    }

    /// Sets a field of a map. Fails if `value` has no JSON form.
    pub fn set(mut self, field: impl Into<String>, value: &(impl Serialize + ?Sized)) -> serde_json::Result<Self> {
        self.set.insert(field.into(), JsonText(serde_json::value::to_raw_value(value)?));
        Ok(self)
    }

    /// Sets the amount to add to a counter.
    #[must_use]
    pub fn increment(self, amount: i64) -> Self {
        Self { increment: Some(Amounts::Counter(amount)), ..self }
    }

    /// Sets the amount to add to a field of a map.
    #[must_use]
    pub fn increment_field(self, field: impl Into<String>, amount: i64) -> Self {
        let mut amounts = match self.increment {
            Some(Amounts::Fields(amounts)) => amounts,
            _ => BTreeMap::new(),
        };
        amounts.insert(field.into(), amount);
        Self { increment: Some(Amounts::Fields(amounts)), ..self }
    }

    /// Makes the update delete the key if it removes all entries, and never create an empty one.
    pub(crate) fn deleting_if_empty(self) -> Self {
        Self { deletes_if_empty: true, ..self }
    }

    /// Returns the amount if the update is nothing but the increment of a counter.
    pub(crate) fn as_increment(&self) -> Option<i64> {
        let Some(Amounts::Counter(amount)) = self.increment else { return None };
        (*self == Self::new().increment(amount)).then_some(amount)
    }

    /// Returns the total size of the names and values in bytes.
    pub(crate) fn size(&self) -> u64 {
        let names = self.remove.iter().chain(&self.add).chain(self.set.keys()).map(String::len);
        names.chain(self.set.values().map(|json| json.0.get().len())).sum::<usize>() as u64
    }

    /// Returns whether a context limits what the update removes. Setting a field removes its increments.
    pub(crate) fn uses_context(&self) -> bool {
        self.removes() || !self.set.is_empty()
    }

    /// Returns whether the update has a `remove` or `clear`.
    pub(crate) fn removes(&self) -> bool {
        self.clear || !self.remove.is_empty()
    }

    /// Returns whether the update has any part but `clear`.
    #[cfg(feature = "http")]
    pub(crate) fn names_entries(&self) -> bool {
        self.adds() || !self.remove.is_empty()
    }

    /// Returns whether the update stores any entry.
    pub(crate) fn adds(&self) -> bool {
        !self.add.is_empty() || !self.set.is_empty() || self.increments().next().is_some()
    }

    /// Iterates over the incremented fields and their amounts. A counter is a field with an empty name.
    pub(super) fn increments(&self) -> impl Iterator<Item = (&str, i64)> {
        let (counter, fields) = match &self.increment {
            Some(Amounts::Counter(amount)) => (Some(("", *amount)), None),
            Some(Amounts::Fields(amounts)) => (None, Some(amounts)),
            None => (None, None),
        };
        counter.into_iter().chain(fields.into_iter().flatten().map(|(name, amount)| (name.as_str(), *amount)))
    }

    pub(crate) fn check(&self, data_type: DataType) -> Result<(), InvalidUpdate> {
        use DataType::{Counter, Map, Set};
        let parts = [
            (!self.add.is_empty() && data_type != Set, "add"),
            (!self.set.is_empty() && data_type != Map, "set"),
            (!self.remove.is_empty() && data_type == Counter, "remove"),
            (self.increment.is_some() && data_type == Set, "increment"),
            (matches!(self.increment, Some(Amounts::Counter(_))) && data_type == Map, "an increment without a field"),
            (matches!(self.increment, Some(Amounts::Fields(_))) && data_type == Counter, "fields"),
        ];
        if let Some((_, part)) = parts.into_iter().find(|(is_wrong, _)| *is_wrong) {
            return Err(InvalidUpdate::WrongPart { data_type, part });
        }

        let lengths = self.add.iter().chain(self.set.keys()).map(String::len);
        let longest = lengths.chain(self.increments().map(|(name, _)| name.len())).max().unwrap_or(0);
        match self.increments().count() {
            _ if longest > MAX_NAME_BYTES => Err(InvalidUpdate::LongName(longest)),
            count if count > MAX_INCREMENTED_FIELDS => Err(InvalidUpdate::TooManyIncrements(count)),
            _ => Ok(()),
        }
    }
}

// Written by hand because the error of an untagged enum does not name the cause.
impl<'de> Deserialize<'de> for Amounts {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct NumberOrFields;
        impl<'de> Visitor<'de> for NumberOrFields {
            type Value = Amounts;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a signed 64-bit integer or, for a map, an object of them")
            }

            fn visit_i64<E: de::Error>(self, amount: i64) -> Result<Amounts, E> {
                Ok(Amounts::Counter(amount))
            }

            fn visit_u64<E: de::Error>(self, amount: u64) -> Result<Amounts, E> {
                let too_large = |_| E::invalid_value(de::Unexpected::Unsigned(amount), &self);
                i64::try_from(amount).map(Amounts::Counter).map_err(too_large)
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Amounts, A::Error> {
                BTreeMap::deserialize(MapAccessDeserializer::new(map)).map(Amounts::Fields)
            }
        }
        from.deserialize_any(NumberOrFields)
    }
}

impl JsonSchema for Amounts {
    fn schema_name() -> Cow<'static, str> {
        "Amounts".into()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let forms = [generator.subschema_for::<i64>(), generator.subschema_for::<BTreeMap<String, i64>>()];
        json_schema!({ "anyOf": forms })
    }
}
