//! OpenAPI 3.1 documents, generated on first use from the route tables and the body types.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use bytes::Bytes;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use super::codes::{self, Code, of};
use super::fields::{self, FieldSpec};
use super::route_table::{BodyFormat, Endpoint, Success, Verb};
use super::{admin, client_table};
use crate::kv::wire::{Envelope, PROBLEM_TYPE, ProblemDocument};
use crate::kv::{ErrorCode, ErrorReason};
use crate::server::listener::access::Requirement;

/// Errors that every endpoint can return.
const COMMON_ERRORS: &[Code] = &[
    of(ErrorCode::BadParameter),
    codes::TLS_REQUIRED,
    codes::HEADERS_TOO_LARGE,
    of(ErrorCode::Internal),
    of(ErrorCode::Overloaded),
];
/// Additional errors of endpoints that take a body.
const BODY_ERRORS: &[Code] =
    &[codes::BAD_BODY, codes::BODY_TIMEOUT, codes::UNSUPPORTED_ENCODING, of(ErrorCode::ValueTooLarge)];

/// Name, description, pattern and example of each path parameter.
const PATH_PARAMETERS: [(&str, &str, &str, &str); 9] = [
    ("bucket", "1 to 128 of `A-Z a-z 0-9 . _ -`", "^[A-Za-z0-9._-]{1,128}$", "carts"),
    (
        "key",
        "the rest of the path: any bytes, 1 to 1,024 of them, percent-decoded once; slashes need no escape",
        "",
        "anna",
    ),
    ("id", "the ID from an earlier response", "", "layout-2-0123456789abcdef"),
    ("file", "the name of a file in a snapshot", "", "CURRENT"),
    ("index", "an index's name", fields::INDEX_NAME, "by-status"),
    ("member", "a member's name", "", "n1"),
    ("name", "a worker's name", "", "hints"),
    ("snapshot", "a snapshot's name", "", "monday"),
    ("verb", "`pause`, `resume` or `run`", "^(pause|resume|run)$", "run"),
];

/// Returns the OpenAPI document of the client API, served at `/v1/openapi.json`.
#[must_use]
pub fn client() -> Bytes {
    static DOCUMENT: OnceLock<Bytes> = OnceLock::new();
    let description = "Objects in buckets, with per-request consistency levels. An unknown or repeated parameter \
        returns 400, so a typo in `w` cannot weaken a write.";
    DOCUMENT.get_or_init(|| document("Quorate", description, client_table(), "token")).clone()
}

/// Returns the OpenAPI document of the admin API, served at `/admin/openapi.json`.
#[must_use]
pub fn admin() -> Bytes {
    static DOCUMENT: OnceLock<Bytes> = OnceLock::new();
    let description = "Status and administration of a node and its cluster. Requires a bearer token if \
        `node.admin_token_file` or `node.access.tokens_file` is set.";
    DOCUMENT.get_or_init(|| document("Quorate administration", description, admin::TABLE, "admin")).clone()
}

fn document(title: &str, description: &str, table: &[Endpoint], scheme: &str) -> Bytes {
    let mut schemas = Schemas::new();
    let mut paths: BTreeMap<String, Map<String, Value>> = BTreeMap::new();
    for endpoint in table {
        let path = paths.entry(endpoint.path.replace("{*", "{")).or_default();
        let mut operation = schemas.operation(endpoint, scheme);
        path.insert(endpoint.method.as_str().to_lowercase(), operation.clone());
        if endpoint.method == Verb::Get {
            as_head(&mut operation);
            path.insert("head".to_owned(), operation);
        }
    }

    let bearer = json!({scheme: {"type": "http", "scheme": "bearer"}});
    let components = json!({"schemas": schemas.take(), "securitySchemes": bearer});
    let whole = json!({
        "openapi": "3.1.0",
        "info": {
            "title": title,
            "description": description,
            "version": env!("CARGO_PKG_VERSION"),
            "license": {"name": env!("CARGO_PKG_LICENSE"), "identifier": env!("CARGO_PKG_LICENSE")},
        },
        "servers": [{"url": "/"}],
        "paths": paths,
        "components": components,
        "x-not-yet": [],
    });
    whole.to_string().into()
}

/// Converts a GET operation to its HEAD variant by removing bodies and links.
fn as_head(operation: &mut Value) {
    let id = format!("{}Head", operation["operationId"].as_str().unwrap_or_default());
    operation["operationId"] = id.into();
    operation["summary"] = format!("{} (headers only)", operation["summary"].as_str().unwrap_or_default()).into();
    for answer in operation["responses"].as_object_mut().into_iter().flat_map(|answers| answers.values_mut()) {
        if let Some(answer) = answer.as_object_mut() {
            answer.remove("content");
            answer.remove("links");
        }
    }
}

