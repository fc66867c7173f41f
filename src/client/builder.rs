//! Builds a [`Client`] that sends a token or trusts a private CA.

use std::error::Error;

use http::HeaderValue;

use super::{Client, ClientConfig, ClientError, lookup};
use crate::platform::env::Env;

/// A builder for a [`Client`] with credentials.
///
/// Create it with [`Client::builder`], or from a [`ClientConfig`].
///
/// ```no_run
/// # #[cfg(tls)]
/// let client = quorate::Client::builder(["https://alpha:7400"])
///     .ca_file("certs/ca.crt")
///     .token(std::fs::read_to_string("shop.token")?)
///     .build()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
#[must_use]
pub struct ClientBuilder {
    config: ClientConfig,
    token: Option<String>,
    #[cfg(tls)]
    ca_file: Option<std::path::PathBuf>,
}

/// Error from [`ClientBuilder::build`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientBuildError {
    /// The endpoints are invalid, or the system's CAs could not be loaded.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The token is empty or is not a single word.
    #[error("a token is one word, as printed by `quorate token create`")]
    Token,
    /// The CA file is unreadable or holds no valid certificate.
    #[error("cannot use the CA file {0}")]
    CaFile(Box<dyn Error + Send + Sync>),
}

impl Client {
    /// Returns a builder for a client of the nodes at these URLs.
    pub fn builder(endpoints: impl IntoIterator<Item = impl Into<String>>) -> ClientBuilder {
        ClientConfig::new(endpoints).into()
    }
}

impl From<ClientConfig> for ClientBuilder {
    fn from(config: ClientConfig) -> Self {
        Self {
            config,
            token: None,
            #[cfg(tls)]
            ca_file: None,
        }
    }
}

impl std::fmt::Debug for ClientBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientBuilder").field("config", &self.config).finish_non_exhaustive()
    }
}

impl ClientBuilder {
    /// Sends a bearer token to the configured endpoints, and to discovered members once their address is confirmed.
    /// For the admin API, [`ClientConfig::admin_token`] takes precedence.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = Some(token.into());
        self
    }

    /// Trusts the CAs in this PEM file instead of the system's. Endpoints without a scheme then use `https`.
    #[cfg(tls)]
    pub fn ca_file(mut self, path: impl Into<std::path::PathBuf>) -> Self {
        for endpoint in self.config.endpoints.iter_mut().chain(&mut self.config.admin_endpoints) {
            *endpoint = crate::protocol::types::parse::endpoint_with_scheme(endpoint, "https");
        }
        self.ca_file = Some(path.into());
        self
    }

    /// Creates the client without connecting.
    pub fn build(self) -> Result<Client, ClientBuildError> {
        let token = self.token.as_deref().map(authorization).transpose()?;
        #[cfg(tls)]
        let trust = self.ca_file.as_deref().map(crate::platform::security::tls::identity::client_config);
        #[cfg(tls)]
        let trust = trust.transpose().map_err(|error| ClientBuildError::CaFile(error.into()))?;
        #[cfg(not(tls))]
        let trust = None;
        Ok(Client::with_credentials(self.config, Env::real(), lookup::system_resolver(), trust, token)?)
    }
}

/// Returns the `Authorization` header for a token, ignoring surrounding whitespace.
pub(crate) fn authorization(token: &str) -> Result<HeaderValue, ClientBuildError> {
    let token = token.trim();
    if token.is_empty() || token.contains(char::is_whitespace) {
        return Err(ClientBuildError::Token);
    }
    let mut value = HeaderValue::try_from(format!("Bearer {token}")).map_err(|_| ClientBuildError::Token)?;
    value.set_sensitive(true);
    Ok(value)
}
