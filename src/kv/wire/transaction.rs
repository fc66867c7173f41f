//! Request and response bodies of `POST /v1/buckets/{bucket}/transaction`, shared by the server, client and CLI.
#![cfg_attr(not(all(feature = "http", feature = "client")), allow(dead_code, reason = "each side uses one direction"))]

use std::collections::BTreeMap;

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{MAX_META, date, from_base64, to_base64};
use crate::kv::transaction::MAX_OPERATIONS;
use crate::kv::{
    Condition, Error, KeyOperation, KeyResult, Lifetime, LifetimeError, TransactionAnswer, TransactionRequest, Value,
};
use crate::protocol::types::secret::without_bom;
use crate::protocol::types::{Bucket, Key, json};

/// Maximum size of a request body, which leaves room for the largest writes in base64.
pub(crate) const MAX_TRANSACTION_BYTES: usize = 8 << 20;

/// A transaction. If all conditions hold, the operations run in order; otherwise none does.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TransactionDocument {
    #[serde(default)]
    #[schemars(length(max = MAX_OPERATIONS))]
    conditions: Vec<TransactionCondition>,
    #[serde(default)]
    #[schemars(length(max = MAX_OPERATIONS))]
    ops: Vec<TransactionOperation>,
}

/// The state that a key must be in before the first operation. Set either `etag` or `exists`.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct TransactionCondition {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// The key in base64, instead of `key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key_b64: Option<String>,
    /// The ETag of the key's value, with or without quotes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    etag: Option<String>,
    /// Whether the key has a value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    exists: Option<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
enum Verb {
    Get,
    Put,
    Delete,
    Increment,
}

/// An operation on one key.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct TransactionOperation {
    op: Verb,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// The key in base64, instead of `key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key_b64: Option<String>,
    /// The value of a put.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// The value in base64, instead of `value`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value_b64: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    meta: BTreeMap<String, String>,
    /// The amount of an increment, which must not be null. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "json::present")]
    #[schemars(with = "Option<i64>")]
    amount: Option<Option<i64>>,
    /// The time to live, for a put or an increment.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "json::text_or_number")]
    #[schemars(extend("type" = ["string", "number", "null"]))]
    ttl: Option<String>,
    /// Instead of `ttl`, a fixed expiry time (RFC 3339) for a put.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
    /// Marks a put without a `ttl` as an update, like the header `Quorate-Inherit`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    inherit: Option<Inherited>,
}

#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
enum Inherited {
    Expiry,
}

/// The results of a transaction that was applied.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct TransactionResults {
    /// The key's state after each operation, in order.
    results: Vec<TransactionResult>,
    /// Whether an earlier request with the same `Idempotency-Key` had applied it.
    replayed: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct TransactionResult {
    /// The ETag without quotes, or null if the key has no value.
    etag: Option<String>,
    /// The value after a get or an increment, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// Any other value, in base64url.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value_b64: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    meta: BTreeMap<String, String>,
    /// Expiry time (RFC 3339).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
}

