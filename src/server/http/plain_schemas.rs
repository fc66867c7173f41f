//! Rewrites derived JSON schemas into equivalent forms that client generators understand.

use serde_json::{Map, Value, json};

/// Simplifies a schema and those within it.
pub(super) fn simplify(schema: &mut Value) {
    // openapi-python-client rejects a whole document that has the schema `true`.
    if *schema == true {
        *schema = json!({});
    }
    let Some(keywords) = schema.as_object_mut() else { return };
    constants_to_enum(keywords);

    for (keyword, value) in keywords {
        match (keyword.as_str(), value) {
            ("items" | "additionalProperties", inner) => simplify(inner),
            ("properties", Value::Object(fields)) => fields.values_mut().for_each(simplify),
            ("allOf" | "anyOf" | "oneOf" | "prefixItems", Value::Array(forms)) => forms.iter_mut().for_each(simplify),
            _ => {}
        }
    }
}

/// Replaces a `oneOf` of string constants. A client from openapi-generator finds that every string matches all of them,
/// and rejects the response.
fn constants_to_enum(keywords: &mut Map<String, Value>) {
    let Some(Value::Array(forms)) = keywords.get("oneOf") else { return };
    let Some(names) = forms.iter().map(|form| form["const"].as_str()).collect::<Option<Vec<_>>>() else { return };
    let descriptions: Vec<&str> = forms.iter().map(|form| form["description"].as_str().unwrap_or_default()).collect();

    let replacement = [("type", json!("string")), ("enum", json!(names)), ("x-enum-descriptions", json!(descriptions))];
    keywords.remove("oneOf");
    keywords.extend(replacement.map(|(keyword, value)| (keyword.to_owned(), value)));
}
