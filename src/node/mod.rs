//! An embeddable database node: configuration, startup and shutdown.
//!
//! This module assembles `dynamo`, `features` and `server`, and sends each request to the service for its kind of
//! bucket. See `docs/guides/embedding.md` for a guide with runnable examples.

#[cfg(feature = "redis")]
mod availability;
#[cfg(feature = "http")]
mod backups;
mod bucket_names;
mod buckets;
mod builder;
mod cache;
mod cache_admin;
mod compat;
mod config;
pub(crate) mod diagnostics;
mod drain;
mod elements;
mod emptiness;
mod exclusion;
mod faults;
mod grouping;
mod guard_rails;
mod handle;
mod health;
mod hints;
mod inspect;
mod keyspace;
mod kv;
mod layout;
mod linearizable;
mod list;
#[cfg(feature = "http")]
mod listeners;
mod margin;
mod mergeable;
mod metering;
mod options;
mod readiness;
mod reconfigure;
mod regions;
mod relocation;
mod repairs;
mod resources;
#[cfg(feature = "rocksdb")]
pub mod restore;
mod routing;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
pub(crate) mod salvage;
mod security;
mod snapshots;
mod special_modes;
mod staleness;
mod storage_metrics;
mod tombstones;
mod transactions;
#[cfg(all(feature = "unstable", feature = "redis"))]
#[doc(hidden)]
pub mod unstable;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
pub(crate) mod verify_snapshot;
mod view;
mod watch;
mod workers;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use thiserror::Error;
use tracing::{error, info};

use crate::protocol::types::sync::Mutex;

pub use crate::features::cache::CacheOptions;
pub use crate::features::feed::ChangeLogOptions;
pub use crate::protocol::pacing::{InvalidSampleRate, SampleRate};
#[cfg(feature = "redis")]
pub use crate::server::redis::RedisOptions;
pub use builder::Builder;
#[cfg(feature = "backup")]
pub(crate) use builder::open_copied_storage;
pub use config::{ClusterConfig, Config, ConfigError, NodeConfig};
pub use faults::FaultHost;
#[cfg(feature = "http")]
pub(crate) use listeners::ListenerConfig;
pub use options::NodeOptions;
pub(crate) use resources::MemoryShares;
pub use resources::ResourceOptions;

use crate::dynamo::cluster::{
    AutoLayout, BootstrapOptions, BucketSettingsManager, ClusterService, GossipSnapshot, Gossiper, JoinState,
    LayoutManager, NodeContext, stored_chain,
};
use crate::dynamo::coordinator::{Coordinator, CoordinatorLimits, DataService};
use crate::dynamo::peers::{PeerFlags, Peers, Services};
use crate::dynamo::repair::{
    self, AntiEntropy, AntiEntropyOptions, HintOptions, Hints, Reaper, ReaperOptions, RecoveryState, Repaired, Scope,
    Scrub, ScrubOptions, Snapshots, Transfers, WorkerRegistry,
};
use crate::dynamo::replica::{Identity, Replica, ReplicaError, ReplicaOptions, WriteBlockReason};
use crate::features::atomic::Proposer;
use crate::features::cache::Cache;
use crate::features::collections::Collections;
use crate::features::feed::Feeds;
use crate::features::pubsub::Broker;
use crate::features::transactions::Transactor;
use crate::features::usage::Usage;
use crate::features::watch::Watches;
use crate::kv::usage::Meter;
use crate::node::inspect::Inspector;
use crate::platform::env::Env;
use crate::platform::metrics::Metrics;
use crate::platform::security::Security;
use crate::platform::storage::records::RecordCache;
use crate::platform::storage::{Storage, StorageError};
use crate::platform::transport::messages::PROTOCOL_WITH_SPANS;
use crate::platform::transport::{Hello, Transport};
use crate::protocol::causality::TokenKeys;
use crate::protocol::membership::degradation::Cause;
use crate::protocol::pacing::Sampler;
use crate::protocol::ring::bootstrap::{BootstrapParams, seedless};
use crate::protocol::ring::{BucketSettings, Grid, Layout, Member};
use crate::protocol::types::{Setting, StoreId};

pub use compat::*;