/// The reason that a condition or operation is invalid.
#[derive(Debug, thiserror::Error)]
enum Invalid {
    #[error("set either {0} or {0}_b64")]
    Missing(&'static str),
    #[error("{0}_b64 is not base64 or base64url")]
    Base64(&'static str),
    #[error(transparent)]
    Key(#[from] crate::protocol::types::InvalidKey),
    #[error("set either etag or exists")]
    Condition,
    #[error("etag: {0}")]
    ETag(#[from] crate::kv::InvalidVersion),
    #[error("{0} does not apply to this op; remove it")]
    Unused(&'static str),
    #[error("amount must be an integer, not null; omit it to add 1")]
    NullAmount,
    #[error("ttl: {0}")]
    Ttl(#[from] LifetimeError),
    #[error("expires_at must be a time such as 2030-01-01T00:00:00Z")]
    ExpiresAt,
    #[error("expires_at conflicts with ttl; send only one of them")]
    TwoExpiries,
    #[error("meta must be at most {MAX_META} bytes in total")]
    Meta,
}

fn bytes_of(name: &'static str, text: Option<String>, base64: Option<String>) -> Result<Bytes, Invalid> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into()),
        (None, Some(base64)) => from_base64(&base64).ok_or(Invalid::Base64(name)),
        _ => Err(Invalid::Missing(name)),
    }
}

impl TransactionCondition {
    fn parse(self) -> Result<(Key, Condition), Invalid> {
        let condition = match (self.etag, self.exists) {
            (Some(etag), None) => Condition::Version(etag.trim_matches('"').parse()?),
            (None, Some(true)) => Condition::Exists,
            (None, Some(false)) => Condition::Absent,
            _ => return Err(Invalid::Condition),
        };
        Ok((Key::new(bytes_of("key", self.key, self.key_b64)?)?, condition))
    }

    fn of((key, condition): &(Key, Condition)) -> Self {
        let (etag, exists) = match condition {
            Condition::Version(version) => (Some(version.to_string()), None),
            other => (None, Some(*other == Condition::Exists)),
        };
        Self { key: None, key_b64: Some(to_base64(key.as_bytes())), etag, exists }
    }
}

impl TransactionOperation {
    fn parse(self) -> Result<(Key, KeyOperation), Invalid> {
        let Self { op, key, key_b64, value, value_b64, content_type, meta, amount, ttl, expires_at, inherit } = self;
        let is_put = op == Verb::Put;
        let is_increment = op == Verb::Increment;
        let fields = [
            ("value", value.is_some() || value_b64.is_some(), is_put),
            ("content_type", content_type.is_some(), is_put),
            ("meta", !meta.is_empty(), is_put),
            ("amount", amount.flatten().is_some(), is_increment),
            ("ttl", ttl.is_some(), is_put || is_increment),
            ("expires_at", expires_at.is_some(), is_put),
            ("inherit", inherit.is_some(), is_put && ttl.is_none()),
        ];
        if let Some((name, ..)) = fields.into_iter().find(|(_, is_set, applies)| *is_set && !applies) {
            return Err(Invalid::Unused(name));
        }
        if meta.iter().map(|(name, text)| name.len() + text.len()).sum::<usize>() > MAX_META {
            return Err(Invalid::Meta);
        }
        if ttl.is_some() && expires_at.is_some() {
            return Err(Invalid::TwoExpiries);
        }

        let ttl = ttl.as_deref().map(str::parse).transpose()?.unwrap_or_default();
        let operation = match op {
            Verb::Get => KeyOperation::Get,
            Verb::Put => {
                let value = Value { bytes: bytes_of("value", value, value_b64)?, content_type, meta };
                match expires_at.map(|text| date::parse_rfc3339(&text).ok_or(Invalid::ExpiresAt)).transpose()? {
                    at if inherit.is_some() => KeyOperation::Update(value, at),
                    Some(at) => KeyOperation::PutUntil(value, at),
                    None => KeyOperation::Put(value, ttl),
                }
            }
            Verb::Delete => KeyOperation::Delete,
            Verb::Increment => KeyOperation::Increment(amount.unwrap_or(Some(1)).ok_or(Invalid::NullAmount)?, ttl),
        };
        Ok((Key::new(bytes_of("key", key, key_b64)?)?, operation))
    }

    fn of((key, operation): &(Key, KeyOperation)) -> Self {
        let (op, value, amount, ttl) = match operation {
            KeyOperation::Get => (Verb::Get, None, None, Lifetime::UNSPECIFIED),
            KeyOperation::Put(value, ttl) => (Verb::Put, Some(value), None, *ttl),
            KeyOperation::PutUntil(value, _) | KeyOperation::Update(value, _) => {
                (Verb::Put, Some(value), None, Lifetime::UNSPECIFIED)
            }
            KeyOperation::Delete => (Verb::Delete, None, None, Lifetime::UNSPECIFIED),
            KeyOperation::Increment(amount, ttl) => (Verb::Increment, None, Some(*amount), *ttl),
        };

        Self {
            op,
            key: None,
            key_b64: Some(to_base64(key.as_bytes())),
            value: None,
            value_b64: value.map(|value| to_base64(&value.bytes)),
            content_type: value.and_then(|value| value.content_type.clone()),
            meta: value.map(|value| value.meta.clone()).unwrap_or_default(),
            amount: amount.map(Some),
            ttl: (ttl != Lifetime::UNSPECIFIED).then(|| ttl.to_string()),
            expires_at: operation.expires_at().map(date::rfc3339),
            inherit: matches!(operation, KeyOperation::Update(..)).then_some(Inherited::Expiry),
        }
    }
}

impl TransactionDocument {
    /// Parses a request body.
    pub(crate) fn parse(bucket: Bucket, body: &[u8]) -> Result<TransactionRequest, Error> {
        let bad = |cause: &dyn std::fmt::Display| Error::bad_parameter(format!("invalid transaction: {cause}"));
        json::check_count(body, usize::MAX).map_err(|error| bad(&error))?;
        let Self { conditions, ops } = json::from_slice(without_bom(body)).map_err(|error| bad(&error))?;
        let at = |list, position, invalid: Invalid| bad(&format_args!("{list}[{position}]: {invalid}"));
        let conditions =
            conditions.into_iter().zip(0..).map(|(own, i)| own.parse().map_err(|why| at("conditions", i, why)));
        let operations = ops.into_iter().zip(0..).map(|(own, i)| own.parse().map_err(|why| at("ops", i, why)));
        Ok(TransactionRequest {
            conditions: conditions.collect::<Result<_, _>>()?,
            operations: operations.collect::<Result<_, _>>()?,
            ..TransactionRequest::new(bucket)
        })
    }

    pub(crate) fn of(request: &TransactionRequest) -> Self {
        let conditions = request.conditions.iter().map(TransactionCondition::of).collect();
        Self { conditions, ops: request.operations.iter().map(TransactionOperation::of).collect() }
    }
}

impl From<TransactionAnswer> for TransactionResults {
    fn from(TransactionAnswer { results, replayed }: TransactionAnswer) -> Self {
        let result = |KeyResult { version, value, expires_at }| {
            let text = value.as_ref().and_then(|value| std::str::from_utf8(&value.bytes).ok()).map(str::to_owned);
            let value_b64 = if text.is_some() { None } else { value.as_ref().map(|value| to_base64(&value.bytes)) };
            let Value { content_type, meta, .. } = value.unwrap_or_default();
            let etag = version.map(|version| version.to_string());
            let expires_at = expires_at.map(date::rfc3339);
            TransactionResult { etag, value: text, value_b64, content_type, meta, expires_at }
        };
        Self { results: results.into_iter().map(result).collect(), replayed }
    }
}

impl TransactionResults {
    /// Returns `None` if the response is malformed.
    pub(crate) fn parse(self) -> Option<TransactionAnswer> {
        let result = |TransactionResult { etag, value, value_b64, content_type, meta, expires_at }| {
            let bytes = (value.is_some() || value_b64.is_some()).then(|| bytes_of("value", value, value_b64));
            Some(KeyResult {
                version: etag.map(|etag| etag.parse()).transpose().ok()?,
                value: bytes.transpose().ok()?.map(|bytes| Value { bytes, content_type, meta }),
                expires_at: expires_at.as_deref().and_then(date::parse_rfc3339),
            })
        };
        Some(TransactionAnswer {
            results: self.results.into_iter().map(result).collect::<Option<_>>()?,
            replayed: self.replayed,
        })
    }
}
