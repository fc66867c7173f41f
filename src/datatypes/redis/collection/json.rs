//! The stored form of a collection without pages, which is also the form that HTTP shows.
//!
//! | Type | Content type | Value |
//! |---|---|---|
//! | Hash | `application/vnd.quorate.hash+json` | `{"field":"value"}`, or `[[FIELD,VALUE]]` if a field is not UTF-8 |
//! | List | `application/vnd.quorate.list+json` | `["first","second"]` |
//! | Set | `application/vnd.quorate.set+json` | `["a","b"]` |
//! | Sorted set | `application/vnd.quorate.zset+json` | `[["a",1.5],["b","inf"]]` |
//! | Stream | `application/vnd.quorate.stream+json` | See `stream_json` |
//!
//! An element that is not UTF-8 is `{"base64":"/w=="}`. Removing an element always shortens the encoding.
//! HTTP can store any other JSON value as an element, which reads as its JSON text.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::{self, MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

use super::stream_json::JsonRecord;
use super::{Collection, SortedSet, recent};
use crate::datatypes::btree::Item;
use crate::datatypes::redis::number::parse_double;
use crate::datatypes::redis::value_type::ValueType;

impl Collection {
    /// Decodes a value, or returns `None` if it is not a collection of this type.
    pub(in crate::datatypes::redis) fn decode(value_type: ValueType, json: &[u8]) -> Option<Self> {
        recent::find(value_type, json).or_else(|| {
            // The second form scans each element twice.
            let decoded = Self::decode_as::<Element<Bytes>>(value_type, json)
                .or_else(|| Self::decode_as::<AnyElement<'_>>(value_type, json));
            decoded.inspect(|collection| recent::keep(json, collection))
        })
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
            ValueType::Stream => {
                let records = parse::<Vec<JsonRecord>>(json)?.into_iter();
                Self::Stream(records.map(JsonRecord::into_item).collect::<Option<_>>()?)
            }
            ValueType::SortedSet => {
                // `serde_json` can misread the last bit of a number, so scores are parsed here.
                let pairs = parse::<Vec<(E, &RawValue)>>(json)?.into_iter();
                let score = |raw: &RawValue| parse_double(raw.get().trim_matches('"').as_bytes());
                Self::SortedSet(pairs.map(|(member, raw)| Some((member.into(), score(raw)?))).collect::<Option<_>>()?)
            }
        })
    }

    /// Encodes a collection without pages that is about to be stored.
    pub(super) fn encode_for_reuse(&self) -> Bytes {
        let json = self.encode();
        recent::keep(&json, self);
        json
    }

    pub(in crate::datatypes::redis) fn encode(&self) -> Bytes {
        // Borrowing the items saves counting references.
        let elements = self.elements();
        if elements.is_paged() {
            self.encode_items(elements.iter().collect::<Vec<_>>().iter())
        } else {
            self.encode_items(elements.buffered())
        }
    }

    fn encode_items<'a>(&self, items: impl Iterator<Item = &'a Item> + Clone) -> Bytes {
        let mut json = Vec::new();
        let out = &mut serde_json::Serializer::new(&mut json);
        let written = match self {
            Self::Hash(_) => {
                let pairs = items.clone().map(|item| (Element(&item.key[..]), Element(&item.value[..])));
                if items.map(|item| &item.key).all(|field| field.is_ascii() || std::str::from_utf8(field).is_ok()) {
                    out.collect_map(pairs)
                } else {
                    out.collect_seq(pairs)
                }
            }
            Self::List(_) => out.collect_seq(items.map(|item| Element(&item.value[..]))),
            Self::Set(_) => out.collect_seq(items.map(|item| Element(&item.key[..]))),
            Self::Stream(_) => out.collect_seq(items.map(JsonRecord::of)),
            Self::SortedSet(_) => {
                let pairs = items.map(|item| SortedSet::split(&item.key));
                out.collect_seq(pairs.map(|(member, score)| (Element(member), Score(score))))
            }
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
pub(super) struct Element<B>(pub(super) B);

impl<B: AsRef<[u8]>> Serialize for Element<B> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if let Ok(text) = std::str::from_utf8(self.0.as_ref()) {
            return serializer.serialize_str(text);
        }
        let mut object = serializer.serialize_map(Some(1))?;
        object.serialize_entry("base64", &STANDARD.encode(&self.0))?;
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
