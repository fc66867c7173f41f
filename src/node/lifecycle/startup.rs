//! Assembles a node, and brings it into its cluster.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use tracing::{error, info};

use super::housekeeping::{self, HOUSEKEEPING_INTERVAL};
use super::readiness::ReadinessMonitor;
use super::reconfigure::Reloader;
use super::rejoin::Host;
use super::relocation::announce_address;
use super::workers::{Workers, configure_workers};
use super::{clear_text, guest, membership_file};
use crate::dynamo::cluster::{
    BootstrapOptions, BucketSettingsManager, ClusterService, Fleet, FleetMemory, Gossiper, JoinState, LayoutManager,
    NodeContext, Precautions, stored_chain,
};
use crate::dynamo::coordinator::{Coordinator, CoordinatorLimits, other_attempts, predecessors};
use crate::dynamo::peers::{Peers, Rejections};
use crate::dynamo::repair::{self, WorkerRegistry};
use crate::dynamo::replica::{Identity, Replica, ReplicaError, ReplicaOptions, WriteBlockReason};
use crate::dynamo::service;
use crate::features::atomic::Proposer;
use crate::features::cache::Cache;
use crate::features::collections::Collections;
use crate::features::feed::Feeds;
use crate::features::folding;
use crate::features::pubsub::Broker;
use crate::features::transactions::Transactor;
use crate::features::usage::Usage;
use crate::features::watch::Watches;
use crate::kv::usage::Meter;
use crate::node::admin::faults::FaultInjection;
use crate::node::admin::layout::LayoutOperations;
use crate::node::admin::repairs::RepairOperations;
use crate::node::admin::snapshots::SnapshotOperations;
use crate::node::buckets::catalog::Catalog;
use crate::node::buckets::changes::BucketChanges;
use crate::node::buckets::confirmation;
use crate::node::buckets::names;
use crate::node::buckets::{stranded, survey};
use crate::node::current::CurrentServices;
use crate::node::inspect::Inspector;
use crate::node::requests::dispatch::Requests;
use crate::node::state::NodeState;
use crate::node::{Config, ConfigError, Node, NodeOptions, NodeServices};
use crate::platform::env::Env;
use crate::platform::metrics::Metrics;
use crate::platform::security::Security;
use crate::platform::storage::records::RecordCache;
use crate::platform::storage::{Storage, StorageError};
use crate::platform::transport::handshake::PROTOCOLS;
use crate::platform::transport::{Hello, RejectionCause, Transport};
use crate::protocol::ring::bootstrap::{BootstrapParams, FoundingRule};
use crate::protocol::ring::{BucketSettings, Grid, Member};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Setting, StoreId};

/// Maximum bytes that a hint needs besides its object: bucket, key, owner and dots.
pub(super) const MAX_HINT_OVERHEAD: u64 = 2 << 10;

/// An error that prevented a node from starting.
#[derive(Debug, thiserror::Error)]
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

/// The inputs from which a node is built.
pub(crate) struct NodeParts {
    pub(crate) host: Host,
    pub(crate) config: Config,
    pub(crate) options: NodeOptions,
    pub(crate) security: Arc<Security>,
    pub(crate) storage: Arc<dyn Storage>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) fault_injection: Option<FaultInjection>,
    pub(crate) fleet_memory: FleetMemory,
    pub(crate) founding: FoundingRule,
}

/// Starts a node. It joins its cluster in the background.
pub(crate) fn start(parts: NodeParts) -> Result<Node, StartError> {
    let host = parts.host.clone();
    let state = Arc::new(assemble(parts)?);
    let catalog = Catalog::new(&state);
    let bucket_changes = Arc::new(BucketChanges::new(&state, &catalog));
    let services = Arc::new(NodeServices {
        requests: Requests::start(&state, &catalog, &bucket_changes),
        readiness: ReadinessMonitor::new(&state, &catalog),
        reloader: Reloader::new(&state),
        layouts: LayoutOperations::new(&state),
        repairs: Arc::new(RepairOperations::new(&state)),
        snapshots: SnapshotOperations::new(&state),
        #[cfg(feature = "http")]
        listeners: OnceLock::new(),
        host,
        state: Arc::clone(&state),
        catalog,
        bucket_changes,
    });

    state.env.tasks.spawn(join_and_serve(Arc::clone(&services)));
    state.env.tasks.spawn(housekeeping::run(Arc::clone(&services)));
    state.env.tasks.spawn(housekeeping::monitor_disk(Arc::clone(&state)));
    if state.transport.encrypts() {
        state.env.tasks.spawn(clear_text::maintain(Arc::clone(&state)));
    }
    membership_file::start(&state);
    Ok(Node { inner: CurrentServices::Fixed(services) })
}

