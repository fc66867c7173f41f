//! The values that carry numbered items. An item is a whole value, a member, a field, or a counter's digit in base 4.

use std::ops::Range;

use quorate::kv::Update;
use quorate::options::WriteRequest;
use quorate::{ObjectId, SiblingView};
use serde_json::{Value, json};

use super::plan::Kind;

/// Items per key. Their digits fit in 64 bits.
pub(super) const MAX_ITEMS: usize = 30;

pub(super) const TERMS: Range<usize> = 0..4;

/// All items share one term, whose row must therefore outlast any overwrite. Most overwrites move the other row.
pub(super) fn terms_of(item: usize) -> [usize; 2] {
    [1, [0, 2, 3][item % 3]]
}

/// A field that is the same in all documents.
pub(super) const KIND: &str = "k";

/// Returns a term as a string, which begins with its number.
pub(super) fn name_of(term: usize) -> String {
    format!("{term}:")
}

/// Returns the whole value that carries an item in a bucket with indexes.
pub(super) fn document(item: usize) -> String {
    let parts = terms_of(item).map(|term| json!({"name": name_of(term)}));
    json!({"item": item.to_string(), "terms": terms_of(item), "kind": KIND, "parts": parts}).to_string()
}

/// Returns the [`document`] of an item with a step.
pub(super) fn document_at(item: usize, step: u64) -> String {
    let mut value: Value = serde_json::from_str(&document(item)).unwrap();
    value["step"] = step.into();
    value.to_string()
}

pub(super) fn adding(kind: Kind, id: ObjectId, item: usize) -> WriteRequest {
    assert!(item < MAX_ITEMS);
    let digit = 1 << (2 * item);
    let update = match kind {
        Kind::Counter => Update::new().increment(digit),
        Kind::Set => Update::new().insert(item.to_string()),
        Kind::Map if item.is_multiple_of(2) => Update::new().set(item.to_string(), &true).unwrap(),
        Kind::Map => Update::new().increment_field("sum", digit),
        _ => return WriteRequest::put(id, format!("[\"{item}\"]")),
    };
    WriteRequest::update(id, update)
}

pub(super) fn items_in<'a>(siblings: impl IntoIterator<Item = &'a SiblingView>) -> Vec<usize> {
    let values = siblings.into_iter().filter_map(|sibling| sibling.value.as_ref());
    let mut items: Vec<_> = values.flat_map(|value| decode(&serde_json::from_slice(&value.bytes).unwrap())).collect();
    items.sort_unstable();
    items
}

/// Returns the items that never expire. A feed does not report the end of the others.
pub(super) fn lasting_items_in(siblings: &[SiblingView]) -> Vec<usize> {
    items_in(siblings.iter().filter(|sibling| sibling.expires_at.is_none()))
}

fn decode(value: &Value) -> Vec<usize> {
    match value {
        Value::Number(sum) => {
            let sum = sum.as_i64().unwrap();
            (0..32).flat_map(|item| std::iter::repeat_n(item, (sum >> (2 * item) & 3) as usize)).collect()
        }
        Value::String(item) => vec![item.parse().unwrap()],
        Value::Array(members) => members.iter().flat_map(decode).collect(),
        Value::Object(fields) if fields.contains_key("item") => decode(&fields["item"]),
        Value::Object(fields) => fields
            .iter()
            .flat_map(|(name, value)| name.parse().map_or_else(|_| decode(value), |item| vec![item]))
            .collect(),
        _ => panic!("no client writes {value}"),
    }
}
