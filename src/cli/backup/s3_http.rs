//! The HTTP client for S3. `object_store`'s own would add an HTTP/2 stack to the build, so this one uses the crate's
//! `reqwest`.

use std::error::Error;
use std::fmt::Display;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http::{Method, StatusCode};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use object_store::aws::AwsCredentialProvider;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::{Certificate, ClientBuilder, NoProxy, Proxy};

use super::s3_listing::without_stray_keys;
use super::s3_signature::sign_again;
use crate::platform::env::BoxFuture;
use crate::platform::security::tls::error::TlsError;
use crate::platform::security::tls::pem;
use crate::protocol::types::parse;

/// Maximum size of a response other than an object. A page of a listing has 1,000 keys of up to 1 KiB, before escaping.
const MAX_RESPONSE_BYTES: usize = 16 << 20;

type SettingError = Box<dyn Error + Send + Sync>;

/// The client's `AWS_*` variables.
struct Settings<'a>(&'a ClientOptions);

impl Settings<'_> {
    fn get<T, E: Display>(
        &self,
        key: ClientConfigKey,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<Option<T>, SettingError> {
        let invalid = |error| format!("AWS_{}: {error}", key.as_ref().to_uppercase()).into();
        self.0.get_config_value(&key).map(|text| parse(&text).map_err(invalid)).transpose()
    }

    fn is_on(&self, key: ClientConfigKey) -> Result<bool, SettingError> {
        Ok(self.get(key, parse::boolean)?.unwrap_or(false))
    }

    /// Configures a client. `trusts_system` is whether to load the machine's CA certificates.
    fn client(&self, trusts_system: bool) -> Result<ClientBuilder, SettingError> {
        use ClientConfigKey as Key;
        if self.is_on(Key::Http2Only)? {
            return Err("AWS_HTTP2_ONLY: backups use HTTP/1.1; unset it".into());
        }
        let time = |key| self.get(key, humantime::parse_duration);
        let mut builder = ClientBuilder::new().redirect(reqwest::redirect::Policy::none());
        builder = time(Key::ConnectTimeout)?.into_iter().fold(builder, ClientBuilder::connect_timeout);
        builder =
            time(Key::ReadTimeout)?.or(time(Key::Timeout)?).into_iter().fold(builder, ClientBuilder::read_timeout);
        builder = time(Key::PoolIdleTimeout)?.into_iter().fold(builder, ClientBuilder::pool_idle_timeout);
        let max_idle = self.get(Key::PoolMaxIdlePerHost, str::parse)?;
        builder = max_idle.into_iter().fold(builder, ClientBuilder::pool_max_idle_per_host);
        builder = self.0.get_config_value(&Key::UserAgent).into_iter().fold(builder, ClientBuilder::user_agent);
        if let Some(proxy) = self.get(Key::ProxyUrl, |url| Proxy::all(url).map_err(reqwest::Error::without_url))? {
            let excluded = self.0.get_config_value(&Key::ProxyExcludes);
            builder = builder.proxy(proxy.no_proxy(excluded.as_deref().and_then(NoProxy::from_string)));
        }
        let authorities =
            self.get(Key::ProxyCaCertificate, |pem| match Certificate::from_pem_bundle(pem.as_bytes()) {
                Ok(found) if !found.is_empty() => Ok(found),
                _ => Err("expected the text of a certificate in PEM format"),
            })?;
        let mut authorities = authorities.unwrap_or_default();
        // As in the AWS CLI, a bundle replaces the machine's certificates.
        let bundle = std::env::var_os("AWS_CA_BUNDLE").filter(|path| !path.is_empty());
        if let Some(path) = &bundle {
            for der in pem::certificates(path.as_ref()).map_err(|error| format!("AWS_CA_BUNDLE: {error}"))? {
                authorities.push(Certificate::from_der(&der)?);
            }
        }
        builder = if trusts_system && bundle.is_none() && !self.is_on(Key::NoSystemCertificates)? {
            builder.tls_certs_merge(authorities)
        } else {
            builder.tls_certs_only(authorities)
        };
        Ok(builder.tls_danger_accept_invalid_certs(self.is_on(Key::AllowInvalidCertificates)?))
    }

    fn service(&self, connector: Connector) -> Result<Service, SettingError> {
        // The first fails on a machine without CA certificates, which plain HTTP does not need.
        let http = match self.client(true)?.build() {
            Ok(http) => http,
            Err(_) => self.client(false)?.build().map_err(reqwest::Error::without_url)?,
        };
        Ok(Service { http, connector, allows_http: self.is_on(ClientConfigKey::AllowHttp)? })
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Connector {
    /// Set once the store is built, because its source of credentials needs a client too.
    pub(super) credentials: Arc<OnceLock<AwsCredentialProvider>>,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let failed = |source| object_store::Error::Generic { store: "S3", source };
        Settings(options).service(self.clone()).map(HttpClient::new).map_err(failed)
    }
}

#[derive(Debug)]
struct Service {
    http: reqwest::Client,
    connector: Connector,
    allows_http: bool,
}

impl HttpService for Service {
    fn call<'a, 'b>(&'a self, mut request: HttpRequest) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(async move {
            if request.uri().scheme_str() == Some("http") && !self.allows_http {
                let cause = std::io::Error::other("the endpoint has no TLS; set AWS_ALLOW_HTTP=true to use it anyway");
                return Err(HttpError::new(HttpErrorKind::InvalidRequest, cause));
            }
            if let Some(credentials) = self.connector.credentials.get() {
                let signed = sign_again(&mut request, credentials).await;
                signed.map_err(|error| HttpError::new(HttpErrorKind::Unknown, std::io::Error::other(error)))?;
            }

            let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type="));
            let is_download = request.method() == Method::GET && !is_listing;
            let request = reqwest::Request::try_from(request.map(reqwest::Body::wrap));
            let request =
                request.map_err(|error| HttpError::new(HttpErrorKind::InvalidRequest, error.without_url()))?;
            let response = self.http.execute(request).await.map_err(classify)?;
            let response = http::Response::<reqwest::Body>::from(response);
            if !is_download || !response.status().is_success() {
                return read_whole(response, is_listing).await;
            }

            let interrupted = |error: reqwest::Error| HttpError::new(HttpErrorKind::Interrupted, error.without_url());
            Ok(response.map(|body| HttpResponseBody::new(body.map_err(interrupted))))
        })
    }
}

