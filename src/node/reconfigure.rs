//! Runtime reload of limits, rate limits and secrets. Other settings require a restart.

use std::sync::Arc;

use super::{Config, ConfigError, MAX_HINT_OVERHEAD, Node};
use crate::platform::transport::handshake::Secrets;

impl Config {
    /// Copies the settings that can change at runtime from `wanted`. Secrets can be rotated but not enabled or
    /// disabled, because that would disconnect the node from peers that have not made the same change.
    pub fn apply_reloadable(&mut self, wanted: &Self) {
        if self.cluster.secrets.is_empty() == wanted.cluster.secrets.is_empty() {
            self.cluster.secrets.clone_from(&wanted.cluster.secrets);
        }
        let (node, wanted) = (&mut self.node, &wanted.node);
        node.disk_reserve = wanted.disk_reserve;
        (node.max_value, node.max_object) = (wanted.max_value, wanted.max_object);
        (node.max_siblings, node.max_operations) = (wanted.max_siblings, wanted.max_operations);
        node.transfer_rate = wanted.transfer_rate;
        (node.max_hint_bytes, node.hint_window, node.hint_rate) =
            (wanted.max_hint_bytes, wanted.hint_window, wanted.hint_rate);
        (node.repair_interval, node.repair_rate) = (wanted.repair_interval, wanted.repair_rate);
        (node.scrub_interval, node.scrub_rate) = (wanted.scrub_interval, wanted.scrub_rate);
        (node.auto_join, node.slow) = (wanted.auto_join, wanted.slow);
    }
}

impl Node {
    /// Applies new limits, rate limits and secrets. Settings that need a restart are ignored
    /// ([`Config::apply_reloadable`]). An invalid configuration changes nothing.
    ///
    /// Peer connections stay open, except that those that may have used a removed secret are reopened.
    pub fn reconfigure(&self, wanted: &Config) -> Result<(), ConfigError> {
        wanted.check()?;
        let inner = &self.inner;
        let _one_by_one = inner.reconfiguring.lock();
        let mut next = Config::clone(&inner.current_config.load());
        let current_secrets = next.cluster.secrets.clone();
        next.apply_reloadable(wanted);
        let secrets = &next.cluster.secrets;
        if let Some(signing_secret) = secrets.first().filter(|_| !current_secrets.is_empty())
            && !current_secrets.contains(signing_secret)
        {
            let problem = "starts with a new secret that other nodes may not accept yet; first add it as the second line on \
             every node, then move it to the first";
            return Err(ConfigError::new("cluster.secret_file", problem));
        }
        let (changed, node) = (*secrets != current_secrets, next.node.clone());
        inner.current_config.store(Arc::new(next));
        if changed {
            let config = inner.current_config.load();
            let secrets: Vec<&[u8]> = config.cluster.secrets.iter().map(|secret| &secret[..]).collect();
            inner.transport.set_secrets(Secrets::new(&secrets));
            // A node that is not in a cluster yet derives its keys when it joins.
            let has_keys = inner.keys.lock().is_some();
            if let Some(layout) = inner.layout_manager.newest().filter(|_| has_keys) {
                self.derive_token_keys(&layout);
            }
        }
        inner.coordinator.set_max_in_flight(node.max_operations);
        inner.coordinator.set_slow_threshold(node.slow);
        inner.replica.health().disk_space().set_reserve(node.disk_reserve);
        inner.replica.hints().bound(node.max_hint_bytes as u64, node.max_object as u64 + MAX_HINT_OVERHEAD);
        inner.auto_join.set(node.auto_join);
        self.configure_workers();
        Ok(())
    }

    /// Applies the current rate limits and intervals to the background workers.
    pub(super) fn configure_workers(&self) {
        let Some(workers) = self.inner.workers.get() else { return };
        let config = self.inner.current_config.load();
        let node = &config.node;
        for (name, rate) in [
            ("transfers", node.transfer_rate),
            ("hints", node.hint_rate),
            ("anti-entropy", node.repair_rate),
            ("scrub", node.scrub_rate),
        ] {
            if let Some(worker) = self.inner.worker_registry.named(name) {
                worker.set_rate(rate as u64);
            }
        }
        workers.hints.set_window(node.hint_window);
        workers.anti_entropy.set_interval(node.repair_interval);
        if let Some(scrub) = &workers.scrub {
            scrub.set_interval(node.scrub_interval);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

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
        assert_eq!(node.default_rules().max_siblings, 7);
        assert_eq!(node.inner.worker_registry.named("hints").unwrap().rate(), Some(4242));
        assert_eq!(node.replica().hints().max_bytes(), 99);
        assert_eq!(node.inner.current_config.load().node.zone, "default", "a zone needs a restart");
        wanted.node.max_siblings = 8;
        wanted.node.repair_interval = Duration::ZERO;
        assert_eq!(node.reconfigure(&wanted).unwrap_err().entry, "node.repair.interval");
        assert_eq!(node.default_rules().max_siblings, 7, "an invalid configuration must change nothing");
        node.shutdown().await.unwrap();
    }

    #[tokio::test]
    async fn new_secret_must_be_accepted_before_it_can_sign() {
        let secret = |text: &str| text.as_bytes().to_vec();
        let (old, new) = (secret("the secret until now"), secret("the secret from now on"));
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
            assert_eq!(node.inner.current_config.load().cluster.secrets, secrets);
        }
        node.shutdown().await.unwrap();
    }
}