/// The oldest and newest peer protocol versions that this build supports.
const PROTOCOL: (u16, u16) = (1, PROTOCOL_WITH_SPANS);
/// Interval for refreshing heartbeat flags, layout progress and free disk space.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_millis(250);
/// Client operations per housekeeping interval at which the node reports itself busy, so that background work yields.
const BUSY_THRESHOLD: u64 = 8;
/// Time for which the busy flag stays set, to prevent flapping.
const BUSY_FOR: Duration = Duration::from_secs(5);
/// Maximum bytes that a hint needs besides its object: bucket, key, owner and dots.
const MAX_HINT_OVERHEAD: u64 = 2 << 10;

/// An error that prevented a node from starting.
#[derive(Debug, Error)]
pub enum StartError {
    /// The configuration is invalid.
    #[error("invalid configuration: {0}")]
    Config(#[from] ConfigError),
    /// The data directory cannot be used.
    #[error("the data directory cannot be used: {0}")]
    Storage(#[from] StorageError),
    /// A listen address could not be bound.
    #[error("cannot listen on {address}: {problem}")]
    Listen {
        /// The listen address.
        address: String,
        /// The operating system's error message.
        problem: String,
    },
}

/// A handle to a running database node. Clones are cheap and refer to the same node.
#[derive(Clone)]
pub struct Node {
    inner: Arc<Inner>,
}

struct Inner {
    env: Env,
    /// The configuration at startup.
    config: Config,
    /// The configuration including runtime changes.
    current_config: ArcSwap<Config>,
    options: ArcSwap<NodeOptions>,
    /// Serializes configuration changes.
    reconfiguring: Mutex<()>,
    metrics: Arc<Metrics>,
    replica: Replica,
    peers: Peers,
    layout_manager: LayoutManager,
    gossiper: Gossiper,
    buckets: BucketSettingsManager,
    coordinator: Coordinator,
    proposer: Proposer,
    cache: Arc<Cache>,
    watches: Arc<Watches>,
    #[cfg_attr(not(feature = "redis"), expect(dead_code, reason = "without a listener, it only answers its peers"))]
    broker: Arc<Broker>,
    feeds: Feeds,
    transactor: Arc<Transactor>,
    collections: Arc<Collections>,
    /// Serializes the layout changes that let buckets hold locks.
    marking_bucket: tokio::sync::Mutex<()>,
    inspector: Inspector,
    /// Background workers, started once the node is a cluster member.
    workers: OnceLock<Workers>,
    /// Registry for listing and controlling the workers.
    worker_registry: WorkerRegistry,
    transport: Arc<dyn Transport>,
    keys: Mutex<Option<Arc<TokenKeys>>>,
    draining: AtomicBool,
    /// Monotonic time at which draining started.
    draining_since: AtomicU64,
    /// Whether the node has had significant client traffic recently.
    busy: AtomicBool,
    readiness: Mutex<readiness::Readiness>,
    cluster_service: ClusterService,
    auto_join: Setting<bool>,
    layout_admin: Arc<Mutex<layout::LayoutAdminState>>,
    repairs: repairs::RepairHistory,
    /// Present only if fault injection is enabled.
    fault_injection: Option<faults::FaultInjection>,
    snapshots: snapshots::SnapshotHistory,
    #[cfg_attr(not(feature = "http"), expect(dead_code, reason = "only the listeners serve backups"))]
    backups: repair::Backups,
    usage: Arc<Usage>,
    security: Arc<Security>,
    staleness_sampler: Sampler,
    #[cfg(feature = "http")]
    listeners: OnceLock<listeners::Listeners>,
}

/// Handles to a member's background workers.
struct Workers {
    transfers: Transfers,
    anti_entropy: AntiEntropy,
    hints: Hints,
    recovery: Arc<RecoveryState>,
    /// `None` if the stored scrub report could not be read.
    scrub: Option<Scrub>,
    reaper: Reaper,
    auto_layout: AutoLayout,
    snapshots: Snapshots,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("name", &self.inner.config.node.name).finish_non_exhaustive()
    }
}

impl Node {
    /// Returns a builder for configuring and starting a node.
    #[must_use]
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Starts a node with the given environment, storage and transport. Joining the cluster and the rollback check with
    /// peers continue in the background; see [`Node::wait_until_serving`].
    #[doc(hidden)]
    pub async fn start_on(
        env: Env,
        config: Config,
        storage: Arc<dyn Storage>,
        transport: Arc<dyn Transport>,
    ) -> Result<Self, StartError> {
        Self::start_inner(env, config, NodeOptions::default(), Arc::default(), storage, transport, None).await
    }

