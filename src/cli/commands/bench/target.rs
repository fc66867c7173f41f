//! The nodes that the load generator connects to, with TLS and a token if the arguments call for them.

use std::sync::Arc;

use http::HeaderValue;
use reqwest::Url;
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use crate::cli::support::credentials::CredentialArgs;
use crate::cli::support::output::{Exit, Failure};
use crate::client::builder::authorization;
use crate::security::tls::identity::{client_config, server_name};

#[derive(Clone, Debug)]
pub(super) struct Target {
    /// The node's `host:port`.
    pub(super) address: String,
    /// The path before `/v1`, for a node behind a proxy.
    pub(super) prefix: String,
    pub(super) authorization: Option<HeaderValue>,
    tls: Option<Arc<ClientConfig>>,
}

impl Target {
    pub(super) fn new(endpoint: &str, credentials: &CredentialArgs) -> Result<Self, Failure> {
        let usage = |problem: &dyn std::fmt::Display| Failure::new(Exit::Usage, problem.to_string(), "");
        let url = Url::parse(&credentials.url(endpoint)).map_err(|error| usage(&error))?;
        let address = format!("{}:{}", url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or(0));
        let tls = match (url.scheme(), &credentials.ca_file) {
            ("https", Some(path)) => Some(Arc::new(client_config(path).map_err(|error| usage(&error))?)),
            ("https", None) => return Err(usage(&"the benchmark needs --ca-file for an https endpoint")),
            _ => None,
        };
        let authorization =
            credentials.token()?.as_deref().map(authorization).transpose().map_err(|error| usage(&error))?;
        Ok(Self { address, prefix: url.path().trim_end_matches('/').to_owned(), authorization, tls })
    }

    pub(super) async fn connect(&self) -> Option<Either<TcpStream, Box<TlsStream<TcpStream>>>> {
        let stream = TcpStream::connect(&self.address).await.ok()?;
        stream.set_nodelay(true).ok()?;
        let Some(tls) = &self.tls else { return Some(Either::Left(stream)) };
        let handshake = Box::pin(TlsConnector::from(Arc::clone(tls)).connect(server_name(&self.address).ok()?, stream));
        Some(Either::Right(Box::new(handshake.await.ok()?)))
    }
}
