//! Handler for `/v1/buckets/{bucket}/cached-keys`.

use schemars::JsonSchema;
use serde::Serialize;

use super::explain;
use super::problem::Problem;
use super::route_table::{Call, Reply};
use crate::kv::wire::to_base64;
use crate::kv::{ListCursor, ListOptions};

/// A page of the keys that a region has cached.
#[derive(Serialize, JsonSchema)]
pub(super) struct CachedKeysPage {
    /// The keys, in byte order or in reverse.
    keys: Vec<CachedKey>,
    /// The cursor of the next page, or `null` on the last.
    cursor: Option<ListCursor>,
}

/// A key that has a fresh value.
#[derive(Serialize, JsonSchema)]
struct CachedKey {
    /// The key, if it is valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// The key in base64url.
    key_b64: String,
}

pub(super) async fn cached_keys(call: Call<'_>) -> Result<Reply, Problem> {
    let api = call.api;
    let bucket = call.bucket()?;
    let (options, _) = call.query.list_options(false)?;
    let range = call.query.list_range()?;
    let begun = call.begun;
    let trace = call.begun.trace(&call.parts.headers);
    drop(call);

    let options = ListOptions { range, trace, ..options };
    let (keys, cursor) = api.node.cached_keys(bucket, options).await.map_err(Problem::of_read)?;
    let describe = |key: &[u8]| CachedKey { key: String::from_utf8(key.to_vec()).ok(), key_b64: to_base64(key) };
    explain::json(api, begun, &CachedKeysPage { keys: keys.iter().map(|key| describe(key)).collect(), cursor })
}
