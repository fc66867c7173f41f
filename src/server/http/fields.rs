//! Definitions of all query parameters and headers. The server accepts only the parameters listed here, and the OpenAPI
//! document and API reference are generated from the same definitions.

use std::sync::LazyLock;

use serde_json::{Value, json};

use crate::kv::admin::backups::MAX_READ_BYTES;
use crate::kv::wire::flags::{WRITE_FLAGS, WriteMethod};
use crate::protocol::types::parse::{one_of, same_word};

/// Name, description and value format of a query parameter or header.
#[derive(Debug)]
pub(super) struct FieldSpec {
    pub(super) name: &'static str,
    pub(super) description: &'static str,
    format: ValueFormat,
}

/// The values a parameter or header allows.
#[derive(Clone, Copy, Debug)]
enum ValueFormat {
    OneOf(&'static [&'static str]),
    /// An integer in this inclusive range.
    Number(u64, u64),
    /// Text matching this regular expression.
    Pattern(&'static str),
    /// Like `Pattern`, with a description for people.
    Form(&'static str, &'static str),
    Text,
    /// Text in a parameter that may be given several times.
    Repeated,
}

const fn field(name: &'static str, format: ValueFormat, description: &'static str) -> FieldSpec {
    FieldSpec { name, description, format }
}

const BOOLEAN: ValueFormat = ValueFormat::OneOf(&["true", "false", "on", "off", "yes", "no", "1", "0"]);
const BASE64: ValueFormat =
    ValueFormat::Form("^([A-Za-z0-9_-]{4})*([A-Za-z0-9_-]{2}(==)?|[A-Za-z0-9_-]{3}=?)?$", "base64");
pub(super) const INDEX_NAME: &str = "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$";
const LIFETIME: ValueFormat = ValueFormat::Form("^(never|0*[1-9][0-9]*(ms|s|m|h|d)?)$", "a duration, or `never`");
/// An opaque token issued by a node, to be sent back unchanged.
const TOKEN: ValueFormat = ValueFormat::Pattern("^[A-Za-z0-9_-]{2,}$");
const LEVEL: ValueFormat = ValueFormat::Form(
    "^([1-9][0-9]?|one|two|three|quorum|all|local_one|local_quorum|each_quorum)$",
    "a number, `one`, `two`, `three`, `quorum`, `all`, `local_one`, `local_quorum`, `each_quorum`",
);
const WRITE_LEVEL: ValueFormat = ValueFormat::Form(
    "^([1-9][0-9]?|one|two|three|quorum|all|local_one|local_quorum|each_quorum|any)$",
    "a number, `one`, `two`, `three`, `quorum`, `all`, `local_one`, `local_quorum`, `each_quorum`; for a write, `any`",
);

/// Returns all query parameters.
pub(super) fn parameters() -> impl Iterator<Item = &'static FieldSpec> {
    static FLAGS: LazyLock<Vec<FieldSpec>> =
        LazyLock::new(|| WRITE_FLAGS.iter().map(|flag| field(flag.name, BOOLEAN, flag.description)).collect());
    PARAMETERS.iter().chain(FLAGS.iter())
}

