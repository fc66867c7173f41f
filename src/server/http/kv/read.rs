//! GET and HEAD of one object.

use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderName, Method, StatusCode, header};

use super::response::{add_value_headers, common_headers, envelope_response, insert_explain, timing, with_headers};
use super::{ObjectResponse, accepts_envelope, not_found, siblings_conflict};
use crate::kv::wire::Envelope;
use crate::kv::{ETag, Error, ErrorCode, ReadAnswer, ReadOptions, SiblingView};
use crate::platform::security::tokens::Right;
use crate::protocol::types::ObjectId;
use crate::server::http::access::Caller;
use crate::server::http::api::{Api, RequestStart};
use crate::server::http::entity_tags::EntityTags;
use crate::server::http::explain::{Explained, Explanation};
use crate::server::http::headers::{self, Headers};
use crate::server::http::params::Query;
use crate::server::http::problem::Problem;
use crate::server::http::{atomic, cache, response_size, watch};
use crate::server::listener::connections::Connection;
use crate::server::listener::response_budget::Reservation;

/// The parameters of a read.
pub(super) struct ReadRequest {
    id: ObjectId,
    options: ReadOptions,
    /// Whether to show only the latest sibling.
    latest: bool,
    /// The longest wait for a change.
    wait: Option<Duration>,
}

pub(super) fn parse_read(
    api: &Api,
    id: ObjectId,
    query: &Query<'_>,
    parts: &Parts,
    start: &mut RequestStart,
) -> Result<ReadRequest, Problem> {
    let mut options = query.read_options(&parts.headers, &cache::read_limits(api, &id.bucket))?;
    let latest = query.resolve_latest()?;
    options.trace = start.trace(&parts.headers);
    Ok(ReadRequest { id, options, latest, wait: query.wait()? })
}

/// Waits for a change if the client asked for that, reads the object, and builds the response.
pub(super) async fn handle_read(
    api: &Api,
    connection: &Connection,
    request: &mut ReadRequest,
    parts: &mut Parts,
    start: &mut RequestStart,
) -> Result<ObjectResponse, Problem> {
    let ReadRequest { ref id, ref mut options, latest, wait } = *request;
    let mut continuation = None;
    if let Some(wait) = wait {
        start.waits = true;
        let waiting = connection.begin_wait(!wait.is_zero());
        continuation = Box::pin(watch::wait_for_key(api, id, &parts.headers, wait, options)).await?;
        drop(waiting);
        // The token may have been revoked during the wait.
        Caller::authenticate(api, parts, connection.remote, None)?.require(Right::Read, &id.bucket)?;
    }

    let head = parts.method == Method::HEAD;
    let envelope = accepts_envelope(&parts.headers);
    let has_version = atomic::is_linearizable(api, &id.bucket);
    let show = ReadFormat { head, latest, envelope, has_version, has_waited: wait.is_some() };
    let headers = std::mem::take(&mut parts.headers);

    let size = |answer: &ReadAnswer| {
        let unchanged = || answer.etag.is_some_and(|etag| matches_etag(&headers, &header::IF_NONE_MATCH, etag));
        let has_no_body = show.head || (answer.siblings.len() == 1 && unchanged());
        if has_no_body { 0 } else { response_size::of_object(&answer.siblings, show.envelope) }
    };
    options.on_miss = cache::on_miss(&headers)?;
    let read = read_within_budget(api, id, options, size).await;
    drop(continuation);
    let (mut answer, _reservation) = read?;

    let explain = Explanation::take(api, &mut answer.explain, start.at);
    read_response(id, answer, show, headers, explain)
}

/// Reads an object from the node, and reserves the `size` of its response.
async fn read_within_budget<'a>(
    api: &'a Api,
    id: &ObjectId,
    options: &ReadOptions,
    size: impl Fn(&ReadAnswer) -> usize,
) -> Result<(ReadAnswer, Reservation<'a>), Problem> {
    let get = |timeout| api.kv.get(id.clone(), ReadOptions { timeout, ..options.clone() });

    // A granted lease must reach its holder. If the stale value beside it does not fit, the lease is sent alone.
    let has_lease = |answer: &ReadAnswer| answer.cache.is_some_and(|status| status.lease.is_some());
    let size_without_lease = |answer: &ReadAnswer| if has_lease(answer) { 0 } else { size(answer) };
    let (mut answer, mut reservation) =
        api.responses.load(0, options.timeout, get, size_without_lease).await.map_err(Problem::of_read)?;
    if has_lease(&answer) && reservation.grow_to(size(&answer)).is_err() {
        answer.siblings = Vec::new();
        answer.etag = None;
    }
    Ok((answer, reservation))
}

