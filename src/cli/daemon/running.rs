//! A node with its listeners. `server` runs one, and `dev` runs several.

use std::sync::Arc;

use super::open_files;
use crate::cli::config::{ResolvedSettings, Settings};
use crate::cli::support::output::Failure;
use crate::node::{Builder, ConfigError, FaultHost, Node, StartError};
use crate::platform::storage::StorageError;
use crate::server::http::AdminToken;

/// A running node and its listeners.
pub(crate) struct RunningNode {
    pub(crate) node: Node,
    /// The settings currently in effect.
    pub(crate) settings: Settings,
    admin_token: Option<AdminToken>,
}

/// The credentials that a reload replaced.
pub(crate) struct ChangedCredentials {
    pub(crate) admin_token: bool,
    pub(crate) tls_or_tokens: bool,
}

impl RunningNode {
    /// Starts the node and its listeners. Passing a `host` enables fault injection.
    pub(crate) async fn start(resolved: ResolvedSettings, host: Option<Arc<dyn FaultHost>>) -> Result<Self, Failure> {
        open_files::raise();
        let builder = host.into_iter().fold(resolved.apply(Node::builder()), Builder::fault_injection);
        let ResolvedSettings { settings, admin_token } = resolved;
        let node = builder.start().await.map_err(|error| start_failure(&error, &settings))?;
        Ok(Self { node, settings, admin_token })
    }

    /// Applies the reloadable settings and returns which credentials changed. Invalid settings change nothing.
    pub(crate) fn reconfigure(&mut self, next: ResolvedSettings) -> Result<ChangedCredentials, ConfigError> {
        let ResolvedSettings { settings, admin_token } = next;
        let policy = self.node.reloader().prepare_security(&settings.options)?;
        self.node.reconfigure(&settings.config)?;
        self.node.reloader().set_options(&settings.options);
        crate::node::set_http_limits(&self.node, settings.requests, settings.serve);
        let new_token = self.admin_token.as_ref().zip(admin_token).is_some_and(|(old, new)| old.replace(&new));
        self.settings = settings;
        Ok(ChangedCredentials { admin_token: new_token, tls_or_tokens: self.node.reloader().apply_security(policy) })
    }

    /// Rereads the token files that are in use, and returns whether a token changed. An invalid file changes nothing.
    pub(crate) fn reload_tokens(&self) -> bool {
        let admin_token = self.admin_token.as_ref().zip(self.settings.read_admin_token().ok().flatten());
        let has_new_admin_token = admin_token.is_some_and(|(old, new)| old.replace(&new));
        self.node.reloader().reload_tokens() || has_new_admin_token
    }

    /// Returns the settings with which to start the node again.
    pub(crate) fn resolved(&self) -> ResolvedSettings {
        ResolvedSettings { settings: self.settings.clone(), admin_token: self.admin_token.clone() }
    }

    /// Drains in-flight requests, flushes storage and writes the clean-shutdown marker.
    pub(crate) async fn stop(self) -> Result<(), Failure> {
        self.node
            .stop(self.settings.shutdown_timeout)
            .await
            .map_err(|error| Failure::general(format!("unclean shutdown: {error}"), self.unclean_stop_advice()))
    }

    pub(crate) fn unclean_stop_advice(&self) -> &'static str {
        if self.settings.options.fleet.ephemeral {
            "run `quorate status` on another member; it reports data_lost if acknowledged writes may be lost"
        } else {
            "no acknowledged write is lost; the node resyncs with the other replicas on its next start"
        }
    }

    /// Stops the node without a clean shutdown; see [`Node::crash`].
    pub(crate) async fn crash(self) {
        self.node.crash().await;
    }
}

/// Returns whether this build has durable storage. Without it, nodes keep their data in memory.
pub(crate) const fn has_durable_storage() -> bool {
    cfg!(feature = "rocksdb")
}

fn listen_failure(address: &str, problem: &str, settings: &Settings) -> Failure {
    let (key, flag) = match address {
        _ if address == settings.client_listen => ("node.client_listen", "--client-listen"),
        _ if address == settings.admin_listen => ("node.admin_listen", "--admin-listen"),
        _ if Some(address) == settings.options.redis.listen.as_deref() => ("node.redis_listen", "--redis-listen"),
        _ => ("node.peer_listen", "--peer-listen"),
    };
    let next = format!("choose another address with {flag} (or --base-port)");
    Failure::general(format!("cannot listen on {address} ({key}): {problem}"), next)
}

/// Returns advice for a store that cannot be opened.
///
/// Avoids suggesting a fresh data directory: the node would start empty and be replaced, losing any data that only the
/// old directory has.
const fn storage_error_advice(problem: &StorageError) -> &'static str {
    match problem {
        StorageError::Locked(_) => "stop that process; two nodes on one machine need a --data-dir each",
        StorageError::Full(_) => "free some disk space, then restart the node",
        StorageError::Corrupt { .. } => {
            "`quorate salvage --data-dir DIR` rebuilds the store from what is readable and keeps the original files"
        }
        StorageError::Io(_) | StorageError::ReadOnly(_) => {
            "fix the error, then restart the node; the directory contains all its data and must be owned by the \
             user it runs as"
        }
    }
}

fn start_failure(error: &StartError, settings: &Settings) -> Failure {
    match error {
        StartError::Config(_) => Failure::usage(error.to_string(), "`quorate config default` documents every setting"),
        StartError::Storage(problem) => {
            let text = format!("the data directory {} cannot be used: {problem}", settings.data_dir.display());
            Failure::general(text, storage_error_advice(problem))
        }
        StartError::Listen { address, problem } => listen_failure(address, problem, settings),
    }
}
