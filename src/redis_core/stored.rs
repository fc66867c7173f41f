//! The stored form of each type.
//!
//! A string is the plain value, whatever its content type. A collection is JSON with a content type of its own:
//!
//! | Type | Content type | Value |
//! |---|---|---|
//! | Hash | `application/vnd.quorate.hash+json` | `{"field":"value"}`, or `[[FIELD,VALUE]]` if a field is not UTF-8 |
//! | List | `application/vnd.quorate.list+json` | `["first","second"]` |
//! | Set | `application/vnd.quorate.set+json` | `["a","b"]` |
//! | Sorted set | `application/vnd.quorate.zset+json` | `[["a",1.5],["b","inf"]]` |
//!
//! An element that is not UTF-8 is `{"base64":"/w=="}`. Removing an element always shortens the encoding.
//! HTTP can store any other JSON value as an element, which reads as its JSON text.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::{self, MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

use super::number::parse_double;
use super::sorted_set::SortedSet;

pub(super) type Hash = BTreeMap<Bytes, Bytes>;
pub(super) type List = VecDeque<Bytes>;
pub(super) type Set = BTreeSet<Bytes>;

/// The Redis type of a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ValueType {
    String,
    Hash,
    List,
    Set,
    SortedSet,
}

impl ValueType {
    /// Returns the type of a value with this content type.
    pub(crate) fn of(content_type: Option<&str>) -> Self {
        let essence = content_type.and_then(|text| text.split(';').next()).unwrap_or_default().trim();
        let is_named = |kind: &Self| kind.content_type().is_some_and(|known| known.eq_ignore_ascii_case(essence));
        [Self::Hash, Self::List, Self::Set, Self::SortedSet].into_iter().find(is_named).unwrap_or(Self::String)
    }

    /// Returns the name that `TYPE` reports.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
        }
    }

    pub(super) const fn content_type(self) -> Option<&'static str> {
        match self {
            Self::String => None,
            Self::Hash => Some("application/vnd.quorate.hash+json"),
            Self::List => Some("application/vnd.quorate.list+json"),
            Self::Set => Some("application/vnd.quorate.set+json"),
            Self::SortedSet => Some("application/vnd.quorate.zset+json"),
        }
    }
}

/// A decoded collection.
pub(super) enum Collection {
    Hash(Hash),
    List(List),
    Set(Set),
    SortedSet(SortedSet),
}

/// The content of one variant of [`Collection`].
pub(super) trait Variant: Default {
    const TYPE: ValueType;

    fn wrap(self) -> Collection;

    fn within(collection: &mut Collection) -> Option<&mut Self>;
}

macro_rules! variants {
    ($($name:ident),*) => {$(
        impl Variant for $name {
            const TYPE: ValueType = ValueType::$name;

            fn wrap(self) -> Collection {
                Collection::$name(self)
            }

            fn within(collection: &mut Collection) -> Option<&mut Self> {
                if let Collection::$name(content) = collection { Some(content) } else { None }
            }
        }
    )*};
}

variants!(Hash, List, Set, SortedSet);

