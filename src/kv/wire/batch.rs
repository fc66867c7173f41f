//! Request and response bodies of `POST /v1/batch`, shared by the HTTP server and the client.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::kv::admin::LevelValue;
use crate::kv::batch::{BatchResult, MAX_BATCH_OPS, Operation};
use crate::kv::cache::OnMiss;
use crate::kv::wire::date;
use crate::kv::wire::flags::WRITE_FLAGS;
use crate::kv::wire::{
    EnvelopeSibling, MAX_IDEMPOTENCY_KEY, MAX_META, ProblemDocument, from_base64, parse_etag, to_base64,
};
use crate::kv::{
    ContextToken, Counted, Error, ErrorCode, FloorToken, Lifetime, LifetimeError, Outcome, ReadAnswer, ReadOptions,
    RepairMode, SiblingView, Update, Value, WriteAnswer, WriteOptions,
};
use crate::protocol::quorum::{Explain, Level, LevelError};
use crate::protocol::types::{Bucket, Key, ObjectId, Trace, json};

/// One operation in a batch request. `op` is `get`, `put`, `patch` or `delete`. The other fields mean the same as the
/// parameter or header of that name in a single request.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs, reason = "the fields are described in the HTTP reference")]
#[schemars(transform = describe_operation)]
pub(crate) struct OperationDocument {
    #[schemars(extend("enum" = ["get", "put", "patch", "delete"]))]
    pub(crate) op: String,
    pub(crate) bucket: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key_b64: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value_b64: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) content_type: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) meta: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) context: Option<ContextToken>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) floor: Option<FloorToken>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) idempotency_key: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) consistency: Option<LevelValue>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) r: Option<LevelValue>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) w: Option<LevelValue>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "json::text_or_number")]
    #[schemars(extend("type" = ["string", "number", "null"]))]
    pub(crate) ttl: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) durable: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sloppy: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) repair: Option<RepairMode>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) hedge: Option<bool>,
    #[serde(default, rename = "return", skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = ["body", null]))]
    pub(crate) return_: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub(crate) expires_at: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub(crate) if_match: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub(crate) if_none_match: Option<String>,
    /// The [`WRITE_FLAGS`] that the operation names. The server parses them separately.
    #[serde(flatten, skip_deserializing)]
    #[schemars(skip)]
    pub(crate) flags: BTreeMap<&'static str, bool>,
    /// The changes of a patch. The server parses their fields separately, so that no long number is rounded.
    #[serde(flatten, skip_deserializing)]
    #[schemars(skip)]
    pub(crate) update: Option<Update>,
}

/// Adds the fields whose schemas are not derived to the schema of an operation.
fn describe_operation(schema: &mut schemars::Schema) {
    let Some(properties) = schema.get_mut("properties") else { return };
    properties["expires_at"] = json!({"type": ["string", "null"], "format": "date-time"});
    properties["if_match"] = json!({"type": ["string", "null"], "description": "An ETag, or `*` for any value."});
    properties["if_none_match"] = json!({"enum": ["*", null], "description": "Write only if the key has no value."});
    for flag in WRITE_FLAGS {
        properties[flag.name] = json!({"type": ["boolean", "null"], "description": flag.description});
    }

    let update = json!(schemars::schema_for!(Update));
    UPDATE_FIELDS.into_iter().for_each(|name| properties[name] = update["properties"][name].clone());
}

/// JSON field names of an [`Update`].
pub(crate) const UPDATE_FIELDS: [&str; 5] = ["increment", "add", "remove", "set", "clear"];

/// JSON field names of an [`OperationDocument`], apart from its flags and those of its update.
pub(crate) const OPERATION_FIELDS: [&str; 23] = [
    "op",
    "bucket",
    "key",
    "key_b64",
    "value",
    "value_b64",
    "content_type",
    "meta",
    "context",
    "floor",
    "idempotency_key",
    "consistency",
    "r",
    "w",
    "ttl",
    "durable",
    "sloppy",
    "repair",
    "hedge",
    "return",
    "expires_at",
    "if_match",
    "if_none_match",
];