/// The form of read response that the client requested.
struct ReadFormat {
    head: bool,
    latest: bool,
    envelope: bool,
    /// Whether the ETag is a version.
    has_version: bool,
    has_waited: bool,
}

fn read_response(
    id: &ObjectId,
    answer: ReadAnswer,
    show: ReadFormat,
    request: HeaderMap,
    explain: Option<Explanation>,
) -> Result<ObjectResponse, Problem> {
    // A wait that ends without a change gets 304 even if a plain read would get 404 or 409.
    let is_wait_over = show.has_waited && watch::is_unchanged(&request, &answer);
    let ReadAnswer { siblings, context, floor, etag, counted, cache: status, explain: _ } = answer;

    let current = if siblings.is_empty() { None } else { etag };
    if let Err(problem) = check_if_match(id, &request, current) {
        let mut headers = Headers::new(request);
        cache::add_headers(&mut headers, status);
        return Err(problem.headers(headers.finish()));
    }

    let unchanged = !show.has_waited && etag.is_some_and(|etag| matches_etag(&request, &header::IF_NONE_MATCH, etag));
    let mut headers = common_headers(request, &floor, etag, show.has_version, counted);
    cache::add_headers(&mut headers, status);
    if siblings.len() > 1 {
        headers.numbers(headers::SIBLINGS, [siblings.len() as u64]);
    }
    timing(&mut headers, explain.as_ref());
    if is_wait_over {
        return Ok(with_headers(StatusCode::NOT_MODIFIED, headers, Bytes::new()));
    }

    // A HEAD response cannot list siblings, so it gets no context if there are several.
    let show_context = |headers: &mut Headers| {
        if siblings.len() <= 1 || !show.head {
            headers.text(headers::CONTEXT, &context.0);
        }
    };
    let envelope = |explain| Explained {
        body: Envelope { context: Some(context.clone()), read: Some(counted), ..Envelope::new(id, etag, &siblings) },
        explain,
    };

    let chosen = match siblings.as_slice() {
        _ if show.envelope => None,
        [] => {
            show_context(&mut headers);
            insert_explain(&mut headers, explain.as_ref());
            return Err(not_found(format!("{id} has no value")).headers(headers.finish()));
        }
        // The newest sibling is a tombstone, so the object counts as deleted. An older value would be a guess.
        [SiblingView { value: None, .. }, ..] if show.latest => {
            insert_explain(&mut headers, explain.as_ref());
            let detail = format!(
                "{id} has {} siblings and the latest is a delete; read without resolve=latest to see the others",
                siblings.len()
            );
            // A 404 includes a context, so like a 409 it must list every sibling that the context covers.
            show_context(&mut headers);
            return Err(not_found(detail).headers(headers.finish()).envelope(envelope(explain)));
        }
        [only] => Some(only),
        [latest, ..] if show.latest => Some(latest),
        all => {
            show_context(&mut headers);
            let problem = siblings_conflict(id, all.len(), ", or read with ?resolve=latest to take the latest value");
            return Err(problem.headers(headers.finish()).envelope(envelope(explain)));
        }
    };

    // No context: knowing the ETag does not prove the client saw the siblings. If it did, it already has their context.
    if unchanged {
        return Ok(with_headers(StatusCode::NOT_MODIFIED, headers, Bytes::new()));
    }

    match chosen.and_then(|sibling| Some((sibling, sibling.value.as_ref()?))) {
        Some((sibling, value)) => {
            if siblings.len() == 1 {
                show_context(&mut headers);
            }
            insert_explain(&mut headers, explain.as_ref());
            add_value_headers(&mut headers, sibling);
            // Siblings share one buffer, which a slice would keep in memory until the response is sent.
            let body = if siblings.len() == 1 { value.bytes.clone() } else { Bytes::copy_from_slice(&value.bytes) };
            Ok(with_headers(StatusCode::OK, headers, body))
        }
        None => {
            show_context(&mut headers);
            envelope_response(headers, &siblings, &envelope(explain))
        }
    }
}

/// Fails a read with `If-Match` unless the object has a value and one of the given ETags.
fn check_if_match(id: &ObjectId, request: &HeaderMap, etag: Option<ETag>) -> Result<(), Problem> {
    if !request.contains_key(header::IF_MATCH)
        || etag.is_some_and(|etag| matches_etag(request, &header::IF_MATCH, etag))
    {
        return Ok(());
    }
    let state = etag.map_or_else(|| "no value".to_owned(), |etag| format!("the ETag \"{etag}\""));
    let detail = format!("If-Match does not hold: {id} has {state}");
    Err(Problem::of_read(Error::refused(ErrorCode::PreconditionFailed, detail)))
}

fn matches_etag(request: &HeaderMap, name: &HeaderName, etag: ETag) -> bool {
    EntityTags::of(request, name).is_some_and(|tags| tags.matches(Some(etag)))
}