/// Separate schema generators for responses and requests, whose required fields can differ.
struct Schemas {
    responses: SchemaGenerator,
    requests: SchemaGenerator,
}

impl Schemas {
    fn new() -> Self {
        let settings = || {
            SchemaSettings::draft2020_12().with(|settings| {
                settings.definitions_path = "/components/schemas".into();
                settings.meta_schema = None;
            })
        };
        Self { responses: settings().for_serialize().into_generator(), requests: settings().into_generator() }
    }

    fn take(mut self) -> Map<String, Value> {
        let mut all = self.requests.take_definitions(true);
        all.extend(self.responses.take_definitions(true));
        all.values_mut().for_each(simplify);
        all.extend(code_schemas());
        if let Some(entry) = all.get_mut("ExplainedReplica") {
            entry["properties"]["region"] = json!({"type": "string", "description": "The node's region."});
        }
        if let Some(entry) = all.get_mut("ProblemDocument") {
            let description = entry["properties"]["code"]["description"].take();
            entry["properties"]["code"] = json!({"$ref": "#/components/schemas/ErrorCode", "description": description});
            entry["properties"]["reason"] = json!({
                "type": "string",
                "description": "Specific cause, for some errors that share a code. Later releases may add reasons.",
                "examples": [ErrorReason::ForceRequired, ErrorReason::DataLossNotAccepted, ErrorReason::Decommissioned],
            });
            entry["properties"]["condition"] = json!({
                "type": "integer",
                "description": "After a transaction's 412, the position of the first condition that did not hold.",
            });
        }
        all
    }

    fn operation(&mut self, endpoint: &Endpoint, scheme: &str) -> Value {
        let guarded = endpoint.requirement() != Requirement::Public;
        let mut responses = Map::new();
        for answer in endpoint.answers {
            responses.insert(answer.status.to_string(), self.success_response(answer, endpoint));
        }

        let mut problems: BTreeMap<u16, Vec<Code>> = BTreeMap::new();
        let unauthorized = [of(ErrorCode::Unauthorized), codes::FORBIDDEN];
        let own = endpoint.problems.iter().copied().flatten();
        let body = if endpoint.body.is_some() { BODY_ERRORS } else { &[] };
        let token = if guarded { &unauthorized[..] } else { &[] };
        for code in own.chain(COMMON_ERRORS).chain(body).chain(token) {
            let same = problems.entry(code.status.as_u16()).or_default();
            if !same.contains(code) {
                same.push(*code);
            }
        }
        responses.extend(
            problems.into_iter().map(|(status, codes)| (status.to_string(), self.error_response(status, &codes))),
        );

        let mut operation = json!({
            "operationId": endpoint.id,
            "summary": endpoint.description,
            "x-right": endpoint.requirement().as_str(),
            "parameters": parameters(endpoint),
            "responses": responses,
        });
        if let Some(form) = endpoint.body {
            let example: Value = serde_json::from_str(endpoint.example).unwrap_or_else(|_| endpoint.example.into());
            let schema = (form.schema)(&mut self.requests);
            // A missing body counts as empty, so a body is required only if its schema has required fields.
            let name = schema.get("$ref").and_then(|path| path.as_str()?.rsplit('/').next()).unwrap_or_default();
            let required = self.requests.definitions().get(name).is_some_and(|whole| whole.get("required").is_some());
            let content = json!({form.media_type: {"schema": schema, "example": example}});
            operation["requestBody"] = json!({"required": required, "content": content});
        }
        if guarded {
            operation["security"] = json!([{}, {scheme: []}]);
        }
        operation
    }

    fn success_response(&mut self, answer: &Success, endpoint: &Endpoint) -> Value {
        let path = endpoint.path;
        let explained = if endpoint.parameters.contains(&"explain") { fields::EXPLAIN_RESPONSE_HEADERS } else { &[] };
        let specs = fields::COMMON_RESPONSE_HEADERS.iter().chain(answer.headers).chain(explained);
        let description = if answer.description.is_empty() { "success" } else { answer.description };
        let mut response = json!({"description": description, "headers": headers(specs)});
        if !answer.forms.is_empty() {
            let content = answer.forms.iter().map(|BodyFormat { media_type, schema }| {
                ((*media_type).to_owned(), json!({"schema": schema(&mut self.responses)}))
            });
            response["content"] = content.collect::<Map<_, _>>().into();
        }

        // Keep only links whose path parameters exist in this request's path.
        let known = |(_, from): &(&str, &str)| {
            from.strip_prefix("$request.path.").is_none_or(|name| path.contains(&format!("{name}}}")))
        };
        let links = answer.links.iter().filter(|link| link.with.iter().all(known)).map(|link| {
            let parameters: Map<String, Value> =
                link.with.iter().map(|(name, from)| ((*name).to_owned(), (*from).into())).collect();
            let mut entry = json!({"operationId": link.to, "parameters": parameters});
            if let Some((member, from)) = link.body {
                // openapi-generator rejects a document in which a link's `requestBody` is an object.
                entry["x-request-body"] = json!({member: from});
            }
            (link.to.to_owned(), entry)
        });
        let links: Map<String, Value> = links.collect();
        if !links.is_empty() {
            response["links"] = links.into();
        }
        response
    }