/// The query parameters apart from the flags of writes.
const PARAMETERS: &[FieldSpec] = &[
    field("consistency", WRITE_LEVEL, "consistency level: R for a read, W for a write"),
    field("r", LEVEL, "read consistency level; overrides `consistency`"),
    field("w", WRITE_LEVEL, "write consistency level; overrides `consistency`; `any` counts hints"),
    field("sloppy", BOOLEAN, "whether fallback nodes count in place of owners that are down"),
    field(
        "timeout",
        ValueFormat::Form("^0*(([1-9]|[12][0-9]|30)s|([1-9][0-9]{0,3}|[12][0-9]{4}|30000)ms)$", "a duration"),
        "time limit, such as `250ms` or `2s`; at most 30s",
    ),
    field(
        "explain",
        BOOLEAN,
        "return the timings of each replica and step, in the `explain` field of a JSON body or else in `Quorate-Explain` \
         (base64url JSON)",
    ),
    field("key_b64", BASE64, "the key in base64url or base64, instead of in the path"),
    field(
        "repair",
        ValueFormat::OneOf(&["sync", "async", "off"]),
        "run read repair before the response, after it, or not at all; `sync` cannot be used with `sloppy=on`",
    ),
    field("hedge", BOOLEAN, "whether to query an extra replica when one is slow"),
    field("resolve", ValueFormat::OneOf(&["latest"]), "return only the newest sibling, or 404 if it is a delete"),
    field(
        "durable",
        ValueFormat::Number(0, 255),
        "minimum number of replicas that must flush the write to disk; at most W",
    ),
    field(
        "ttl",
        LIFETIME,
        "time to live: `60` (seconds), `500ms`, `1h30m`, up to `3650d`; `never` overrides the bucket's default",
    ),
    field(
        "expires_at",
        ValueFormat::Text,
        "instead of `ttl`: a fixed expiry time such as `2030-01-01T00:00:00Z`; a past time expires at once",
    ),
    field("return", ValueFormat::OneOf(&["body"]), "return 200 with the resulting object instead of 204"),
    field(
        "prefix",
        ValueFormat::Text,
        "key prefix: up to 1,024 arbitrary bytes, percent-decoded once. `+` is a space, except in a range delete, which \
         needs `%20`; `%2B` is a plus sign",
    ),
    field("prefix_b64", BASE64, "the key prefix in base64url or base64"),
    field("start", ValueFormat::Text, "inclusive lower bound of the keys, also with `reverse`; encoded like `prefix`"),
    field("start_b64", BASE64, "`start` in base64url or base64"),
    field("end", ValueFormat::Text, "exclusive upper bound of the keys, also with `reverse`; encoded like `prefix`"),
    field("end_b64", BASE64, "`end` in base64url or base64"),
    field(
        "delimiter",
        ValueFormat::Text,
        "return one folder in place of the keys that agree up to the first delimiter after the prefix; encoded like `prefix`",
    ),
    field("delimiter_b64", BASE64, "`delimiter` in base64url or base64"),
    field(
        "compact",
        BOOLEAN,
        "return each key and value once, as text where possible, and without dots and write times",
    ),
    field("reverse", BOOLEAN, "list the highest key or term first"),
    field(
        "index",
        ValueFormat::Form(INDEX_NAME, "an index's name"),
        "list the rows of this secondary index, ordered by its fields",
    ),
    field(
        "eq",
        ValueFormat::Repeated,
        "with `index`, once for each leading field: its value in JSON, such as `%22open%22`; `+` is a space",
    ),
    field("from", ValueFormat::Text, "inclusive lower bound of the first field that has no `eq`, in the same form"),
    field("below", ValueFormat::Text, "exclusive upper bound of the first field that has no `eq`, in the same form"),
    field("through", ValueFormat::Text, "inclusive upper bound, in place of `below`"),
    field("begins_with", ValueFormat::Text, "start of the first field that has no `eq`, as a JSON string"),
    field("count", BOOLEAN, "return only the number of keys or rows, up to `limit` (default all)"),
    field(
        "allow_gaps",
        BOOLEAN,
        "omit the partitions that have too few replicas, and name them in `gaps` (in a list of buckets, their members in `incomplete`), instead of failing",
    ),
    field(
        "limit",
        ValueFormat::Number(1, 10_000),
        "keys or changes per page (default 1,000); in a streamed key listing, the total (no maximum, default all)",
    ),
    field(
        "cursor",
        ValueFormat::Text,
        "the `cursor` from the previous page; use the same bucket and prefix. In a change feed, `now` skips the existing keys",
    ),
    field(
        "ignore_unreachable",
        BOOLEAN,
        "empty the bucket although unreachable members could acknowledge quorum writes, which are then stranded",
    ),
    field(
        "statistics",
        BOOLEAN,
        "add each bucket's size and its requests in the last minute, by querying every member",
    ),
    field("confirm", BOOLEAN, "fetch the settings from a majority of the members first, or fail with 503"),
    field(
        "bucket",
        ValueFormat::Form("^[A-Za-z0-9._-]{1,128}$", "a bucket's name"),
        "count only the requests to this bucket",
    ),
    field("top", ValueFormat::Number(1, 100), "rows in each ranking (default 10)"),
    field("all", BOOLEAN, "also list the buckets that have data but no settings, by querying every member"),
    field(
        "values",
        BOOLEAN,
        "include the values of live siblings; in a key listing, also the context that replaces them",
    ),
    field(
        "complete",
        BOOLEAN,
        "add `complete`, `transactions`, `cluster` and `time_ms` to a page of changes; every page since the first needs it",
    ),
    field("pause", BOOLEAN, "with `complete`, make the bucket's transactions wait while the page is read"),
    field(
        "wait",
        ValueFormat::Form("^([0-9]{1,5}ms|([12]?[0-9]{1,2}|300)s|[0-5]m)$", "a duration"),
        "time to wait for a change, such as `30s`; at most 5m. A read waits until the ETag differs from \
         `If-None-Match`, or without that header until the key has a value. A stream ends after this time without a \
         change",
    ),
    field(
        "until",
        ValueFormat::Number(0, u64::MAX),
        "the cutoff from an earlier response, to keep waiting for the same hints",
    ),
    field(
        "for",
        ValueFormat::Form("^[0-9]{1,3}(ms|s)$", "a duration"),
        "with `pause`, the time after which the worker resumes, unless it was paused without one; at most 1h",
    ),
    field("offset", ValueFormat::Number(0, i64::MAX as u64), "the position in a snapshot's file; default 0"),
    field(
        "length",
        ValueFormat::Number(0, MAX_READ_BYTES),
        "bytes to read from a snapshot's file; default and at most 8 MiB",
    ),
    field(
        "strict",
        BOOLEAN,
        "also fail while this node does not count fully toward quorums, as with a full disk, unless no other member of \
         its region could take its clients",
    ),
];

