//! Handler for `POST /v1/batch`. Runs up to 100 operations concurrently. Each result has the status, outcome and body
//! of the equivalent single request. A batch is not atomic, and returns 200 even if operations fail.
//!
//! A malformed batch (an unknown field, too many operations) is rejected before anything runs. An invalid operation
//! fails only its own result.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::de::{Deserialize, DeserializeSeed, Deserializer, Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value as Json;
use serde_json::value::RawValue;

use super::access::Caller;
use super::api::Api;
use super::atomic;
use super::body;
use super::cache;
use super::entity_tags::is_conditional;
use super::explain::{Explained, Explanation};
use super::fields;
use super::kv::{accepts_envelope, not_found, siblings_conflict};
use super::params::{self, Query, check_header_safe, idempotency_key};
use super::problem::Problem;
use super::response_size;
use super::route_table::{Call, Reply, json};
use crate::kv::batch::{BatchItem, BatchResult, MAX_BATCH_BYTES, MAX_BATCH_OPS, check_count, run_items_with};
use crate::kv::wire::batch::{
    BatchDefaults, OPERATION_FIELDS, OperationDocument, ResultDocument, UPDATE_FIELDS, derive_idempotency_key,
};
use crate::kv::wire::flags::WRITE_FLAGS;
use crate::kv::{Error, ErrorCode, Lifetime, ReadAnswer, SiblingView, Update, wire};
use crate::platform::request::{Report, Timeline};
use crate::platform::security::tokens::Right;
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::json::{MAX_VALUES, count_values};
use crate::protocol::types::parse::excerpt;
use crate::protocol::types::retry::AttemptLookup;
use crate::protocol::types::secret::without_bom;
use crate::protocol::types::{ObjectId, Trace, closest};

/// Maximum number of values in an operation, apart from its update. Metadata of the largest size has fewer.
const MAX_OPERATION_VALUES: usize = MAX_VALUES / MAX_BATCH_OPS;

pub(super) async fn handle_batch(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { api, caller, parts, query, body, begun, .. } = call;
    if is_conditional(&parts.headers) {
        return Err(Problem::bad_parameter(
            "a batch takes no conditional header; set if_match or if_none_match on each operation",
        ));
    }
    // An invalid query parameter affects every operation, so it fails the whole batch.
    let BatchDefaults { explain, timeout, .. } = query.batch_options(&api.limits.get())?;
    let as_envelope = accepts_envelope(&parts.headers);
    let key = idempotency_key(&parts.headers)?;
    let retry_age = params::retry_age(&parts.headers)?;
    let bytes = body::read_bounded(api, &parts.headers, std::mem::take(body), MAX_BATCH_BYTES).await?;
    let (bytes, _guard) = bytes.ok_or_else(too_large)?;
    // An update is inside the body's object and its list of operations.
    let _work = body::reserve_values(api, &bytes, 2 + body::UPDATE_LEVELS, timeout).await?;
    let documents = parse_operations(&bytes, caller)?;
    // The reservation now stands for the parsed operations.
    drop(bytes);
    let retry_age = retry_age.map(|age| age.saturating_add(api.env.clock.now().since(begun.at)));
    let attempt = Attempt { key: key.as_deref(), retry_age, lookup: params::attempt_lookup(&parts.headers)? };
    let results =
        run_operations(api, caller, &query, documents, attempt, begun.trace(&parts.headers), as_envelope).await?;
    let results = results.into_iter().map(|(mut body, report)| {
        let explain = Explanation::merge(api, body.explain.take(), report, begun.at);
        Explained { explain, body }
    });
    let mut response: Reply = json(&BTreeMap::from([("results", Vec::from_iter(results))]))?;
    if explain {
        super::explain::add_timing(api, response.headers_mut(), begun.at);
    }
    Ok(response)
}

fn too_large() -> Problem {
    let detail =
        format!("a batch must be at most {} MiB; split it, or send large values separately", MAX_BATCH_BYTES >> 20);
    Error::refused(ErrorCode::ValueTooLarge, detail).into()
}