    /// Starts a node, optionally with fault injection.
    async fn start_inner(
        env: Env,
        config: Config,
        node_options: NodeOptions,
        security: Arc<Security>,
        storage: Arc<dyn Storage>,
        transport: Arc<dyn Transport>,
        breakage: Option<faults::FaultInjection>,
    ) -> Result<Self, StartError> {
        config.check()?;
        let metrics = Arc::new(Metrics::new());
        let Config { cluster, node } = &config;
        let storage: Arc<dyn Storage> = match node.record_cache {
            0 => storage,
            bytes => Arc::new(RecordCache::new(storage, bytes, env.entropy.u64(), &metrics)),
        };
        // Check the partition count before any per-partition state is written.
        check_partition_count(&*storage, cluster.partitions)?;
        let identity = Arc::new(Identity::open(Arc::clone(&storage), &env)?);
        let options = ReplicaOptions {
            durability: node.durability,
            threads: node.storage_threads,
            partitions: cluster.partitions,
            machine_boot: node.machine_boot.clone(),
            reserve: node.disk_reserve,
            max_clock_drift: cluster.max_clock_drift,
            idempotency_window: cluster.idempotency_window,
            max_hint_bytes: node.max_hint_bytes as u64,
            max_object: node.max_object as u64 + MAX_HINT_OVERHEAD,
        };
        let replica = Replica::start(&env, storage, Arc::clone(&identity), &metrics, &options)?;
        replica.limit_queued_writes(node_options.resources.queued_writes());
        let hello = Hello {
            node: identity.node(),
            store: identity.store(),
            cluster: None,
            incarnation: identity.incarnation(),
            generation: identity.generation(),
            boot: identity.boot(),
            name: node.name.clone(),
            region: node.region.clone(),
            zone: node.zone.clone(),
            peer_address: node.peer_address.clone(),
            client_address: node.client_address.clone(),
            protocol: PROTOCOL,
            settings: config.cluster_settings(),
            defaults: config.cluster_defaults(),
        };
        let drift = cluster.max_clock_drift;
        let peers = Peers::new(&env, Arc::clone(&transport), replica.clone(), hello, Arc::clone(&metrics), drift)?;
        let layout_manager = LayoutManager::new(&env, replica.clone(), peers.clone(), Arc::clone(&metrics));
        let layout_admin = layout::LayoutAdminState::subscribe(&layout_manager, &env);
        let limits = CoordinatorLimits {
            operations: node.max_operations,
            idempotency_window: cluster.idempotency_window,
            slow: node.slow,
        };
        let (manager, counts) = (layout_manager.clone(), Arc::clone(&metrics));
        let coordinator = Coordinator::new(&env, replica.clone(), peers.clone(), manager, counts, limits);
        coordinator.limit_read_memory(node_options.resources.responses);
        let auto_join = Setting::from(node.auto_join);
        let options = bootstrap_options(&config, &identity, auto_join.clone());
        let cluster_service = ClusterService::new(&env, peers.clone(), layout_manager.clone(), options);
        let data = Arc::new(DataService::new(coordinator.clone()));
        let buckets = BucketSettingsManager::load(&env, replica.clone(), peers.clone(), layout_manager.clone())?;
        let (seeds, manager) = (node.seeds.clone(), (layout_manager.clone(), buckets.clone()));
        let gossiper =
            Gossiper::new(&env, replica.clone(), peers.clone(), manager.0, manager.1, Arc::clone(&metrics), seeds);
        let context = NodeContext::of(&layout_manager);
        let cache = Cache::new(&context, &buckets, &node_options.cache);
        let watches = Watches::start(&context, &cache);
        let broker = Broker::start(&context);
        let gossip = Arc::new(gossiper.clone());
        coordinator.serve_relayed_writes();
        coordinator.serve_ranges();
        coordinator.serve_expiring_writes();
        coordinator.serve_merkle_slices();
        let page_cache_bytes = node_options.resources.responses / 2;
        let proposer = Proposer::start(&context, &coordinator, page_cache_bytes);
        bucket_names::serve(&peers, &env, &replica, &layout_manager);
        let backups = repair::Backups::start(&context);
        let feeds = Feeds::start(&context, &proposer, drift);
        let transactor = Transactor::start(&context, &proposer, &cache);
        let collections = Collections::start(&context, &proposer, &transactor);
        let inspector = Inspector::new(&env, &replica, &peers, &layout_manager, &gossiper, &cache, &node.region);
        let timing = coordinator.clone();
        let meter = Meter::new(&env, &metrics, peers.hello(), move || timing.slow_threshold());
        let usage = Usage::start(&context, &buckets, &cache, meter);
        peers.open(Services { cluster: Arc::new(cluster_service.clone()), gossip, data });
        let (keys, draining, busy) = (Mutex::new(None), AtomicBool::new(false), AtomicBool::new(false));
        let worker_registry = WorkerRegistry::yielding(&env, peers.clone());
        let inner = Inner {
            env,
            current_config: ArcSwap::from_pointee(config.clone()),
            options: ArcSwap::from_pointee(node_options),
            reconfiguring: Mutex::default(),
            config,
            metrics,
            replica,
            peers,
            layout_manager,
            gossiper,
            buckets,
            coordinator,
            proposer,
            cache,
            watches,
            broker,
            feeds,
            transactor,
            collections,
            marking_bucket: tokio::sync::Mutex::default(),
            inspector,
            workers: OnceLock::new(),
            worker_registry,
            transport,
            keys,
            draining,
            draining_since: AtomicU64::new(0),
            busy,
            readiness: Mutex::default(),
            cluster_service,
            auto_join,
            layout_admin,
            repairs: Mutex::default(),
            fault_injection: breakage,
            snapshots: Mutex::default(),
            backups,
            usage,
            security,
            staleness_sampler: Sampler::default(),
            #[cfg(feature = "http")]
            listeners: OnceLock::new(),
        };
        let this = Self { inner: Arc::new(inner) };
        this.serve_cache();
        let tasks = this.inner.env.tasks.clone();
        tasks.spawn(this.clone().join_and_serve());
        tasks.spawn(this.clone().run_housekeeping());
        tasks.spawn(this.clone().monitor_disk());
        Ok(this)
    }