/// Parameters of reads.
pub(super) const READ: &[&str] =
    &["consistency", "r", "sloppy", "timeout", "explain", "key_b64", "repair", "hedge", "resolve", "wait"];
/// Parameters of puts.
pub(super) const WRITE: &[&str] = const { &WriteParameters::of(WriteMethod::Put) }.names();
/// Parameters of patches.
pub(super) const PATCH: &[&str] = const { &WriteParameters::of(WriteMethod::Patch) }.names();
/// Parameters of deletes.
pub(super) const DELETE: &[&str] = const { &WriteParameters::of(WriteMethod::Delete) }.names();

/// The parameters of one kind of write. The route table is a constant, so this cannot be a `Vec`.
struct WriteParameters {
    names: [&'static str; 32],
    count: usize,
}

impl WriteParameters {
    const fn of(method: WriteMethod) -> Self {
        let mut list = Self { names: [""; 32], count: 0 };
        list.extend(&["consistency", "w", "sloppy", "timeout", "explain", "key_b64", "durable"]);
        list.extend(if matches!(method, WriteMethod::Delete) { &["return"] } else { &["ttl", "expires_at", "return"] });

        let mut flags = WRITE_FLAGS;
        while let [flag, rest @ ..] = flags {
            if flag.applies_to(method) {
                list.extend(&[flag.name]);
            }
            flags = rest;
        }
        list
    }