impl Collection {
    pub(super) const fn value_type(&self) -> ValueType {
        match self {
            Self::Hash(_) => ValueType::Hash,
            Self::List(_) => ValueType::List,
            Self::Set(_) => ValueType::Set,
            Self::SortedSet(_) => ValueType::SortedSet,
        }
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Self::Hash(hash) => hash.len(),
            Self::List(list) => list.len(),
            Self::Set(set) => set.len(),
            Self::SortedSet(set) => set.len(),
        }
    }

    /// Decodes a value, or returns `None` if it is not a collection of this type.
    pub(super) fn decode(value_type: ValueType, json: &[u8]) -> Option<Self> {
        // The second form scans each element twice.
        Self::decode_as::<Element<Bytes>>(value_type, json)
            .or_else(|| Self::decode_as::<AnyElement<'_>>(value_type, json))
    }

    fn decode_as<'a, E: Deserialize<'a> + Into<Bytes>>(value_type: ValueType, json: &'a [u8]) -> Option<Self> {
        let elements = || Some(parse::<Vec<E>>(json)?.into_iter().map(E::into));
        Some(match value_type {
            ValueType::String => return None,
            ValueType::Hash if json.trim_ascii_start().starts_with(b"{") => {
                let pairs = parse::<BTreeMap<Element<Bytes>, E>>(json)?.into_iter();
                Self::Hash(pairs.map(|(field, value)| (field.0, value.into())).collect())
            }
            ValueType::Hash => Self::Hash(
                parse::<Vec<(E, E)>>(json)?.into_iter().map(|(field, value)| (field.into(), value.into())).collect(),
            ),
            ValueType::List => Self::List(elements()?.collect()),
            ValueType::Set => Self::Set(elements()?.collect()),
            ValueType::SortedSet => {
                // `serde_json` can misread the last bit of a number, so scores are parsed here.
                let pairs = parse::<Vec<(E, &RawValue)>>(json)?.into_iter();
                let score = |raw: &RawValue| parse_double(raw.get().trim_matches('"').as_bytes());
                Self::SortedSet(pairs.map(|(member, raw)| Some((member.into(), score(raw)?))).collect::<Option<_>>()?)
            }
        })
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut json = Vec::new();
        let out = &mut serde_json::Serializer::new(&mut json);
        let written = match self {
            Self::Hash(hash) => {
                let pairs = hash.iter().map(|(field, value)| (Element(field), Element(value)));
                match hash.keys().all(|field| std::str::from_utf8(field).is_ok()) {
                    true => out.collect_map(pairs),
                    false => out.collect_seq(pairs),
                }
            }
            Self::List(list) => out.collect_seq(list.iter().map(Element)),
            Self::Set(set) => out.collect_seq(set.iter().map(Element)),
            Self::SortedSet(set) => out.collect_seq(set.iter().map(|(member, score)| (Element(member), Score(score)))),
        };
        debug_assert!(written.is_ok(), "every key of a JSON object is a string");
        json.into()
    }
}

fn parse<'a, T: Deserialize<'a>>(json: &'a [u8]) -> Option<T> {
    serde_json::from_slice(json).ok()
}

/// A field, value or member in JSON.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Element<B>(B);

impl Serialize for Element<&Bytes> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if let Ok(text) = std::str::from_utf8(self.0) {
            return serializer.serialize_str(text);
        }
        let mut object = serializer.serialize_map(Some(1))?;
        object.serialize_entry("base64", &STANDARD.encode(self.0))?;
        object.end()
    }
}

impl<'de> Deserialize<'de> for Element<Bytes> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ElementVisitor).map(Element)
    }
}

impl From<Element<Self>> for Bytes {
    fn from(element: Element<Self>) -> Self {
        element.0
    }
}

/// An element, or any other JSON value as its text.
#[derive(Deserialize)]
struct AnyElement<'a>(#[serde(borrow)] &'a RawValue);

impl From<AnyElement<'_>> for Bytes {
    fn from(AnyElement(raw): AnyElement<'_>) -> Self {
        parse::<Element<Self>>(raw.get().as_bytes())
            .map_or_else(|| Self::copy_from_slice(raw.get().as_bytes()), Self::from)
    }
}

struct ElementVisitor;

impl<'de> Visitor<'de> for ElementVisitor {
    type Value = Bytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string, or an object with the field base64")
    }

    fn visit_str<E>(self, text: &str) -> Result<Bytes, E> {
        Ok(Bytes::copy_from_slice(text.as_bytes()))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Bytes, A::Error> {
        match object.next_entry::<String, String>()? {
            Some((name, text)) if name == "base64" => STANDARD.decode(text).map(Bytes::from).map_err(de::Error::custom),
            _ => Err(de::Error::missing_field("base64")),
        }
    }
}

/// A score in JSON, which has no infinite numbers.
struct Score(f64);

impl Serialize for Score {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            f64::INFINITY => serializer.serialize_str("inf"),
            f64::NEG_INFINITY => serializer.serialize_str("-inf"),
            whole if whole.fract() == 0.0 && whole.abs() < 1e15 => serializer.serialize_i64(whole as i64),
            score => serializer.serialize_f64(score),
        }
    }
}
