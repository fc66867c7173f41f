//! The server's settings and their defaults.

use std::path::PathBuf;
use std::time::Duration;

use super::origins::Origins;
use crate::node::{Config, NodeOptions};
use crate::server::http::{RequestLimits, ServeLimits};

/// The format of log lines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LogFormat {
    /// Text on a terminal, JSON elsewhere.
    #[default]
    Auto,
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// Logging settings.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogSettings {
    /// A level such as `info`, or per-module levels such as `info,quorate::dynamo=debug`.
    pub filter: String,
    /// The format of log lines.
    pub format: LogFormat,
}

impl Default for LogSettings {
    fn default() -> Self {
        Self { filter: "info".into(), format: LogFormat::Auto }
    }
}

/// All settings of a server process.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    /// The node's configuration. `Settings::resolve` fills in its name and addresses.
    pub config: Config,
    /// The settings of the node's optional features.
    pub options: NodeOptions,
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The directory for snapshots (`node.snapshots.dir`).
    pub snapshots_dir: Option<PathBuf>,
    /// The node's name. Defaults to the host name and peer port.
    pub name: Option<String>,
    /// Listen address for clients.
    pub client_listen: String,
    /// Listen address for the admin API.
    pub admin_listen: String,
    /// Listen address for other nodes.
    pub peer_listen: String,
    /// Address advertised to other nodes. Defaults to `peer_listen`.
    pub advertise: Option<String>,
    /// Address advertised to clients. Defaults to the host of `advertise` with the port of `client_listen`.
    pub advertise_client: Option<String>,
    /// The file with the cluster's secrets.
    pub secret_file: Option<PathBuf>,
    /// The file with the token of the admin listener.
    pub admin_token_file: Option<PathBuf>,
    /// Allows listening on non-loopback addresses without a secret.
    pub insecure: bool,
    /// Limits and default options of HTTP requests.
    pub requests: RequestLimits,
    /// Limits of HTTP connections.
    pub serve: ServeLimits,
    /// Time allowed for in-flight requests to finish after SIGTERM.
    pub shutdown_timeout: Duration,
    /// Logging settings.
    pub log: LogSettings,
    /// The source of each explicitly set value.
    pub origins: Origins,
    /// Warnings about `QUORATE_*` environment variables that were ignored.
    pub ignored: Vec<String>,
}

impl Settings {
    /// Describes the listeners and their credentials. The secret file must have been read.
    pub(in crate::cli) fn exposure(&self) -> crate::node::Exposure<'_> {
        crate::node::Exposure {
            client: Some(&self.client_listen),
            redis: self.options.redis.listen.as_deref(),
            admin: Some(&self.admin_listen),
            peer: Some(&self.peer_listen),
            has_secret: !self.config.cluster.secrets.is_empty(),
            has_tokens: self.options.access.tokens_file.is_some(),
            has_admin_token: self.admin_token_file.is_some(),
        }
    }

    /// Returns the key and address of each listener that is on.
    pub(in crate::cli) fn listeners(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let always = [
            ("node.client_listen", &self.client_listen),
            ("node.admin_listen", &self.admin_listen),
            ("node.peer_listen", &self.peer_listen),
        ];
        always.into_iter().chain(self.options.redis.listen.as_ref().map(|address| ("node.redis_listen", address)))
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            config: Config::default(),
            options: NodeOptions::default(),
            data_dir: "./quorate-data".into(),
            snapshots_dir: None,
            name: None,
            client_listen: "127.0.0.1:7400".into(),
            admin_listen: "127.0.0.1:7401".into(),
            peer_listen: "127.0.0.1:7402".into(),
            advertise: None,
            advertise_client: None,
            secret_file: None,
            admin_token_file: None,
            insecure: false,
            requests: RequestLimits::default(),
            serve: ServeLimits::default(),
            shutdown_timeout: Duration::from_secs(30),
            log: LogSettings::default(),
            origins: Origins::default(),
            ignored: Vec::new(),
        }
    }
}
