//! An embeddable database node: configuration, startup and shutdown.
//!
//! This module assembles `dynamo` and `features`. [`Node`] is only a handle: the services in the submodules do the work, on
//! one shared `NodeState`. `server` calls both, and the builder starts its listeners. See `docs/guides/embedding.md` for a
//! guide with runnable examples.

mod admin;
mod buckets;
mod current;
mod events;
mod handle;
mod inspect;
mod lifecycle;
#[cfg(feature = "rocksdb")]
mod offline;
mod requests;
mod state;
#[cfg(all(feature = "unstable", feature = "redis"))]
pub mod unstable;

use std::sync::Arc;

pub use self::lifecycle::shutdown::{HandOverError, StopError};
pub use crate::dynamo::cluster::{FleetOptions, OnDataLoss};
pub use crate::features::cache::CacheOptions;
pub use crate::features::feed::ChangeLogOptions;
pub use crate::protocol::pacing::{InvalidSampleRate, SampleRate};
pub(crate) use admin::diagnostics;
pub(crate) use admin::faults::FaultHost;
#[cfg(feature = "http")]
pub(crate) use buckets::ensure::EnsureRequest;
pub use events::NodeEvent;
pub use lifecycle::builder::Builder;
#[cfg(feature = "backup")]
pub(crate) use lifecycle::builder::{open_copied_storage, open_scratch_storage};
pub use lifecycle::config::{ClusterConfig, Config, ConfigError, NodeConfig};
pub use lifecycle::options::NodeOptions;
#[cfg(feature = "redis")]
pub use lifecycle::redis_options::RedisOptions;
pub(crate) use lifecycle::resources::MemoryShares;
pub use lifecycle::resources::ResourceOptions;
pub use lifecycle::startup::StartError;
#[cfg(feature = "rocksdb")]
pub use offline::restore;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
pub(crate) use offline::{salvage, verify_snapshot};
#[cfg(feature = "cli")]
pub(crate) use {
    admin::faults::emulate_round_trip,
    lifecycle::exposure::Exposure,
    lifecycle::listeners::{ListenerConfig, set_http_limits},
};

/// A handle to a running database node. Clones are cheap and refer to the same node.
#[derive(Clone)]
pub struct Node {
    inner: current::CurrentServices,
}

/// The services of a node. Each has the shared state and the services that it calls, and none has the [`Node`].
pub(crate) struct NodeServices {
    host: lifecycle::rejoin::Host,
    pub(crate) state: Arc<state::NodeState>,
    catalog: buckets::catalog::Catalog,
    pub(crate) bucket_changes: Arc<buckets::changes::BucketChanges>,
    requests: requests::dispatch::Requests,
    pub(crate) readiness: lifecycle::readiness::ReadinessMonitor,
    reloader: lifecycle::reconfigure::Reloader,
    #[cfg(feature = "http")]
    listeners: std::sync::OnceLock<lifecycle::listeners::Listeners>,
    pub(crate) layouts: admin::layout::LayoutOperations,
    repairs: Arc<admin::repairs::RepairOperations>,
    snapshots: admin::snapshots::SnapshotOperations,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("name", &self.services().state.config.node.name).finish_non_exhaustive()
    }
}
