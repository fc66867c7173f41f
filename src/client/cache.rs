//! Cache status and load leases over HTTP.

use std::time::Duration;

use reqwest::Method;

use super::Client;
use super::attempt::{self, SuccessResponse, header};
use super::target::Route;
use crate::kv::cache::{CacheStatus, LEASE_TIME, Lease, LeaseUpdate};
use crate::kv::wire::cache::{CACHE_STATUS, LEASE, parse_status};
use crate::kv::{Error, Lifetime, WriteOptions};
use crate::protocol::types::ObjectId;

/// Returns the status of a read, if a cache bucket has answered it.
pub(super) fn status_of(response: &SuccessResponse) -> Option<CacheStatus> {
    Some(CacheStatus {
        outcome: parse_status(header(response, CACHE_STATUS)?)?,
        age: Duration::from_secs(header(response, "age").and_then(|age| age.parse().ok()).unwrap_or(0)),
        lease: header(response, LEASE).and_then(Lease::parse),
    })
}

pub(super) async fn update_lease(client: Client, id: ObjectId, lease: Lease, update: LeaseUpdate) -> Result<(), Error> {
    let (action, method, value, ttl) = match update {
        LeaseUpdate::Fill(value, ttl) => ("fill", Method::PUT, Some(value), ttl),
        LeaseUpdate::Absent => ("fill", Method::DELETE, None, Lifetime::default()),
        LeaseUpdate::Renew => ("renew", Method::DELETE, None, Lifetime::default()),
        LeaseUpdate::Release => ("release", Method::DELETE, None, Lifetime::default()),
    };

    let mut request = attempt::write_request(method, &id, value, &WriteOptions { ttl, ..WriteOptions::default() })?;
    request.header(LEASE, format!("{action} {lease}"));
    client.execute(Route::Owners(&id), request, LEASE_TIME, true, true).await.map(drop)
}