fn parse_operations(body: &[u8], caller: &Caller<'_>) -> Result<Vec<OperationDocument>, Problem> {
    let bad = |detail: String| Problem::bad_parameter(format!("invalid request body: {detail}"));
    let BatchBody(operations) =
        serde_json::from_slice(without_bom(body)).map_err(|invalid| bad(invalid.to_string()))?;
    let Ops { first: operations, count } = operations.ok_or_else(|| bad(r#"expected {"ops":[...]}"#.into()))?;
    check_count(count)?;
    let read = |(at, fields): (usize, Fields)| {
        // An operation that will be denied is not worth the memory of its update.
        let is_denied =
            fields.others.get("bucket").and_then(Json::as_str).is_some_and(|bucket| !caller.can_see(bucket));
        let update = fields.update(is_denied).map_err(|invalid| bad(format!("ops[{at}]: {invalid}")))?;
        let mut members = fields.others;
        let flags = take_flags(&mut members).map_err(|invalid| bad(format!("ops[{at}]: {invalid}")))?;
        if let Some(unknown) = members.keys().find(|name| !OPERATION_FIELDS.contains(&name.as_str())) {
            let flags = WRITE_FLAGS.iter().map(|flag| flag.name);
            let known: Vec<_> = OPERATION_FIELDS.into_iter().chain(flags).chain(UPDATE_FIELDS).collect();
            let advice = fields::advice_for_foreign_name(unknown, &known)
                .or_else(|| {
                    closest(unknown, known.iter().copied()).map(|suggestion| format!("did you mean {suggestion}?"))
                })
                .unwrap_or_else(|| format!("the fields are {}", known.join(", ")));
            return Err(bad(format!("ops[{at}]: unknown field {:?}: {advice}", excerpt(unknown))));
        }
        let document = serde_path_to_error::deserialize(Json::Object(members))
            .map_err(|invalid| bad(format!("ops[{at}]: {invalid}")))?;
        Ok(OperationDocument { flags, update, ..document })
    };
    let mut documents = Vec::with_capacity(count);
    for operation in operations.into_iter().enumerate() {
        documents.push(read(operation)?);
    }
    Ok(documents)
}

/// Removes the flags from an operation's fields, and returns those that are not null.
fn take_flags(members: &mut serde_json::Map<String, Json>) -> Result<BTreeMap<&'static str, bool>, String> {
    let mut flags = BTreeMap::new();
    for name in WRITE_FLAGS.iter().map(|flag| flag.name) {
        let value = Option::<bool>::deserialize(members.remove(name).unwrap_or_default());
        flags.extend(value.map_err(|invalid| format!("{name}: {invalid}"))?.map(|value| (name, value)));
    }
    Ok(flags)
}

/// The fields of an operation. Those of an update stay as written, because [`Json`] would round a long number.
#[derive(Default)]
struct Fields {
    update: BTreeMap<String, Box<RawValue>>,
    others: serde_json::Map<String, Json>,
}

impl Fields {
    /// Returns the update if the operation is a patch. One that changes only the expiry has no fields of its own.
    fn update(&self, is_denied: bool) -> serde_json::Result<Option<Update>> {
        let has = |name| self.others.get(name).is_some_and(|value| !value.is_null());
        let is_patch = self.others.get("op").is_some_and(|op| op == "patch");
        let mut parts: BTreeMap<_, _> = self.update.iter().collect_map();
        parts.retain(|name, json| json.get() != "null" || is_patch && *name == "increment");
        if parts.is_empty() && !(is_patch && (has("ttl") || has("expires_at"))) {
            return Ok(None);
        }
        if is_denied { Ok(Some(Update::new())) } else { body::parse_update(&serde_json::to_vec(&parts)?).map(Some) }
    }
}

/// The parser of the operation at this position.
struct FieldsAt(usize);

impl<'de> DeserializeSeed<'de> for FieldsAt {
    type Value = Fields;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Fields, D::Error> {
        from.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for FieldsAt {
    type Value = Fields;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "an operation; ops[{}] must be a JSON object", self.0)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Fields, A::Error> {
        let mut fields = Fields::default();
        let mut values = 0;
        while let Some(name) = map.next_key::<String>()? {
            let text: &RawValue = map.next_value()?;
            if UPDATE_FIELDS.contains(&name.as_str()) {
                fields.update.insert(name, text.to_owned());
                continue;
            }
            values += 1 + count_values(text.get().as_bytes(), usize::MAX);
            if values > MAX_OPERATION_VALUES {
                let cause = format!("ops[{}] has more than {MAX_OPERATION_VALUES} elements and fields", self.0);
                return Err(A::Error::custom(cause));
            }
            fields.others.insert(name, serde_json::from_str(text.get()).map_err(A::Error::custom)?);
        }
        Ok(fields)
    }
}

/// Parsed batch body. Operations beyond the limit are counted but not stored, which bounds memory use.
struct BatchBody(Option<Ops>);

struct Ops {
    first: Vec<Fields>,
    count: usize,
}

impl<'de> Deserialize<'de> for BatchBody {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Members;
        impl<'de> Visitor<'de> for Members {
            type Value = BatchBody;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(r#"{"ops":[...]}"#)
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<BatchBody, A::Error> {
                let mut ops = None;
                while let Some(name) = map.next_key::<String>()? {
                    match (name.as_str(), &ops) {
                        ("ops", None) => ops = Some(map.next_value()?),
                        ("ops", Some(_)) => return Err(A::Error::custom("ops is given twice")),
                        (other, _) => {
                            let text = format!("unknown field {:?}: did you mean ops?", excerpt(other));
                            return Err(A::Error::custom(text));
                        }
                    }
                }
                Ok(BatchBody(ops))
            }
        }
        from.deserialize_map(Members)
    }
}

impl<'de> Deserialize<'de> for Ops {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct List;
        impl<'de> Visitor<'de> for List {
            type Value = Ops;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("ops to be a list of operations")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Ops, A::Error> {
                let mut first = Vec::new();
                let mut count = 0;
                while first.len() < MAX_BATCH_OPS {
                    let Some(operation) = list.next_element_seed(FieldsAt(count))? else { break };
                    first.push(operation);
                    count += 1;
                }
                while list.next_element::<IgnoredAny>()?.is_some() {
                    count += 1;
                }
                Ok(Ops { first, count })
            }
        }
        from.deserialize_seq(List)
    }
}

/// The headers that let a batch be sent again.
#[derive(Clone, Copy)]
struct Attempt<'a> {
    key: Option<&'a [u8]>,
    retry_age: Option<Duration>,
    lookup: AttemptLookup,
}