    /// Describes the error response for all `codes` that share one status.
    fn error_response(&mut self, status: u16, codes: &[Code]) -> Value {
        let description: Vec<String> =
            codes.iter().map(|code| format!("`{}`: {}", code.name, code.description)).collect();
        let names: Vec<&str> = codes.iter().map(|code| code.name).collect();
        let mut narrowed = json!({"properties": {"code": {"enum": names}, "status": {"const": status}}});
        if codes.contains(&codes::SIBLINGS) {
            let envelope = self.responses.subschema_for::<Envelope>();
            narrowed["if"] = json!({"properties": {"code": {"const": codes::SIBLINGS.name}}});
            narrowed["then"] = json!(envelope);
        }

        // Every problem has a code, so this means the same as `allOf`. From that, generators would make a type for each
        // response, or none.
        let mut schema = json!(self.responses.subschema_for::<ProblemDocument>());
        schema["dependentSchemas"] = json!({"code": narrowed});

        let own =
            fields::ERROR_RESPONSE_HEADERS.iter().filter(|(candidate, _)| *candidate == status).map(|(_, field)| field);
        // These two errors carry the same object headers as a successful read.
        let of_object = codes.contains(&codes::NOT_FOUND) || codes.contains(&codes::SIBLINGS);
        let own = own.chain(if of_object { fields::OBJECT_RESPONSE_HEADERS } else { &[] });
        json!({
            "description": description.join("; "),
            "headers": headers(fields::COMMON_RESPONSE_HEADERS.iter().chain(own)),
            "content": {PROBLEM_TYPE: {"schema": schema}},
        })
    }
}

/// Returns the error codes in two forms. `Code` describes each, but no schema refers to it, because client generators
/// cannot decode a `oneOf` of constants.
fn code_schemas() -> [(String, Value); 2] {
    let codes = codes::all();
    let describe = |code: &Code| json!({"const": code.name, "title": code.title, "description": code.description, "x-status": code.status.as_u16()});
    let described: Value = codes.iter().map(describe).collect();
    let names: Value = codes.iter().map(|code| code.name).collect();

    [
        ("Code".to_owned(), json!({"type": "string", "oneOf": described})),
        ("ErrorCode".to_owned(), json!({"type": "string", "enum": names})),
    ]
}

fn headers<'a>(specs: impl Iterator<Item = &'a FieldSpec>) -> Map<String, Value> {
    specs
        .map(|field| (field.name.to_owned(), json!({"description": field.description, "schema": field.schema()})))
        .collect()
}

fn parameters(endpoint: &Endpoint) -> Vec<Value> {
    let has_key = endpoint.path.contains("{*key}");
    let in_path = PATH_PARAMETERS
        .iter()
        .filter(|(name, ..)| endpoint.path.contains(&format!("{{{name}}}")) || (has_key && *name == "key"));
    let in_path = in_path.map(|(name, description, pattern, example)| {
        let mut schema = json!({"type": "string", "minLength": 1});
        if !pattern.is_empty() {
            schema["pattern"] = (*pattern).into();
        }
        json!({"name": name, "in": "path", "required": true, "description": description, "schema": schema, "example": example})
    });

    let in_query = endpoint.parameters.iter().filter(|name| !(has_key && **name == "key_b64"));
    let in_query = in_query.filter_map(|name| fields::parameter(name)).map(|field| {
        let mut entry =
            json!({"name": field.name, "in": "query", "description": field.description, "schema": field.schema()});
        entry["x-values"] = field.values().into();
        if field.name == "key_b64" {
            entry["required"] = true.into();
            entry["example"] = "YmVu".into();
        }
        if field.name == "prefix" && endpoint.method == Verb::Delete {
            entry["example"] = "old-".into();
        }
        entry
    });

    let in_headers = endpoint.headers.iter().map(
        |field| json!({"name": field.name, "in": "header", "description": field.description, "schema": field.schema()}),
    );
    in_path.chain(in_query).chain(in_headers).collect()
}

/// Rewrites a derived schema, and those within it, into an equivalent form that client generators understand.
fn simplify(schema: &mut Value) {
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
