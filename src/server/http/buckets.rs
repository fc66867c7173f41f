//! Handlers for `/v1/buckets`, `/v1/buckets/{bucket}`, and its `purge` and `stranded`.
//!
//! Any node can serve them. A PUT to a configured bucket requires `If-Match`, which prevents lost updates. The response
//! is sent once the change is committed, flushed by a majority of members, and in use on all that are up. Its
//! `waits_for` field lists the members that may still use the previous layout or settings.

use std::time::Duration;

use futures_util::future::{OptionFuture, join};
use http::{HeaderMap, HeaderValue, StatusCode, header};

use super::access::Caller;
use super::body::refuse_options;
use super::params;
use super::problem::Problem;
use super::route_table::{Call, Reply, json};
use crate::kv::admin::{BucketDetails, BucketSpec, BucketView, Precondition, PurgeOptions};
use crate::kv::ensure::CONFIRM_TIMEOUT;
use crate::kv::{Error, ListCursor, Outcome};
use crate::node::EnsureRequest;
use crate::platform::security::tokens::Right;
use crate::protocol::types::Bucket;
use crate::server::listener::access::Requirement;

/// Default timeout of a bucket change. It allows time for an earlier change to finish first.
pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn list(call: Call<'_>) -> Result<Reply, Problem> {
    let node = &call.api.node;
    let timeout = call.timeout(DEFAULT_TIMEOUT)?;
    let with_data = call.query.flag("all")?;
    let with_statistics = call.query.flag("statistics")?;
    let allow_gaps = call.query.flag("allow_gaps")?;
    let services = node.services();
    let usage = with_statistics.then_some(&services.state.usage);
    let buckets = async { if with_data { node.all_buckets(timeout).await } else { node.buckets() } };
    let (all, usage) = join(buckets, OptionFuture::from(usage.map(|usage| usage.statistics(timeout)))).await;
    let mut all = all?;
    if !allow_gaps {
        all.check_complete()?;
    }

    all.buckets.retain(|view| call.caller.can_see(&view.bucket));
    let placement = |view: &BucketView| Some((view.bucket.clone(), node.placement(&Bucket::new(&view.bucket).ok()?)?));
    all.placements = all.buckets.iter().filter_map(placement).collect();
    if let Some((mut statistics, uncounted)) = usage {
        let own = |view: &BucketView| (view.bucket.clone(), statistics.remove(&view.bucket).unwrap_or_default());
        all.statistics = all.buckets.iter().map(own).collect();
        all.uncounted = uncounted;
    }
    json(&all)
}

pub(super) async fn get(call: Call<'_>) -> Result<Reply, Problem> {
    let node = &call.api.node;
    let bucket = call.bucket()?;
    if call.query.flag("confirm")? {
        node.confirm_settings(call.timeout(CONFIRM_TIMEOUT)?).await?;
    }

    // Clients take their default levels from the response.
    call.api.wait_for_settings(&bucket).await?;
    bucket_response(StatusCode::OK, node.bucket_details(&bucket)?)
}

pub(super) async fn put(call: Call<'_>) -> Result<Reply, Problem> {
    let node = &call.api.node;
    let bucket = call.bucket()?;
    let timeout = call.timeout(DEFAULT_TIMEOUT)?;
    let guard = parse_precondition(&call.parts.headers)?;
    let caller = call.caller;
    let spec: BucketSpec = call.json_body().await?;
    authorize_backing(caller, &spec)?;
    let (details, created) = node.set_bucket(bucket, spec, guard, timeout).await?;
    bucket_response(if created { StatusCode::CREATED } else { StatusCode::OK }, details)
}

