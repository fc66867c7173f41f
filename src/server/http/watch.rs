//! Handlers for the waiting part of `GET /v1/kv/...?wait=`, and for `/v1/buckets/{bucket}/invalidations`.

use std::time::Duration;

use http::{HeaderMap, header};

use super::access::Caller;
use super::api::Api;
use super::atomic;
use super::entity_tags::EntityTags;
use super::problem::Problem;
use super::route_table::{Call, Reply, json};
use crate::kv::wire::changes::InvalidationsDocument;
use crate::kv::{FloorToken, ReadOptions, Until, WatchKv, wire};
use crate::platform::request::Continuation;
use crate::platform::security::tokens::Right;
use crate::protocol::types::ObjectId;

fn watch_of(api: &Api) -> Result<&dyn WatchKv, Problem> {
    api.kv.as_watch().ok_or_else(|| Problem::not_implemented("waiting in this store"))
}

/// Waits until the request's condition holds or `wait` ends. Raises the floor in `options`, so that the read that
/// follows returns the state that ended the wait or a later one. Returns a guard if the request is counted already.
pub(super) async fn wait_for_key(
    api: &Api,
    id: &ObjectId,
    headers: &HeaderMap,
    wait: Duration,
    options: &mut ReadOptions,
) -> Result<Option<Continuation>, Problem> {
    if headers.contains_key(header::IF_MATCH) || headers.contains_key(wire::cache::LEASE) {
        return Err(Problem::bad_parameter("wait cannot be combined with If-Match or Quorate-Lease; remove one"));
    }
    if atomic::is_linearizable(api, &id.bucket) {
        options.floor = Some(FloorToken::latest());
    }
    let mut continuation = None;
    let until = match EntityTags::of(headers, &header::IF_NONE_MATCH) {
        _ if wait.is_zero() => None,
        None => Some(Until::Present),
        Some(EntityTags::Any) => Some(Until::Absent),
        Some(EntityTags::Listed(tags)) if tags.len() < 2 => tags.first().copied().map(Until::ChangedFrom),
        Some(EntityTags::Listed(tags)) => {
            let answer = api.kv.get(id.clone(), options.clone()).await.map_err(Problem::of_read)?;
            continuation = Some(Continuation::begin());
            tags.into_iter().map(Until::ChangedFrom).find(|until| !until.is_met_by(&answer))
        }
    };
    let Some(until) = until else { return Ok(continuation) };
    let changed = watch_of(api)?.wait(id.clone(), until, wait, options.clone()).await.map_err(Problem::of_read)?;
    options.floor = changed.map(|answer| answer.floor).or(options.floor.take());
    Ok(continuation.or_else(|| Some(Continuation::begin())))
}

/// Returns whether a read that has waited still shows a state that its `If-None-Match` names.
pub(super) fn is_unchanged(headers: &HeaderMap, answer: &crate::kv::ReadAnswer) -> bool {
    match EntityTags::of(headers, &header::IF_NONE_MATCH) {
        None => false,
        Some(EntityTags::Any) => !Until::Absent.is_met_by(answer),
        Some(EntityTags::Listed(tags)) => tags.into_iter().any(|tag| !Until::ChangedFrom(tag).is_met_by(answer)),
    }
}

pub(super) async fn invalidations(call: Call<'_>) -> Result<Reply, Problem> {
    let Call { api, parts, .. } = &call;
    let bucket = call.bucket()?;
    let cursor = call.query.get("cursor").map(str::to_owned);
    let wait = call.query.wait()?.unwrap_or_default();
    let api = *api;
    let parts = *parts;
    drop(call);
    let invalidations = watch_of(api)?.invalidations(bucket.clone(), cursor, wait).await.map_err(Problem::of_read)?;
    // The token may have been revoked during the wait.
    Caller::authenticate(api, parts, parts.extensions.get().copied(), None)?.require(Right::Read, &bucket)?;
    json(&InvalidationsDocument::from(invalidations))
}