/// Body of a batch request.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BatchDocument {
    /// The operations.
    #[schemars(length(max = MAX_BATCH_OPS))]
    pub(crate) ops: Vec<OperationDocument>,
}

/// Defaults for options that a batch operation omits, taken from the request or the bucket.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct BatchDefaults {
    /// Read consistency level (R).
    pub(crate) r: Level,
    /// Write consistency level (W).
    pub(crate) w: Level,
    /// Whether to use a sloppy quorum if neither the operation nor the request specifies it.
    pub(crate) sloppy: bool,
    /// The request's `sloppy` parameter, if given.
    pub(crate) said_sloppy: Option<bool>,
    /// Number of replicas that must flush a write to disk.
    pub(crate) durable: u32,
    /// Time limit, measured from the start of the batch.
    pub(crate) timeout: Duration,
    /// Whether to include a per-replica trace in each result.
    pub(crate) explain: bool,
    /// Trace context of the request.
    pub(crate) trace: Option<Trace>,
}

/// Derives the idempotency key of operation `index` (zero-based) from the batch's key, so that retrying a batch
/// deduplicates each write. The format is `batch/AT/` followed by the hex BLAKE3 hash of the batch's key.
#[must_use]
pub(crate) fn derive_idempotency_key(batch: &[u8], index: usize) -> Bytes {
    format!("batch/{index}/{}", blake3::hash(batch).to_hex()).into()
}

impl OperationDocument {
    /// Parses the bucket and key.
    pub(crate) fn id(&self) -> Result<ObjectId, Error> {
        let bucket = Bucket::new(&self.bucket).map_err(|invalid| Error::bad_parameter(invalid.to_string()))?;
        let key = match (&self.key, &self.key_b64) {
            (Some(_), Some(_)) => {
                return Err(Error::bad_parameter("the key is given twice; set either key or key_b64"));
            }
            (None, None) => {
                return Err(Error::bad_parameter("no key given; set key, or key_b64 for a key that is not UTF-8"));
            }
            (Some(text), None) => Bytes::from(text.clone()),
            (None, Some(text)) => {
                from_base64(text).ok_or_else(|| Error::bad_parameter("key_b64 is not base64 or base64url"))?
            }
        };
        Ok(ObjectId::new(bucket, Key::new(key).map_err(|invalid| Error::bad_parameter(invalid.to_string()))?))
    }

    /// Validates the fields and builds the operation, filling in omitted options from the defaults. The caller applies
    /// the fields for which an [`Operation`] has no place, such as the condition.
    pub(crate) fn operation(self, defaults: &BatchDefaults) -> Result<Operation, Error> {
        let id = self.id()?;
        match self.op.as_str() {
            "get" => Ok(Operation::Get(id, self.read_options(defaults)?)),
            "put" => {
                let options = self.write_options(defaults)?;
                Ok(Operation::Put(id, self.value()?, options))
            }
            "delete" => {
                self.reject_fields("a delete", &["value", "value_b64", "content_type", "meta", "ttl"])?;
                Ok(Operation::Delete(id, self.write_options(defaults)?))
            }
            "patch" => Err(Error::bad_parameter("a patch needs increment, add, remove, set, clear or an expiry")),
            other => Err(Error::bad_parameter(format!("op must be get, put, patch or delete, got {other:?}"))),
        }
    }

    /// Like [`OperationDocument::operation`], for an operation that has the fields of an update.
    #[cfg(feature = "http")]
    pub(crate) fn patch(self, update: Update, defaults: &BatchDefaults) -> Result<crate::kv::WriteRequest, Error> {
        if self.op != "patch" {
            return Err(Error::bad_parameter(
                "increment, add, remove, set and clear apply only to a patch; set op to patch",
            ));
        }
        self.reject_fields("a patch", &["value", "value_b64", "content_type", "meta"])?;
        Ok(crate::kv::WriteRequest::update(self.id()?, update).with_options(self.write_options(defaults)?))
    }