    /// Bootstraps or joins the cluster, checks this node's previous run with its peers, then starts the workers and
    /// serves.
    async fn join_and_serve(self) {
        let inner = &self.inner;
        let Some(layout) = inner.cluster_service.bootstrap_or_join().await else { return };
        let me = inner.replica.identity().store();
        self.derive_token_keys(&layout);
        let others: Vec<StoreId> =
            layout.members().iter().map(|member| member.store).filter(|store| *store != me).collect();
        if !self.announce_address().await {
            return;
        }
        let mut refused = None;
        loop {
            match inner.peers.check_identity(&others, refused.clone()).await {
                Ok(None) => break,
                Ok(Some(reason)) => {
                    refused = Some(reason.clone());
                    // The conflict may be with this node's previous process, which its peers have not yet marked down.
                    inner.replica.identity().block_writes(WriteBlockReason::Impostor);
                    inner
                        .layout_manager
                        .set_join_state(JoinState::Waiting(format!("a member rejects this node: {reason}")));
                    inner.env.clock.sleep(HOUSEKEEPING_INTERVAL).await;
                }
                Err(ReplicaError::Overloaded) => inner.env.clock.sleep(HOUSEKEEPING_INTERVAL).await,
                Err(error) => {
                    error!(fault = %error, "startup failed; this node will not serve requests");
                    return inner.layout_manager.set_join_state(JoinState::Refused(error.to_string()));
                }
            }
        }
        inner.replica.identity().unblock_writes(WriteBlockReason::Impostor);
        inner.peers.watch_members();
        inner.layout_manager.drive();
        inner.gossiper.begin();
        let gossiper = inner.gossiper.clone();
        inner.buckets.start_sync(move || gossiper.snapshot(), inner.gossiper.watch());
        let window = inner.config.cluster.idempotency_window;
        let Inner { env, layout_manager, peers, config, worker_registry, .. } = &**inner;
        let rate = config.node.transfer_rate as u64;
        let context = NodeContext::of(layout_manager);
        let recovery = repair::spawn_recovery(&context, worker_registry, window);
        let transfers = Transfers::spawn(&context, worker_registry, window, rate);
        repair::spawn_cleanup(&context, worker_registry);
        if let Err(error) = repair::spawn_purging(&context, worker_registry) {
            error!(failed = %error, "cannot start deleting the data of purged buckets: disk read failed");
        }
        repair::spawn_expiry(&context, worker_registry);
        let options = ReaperOptions {
            linger: config.node.collect_linger,
            idempotency_window: window,
            max_clock_drift: config.cluster.max_clock_drift,
        };
        let reaper = Reaper::spawn(&context, worker_registry, options);
        let options = AntiEntropyOptions {
            idempotency_window: window,
            interval: config.node.repair_interval,
            rate: config.node.repair_rate as u64,
        };
        let entropy = AntiEntropy::spawn(&context, worker_registry, reaper.clone(), options);
        let options = HintOptions {
            window: config.node.hint_window,
            idempotency_window: config.cluster.idempotency_window,
            rate: config.node.hint_rate as u64,
        };
        let hints = Hints::spawn(&context, worker_registry, options);
        let options = ScrubOptions { interval: config.node.scrub_interval, rate: config.node.scrub_rate as u64 };
        let scrub = Scrub::spawn(&context, worker_registry, options)
            .inspect_err(|error| error!(failed = %error, "cannot start the scrub worker: disk read failed"))
            .ok();
        let node = self.clone();
        env.tasks.spawn(async move { node.inner.feeds.trim_logs(|| node.options().changes.clone()).await });
        repair::spawn_compaction(&context, worker_registry);
        let snapshots = Snapshots::spawn(&context);
        let joiners = inner.cluster_service.joiners().clone();
        let auto_layout =
            AutoLayout::start(env, layout_manager.clone(), peers.clone(), joiners, inner.auto_join.clone());
        // This cannot fail, because startup runs once.
        let _ = inner.workers.set(Workers {
            transfers,
            anti_entropy: entropy,
            hints,
            recovery,
            scrub,
            reaper,
            auto_layout,
            snapshots,
        });
        // The configuration may have been reloaded during startup.
        self.configure_workers();
        self.publish_heartbeat_flags();
        // The limits must apply to the first request.
        inner.usage.maintain();
        inner.layout_manager.set_join_state(JoinState::Serving);
        info!(name = inner.config.node.name, "serving");
        self.monitor_readiness().await;
    }

