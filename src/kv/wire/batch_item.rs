//! The fields of a batch's operations and results that the released [`OperationDocument`] and
//! [`ResultDocument`](super::batch::ResultDocument) cannot gain. They are sent among the fields of those types.

use serde::{Deserialize, Serialize};
use serde_json::json;

#[cfg(any(feature = "http", feature = "client"))]
use super::batch::OperationDocument;
use crate::kv::Update;

/// An operation's fields beyond those of an [`OperationDocument`].
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ExtraFields {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) expires_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) if_match: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) if_none_match: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ignore_limits: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) keep_ttl: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) touch: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) one_round_trip: Option<bool>,
}

impl ExtraFields {
    pub(crate) const NAMES: [&str; 7] =
        ["expires_at", "if_match", "if_none_match", "ignore_limits", "keep_ttl", "touch", "one_round_trip"];
}

/// The fields of a patch, which are those of an [`Update`].
pub(crate) const UPDATE_FIELDS: [&str; 5] = ["increment", "add", "remove", "set", "clear"];

/// An operation with all its fields.
#[cfg(any(feature = "http", feature = "client"))]
#[derive(Serialize)]
pub(crate) struct ItemDocument {
    #[serde(flatten)]
    pub(crate) document: OperationDocument,
    #[serde(flatten)]
    pub(crate) extra: ExtraFields,
    #[serde(flatten)]
    pub(crate) update: Option<Update>,
}

#[cfg(feature = "client")]
impl ItemDocument {
    /// Encodes an operation like [`OperationDocument::of`].
    pub(crate) fn of(item: crate::kv::batch::BatchItem) -> Result<Self, crate::kv::Error> {
        use crate::kv::batch::{BatchItem, Operation};
        use crate::kv::{Condition, Patch, WriteRequest};
        use crate::protocol::types::retry::AttemptLookup;

        let WriteRequest {
            id,
            value,
            options,
            expires_at,
            condition,
            patch,
            retry_age: _,
            ignores_limits,
            requires_cache: _,
            inherits_expiry: _,
            keep_ttl,
            lookup,
        } = match item {
            BatchItem::Read(id, options) => {
                let document = OperationDocument::of(Operation::Get(id, options))?;
                return Ok(Self { document, extra: ExtraFields::default(), update: None });
            }
            BatchItem::Write(request) => request,
        };
        let mut document = OperationDocument::of(match value {
            Some(value) => Operation::Put(id, value, options),
            None => Operation::Delete(id, options),
        })?;
        let mut extra = ExtraFields { expires_at: expires_at.map(super::date::rfc3339), ..ExtraFields::default() };
        extra.ignore_limits = ignores_limits.then_some(true);
        extra.keep_ttl = keep_ttl.then_some(true);
        extra.touch = (patch == Some(Patch::Touch)).then_some(true);
        extra.one_round_trip = (lookup == AttemptLookup::Never).then_some(true);
        match condition {
            None => {}
            Some(Condition::Absent) => extra.if_none_match = Some("*".to_owned()),
            Some(Condition::Exists) => extra.if_match = Some("*".to_owned()),
            Some(Condition::Version(version)) => extra.if_match = Some(version.to_string()),
        }
        if patch.is_some() {
            document.op = "patch".to_owned();
        }
        Ok(Self { document, extra, update: patch.map(Update::from) })
    }
}

/// Adds the [`ExtraFields`] and [`UPDATE_FIELDS`] to the schema of an operation.
pub(super) fn describe_operation(schema: &mut schemars::Schema) {
    let descriptions = [
        json!({"type": ["string", "null"], "format": "date-time"}),
        json!({"type": ["string", "null"], "description": "An ETag, or `*` for any value."}),
        json!({"enum": ["*", null], "description": "Write only if the key has no value."}),
        json!({"type": ["boolean", "null"]}),
        json!({"type": ["boolean", "null"], "description": "Keep the expiry of a key that has a value."}),
        json!({"type": ["boolean", "null"], "description": "In a patch, change only the expiry."}),
        json!({"type": ["boolean", "null"], "description": "As the parameter `one_round_trip`."}),
    ];
    if let Some(properties) = schema.get_mut("properties") {
        ExtraFields::NAMES.into_iter().zip(descriptions).for_each(|(name, field)| properties[name] = field);
        let update = json!(schemars::schema_for!(Update));
        UPDATE_FIELDS.into_iter().for_each(|name| properties[name] = update["properties"][name].clone());
    }
}

/// Adds `version` to the schema of a result.
pub(super) fn describe_result(schema: &mut schemars::Schema) {
    if let Some(properties) = schema.get_mut("properties") {
        properties["version"] = json!({"type": "string", "description": "Same as the `Quorate-Version` header."});
    }
}
