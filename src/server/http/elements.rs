//! Handlers for `/v1/buckets/{bucket}/elements`.

use http::{Response, StatusCode};

use super::problem::Problem;
use super::route_table::{Call, Reply};
use super::{body, explain};
use crate::kv::wire::elements::{AppendDocument, ElementsDocument};
use crate::kv::wire::from_base64;
use crate::kv::{Error, ErrorCode, ListOptions};
use crate::platform::security::tokens::Right;
use crate::protocol::types::{Key, ObjectId};

/// Size that a request body may have beyond its elements.
const ENVELOPE_BYTES: usize = 1024;

fn object_id(call: &Call<'_>) -> Result<ObjectId, Problem> {
    let bucket = call.bucket()?;
    let key = call.query.get("key_b64").and_then(from_base64);
    let key = key.ok_or_else(|| Problem::bad_key("give the key as key_b64, in base64 or base64url"))?;
    Ok(ObjectId::new(bucket, Key::new(key).map_err(|invalid| Problem::bad_key(&invalid.to_string()))?))
}

pub(super) async fn read(call: Call<'_>) -> Result<Reply, Problem> {
    let api = call.api;
    let id = object_id(&call)?;
    let timeout = call.timeout(ListOptions::default().timeout)?;
    let cursor = call.query.get("cursor").map(str::to_owned);
    let begun = call.begun;
    drop(call);
    api.responses.check_not_full()?;
    let page = api.node.elements(id, cursor, timeout).await.map_err(Problem::of_read)?;
    let document =
        ElementsDocument::of(page).ok_or_else(|| Error::refused(ErrorCode::Internal, "the elements are not JSON"))?;
    explain::json(api, begun, &document)
}

pub(super) async fn append(call: Call<'_>) -> Result<Reply, Problem> {
    // The response depends on the stored collection.
    call.caller.require(Right::Read, &call.bucket()?)?;
    let id = object_id(&call)?;
    let timeout = call.timeout(ListOptions::default().timeout)?;
    let Call { api, parts, body, .. } = call;
    let max_value = api.limits_of(&id.bucket).max_value;
    let bytes = body::read_bounded(api, &parts.headers, std::mem::take(body), max_value + ENVELOPE_BYTES).await?;
    let too_large = || format!("one request can add at most {max_value} bytes of elements; split it");
    let (bytes, _guard) = bytes.ok_or_else(|| Error::refused(ErrorCode::ValueTooLarge, too_large()))?;
    let document: AppendDocument = body::parse_object(&bytes, 1)?;
    let offset = document.offset;
    api.node.append_elements(id, document.into_value(), offset, timeout).await?;
    let mut response = Response::default();
    *response.status_mut() = StatusCode::NO_CONTENT;
    Ok(response)
}
