//! Handlers for the requests of `quorate backup`.
//!
//! The admin port serves no data, so the client port serves a snapshot's files. A request for them names the snapshot's
//! random ID, which only the admin API reveals.

use http::{Response, StatusCode};

use super::body;
use super::problem::Problem;
use super::route_table::{Call, Reply, accepted, json, typed_response};
use crate::kv::admin::backups::{CompletionDocument, MAX_READ_BYTES};
use crate::kv::wire::date;
use crate::platform::security::tokens::Right;

pub(super) const OCTETS: &str = "application/octet-stream";
/// Maximum size of a request with pages: what a transaction can write, in base64.
const MAX_PAGES_BYTES: usize = 21 << 20;

fn number(call: &Call<'_>, name: &str, default: u64, max: u64) -> Result<u64, Problem> {
    let Some(text) = call.query.get(name) else { return Ok(default) };
    let invalid = || Problem::bad_parameter(format!("{name} must be 0 to {max}, got {text:?}"));
    text.parse().ok().filter(|number| *number <= max).ok_or_else(invalid)
}

pub(super) async fn begin(call: Call<'_>) -> Result<Reply, Problem> {
    let services = call.api.node.services();
    accepted(&services.begin_backup(call.json_body().await?)?)
}

pub(super) async fn part(call: Call<'_>) -> Result<Reply, Problem> {
    call.caller.require_on_all_buckets(Right::Read)?;
    let services = call.api.node.services();
    let id = call.decoded_param("id")?;
    let member = call.decoded_param("member")?;
    drop(call);
    json(&services.state.backups.part(&id, &member).await?)
}

pub(super) async fn read(call: Call<'_>) -> Result<Reply, Problem> {
    call.caller.require_on_all_buckets(Right::Read)?;
    call.api.responses.check_not_full()?;
    let id = call.decoded_param("id")?;
    let member = call.decoded_param("member")?;
    let file = call.decoded_param("file")?;
    let offset = number(&call, "offset", 0, i64::MAX as u64)?;
    let length = number(&call, "length", MAX_READ_BYTES, MAX_READ_BYTES)?;
    let services = call.api.node.services();
    drop(call);
    Ok(typed_response(services.state.backups.read(&id, &member, &file, offset, length).await?, OCTETS))
}

pub(super) async fn record_completion(call: Call<'_>) -> Result<Reply, Problem> {
    let services = call.api.node.services();
    let CompletionDocument { began } = call.json_body().await?;
    let invalid = || Problem::bad_parameter("began must be a time such as 2030-01-01T00:00:00Z");
    services.record_backup(date::parse_rfc3339(&began).ok_or_else(invalid)?).await;
    Ok(no_content())
}

pub(super) async fn record_restore(call: Call<'_>) -> Result<Reply, Problem> {
    let services = call.api.node.services();
    drop(call);
    services.bucket_changes.record_restore().await?;
    Ok(no_content())
}

pub(super) async fn report_archive(call: Call<'_>) -> Result<Reply, Problem> {
    let bucket = call.bucket()?;
    let services = call.api.node.services();
    let report = call.json_body().await?;
    services.state.archives.report(&bucket, report).await?;
    Ok(no_content())
}

pub(super) async fn forget_archive(call: Call<'_>) -> Result<Reply, Problem> {
    let bucket = call.bucket()?;
    let services = call.api.node.services();
    drop(call);
    services.state.archives.forget(&bucket).await;
    Ok(no_content())
}

fn no_content() -> Reply {
    let mut response = Response::default();
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

pub(super) async fn restore_pages(call: Call<'_>) -> Result<Reply, Problem> {
    let bucket = call.bucket()?;
    call.caller.require(Right::Write, &bucket)?;
    // The response says whether the key has a value.
    call.caller.require(Right::Read, &bucket)?;
    let services = call.api.node.services();
    let Call { api, parts, body, .. } = call;
    let (bytes, _guard) = body::read_value(api, &parts.headers, std::mem::take(body), MAX_PAGES_BYTES).await?;
    json(&services.restore_pages(&bucket, &body::parse_object(&bytes, usize::MAX)?).await?)
}
