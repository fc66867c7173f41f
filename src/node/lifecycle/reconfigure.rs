//! Runtime reload of limits, rate limits and secrets. Other settings require a restart.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tracing::info;

use super::startup::MAX_HINT_OVERHEAD;
use super::workers::configure_workers;
use crate::node::state::NodeState;
use crate::node::{Config, ConfigError, NodeOptions};
use crate::platform::security::policy::Policy;
use crate::platform::transport::handshake::Secrets;
use crate::protocol::types::sync::Mutex;

impl Config {
    /// Copies the settings that can change at runtime from `wanted`. Secrets can be rotated but not enabled or
    /// disabled, because that would disconnect the node from peers that have not made the same change.
    pub fn apply_reloadable(&mut self, wanted: &Self) {
        if self.cluster.secrets.is_empty() == wanted.cluster.secrets.is_empty() {
            self.cluster.secrets.clone_from(&wanted.cluster.secrets);
        }

        let node = &mut self.node;
        let wanted = &wanted.node;
        node.disk_reserve = wanted.disk_reserve;
        node.max_value = wanted.max_value;
        node.max_object = wanted.max_object;
        node.max_siblings = wanted.max_siblings;
        node.max_operations = wanted.max_operations;
        node.transfer_rate = wanted.transfer_rate;
        node.max_hint_bytes = wanted.max_hint_bytes;
        node.hint_window = wanted.hint_window;
        node.hint_rate = wanted.hint_rate;
        node.repair_interval = wanted.repair_interval;
        node.repair_rate = wanted.repair_rate;
        node.scrub_interval = wanted.scrub_interval;
        node.scrub_rate = wanted.scrub_rate;
        node.auto_join = wanted.auto_join;
        node.slow = wanted.slow;
    }
}

/// The service that applies new settings, certificates and tokens to a running node.
#[derive(Clone)]
pub(crate) struct Reloader {
    node: Arc<NodeState>,
    /// Serializes configuration changes.
    reconfiguring: Arc<Mutex<()>>,
}

impl Reloader {
    pub(crate) fn new(node: &Arc<NodeState>) -> Self {
        Self { node: Arc::clone(node), reconfiguring: Arc::default() }
    }

    pub(crate) fn reconfigure(&self, wanted: &Config) -> Result<(), ConfigError> {
        wanted.check()?;
        let _one_by_one = self.reconfiguring.lock();

        let mut next = Config::clone(&self.node.current_config.load());
        let current_secrets = next.cluster.secrets.clone();
        next.apply_reloadable(wanted);
        let secrets = &next.cluster.secrets;
        if !current_secrets.is_empty()
            && let Some(signing_secret) = secrets.first()
            && !current_secrets.contains(signing_secret)
        {
            let problem = "starts with a new secret that other nodes may not accept yet; first add it as the second line on \
             every node, then move it to the first. To correct a wrong secret, restart this node";
            return Err(ConfigError::new("cluster.secret_file", problem));
        }

        let changed = *secrets != current_secrets;
        let node = next.node.clone();
        self.node.current_config.store(Arc::new(next));
        if changed {
            let config = self.node.current_config.load();
            let secrets: Vec<&[u8]> = config.cluster.secrets.iter().map(|secret| &secret[..]).collect();
            self.node.transport.set_secrets(Secrets::new(&secrets));
            // A node that is not in a cluster yet derives its keys when it joins.
            let has_keys = self.node.keys.lock().is_some();
            if has_keys && let Some(layout) = self.node.layout_manager.newest() {
                self.node.derive_token_keys(&layout);
            }
        }

        self.node.coordinator.set_max_in_flight(node.max_operations);
        self.node.coordinator.set_slow_threshold(node.slow);
        self.node.replica.health().disk_space().set_reserve(node.disk_reserve);
        self.node.replica.hints().bound(node.max_hint_bytes as u64, node.max_object as u64 + MAX_HINT_OVERHEAD);
        self.node.auto_join.set(node.auto_join);
        configure_workers(&self.node);
        Ok(())
    }

    pub(crate) fn reload_origin_headers(&self) -> Result<(), ConfigError> {
        let _one_by_one = self.reconfiguring.lock();
        let mut options = NodeOptions::clone(&self.node.options.load());
        options.read_origin_headers()?;
        self.set_options(&options);
        Ok(())
    }

