//! JSON whose field order and numbers stay as written. A `serde_json::Value` would sort the one and round the other.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde::ser::{Serialize, Serializer};
use serde_json::value::RawValue;

/// The fields of an object, in order.
pub(crate) struct Object(pub(crate) Vec<(String, Box<RawValue>)>);

impl Object {
    /// Returns a field's value. Of several with one name, the last counts.
    pub(crate) fn get(&self, name: &str) -> Option<&RawValue> {
        self.0.iter().rfind(|(own, _)| own == name).map(|(_, value)| &**value)
    }
}

impl Serialize for Object {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(ObjectVisitor)
    }
}

struct ObjectVisitor;

impl<'de> Visitor<'de> for ObjectVisitor {
    type Value = Object;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Object, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect::<Result<_, _>>().map(Object)
    }
}

/// Returns a string's content, or the text of any other value.
pub(crate) fn text_of(value: &RawValue) -> String {
    serde_json::from_str(value.get()).unwrap_or_else(|_| value.get().to_owned())
}

/// Returns `text` as a number with the same digits, if JSON allows that form.
pub(crate) fn number(text: &str) -> Option<&RawValue> {
    text.starts_with(|first: char| first == '-' || first.is_ascii_digit()).then(|| serde_json::from_str(text).ok())?
}

/// Removes the whitespace between the tokens of valid JSON.
pub(crate) fn compact(json: &str) -> String {
    characters(json).filter(|(c, in_string)| *in_string || !c.is_ascii_whitespace()).map(|(c, _)| c).collect()
}

/// Returns each character, and whether it opens a string or is inside one.
pub(crate) fn characters(json: &str) -> impl Iterator<Item = (char, bool)> {
    let mut in_string = false;
    let mut escaped = false;
    json.chars().map(move |c| {
        in_string ^= c == '"' && !escaped;
        escaped = c == '\\' && !escaped;
        (c, in_string)
    })
}
