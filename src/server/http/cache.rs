//! The parts of object requests that are specific to cache buckets: status headers and load leases.

use futures_util::TryFutureExt;
use futures_util::future::Either;
use http::{HeaderMap, HeaderValue, header};

use super::api::Api;
use super::params::header_text;
use super::problem::Problem;
use crate::kv::cache::{CacheRead, Lease, LeaseUpdate, OnMiss};
use crate::kv::wire::cache::{CACHE_STATUS, LEASE, status_text};
use crate::kv::{Lifetime, ReadAnswer, ReadOptions, Value};
use crate::protocol::types::{Bucket, ObjectId};
use crate::server::listener::limits::RequestLimits;
use crate::server::listener::response_budget::Reservation;

fn bad_lease() -> Problem {
    Problem::bad_parameter(
        "Quorate-Lease must be `acquire` on a read, or `fill`, `renew` or `release` and the granted lease on a write",
    )
}

/// Returns the limits of a read, with a default timeout that allows for a load from the bucket's source.
pub(super) fn read_limits(api: &Api, bucket: &Bucket) -> RequestLimits {
    api.limits.get().for_read(&*api.node, bucket)
}

/// Reads an object and reserves the `size` of its response. For a cache bucket, also returns the headers to add.
pub(super) async fn read<'a>(
    api: &'a Api,
    id: &ObjectId,
    options: ReadOptions,
    request: &HeaderMap,
    size: impl Fn(&ReadAnswer) -> usize,
) -> Result<(ReadAnswer, Option<HeaderMap>, Reservation<'a>), Problem> {
    let on_miss = match header_text(request, LEASE)? {
        None => OnMiss::Report,
        Some("acquire") => OnMiss::Lease,
        Some(_) => return Err(bad_lease()),
    };
    let read = |timeout| {
        let (id, options) = (id.clone(), ReadOptions { timeout, ..options.clone() });
        match api.kv.as_cache() {
            Some(cache) => Either::Left(cache.read_or(id, options, on_miss)),
            None => Either::Right(api.kv.get(id, options).map_ok(CacheRead::from)),
        }
    };
    // A granted lease must reach its holder. If the stale value beside it does not fit, the lease is sent alone.
    let size_without_lease = |read: &CacheRead| if read.lease.is_some() { 0 } else { size(&read.answer) };
    let (CacheRead { mut answer, status, lease }, mut reservation) =
        api.responses.load(0, options.timeout, read, size_without_lease).await.map_err(Problem::of_read)?;
    if lease.is_some() && reservation.grow_to(size(&answer)).is_err() {
        (answer.siblings, answer.etag) = (Vec::new(), None);
    }
    let headers = status.map(|status| {
        let mut headers = HeaderMap::new();
        headers.insert(CACHE_STATUS, HeaderValue::from_static(status_text(status.outcome)));
        headers.insert(header::AGE, status.age.as_secs().into());
        if let Some(lease) = lease.and_then(|lease| HeaderValue::try_from(lease.to_string()).ok()) {
            headers.insert(LEASE, lease);
        }
        headers
    });
    Ok((answer, headers, reservation))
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
