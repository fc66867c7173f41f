//! The parts of object requests that are specific to cache buckets: status headers and load leases.

use http::{HeaderMap, HeaderValue, header};

use super::api::Api;
use super::params::header_text;
use super::problem::Problem;
use crate::kv::cache::{CacheRead, Lease, LeaseUpdate, OnMiss};
use crate::kv::wire::cache::{CACHE_STATUS, LEASE, status_text};
use crate::kv::{Lifetime, ReadAnswer, ReadOptions, Value};
use crate::listener::limits::RequestLimits;
use crate::types::{Bucket, ObjectId};

fn bad_lease() -> Problem {
    Problem::bad_parameter(
        "Quorate-Lease must be `acquire` on a read, or `fill`, `renew` or `release` and the granted lease on a write",
    )
}

/// Returns the limits of a read, with a default timeout that allows for a load from the bucket's source.
pub(super) fn read_limits(api: &Api, bucket: &Bucket) -> RequestLimits {
    api.limits.get().for_read(&*api.node, bucket)
}

/// Reads an object. For a cache bucket, also returns the headers to add to the response.
pub(super) async fn read(
    api: &Api,
    id: ObjectId,
    options: ReadOptions,
    request: &HeaderMap,
) -> Result<(ReadAnswer, Option<HeaderMap>), Problem> {
    let on_miss = match header_text(request, LEASE)? {
        None => OnMiss::Report,
        Some("acquire") => OnMiss::Lease,
        Some(_) => return Err(bad_lease()),
    };
    let read = match api.kv.as_cache() {
        Some(cache) => cache.read_or(id, options, on_miss).await,
        None => api.kv.get(id, options).await.map(CacheRead::from),
    };
    let CacheRead { answer, status, lease } = read.map_err(Problem::of_read)?;
    let headers = status.map(|status| {
        let mut headers = HeaderMap::new();
        headers.insert(CACHE_STATUS, HeaderValue::from_static(status_text(status.outcome)));
        headers.insert(header::AGE, status.age.as_secs().into());
        if let Some(lease) = lease.and_then(|lease| HeaderValue::try_from(lease.to_string()).ok()) {
            headers.insert(LEASE, lease);
        }
        headers
    });
    Ok((answer, headers))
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
