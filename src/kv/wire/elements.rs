//! Request and response bodies of `/v1/buckets/{bucket}/elements`.
#![cfg_attr(not(all(feature = "http", feature = "client")), allow(dead_code, reason = "each side uses one direction"))]

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::kv::{ElementPage, Value};

/// Some consecutive elements of a Redis collection.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct ElementsDocument {
    /// The content type of the collection's type, such as `application/vnd.quorate.list+json`.
    content_type: String,
    /// The elements, as a collection of that type.
    #[schemars(with = "serde_json::Value")]
    elements: Box<RawValue>,
    /// The number of elements.
    count: u64,
    /// The cursor of the next page, or null on the last.
    cursor: Option<String>,
}

/// Elements to add to a Redis collection.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct AppendDocument {
    /// The content type of the collection's type.
    content_type: String,
    /// The elements, as a collection of that type.
    #[schemars(with = "serde_json::Value")]
    elements: Box<RawValue>,
    /// The length that a list has before them. It keeps a retry from adding them twice.
    #[serde(default)]
    pub(crate) offset: u64,
}

fn parts_of(value: &Value) -> Option<(String, Box<RawValue>)> {
    Some((value.content_type.clone()?, serde_json::from_slice(&value.bytes).ok()?))
}

fn value_of(content_type: String, elements: Box<RawValue>) -> Value {
    Value { content_type: Some(content_type), ..Value::from(Box::<str>::from(elements).into_string()) }
}

impl ElementsDocument {
    /// Returns `None` if the page's value is not JSON.
    pub(crate) fn of(ElementPage { value, count, cursor }: ElementPage) -> Option<Self> {
        parts_of(&value).map(|(content_type, elements)| Self { content_type, elements, count, cursor })
    }

    pub(crate) fn into_page(self) -> ElementPage {
        ElementPage { value: value_of(self.content_type, self.elements), count: self.count, cursor: self.cursor }
    }
}

impl AppendDocument {
    /// Returns `None` if the value is not JSON.
    pub(crate) fn of(value: &Value, offset: u64) -> Option<Self> {
        parts_of(value).map(|(content_type, elements)| Self { content_type, elements, offset })
    }

    pub(crate) fn into_value(self) -> Value {
        value_of(self.content_type, self.elements)
    }
}
