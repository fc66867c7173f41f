//! The nodes that the load generator connects to, with TLS and a token if the arguments call for them.

use std::sync::Arc;

use http::HeaderValue;
use reqwest::Url;
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use crate::cli::support::args::ConnectionArgs;
use crate::cli::support::credentials::CredentialArgs;
use crate::cli::support::output::Failure;
use crate::client::Client;
use crate::client::builder::authorization;
use crate::platform::security::tls::identity::{client_config, server_name};
use crate::protocol::types::{Bucket, Key, ObjectId};

/// The configured endpoints, and the client whose routing the load follows.
#[derive(Clone, Debug)]
pub(super) struct Nodes {
    endpoints: Vec<Target>,
    /// The token and TLS settings for discovered members. As in the client, TLS on any endpoint applies to all of them.
    discovered: Target,
    router: Client,
    bucket: Bucket,
}

impl Nodes {
    pub(super) fn new(args: &ConnectionArgs, router: Client, bucket: Bucket) -> Result<Self, Failure> {
        let endpoints: Vec<_> =
            args.endpoints.iter().map(|url| Target::new(url, &args.credentials)).collect::<Result<_, _>>()?;
        let strictest = endpoints.iter().find(|endpoint| endpoint.tls.is_some()).unwrap_or(&endpoints[0]);
        let discovered = Target { prefix: String::new(), ..strictest.clone() };
        Ok(Self { endpoints, discovered, router, bucket })
    }

    /// Returns the owner of a benchmark key, or else the endpoint of this load client.
    pub(super) fn route(&self, client: usize, key: u64) -> Target {
        let id = Key::new(format!("bench/{key}")).map(|key| ObjectId::new(self.bucket.clone(), key));
        match id.ok().and_then(|id| self.router.routed_address(&id)) {
            Some(address) => Target { address, ..self.discovered.clone() },
            None => self.endpoint(client),
        }
    }

    pub(super) fn endpoint(&self, client: usize) -> Target {
        self.endpoints[client % self.endpoints.len()].clone()
    }
}

#[derive(Clone, Debug)]
pub(super) struct Target {
    /// The node's `host:port`.
    pub(super) address: Arc<str>,
    /// The path before `/v1`, for a node behind a proxy.
    pub(super) prefix: String,
    pub(super) authorization: Option<HeaderValue>,
    tls: Option<Arc<ClientConfig>>,
}

impl Target {
    pub(super) fn new(endpoint: &str, credentials: &CredentialArgs) -> Result<Self, Failure> {
        let usage = |problem: &dyn std::fmt::Display| Failure::usage(problem.to_string(), "");
        let url = Url::parse(&credentials.url(endpoint)).map_err(|error| usage(&error))?;
        let address = format!("{}:{}", url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or(0));
        let tls = match (url.scheme(), &credentials.ca_file) {
            ("https", Some(path)) => Some(Arc::new(client_config(path).map_err(|error| usage(&error))?)),
            ("https", None) => return Err(usage(&"the benchmark needs --ca-file for an https endpoint")),
            _ => None,
        };
        let authorization =
            credentials.token()?.as_deref().map(authorization).transpose().map_err(|error| usage(&error))?;
        Ok(Self { address: address.into(), prefix: url.path().trim_end_matches('/').to_owned(), authorization, tls })
    }

    pub(super) async fn connect(&self) -> Option<Either<TcpStream, Box<TlsStream<TcpStream>>>> {
        let stream = TcpStream::connect(&*self.address).await.ok()?;
        stream.set_nodelay(true).ok()?;
        let Some(tls) = &self.tls else { return Some(Either::Left(stream)) };
        let handshake = Box::pin(TlsConnector::from(Arc::clone(tls)).connect(server_name(&self.address).ok()?, stream));
        Some(Either::Right(Box::new(handshake.await.ok()?)))
    }
}
