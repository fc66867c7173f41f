//! Route table of the client API.

use schemars::{Schema, SchemaGenerator, json_schema};

use super::codes::{self, Code, of};
use super::compact::{CompactKey, CompactPage};
use super::fields::{self, READ, WRITE};
use super::problem::Problem;
use super::route_table::{
    BodyFormat, Call, Endpoint, GET, JSON, Link, POST, Reply, Success, Verb, immediate, json, json_of, ok, schema,
    typed_response,
};
use super::uri::object_id;
use super::{backups, batch, buckets, changes, discovery, elements, lists, range_delete, transaction, watch};
use crate::kv::ErrorCode;
use crate::kv::admin::archives::ArchiveReport;
use crate::kv::admin::backups::PartDocument;
use crate::kv::admin::{
    BucketDetails, BucketList, BucketSpec, EnsuredBucket, MemberIdentity, Owners, RoutingTable, WithDegraded,
};
use crate::kv::wire::batch::{BatchDocument, Results};
use crate::kv::wire::changes::{ChangeDocument, ChangePageDocument, CursorLine, InvalidationsDocument};
use crate::kv::wire::elements::{AppendDocument, ElementsDocument};
use crate::kv::wire::range::{FolderDocument, KeyDocument, PageDocument};
use crate::kv::wire::transaction::{TransactionDocument, TransactionResults};
use crate::kv::wire::{ENVELOPE_TYPE, Envelope, LINES_TYPE, TrailerLine};
use crate::platform::security::tokens::Right;
use crate::server::listener::access::Requirement;

/// Errors that any quorum operation can return.
const QUORUM: &[Code] = &[
    of(ErrorCode::QuorumUnavailable),
    of(ErrorCode::NotServing),
    of(ErrorCode::ClockDrift),
    of(ErrorCode::ReplicasFailed),
    of(ErrorCode::ReadTimeout),
    codes::RATE_LIMITED,
];
const SNAPSHOT: &[Code] = &[of(ErrorCode::NotKnown), of(ErrorCode::NotServing), of(ErrorCode::NotYet)];
const OBJECT: &[Code] = &[codes::BAD_BUCKET, codes::BAD_KEY, of(ErrorCode::BadFloor), of(ErrorCode::SessionUnmet)];
const READS: &[Code] = &[
    codes::NOT_FOUND,
    codes::SIBLINGS,
    of(ErrorCode::PreconditionFailed),
    codes::ORIGIN_FAILED,
    of(ErrorCode::NotYet),
];
const WRITES: &[Code] = &[
    codes::PRECONDITION_NEEDS_CAS,
    of(ErrorCode::PreconditionFailed),
    of(ErrorCode::BadContext),
    of(ErrorCode::ContextTooLarge),
    of(ErrorCode::ContextRequired),
    of(ErrorCode::TooManySiblings),
    of(ErrorCode::ObjectTooLarge),
    of(ErrorCode::IdempotencyInFlight),
    of(ErrorCode::IdempotencyReused),
    of(ErrorCode::HintsFull),
    of(ErrorCode::ReadOnly),
    of(ErrorCode::WriteTimeout),
    of(ErrorCode::DiskFull),
    codes::BUCKET_FULL,
    of(ErrorCode::NotKnown),
];
pub(super) const BUCKET: &[Code] = &[codes::BAD_BUCKET, of(ErrorCode::NotServing)];
/// Errors from committing a bucket change through consensus.
pub(super) const CHANGE: &[Code] = &[
    of(ErrorCode::NotKnown),
    of(ErrorCode::LayoutConflict),
    of(ErrorCode::LayoutRefused),
    of(ErrorCode::QuorumUnavailable),
    of(ErrorCode::ReadOnly),
    of(ErrorCode::Undecided),
];
const ELEMENTS: &[Code] = &[
    codes::BAD_KEY,
    codes::PRECONDITION_NEEDS_CAS,
    of(ErrorCode::PreconditionFailed),
    of(ErrorCode::WriteTimeout),
    of(ErrorCode::NotYet),
];
const PRECONDITION_ERRORS: &[Code] = &[of(ErrorCode::PreconditionFailed), of(ErrorCode::PreconditionRequired)];

/// Returns a schema that accepts any body.
fn any_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({})
}

