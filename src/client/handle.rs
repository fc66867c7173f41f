//! The entry points for applications that use a remote cluster.

use std::time::Duration;

use super::retry::{include_earlier_attempts, is_worth_retrying};
use super::{Client, ClientConfig, ClientError};
use crate::kv::defaults::{CONFIGURE_TIMEOUT, accept_repeat, replace_any};
use crate::kv::ensure::CONFIRM_TIMEOUT;
use crate::kv::{BucketDefaults, BucketHandle, Confirmation, Error, ErrorCode, HandleError, Outcome};
use crate::platform::env::Env;
use crate::platform::request::RequestContext;
use crate::protocol::types::{Bucket, parse};

impl Client {
    /// Creates a client with default settings for these URLs, nearest first. It connects on the first request.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let client = quorate::Client::connect(["http://127.0.0.1:7400"])?;
    /// client.open_bucket("greetings")?.put("world", "hello").await?;
    /// # Ok(()) }
    /// ```
    pub fn connect(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Result<Self, ClientError> {
        Self::new(ClientConfig::new(endpoints), Env::real())
    }

    /// Returns a handle to a bucket. Keep it: a new handle fetches the bucket's settings on first use.
    pub fn open_bucket(&self, name: &str) -> Result<BucketHandle, HandleError> {
        Ok(BucketHandle::new(self.clone(), name)?.with_batches(self.clone()))
    }

    pub(super) async fn request_defaults(&self, bucket: Bucket, timeout: Duration) -> Result<BucketDefaults, Error> {
        let details = self.bucket_details(&bucket, timeout).await?;
        let max_clock_drift = details.max_clock_drift.as_deref().and_then(|text| parse::duration(text).ok());
        Ok(BucketDefaults { max_clock_drift, ..BucketDefaults::of(&details)? })
    }

    pub(super) async fn replace_settings(
        &self,
        bucket: Bucket,
        settings: serde_json::Value,
    ) -> Result<Confirmation, Error> {
        let precondition = replace_any(&self.bucket(&bucket, CONFIGURE_TIMEOUT).await?);
        self.set_bucket(&bucket, &settings, &precondition, CONFIGURE_TIMEOUT)
            .await
            .map(|_| Confirmation::Confirmed)
            .or_else(accept_repeat)
    }

    pub(super) async fn ensure_settings(
        &self,
        bucket: &Bucket,
        named: &serde_json::Value,
    ) -> Result<Confirmation, Error> {
        let may_pass = |error: &Error| {
            is_worth_retrying(error) || error.code == ErrorCode::Undecided || error.retry_after.is_some()
        };

        // A frozen node holds a request for half of its time, so the first gets only a part of the whole.
        let deadline = self.inner.env.deadline_in(CONFIGURE_TIMEOUT);
        let ensured = match self.patch_bucket(bucket, named, false, CONFIGURE_TIMEOUT / 3).await {
            Err(first) if may_pass(&first) => {
                self.patch_bucket(bucket, named, false, deadline.left()).await.map_err(|mut error| {
                    include_earlier_attempts(&mut error, first.outcome != Outcome::NotApplied, false);
                    error
                })?
            }
            result => result?,
        };
        if ensured.confirmed || self.inner.config.endpoints.len() == 1 {
            return Ok(Confirmation::of(ensured.confirmed));
        }

        // Another endpoint may reach a majority. An optional request tries each once, for a fifth of its time.
        let context = RequestContext { is_optional: true, ..RequestContext::current() };
        match context.scope(self.patch_bucket(bucket, named, true, 5 * CONFIRM_TIMEOUT)).await {
            Err(error) if may_pass(&error) => Ok(Confirmation::Unconfirmed),
            result => result.map(|_| Confirmation::Confirmed),
        }
    }
}
