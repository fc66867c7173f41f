//! Completes and signs each attempt of an S3 request. `object_store` signs a request once for all its attempts, although a
//! signature is valid for only 15 minutes, and temporary credentials may expire sooner.

use std::error::Error;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use http::header::AUTHORIZATION;
use http_body_util::BodyExt as _;
use md5::{Digest as _, Md5};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::HttpRequest;

/// Leaves a request alone if it is unsigned, as those for credentials are, or belongs to a session of S3 Express.
pub(super) async fn sign_again(
    request: &mut HttpRequest,
    credentials: &AwsCredentialProvider,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let header = |name: &str| request.headers().get(name)?.to_str().ok();
    let Some(region) = header(AUTHORIZATION.as_str()).and_then(region_of).map(str::to_owned) else { return Ok(()) };
    if header("x-amz-s3session-token").is_some() {
        return Ok(());
    }
    let digest = header("x-amz-content-sha256").and_then(from_hex);

    // A bucket with Object Lock refuses an upload without a checksum. Of those, MD5 is the one that every provider knows.
    let has_checksum = request.headers().keys().any(|name| name.as_str().starts_with("x-amz-checksum-"));
    if request.method() == Method::PUT && !has_checksum {
        let mut hasher = Md5::new();
        let mut body = request.body().clone();
        while let Some(frame) = body.frame().await {
            hasher.update(frame?.into_data().unwrap_or_default());
        }
        request.headers_mut().insert("content-md5", STANDARD.encode(hasher.finalize()).parse()?);
    }

    let credential = credentials.get_credential().await?;
    request.headers_mut().remove("x-amz-security-token");
    let authorizer = AwsAuthorizer::new(&credential, "s3", &region).with_sign_payload(digest.is_some());
    Ok(authorizer.try_authorize(request, digest.as_deref())?)
}

/// Reads `AWS4-HMAC-SHA256 Credential=KEY/DATE/REGION/s3/aws4_request, ...`.
fn region_of(authorization: &str) -> Option<&str> {
    authorization.strip_prefix("AWS4-HMAC-SHA256 ")?.split_once("/s3/aws4_request")?.0.rsplit('/').next()
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok()).collect()
}