/// Returns the schema of the settings that a request ensures.
fn named_settings_schema(generator: &mut SchemaGenerator) -> Schema {
    let mut schema = <BucketSpec as schemars::JsonSchema>::json_schema(generator).to_value();
    schema["description"] =
        "The settings to change. The others stay. A null resets a setting, or a region's count.".into();
    if let Some(fields) = schema["properties"].as_object_mut() {
        // A generated client would send these, and so reset what its caller has not named.
        fields.values_mut().filter_map(|field| field.as_object_mut()).for_each(|field| drop(field.remove("default")));
    }

    let regions = &mut schema["properties"]["regions"];
    regions["type"] = serde_json::json!(["object", "null"]);
    regions["additionalProperties"]["type"] = serde_json::json!(["integer", "null"]);
    schema["properties"]["reset"] = serde_json::json!({
        "type": "array",
        "items": {"type": "string"},
        "description": "Settings to reset before the others apply, such as `ttl`, `regions` or `regions.eu`.",
    });

    generator.definitions_mut().insert("NamedSettings".to_owned(), schema);
    Schema::new_ref("#/components/schemas/NamedSettings".to_owned())
}

/// Returns the schema of a streamed key listing.
fn ndjson_schema(generator: &mut SchemaGenerator) -> Schema {
    let compact = schema::<CompactKey<'_>>(generator);
    let key = schema::<KeyDocument>(generator);
    let trailer = schema::<TrailerLine>(generator);
    let folder = schema::<FolderDocument>(generator);
    let description = "One key or folder per line, followed by a trailer line.";
    json_schema!({"type": "string", "description": description, "x-lines": [key, compact, folder, trailer]})
}

