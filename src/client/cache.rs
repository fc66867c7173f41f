//! Cache status and load leases over HTTP.

use std::time::Duration;

use reqwest::Method;

use super::Client;
use super::attempt::{self, header};
use super::target::Route;
use crate::kv::cache::{CacheKv, CacheRead, CacheStatus, LEASE_TIME, Lease, LeaseUpdate, OnMiss};
use crate::kv::wire::cache::{CACHE_STATUS, LEASE, parse_status};
use crate::kv::{Error, Lifetime, ReadOptions, WriteOptions};
use crate::platform::env::{BoxFuture, Env};
use crate::protocol::types::ObjectId;

impl CacheKv for Client {
    fn read_or(&self, id: ObjectId, options: ReadOptions, on_miss: OnMiss) -> BoxFuture<'_, Result<CacheRead, Error>> {
        Box::pin(async move {
            let mut request = attempt::read_request(&id, &options)?.inheriting(self.inherit);
            if on_miss == OnMiss::Lease {
                request.header(LEASE, "acquire");
            }
            let response = self.execute(Route::Owners(&id), request, options.timeout, true, true).await?;
            let age = Duration::from_secs(header(&response, "age").and_then(|age| age.parse().ok()).unwrap_or(0));
            Ok(CacheRead {
                answer: attempt::read_answer(&response)?,
                status: header(&response, CACHE_STATUS)
                    .and_then(parse_status)
                    .map(|outcome| CacheStatus { outcome, age }),
                lease: header(&response, LEASE).and_then(Lease::parse),
            })
        })
    }

    fn update_lease(&self, id: ObjectId, lease: Lease, update: LeaseUpdate) -> BoxFuture<'static, Result<(), Error>> {
        let client = self.clone();
        Box::pin(async move {
            let (action, method, value, ttl) = match update {
                LeaseUpdate::Fill(value, ttl) => ("fill", Method::PUT, Some(value), ttl),
                LeaseUpdate::Absent => ("fill", Method::DELETE, None, Lifetime::default()),
                LeaseUpdate::Renew => ("renew", Method::DELETE, None, Lifetime::default()),
                LeaseUpdate::Release => ("release", Method::DELETE, None, Lifetime::default()),
            };
            let mut request =
                attempt::write_request(method, &id, value, &WriteOptions { ttl, ..WriteOptions::default() })?;
            request.header(LEASE, format!("{action} {lease}"));
            client.execute(Route::Owners(&id), request, LEASE_TIME, true, true).await.map(drop)
        })
    }

    fn lease_env(&self) -> &Env {
        &self.inner.env
    }
}
