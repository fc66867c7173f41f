//! The parts of object requests that are specific to cache buckets: status headers and load leases.

use futures_util::TryFutureExt;
use http::{HeaderMap, HeaderName, header};

use super::api::Api;
use super::headers::{CACHE_STATUS, Headers};
use super::params::header_text;
use super::problem::Problem;
use crate::kv::cache::{CacheRead, CacheStatus, Lease, LeaseUpdate, OnMiss};
use crate::kv::wire::cache::{LEASE, ROLE, status_text};
use crate::kv::{Lifetime, ReadAnswer, ReadOptions, Value};
use crate::protocol::types::{Bucket, ObjectId};
use crate::server::listener::limits::RequestLimits;
use crate::server::listener::response_budget::Reservation;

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
    api.limits.get().for_read(&*api.node, bucket)
}

/// Reads an object and reserves the `size` of its response.
pub(super) async fn read<'a>(
    api: &'a Api,
    id: &ObjectId,
    options: &ReadOptions,
    request: &HeaderMap,
    size: impl Fn(&ReadAnswer) -> usize,
) -> Result<(CacheRead, Reservation<'a>), Problem> {
    let on_miss = match header_text(request, LEASE)? {
        None => OnMiss::Report,
        Some("acquire") => OnMiss::Lease,
        Some(_) => return Err(bad_lease()),
    };
    let read = |timeout| {
        let (id, options) = (id.clone(), ReadOptions { timeout, ..options.clone() });
        match api.kv.as_cache() {
            Some(cache) => cache.read_or(id, options, on_miss),
            None => Box::pin(api.kv.get(id, options).map_ok(CacheRead::from)),
        }
    };
    // A granted lease must reach its holder. If the stale value beside it does not fit, the lease is sent alone.
    let size_without_lease = |read: &CacheRead| if read.lease.is_some() { 0 } else { size(&read.answer) };
    let (mut read, mut reservation) =
        api.responses.load(0, options.timeout, read, size_without_lease).await.map_err(Problem::of_read)?;
    if read.lease.is_some() && reservation.grow_to(size(&read.answer)).is_err() {
        (read.answer.siblings, read.answer.etag) = (Vec::new(), None);
    }
    Ok((read, reservation))
}

/// Adds the headers of a read from a cache bucket, which has a `status`.
pub(super) fn add_headers(headers: &mut Headers, status: Option<CacheStatus>, lease: Option<Lease>) {
    let Some(status) = status else { return };
    headers.text(CACHE_STATUS, status_text(status.outcome));
    headers.numbers(header::AGE, [status.age.as_secs()]);
    if let Some(lease) = lease {
        headers.text(HeaderName::from_static(LEASE), &lease.to_string());
    }
}

/// Handles a PUT or DELETE whose `Quorate-Lease` header is `text`. Such a request never acts as an ordinary write.
pub(super) async fn update_lease(
    api: &Api,
    id: ObjectId,
    text: &str,
    value: Option<Value>,
    ttl: Lifetime,
) -> Result<(), Problem> {
    let (action, lease) = text.split_once(' ').ok_or_else(bad_lease)?;
    let update = match action {
        "fill" => value.map_or(LeaseUpdate::Absent, |value| LeaseUpdate::Fill(value, ttl)),
        "renew" => LeaseUpdate::Renew,
        "release" => LeaseUpdate::Release,
        _ => return Err(bad_lease()),
    };
    let (cache, lease) = api.kv.as_cache().zip(Lease::parse(lease)).ok_or_else(bad_lease)?;
    Ok(cache.update_lease(id, lease, update).await?)
}