fn page_schema(generator: &mut SchemaGenerator) -> Schema {
    let forms = [schema::<PageDocument>, schema::<CompactPage<'_>>, schema::<lists::KeyCount>].map(|of| of(generator));
    json_schema!({"anyOf": forms})
}

/// Returns the schema of a streamed change feed.
fn change_stream_schema(generator: &mut SchemaGenerator) -> Schema {
    let lines =
        [schema::<ChangeDocument>, schema::<CursorLine<'_>>, schema::<changes::ErrorLine>].map(|of| of(generator));
    let description = "One change per line or `change` event, a `cursor` after each page, and a `problem` on failure.";
    json_schema!({"type": "string", "description": description, "x-lines": lines})
}

const ENVELOPE: BodyFormat = BodyFormat { media_type: ENVELOPE_TYPE, schema: schema::<Envelope> };
const RAW: BodyFormat = BodyFormat { media_type: "*/*", schema: any_schema };
/// Generated clients send bytes only in this form, and some skip `*/*` in a response.
const BYTES: BodyFormat = BodyFormat {
    media_type: "application/octet-stream",
    schema: |_| json_schema!({"type": "string", "format": "binary"}),
};

const SAME_OBJECT: [(&str, &str); 2] = [("bucket", "$request.path.bucket"), ("key", "$request.path.key")];
const PASS_CONTEXT: (&str, &str) = ("header.Quorate-Context", "$response.header.Quorate-Context");
const PASS_FLOOR: (&str, &str) = ("header.Quorate-Floor", "$response.header.Quorate-Floor");
/// OpenAPI links to follow-up requests on the same object.
const OBJECT_LINKS: &[Link] = &[
    Link { to: "getObject", with: &[SAME_OBJECT[0], SAME_OBJECT[1], PASS_FLOOR], body: None },
    Link { to: "putObject", with: &[SAME_OBJECT[0], SAME_OBJECT[1], PASS_CONTEXT], body: None },
    Link { to: "deleteObject", with: &[SAME_OBJECT[0], SAME_OBJECT[1], PASS_CONTEXT], body: None },
];
const NO_CONTENT: Success = Success {
    status: 204,
    description: "the write was applied",
    forms: &[],
    headers: fields::OBJECT_RESPONSE_HEADERS,
    links: OBJECT_LINKS,
};
const OBJECT_RESPONSE: Success = Success {
    description: "the value with its `Content-Type`, or always the JSON envelope with `Accept: \
     application/vnd.quorate.object+json`",
    forms: &[RAW, BYTES, ENVELOPE],
    headers: fields::OBJECT_RESPONSE_HEADERS,
    links: OBJECT_LINKS,
    ..ok(&[])
};
const UNCHANGED: Success = Success {
    status: 304,
    description: "the object's ETag matches `If-None-Match`",
    forms: &[],
    headers: fields::NOT_MODIFIED_HEADERS,
    links: &[],
};

const OBJECT_PATH: &str = "/v1/kv/{bucket}/{*key}";
const KEY_B64_PATH: &str = "/v1/kv/{bucket}";
const GET_OBJECT: Endpoint = Endpoint {
    path: OBJECT_PATH,
    id: "getObject",
    requires: Requirement::Bucket(Right::Read),
    description: "Read an object",
    parameters: READ,
    headers: fields::READ_REQUEST_HEADERS,
    answers: &[OBJECT_RESPONSE, UNCHANGED],
    problems: &[OBJECT, QUORUM, READS],
    ..GET
};
const PUT_OBJECT: Endpoint = Endpoint {
    method: Verb::Put,
    id: "putObject",
    requires: Requirement::Bucket(Right::Write),
    description: "Store the request body as a value, up to `max_value` bytes",
    parameters: WRITE,
    headers: fields::PUT_REQUEST_HEADERS,
    body: Some(BYTES),
    example: "two apples",
    answers: &[NO_CONTENT, OBJECT_RESPONSE],
    problems: &[OBJECT, QUORUM, WRITES],
    ..GET_OBJECT
};
const PATCH_OBJECT: Endpoint = Endpoint {
    method: Verb::Patch,
    id: "patchObject",
    description: "Update a counter, set or map, or add to a decimal integer atomically in a linearizable bucket or a \
     cache without a source. With `touch`, change only the expiry of any key, and with `return=body` get its value. Also needs the read right",
    parameters: fields::PATCH,
    headers: fields::PATCH_REQUEST_HEADERS,
    body: Some(json_of::<crate::kv::Update>()),
    example: r#"{"increment":5}"#,
    answers: &[
        Success { description: "the new value, as text or in the JSON envelope", ..OBJECT_RESPONSE },
        NO_CONTENT,
    ],
    problems: &[OBJECT, QUORUM, WRITES, &[of(ErrorCode::LayoutRefused)]],
    ..PUT_OBJECT
};
const DELETE_OBJECT: Endpoint = Endpoint {
    method: Verb::Delete,
    id: "deleteObject",
    requires: Requirement::Bucket(Right::Write),
    parameters: fields::DELETE,
    description: "Delete the versions that the context covers or, without a context, all versions in its quorum",
    headers: fields::DELETE_REQUEST_HEADERS,
    body: None,
    example: "",
    answers: &[NO_CONTENT, OBJECT_RESPONSE],
    problems: &[OBJECT, QUORUM, WRITES],
    ..PUT_OBJECT
};

const BUCKET_RESPONSE: Success =
    Success { headers: fields::BUCKET_RESPONSE_HEADERS, ..ok(&[json_of::<BucketDetails>()]) };
const ENSURED_RESPONSE: Success = Success { forms: &[json_of::<EnsuredBucket>()], ..BUCKET_RESPONSE };

pub(super) const TABLE: &[Endpoint] = &[
    GET_OBJECT,
    PUT_OBJECT,
    PATCH_OBJECT,
    DELETE_OBJECT,
    Endpoint {
        path: KEY_B64_PATH,
        id: "getObjectByKeyB64",
        description: "Read an object whose key is in `key_b64`",
        ..GET_OBJECT
    },
    Endpoint {
        path: KEY_B64_PATH,
        id: "putObjectByKeyB64",
        description: "Store a value under the key in `key_b64`",
        ..PUT_OBJECT
    },
    Endpoint {
        path: KEY_B64_PATH,
        id: "patchObjectByKeyB64",
        description: "Add to the integer under the key in `key_b64`",
        ..PATCH_OBJECT
    },
    Endpoint {
        path: KEY_B64_PATH,
        id: "deleteObjectByKeyB64",
        description: "Delete the object whose key is in `key_b64`",
        ..DELETE_OBJECT
    },
    Endpoint {
        path: "/v1/batch",
        id: "batch",
        requires: Requirement::AnyToken,
        description: "Run up to 100 operations concurrently, each with its own result. Not atomic",
        parameters: fields::BATCH,
        headers: fields::BATCH_REQUEST_HEADERS,
        body: Some(json_of::<BatchDocument>()),
        example: r#"{"ops":[{"op":"put","bucket":"carts","key":"cleo","value":"a pear"},{"op":"get","bucket":"carts","key":"anna"}]}"#,
        answers: &[Success {
            description: "one result per operation, in request order, including failures",
            ..ok(&[json_of::<Results>()])
        }],
        serve: Some(|call| Box::pin(batch::handle_batch(call))),
        ..POST
    },
    Endpoint {
        path: "/v1/buckets/{bucket}/transaction",
        id: "transaction",
        requires: Requirement::AnyRight,
        description: "Check conditions and run up to 1,024 operations on the keys of a linearizable bucket. All apply or none",
        parameters: &["durable", "timeout", "explain"],
        headers: fields::TRANSACTION_REQUEST_HEADERS,
        body: Some(json_of::<TransactionDocument>()),
        example: r#"{"conditions":[{"key":"ada","exists":true}],"ops":[{"op":"increment","key":"ada","amount":-30},{"op":"increment","key":"bob","amount":30}]}"#,
        answers: &[Success { description: "the result of each operation", ..ok(&[json_of::<TransactionResults>()]) }],
        problems: &[BUCKET, QUORUM, WRITES, CHANGE],
        serve: Some(|call| Box::pin(transaction::transaction(call))),
        ..POST
    },
    Endpoint {
        path: "/v1/buckets/{bucket}/elements",
        id: "listElements",
        requires: Requirement::Bucket(Right::Read),
        description: "Read a page of the Redis collection under the key in `key_b64`, in a linearizable bucket",
        parameters: &["key_b64", "cursor", "timeout", "explain"],
        answers: &[ok(&[json_of::<ElementsDocument>()])],
        problems: &[BUCKET, QUORUM, ELEMENTS],
        serve: Some(|call| Box::pin(elements::read(call))),
        ..GET
    },
    Endpoint {
        path: "/v1/buckets/{bucket}/elements",
        id: "appendElements",
        requires: Requirement::Bucket(Right::Write),
        description: "Add elements to the Redis collection under the key in `key_b64`. A retry adds them once. Also needs the read right",
        parameters: &["key_b64", "timeout", "explain"],
        body: Some(json_of::<AppendDocument>()),
        example: r#"{"content_type":"application/vnd.quorate.list+json","elements":["c","d"],"offset":2}"#,
        answers: &[Success { status: 204, description: "the collection has the elements", ..ok(&[]) }],
        problems: &[BUCKET, QUORUM, ELEMENTS, CHANGE, &[of(ErrorCode::DiskFull), codes::BUCKET_FULL]],
        serve: Some(|call| Box::pin(elements::append(call))),
        ..POST
    },
    Endpoint {
        path: "/v1/snapshots/{id}/{member}",
        id: "getSnapshotPart",
        requires: Requirement::Admin,
        description: "List the files in a member's part of a snapshot. Also needs the read right on all buckets",
        answers: &[ok(&[json_of::<PartDocument>()])],
        problems: &[SNAPSHOT],
        serve: Some(|call| Box::pin(backups::part(call))),
        ..GET
    },
    Endpoint {
        path: "/v1/snapshots/{id}/{member}/{file}",
        id: "readSnapshotFile",
        requires: Requirement::Admin,
        description: "Read from a file in a member's part of a snapshot. Also needs the read right on all buckets",
        parameters: &["offset", "length"],
        answers: &[ok(&[BodyFormat {
            media_type: backups::OCTETS,
            schema: |_| json_schema!({"type": "string", "format": "binary"}),
        }])],
        problems: &[SNAPSHOT],
        serve: Some(|call| Box::pin(backups::read(call))),
        ..GET
    },
    Endpoint {
        path: "/v1/buckets",
        id: "listBuckets",
        requires: Requirement::AnyToken,
        description: "List the configured buckets, and with `all=true` also those that only have data or indexes",
        parameters: &["timeout", "all", "statistics", "allow_gaps"],
        answers: &[ok(&[json_of::<BucketList>()])],
        problems: &[BUCKET, &[of(ErrorCode::QuorumUnavailable)]],
        serve: Some(|call| Box::pin(buckets::list(call))),
        ..GET
    },
    Endpoint {
        path: "/v1/buckets/{bucket}",
        id: "getBucket",
        requires: Requirement::AnyRight,
        description: "Get a bucket's effective settings, whether or not it is configured",
        parameters: &["confirm", "timeout"],
        answers: &[BUCKET_RESPONSE],
        problems: &[BUCKET, &[of(ErrorCode::QuorumUnavailable)]],
        serve: Some(|call| Box::pin(buckets::get(call))),
        ..GET
    },
    Endpoint {
        method: Verb::Put,
        path: "/v1/buckets/{bucket}",
        id: "putBucket",
        requires: Requirement::Bucket(Right::Manage),
        description: "Replace a bucket's settings. Most omitted settings revert to the cluster defaults",
        parameters: &["timeout"],
        headers: fields::BUCKET_REQUEST_HEADERS,
        body: Some(json_of::<BucketSpec>()),
        example: r#"{"w":"all","max_siblings":8}"#,
        answers: &[
            Success { status: 201, description: "the bucket was created", ..BUCKET_RESPONSE },
            Success { description: "the bucket was updated", ..BUCKET_RESPONSE },
        ],
        problems: &[BUCKET, CHANGE, PRECONDITION_ERRORS, &[of(ErrorCode::NotYet)]],
        serve: Some(|call| Box::pin(buckets::put(call))),
    },
    Endpoint {
        method: Verb::Patch,
        path: "/v1/buckets/{bucket}",
        id: "ensureBucket",
        requires: Requirement::AnyRight,
        description: "Create a bucket if needed, and change only the named settings. Needs the manage right unless they \
         already hold",
        parameters: &["confirm", "timeout"],
        body: Some(BodyFormat { media_type: JSON, schema: named_settings_schema }),
        example: r#"{"w":"all","ttl":null}"#,
        answers: &[
            Success { status: 201, description: "the bucket was created", ..ENSURED_RESPONSE },
            Success { description: "the bucket has the settings", ..ENSURED_RESPONSE },
        ],
        problems: &[BUCKET, CHANGE, &[of(ErrorCode::NotYet)]],
        serve: Some(|call| Box::pin(buckets::patch(call))),
        ..GET
    },
    Endpoint {
        method: Verb::Delete,
        path: "/v1/buckets/{bucket}",
        id: "deleteBucket",
        requires: Requirement::Bucket(Right::Manage),
        description: "Delete a bucket and all its data",
        parameters: &["timeout", "ignore_unreachable"],
        headers: fields::BUCKET_REQUEST_HEADERS,
        answers: &[Success {
            description: "the cluster defaults, which now apply to this bucket name",
            ..BUCKET_RESPONSE
        }],
        problems: &[BUCKET, CHANGE, PRECONDITION_ERRORS, &[codes::PROTECTED]],
        serve: Some(|call| Box::pin(buckets::delete(call))),
        ..GET
    },
    Endpoint {
        path: "/v1/buckets/{bucket}/purge",
        id: "purgeBucket",
        requires: Requirement::Bucket(Right::Manage),
        description: "Permanently delete a bucket's data on all nodes",
        parameters: &["timeout", "ignore_unreachable"],
        headers: fields::BUCKET_REQUEST_HEADERS,
        answers: &[BUCKET_RESPONSE],
        problems: &[BUCKET, CHANGE, PRECONDITION_ERRORS, &[codes::PROTECTED]],
        serve: Some(|call| Box::pin(buckets::purge(call))),
        ..POST
    },
    Endpoint {
        path: "/v1/buckets/{bucket}/stranded",
        id: "listStrandedKeys",
        requires: Requirement::Bucket(Right::Read),
        description: "List a page of the keys and values that a creation or purge hid on unreachable members",
        parameters: &["cursor", "timeout"],
        answers: &[ok(&[json_of::<PageDocument>()])],
        problems: &[BUCKET, &[of(ErrorCode::QuorumUnavailable)]],
        serve: Some(|call| Box::pin(buckets::list_stranded(call))),
        ..GET
    },
    Endpoint {
        method: Verb::Delete,
        path: "/v1/buckets/{bucket}/stranded",
        id: "discardStrandedKeys",
        requires: Requirement::Bucket(Right::Manage),
        description: "Permanently delete the bucket's stranded keys, once they have been listed to the end",
        parameters: &["timeout"],
        answers: &[BUCKET_RESPONSE],
        problems: &[BUCKET, &[of(ErrorCode::QuorumUnavailable), of(ErrorCode::PreconditionFailed)]],
        serve: Some(|call| Box::pin(buckets::discard_stranded(call))),
        ..GET
    },
    Endpoint {
        path: "/v1/buckets/{bucket}/cached-keys",
        id: "listCachedKeys",
        requires: Requirement::Bucket(Right::Read),
        description: "List a page of the keys that a cache holds in this region, in byte order. Each page scans the \
         nodes' memory",
        parameters: &[
            "prefix",
            "prefix_b64",
            "start",
            "start_b64",
            "end",
            "end_b64",
            "reverse",
            "cursor",
            "limit",
            "timeout",
            "explain",
        ],
        answers: &[ok(&[json_of::<super::cached_keys::CachedKeysPage>()])],
        problems: &[&[codes::RATE_LIMITED]],
        serve: Some(|call| Box::pin(super::cached_keys::cached_keys(call))),
        ..GET
    },
    Endpoint {
        path: "/v1/buckets/{bucket}/keys",
        id: "listKeys",
        requires: Requirement::Bucket(Right::Read),
        description: "List a page of a bucket's keys in byte order, in reverse or by a secondary index, or stream all \
            of them with `Accept: application/x-ndjson`",
        parameters: fields::LIST,
        headers: fields::LIST_REQUEST_HEADERS,
        answers: &[Success {
            links: &[Link {
                to: "listKeys",
                with: &[("bucket", "$request.path.bucket"), ("cursor", "$response.body#/cursor")],
                body: None,
            }],
            ..ok(&[
                BodyFormat { schema: page_schema, ..json_of::<PageDocument>() },
                BodyFormat { media_type: LINES_TYPE, schema: ndjson_schema },
            ])
        }],
        problems: &[BUCKET, QUORUM, &[of(ErrorCode::NotKnown), of(ErrorCode::NotYet)]],
        serve: Some(|call| Box::pin(lists::keys(call))),
        ..GET
    },
    Endpoint {
        method: Verb::Delete,
        path: "/v1/buckets/{bucket}/keys",
        id: "deleteKeys",
        requires: Requirement::Bucket(Right::Write),
        description: "Delete a page of the keys in a prefix or range. Not atomic. Also needs the read right",
        parameters: fields::DELETE_KEYS,
        headers: fields::DELETE_KEYS_REQUEST_HEADERS,
        answers: &[ok(&[json_of::<range_delete::DeletedPage>()])],
        problems: &[BUCKET, QUORUM, WRITES, &[of(ErrorCode::SessionUnmet), of(ErrorCode::NotYet)]],
        serve: Some(|call| Box::pin(range_delete::delete_keys(call))),
        ..GET
    },
    Endpoint {
        path: "/v1/buckets/{bucket}/changes",
        id: "getChanges",
        requires: Requirement::Bucket(Right::Read),
        description: "Get a page of the change feed of a bucket with `changes=true`, or stream it with `Accept: \
         application/x-ndjson` or `text/event-stream`",
        parameters: fields::CHANGES,
        headers: fields::CHANGES_REQUEST_HEADERS,
        answers: &[Success {
            links: &[Link {
                to: "getChanges",
                with: &[("bucket", "$request.path.bucket"), ("cursor", "$response.body#/cursor")],
                body: None,
            }],
            ..ok(&[
                json_of::<ChangePageDocument>(),
                BodyFormat { media_type: LINES_TYPE, schema: change_stream_schema },
                BodyFormat { media_type: changes::EVENTS_TYPE, schema: change_stream_schema },
            ])
        }],
        problems: &[BUCKET, QUORUM, &[codes::CURSOR_EXPIRED, of(ErrorCode::NotYet)]],
        serve: Some(|call| Box::pin(changes::changes(call))),
        ..GET
    },
    Endpoint {
        path: "/v1/buckets/{bucket}/archive",
        id: "reportArchive",
        requires: Requirement::Bucket(Right::Read),
        description: "Report the newest restore point of a bucket's archive, for the cluster's status",
        body: Some(json_of::<ArchiveReport>()),
        example: r#"{"newest_point":"2026-01-01T00:00:00Z"}"#,
        answers: &[Success { status: 204, description: "the report is recorded", ..ok(&[]) }],
        problems: &[BUCKET, &[of(ErrorCode::NotYet)]],
        serve: Some(|call| Box::pin(backups::report_archive(call))),
        ..POST
    },
    Endpoint {
        method: Verb::Delete,
        path: "/v1/buckets/{bucket}/archive",
        id: "forgetArchive",
        requires: Requirement::Bucket(Right::Manage),
        description: "Remove a bucket's archives from the cluster's status, until a follower reports a later point",
        answers: &[Success { status: 204, description: "the archives are forgotten", ..ok(&[]) }],
        problems: &[BUCKET, &[of(ErrorCode::NotYet)]],
        serve: Some(|call| Box::pin(backups::forget_archive(call))),
        ..GET
    },
    Endpoint {
        path: "/v1/buckets/{bucket}/invalidations",
        id: "getInvalidations",
        requires: Requirement::Bucket(Right::Read),
        description: "Get the keys that may have changed since `cursor`, to invalidate a cache in the client",
        parameters: &["cursor", "wait"],
        answers: &[ok(&[json_of::<InvalidationsDocument>()])],
        problems: &[BUCKET, &[of(ErrorCode::NotYet)]],
        serve: Some(|call| Box::pin(watch::invalidations(call))),
        ..GET
    },
    Endpoint {
        path: "/v1/owners/{bucket}/{*key}",
        id: "getOwners",
        requires: Requirement::Bucket(Right::Read),
        description: "Get an object's placement: token, partition, layout, owners and fallback nodes",
        answers: &[ok(&[json_of::<WithDegraded<Owners>>()])],
        problems: &[BUCKET, &[codes::BAD_KEY]],
        serve: Some(|call| immediate(owners(&call))),
        ..GET
    },
    Endpoint {
        path: "/v1/owners/{bucket}",
        id: "getOwnersByKeyB64",
        requires: Requirement::Bucket(Right::Read),
        description: "Get the placement of the object whose key is in `key_b64`",
        parameters: &["key_b64"],
        answers: &[ok(&[json_of::<WithDegraded<Owners>>()])],
        problems: &[BUCKET, &[codes::BAD_KEY]],
        serve: Some(|call| immediate(owners(&call))),
        ..GET
    },
    Endpoint {
        path: "/v1/routing",
        id: "getRouting",
        requires: Requirement::AnyToken,
        description: "Get the members of this node's region and the owners of each partition there",
        answers: &[ok(&[json_of::<RoutingTable>()])],
        problems: &[&[of(ErrorCode::NotServing)]],
        serve: Some(|call| immediate(discovery::routing_table(&call))),
        ..GET
    },
    Endpoint {
        path: "/v1/identity",
        id: "getIdentity",
        requires: Requirement::Public,
        description: "Get this node's opaque ID in `/v1/routing`, to check an address. Needs no token",
        answers: &[ok(&[json_of::<MemberIdentity>()])],
        problems: &[&[of(ErrorCode::NotServing)]],
        serve: Some(|call| Box::pin(discovery::identity(call))),
        ..GET
    },
    Endpoint {
        path: "/v1/openapi.json",
        id: "getOpenapi",
        requires: Requirement::AnyToken,
        description: "Get this OpenAPI document",
        answers: &[ok(&[BodyFormat { media_type: JSON, schema: any_schema }])],
        serve: Some(|call| immediate(Ok(typed_response((call.openapi)(), JSON)))),
        ..GET
    },
];

fn owners(call: &Call<'_>) -> Result<Reply, Problem> {
    let view = call.api.node.owners(&object_id(call.parts.uri.path(), "/v1/owners", call.query.get("key_b64"))?)?;
    json(&WithDegraded {
        view,
        degraded: call.api.node.degraded_members(),
        admin_addresses: Default::default(),
        archives: Vec::new(),
    })
}