    /// Rejects fields that do not apply to this operation, so that a typo cannot silently weaken it.
    fn reject_fields(&self, what: &str, names: &[&str]) -> Result<(), Error> {
        let specified = |name: &&&str| match **name {
            "value" => self.value.is_some(),
            "value_b64" => self.value_b64.is_some(),
            "content_type" => self.content_type.is_some(),
            "meta" => !self.meta.is_empty(),
            "context" => self.context.is_some(),
            "idempotency_key" => self.idempotency_key.is_some(),
            "ttl" => self.ttl.is_some(),
            "durable" => self.durable.is_some(),
            "return" => self.return_.is_some(),
            "r" => self.r.is_some(),
            "w" => self.w.is_some(),
            "repair" => self.repair.is_some(),
            "hedge" => self.hedge.is_some(),
            _ => false,
        };
        match names.iter().find(specified) {
            None => Ok(()),
            Some(name) => Err(Error::bad_parameter(format!("{name} does not apply to {what}; remove it"))),
        }
    }

    fn level(&self, own: Option<&LevelValue>, defaults: Level) -> Result<Level, Error> {
        let Some(level_value) = own.or(self.consistency.as_ref()) else { return Ok(defaults) };
        level_value.to_string().parse().map_err(|error: LevelError| Error::bad_parameter(error.to_string()))
    }

    fn read_options(&self, defaults: &BatchDefaults) -> Result<ReadOptions, Error> {
        const OF_WRITES: [&str; 9] =
            ["value", "value_b64", "content_type", "meta", "context", "ttl", "durable", "return", "w"];
        self.reject_fields("a get", &OF_WRITES)?;
        self.reject_fields("a get", &["idempotency_key"])?;
        let r = self.level(self.r.as_ref(), defaults.r)?;
        if r == Level::Any {
            return Err(Error::bad_parameter(LevelError::AnyReads.to_string()));
        }
        Ok(ReadOptions {
            r,
            timeout: defaults.timeout,
            repair: self.repair,
            hedge: self.hedge.unwrap_or(true),
            explain: defaults.explain,
            sloppy: self.sloppy.or(defaults.said_sloppy).unwrap_or(defaults.sloppy),
            floor: self.floor.clone(),
            on_miss: OnMiss::Report,
            trace: defaults.trace,
        })
    }

    fn write_options(&self, defaults: &BatchDefaults) -> Result<WriteOptions, Error> {
        self.reject_fields("a write", &["r", "repair", "hedge"])?;
        let w = self.level(self.w.as_ref(), defaults.w)?;
        let specified = self.sloppy.or(defaults.said_sloppy);
        if (w, specified) == (Level::Any, Some(false)) {
            return Err(Error::bad_parameter(
                "consistency level any counts hints, so it conflicts with sloppy=off; use level one",
            ));
        }

        let ttl = self.ttl.as_deref().map(str::parse).transpose();
        let key = self.idempotency_key.clone().map(Bytes::from);
        if key.as_ref().is_some_and(|key| !(1..=MAX_IDEMPOTENCY_KEY).contains(&key.len())) {
            return Err(Error::bad_parameter(format!("idempotency_key must be 1 to {MAX_IDEMPOTENCY_KEY} bytes")));
        }

        Ok(WriteOptions {
            w,
            durable: self.durable.unwrap_or(defaults.durable),
            timeout: defaults.timeout,
            context: self.context.clone(),
            idempotency_key: key,
            ttl: ttl.map_err(|error: LifetimeError| Error::bad_parameter(format!("ttl: {error}")))?.unwrap_or_default(),
            return_body: match self.return_.as_deref() {
                None => false,
                Some("body") => true,
                Some(other) => return Err(Error::bad_parameter(format!("return must be body, got {other:?}"))),
            },
            explain: defaults.explain,
            sloppy: specified.unwrap_or(defaults.sloppy),
            floor: self.floor.clone(),
            trace: defaults.trace,
        })
    }

