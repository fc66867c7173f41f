//! Loads one key from an origin: redirects, revalidation, and limits on destination, time and size.

use std::time::Duration;

use http::{HeaderMap, HeaderValue, StatusCode, header};
use reqwest::{Response, Url};
use tokio::sync::OwnedSemaphorePermit;

use super::connections::{Connections, MAX_PENDING, MAX_REQUESTS};
use super::freshness::{Freshness, Timing, contradicts};
use super::url::{UrlError, address, check_allowed, expand};
use super::{LoadError, OriginRequest, fields};
use crate::features::cache::entry::record_of;
use crate::features::cache::messages::{CacheRecord, Validators};
use crate::kv::{Error, Value, wire};
use crate::platform::env::Env;
use crate::platform::request::{CallerTrace, RequestContext};
#[cfg(tls)]
use crate::platform::security::tls::error::TlsError;

const MAX_REDIRECTS: usize = 5;

#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error(transparent)]
    Url(#[from] UrlError),
    #[error("{}", root_cause(.0))]
    Http(#[from] reqwest::Error),
    #[error("it responded with {0}")]
    Status(StatusCode),
    #[error("it responded with {0}, but without a valid Location")]
    Location(StatusCode),
    #[error("it redirected more than {MAX_REDIRECTS} times")]
    TooManyRedirects,
    #[error("its response is larger than the bucket's max_value of {0} bytes")]
    TooLarge(u64),
    #[error("it compressed its response despite Accept-Encoding: identity")]
    Encoded,
    #[error("no complete response within the bucket's origin_timeout of {0:?}")]
    Timeout(Duration),
    #[error("it was busy with {MAX_REQUESTS} requests from this node for the bucket's origin_timeout of {0:?}")]
    Busy(Duration),
    #[error("{MAX_PENDING} loads on this node are already waiting for it; retry later")]
    QueueFull,
}

impl FetchError {
    /// Returns whether the origin gave an answer, as opposed to an error that allows a stale value (RFC 5861).
    fn is_answer(&self) -> bool {
        match self {
            Self::Status(status) => !matches!(status.as_u16(), 500 | 502..=504),
            Self::Location(_) | Self::TooManyRedirects | Self::TooLarge(_) | Self::Encoded => true,
            Self::Url(_) | Self::Http(_) | Self::Timeout(_) | Self::Busy(_) | Self::QueueFull => false,
        }
    }
}

fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    // rustls describes this cause with a dump of every supported algorithm.
    #[cfg(tls)]
    if let Some(cause @ TlsError::UnsupportedSignature(_)) = TlsError::find(error) {
        return cause.to_string();
    }
    error.source().map_or_else(|| error.to_string(), root_cause)
}

/// A node's client for origins.
#[derive(Default)]
pub(crate) struct Origins {
    connections: Connections,
}

impl Origins {
    pub(in crate::features::cache) async fn fetch(
        &self,
        env: &Env,
        request: &OriginRequest<'_>,
    ) -> Result<CacheRecord, LoadError> {
        let url = expand(request.template, request.target.key.as_bytes())
            .map_err(|error| Error::bad_parameter(error.to_string()))?;
        let mut fetch = Fetch {
            connections: &self.connections,
            env,
            request,
            stored: request.previous.and_then(|record| record.validators.as_deref()).cloned().unwrap_or_default(),
            configured_headers: request.options.origin_headers.for_url(&url),
            url,
            redirects: Vec::new(),
            redirect_rules: Vec::new(),
            slot: None,
            is_replaced: false,
        };
        let timeout = request.target.bucket.load_timeout();
        let error = match env.timeout(timeout, Box::pin(fetch.run())).await {
            Ok(Ok(record)) => return Ok(record),
            Ok(Err(error)) => error,
            Err(_) if fetch.slot.is_none() => FetchError::Busy(timeout),
            Err(_) => FetchError::Timeout(timeout),
        };
        let withdraws = fetch.is_replaced || error.is_answer();
        let cause = format!("{}: {error}", address(&fetch.url));
        let error = match error {
            FetchError::QueueFull => Error::overloaded(format!("origin {cause}")),
            _ => Error::origin_failure(cause),
        };
        Err(LoadError { error, withdraws })
    }
}

