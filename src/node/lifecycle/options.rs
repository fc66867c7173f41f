//! Settings of a node's optional features.

use std::path::PathBuf;

use crate::features::cache::CacheOptions;
use crate::node::{ChangeLogOptions, Config, ConfigError, FleetOptions, ResourceOptions};
use crate::platform::security::policy::{InvalidSetting, Policy};
use crate::platform::security::{AccessOptions, TlsOptions};
use crate::protocol::pacing::SampleRate;
use crate::protocol::types::ClusterId;

/// Settings of a node's optional features, passed to [`Builder::options`](crate::Builder::options).
///
/// Start from the default and assign to it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct NodeOptions {
    /// Memory limit and origins of cache buckets.
    pub cache: CacheOptions,
    /// Retention of the change logs.
    pub changes: ChangeLogOptions,
    /// Whether the cluster is a fleet, and how it treats crashed members.
    pub fleet: FleetOptions,
    /// TLS for the listeners and peer connections.
    pub tls: TlsOptions,
    /// Tokens, host names and browser origins for the listeners.
    pub access: AccessOptions,
    /// Whether the lines for slow requests show keys, and the error messages that name them, in plain text (`node.log.keys`).
    pub log_keys: bool,
    /// Whether a write fails if its bucket has no settings, index or data (`cluster.auto_create_buckets = false`).
    pub refuse_unknown_buckets: bool,
    /// Share of weak reads to check for staleness (`node.staleness.sample`).
    pub staleness_sample: SampleRate,
    /// Write buffers, background threads and open files of the storage engine.
    pub resources: ResourceOptions,
    /// Whether the node must join an existing cluster, and never create one (`node.membership.cluster_exists`).
    pub cluster_exists: bool,
    /// The file that the node keeps while its cluster has other members (`node.membership.file`). If it exists, an empty
    /// node behaves as with [`Self::cluster_exists`], so put it on another disk than the data. The default is `membership`
    /// in the data directory. A fleet ignores it.
    pub membership_file: Option<PathBuf>,
    /// An older cluster that this one is meant to replace (`node.membership.replaces`). Without this, the cluster stops
    /// serving when a member of that one reaches it.
    pub replaces_cluster: Option<ClusterId>,
    /// Address and databases of the Redis listener.
    #[cfg(feature = "redis")]
    pub redis: crate::node::RedisOptions,
}

impl NodeOptions {
    /// Validates each setting and the constraints between settings.
    pub fn check(&self) -> Result<(), ConfigError> {
        if let Some((setting, problem)) = self.cache.problem() {
            return Err(ConfigError::new(setting, problem));
        }
        #[cfg(feature = "redis")]
        if let Some((setting, problem)) = self.redis.problem() {
            return Err(ConfigError::new(setting, problem));
        }
        if let Some((setting, problem)) = self.changes.problem().or_else(|| self.fleet.problem()) {
            return Err(ConfigError::new(setting, problem));
        }
        self.resources.check()
    }

    /// Reads and validates `node.origins.headers_file`.
    pub(crate) fn read_origin_headers(&mut self) -> Result<(), ConfigError> {
        self.cache
            .read_origin_headers()
            .map_err(|error| ConfigError::new("node.origins.headers_file", error.to_string()))
    }

    /// Reads and validates the certificate, key, CA and token files.
    pub(crate) fn load_security(&self, config: &Config) -> Result<Policy, ConfigError> {
        self.load_policy(config, false)
    }

    /// Loads the files, and checks that peers would accept the certificate if the node has seeds or other members.
    pub(super) fn load_policy(&self, config: &Config, has_other_members: bool) -> Result<Policy, ConfigError> {
        let has_peers = has_other_members || !config.node.seeds.is_empty();
        let peer_address = has_peers.then_some(config.node.peer_address.as_str());
        Ok(Policy::load(&self.tls, &self.access, peer_address)?)
    }
}

impl From<InvalidSetting> for ConfigError {
    fn from(invalid: InvalidSetting) -> Self {
        Self::new(invalid.setting, invalid.problem)
    }
}