    /// Derives the token signing keys. Without a cluster secret the cluster ID is used, which only distinguishes tokens
    /// of different clusters and does not prevent forgery.
    fn derive_token_keys(&self, layout: &Layout) {
        let cluster = layout.cluster();
        // Lock before reading the secrets, so that a concurrent reload writes its keys after these.
        let mut keys = self.inner.keys.lock();
        let config = self.inner.current_config.load();
        let secrets: Vec<&[u8]> = match &config.cluster.secrets[..] {
            [] => vec![&cluster.as_bytes()[..]],
            some => some.iter().map(|secret| &secret[..]).collect(),
        };
        *keys = Some(Arc::new(TokenKeys::new(&secrets)));
    }

    /// Periodically updates the heartbeat flags, layout progress and usage.
    async fn run_housekeeping(self) {
        let (mut answered, mut busy_until) = (0, self.inner.env.clock.now());
        loop {
            let (now, all) =
                (self.inner.env.clock.now(), self.inner.metrics.reads.all() + self.inner.metrics.writes.all());
            if all - answered >= BUSY_THRESHOLD {
                busy_until = now + BUSY_FOR;
            }
            answered = all;
            self.inner.busy.store(now < busy_until, Ordering::Release);
            self.publish_heartbeat_flags();
            self.observe_layouts();
            self.inner.cache.maintain();
            self.inner.watches.maintain();
            self.inner.usage.maintain();
            self.inner.security.log_suppressed(self.inner.env.clock.now());
            self.inner.env.clock.sleep(HOUSEKEEPING_INTERVAL).await;
        }
    }

    /// Periodically measures free disk space, and probes a slow disk. Runs as its own task so that a hung disk does not
    /// stall housekeeping.
    async fn monitor_disk(self) {
        loop {
            self.inner.env.clock.sleep(HOUSEKEEPING_INTERVAL).await;
            self.inner.replica.measure().await;
            if self.inner.peers.own_degradation() == Some(Cause::SlowDisk) || self.disk_fault().is_some() {
                self.inner.replica.probe_disk().await;
            }
        }
    }

