//! The defaults and checks that set a fleet's configuration apart.

#[cfg(feature = "rocksdb")]
use crate::node::ConfigError;
use crate::node::{Config, FleetOptions};
use crate::protocol::ring::bootstrap::max_initial_members;

const DEFAULT_BOOTSTRAP_EXPECT: usize = 3;

/// Replaces the defaults that do not suit a fleet. With `keeps_partitions`, their number was set explicitly.
pub(super) fn apply_defaults(config: &mut Config, keeps_partitions: bool) {
    let defaults = Config::default();
    let Config { cluster, node } = config;
    if cluster.partitions == defaults.cluster.partitions && !keeps_partitions {
        cluster.partitions = FleetOptions::PARTITIONS;
    }
    if node.name == defaults.node.name {
        node.name.clone_from(&node.peer_address);
    }
    node.bootstrap_expect.get_or_insert(DEFAULT_BOOTSTRAP_EXPECT.min(max_initial_members(&node.seeds)));
    // The store is in memory already.
    node.record_cache = 0;
}

/// Checks that a fleet's member is not started in place of a member with a disk.
#[cfg(feature = "rocksdb")]
pub(super) fn check_no_store(data_dir: &std::path::Path) -> Result<(), ConfigError> {
    if !data_dir.join(crate::platform::storage::directories::STORE).exists() {
        return Ok(());
    }
    let problem = format!(
        "{} contains a store, but a fleet keeps its data only in memory; unset cluster.ephemeral, or choose another \
         directory",
        data_dir.display()
    );
    Err(ConfigError::new("node.data_dir", problem).conflicting_with("cluster.ephemeral"))
}

/// Returns the hash that members compare in the handshake. It keeps out nodes with disks, and fleets of another name.
pub(super) fn settings_hash(config: &Config) -> u64 {
    let settings = format!("fleet {} {}", config.cluster_settings(), config.cluster.name);
    let hash = blake3::hash(settings.as_bytes());
    hash.as_bytes()[..8].iter().fold(0, |bits, byte| bits << 8 | u64::from(*byte)).max(1)
}