    pub(crate) fn reload_credentials(&self) -> Result<(), ConfigError> {
        let policy = self.prepare_security(&self.node.options.load()).inspect_err(|_| _ = self.reload_tokens())?;
        self.apply_security(policy);
        Ok(())
    }

    /// Rereads only the token file, so that no other fault can block a revocation. Returns whether the tokens changed.
    pub(crate) fn reload_tokens(&self) -> bool {
        let next = self.node.security.policy().with_current_tokens(&self.node.options.load().access);
        next.is_some_and(|next| self.apply_security(next))
    }

    /// Replaces the options. The caller has validated them and has changed only reloadable ones.
    pub(crate) fn set_options(&self, options: &NodeOptions) {
        self.node.usage.meter.logs_keys.store(options.log_keys, Ordering::Relaxed);
        let previous = self.node.options.swap(Arc::new(options.clone()));
        if previous.cache.origin_headers != options.cache.origin_headers {
            info!("the request headers for origins have changed");
        }
    }

    /// Loads the policy that `options` describe, and checks that a running node may switch to it.
    pub(crate) fn prepare_security(&self, options: &NodeOptions) -> Result<Policy, ConfigError> {
        let layouts = self.node.layout_manager.snapshot();
        let has_other_members = layouts.is_some_and(|layouts| layouts.newest().members().len() > 1);
        let next = options.load_policy(&self.node.config, has_other_members)?;
        self.node.security.policy().check_successor(&next)?;
        Ok(next)
    }

    /// Installs a prepared policy and returns whether the certificates, TLS mode or tokens changed.
    pub(crate) fn apply_security(&self, policy: Policy) -> bool {
        self.node.security.replace(policy)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::node::Node;

    #[tokio::test]
    async fn reconfigure_applies_only_valid_reloadable_settings() {
        let node = Node::builder().peer_listen("127.0.0.1:0").start().await.unwrap();
        node.wait_until_serving().await;
        let mut wanted = node.config().clone();
        wanted.node.max_siblings = 7;
        wanted.node.hint_rate = 4242;
        wanted.node.max_hint_bytes = 99;
        wanted.node.zone = "elsewhere".into();
        node.reconfigure(&wanted).unwrap();
        assert_eq!(node.services().catalog.default_rules().max_siblings, 7);
        assert_eq!(node.services().state.worker_registry.named("hints").unwrap().rate(), Some(4242));
        assert_eq!(node.replica().hints().max_bytes(), 99);
        assert_eq!(node.services().state.current_config.load().node.zone, "default", "a zone needs a restart");
        wanted.node.max_siblings = 8;
        wanted.node.repair_interval = Duration::ZERO;
        assert_eq!(node.reconfigure(&wanted).unwrap_err().entry, "node.repair.interval");
        assert_eq!(
            node.services().catalog.default_rules().max_siblings,
            7,
            "an invalid configuration must change nothing"
        );
        node.shutdown().await.unwrap();
    }

    #[tokio::test]
    async fn new_secret_must_be_accepted_before_it_can_sign() {
        let secret = |text: &str| text.as_bytes().to_vec();
        let old = secret("the secret until now");
        let new = secret("the secret from now on");
        let mut config = Config::default();
        config.cluster.secrets = vec![old.clone()];
        let node = Node::builder().config(config.clone()).peer_listen("127.0.0.1:0").start().await.unwrap();
        node.wait_until_serving().await;
        config.cluster.secrets = vec![new.clone()];
        assert_eq!(node.reconfigure(&config).unwrap_err().entry, "cluster.secret_file");
        config.cluster.secrets = vec![new.clone(), old.clone()];
        assert_eq!(
            node.reconfigure(&config).unwrap_err().entry,
            "cluster.secret_file",
            "peers know only the old secret"
        );
        for secrets in [vec![old.clone(), new.clone()], vec![new.clone(), old], vec![new]] {
            config.cluster.secrets = secrets.clone();
            node.reconfigure(&config).unwrap();
            assert_eq!(node.services().state.current_config.load().cluster.secrets, secrets);
        }
        node.shutdown().await.unwrap();
    }
}
