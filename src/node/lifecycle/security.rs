//! Loads a node's certificates and access tokens.

use crate::node::{Config, ConfigError, NodeOptions};
use crate::platform::security::policy::{InvalidSetting, Policy};

impl From<InvalidSetting> for ConfigError {
    fn from(invalid: InvalidSetting) -> Self {
        Self::new(invalid.setting, invalid.problem)
    }
}

impl NodeOptions {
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
