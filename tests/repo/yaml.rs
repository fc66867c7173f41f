//! Reads YAML files as JSON values.

use serde::Deserialize;
use serde_json::Value;

/// Parses every document in a file.
pub(crate) fn documents(text: &str) -> Vec<Value> {
    yaml_serde::Deserializer::from_str(text).map(parse).collect()
}

/// Parses a file that contains exactly one document.
pub(crate) fn document(text: &str) -> Value {
    parse(yaml_serde::Deserializer::from_str(text))
}

fn parse(document: yaml_serde::Deserializer<'_>) -> Value {
    let mut value = yaml_serde::Value::deserialize(document).unwrap();
    value.apply_merge().unwrap();
    serde_json::to_value(value).unwrap()
}