    const fn extend(&mut self, names: &[&'static str]) {
        self.names.split_at_mut(self.count).1.split_at_mut(names.len()).0.copy_from_slice(names);
        self.count += names.len();
    }

    const fn names(&self) -> &[&'static str] {
        self.names.split_at(self.count).0
    }
}

/// Parameters of lists.
pub(super) const LIST: &[&str] = &[
    "prefix",
    "prefix_b64",
    "start",
    "start_b64",
    "end",
    "end_b64",
    "delimiter",
    "delimiter_b64",
    "index",
    "eq",
    "from",
    "below",
    "through",
    "begins_with",
    "reverse",
    "limit",
    "cursor",
    "values",
    "compact",
    "count",
    "allow_gaps",
    "consistency",
    "r",
    "timeout",
    "explain",
];
/// Parameters of the deletion of a prefix or range.
pub(super) const DELETE_KEYS: &[&str] = &[
    "prefix",
    "prefix_b64",
    "start",
    "start_b64",
    "end",
    "end_b64",
    "limit",
    "cursor",
    "consistency",
    "r",
    "w",
    "timeout",
];
/// Parameters of change feeds.
pub(super) const CHANGES: &[&str] =
    &["prefix", "prefix_b64", "limit", "cursor", "values", "complete", "pause", "wait", "timeout", "explain"];
/// Parameters that apply to every operation of a batch.
pub(super) const BATCH: &[&str] = &["consistency", "r", "w", "sloppy", "durable", "timeout", "explain"];

// Request headers. Content types are described with the bodies instead.
const CONTEXT: FieldSpec = field(
    "Quorate-Context",
    TOKEN,
    "context from an earlier response for this object; the write supersedes exactly the versions it covers",
);
const FLOOR: FieldSpec = field(
    "Quorate-Floor",
    ValueFormat::Pattern("^[A-Za-z0-9_-]{2,}(,[A-Za-z0-9_-]{2,})*$"),
    "session token: the latest `Quorate-Floor` received for this object, or several separated by commas. At any \
     consistency level, a read returns and a write builds on a state at least that new, or fails with 504 \
     `session_unmet`",
);
const IDEMPOTENCY_KEY: FieldSpec = field(
    "Idempotency-Key",
    ValueFormat::Pattern("^.{1,255}$"),
    "1 to 255 bytes; retries of the write within `cluster.idempotency.window` are deduplicated",
);
const RETRY_AGE: FieldSpec = field(
    "Quorate-Retry-Age",
    ValueFormat::Pattern("^[0-9]+$"),
    "on a retry after an unknown outcome, the milliseconds since the first attempt. If the key cannot remember that \
     far back, the write gets 504 with the reason `retry_too_old` instead of applying twice",
);
const ATTEMPT: FieldSpec = field(
    "Quorate-Attempt",
    ValueFormat::OneOf(&["first"]),
    "`first` if the client has just made up the idempotency key. A write to a default bucket then takes one round trip",
);
const INHERIT: FieldSpec = field(
    "Quorate-Inherit",
    ValueFormat::OneOf(&["expiry"]),
    "`expiry` marks a PUT with a context and no `ttl` as an update of a value that expired at `expires_at`, or never, when \
     the client read it. The new value keeps the key's current expiry, unless the bucket's `ttl` ends later",
);
const TOMBSTONES: FieldSpec = field(
    "Quorate-Tombstones",
    ValueFormat::OneOf(&["repair"]),
    "on a listing, `repair` reads and repairs each key that only some replicas have deleted. A client that deletes the \
     listed keys sends it, so that a retry completes its earlier deletes",
);
const META: FieldSpec = field(
    "Quorate-Meta-Note",
    ValueFormat::Text,
    "user metadata stored with the value, under any name after `Quorate-Meta-` but `quorate-overwrite`; 2 KiB in total",
);
const METADATA: FieldSpec = field(
    "Quorate-Metadata",
    BASE64,
    "further user metadata, as a JSON object in base64url: the entries beyond 64, and those that a header would alter",
);
pub(super) const CONSISTENCY: FieldSpec = field("Quorate-Consistency", WRITE_LEVEL, "same as `consistency=`");
pub(super) const X_CONSISTENCY: FieldSpec = field("X-Consistency-Level", WRITE_LEVEL, "same as `consistency=`");
pub(super) const R: FieldSpec = field("Quorate-R", LEVEL, "same as `r=`");
pub(super) const W: FieldSpec = field("Quorate-W", WRITE_LEVEL, "same as `w=`");
pub(super) const TTL: FieldSpec = field("Quorate-TTL", LIFETIME, "same as `ttl=`");
const IF_OBJECT_MATCHES: FieldSpec =
    field("If-Match", ValueFormat::Text, "on a read, return 412 unless the object has this ETag");
const IF_VERSION_MATCHES: FieldSpec = field(
    "If-Match",
    ValueFormat::Text,
    "on a write in a linearizable bucket or a cache without a source, require a value with one of these ETags, \
     or any value for `*`; needs the read right",
);
const IF_NO_VALUE: FieldSpec = field(
    "If-None-Match",
    ValueFormat::Text,
    "on a write in the same buckets as `If-Match`, require that the key has none of these ETags, or no value for `*`",
);
const IF_NONE_MATCH: FieldSpec =
    field("If-None-Match", ValueFormat::Text, "on a read, return 304 if the object still has this ETag");
const IF_MATCH: FieldSpec = field(
    "If-Match",
    ValueFormat::Pattern("^(\\*|\"[0-9a-f]+\")$"),
    "the bucket's ETag including quotes, or `*`; required to update a configured bucket",
);
const IF_ABSENT: FieldSpec =
    field("If-None-Match", ValueFormat::OneOf(&["*"]), "proceed only if the bucket is not configured");

const TRACEPARENT: FieldSpec = field(
    "traceparent",
    ValueFormat::Text,
    "W3C Trace Context; the trace ID is propagated to every participating node and logged; ignored if invalid",
);
const ACQUIRE_LEASE: FieldSpec = field(
    "Quorate-Lease",
    ValueFormat::OneOf(&["acquire"]),
    "on a read that misses in a cache bucket, acquire the right to load the key or wait for the client that has it",
);
const UPDATE_LEASE: FieldSpec = field(
    "Quorate-Lease",
    ValueFormat::Pattern("^(fill|renew|release) [0-9a-f]{1,32}-[0-9a-f]{1,16}$"),
    "on a PUT or DELETE, report on a cache load instead: `fill`, `renew` or `release`, followed by the lease",
);
const ROLE: FieldSpec = field(
    "Quorate-Role",
    ValueFormat::OneOf(&["cache"]),
    "`cache` makes a write fail with 412 unless the bucket is a cache, so that a cluster that has lost the bucket's \
     settings does not store the value permanently",
);

pub(super) const READ_REQUEST_HEADERS: &[FieldSpec] =
    &[FLOOR, IF_NONE_MATCH, ACQUIRE_LEASE, CONSISTENCY, X_CONSISTENCY, R, IF_OBJECT_MATCHES, TRACEPARENT];
pub(super) const LIST_REQUEST_HEADERS: &[FieldSpec] = &[CONSISTENCY, X_CONSISTENCY, R, TOMBSTONES, TRACEPARENT];
pub(super) const DELETE_KEYS_REQUEST_HEADERS: &[FieldSpec] = &[CONSISTENCY, X_CONSISTENCY, R, W, TRACEPARENT];
pub(super) const CHANGES_REQUEST_HEADERS: &[FieldSpec] =
    &[field("Last-Event-ID", ValueFormat::Text, "the cursor, as a browser sends it; overrides `cursor`"), TRACEPARENT];
pub(super) const PUT_REQUEST_HEADERS: &[FieldSpec] = &[
    CONTEXT,
    FLOOR,
    IDEMPOTENCY_KEY,
    RETRY_AGE,
    ATTEMPT,
    IF_VERSION_MATCHES,
    IF_NO_VALUE,
    META,
    METADATA,
    INHERIT,
    UPDATE_LEASE,
    ROLE,
    CONSISTENCY,
    X_CONSISTENCY,
    W,
    TTL,
    TRACEPARENT,
];
pub(super) const DELETE_REQUEST_HEADERS: &[FieldSpec] = &[
    CONTEXT,
    FLOOR,
    IDEMPOTENCY_KEY,
    RETRY_AGE,
    ATTEMPT,
    IF_VERSION_MATCHES,
    IF_NO_VALUE,
    UPDATE_LEASE,
    ROLE,
    CONSISTENCY,
    X_CONSISTENCY,
    W,
    TRACEPARENT,
];
pub(super) const PATCH_REQUEST_HEADERS: &[FieldSpec] = &[
    CONTEXT,
    FLOOR,
    IDEMPOTENCY_KEY,
    RETRY_AGE,
    ATTEMPT,
    IF_VERSION_MATCHES,
    IF_NO_VALUE,
    CONSISTENCY,
    X_CONSISTENCY,
    W,
    TTL,
    TRACEPARENT,
];
pub(super) const BATCH_REQUEST_HEADERS: &[FieldSpec] =
    &[IDEMPOTENCY_KEY, RETRY_AGE, ATTEMPT, CONSISTENCY, X_CONSISTENCY, R, W, TTL, TRACEPARENT];
pub(super) const TRANSACTION_REQUEST_HEADERS: &[FieldSpec] = &[IDEMPOTENCY_KEY, RETRY_AGE, TRACEPARENT];
pub(super) const BUCKET_REQUEST_HEADERS: &[FieldSpec] = &[IF_MATCH, IF_ABSENT];

const COUNT: ValueFormat = ValueFormat::Pattern("^[0-9]+$");
const ETAG: FieldSpec = field(
    "ETag",
    ValueFormat::Text,
    "digest of the object, equal on every replica; in a linearizable bucket, its version",
);
const VERSION: FieldSpec = field(
    "Quorate-Version",
    ValueFormat::Pattern("^[0-9a-f]{32}$"),
    "in a linearizable bucket, a fencing token that rises with every change of the key and sorts as text",
);
const TIMING: FieldSpec = field("Server-Timing", ValueFormat::Text, "processing time, with `explain=1`");
const RESPONSE_FLOOR: FieldSpec = field(
    "Quorate-Floor",
    TOKEN,
    "session token, always present. Send it with the next request for this key, to any node, for \
     read-your-writes, monotonic reads and writes-follow-reads. It cannot be used as a context",
);
const SIBLINGS: FieldSpec = field("Quorate-Siblings", COUNT, "number of siblings, if more than one");
const REPLICAS: FieldSpec =
    field("Quorate-Replicas", ValueFormat::Pattern("^[0-9]+/[0-9]+/[0-9]+$"), "answered/needed/N");
const LAYOUT: FieldSpec = field("Quorate-Layout", COUNT, "layout version used for the quorum");
const SLOPPY: FieldSpec = field("Quorate-Sloppy", COUNT, "number of fallback nodes counted in place of owners");
const AGE: FieldSpec = field("Age", COUNT, "seconds since a cached value was written, loaded or revalidated");
const CACHE_STATUS: FieldSpec = field("Cache-Status", ValueFormat::Text, "how a cache bucket answered (RFC 9211)");
const GRANTED_LEASE: FieldSpec = field("Quorate-Lease", TOKEN, "the lease, if this client must load the key");

pub(super) const COMMON_RESPONSE_HEADERS: &[FieldSpec] = &[
    field("Quorate-Request-Id", ValueFormat::Text, "request ID, as it appears in the logs"),
    field("Quorate-Degraded", COUNT, "number of degraded members in this node's region, if there are any"),
    field("Quorate-Stalling", ValueFormat::OneOf(&["true"]), "this node's process keeps stalling; use another node"),
    field(
        "Quorate-Address",
        ValueFormat::Text,
        "on a failed write and on a batch, the node's own addresses. A client that dialled another may be behind a proxy",
    ),
    field("Cache-Control", ValueFormat::OneOf(&["no-store"]), "responses must not be cached"),
    field("X-Content-Type-Options", ValueFormat::Text, "`nosniff`"),
    field("Content-Security-Policy", ValueFormat::Text, "a sandbox, so that stored HTML cannot call the API"),
    field("Cross-Origin-Resource-Policy", ValueFormat::Text, "`same-origin`, except for a page of an allowed origin"),
    field("X-Frame-Options", ValueFormat::Text, "`SAMEORIGIN`, except for a page of an allowed origin"),
];
/// Possible headers of an object response. `Quorate-Meta-*` and `Quorate-Expires-At` accompany a value.
pub(super) const OBJECT_RESPONSE_HEADERS: &[FieldSpec] = &[
    field("Quorate-Expires-At", ValueFormat::Text, "when the value expires"),
    METADATA,
    field("Last-Modified", ValueFormat::Text, "write time on the coordinator's clock; for display only"),
    field("Quorate-Context", TOKEN, "context for the next write; omitted unless the response shows all siblings"),
    RESPONSE_FLOOR,
    ETAG,
    VERSION,
    SIBLINGS,
    REPLICAS,
    LAYOUT,
    SLOPPY,
    field(
        "Quorate-Replayed",
        ValueFormat::OneOf(&["true"]),
        "the write was already applied under this Idempotency-Key",
    ),
    field(
        "Quorate-Superseded",
        ValueFormat::OneOf(&["true"]),
        "the put changed nothing, because the key has a higher value or a delete (`order_by`)",
    ),
    field("Quorate-Explain", TOKEN, "per-replica trace as base64url JSON, with `explain=1`"),
    TIMING,
    AGE,
    CACHE_STATUS,
    GRANTED_LEASE,
];
/// Headers of a 304, which shows no siblings and therefore has no context.
pub(super) const NOT_MODIFIED_HEADERS: &[FieldSpec] =
    &[RESPONSE_FLOOR, ETAG, VERSION, SIBLINGS, REPLICAS, LAYOUT, SLOPPY, TIMING, AGE, CACHE_STATUS, GRANTED_LEASE];
/// Headers of every request that takes `explain`.
pub(super) const EXPLAIN_RESPONSE_HEADERS: &[FieldSpec] = &[TIMING];
pub(super) const BUCKET_RESPONSE_HEADERS: &[FieldSpec] =
    &[field("ETag", ValueFormat::Text, "version of the bucket's settings; omitted if it is not configured")];
const RETRY_AFTER: FieldSpec = field("Retry-After", COUNT, "minimum seconds to wait before retrying, with jitter");
/// Additional headers of error responses, by status.
pub(super) const ERROR_RESPONSE_HEADERS: &[(u16, FieldSpec)] = &[
    (401, field("WWW-Authenticate", ValueFormat::Text, "the required authentication scheme")),
    (405, field("Allow", ValueFormat::Text, "the supported methods")),
    (412, field("ETag", ValueFormat::Text, "after a write, the key's current ETag, unless it has no value")),
    (412, VERSION),
    (429, RETRY_AFTER),
    (503, RETRY_AFTER),
];

impl FieldSpec {
    pub(super) const fn may_repeat(&self) -> bool {
        matches!(self.format, ValueFormat::Repeated)
    }