/// Runs the valid operations and returns every operation's result and the report of its steps, in request order.
async fn run_operations(
    api: &Api,
    caller: &Caller<'_>,
    query: &Query<'_>,
    documents: Vec<OperationDocument>,
    attempt: Attempt<'_>,
    trace: Option<Trace>,
    as_envelope: bool,
) -> Result<Vec<(ResultDocument, Option<Report>)>, Problem> {
    for same_bucket in documents.chunk_by(|one, next| one.bucket == next.bucket) {
        if let Ok(id) = same_bucket[0].id() {
            api.wait_for_settings(&id.bucket).await?;
        }
    }
    let mut results: Vec<Result<ObjectId, Problem>> = Vec::with_capacity(documents.len());
    let mut operations = Vec::with_capacity(documents.len());
    for (index, document) in documents.into_iter().enumerate() {
        let parsed = operation(api, query, document, trace, index, attempt);
        let admit = |item| {
            let id = authorize(api, caller, &item)?;
            if matches!(&item, BatchItem::Write(request) if request.returns_value()) {
                api.responses.check_not_full()?;
            }
            Ok((id, item))
        };
        match parsed.and_then(admit) {
            Ok((id, item)) => {
                results.push(Ok(id));
                operations.push(item);
            }
            Err(problem) => results.push(Err(problem)),
        }
    }
    let mut reservation = api.responses.reservation();
    let limit = response_size::limit_batch(&mut reservation);
    let explained = if query.explain()? { operations.len() } else { 0 };
    let timelines: Vec<_> = std::iter::repeat_with(Timeline::default).take(explained).collect();
    let mut done =
        run_items_with(&*api.kv, &*api.env.clock, operations, &api.batch_slots, &timelines, limit).await?.into_iter();
    let mut reports = timelines.iter().map(Timeline::take_report);
    let encode = |result: Result<ObjectId, Problem>| match result {
        Err(invalid) => Some((ResultDocument::of_problem(invalid.document()), None)),
        Ok(id) => done.next().map(|done| (encode_result(api, &id, done, as_envelope), reports.next().flatten())),
    };
    let mut encoded = Vec::with_capacity(results.len());
    encoded.extend(results.into_iter().filter_map(encode));
    Ok(encoded)
}

