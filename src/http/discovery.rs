//! Handlers for `/v1/routing` and `/v1/identity`, and the check of the `Quorate-Member` header.

use http::request::Parts;
use http::{HeaderName, Method};

use super::api::Api;
use super::problem::Problem;
use super::route_table::{Call, Reply, json};
use crate::kv::admin::{MEMBER_HEADER, RoutingSource};

const MEMBER: HeaderName = HeaderName::from_static(MEMBER_HEADER);

fn source(api: &Api) -> Result<&dyn RoutingSource, Problem> {
    api.node.routing().ok_or_else(|| Problem::not_implemented("routing"))
}

pub(super) fn routing_table(call: &Call<'_>) -> Result<Reply, Problem> {
    let mut table = source(call.api)?.routing_table()?;
    table.buckets.retain(|bucket, _| call.caller.can_see(bucket));
    json(&table)
}

pub(super) async fn identity(call: Call<'_>) -> Result<Reply, Problem> {
    json(&source(call.api)?.member_identity().await?)
}

/// Rejects a routed request that this node must not serve.
pub(super) fn check_member(api: &Api, request: &Parts) -> Result<(), Problem> {
    let Some(member) = request.headers.get(MEMBER) else { return Ok(()) };
    let writes = !matches!(request.method, Method::GET | Method::HEAD);
    Ok(source(api)?.check_routed_request(member.as_bytes(), writes)?)
}
