//! The state that the services of a node share, and the checks that begin each request.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;

use super::admin::faults::FaultInjection;
use super::buckets::second_cluster;
use super::inspect::Inspector;
use super::lifecycle::workers::Workers;
use super::{Config, NodeOptions};
use crate::dynamo::cluster::{
    AutoLayout, BucketSettingsManager, ClusterService, Fleet, Gossiper, JoinState, LayoutManager,
};
use crate::dynamo::coordinator::Coordinator;
use crate::dynamo::peers::{PeerFlags, Peers};
use crate::dynamo::repair::{self, Transfers, WorkerRegistry};
use crate::dynamo::replica::Replica;
use crate::features::atomic::Proposer;
use crate::features::cache::Cache;
use crate::features::collections::Collections;
use crate::features::feed::Feeds;
use crate::features::pubsub::Broker;
use crate::features::transactions::Transactor;
use crate::features::usage::Usage;
use crate::features::watch::Watches;
use crate::kv::Error;
use crate::kv::admin::DiskFault;
use crate::kv::millis;
use crate::platform::env::Env;
use crate::platform::metrics::Metrics;
use crate::platform::security::Security;
use crate::platform::storage::flush_delay::FlushDelay;
use crate::platform::transport::Transport;
use crate::protocol::causality::TokenKeys;
use crate::protocol::ring::Layout;
use crate::protocol::types::Setting;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{StoreId, TimeLimit, Wall};

pub(super) const MISSES_LAYOUT: &str = "its disk is slow or hung, and has not stored the newest layout";
/// The reason that a node which cannot fetch the newest layout is not ready.
pub(super) const LACKS_LAYOUT: &str =
    "other members have a newer layout that this node has failed to fetch; check that it can connect to them";

/// The progress of a node's reads of the bucket settings from a majority.
#[derive(Default)]
pub(super) struct SettingsConfirmation {
    /// The newest layout version at the start of the last successful read, or 0.
    pub(super) layout: AtomicU64,
    pub(super) is_wanted: tokio::sync::Notify,
}

/// The components and flags that all services of a node share.
pub(crate) struct NodeState {
    pub(crate) env: Env,
    /// The configuration at startup.
    pub(super) config: Config,
    /// The configuration including runtime changes.
    pub(super) current_config: ArcSwap<Config>,
    pub(super) options: ArcSwap<NodeOptions>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) replica: Replica,
    pub(crate) peers: Peers,
    pub(super) layout_manager: LayoutManager,
    pub(super) gossiper: Gossiper,
    pub(super) buckets: BucketSettingsManager,
    pub(super) settings_confirmation: SettingsConfirmation,
    pub(super) coordinator: Coordinator,
    pub(super) proposer: Proposer,
    pub(super) cache: Arc<Cache>,
    pub(crate) watches: Arc<Watches>,
    #[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "without a listener, it only answers its peers"))]
    pub(crate) broker: Arc<Broker>,
    pub(super) feeds: Feeds,
    pub(super) transactor: Arc<Transactor>,
    pub(super) collections: Arc<Collections>,
    pub(crate) inspector: Inspector,
    /// Background workers, started once the node is a cluster member.
    pub(super) workers: OnceLock<Workers>,
    /// Registry for listing and controlling the workers.
    pub(super) worker_registry: WorkerRegistry,
    pub(super) transport: Arc<dyn Transport>,
    pub(super) keys: Arc<Mutex<Option<Arc<TokenKeys>>>>,
    pub(super) draining: AtomicBool,
    /// Whether the node is handing over its data, or has done so.
    pub(super) is_leaving: Setting<bool>,
    /// Present only in a fleet.
    pub(super) fleet: Option<Fleet>,
    /// Monotonic time at which draining started.
    pub(super) draining_since: AtomicU64,
    /// Whether the node has had significant client traffic recently.
    pub(super) busy: AtomicBool,
    pub(super) cluster_service: ClusterService,
    pub(super) auto_join: Setting<bool>,
    /// Why the latest update of the membership file has failed.
    pub(super) membership_file_error: Mutex<Option<std::io::Error>>,
    /// Present only if fault injection is enabled.
    pub(super) fault_injection: Option<FaultInjection>,
    #[cfg_attr(not(feature = "http"), expect(dead_code, reason = "only the listeners serve backups"))]
    pub(crate) backups: repair::Backups,
    pub(crate) archives: Arc<repair::Archives>,
    pub(crate) usage: Arc<Usage>,
    pub(super) security: Arc<Security>,
}

impl NodeState {
    pub(super) fn store(&self) -> StoreId {
        self.replica.identity().store()
    }

