//! Handler for `GET /v1/hot`, which shows each caller only what its token may see.

use std::cmp::Reverse;
use std::time::Duration;

use super::access::Caller;
use super::codes;
use super::problem::Problem;
use super::route_table::{Call, Endpoint, GET, Reply, json, json_of, ok};
use crate::kv::ErrorCode;
use crate::kv::usage::{HotEntry, HotLists, HotView};
use crate::platform::security::tokens::Right;
use crate::protocol::types::Bucket;
use crate::server::listener::access::Requirement;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(2);
const DEFAULT_ROWS: usize = 10;
const MAX_ROWS: usize = 100;

pub(super) const TABLE: &[Endpoint] = &[Endpoint {
    path: "/v1/hot",
    id: "getHot",
    requires: Requirement::AnyToken,
    description: "Get the cluster's busiest keys, groups, buckets and clients of the last minute. A key needs the read \
        right on its bucket. Clients, and buckets on which the token has no right, need the monitor right",
    parameters: &["bucket", "top", "timeout"],
    answers: &[ok(&[json_of::<HotView>()])],
    problems: &[&[codes::BAD_BUCKET, codes::of(ErrorCode::NotYet)]],
    serve: Some(|call| Box::pin(get(call))),
    ..GET
}];

async fn get(call: Call<'_>) -> Result<Reply, Problem> {
    let api = call.api;
    let caller = call.caller;
    let timeout = call.timeout(DEFAULT_TIMEOUT)?;
    let only =
        call.query.get("bucket").map(Bucket::new).transpose().map_err(|invalid| Problem::bad_bucket(&invalid))?;
    let rows = call.query.get("top").map_or(Some(DEFAULT_ROWS), |text| text.parse().ok());
    let rows = rows.filter(|rows| (1..=MAX_ROWS).contains(rows));
    let rows = rows.ok_or_else(|| Problem::bad_parameter(format!("top must be a number from 1 to {MAX_ROWS}")))?;
    drop(call);
    let mut view = api.node.services().state.usage.hot(only.as_ref(), timeout).await;
    hide(&mut view.by_requests, caller);
    hide(&mut view.by_bytes, caller);
    view.requests = view.by_requests.buckets.iter().map(|bucket| bucket.requests).sum();
    view.bytes = view.by_bytes.buckets.iter().map(|bucket| bucket.bytes).sum();
    rank(&mut view.by_requests, rows, |entry| entry.requests);
    rank(&mut view.by_bytes, rows, |entry| entry.bytes);
    json(&view)
}

fn hide(HotLists { keys, groups, buckets, clients }: &mut HotLists, caller: &Caller<'_>) {
    if !caller.can_monitor() {
        clients.clear();
        for list in [&mut *keys, &mut *groups, buckets] {
            list.retain(|entry| entry.bucket.as_deref().is_some_and(|bucket| caller.can_see(bucket)));
        }
    }
    for entry in keys.iter_mut().chain(groups) {
        let bucket = entry.bucket.as_deref().and_then(|name| Bucket::new(name).ok());
        if !bucket.is_some_and(|bucket| caller.has(Right::Read, &bucket)) {
            entry.key = None;
            entry.key_b64 = None;
        }
    }
}

fn rank(HotLists { keys, groups, buckets, clients }: &mut HotLists, rows: usize, measure: fn(&HotEntry) -> u64) {
    for list in [keys, groups, buckets, clients] {
        list.sort_by_key(|entry| Reverse(measure(entry)));
        list.truncate(rows);
    }
}
