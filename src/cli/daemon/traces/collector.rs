//! The HTTP client for the collector. The SDK's own takes no certificates, and hides the cause of a failure.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use opentelemetry_http::{HttpClient, HttpError};
use reqwest::blocking::Client;
use reqwest::{Certificate, Identity};

use super::TracesError;
use super::variables::{exporter_variable, variable};
use crate::platform::env::BoxFuture;
use crate::platform::security::file::{self, FileError};
use crate::platform::security::tls::error::TlsError;
use crate::platform::security::tls::pem;
use crate::protocol::types::sync::Mutex;

#[derive(Clone, Debug)]
pub(super) struct Collector {
    http: Client,
    /// The description of the last request's failure.
    failure: Arc<Mutex<Option<String>>>,
}

impl Collector {
    pub(super) fn new(timeout: Duration) -> Result<Self, TracesError> {
        let authorities = read("CERTIFICATE", pem::certificates)?;
        let identity = identity()?;
        let builder = || identity.clone().into_iter().fold(Client::builder().timeout(timeout), |b, id| b.identity(id));
        let build = || match authorities {
            Some(all) => {
                let all: Result<Vec<_>, _> = all.iter().map(|der| Certificate::from_der(der)).collect();
                builder().tls_certs_only(all?).build()
            }
            // The first fails on a machine without CA certificates, which plain HTTP does not need.
            None => builder().build().or_else(|_| builder().tls_certs_only([]).build()),
        };
        // A blocking client must not be built on a runtime's thread.
        let built = std::thread::scope(|scope| scope.spawn(build).join());
        let http = built.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        Ok(Self { http, failure: Arc::default() })
    }

    pub(super) fn take_failure(&self) -> Option<String> {
        self.failure.lock().take()
    }
}

/// Reads the file that an exporter's variable names.
fn read<T>(option: &str, read: impl FnOnce(&Path) -> Result<T, FileError>) -> Result<Option<T>, TracesError> {
    let name = exporter_variable(option);
    variable(&name).map(|path| read(Path::new(&path))).transpose().map_err(|error| TracesError::File(name, error))
}

fn identity() -> Result<Option<Identity>, TracesError> {
    let chain = read("CLIENT_CERTIFICATE", |path| pem::certificates(path).and_then(|_| file::read(path)))?;
    let key = read("CLIENT_KEY", |path| pem::private_key(path).and_then(|_| file::read(path)))?;
    match (chain, key) {
        (Some(chain), Some(key)) => Ok(Some(Identity::from_pem(format!("{chain}\n{key}").as_bytes())?)),
        (None, None) => Ok(None),
        _ => Err(TracesError::HalfIdentity),
    }
}

/// Returns the innermost cause, which unlike the outer ones does not quote the URL and its credentials.
pub(super) fn describe(error: &(dyn Error + 'static)) -> String {
    match TlsError::find(error) {
        Some(TlsError::UnknownCa) => {
            "the collector's certificate is signed by an unknown CA; set OTEL_EXPORTER_OTLP_CERTIFICATE to that CA's \
             PEM file"
                .to_owned()
        }
        Some(TlsError::Other(rustls::Error::AlertReceived(rustls::AlertDescription::CertificateRequired))) => {
            "the collector requires a certificate; set OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and \
             OTEL_EXPORTER_OTLP_CLIENT_KEY"
                .to_owned()
        }
        _ => error.source().map_or_else(|| error.to_string(), describe),
    }
}

impl HttpClient for Collector {
    fn send_bytes<'a, 'b>(&'a self, request: Request<Bytes>) -> BoxFuture<'b, Result<Response<Bytes>, HttpError>>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(async move {
            let result = self.http.send_bytes(request).await;
            *self.failure.lock() = result.as_ref().err().map(|error| describe(&**error));
            result
        })
    }
}