/// The state of one load. It outlives a timeout, so that what the origin has already shown still counts.
struct Fetch<'a> {
    connections: &'a Connections,
    env: &'a Env,
    request: &'a OriginRequest<'a>,
    /// The previous record's validators, or none once the origin has shown that they do not apply.
    stored: Validators,
    /// The operator's headers, until a redirect leaves their origin.
    configured_headers: Option<&'a HeaderMap>,
    /// The URL of the current request.
    url: Url,
    /// Hashes of the URLs to which the load was redirected so far.
    redirects: Vec<u64>,
    redirect_rules: Vec<Freshness>,
    /// The current request's share of its origin's limit.
    slot: Option<OwnedSemaphorePermit>,
    /// Whether a response showed that the previous value is no longer the key's.
    is_replaced: bool,
}

impl Fetch<'_> {
    async fn run(&mut self) -> Result<CacheRecord, FetchError> {
        loop {
            let conditions = self.conditions();
            let revalidated = if conditions.is_empty() { None } else { self.request.previous };
            let (mut response, timing) = self.send(conditions).await?;
            let status = response.status();
            let headers = std::mem::take(response.headers_mut());
            let rules = |stored| Freshness::new(status, &headers, stored, timing);
            let nothing = Validators::default();
            match (status.as_u16(), revalidated) {
                (301..=303 | 307 | 308, _) => self.redirect(status, &headers, rules(&nothing))?,
                (304, Some(_)) if contradicts(&headers, &self.stored) => self.mark_replaced(),
                (304, Some(previous)) => {
                    let record = self.renew(previous, &headers);
                    return Ok(self.finish(record, &headers, &self.stored, &rules(&self.stored)));
                }
                (200 | 203 | 204, _) => {
                    let rules = rules(&nothing);
                    if !rules.may_store
                        || self.redirects != self.stored.redirects
                        || contradicts(&headers, &self.stored)
                    {
                        self.mark_replaced();
                    }
                    let value = read_value(&mut response, &headers, self.request.max_bytes).await?;
                    return Ok(self.finish(record_of(Some(value), self.env.clock.wall()), &headers, &nothing, &rules));
                }
                (404 | 410, _) => return Ok(self.finish(CacheRecord::default(), &headers, &nothing, &rules(&nothing))),
                _ => return Err(FetchError::Status(status)),
            }
        }
    }

    fn mark_replaced(&mut self) {
        self.is_replaced = true;
        self.stored = Validators::default();
    }

    /// Returns the headers that make the request conditional, if the stored validators came from the current URL.
    fn conditions(&self) -> HeaderMap {
        let Validators { etag, last_modified, redirects, .. } = &self.stored;
        if *redirects != self.redirects {
            return HeaderMap::new();
        }

        [(header::IF_NONE_MATCH, etag), (header::IF_MODIFIED_SINCE, last_modified)]
            .into_iter()
            .filter_map(|(name, validator)| Some((name, fields::encode(validator.as_deref()?)?)))
            .collect()
    }

    async fn send(&mut self, mut headers: HeaderMap) -> Result<(Response, Timing), FetchError> {
        self.slot = None;
        check_allowed(&self.url, &self.request.options.allowed_origins)?;
        self.slot = self.connections.enqueue(&address(&self.url)).ok_or(FetchError::QueueFull)?.await;
        headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        add_trace_context(&mut headers);
        headers.extend(self.configured_headers.cloned().unwrap_or_default());
        let sent = self.env.clock.now();
        let response = self.connections.get(&self.url, headers).await?;
        Ok((response, Timing { sent, received: self.env.clock.now(), received_at: self.env.clock.wall() }))
    }

    fn redirect(&mut self, status: StatusCode, headers: &HeaderMap, rules: Freshness) -> Result<(), FetchError> {
        if self.redirects.len() == MAX_REDIRECTS {
            return Err(FetchError::TooManyRedirects);
        }
        let next = fields::location(headers).and_then(|location| self.url.join(&location).ok());
        let mut next = next.filter(Url::has_host).ok_or(FetchError::Location(status))?;
        next.set_fragment(None);
        if next.origin() != self.url.origin() {
            self.configured_headers = None;
        }
        let mut hash = [0; 8];
        blake3::Hasher::new().update(next.as_str().as_bytes()).finalize_xof().fill(&mut hash);
        self.redirects.push(u64::from_be_bytes(hash));
        if !rules.may_store || !self.stored.redirects.starts_with(&self.redirects) {
            self.mark_replaced();
        }
        self.redirect_rules.push(rules);
        self.url = next;
        Ok(())
    }

    /// Returns the record that a 304 confirmed, with the content type that it may have changed.
    fn renew(&self, previous: &CacheRecord, headers: &HeaderMap) -> CacheRecord {
        match fields::content_type(headers) {
            content_type @ Some(_) if content_type != previous.content_type => {
                let value = previous.value.clone().map(|bytes| Value { content_type, ..bytes.into() });
                record_of(value, self.env.clock.wall())
            }
            _ => previous.clone(),
        }
    }

    /// Gives `record` the lifetimes and validators of the final response. `stored` supplies those that a 304 omits.
    fn finish(&self, record: CacheRecord, headers: &HeaderMap, stored: &Validators, rules: &Freshness) -> CacheRecord {
        let bucket = &self.request.target.bucket;
        let record = rules.apply(bucket.with_lifetimes(record, bucket.ttl), &self.redirect_rules, self.env.clock.now());
        let validators = Validators {
            etag: fields::validator(headers, header::ETAG).or_else(|| stored.etag.clone()),
            last_modified: fields::validator(headers, header::LAST_MODIFIED).or_else(|| stored.last_modified.clone()),
            cache_control: rules.cache_control.to_string(),
            expires: rules.expires,
            redirects: self.redirects.clone(),
        };
        let may_store = rules.may_store && self.redirect_rules.iter().all(|redirect| redirect.may_store);
        let is_useful = validators.etag.is_some() || validators.last_modified.is_some() || !self.redirects.is_empty();
        let keeps_validators = may_store && is_useful && record.value.is_some();
        CacheRecord { validators: keeps_validators.then(|| Box::new(validators)), ..record }
    }
}