/// Opens the store, and connects the components to each other and to the transport.
fn assemble(parts: NodeParts) -> Result<NodeState, StartError> {
    let NodeParts {
        host,
        config,
        options: node_options,
        security,
        storage,
        transport,
        fault_injection,
        fleet_memory,
        founding,
    } = parts;
    let is_fleet = node_options.fleet.ephemeral;
    // A rejoin stops these tasks, but not those of the transport.
    let env = if is_fleet { Env { tasks: host.env.tasks.child(), ..host.env } } else { host.env };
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
    let options = replica_options(&config);
    let replica = Replica::start(&env, storage, Arc::clone(&identity), &metrics, &options)?;
    replica.limit_queued_writes(node_options.resources.queued_writes());
    if is_fleet {
        // A refused transfer would lose a leaving member's data, and keep out the joiners that could make room.
        replica.health().disk_space().admit_all_repairs();
    }

    let hello = hello(&config, is_fleet, &identity);
    let drift = cluster.max_clock_drift;
    let peers = Peers::new(&env, Arc::clone(&transport), replica.clone(), hello, Arc::clone(&metrics), drift)?;
    clear_text::restore(&replica, &peers, &node_options)?;
    let layout_manager = LayoutManager::new(&env, replica.clone(), peers.clone(), Arc::clone(&metrics));
    let limits = CoordinatorLimits {
        operations: node.max_operations,
        idempotency_window: cluster.idempotency_window,
        slow: node.slow,
    };
    let coordinator =
        Coordinator::new(&env, replica.clone(), peers.clone(), layout_manager.clone(), Arc::clone(&metrics), limits);
    coordinator.limit_record_memory(node_options.resources.responses);

    let auto_join = Setting::from(node.auto_join);
    let options = bootstrap_options(&config, &identity, auto_join.clone());
    let memory = is_fleet.then_some(&fleet_memory);
    let precautions = Precautions {
        rule: founding,
        cluster_exists: membership_file::find_evidence(&node_options),
        replaces: node_options.replaces_cluster,
    };
    let cluster_service =
        ClusterService::new(&env, peers.clone(), layout_manager.clone(), options, memory, precautions);

    let buckets = BucketSettingsManager::load(&env, replica.clone(), peers.clone(), layout_manager.clone())?;
    let gossiper = Gossiper::new(
        &env,
        replica.clone(),
        peers.clone(),
        layout_manager.clone(),
        buckets.clone(),
        Arc::clone(&metrics),
        // The seeds of a fleet can lead to another history, whose gossip and layout versions mean nothing here.
        if is_fleet { Vec::new() } else { node.seeds.clone() },
    );

    let context = NodeContext::of(&layout_manager);
    let is_leaving = Setting::from(false);
    let fleet_watermark = is_fleet.then_some(fleet_memory.cache_watermark);
    let fleet = if is_fleet {
        Some(Fleet::new(&context, &cluster_service, node_options.fleet, is_leaving.clone(), fleet_memory))
    } else {
        None
    };

    let cache = Cache::new(&context, &buckets, &node_options.cache, fleet_watermark)?;
    let watches = Watches::start(&context, &cache);
    let broker = Broker::start(&context);

    cluster_service.serve();
    gossiper.serve();
    service::serve(&coordinator);
    predecessors::serve(&coordinator);
    other_attempts::serve(&coordinator);
    let page_cache_bytes = node_options.resources.responses / 2;
    let proposer = Proposer::start(&context, &coordinator, page_cache_bytes);

    names::serve(&context);
    stranded::serve(&context);
    super::stranded_handover::serve(&context, is_leaving.clone());
    survey::serve(&context);
    let worker_registry = WorkerRegistry::yielding(&context);
    let backups = repair::Backups::start(&context, &worker_registry);
    let archives = repair::Archives::start(&context);
    let transactor = Transactor::start(&context, &proposer, &cache, node_options.resources.responses);
    let feeds = Feeds::start(&context, &proposer, &transactor, drift);
    let collections = Collections::start(&context, &proposer, &transactor);
    if is_fleet {
        folding::start(&context, &coordinator, &worker_registry, config.cluster.idempotency_window);
    }

    let inspector = Inspector::new(&context, &gossiper, &cache);
    let timing = coordinator.clone();
    let meter = Meter::new(&env, &metrics, peers.hello(), move || timing.slow_threshold());
    meter.logs_keys.store(node_options.log_keys, Ordering::Relaxed);
    let keys = Arc::clone(&meter.token_keys);
    let usage = Usage::start(&context, &buckets, &cache, meter);

    peers.open();
    Ok(NodeState {
        env,
        current_config: ArcSwap::from_pointee(config.clone()),
        options: ArcSwap::from_pointee(node_options),
        config,
        metrics,
        replica,
        peers,
        layout_manager,
        gossiper,
        buckets,
        settings_confirmation: Default::default(),
        coordinator,
        proposer,
        cache,
        watches,
        broker,
        feeds,
        transactor,
        collections,
        inspector,
        workers: OnceLock::new(),
        worker_registry,
        transport,
        keys,
        draining: AtomicBool::new(false),
        is_leaving,
        fleet,
        draining_since: AtomicU64::new(0),
        busy: AtomicBool::new(false),
        cluster_service,
        auto_join,
        membership_file_error: Mutex::new(None),
        fault_injection,
        backups,
        archives,
        usage,
        security,
    })
}