    fn value(self) -> Result<Value, Error> {
        let bytes = match (self.value, self.value_b64) {
            (Some(_), Some(_)) => {
                return Err(Error::bad_parameter("the value is given twice; set either value or value_b64"));
            }
            (None, None) => {
                return Err(Error::bad_parameter(
                    "no value given; set value, or value_b64 for a value that is not UTF-8",
                ));
            }
            (Some(text), None) => Bytes::from(text),
            (None, Some(text)) => {
                from_base64(&text).ok_or_else(|| Error::bad_parameter("value_b64 is not base64 or base64url"))?
            }
        };
        let size: usize = self.meta.iter().map(|(name, value)| name.len() + value.len()).sum();
        if size > MAX_META {
            return Err(Error::bad_parameter(format!("meta must be at most {MAX_META} bytes in total, got {size}")));
        }
        Ok(Value { bytes, content_type: self.content_type, meta: self.meta })
    }

    /// Encodes an operation with explicit options, so that bucket defaults do not apply. The timeout and `explain` are
    /// set on the request instead.
    pub(crate) fn of(operation: Operation) -> Result<Self, Error> {
        let (op, id, value) = match &operation {
            Operation::Get(id, _) => ("get", id, None),
            Operation::Put(id, value, _) => ("put", id, Some(value)),
            Operation::Delete(id, _) => ("delete", id, None),
        };
        let mut document = Self {
            op: op.to_owned(),
            bucket: id.bucket.to_string(),
            key_b64: Some(to_base64(id.key.as_bytes())),
            value_b64: value.map(|value| to_base64(&value.bytes)),
            content_type: value.and_then(|value| value.content_type.clone()),
            meta: value.map(|value| value.meta.clone()).unwrap_or_default(),
            ..Self::default()
        };

        match operation {
            Operation::Get(_, options) => {
                document.r = Some(LevelValue::Text(options.r.to_string()));
                document.repair = options.repair;
                document.hedge = (!options.hedge).then_some(false);
                document.sloppy = Some(options.sloppy);
                document.floor = options.floor;
            }
            Operation::Put(_, _, options) | Operation::Delete(_, options) => {
                let key = options.idempotency_key.map(|key| String::from_utf8(key.into()));
                document.idempotency_key = key
                    .transpose()
                    .map_err(|_| Error::bad_parameter("an Idempotency-Key in an HTTP batch must be UTF-8"))?;
                document.w = Some(LevelValue::Text(options.w.to_string()));
                document.durable = (options.durable > 0).then_some(options.durable);
                document.sloppy = (options.sloppy || options.w != Level::Any).then_some(options.sloppy);
                document.ttl = (options.ttl != Lifetime::UNSPECIFIED).then(|| options.ttl.to_string());
                document.return_ = options.return_body.then(|| "body".to_owned());
                document.context = options.context;
                document.floor = options.floor;
            }
        }
        Ok(document)
    }

    /// Encodes an operation with its expiry, condition and patch.
    #[cfg(feature = "client")]
    pub(crate) fn of_item(item: crate::kv::batch::BatchItem) -> Result<Self, Error> {
        use crate::kv::batch::BatchItem;
        use crate::kv::wire::flags::flags_of;
        use crate::kv::{Condition, WriteRequest};

        let request = match item {
            BatchItem::Read(id, options) => return Self::of(Operation::Get(id, options)),
            BatchItem::Write(request) => request,
        };
        let flags = flags_of(&request).map(|name| (name, true)).collect();
        let WriteRequest { id, value, options, expires_at, condition, patch, .. } = request;

        let mut document = Self::of(match value {
            Some(value) => Operation::Put(id, value, options),
            None => Operation::Delete(id, options),
        })?;
        document.expires_at = expires_at.map(date::rfc3339);
        document.flags = flags;

        match condition {
            None => {}
            Some(Condition::Absent) => document.if_none_match = Some("*".to_owned()),
            Some(Condition::Exists) => document.if_match = Some("*".to_owned()),
            Some(Condition::Version(version)) => document.if_match = Some(version.to_string()),
        }

        if patch.is_some() {
            document.op = "patch".to_owned();
        }
        document.update = patch.map(Update::from);
        Ok(document)
    }
}

