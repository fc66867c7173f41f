//! Client methods for bucket administration.
//!
//! Except for an ensure, a change with an unknown outcome is not retried: its `If-Match` tag may be stale, and a second purge would delete
//! newer writes.

use std::time::Duration;

use bytes::Bytes;
use reqwest::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::Client;
use super::attempt::{Request, SuccessResponse};
use super::target::Route;
use crate::kv::admin::{BucketDetails, BucketList, BucketView, EnsuredBucket, Precondition, PurgeOptions};
use crate::kv::{Error, ErrorCode, Outcome};
use crate::protocol::types::Bucket;

impl Client {
    /// Lists the configured buckets.
    pub async fn buckets(&self, timeout: Duration) -> Result<BucketList, Error> {
        self.send_bucket_request(Request::new(Method::GET, ("/v1/buckets".into(), Vec::new())), timeout).await
    }

    /// Lists the buckets that have settings or data. Fails if too few replicas of some partition answer.
    pub async fn all_buckets(&self, timeout: Duration) -> Result<BucketList, Error> {
        self.list_buckets(&[], timeout).await
    }

    /// Like [`Client::all_buckets`], but names the missing members in the result instead of failing.
    pub async fn all_buckets_allowing_gaps(&self, timeout: Duration) -> Result<BucketList, Error> {
        self.list_buckets(&["allow_gaps"], timeout).await
    }

    /// Like [`Client::all_buckets`], with each bucket's size and its requests in the last minute.
    pub async fn bucket_statistics(&self, timeout: Duration) -> Result<BucketList, Error> {
        self.list_buckets(&["statistics"], timeout).await
    }

    /// Like [`Client::bucket_statistics`], but names the missing members in the result instead of failing.
    pub async fn bucket_statistics_allowing_gaps(&self, timeout: Duration) -> Result<BucketList, Error> {
        self.list_buckets(&["statistics", "allow_gaps"], timeout).await
    }