/// Ensures the named settings. Only a request that changes them needs the manage right, and is audited.
pub(super) async fn patch(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { api, caller, .. } = call;
    let bucket = &call.bucket()?;
    let timeout = call.timeout(DEFAULT_TIMEOUT)?;
    let needs_confirmation = call.query.flag("confirm")?;
    if parse_precondition(&call.parts.headers)? != Precondition::default() {
        return Err(Problem::bad_parameter("a PATCH of a bucket takes no If-Match or If-None-Match; use a PUT"));
    }
    let named = &serde_json::Value::Object(call.json_body().await?);

    let mut action = None;
    let authorize = |spec: &BucketSpec| {
        caller.require(Right::Manage, bucket)?;
        action = action.take().or_else(|| caller.audit(Requirement::Bucket(Right::Manage)));
        authorize_backing(caller, spec)
    };
    let result =
        api.node.ensure_settings(EnsureRequest { bucket, named, needs_confirmation, timeout }, authorize).await;

    let answer = result.and_then(|(ensured, created)| {
        let status = if created { StatusCode::CREATED } else { StatusCode::OK };
        Ok(with_etag(status, &ensured.details.view, json(&ensured)?))
    });
    if let Some(action) = &mut action {
        action.finish(answer.as_ref().map_or_else(Problem::status, Reply::status));
    }
    answer
}

/// Requests that were authorized before a cache existed can still reach its backing bucket through it.
fn authorize_backing(caller: &Caller<'_>, spec: &BucketSpec) -> Result<(), Problem> {
    let Some(backing) = &spec.backing else { return Ok(()) };
    let backing = Bucket::new(backing).map_err(|invalid| Problem::bad_parameter(format!("backing: {invalid}")))?;
    caller.require(Right::Read, &backing)?;
    caller.require(Right::Write, &backing)
}

pub(super) async fn delete(call: Call<'_>) -> Result<Reply, Problem> {
    refuse_options(call.api, &call.parts.headers, std::mem::take(call.body)).await?;
    let node = &call.api.node;
    let bucket = call.bucket()?;
    let timeout = call.timeout(DEFAULT_TIMEOUT)?;
    let guard = parse_precondition(&call.parts.headers)?;
    let has_etag = guard.matches.as_deref().is_some_and(|tag| tag != "*");
    let deleted = node.purge_bucket_with(bucket, purge_options(&call)?.delete_settings(true), guard, timeout).await;
    bucket_response(StatusCode::OK, deleted.map_err(|error| delete_problem(error, has_etag))?)
}

pub(super) async fn purge(call: Call<'_>) -> Result<Reply, Problem> {
    refuse_options(call.api, &call.parts.headers, std::mem::take(call.body)).await?;
    let node = &call.api.node;
    let bucket = call.bucket()?;
    let timeout = call.timeout(DEFAULT_TIMEOUT)?;
    let before = node.bucket(&bucket)?.generation;
    let guard = parse_precondition(&call.parts.headers)?;
    let purged = node.purge_bucket_with(bucket, purge_options(&call)?, guard, timeout).await;
    bucket_response(StatusCode::OK, purged.map_err(|error| purge_problem(error, before))?)
}

fn purge_options(call: &Call<'_>) -> Result<PurgeOptions, Problem> {
    Ok(PurgeOptions::default().ignore_unreachable(call.query.flag("ignore_unreachable")?))
}

pub(super) async fn list_stranded(call: Call<'_>) -> Result<Reply, Problem> {
    let cursor = call.query.get("cursor").map(|cursor| ListCursor(cursor.to_owned()));
    let page = call.api.node.stranded_keys(call.bucket()?, cursor, call.timeout(DEFAULT_TIMEOUT)?);
    json(&page.await?)
}

pub(super) async fn discard_stranded(call: Call<'_>) -> Result<Reply, Problem> {
    refuse_options(call.api, &call.parts.headers, std::mem::take(call.body)).await?;
    let discarded = call.api.node.discard_stranded_keys(call.bucket()?, call.timeout(DEFAULT_TIMEOUT)?);
    discarded.await?;
    get(call).await
}

/// Converts a delete error. If the outcome is unknown, a retry could delete a re-created bucket, so it is advised only
/// if the request carried an ETag.
fn delete_problem(error: Error, has_etag: bool) -> Problem {
    let harmless = has_etag || error.outcome != Outcome::Unknown;
    let problem = Problem::from(error);
    if harmless { problem } else { problem.without_retry() }
}