/// Bootstraps or joins the cluster, checks this node's previous run with its peers, then starts the workers and
/// serves.
async fn join_and_serve(services: Arc<NodeServices>) {
    let node = &services.state;
    let Some(layout) = node.cluster_service.enter(node.fleet.as_ref()).await else { return };
    let me = node.store();
    node.derive_token_keys(&layout);

    // This comes first, because the node may be removed before it has reached any member.
    node.fleet.iter().for_each(Fleet::begin);
    let others: Vec<StoreId> =
        layout.members().iter().map(|member| member.store).filter(|store| *store != me).collect();
    if !announce_address(node).await {
        return;
    }
    if let Err(error) = wait_until_accepted(node, &others).await {
        error!(fault = %error, "startup failed; this node will not serve requests");
        return node.layout_manager.set_join_state(JoinState::Refused(error.to_string()));
    }

    node.peers.watch_members();
    node.layout_manager.drive();
    guest::serve_until_admitted(&services).await;

    node.gossiper.begin();
    let gossiper = node.gossiper.clone();
    node.buckets.start_sync(move || gossiper.snapshot(), node.gossiper.watch());

    // This cannot fail, because startup runs once.
    let _ = node.workers.set(Workers::start(node));
    // The configuration may have been reloaded during startup.
    configure_workers(node);
    node.publish_heartbeat_flags();

    confirmation::read_at_startup(node).await;
    // The limits must apply to the first request.
    node.usage.maintain();
    node.layout_manager.set_join_state(JoinState::Serving);
    if node.peers.handshakes().older_cluster.get().is_some() {
        // An export needs the buckets' settings.
        return confirmation::run(node).await;
    }

    info!(name = node.config.node.name, "serving");
    futures_util::future::join(services.readiness.run(), confirmation::run(node)).await;
}

/// Checks this node's identity with the other members, until none of them rejects it.
async fn wait_until_accepted(node: &NodeState, others: &[StoreId]) -> Result<(), ReplicaError> {
    let mut rejections = Rejections::new(node.env.clock.now());
    loop {
        match node.peers.check_identity(others, rejections.without_answers(node.env.clock.now())).await {
            Ok(None) => break,
            Ok(Some(reason)) => {
                rejections.record(&reason, node.env.clock.now());
                // The conflict may be with this node's previous process, which its peers have not yet marked down.
                node.replica.identity().block_writes(WriteBlockReason::Impostor);
                node.layout_manager.set_join_state(JoinState::Waiting(match reason.cause {
                    RejectionCause::OldRelease => reason.text,
                    _ => format!("a member rejects this node: {reason}"),
                }));
            }
            Err(ReplicaError::Overloaded) => {}
            Err(error) => return Err(error),
        }
        node.env.clock.sleep(HOUSEKEEPING_INTERVAL).await;
    }

    node.replica.identity().unblock_writes(WriteBlockReason::Impostor);
    Ok(())
}

fn replica_options(config: &Config) -> ReplicaOptions {
    let Config { cluster, node } = config;
    ReplicaOptions {
        durability: node.durability,
        threads: node.storage_threads,
        partitions: cluster.partitions,
        machine_boot: node.machine_boot.clone(),
        reserve: node.disk_reserve,
        max_clock_drift: cluster.max_clock_drift,
        idempotency_window: cluster.idempotency_window,
        max_hint_bytes: node.max_hint_bytes as u64,
        max_object: node.max_object as u64 + MAX_HINT_OVERHEAD,
    }
}

fn hello(config: &Config, is_fleet: bool, identity: &Identity) -> Hello {
    let node = &config.node;
    Hello {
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
        protocol: PROTOCOLS,
        settings: if is_fleet { super::fleet::settings_hash(config) } else { config.cluster_settings() },
        defaults: config.cluster_defaults(),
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