/// Result of one operation in a batch response.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = describe_result)]
pub struct ResultDocument {
    /// HTTP status the operation would have returned as a single request.
    pub status: u16,
    /// Whether the operation was applied.
    pub outcome: Outcome,
    /// Same as the `Quorate-Context` header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<ContextToken>,
    /// Same as the `Quorate-Floor` header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub floor: Option<FloorToken>,
    /// Entity tag, without quotes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etag: Option<String>,
    /// The value read, in base64url. Multiple values are returned in `siblings` instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_b64: Option<String>,
    /// Media type of the value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// User-defined metadata of the value.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub meta: BTreeMap<String, String>,
    /// Expiry time (RFC 3339).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// All siblings. Present for a read that found several, a patch, a write with `return`, and every read if the
    /// request accepts the envelope media type.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub siblings: Option<Vec<EnvelopeSibling>>,
    /// Number of siblings after a write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sibling_count: Option<u32>,
    /// Replica counts for the quorum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<Counted>,
    /// Whether the write had already been applied under the same idempotency key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replayed: bool,
    /// Same as the `Quorate-Superseded` header.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub superseded: bool,
    /// Per-replica trace, if requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub explain: Option<Explain>,
    /// Same as the `Quorate-Version` header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub version: Option<String>,
    /// Error body the operation would have returned as a single request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<ProblemDocument>,
}

/// Adds `version` to the schema of a result.
fn describe_result(schema: &mut schemars::Schema) {
    if let Some(properties) = schema.get_mut("properties") {
        properties["version"] = json!({"type": "string", "description": "Same as the `Quorate-Version` header."});
    }
}

/// Body of a batch response: one result per operation, in request order.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Results {
    /// The results.
    pub results: Vec<ResultDocument>,
}

impl ResultDocument {
    /// Encodes a failed operation.
    #[must_use]
    pub(crate) fn of_problem(error: ProblemDocument) -> Self {
        Self { status: error.status, outcome: error.outcome, error: Some(error), ..Self::empty() }
    }

    fn empty() -> Self {
        Self {
            status: 200,
            outcome: Outcome::Applied,
            context: None,
            floor: None,
            etag: None,
            value_b64: None,
            content_type: None,
            meta: BTreeMap::new(),
            expires_at: None,
            siblings: None,
            sibling_count: None,
            replicas: None,
            replayed: false,
            superseded: false,
            explain: None,
            version: None,
            error: None,
        }
    }

    /// Encodes a successful read with all its siblings.
    #[must_use]
    pub(crate) fn of_read(answer: ReadAnswer) -> Self {
        Self {
            context: Some(answer.context),
            floor: Some(answer.floor),
            etag: answer.etag.map(|etag| etag.to_string()),
            siblings: Some(answer.siblings.iter().map(EnvelopeSibling::from).collect()),
            replicas: Some(answer.counted),
            explain: answer.explain,
            ..Self::empty()
        }
    }

    /// Encodes a successful write.
    #[must_use]
    pub(crate) fn of_write(answer: WriteAnswer) -> Self {
        Self {
            status: if answer.siblings.is_some() { 200 } else { 204 },
            context: answer.context,
            floor: Some(answer.floor),
            etag: Some(answer.etag.to_string()),
            siblings: answer.siblings.map(|siblings| siblings.iter().map(EnvelopeSibling::from).collect()),
            sibling_count: Some(answer.sibling_count),
            expires_at: answer.expires_at.map(date::rfc3339),
            replicas: Some(answer.counted),
            replayed: answer.replayed,
            superseded: answer.superseded,
            explain: answer.explain,
            ..Self::empty()
        }
    }

