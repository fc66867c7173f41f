//! The parts of object requests that are specific to atomic writes: conditions, rights and `Quorate-Version`.

use http::{HeaderMap, HeaderName, header};

use super::access::Caller;
use super::api::Api;
use super::entity_tags::EntityTags;
use super::problem::Problem;
use super::{codes, headers};
use crate::kv::atomic::not_atomic_error;
use crate::kv::{Condition, Error, FloorToken, ReadOptions, WriteRequest, wire};
use crate::platform::security::tokens::Right;
use crate::protocol::types::{Bucket, ObjectId};

pub(super) fn is_linearizable(api: &Api, bucket: &Bucket) -> bool {
    api.node.is_linearizable(bucket)
}

/// Reduces the conditional headers of a write to one condition. The node decides whether the bucket supports it.
pub(super) async fn condition(
    api: &Api,
    caller: &Caller<'_>,
    id: &ObjectId,
    headers: &HeaderMap,
) -> Result<Option<Condition>, Problem> {
    let is_cache = || api.node.is_ready_cache(&id.bucket);
    let is_atomic = || is_linearizable(api, &id.bucket) || is_cache();
    let [required, excluded] = [header::IF_MATCH, header::IF_NONE_MATCH].map(|name| EntityTags::of(headers, &name));

    let by_time = [header::IF_MODIFIED_SINCE, header::IF_UNMODIFIED_SINCE, header::IF_RANGE];
    // The other two apply only to reads.
    let is_binding = |name: &HeaderName| (name == header::IF_UNMODIFIED_SINCE && required.is_none()) || !is_atomic();
    if let Some(name) = by_time.iter().find(|name| headers.contains_key(*name) && is_binding(name)) {
        let detail = format!("{name} on a write is not supported; use If-Match in a bucket with mode=linearizable");
        return Err(Problem::new(codes::PRECONDITION_NEEDS_CAS, detail));
    }
    if (required.is_some() || excluded.is_some()) && headers.contains_key(wire::cache::LEASE) {
        let detail = "a request with Quorate-Lease cannot have a condition; remove If-Match and If-None-Match";
        return Err(Problem::new(codes::PRECONDITION_NEEDS_CAS, detail));
    }

    match (&required, &excluded) {
        (None, None) => return Ok(None),
        (Some(EntityTags::Any), None) => return Ok(Some(Condition::Exists)),
        (None, Some(EntityTags::Any)) => return Ok(Some(Condition::Absent)),
        (Some(_), Some(EntityTags::Any)) => return Ok(Some(Condition::NEVER)),
        (Some(EntityTags::Listed(tags)), None) if tags.len() < 2 => {
            return Ok(Some(Condition::of(tags.first().copied())));
        }
        _ if !is_atomic() => return Err(not_atomic_error(id).into()),
        // Ignoring the item would turn a create into an overwrite.
        _ if !EntityTags::is_well_formed(headers, &header::IF_NONE_MATCH) => {
            return Err(Problem::bad_parameter("If-None-Match must be * or a list of quoted ETags"));
        }
        _ => caller.require(Right::Read, &id.bucket)?,
    }

    // A write carries only one simple condition, so the current tag decides which one stands for the headers.
    let timeout = api.limits_of(&id.bucket).timeout;
    let floor = (!is_cache()).then(FloorToken::latest);
    let read = Box::pin(api.kv.get(id.clone(), ReadOptions { timeout, floor, ..ReadOptions::default() })).await?;
    let current = if read.siblings.is_empty() { None } else { read.etag };
    Ok(match required {
        _ if excluded.is_some_and(|tags| tags.matches(current)) => Some(Condition::NEVER),
        // A retry after the write has been applied must choose the same tag.
        Some(EntityTags::Listed(tags)) => {
            let past = tags.into_iter().filter(|tag| current.is_none_or(|current| tag.version() <= current.version()));
            Some(Condition::of(past.max_by_key(|tag| tag.version())))
        }
        // A cache's excluded tag can return, but a version cannot.
        _ if is_cache() && current.is_some() => Some(Condition::of(current)),
        Some(EntityTags::Any) => Some(Condition::Exists),
        None => is_cache().then_some(Condition::Absent),
    })
}

/// Checks the rights for a write. It also needs the read right if its response depends on the stored value.
pub(super) fn authorize_write(api: &Api, caller: &Caller<'_>, request: &WriteRequest) -> Result<(), Problem> {
    let bucket = &request.id.bucket;
    let options = &request.options;
    caller.require(Right::Write, bucket)?;
    if request.ignores_limits {
        caller.require(Right::Manage, bucket)?;
    }
    // In a linearizable bucket a context is a condition.
    let reads_key = options.return_body || request.is_atomic() || request.is_touch();
    if reads_key || (options.context.is_some() && is_linearizable(api, bucket)) {
        caller.require(Right::Read, bucket)?;
    }
    Ok(())
}

/// Converts a write's error. After a failed condition, the response has the key's current ETag, and its value if the caller
/// `may_read` that.
pub(super) fn write_problem(error: Error, is_linearizable: bool, may_read: bool) -> Problem {
    let Some(version) = error.current_version() else { return error.into() };
    let current = error.current_value().filter(|_| may_read).map(wire::EnvelopeSibling::from);
    let problem = Problem::from(error).current(current).header(header::ETAG, &format!("\"{version}\""));
    if is_linearizable { problem.header(headers::VERSION, &version.to_string()) } else { problem }
}