    /// Returns the wall time, even if the other members have not confirmed this node's clock.
    pub(super) fn estimated_time(&self) -> Wall {
        self.peers.clock().now().estimate()
    }

    pub(super) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    pub(super) fn join_state(&self) -> JoinState {
        self.layout_manager.join_state()
    }

    pub(super) fn transfers(&self) -> Option<&Transfers> {
        self.workers.get().map(|workers| &workers.transfers)
    }

    pub(super) fn auto_layout(&self) -> Option<&AutoLayout> {
        self.workers.get().map(|workers| &workers.auto_layout)
    }

    pub(super) fn token_keys(&self) -> Option<Arc<TokenKeys>> {
        self.keys.lock().clone()
    }

    /// Returns the token signing keys, or `not_serving` if the node is not accepting requests.
    pub(super) fn ensure_serving(&self) -> Result<Arc<TokenKeys>, Error> {
        let join_state = match self.join_state() {
            JoinState::Refused(_) if second_cluster::is_exporting() => JoinState::Serving,
            other => other,
        };
        let reason = match join_state {
            _ if self.is_draining() => "it is drained or shutting down".to_owned(),
            _ if self.peers.degradation().misses_layout() => MISSES_LAYOUT.to_owned(),
            JoinState::Serving => match self.token_keys() {
                Some(keys) => return Ok(keys),
                None => "it is starting".to_owned(),
            },
            JoinState::Starting => "it is starting".to_owned(),
            JoinState::Waiting(reason) | JoinState::Refused(reason) => reason,
        };

        let mut error = Error::not_serving(format!("this node is not serving requests: {reason}"));
        error.retry_after = Some(Duration::from_millis(500 + self.env.entropy.below(1000)));
        Err(error)
    }

    pub(super) fn newest_layout(&self) -> Result<Layout, Error> {
        self.layout_manager.newest().ok_or_else(Error::not_in_cluster)
    }

    /// Waits while an injected pause is active.
    pub(super) async fn wait_while_paused(&self) {
        if let Some(broken) = &self.fault_injection {
            broken.links.resumed().await;
        }
    }

    /// Like [`Self::wait_while_paused`], for a request that has begun. A paused process would not have read it yet, so
    /// the pause does not count against its time.
    pub(super) async fn extend_by_pause(&self, time: TimeLimit) -> TimeLimit {
        let Some(faults) = &self.fault_injection else { return time };
        let paused_at = self.env.clock.now();
        faults.links.resumed().await;
        TimeLimit::new(time.began + self.env.clock.now().since(paused_at), time.timeout())
    }

    /// Returns the injected disk fault, if any.
    pub(super) fn disk_fault(&self) -> Option<DiskFault> {
        let time = self.fault_injection.as_ref()?.disk.current()?;
        let ms = millis(time);
        Some(if time == FlushDelay::HANG { DiskFault::Hang {} } else { DiskFault::Slow { ms } })
    }

    /// Derives the token signing keys. Without a cluster secret the cluster ID is used, which only distinguishes tokens
    /// of different clusters and does not prevent forgery.
    pub(super) fn derive_token_keys(&self, layout: &Layout) {
        let cluster = layout.cluster();
        // Lock before reading the secrets, so that a concurrent reload writes its keys after these.
        let mut keys = self.keys.lock();
        let config = self.current_config.load();
        let secrets: Vec<&[u8]> = match &config.cluster.secrets[..] {
            [] => vec![&cluster.as_bytes()[..]],
            some => some.iter().map(|secret| &secret[..]).collect(),
        };
        *keys = Some(Arc::new(TokenKeys::new(&secrets)));
    }

    pub(super) fn publish_heartbeat_flags(&self) {
        let read_only = self.replica.health().is_read_only();
        // All owners of a key may be leaving, and one must coordinate its writes.
        let draining = self.is_draining() && !self.is_leaving.get();
        let blocks_writes = self.replica.identity().write_block_reason().is_some();
        let deletes_only = self.replica.health().disk_space().is_below_reserve();
        let needs_recovery = !self.replica.health().unsynced().is_empty();
        let pauses = self.worker_registry.all().iter().any(repair::Worker::is_paused);
        let hints_full = self.replica.hints().is_full();
        let cannot_vote = self.layout_manager.is_voting_suspended();
        let busy = self.busy.load(Ordering::Acquire);
        let catching_up = self.peers.has_incoming_hints();

        let flags = PeerFlags {
            blocks_writes,
            read_only,
            draining,
            deletes_only,
            needs_recovery,
            pauses,
            cannot_vote,
            busy,
            hints_full,
            // Each heartbeat sets this for its recipient.
            has_hints_for_recipient: false,
            catching_up,
        };
        self.peers.set_flags(flags);
    }
}
