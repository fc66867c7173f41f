//! Connects to S3 with the settings in the `AWS_*` variables, and keeps the credentials out of error messages.
//!
//! `object_store`'s own HTTP client would add an HTTP/2 stack to the build, so this one uses the crate's `reqwest`.

use std::error::Error;
use std::time::Duration;

use http_body_util::BodyExt;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{BackoffConfig, ClientConfigKey, ClientOptions, RetryConfig};

use crate::client::builder::plain_http_builder;
use crate::platform::env::BoxFuture;
use crate::protocol::types::parse;

const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// Maximum number of characters that a message takes from a response.
const MAX_MESSAGE_CHARS: usize = 600;

/// Creates a client that repeats a failed request for up to `retry_for`.
pub(super) fn connect(bucket: &str, retry_for: Duration) -> object_store::Result<AmazonS3> {
    let backoff = BackoffConfig { max_backoff: MAX_BACKOFF, ..BackoffConfig::default() };
    AmazonS3Builder::from_env()
        .with_bucket_name(bucket)
        .with_retry(RetryConfig { backoff, max_retries: usize::MAX, retry_timeout: retry_for })
        .with_disable_bulk_delete(true)
        .with_http_connector(Connector)
        .build()
}

/// Returns the message of an error, without credentials.
pub(super) fn describe(error: &object_store::Error) -> String {
    let settings = AmazonS3Builder::from_env();
    let setting = |key| settings.get_config_value(key);
    let keys = [AmazonS3ConfigKey::Token, AmazonS3ConfigKey::SecretAccessKey, AmazonS3ConfigKey::AccessKeyId];
    let endpoints = [AmazonS3ConfigKey::Endpoint, AmazonS3ConfigKey::S3Endpoint];
    let logins =
        endpoints.iter().filter_map(|key| Some(setting(key)?.split_once("://")?.1.rsplit_once('@')?.0.to_owned()));
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| (*cause).source()).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    redact(&text, keys.iter().filter_map(setting).chain(logins))
}

/// Reduces an XML error to its code and message, because its other fields can repeat the request's headers.
fn redact(text: &str, secrets: impl Iterator<Item = String>) -> String {
    let field = |name: &str| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let text = match text.split_once('<').zip(field("Code")) {
        Some(((before, _), code)) => format!("{before}{code}: {}", field("Message").unwrap_or("no message")),
        None => text.to_owned(),
    };
    let text = secrets.filter(|secret| !secret.is_empty()).fold(text, |text, secret| text.replace(&secret, "***"));
    let words = text.trim_start_matches("Generic S3 error: ").split_whitespace().collect::<Vec<_>>().join(" ");
    words.chars().take(MAX_MESSAGE_CHARS).collect()
}

#[derive(Debug)]
struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let failed = |source| object_store::Error::Generic { store: "S3", source };
        let setting = |key: ClientConfigKey| options.get_config_value(&key).unwrap_or_default();
        let time = |key: ClientConfigKey| {
            let invalid = |error| failed(format!("AWS_{}: {error}", key.as_ref().to_uppercase()).into());
            humantime::parse_duration(&setting(key)).map_err(invalid)
        };
        let (connect, read) = (time(ClientConfigKey::ConnectTimeout)?, time(ClientConfigKey::Timeout)?);
        let build = |builder: reqwest::ClientBuilder| {
            let builder =
                builder.redirect(reqwest::redirect::Policy::none()).connect_timeout(connect).read_timeout(read);
            match options.get_config_value(&ClientConfigKey::ProxyUrl) {
                Some(url) => builder.proxy(reqwest::Proxy::all(url)?).build(),
                None => builder.build(),
            }
        };
        // The first fails on a machine without CA certificates, which plain HTTP does not need.
        let http = build(reqwest::Client::builder()).or_else(|_| build(plain_http_builder()));
        let http = http.map_err(|error| failed(error.without_url().into()))?;
        let allows_http = parse::boolean(&setting(ClientConfigKey::AllowHttp)).unwrap_or(false);
        Ok(HttpClient::new(Service { http, allows_http }))
    }
}

#[derive(Debug)]
struct Service {
    http: reqwest::Client,
    allows_http: bool,
}

impl HttpService for Service {
    fn call<'a, 'b>(&'a self, request: HttpRequest) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(async move {
            if request.uri().scheme_str() == Some("http") && !self.allows_http {
                let cause = std::io::Error::other("the endpoint has no TLS; set AWS_ALLOW_HTTP=true to use it anyway");
                return Err(HttpError::new(HttpErrorKind::InvalidRequest, cause));
            }
            let request = reqwest::Request::try_from(request.map(reqwest::Body::wrap));
            let request =
                request.map_err(|error| HttpError::new(HttpErrorKind::InvalidRequest, error.without_url()))?;
            // Every request of a backup may be repeated, and `object_store` retries all of the kind `Request`.
            let response = self.http.execute(request).await.map_err(|error| {
                let kind = if error.is_builder() { HttpErrorKind::InvalidRequest } else { HttpErrorKind::Request };
                HttpError::new(kind, error.without_url())
            })?;
            let interrupted = |error: reqwest::Error| HttpError::new(HttpErrorKind::Interrupted, error.without_url());
            Ok(http::Response::<reqwest::Body>::from(response)
                .map(|body| HttpResponseBody::new(body.map_err(interrupted))))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_have_the_cause_but_no_credentials() {
        let response = "403: <?xml version=\"1.0\"?>\n<Error><Code>Denied</Code><Message>no key AKIA1</Message>\
            <CanonicalRequest>x-amz-security-token:temporary</CanonicalRequest></Error>";
        assert_eq!(redact(response, ["AKIA1".to_owned(), String::new()].into_iter()), "403: Denied: no key ***");
    }
}