    async fn list_buckets(&self, flags: &[&'static str], timeout: Duration) -> Result<BucketList, Error> {
        let query = ["all"].iter().chain(flags).map(|flag| (*flag, "true".into())).collect();
        self.send_bucket_request(Request::new(Method::GET, ("/v1/buckets".into(), query)), timeout).await
    }

    /// Returns the `top` busiest keys, groups, buckets and clients, in one bucket or in all.
    #[cfg(feature = "cli")]
    pub(crate) async fn hot(
        &self,
        only: Option<&Bucket>,
        top: u8,
        timeout: Duration,
    ) -> Result<crate::kv::usage::HotView, Error> {
        let query = only.map(|bucket| ("bucket", bucket.to_string())).into_iter().chain([("top", top.to_string())]);
        self.send_bucket_request(Request::new(Method::GET, ("/v1/hot".into(), query.collect())), timeout).await
    }

    /// Returns a bucket's effective settings, whether or not it is configured.
    pub async fn bucket(&self, bucket: &Bucket, timeout: Duration) -> Result<BucketView, Error> {
        Ok(self.bucket_details(bucket, timeout).await?.view)
    }

    /// Returns a bucket's effective settings, including those of a cache.
    pub async fn bucket_details(&self, bucket: &Bucket, timeout: Duration) -> Result<BucketDetails, Error> {
        self.send_bucket_request(Request::new(Method::GET, (path(bucket, "")?, Vec::new())), timeout).await
    }

    /// Sends the request that ensures the `named` settings. It fails instead of being unconfirmed if `confirm` is set.
    pub(super) async fn patch_bucket(
        &self,
        bucket: &Bucket,
        named: &Value,
        confirm: bool,
        timeout: Duration,
    ) -> Result<EnsuredBucket, Error> {
        let query = Vec::from_iter(confirm.then(|| ("confirm", "true".to_owned())));
        let mut request = Request::new(Method::PATCH, (path(bucket, "")?, query));
        request.json(named.to_string().into_bytes());

        let answer = self.execute(Route::AnyNode, request, timeout, true, true).await?;
        let ensured: EnsuredBucket = decode(&answer, Outcome::Applied)?;
        let placement = ensured.details.placement.as_ref().filter(|_| answer.is_created);
        if let Some(warning) = placement.and_then(|placement| placement.warning.as_ref()) {
            tracing::warn!("{warning}");
        }
        Ok(ensured)
    }

    /// Creates or updates a bucket. `document` holds its complete settings; most omitted ones revert to the cluster
    /// defaults.
    pub async fn set_bucket(
        &self,
        bucket: &Bucket,
        document: &Value,
        guard: &Precondition,
        timeout: Duration,
    ) -> Result<BucketView, Error> {
        Ok(self.put_bucket(bucket, document, guard, timeout).await?.view)
    }

    pub(crate) async fn put_bucket(
        &self,
        bucket: &Bucket,
        document: &Value,
        guard: &Precondition,
        timeout: Duration,
    ) -> Result<BucketDetails, Error> {
        let mut request = Request::new(Method::PUT, (path(bucket, "")?, Vec::new()));
        add_precondition(&mut request, guard);
        request.header("content-type", "application/json");
        request.body = Some(Bytes::from(document.to_string()));
        self.send_bucket_request(request, timeout).await
    }

    /// Permanently deletes a bucket's data on all nodes.
    pub async fn purge_bucket(&self, bucket: &Bucket, timeout: Duration) -> Result<BucketView, Error> {
        self.purge_bucket_with(bucket, PurgeOptions::default(), &Precondition::default(), timeout).await
    }

    /// Deletes a bucket and all its data.
    pub async fn delete_bucket(
        &self,
        bucket: &Bucket,
        guard: &Precondition,
        timeout: Duration,
    ) -> Result<BucketView, Error> {
        self.purge_bucket_with(bucket, PurgeOptions::default().delete_settings(true), guard, timeout).await
    }

    /// Purges or deletes a bucket if `guard` holds.
    pub async fn purge_bucket_with(
        &self,
        bucket: &Bucket,
        options: PurgeOptions,
        guard: &Precondition,
        timeout: Duration,
    ) -> Result<BucketView, Error> {
        let (method, suffix) = if options.delete_settings { (Method::DELETE, "") } else { (Method::POST, "/purge") };
        let query = Vec::from_iter(options.ignore_unreachable.then(|| ("ignore_unreachable", "true".to_owned())));
        let mut request = Request::new(method, (path(bucket, suffix)?, query));
        add_precondition(&mut request, guard);
        self.send_bucket_request(request, timeout).await
    }

    #[cfg(feature = "cli")]
    pub(crate) async fn stranded_keys(
        &self,
        bucket: &Bucket,
        cursor: Option<crate::kv::ListCursor>,
        timeout: Duration,
    ) -> Result<crate::kv::wire::PageDocument, Error> {
        let query = Vec::from_iter(cursor.map(|cursor| ("cursor", cursor.0)));
        self.send_bucket_request(Request::new(Method::GET, (path(bucket, "/stranded")?, query)), timeout).await
    }

    #[cfg(feature = "cli")]
    pub(crate) async fn discard_stranded_keys(&self, bucket: &Bucket, timeout: Duration) -> Result<BucketView, Error> {
        self.send_bucket_request(Request::new(Method::DELETE, (path(bucket, "/stranded")?, Vec::new())), timeout).await
    }

    async fn send_bucket_request<T: DeserializeOwned>(&self, request: Request, timeout: Duration) -> Result<T, Error> {
        let safe = request.method == Method::GET;
        let answer: SuccessResponse = self.execute(Route::AnyNode, request, timeout, safe, true).await?;
        decode(&answer, if safe { Outcome::NotApplied } else { Outcome::Applied })
    }
}

/// Decodes the response to a request that has had this `outcome`.
fn decode<T: DeserializeOwned>(answer: &SuccessResponse, outcome: Outcome) -> Result<T, Error> {
    let malformed = |error| Error::new(ErrorCode::Internal, outcome, format!("invalid response body: {error}"));
    serde_json::from_slice(&answer.body).map_err(malformed)
}

fn add_precondition(request: &mut Request, guard: &Precondition) {
    if let Some(tag) = &guard.matches {
        let quoted = if tag == "*" { tag.clone() } else { format!("\"{tag}\"") };
        request.header("if-match", quoted);
    }
    if guard.absent {
        request.header("if-none-match", "*");
    }
}

pub(super) fn path(bucket: &Bucket, verb: &str) -> Result<String, Error> {
    match bucket.as_str() {
        "." | ".." => Err(Error::bad_parameter("buckets named . or .. cannot be addressed over HTTP")),
        name => Ok(format!("/v1/buckets/{name}{verb}")),
    }
}