    fn publish_heartbeat_flags(&self) {
        let inner = &self.inner;
        let read_only = inner.replica.health().is_read_only();
        let draining = inner.draining.load(Ordering::Acquire);
        let writes_blocked = inner.replica.identity().write_block_reason().is_some();
        let Config { node, .. } = &inner.config;
        let seedless = seedless(&node.seeds, &node.peer_address);
        let deletes_only = inner.replica.health().disk_space().is_below_reserve();
        let in_doubt = !inner.replica.health().unsynced().is_empty();
        let pauses = inner.worker_registry.all().iter().any(repair::Worker::is_paused);
        let hints_full = inner.replica.hints().is_full();
        let (silent, busy) = (inner.layout_manager.is_voting_suspended(), inner.busy.load(Ordering::Acquire));
        // `owes` (pending hints) is filled in separately for each peer.
        let (owes, catching_up) = (false, inner.peers.has_incoming_hints());
        let flags = PeerFlags {
            mints_not: writes_blocked,
            read_only,
            draining,
            seedless,
            deletes_only,
            in_doubt,
            pauses,
            silent,
            busy,
            hints_full,
            owes,
            catching_up,
        };
        inner.peers.set_flags(flags);
    }

    /// Runs anti-entropy with the other owners now and repairs any differences. Does nothing before the node is
    /// serving.
    pub async fn repair(&self, scope: Scope) -> Repaired {
        match self.inner.workers.get() {
            Some(workers) => workers.anti_entropy.repair(scope).await,
            None => Repaired::default(),
        }
    }

    /// Waits until the node is serving or has permanently failed to join, and returns that state.
    pub async fn wait_until_serving(&self) -> JoinState {
        let mut join_state = self.inner.layout_manager.watch();
        loop {
            let state = join_state.borrow_and_update().clone();
            if matches!(state, JoinState::Serving | JoinState::Refused(_)) || join_state.changed().await.is_err() {
                return state;
            }
        }
    }

    /// Returns whether the node is starting, waiting to join, serving or refusing to join.
    #[must_use]
    pub fn join_state(&self) -> JoinState {
        self.inner.layout_manager.join_state()
    }

    /// Returns the node's metrics.
    #[must_use]
    #[doc(hidden)]
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.inner.metrics
    }

