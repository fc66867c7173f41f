//! Handler for `DELETE /v1/buckets/{bucket}/keys`, which deletes one page of a prefix or range.

use schemars::JsonSchema;
use serde::Serialize;

use super::body::refuse_options;
use super::entity_tags::is_conditional;
use super::problem::Problem;
use super::route_table::{Call, Reply, json};
use crate::kv::range_delete::RangeDelete;
use crate::kv::{BucketDefaults, Error, ListCursor, ListOptions, WriteOptions};
use crate::platform::security::tokens::Right;

/// The result of deleting one page of keys.
#[derive(Serialize, JsonSchema)]
pub(super) struct DeletedPage {
    /// The number of keys that this request deleted.
    deleted: u64,
    /// Cursor for the next page. Null on the last page; any other may have deleted fewer keys than `limit`, or none.
    cursor: Option<ListCursor>,
}

pub(super) async fn delete_keys(call: Call<'_>) -> Result<Reply, Problem> {
    let api = call.api;
    let bucket = call.bucket()?;
    // The count and the cursor reveal keys.
    call.caller.require(Right::Read, &bucket)?;
    refuse_options(call.api, &call.parts.headers, std::mem::take(call.body)).await?;
    if is_conditional(&call.parts.headers) {
        return Err(Error::bad_parameter("a range delete has no conditions; omit If-Match and If-None-Match").into());
    }
    if api.node.is_ready_cache(&bucket) {
        let advice = api
            .node
            .backing_bucket(&bucket)
            .map_or_else(|| "purge it".to_owned(), |backing| format!("delete the range in {backing}"));
        let detail = format!("{bucket} is a cache bucket, which has no range deletes; {advice} instead");
        return Err(Error::bad_parameter(detail).into());
    }
    api.wait_for_settings(&bucket).await?;
    let limits = api.limits_of(&bucket);
    let WriteOptions { w, sloppy, .. } = call.query.write_options(&call.parts.headers, &limits)?;
    call.query.refuse_plus()?;
    let listing = ListOptions {
        range: call.query.list_range()?,
        r: call.query.read_level(limits.r)?,
        trace: call.begun.trace(&call.parts.headers),
        ..call.query.list_options(false)?.0
    };
    let defaults = BucketDefaults { w, sloppy, ..api.kv.bucket_defaults(bucket.clone(), listing.timeout).await? };
    let mut deletion = RangeDelete::new(&*api.kv, bucket, listing, defaults)?;
    let (steps, _memory) = api.bodies.work.reserve_steps(deletion.concurrency, limits.max_value, limits.max_bodies);
    deletion.concurrency = steps;

    // Like a read, a page is repeated without an idempotency key.
    let cursor = deletion.one_page().await.map_err(|error| Problem::of_read(deletion.with_progress(error)))?;
    json(&DeletedPage { deleted: deletion.deleted, cursor })
}