/// Converts a purge error. If the outcome is unknown, a retry could delete newer writes, so the client is advised to
/// compare the bucket's generation with `before` instead.
fn purge_problem(mut error: Error, before: u64) -> Problem {
    if error.outcome != Outcome::Unknown {
        return error.into();
    }
    error.detail = format!(
        "{}; check the bucket before retrying, because a second purge would delete newer writes: its generation \
         was {before} and increases if the purge succeeds",
        error.detail
    );
    Problem::from(error).without_retry()
}

fn bucket_response(status: StatusCode, details: BucketDetails) -> Result<Reply, Problem> {
    Ok(with_etag(status, &details.view, json(&details)?))
}

fn with_etag(status: StatusCode, view: &BucketView, mut response: Reply) -> Reply {
    *response.status_mut() = status;
    if let Some(tag) = view.etag.as_ref().and_then(|tag| HeaderValue::try_from(format!("\"{tag}\"")).ok()) {
        response.headers_mut().insert(header::ETAG, tag);
    }
    response
}

/// Parses `If-Match` (one tag or `*`) and `If-None-Match` (only `*`).
fn parse_precondition(headers: &HeaderMap) -> Result<Precondition, Problem> {
    let matches = params::header_text(headers, header::IF_MATCH.as_str())?.map(str::trim);
    let absent = params::header_text(headers, header::IF_NONE_MATCH.as_str())?.map(str::trim);
    if absent.is_some_and(|text| text != "*") {
        return Err(Problem::bad_parameter("If-None-Match on a bucket must be * (create only)"));
    }
    let tag = match matches {
        None | Some("*") => matches,
        Some(quoted) => {
            let tag = quoted.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
            let invalid = || Problem::bad_parameter("If-Match must be one ETag, including its quotes, or *");
            Some(tag.filter(|tag| !tag.contains('"')).ok_or_else(invalid)?)
        }
    };
    if tag.is_some() && absent.is_some() {
        return Err(Problem::bad_parameter("If-Match and If-None-Match cannot be used together"));
    }
    Ok(Precondition { matches: tag.map(str::to_owned), absent: absent.is_some() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::ErrorCode;

    #[test]
    fn destructive_change_with_unknown_outcome_has_no_retry_advice() {
        let problem = |code, outcome| purge_problem(Error::new(code, outcome, "not in time"), 3).document();
        let unknown = problem(ErrorCode::Undecided, Outcome::Unknown);
        assert_eq!((unknown.status, unknown.retryable, unknown.retry), (504, false, None));
        assert!(unknown.detail.contains("its generation was 3"), "{}", unknown.detail);
        let undecided = || Error::new(ErrorCode::Undecided, Outcome::Unknown, "");
        assert_eq!(delete_problem(undecided(), false).document().retry, None);
        assert_eq!(delete_problem(undecided(), true).document().retry.as_deref(), Some("later"));
        let refused = problem(ErrorCode::QuorumUnavailable, Outcome::NotApplied);
        assert_eq!((refused.retry.as_deref(), &*refused.detail), (Some("later"), "not in time"));
    }

    #[test]
    fn precondition_accepts_one_etag_or_wildcard() {
        let parse_header = |name: header::HeaderName, value: &'static str| {
            parse_precondition(&HeaderMap::from_iter([(name, HeaderValue::from_static(value))]))
                .map_err(|invalid| invalid.detail().to_owned())
        };
        assert_eq!(parse_precondition(&HeaderMap::new()).unwrap(), Precondition::default());
        assert_eq!(parse_header(header::IF_MATCH, "\"ab\"").unwrap().matches.as_deref(), Some("ab"));
        assert_eq!(parse_header(header::IF_MATCH, "*").unwrap().matches.as_deref(), Some("*"));
        assert!(parse_header(header::IF_NONE_MATCH, "*").unwrap().absent);
        for invalid in ["ab", "\"a\", \"b\"", "W/\"ab\"", ""] {
            assert!(parse_header(header::IF_MATCH, invalid).unwrap_err().contains("one ETag"), "{invalid}");
        }
        assert!(parse_header(header::IF_NONE_MATCH, "\"ab\"").is_err());
    }
}