    /// Returns the configuration that the node started with.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.inner.config
    }

    /// Returns the node's clock, random source and task spawner.
    #[must_use]
    #[doc(hidden)]
    pub fn env(&self) -> &Env {
        &self.inner.env
    }

    /// Returns the local replica.
    #[must_use]
    #[doc(hidden)]
    pub fn replica(&self) -> &Replica {
        &self.inner.replica
    }

    /// Returns the node metadata received by gossip.
    #[must_use]
    #[doc(hidden)]
    pub fn gossip_state(&self) -> Arc<GossipSnapshot> {
        self.inner.gossiper.snapshot()
    }

    /// Returns the layout manager. It has no layout until the node is in a cluster.
    #[must_use]
    #[doc(hidden)]
    pub fn layouts(&self) -> &LayoutManager {
        &self.inner.layout_manager
    }

    /// Returns the partition transfer worker, or `None` before the node is a member.
    #[must_use]
    #[doc(hidden)]
    pub fn transfers(&self) -> Option<&Transfers> {
        self.inner.workers.get().map(|workers| &workers.transfers)
    }

    /// Returns the hinted handoff worker, or `None` before the node is a member.
    #[must_use]
    #[doc(hidden)]
    pub fn hints(&self) -> Option<&Hints> {
        self.inner.workers.get().map(|workers| &workers.hints)
    }

    /// Returns the report of the current or last scrub, or `None` before the node is a member.
    #[must_use]
    #[doc(hidden)]
    pub fn scrub_report(&self) -> Option<repair::Report> {
        self.inner.workers.get().and_then(|workers| workers.scrub.as_ref()).map(Scrub::report)
    }

    /// Returns the worker that proposes automatic layout changes, or `None` before the node is a member.
    #[must_use]
    #[doc(hidden)]
    pub fn auto_layout(&self) -> Option<&AutoLayout> {
        self.inner.workers.get().map(|workers| &workers.auto_layout)
    }

    /// Returns the token signing keys, or `None` before the node is in a cluster.
    #[must_use]
    #[doc(hidden)]
    pub fn token_keys(&self) -> Option<Arc<TokenKeys>> {
        self.inner.keys.lock().clone()
    }

    /// Stops accepting client requests. Requests in flight continue.
    pub fn drain(&self) {
        if !self.inner.draining.load(Ordering::Acquire) {
            self.inner.draining_since.store(self.inner.env.clock.now().0, Ordering::Release);
            self.inner.draining.store(true, Ordering::Release);
            self.inner.watches.interrupt();
            self.inner.feeds.interrupt();
        }
        self.publish_heartbeat_flags();
    }

    /// Shuts down gracefully: drains, waits up to `timeout` for requests in flight, flushes, and records a clean
    /// shutdown.
    pub async fn shutdown_within(&self, timeout: Duration) -> Result<(), StorageError> {
        let inner = &self.inner;
        self.end_disk_faults();
        self.drain();
        let clock = Arc::clone(&inner.env.clock);
        let give_up = clock.now() + timeout;
        #[cfg(feature = "http")]
        self.stop_listeners(timeout).await;
        self.wait_until_peers_stop_forwarding(give_up).await;
        while inner.coordinator.in_flight() > 0 && clock.now() < give_up {
            clock.sleep(Duration::from_millis(5)).await;
        }
        inner.transport.shutdown().await;
        inner.peers.close();
        let flushed = inner.replica.shutdown(true).await;
        inner.env.tasks.shutdown().await;
        flushed
    }

    #[cfg(feature = "sim")]
    pub(crate) fn peers(&self) -> &Peers {
        &self.inner.peers
    }

    /// Simulates a crash: drops all work in flight and does not record a clean shutdown.
    #[doc(hidden)]
    pub async fn crash(&self) {
        let inner = &self.inner;
        inner.env.tasks.cancel();
        self.end_disk_faults();
        #[cfg(feature = "http")]
        self.stop_listeners(Duration::from_millis(100)).await; // Lets the response to a kill request leave.
        inner.transport.shutdown().await;
        inner.peers.close();
        // Only writing the clean shutdown marker can fail.
        let _unmarked = inner.replica.shutdown(false).await;
        inner.env.tasks.shutdown().await;
    }

    /// Shuts down gracefully, waiting up to 30 seconds for requests in flight.
    pub async fn shutdown(&self) -> Result<(), StorageError> {
        self.shutdown_within(Duration::from_secs(30)).await
    }
}

/// Checks that the configured partition count matches the stored one, which is fixed at cluster bootstrap.
fn check_partition_count(storage: &dyn Storage, partitions: u32) -> Result<(), ConfigError> {
    match stored_chain(storage) {
        Ok(Some(chain)) if chain.newest().grid().q() != partitions => {
            let founded_with = chain.newest().grid().q();
            let problem = format!(
                "must be {founded_with}, the value that this data directory's cluster was created with, got \
             {partitions}"
            );
            Err(ConfigError::new("cluster.partitions", problem))
        }
        // Bootstrap reports an unreadable layout history, with recovery instructions.
        _ => Ok(()),
    }
}

fn bootstrap_options(config: &Config, identity: &Identity, auto_join: Setting<bool>) -> BootstrapOptions {
    let Config { cluster, node } = config;
    let me = Member {
        node: identity.node(),
        store: identity.store(),
        name: node.name.clone(),
        region: node.region.clone(),
        zone: node.zone.clone(),
        weight: node.weight,
        peer_address: node.peer_address.clone(),
        client_address: node.client_address.clone(),
    };
    // `Config::check` has already rejected invalid partition counts.
    let grid = Grid::new(cluster.partitions).unwrap_or_default();
    let default_bucket = BucketSettings { n: cluster.n, ..BucketSettings::default() };
    let terms = BootstrapParams {
        cluster_name: cluster.name.clone(),
        grid,
        replicas_max: cluster.replicas_max,
        default_bucket,
        seeds: node.seeds.clone(),
        bootstrap_expect: node.bootstrap_expect,
    };
    BootstrapOptions { me, terms, auto_join }
}