fn operation(
    api: &Api,
    query: &Query<'_>,
    mut document: OperationDocument,
    trace: Option<Trace>,
    index: usize,
    attempt: Attempt<'_>,
) -> Result<BatchItem, Problem> {
    let bucket = document.id()?.bucket;
    let limits = if document.op == "get" { cache::read_limits(api, &bucket) } else { api.limits_of(&bucket) };
    let default = BatchDefaults { trace, ..query.batch_options(&limits)? };
    let flags = std::mem::take(&mut document.flags);
    let expires_at = document.expires_at.take();
    let if_match = document.if_match.take();
    let if_none_match = document.if_none_match.take();
    let update = document.update.take();

    let is_touch = flags.get("touch") == Some(&true);
    if is_touch && (document.op != "patch" || update.as_ref().is_some_and(|update| *update != Update::new())) {
        return Err(Problem::bad_parameter("touch applies only to a patch that changes nothing else"));
    }

    let mut item = match update {
        _ if is_touch => BatchItem::Write(document.patch(Update::new(), &default)?),
        Some(update) => BatchItem::Write(document.patch(update, &default)?),
        None => document.operation(&default)?.into(),
    };
    let stores_value = matches!(&item, BatchItem::Write(request) if !request.is_delete());
    let expires_at = expires_at.map(|text| params::expires_at(&text, stores_value)).transpose()?;
    let condition = wire::parse_condition(if_match.as_deref(), if_none_match.as_deref())?;
    match &mut item {
        BatchItem::Read(..) if condition.is_some() => {
            return Err(Problem::bad_parameter("if_match and if_none_match do not apply to a get; remove them"));
        }
        BatchItem::Read(..) => {
            if let Some((name, _)) = flags.iter().find(|(_, is_set)| **is_set) {
                return Err(Problem::bad_parameter(format!("{name} does not apply to a get; remove it")));
            }
        }
        BatchItem::Write(request) => {
            request.lookup = attempt.lookup;
            for flag in WRITE_FLAGS.iter().filter(|flag| flags.get(flag.name) == Some(&true)) {
                (flag.set)(request);
            }

            if !request.ignores_limits
                && let Some(value) = &request.value
            {
                check_header_safe(value)?;
            }
            if stores_value && request.options.ttl == Lifetime::UNSPECIFIED && expires_at.is_none() {
                request.options.ttl = query.ttl()?;
            }
            if request.options.idempotency_key.is_none() {
                request.options.idempotency_key = attempt.key.map(|key| derive_idempotency_key(key, index));
            }
            request.retry_age = attempt.retry_age;
            request.expires_at = expires_at;
            request.condition = condition;
        }
    }
    Ok(item)
}

/// Checks the caller's rights, and returns the object that the operation touches.
fn authorize(api: &Api, caller: &Caller<'_>, item: &BatchItem) -> Result<ObjectId, Problem> {
    match item {
        BatchItem::Read(id, _) => caller.require(Right::Read, &id.bucket).map(|()| id.clone()),
        BatchItem::Write(request) => atomic::authorize_write(api, caller, request).map(|()| request.id.clone()),
    }
}

fn encode_result(api: &Api, id: &ObjectId, done: BatchResult, as_envelope: bool) -> ResultDocument {
    let mut result = match done {
        BatchResult::Read(Ok(answer)) => encode_read_result(id, answer, as_envelope),
        BatchResult::Wrote(Ok(answer)) => ResultDocument::of_write(answer),
        BatchResult::Read(Err(error)) => ResultDocument::of_problem(Problem::of_read(error).document()),
        BatchResult::Wrote(Err(error)) => {
            let etag = error.current_version().map(|version| version.to_string());
            ResultDocument { etag, ..ResultDocument::of_problem(Problem::from(error).document()) }
        }
    };
    if atomic::is_linearizable(api, &id.bucket) {
        result.version.clone_from(&result.etag);
    }
    result
}

/// Encodes a read result as a single GET would. With `as_envelope`, always lists the siblings.
fn encode_read_result(id: &ObjectId, mut answer: ReadAnswer, as_envelope: bool) -> ResultDocument {
    let problem = match answer.siblings.len() {
        _ if as_envelope => return ResultDocument::of_read(answer),
        0 => Some(not_found(format!("{id} has no value"))),
        1 => None,
        count => Some(siblings_conflict(id, count, "")),
    };
    let only = answer.siblings.pop_if(|view| problem.is_none() && view.value.is_some());
    let mut result = ResultDocument::of_read(answer);
    if let Some(problem) = problem {
        let problem = problem.document();
        result.status = problem.status;
        result.outcome = problem.outcome;
        result.siblings = result.siblings.filter(|siblings| !siblings.is_empty());
        result.error = Some(problem);
    }
    if let Some(SiblingView { value: Some(value), expires_at, .. }) = only {
        result.siblings = None;
        result.value_b64 = Some(wire::to_base64(&value.bytes));
        result.content_type = value.content_type;
        result.meta = value.meta;
        result.expires_at = expires_at.map(crate::kv::wire::date::rfc3339);
    }
    result
}