    /// Decodes the result on the client. `read` is true if the operation was a get.
    #[must_use]
    pub fn done(self, read: bool) -> BatchResult {
        match (self.error, read) {
            (Some(problem), true) => BatchResult::Read(Err(problem.error())),
            (Some(problem), false) => BatchResult::Wrote(Err(problem.error())),
            (None, true) => BatchResult::Read(
                Self { error: None, ..self }.into_read_answer().ok_or_else(|| malformed_result(Outcome::Unknown)),
            ),
            // The write was applied even if its result is malformed.
            (None, false) => BatchResult::Wrote(
                Self { error: None, ..self }.into_write_answer().ok_or_else(|| malformed_result(Outcome::Applied)),
            ),
        }
    }

    fn views(siblings: Vec<EnvelopeSibling>) -> Option<Vec<SiblingView>> {
        siblings.into_iter().map(EnvelopeSibling::view).collect()
    }

    fn into_read_answer(self) -> Option<ReadAnswer> {
        let etag = match &self.etag {
            Some(text) => Some(parse_etag(text)?),
            None => None,
        };
        Some(ReadAnswer {
            siblings: Self::views(self.siblings?)?,
            context: self.context?,
            floor: self.floor?,
            etag,
            counted: self.replicas?,
            cache: None,
            explain: self.explain,
        })
    }

    fn into_write_answer(self) -> Option<WriteAnswer> {
        let siblings = match self.siblings {
            Some(siblings) => Some(Self::views(siblings)?),
            None => None,
        };
        Some(WriteAnswer {
            context: self.context,
            floor: self.floor?,
            etag: parse_etag(&self.etag?)?,
            sibling_count: self.sibling_count?,
            siblings,
            expires_at: self.expires_at.as_deref().and_then(date::parse_rfc3339),
            replayed: self.replayed,
            superseded: self.superseded,
            counted: self.replicas?,
            explain: self.explain,
        })
    }
}

