//! Loads and reloads a node's certificates and access tokens.

use super::{Config, ConfigError, Node, NodeOptions};
use crate::platform::metrics::set_counter;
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
    fn load_policy(&self, config: &Config, has_other_members: bool) -> Result<Policy, ConfigError> {
        let has_peers = has_other_members || !config.node.seeds.is_empty();
        let peer_address = has_peers.then_some(config.node.peer_address.as_str());
        Ok(Policy::load(&self.tls, &self.access, peer_address)?)
    }
}

impl Node {
    /// Rereads the certificate, key, CA and token files, as SIGHUP does for a server. An invalid file changes nothing.
    pub fn reload_credentials(&self) -> Result<(), ConfigError> {
        self.apply_security(self.prepare_security(&self.options())?);
        Ok(())
    }

    /// Loads the policy that `options` describe, and checks that a running node may switch to it.
    pub(crate) fn prepare_security(&self, options: &NodeOptions) -> Result<Policy, ConfigError> {
        let layouts = self.inner.layout_manager.snapshot();
        let has_other_members = layouts.is_some_and(|layouts| layouts.newest().members().len() > 1);
        let next = options.load_policy(&self.inner.config, has_other_members)?;
        self.inner.security.policy().check_successor(&next)?;
        Ok(next)
    }

    /// Installs a prepared policy and returns whether the certificates, TLS mode or tokens changed.
    pub(crate) fn apply_security(&self, policy: Policy) -> bool {
        self.inner.security.replace(policy)
    }

    pub(super) fn update_security_metrics(&self) {
        let (metrics, policy) = (&self.inner.metrics.security, self.inner.security.policy());
        #[cfg(feature = "tls")]
        let expiry = policy.tls.as_ref().map_or(0, |tls| tls.expires_at());
        #[cfg(not(feature = "tls"))]
        let expiry = 0;
        metrics.tls_expiry.set(expiry);
        metrics.tls_required.set(policy.requires_tls().into());
        metrics.tokens_checksum.set(policy.tokens_checksum().into());
        set_counter(&metrics.handshake_failures, self.inner.security.handshake_failures.get());
    }
}