    /// Describes the allowed values, for the API reference.
    pub(super) fn values(&self) -> String {
        match self.format {
            ValueFormat::OneOf(["true", "false", ..]) => "`true`, `false`".to_owned(),
            ValueFormat::OneOf(words) => format!("`{}`", words.join("`, `")),
            ValueFormat::Number(min, max) if max > u64::from(u32::MAX) => format!("{min} or more"),
            ValueFormat::Number(min, max) => format!("{min} to {max}"),
            ValueFormat::Form(_, description) => description.to_owned(),
            ValueFormat::Pattern(_) | ValueFormat::Text => "text".to_owned(),
            ValueFormat::Repeated => "text, repeatable".to_owned(),
        }
    }

    /// Returns the JSON schema of the value.
    pub(super) fn schema(&self) -> Value {
        match self.format {
            ValueFormat::OneOf(words) => json!({"type": "string", "enum": words}),
            ValueFormat::Number(min, max) => json!({"type": "integer", "minimum": min, "maximum": max}),
            ValueFormat::Pattern(pattern) | ValueFormat::Form(pattern, _) => {
                json!({"type": "string", "pattern": pattern})
            }
            ValueFormat::Text => json!({"type": "string"}),
            ValueFormat::Repeated => json!({"type": "array", "items": {"type": "string"}}),
        }
    }
}

/// Looks up a query parameter by name.
pub(super) fn parameter(name: &str) -> Option<&'static FieldSpec> {
    parameters().find(|candidate| same_word(candidate.name, name))
}

/// Explains the equivalent of an option of another database, for a request with the parameters in `allowed`.
pub(super) fn advice_for_foreign_name(name: &str, allowed: &[&str]) -> Option<String> {
    const EQUIVALENTS: [(&str, &str); 10] = [
        ("dw", "durable"),
        ("pw", "w"),
        ("pr", "r"),
        ("sloppy_quorum", "sloppy"),
        ("returnbody", "return"),
        ("cl", "consistency"),
        ("level", "consistency"),
        ("consistency_level", "consistency"),
        ("ex", "ttl"),
        ("separator", "delimiter"),
    ];
    if ["n", "n_val", "replicas", "replication_factor"].iter().any(|word| same_word(word, name)) {
        return Some("the number of replicas is a bucket setting; use `quorate bucket set BUCKET n=N`".to_owned());
    }
    if allowed.contains(&"cursor") && ["offset", "skip", "page"].iter().any(|word| same_word(word, name)) {
        return Some("to get the next page, send the cursor of the previous one".to_owned());
    }
    let parameter = one_of(name, &EQUIVALENTS).ok().filter(|parameter| allowed.contains(parameter))?;
    Some(format!("did you mean the parameter {parameter}?"))
}
