//! Converts the typed JSON that DynamoDB and MongoDB export to plain documents. Numbers keep their digits.

use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::error::RowError;
use crate::cli::support::json_text::{self, Object, text_of};

/// Maximum nesting of a converted value, which bounds the recursion. MongoDB allows 100 levels, and DynamoDB 32.
const MAX_DEPTH: usize = 100;
const DYNAMODB_TYPES: [&str; 10] = ["S", "N", "B", "BOOL", "NULL", "M", "L", "SS", "NS", "BS"];

type Converted = Result<Box<RawValue>, RowError>;

/// Returns the store that wrote a row and the plain document, or `None` if the row has no types. `row` is compact JSON.
pub(super) fn to_plain(row: &str) -> Result<Option<(&'static str, String)>, RowError> {
    if let Some(item) = dynamodb_item(row) {
        return Ok(Some(("DynamoDB", dynamodb_map(item, 0)?.get().to_owned())));
    }
    if !has_mongodb_types(row) {
        return Ok(None);
    }

    let plain = mongodb_value(serde_json::from_str(row)?, 0)?;
    Ok((plain.get() != row).then(|| ("MongoDB", plain.get().to_owned())))
}

/// Returns a row's attributes if each has a type. An export to S3 wraps them in `Item`, and a scan does not.
fn dynamodb_item(row: &str) -> Option<Object> {
    // This spares plain rows a second parse.
    if !row.contains("\":{\"") {
        return None;
    }

    let mut item: Object = serde_json::from_str(row).ok()?;
    let has_types = |item: &Object| {
        let is_typed = |value| wrapper(value).is_some_and(|(name, _)| DYNAMODB_TYPES.contains(&name.as_str()));
        !item.0.is_empty() && item.0.iter().all(|(_, value)| is_typed(value))
    };
    if let [(name, inner)] = &item.0[..]
        && name == "Item"
    {
        item = serde_json::from_str(inner.get()).ok()?;
    }
    has_types(&item).then_some(item)
}

fn dynamodb_map(attributes: Object, depth: usize) -> Converted {
    map_fields(attributes, |value| dynamodb_value(value, depth + 1))
}

fn dynamodb_value(value: &RawValue, depth: usize) -> Converted {
    check_depth(depth)?;
    let invalid = || RowError::invalid_typed(value.get());
    let (name, inner) = wrapper(value).ok_or_else(invalid)?;
    match (name.as_str(), inner.get().as_bytes()) {
        ("S" | "B", [b'"', ..]) | ("SS" | "BS", [b'[', ..]) | ("BOOL", b"true" | b"false") => Ok(inner),
        ("NULL", b"true") => Ok(RawValue::NULL.to_owned()),
        ("N", _) => number(&inner),
        ("NS", [b'[', ..]) => map_elements(&inner, number),
        ("L", [b'[', ..]) => map_elements(&inner, |element| dynamodb_value(element, depth + 1)),
        ("M", [b'{', ..]) => dynamodb_map(serde_json::from_str(inner.get())?, depth),
        _ => Err(invalid()),
    }
}

fn has_mongodb_types(json: &str) -> bool {
    json.contains("{\"$")
}

/// Converts the types that JSON can express. Others, such as a regular expression, stay as they are.
fn mongodb_value(value: &RawValue, depth: usize) -> Converted {
    if !has_mongodb_types(value.get()) {
        return Ok(value.to_owned());
    }
    check_depth(depth)?;

    if let Some((name, inner)) = wrapper(value) {
        match (name.as_str(), inner.get().as_bytes()) {
            ("$oid" | "$uuid" | "$date", [b'"', ..]) => return Ok(inner),
            ("$numberInt" | "$numberLong" | "$numberDouble" | "$numberDecimal", _) => return number(&inner),
            ("$date", _) => {
                let time = rfc3339(&mongodb_value(&inner, depth + 1)?);
                return raw(&time.ok_or_else(|| RowError::invalid_typed(value.get()))?);
            }
            ("$binary", [b'{', ..]) => {
                let binary: Object = serde_json::from_str(inner.get())?;
                return Ok(binary.get("base64").ok_or_else(|| RowError::invalid_typed(value.get()))?.to_owned());
            }
            _ => {}
        }
    }

    let convert = |inner: &RawValue| mongodb_value(inner, depth + 1);
    match value.get().as_bytes() {
        [b'{', ..] => map_fields(serde_json::from_str(value.get())?, convert),
        [b'[', ..] => map_elements(value, convert),
        _ => Ok(value.to_owned()),
    }
}

/// Formats Unix milliseconds, which may be negative.
fn rfc3339(millis: &RawValue) -> Option<String> {
    let millis: i64 = millis.get().parse().ok()?;
    OffsetDateTime::from_unix_timestamp_nanos(i128::from(millis) * 1_000_000).ok()?.format(&Rfc3339).ok()
}

/// Returns the name and value of an object's only field.
fn wrapper(value: &RawValue) -> Option<(String, Box<RawValue>)> {
    let Object(mut fields) = serde_json::from_str(value.get()).ok()?;
    fields.pop().filter(|_| fields.is_empty())
}

fn number(value: &RawValue) -> Converted {
    let text = text_of(value);
    json_text::number(&text).map(RawValue::to_owned).ok_or_else(|| RowError::not_number("a typed number", &text))
}

fn map_fields(mut object: Object, convert: impl Fn(&RawValue) -> Converted) -> Converted {
    for (_, value) in &mut object.0 {
        *value = convert(value)?;
    }
    raw(&object)
}

fn map_elements(array: &RawValue, convert: impl Fn(&RawValue) -> Converted) -> Converted {
    let elements: Vec<&RawValue> = serde_json::from_str(array.get())?;
    raw(&elements.into_iter().map(convert).collect::<Result<Vec<_>, _>>()?)
}

fn raw(value: &impl Serialize) -> Converted {
    Ok(to_raw_value(value)?)
}

fn check_depth(depth: usize) -> Result<(), RowError> {
    if depth > MAX_DEPTH { Err(RowError::TypedTooDeep(MAX_DEPTH)) } else { Ok(()) }
}