fn malformed_result(outcome: Outcome) -> Error {
    Error::new(ErrorCode::Internal, outcome, "the server returned a malformed result for a batch operation")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn defaults() -> BatchDefaults {
        BatchDefaults {
            r: Level::Quorum,
            w: Level::Quorum,
            sloppy: false,
            said_sloppy: None,
            durable: 0,
            timeout: Duration::from_secs(1),
            explain: false,
            trace: None,
        }
    }

    fn read(json: &str) -> Result<Operation, String> {
        let document: OperationDocument = serde_json::from_str(json).map_err(|error| error.to_string())?;
        document.operation(&defaults()).map_err(|error| error.detail)
    }

    fn id() -> ObjectId {
        ObjectId::new(Bucket::new("b").unwrap(), Key::new(vec![0xff, b'/']).unwrap())
    }

    #[test]
    fn operations_round_trip_through_json() {
        let floor = Some(FloorToken("f".into()));
        let context = Some(ContextToken("c".into()));
        let write = WriteOptions {
            w: Level::All,
            durable: 2,
            context,
            idempotency_key: Some("once".into()),
            ttl: Lifetime::For(Duration::from_secs(60)),
            return_body: true,
            sloppy: true,
            floor: floor.clone(),
            ..WriteOptions::default()
        };
        let value = Value {
            bytes: Bytes::from_static(&[0, 159]),
            content_type: Some("text/x".into()),
            meta: [("colour".to_owned(), "blue".to_owned())].into(),
        };
        let get = ReadOptions {
            r: Level::Count(3),
            repair: Some(RepairMode::Off),
            hedge: false,
            sloppy: true,
            floor,
            ..ReadOptions::default()
        };
        let any = WriteOptions { w: Level::Any, ..WriteOptions::default() };
        for operation in [
            Operation::Get(id(), get),
            Operation::Get(id(), ReadOptions::default()),
            Operation::Put(id(), value, write.clone()),
            Operation::Put(id(), Value::default(), any),
            Operation::Delete(id(), WriteOptions { ttl: Lifetime::UNSPECIFIED, ..write }),
        ] {
            let json = serde_json::to_value(OperationDocument::of(operation.clone()).unwrap()).unwrap();
            for name in json.as_object().unwrap().keys() {
                assert!(OPERATION_FIELDS.contains(&name.as_str()), "{name}");
            }
            let document: OperationDocument = serde_json::from_value(json).unwrap();
            assert_eq!(document.operation(&defaults()), Ok(operation));
        }
    }

    #[test]
    fn only_listed_fields_are_accepted() {
        let all: BTreeMap<&str, &str> = OPERATION_FIELDS.into_iter().map(|name| (name, "")).collect();
        let error = serde_json::from_value::<OperationDocument>(serde_json::to_value(all).unwrap()).unwrap_err();
        assert!(!error.to_string().contains("unknown field"), "{error}");
        let unknown = read(r#"{"op":"get","bucket":"b","key":"k","ww":1}"#).unwrap_err();
        assert!(unknown.contains("unknown field"), "{unknown}");
    }

    #[test]
    fn validation_errors_name_the_invalid_field() {
        for (json, expected) in [
            (r#"{"op":"get","bucket":"b","key":"k","w":2}"#, "w does not apply to a get"),
            (r#"{"op":"get","bucket":"b","key":"k","consistency":"any"}"#, &LevelError::AnyReads.to_string()),
            (r#"{"op":"get","bucket":"b","key":"k","r":"most"}"#, "most"),
            (r#"{"op":"put","bucket":"b","key":"k","value":"v","r":2}"#, "r does not apply to a write"),
            (r#"{"op":"put","bucket":"b","key":"k"}"#, "no value"),
            (r#"{"op":"put","bucket":"b","key":"k","value":"v","value_b64":"dg"}"#, "twice"),
            (r#"{"op":"put","bucket":"b","key":"k","value_b64":"d+"}"#, "value_b64"),
            (r#"{"op":"put","bucket":"b","key":"k","value":"v","ttl":"soon"}"#, "ttl"),
            (r#"{"op":"put","bucket":"b","key":"k","value":"v","w":"any","sloppy":false}"#, "any"),
            (r#"{"op":"put","bucket":"b","key":"k","value":"v","return":"all"}"#, "return must be body"),
            (r#"{"op":"put","bucket":"b","key":"k","value":"v","idempotency_key":""}"#, "1 to 255"),
            (r#"{"op":"delete","bucket":"b","key":"k","value":"v"}"#, "value does not apply to a delete"),
            (r#"{"op":"delete","bucket":"b"}"#, "no key"),
            (r#"{"op":"delete","bucket":"b","key":"k","key_b64":"aw"}"#, "twice"),
            (r#"{"op":"delete","bucket":"b","key_b64":"a+"}"#, "key_b64"),
            (r#"{"op":"delete","bucket":"b","key":""}"#, "key"),
            (r#"{"op":"delete","bucket":"b b","key":"k"}"#, "bucket"),
            (r#"{"op":"post","bucket":"b","key":"k"}"#, "op must be get, put, patch or delete"),
        ] {
            let error = read(json).unwrap_err();
            assert!(error.contains(expected), "{json}: {error}");
        }
    }

    #[test]
    fn derived_idempotency_keys_are_distinct_and_deterministic() {
        assert_eq!(derive_idempotency_key(b"k", 1), derive_idempotency_key(b"k", 1));
        assert!(
            derive_idempotency_key(b"k", 1) != derive_idempotency_key(b"k", 11)
                && derive_idempotency_key(b"k", 1) != derive_idempotency_key(b"j", 1)
        );
        assert!(derive_idempotency_key(&[0xff; 255], 99).len() <= MAX_IDEMPOTENCY_KEY);
    }
}