/// Continues the trace of the read that started the load, from the last recorded span or else from the client's.
fn add_trace_context(headers: &mut HeaderMap) {
    let caller = CallerTrace::current();
    let parent = RequestContext::current_trace().or(caller.as_ref().map(|caller| caller.parent));
    if let Some(parent) = parent.and_then(|parent| parent.traceparent().parse().ok()) {
        headers.insert(wire::TRACEPARENT, parent);
    }
    if let Some(state) = caller.filter(|caller| !caller.state.is_empty()).and_then(|caller| caller.state.parse().ok()) {
        headers.insert(wire::TRACESTATE, state);
    }
}

async fn read_value(response: &mut Response, headers: &HeaderMap, max_bytes: u64) -> Result<Value, FetchError> {
    for (name, plain) in [(header::CONTENT_ENCODING, "identity"), (header::TRANSFER_ENCODING, "chunked")] {
        if !fields::members(headers, name).iter().all(|coding| coding.eq_ignore_ascii_case(plain)) {
            return Err(FetchError::Encoded);
        }
    }
    if response.content_length().is_some_and(|length| length > max_bytes) {
        return Err(FetchError::TooLarge(max_bytes));
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        if (body.len() + chunk.len()) as u64 > max_bytes {
            return Err(FetchError::TooLarge(max_bytes));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Value { content_type: fields::content_type(headers), ..body.into() })
}
