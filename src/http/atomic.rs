//! The parts of object requests that are specific to atomic writes: conditions, rights and `Quorate-Version`.

use http::{HeaderMap, header};

use super::access::Caller;
use super::api::Api;
use super::params::header_text;
use super::problem::Problem;
use super::{codes, headers};
use crate::kv::atomic::not_atomic_error;
use crate::kv::{Condition, Error, WriteRequest, wire};
use crate::security::tokens::Right;
use crate::types::{Bucket, ObjectId};

pub(super) fn is_linearizable(api: &Api, bucket: &Bucket) -> bool {
    api.node.bucket_admin().is_some_and(|admin| admin.is_linearizable(bucket))
}

/// Parses the conditional headers of a write. The node decides whether the bucket supports a valid condition.
pub(super) fn condition(api: &Api, id: &ObjectId, headers: &HeaderMap) -> Result<Option<Condition>, Problem> {
    let by_time = [header::IF_MODIFIED_SINCE, header::IF_UNMODIFIED_SINCE, header::IF_RANGE];
    if let Some(name) = by_time.iter().find(|name| headers.contains_key(*name)) {
        let detail = format!("{name} on a write is not supported; use If-Match in a bucket with mode=linearizable");
        return Err(Problem::new(codes::PRECONDITION_NEEDS_CAS, detail));
    }
    if !headers.contains_key(header::IF_MATCH) && !headers.contains_key(header::IF_NONE_MATCH) {
        return Ok(None);
    }
    if headers.contains_key(wire::cache::LEASE) {
        let detail = "a request with Quorate-Lease cannot have a condition; remove If-Match and If-None-Match";
        return Err(Problem::new(codes::PRECONDITION_NEEDS_CAS, detail));
    }
    let parse =
        || Ok(wire::parse_condition(header_text(headers, "if-match")?, header_text(headers, "if-none-match")?)?);
    parse().map_err(|invalid| {
        let is_cache = api.node.bucket_admin().is_some_and(|admin| admin.cache_view(&id.bucket).is_some());
        // Correcting the header would not help in any other bucket.
        if is_cache || is_linearizable(api, &id.bucket) { invalid } else { not_atomic_error(id).into() }
    })
}

/// Checks the rights for a write. It also needs the read right if its response depends on the stored value.
pub(super) fn authorize_write(api: &Api, caller: &Caller<'_>, request: &WriteRequest) -> Result<(), Problem> {
    let (bucket, options) = (&request.id.bucket, &request.options);
    caller.require(Right::Write, bucket)?;
    // In a linearizable bucket a context is a condition.
    if options.return_body || request.is_atomic() || (options.context.is_some() && is_linearizable(api, bucket)) {
        caller.require(Right::Read, bucket)?;
    }
    Ok(())
}

/// Converts a write's error. After a failed condition, the response has the key's current ETag.
pub(super) fn write_problem(error: Error, is_linearizable: bool) -> Problem {
    let Some(version) = error.current_version() else { return error.into() };
    let problem = Problem::from(error).header(header::ETAG, &format!("\"{version}\""));
    if is_linearizable { problem.header(headers::VERSION, &version.to_string()) } else { problem }
}
