//! Connects to S3 with the settings in the `AWS_*` variables, and keeps the credentials out of error messages.

use std::error::Error;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::{BackoffConfig, RetryConfig};

use super::s3_http::Connector;

const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// Maximum number of characters that a message takes from a response.
const MAX_MESSAGE_CHARS: usize = 600;

/// Creates a client that repeats a failed request for up to `retry_for`.
pub(super) fn connect(bucket: &str, retry_for: Duration) -> object_store::Result<AmazonS3> {
    let backoff = BackoffConfig { max_backoff: MAX_BACKOFF, ..BackoffConfig::default() };
    let connector = Connector::default();
    let store = AmazonS3Builder::from_env()
        .with_bucket_name(bucket)
        .with_retry(RetryConfig { backoff, max_retries: usize::MAX, retry_timeout: retry_for })
        .with_disable_bulk_delete(true)
        .with_http_connector(connector.clone())
        .build()?;
    connector.credentials.get_or_init(|| store.credentials().clone());
    Ok(store)
}

/// Returns whether the store does not accept the credentials at all, as opposed to denying one request.
pub(super) fn rejects_credentials(error: &object_store::Error) -> bool {
    let codes = ["ExpiredToken", "InvalidToken", "TokenRefreshRequired", "InvalidAccessKeyId", "SignatureDoesNotMatch"];
    let text = error.to_string();
    matches!(error, object_store::Error::Unauthenticated { .. })
        || codes.iter().any(|code| text.contains(&format!("<Code>{code}</Code>")))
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
    redact(&text, keys.iter().filter_map(setting).chain(logins).chain(std::env::var("AWS_SSE_CUSTOMER_KEY_BASE64")))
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
