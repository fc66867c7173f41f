//! Sends origin requests, within limits on destination, concurrency, time and size.

use std::time::Duration;

use http::{StatusCode, header};
use reqwest::{Client, Response, Url};
use tokio::sync::{OnceCell, Semaphore};

use super::freshness::{self, header_text};
use super::url::{UrlError, address, check_allowed, expand};
use super::{LoadError, OriginRequest};
use crate::cache::entry::record_of;
use crate::env::Env;
use crate::kv::{Error, ErrorCode, Value};
use crate::transport::messages::cache::CacheRecord;

const MAX_REDIRECTS: usize = 5;
/// Maximum number of origin requests in flight on a node. Further loads wait within their time limit.
const MAX_REQUESTS: usize = 256;

#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error(transparent)]
    Url(#[from] UrlError),
    #[error("{}", root_cause(.0))]
    Http(#[from] reqwest::Error),
    #[error("it responded with {0}")]
    Status(StatusCode),
    #[error("it redirected more than {MAX_REDIRECTS} times")]
    TooManyRedirects,
    #[error("its response is larger than the bucket's max_value of {0} bytes")]
    TooLarge(u64),
    #[error("it compressed its response despite Accept-Encoding: identity")]
    Encoded,
    #[error("no complete response within the bucket's origin_timeout of {0:?}")]
    Timeout(Duration),
}

fn root_cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

/// A node's connections to origins.
pub(crate) struct Origins {
    /// Separate from `https`, so that plain HTTP works on a machine without CA certificates.
    http: OnceCell<Client>,
    https: OnceCell<Client>,
    requests: Semaphore,
}

impl Default for Origins {
    fn default() -> Self {
        Self { http: OnceCell::new(), https: OnceCell::new(), requests: Semaphore::new(MAX_REQUESTS) }
    }
}

impl Origins {
    pub(in crate::cache) async fn fetch(
        &self,
        env: &Env,
        request: &OriginRequest<'_>,
    ) -> Result<CacheRecord, LoadError> {
        let url = expand(request.template, request.target.key.as_bytes())
            .map_err(|error| Error::refused(ErrorCode::BadParameter, error.to_string()))?;
        let (address, timeout) = (address(&url), request.target.bucket.load_timeout());
        let result = env.timeout(timeout, Box::pin(self.load(env, url, request))).await;
        result
            .unwrap_or(Err(FetchError::Timeout(timeout)))
            .map_err(|error| Error::origin_failure(format!("{address}: {error}")).into())
    }

    async fn load(&self, env: &Env, url: Url, request: &OriginRequest<'_>) -> Result<CacheRecord, FetchError> {
        let _permit = self.requests.acquire().await;
        let mut response = self.follow_redirects(url, request).await?;
        let record = match (response.status(), request.previous) {
            (StatusCode::NOT_MODIFIED, Some(previous)) if previous.validators.is_some() => previous.clone(),
            (StatusCode::NOT_FOUND | StatusCode::GONE, _) => CacheRecord::default(),
            (StatusCode::OK | StatusCode::NON_AUTHORITATIVE_INFORMATION | StatusCode::NO_CONTENT, _) => {
                record_of(Some(read_value(&mut response, request.max_bytes).await?), env.clock.wall())
            }
            (status, _) => return Err(FetchError::Status(status)),
        };
        let bucket = &request.target.bucket;
        Ok(freshness::apply(bucket.with_lifetimes(record, bucket.ttl), response.headers(), env.clock.wall()))
    }

    async fn follow_redirects(&self, mut url: Url, request: &OriginRequest<'_>) -> Result<Response, FetchError> {
        let validators = request.previous.and_then(|record| record.validators.as_deref());
        for _ in 0..=MAX_REDIRECTS {
            check_allowed(&url, &request.options.allowed_origins)?;
            let mut get = self.client(&url).await?.get(url.clone()).header(header::ACCEPT_ENCODING, "identity");
            if let Some(etag) = validators.and_then(|validators| validators.etag.as_ref()) {
                get = get.header(header::IF_NONE_MATCH, etag);
            } else if let Some(date) = validators.and_then(|validators| validators.last_modified.as_ref()) {
                get = get.header(header::IF_MODIFIED_SINCE, date);
            }
            let response = get.send().await?;
            match header_text(response.headers(), header::LOCATION).and_then(|location| url.join(&location).ok()) {
                Some(next) if matches!(response.status().as_u16(), 301..=303 | 307 | 308) => url = next,
                _ => return Ok(response),
            }
        }
        Err(FetchError::TooManyRedirects)
    }

    async fn client(&self, url: &Url) -> reqwest::Result<&Client> {
        let is_https = url.scheme() == "https";
        let build = || async {
            let builder = Client::builder()
                .no_proxy()
                .redirect(reqwest::redirect::Policy::none())
                .user_agent(concat!("quorate/", env!("CARGO_PKG_VERSION")));
            #[cfg(feature = "tls")]
            let builder = if is_https { builder } else { builder.tls_certs_only([]) };
            builder.build()
        };
        let cell = if is_https { &self.https } else { &self.http };
        cell.get_or_try_init(build).await
    }
}

async fn read_value(response: &mut Response, max_bytes: u64) -> Result<Value, FetchError> {
    let encoding = header_text(response.headers(), header::CONTENT_ENCODING);
    if encoding.is_some_and(|encoding| !encoding.eq_ignore_ascii_case("identity")) {
        return Err(FetchError::Encoded);
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        if (body.len() + chunk.len()) as u64 > max_bytes {
            return Err(FetchError::TooLarge(max_bytes));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Value { content_type: header_text(response.headers(), header::CONTENT_TYPE), ..body.into() })
}