/// Decides whether to retry. Every request of a backup may be repeated, and `object_store` retries the kind `Request`.
fn classify(error: reqwest::Error) -> HttpError {
    if matches!(TlsError::find(&error), Some(TlsError::UnknownCa)) {
        let cause = "the certificate is signed by an unknown CA; set AWS_CA_BUNDLE to that CA's PEM file";
        return HttpError::new(HttpErrorKind::InvalidRequest, std::io::Error::other(cause));
    }
    let kind = if error.is_builder() { HttpErrorKind::InvalidRequest } else { HttpErrorKind::Request };
    HttpError::new(kind, error.without_url())
}

/// Reads a response to its end. `object_store` repeats a request whose head is lost, but not one whose body is cut.
async fn read_whole(response: http::Response<reqwest::Body>, is_listing: bool) -> Result<HttpResponse, HttpError> {
    let (mut head, body) = response.into_parts();
    let failed = |error: Box<dyn Error + Send + Sync>| {
        if error.is::<LengthLimitError>() {
            HttpError::new(HttpErrorKind::Decode, std::io::Error::other("the response is too large"))
        } else {
            HttpError::new(HttpErrorKind::Request, std::io::Error::other("the response was cut short"))
        }
    };
    let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await.map_err(failed)?.to_bytes();
    let text = String::from_utf8_lossy(&body);

    // S3 reports a slow or cut upload with status 400, which `object_store` does not retry.
    let has_code = |code: &&str| text.contains(&format!("<Code>{code}</Code>"));
    if head.status == StatusCode::BAD_REQUEST && ["RequestTimeout", "IncompleteBody"].iter().any(has_code) {
        head.status = StatusCode::REQUEST_TIMEOUT;
    }

    let body = if is_listing { Bytes::from(without_stray_keys(&text)) } else { body.clone() };
    Ok(HttpResponse::from_parts(head, body.into()))
}
