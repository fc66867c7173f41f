//! Handlers for `/v1/routing` and `/v1/identity`, and the headers with which clients route requests.

use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method};

use super::api::Api;
use super::problem::Problem;
use super::route_table::{Call, Reply, json};
use crate::kv::admin::{DEGRADED_HEADER, MEMBER_HEADER, STALLING_HEADER};

const DEGRADED: HeaderName = HeaderName::from_static(DEGRADED_HEADER);
const STALLING: HeaderName = HeaderName::from_static(STALLING_HEADER);

pub(super) fn routing_table(call: &Call<'_>) -> Result<Reply, Problem> {
    let mut table = call.api.node.routing_table()?;
    table.buckets.retain(|bucket, _| call.caller.can_see(bucket));
    table.group_by.retain(|bucket, _| call.caller.can_see(bucket));
    json(&table)
}

pub(super) async fn identity(call: Call<'_>) -> Result<Reply, Problem> {
    json(&call.api.node.member_identity().await?)
}

/// Tells the client about degraded members. Adds nothing while all in this region are healthy.
pub(super) fn report_degradation(api: &Api, response: &mut HeaderMap) {
    let degraded = api.node.degraded_in_region();
    if degraded > 0 {
        response.insert(DEGRADED, HeaderValue::from(degraded));
        if api.node.is_stalling() {
            response.insert(STALLING, HeaderValue::from_static("true"));
        }
    }
}

/// Rejects a routed request that this node must not serve.
pub(super) fn check_member(api: &Api, request: &Parts) -> Result<(), Problem> {
    let Some(member) = super::headers::values(&request.headers, MEMBER_HEADER).next() else { return Ok(()) };
    let writes = !matches!(request.method, Method::GET | Method::HEAD);
    Ok(api.node.check_routed_request(member.as_bytes(), writes)?)
}
