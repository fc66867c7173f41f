//! The parts of object requests that are specific to cache buckets: status headers and load leases.

use http::{HeaderMap, HeaderName, header};

use super::api::Api;
use super::headers::{CACHE_STATUS, Headers};
use super::params::header_text;
use super::problem::Problem;
use crate::kv::WriteRequest;
use crate::kv::cache::{CacheStatus, Lease, LeaseUpdate, OnMiss};
use crate::kv::wire::cache::{LEASE, ROLE, status_text};
use crate::protocol::types::Bucket;
use crate::server::listener::limits::RequestLimits;

fn bad_lease() -> Problem {
    Problem::bad_parameter(
        "Quorate-Lease must be `acquire` on a read, or `fill`, `renew` or `release` and the granted lease on a write",
    )
}

/// Returns whether a write applies only if its bucket is a cache.
pub(super) fn requires_cache(request: &HeaderMap) -> Result<bool, Problem> {
    match header_text(request, ROLE)? {
        None => Ok(false),
        Some("cache") => Ok(true),
        Some(_) => Err(Problem::bad_parameter("Quorate-Role must be `cache`; remove it to write to any bucket")),
    }
}

/// Returns the limits of a read, with a default timeout that allows for a load from the bucket's source.
pub(super) fn read_limits(api: &Api, bucket: &Bucket) -> RequestLimits {
    api.limits.get().for_read(&api.node, bucket)
}

/// Returns whether a read asks for a lease if a cache lacks the key.
pub(super) fn on_miss(request: &HeaderMap) -> Result<OnMiss, Problem> {
    match header_text(request, LEASE)? {
        None => Ok(OnMiss::Report),
        Some("acquire") => Ok(OnMiss::Lease),
        Some(_) => Err(bad_lease()),
    }
}

/// Adds the headers of a read from a cache bucket, which has a `status`.
pub(super) fn add_headers(headers: &mut Headers, status: Option<CacheStatus>) {
    let Some(status) = status else { return };
    headers.text(CACHE_STATUS, status_text(status.outcome));
    headers.numbers(header::AGE, [status.age.as_secs()]);
    if let Some(lease) = status.lease {
        headers.text(HeaderName::from_static(LEASE), &lease.to_string());
    }
}

/// Fills, renews or releases the lease of a write whose `Quorate-Lease` header is `text`.
pub(super) async fn update_lease(api: &Api, request: WriteRequest, text: &str) -> Result<(), Problem> {
    if request.patch.is_some() || request.keep_ttl {
        return Err(Problem::bad_parameter("Quorate-Lease applies neither to PATCH nor with keep_ttl; remove it"));
    }

    let WriteRequest { id, value, options, .. } = request;
    let (action, lease) = text.split_once(' ').ok_or_else(bad_lease)?;
    let update = match action {
        "fill" => value.map_or(LeaseUpdate::Absent, |value| LeaseUpdate::Fill(value, options.ttl)),
        "renew" => LeaseUpdate::Renew,
        "release" => LeaseUpdate::Release,
        _ => return Err(bad_lease()),
    };
    Ok(api.kv.update_lease(id, Lease::parse(lease).ok_or_else(bad_lease)?, update).await?)
}
