//! Builds a node and selects its storage, transport and environment.

use std::path::PathBuf;
use std::sync::Arc;

use super::exposure::Exposure;
use super::fleet;
use super::membership_file::MEMBERSHIP_FILE;
use super::rejoin::{self, Host};
use super::startup::{self, NodeParts};
use crate::dynamo::cluster::FleetMemory;
use crate::dynamo::replica::Reserve;
use crate::node::admin::faults::FaultInjection;
use crate::node::{Config, ConfigError, FaultHost, MemoryShares, Node, NodeOptions, ResourceOptions, StartError};
use crate::platform::env::{Clock, Env, SkewedClock};
use crate::platform::security::Security;
use crate::platform::storage::flush_delay::{DelayedStorage, FlushDelay};
use crate::platform::storage::memory::MemoryStorage;
use crate::platform::storage::{Durability, Storage, StorageError};
use crate::platform::transport::Transport;
use crate::platform::transport::address::is_loopback;
use crate::platform::transport::faults::FaultyTransport;
use crate::platform::transport::handshake::Secrets;
use crate::platform::transport::tcp::{TcpConfig, TcpTransport, TokioNet};
use crate::protocol::ring::bootstrap::FoundingRule;

/// A builder for a [`Node`], created by [`Node::builder`].
#[derive(Default)]
pub struct Builder {
    config: Config,
    options: NodeOptions,
    env: Option<Env>,
    data_dir: Option<PathBuf>,
    snapshots_dir: Option<PathBuf>,
    storage: Option<Arc<dyn Storage>>,
    transport: Option<Arc<dyn Transport>>,
    peer_listen: Option<String>,
    insecure: bool,
    /// Whether [`Builder::incomplete_flush`] was called.
    has_incomplete_flush: bool,
    /// Whether [`Builder::cache_size`] was called.
    fixed_cache_size: bool,
    /// Whether the number of partitions is explicit, even if it is the default.
    pub(crate) fixed_partitions: bool,
    /// Whether the advertised peer address is explicit. Otherwise it follows the listen address.
    pub(crate) fixed_peer_address: bool,
    /// Whether the advertised client address is explicit.
    #[cfg(feature = "http")]
    pub(crate) fixed_client_address: bool,
    #[cfg(feature = "http")]
    pub(crate) http: super::listeners::ListenerConfig,
    host: Option<Arc<dyn FaultHost>>,
    /// Delays the flushes of the node's storage. Fault injection and the lab set it.
    pub(crate) flush_delay: Option<Arc<FlushDelay>>,
}

impl std::fmt::Debug for Builder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Builder")
            .field("config", &self.config)
            .field("data_dir", &self.data_dir)
            .finish_non_exhaustive()
    }
}

impl Builder {
    /// Replaces the whole configuration, so call it before methods such as [`Builder::name`]. The default is a
    /// single-node cluster.
    #[must_use]
    pub fn config(mut self, config: Config) -> Self {
        self.fixed_peer_address = true;
        #[cfg(feature = "http")]
        {
            self.fixed_client_address = config.node.client_address != Config::default().node.client_address;
        }
        self.config = config;
        self
    }

    /// Sets the options of all optional features.
    #[must_use]
    pub fn options(mut self, options: NodeOptions) -> Self {
        self.options = options;
        self
    }

    /// Divides a memory budget of at least 64 MiB among the caches and write buffers that still have their default
    /// sizes: 128 MiB in all for storage, and 256 MiB for cache buckets. Call it once, after [`Builder::config`] and
    /// [`Builder::options`]. [`Builder::cache_size`] always wins.
    ///
    /// Without a [`Builder::data_dir`], the budget also limits the stored data, to 70% of what exceeds 40 MiB. A full
    /// store rejects new values with [`ErrorCode::DiskFull`](crate::kv::ErrorCode::DiskFull), while reads and deletes
    /// continue. Without a budget, the in-memory store has no limit.
    #[must_use]
    pub fn memory(mut self, bytes: usize) -> Self {
        let shares = MemoryShares::of(bytes);
        let node = Config::default().node;
        let options = NodeOptions::default();
        let cache_size = if self.fixed_cache_size { self.options.cache.size } else { shares.cache_buckets };

        for (size, default, share) in [
            (&mut self.config.node.block_cache, node.block_cache, shares.blocks),
            (&mut self.config.node.record_cache, node.record_cache, shares.records),
            (&mut self.options.cache.size, options.cache.size, cache_size),
            (&mut self.options.resources.write_buffers, options.resources.write_buffers, shares.write_buffers),
            (&mut self.options.resources.responses, options.resources.responses, shares.responses),
            #[cfg(feature = "http")]
            (
                &mut self.http.requests.max_bodies,
                crate::server::http::RequestLimits::default().max_bodies,
                shares.bodies,
            ),
        ] {
            if *size == default {
                *size = share;
            }
        }

        self.options.resources.memory = Some(bytes);
        self
    }

    /// Sets the bytes of memory that all cache buckets share on this node. The default is 256 MiB.
    #[must_use]
    pub fn cache_size(mut self, bytes: usize) -> Self {
        self.options.cache.size = bytes;
        self.fixed_cache_size = true;
        self
    }

    /// Allows cache buckets to load from the HTTP origin at `host:port`.
    #[must_use]
    pub fn allow_origin(mut self, address: impl Into<String>) -> Self {
        self.options.cache.allowed_origins.push(address.into());
        self
    }

    /// Adds the headers in this file, such as `Authorization`, to requests to HTTP origins. Each `[https://host]` line
    /// is followed by that origin's `Name: value` lines. [`Node::reload_origin_headers`] rereads it.
    #[must_use]
    pub fn origin_headers_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.options.cache.origin_headers_file = Some(path.into());
        self
    }

    /// Sets the cluster's name, which must be the same on every node. Fleets with different names never merge.
    #[must_use]
    pub fn cluster_name(mut self, name: impl Into<String>) -> Self {
        self.config.cluster.name = name.into();
        self
    }

    /// Sets the node's name, which must be unique in the cluster.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.config.node.name = name.into();
        self
    }

    /// Sets the node's region. Each region has its own replicas, and `local_` levels wait only for those.
    #[must_use]
    pub fn region(mut self, region: impl Into<String>) -> Self {
        self.config.node.region = region.into();
        self
    }

    /// Sets the node's zone. The replicas of a key are spread over the zones of a region.
    #[must_use]
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.config.node.zone = zone.into();
        self
    }

    /// Makes the cluster a fleet, whose members keep their data in memory, leave on shutdown, are removed after a crash
    /// and rejoin by themselves. Call it after [`Builder::options`]; [`NodeOptions::fleet`] has further settings.
    ///
    /// A member without a name is named after its address. If the number of partitions is the default, it becomes 128.
    #[must_use]
    pub fn ephemeral(mut self, ephemeral: bool) -> Self {
        self.options.fleet.ephemeral = ephemeral;
        self
    }

    /// Sets the number of nodes that must be listed by the seeds, and answer, before they create a cluster. The default
    /// is the number of seeds, or 3 in a fleet.
    #[must_use]
    pub fn bootstrap_expect(mut self, nodes: usize) -> Self {
        self.config.node.bootstrap_expect = Some(nodes);
        self
    }

    /// Sets the peer addresses through which the node creates or joins its cluster. Use the same list on every node. For
    /// a DNS name that lists several nodes, also set [`Builder::bootstrap_expect`]. Beyond loopback, a new
    /// cluster with fewer than three seeds waits for [`Node::init`].
    #[must_use]
    pub fn seeds(mut self, seeds: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.config.node.seeds = seeds.into_iter().map(Into::into).collect();
        self
    }

    /// Makes the node join an existing cluster, and never create one, even if it is empty. Call it after
    /// [`Builder::options`]. [`NodeOptions::membership_file`] has the same effect from the node's second start on.
    #[must_use]
    pub fn cluster_exists(mut self, exists: bool) -> Self {
        self.options.cluster_exists = exists;
        self
    }

    /// Sets the secret that authenticates peers and encrypts their traffic: at least 16 bytes, and the same on every node.
    #[must_use]
    pub fn secret(mut self, secret: impl Into<Vec<u8>>) -> Self {
        self.config.cluster.secrets = vec![secret.into()];
        self
    }

    /// Sets the `host:port` at which peers reach this node, if it differs from [`Builder::peer_listen`].
    #[must_use]
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.config.node.peer_address = address.into();
        self.fixed_peer_address = true;
        self
    }

    /// Serves the client HTTP API at `host:port`. With port 0, [`Node::client_addr`] returns the chosen port. Any address but
    /// loopback needs [`Builder::tokens_file`].
    #[cfg(feature = "http")]
    #[must_use]
    pub fn client_listen(mut self, address: impl Into<String>) -> Self {
        self.http.client = Some(address.into());
        self
    }

    /// Serves the admin HTTP API, which includes metrics and health checks, at `host:port`.
    #[cfg(feature = "http")]
    #[must_use]
    pub fn admin_listen(mut self, address: impl Into<String>) -> Self {
        self.http.admin = Some(address.into());
        self
    }

    /// Serves the Redis protocol at `host:port`. With port 0, [`Node::redis_addr`] returns the chosen port. Any address but
    /// loopback needs [`Builder::tokens_file`].
    #[cfg(feature = "redis")]
    #[must_use]
    pub fn redis_listen(mut self, address: impl Into<String>) -> Self {
        self.options.redis.listen = Some(address.into());
        self
    }

    /// Sets the bearer token of the admin API. A non-loopback admin listener requires one.
    #[cfg(feature = "http")]
    #[must_use]
    pub fn admin_token(mut self, token: &str) -> Self {
        self.http.admin_token = Some(crate::server::http::AdminToken::new(token));
        self
    }

    /// Turns on TLS for the listeners and mutual TLS for peers, from PEM files. [`Node::reload_credentials`]
    /// rereads them.
    #[cfg(tls)]
    #[must_use]
    pub fn tls(
        mut self,
        cert_file: impl Into<PathBuf>,
        key_file: impl Into<PathBuf>,
        ca_file: impl Into<PathBuf>,
    ) -> Self {
        let tls = &mut self.options.tls;
        tls.cert_file = Some(cert_file.into());
        tls.key_file = Some(key_file.into());
        tls.ca_file = Some(ca_file.into());
        self
    }

    /// Verifies the certificates of peers against this name instead of their addresses, so that all nodes can share one.
    #[cfg(tls)]
    #[must_use]
    pub fn tls_peer_name(mut self, name: impl Into<String>) -> Self {
        self.options.tls.peer_name = Some(name.into());
        self
    }

    /// Requires a token from this file, which `quorate token` maintains, on the client, Redis and admin listeners. Tokens
    /// need a [`Builder::secret`].
    #[must_use]
    pub fn tokens_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.options.access.tokens_file = Some(path.into());
        self
    }

    /// Sets the data directory. Without one, data is kept in memory.
    #[must_use]
    pub fn data_dir(mut self, path: impl Into<PathBuf>) -> Self {
        self.data_dir = Some(path.into());
        self
    }

    /// Sets the directory for this node's snapshots. The default is inside the data directory. On another file system,
    /// snapshots cannot share files with the store and take their full size.
    #[must_use]
    pub fn snapshots_dir(mut self, path: impl Into<PathBuf>) -> Self {
        self.snapshots_dir = Some(path.into());
        self
    }

    /// Sets the `host:port` on which to listen for peers. The node also advertises it, unless
    /// [`Builder::advertise`] or [`Builder::config`] is used. The default is the advertised address, `127.0.0.1:7402`.
    #[must_use]
    pub fn peer_listen(mut self, address: impl Into<String>) -> Self {
        self.peer_listen = Some(address.into());
        self
    }

    /// Lets the node start without the secret or tokens that its listeners need, and answer under any host name. Anyone who
    /// reaches an unprotected port has full access to the data. A secret, tokens and TLS still apply if they are set.
    #[must_use]
    pub fn insecure(mut self, insecure: bool) -> Self {
        self.insecure = insecure;
        self
    }

    /// Sets a custom storage engine, overriding the data directory.
    #[must_use]
    #[doc(hidden)]
    pub fn storage(mut self, storage: Arc<dyn Storage>) -> Self {
        self.storage = Some(storage);
        self
    }

    /// Makes the node start as it would in a build for macOS without `-DHAVE_FULLFSYNC`.
    #[must_use]
    #[doc(hidden)]
    pub fn incomplete_flush(mut self) -> Self {
        self.has_incomplete_flush = true;
        self
    }

    /// Sets a custom peer transport instead of TCP.
    #[must_use]
    #[doc(hidden)]
    pub fn transport(mut self, transport: Arc<dyn Transport>) -> Self {
        self.transport = Some(transport);
        self
    }

    /// Enables fault injection through the admin API: cut links, slow disks, clock skew and crashes. For test clusters
    /// only. `host` kills and restarts nodes.
    #[must_use]
    pub(crate) fn fault_injection(mut self, host: Arc<dyn FaultHost>) -> Self {
        self.host = Some(host);
        self.flush_delay = Some(Arc::default());
        self
    }

    /// Sets a custom clock, random source and task spawner.
    #[must_use]
    #[doc(hidden)]
    pub fn env(mut self, env: Env) -> Self {
        self.env = Some(env);
        self
    }

    /// Starts the node. It bootstraps or joins its cluster in the background; see [`Node::wait_until_serving`].
    pub async fn start(mut self) -> Result<Node, StartError> {
        self.derive_peer_address()?;
        if self.options.fleet.ephemeral {
            self.prepare_fleet()?;
        }
        self.config.check()?;
        if !self.insecure {
            self.exposure().check()?;
        }

        #[cfg(feature = "http")]
        let listeners = self.bind_listeners().await?;
        let node = self.start_node().await?;
        #[cfg(feature = "http")]
        listeners.serve(&node);
        Ok(node)
    }

    fn prepare_fleet(&mut self) -> Result<(), ConfigError> {
        if self.storage.is_some() {
            return Err(ConfigError::new("cluster.ephemeral", "cannot be used with a custom storage engine"));
        }
        #[cfg(feature = "rocksdb")]
        self.data_dir.as_deref().map_or(Ok(()), fleet::check_no_store)?;
        self.data_dir = None;
        fleet::apply_defaults(&mut self.config, self.fixed_partitions);
        Ok(())
    }

    /// Advertises the peer listen address, unless another was set.
    fn derive_peer_address(&mut self) -> Result<(), ConfigError> {
        let Some(address) = &self.peer_listen else { return Ok(()) };
        if self.fixed_peer_address {
            return Ok(());
        }

        let is_wildcard = address.parse().is_ok_and(|address: std::net::SocketAddr| address.ip().is_unspecified());
        if !is_wildcard && !address.ends_with(":0") {
            self.config.node.peer_address.clone_from(address);
        } else if !self.config.node.seeds.is_empty() {
            let problem = format!("must be given, because other nodes cannot connect to {address}");
            return Err(ConfigError::new("node.advertise", problem));
        }
        Ok(())
    }

    fn peer_listen_address(&self) -> &str {
        self.peer_listen.as_ref().unwrap_or(&self.config.node.peer_address)
    }

    /// Chooses the strict rule if members may run on other machines. A custom transport stays within this process.
    fn founding_rule(&self) -> FoundingRule {
        let is_local = is_loopback(self.peer_listen_address()) && is_loopback(&self.config.node.peer_address);
        if is_local || self.transport.is_some() || self.options.fleet.ephemeral {
            FoundingRule::AnySeeds
        } else {
            FoundingRule::ThreeSeedsOrInit
        }
    }

    fn exposure(&self) -> Exposure<'_> {
        #[allow(clippy::needless_update, reason = "some builds have no HTTP or Redis listener")]
        Exposure {
            #[cfg(feature = "http")]
            client: self.http.client.as_deref(),
            #[cfg(feature = "redis")]
            redis: self.options.redis.listen.as_deref(),
            #[cfg(feature = "http")]
            admin: self.http.admin.as_deref(),
            peer: self.transport.is_none().then(|| self.peer_listen_address()),
            has_secret: !self.config.cluster.secrets.is_empty(),
            has_tokens: self.options.access.tokens_file.is_some(),
            #[cfg(feature = "http")]
            has_admin_token: self.http.admin_token.is_some(),
            ..Exposure::default()
        }
    }

    /// Binds the client, admin and Redis listeners.
    #[cfg(feature = "http")]
    async fn bind_listeners(&mut self) -> Result<super::listeners::BoundListeners, StartError> {
        let http = super::listeners::ListenerConfig { insecure: self.insecure, ..std::mem::take(&mut self.http) };
        #[cfg(feature = "redis")]
        let redis = self.options.redis.listen.clone();
        #[cfg(not(feature = "redis"))]
        let redis: Option<String> = None;

        let listeners = http.bind(redis.as_deref()).await?;
        if !self.fixed_client_address
            && let Some(bound) = listeners.client_addr()
        {
            let node = &mut self.config.node;
            node.client_address = match node.peer_address.rsplit_once(':') {
                Some((host, _)) if bound.ip().is_unspecified() => format!("{host}:{}", bound.port()),
                _ => bound.to_string(),
            };
        }
        Ok(listeners)
    }

    /// Fails if the node would acknowledge writes as flushed while they are in the drive's cache. See `build.rs`.
    fn check_flush(&self) -> Result<(), ConfigError> {
        let is_incomplete = cfg!(incomplete_flush) || self.has_incomplete_flush;
        let uses_rocksdb = self.data_dir.is_some() && self.storage.is_none();
        if is_incomplete && uses_rocksdb && self.config.node.durability == Durability::Flush {
            let problem = "this build cannot flush the drive's cache; rebuild it with -DHAVE_FULLFSYNC in CXXFLAGS, or set \
                           \"os\" to accept that a power loss can lose acknowledged writes";
            return Err(ConfigError::new("node.durability", problem));
        }
        Ok(())
    }

    async fn start_node(mut self) -> Result<Node, StartError> {
        self.check_flush()?;
        let address = self.peer_listen_address().to_owned();
        let founding = self.founding_rule();
        self.options.check()?;

        let mut env = self.env.take().unwrap_or_else(Env::real);
        env.tasks.use_current_runtime();
        let clock = Arc::new(SkewedClock::new(Arc::clone(&env.clock)));
        if self.host.is_some() {
            env.clock = Arc::clone(&clock) as Arc<dyn Clock>;
        }

        let mut stores = Stores {
            env: env.clone(),
            memory_limit: self.options.resources.memory_store_limit(),
            flush_delay: self.flush_delay.clone(),
            in_memory: None,
        };
        let open = move || self.open_files(&mut stores).map(|opened| (self, stores, opened));
        let (builder, stores, (security, storage)) = env.blocking.run(open).await?;
        self = builder;

        let transport = match self.transport {
            Some(transport) => transport,
            None => {
                let secrets: Vec<&[u8]> = self.config.cluster.secrets.iter().map(|secret| &secret[..]).collect();
                let tcp = TcpConfig {
                    listen: Some(address.clone()),
                    secrets: Secrets::new(&secrets),
                    ..TcpConfig::default()
                };
                let bound = TcpTransport::bind(env.clone(), Arc::new(TokioNet), tcp).await;
                let bound = bound.map_err(|problem| StartError::Listen { address, problem: problem.to_string() })?;
                #[cfg(tls)]
                bound.secure(Arc::clone(&security));
                Arc::new(bound)
            }
        };

        let fault_injection = self.host.zip(self.flush_delay).map(|(host, disk)| {
            let links = Arc::new(FaultyTransport::new(env.clone(), Arc::clone(&transport)));
            FaultInjection { links, clock, disk, host }
        });
        let transport = fault_injection.as_ref().map_or(transport, |injection| Arc::clone(&injection.links) as _);

        let is_fleet = self.options.fleet.ephemeral;
        let parts = NodeParts {
            host: Host::new(&env),
            config: self.config,
            options: self.options,
            security,
            storage,
            transport,
            fault_injection,
            fleet_memory: FleetMemory::default(),
            founding,
        };
        let start = move || startup::start(parts).map(|node| Unclaimed(Some(node)));
        let node = env.blocking.run(start).await?.claim();
        Ok(if is_fleet { rejoin::supervise(&node, stores) } else { node })
    }

    /// Reads the credentials, and opens the store. That can take long, because it replays the write-ahead log.
    fn open_files(&mut self, stores: &mut Stores) -> Result<(Arc<Security>, Arc<dyn Storage>), StartError> {
        self.options.read_origin_headers()?;
        let security = Arc::new(Security::new(self.options.load_security(&self.config)?));

        if self.data_dir.is_some() && self.config.node.machine_boot.is_empty() {
            // Without this file, a reboot cannot be distinguished from a process restart.
            let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
            self.config.node.machine_boot = boot.trim().to_owned();
        }
        if let Some(data_dir) = &self.data_dir {
            self.options.membership_file.get_or_insert_with(|| data_dir.join(MEMBERSHIP_FILE));
        }

        let storage = match (self.storage.take(), &self.data_dir) {
            (Some(storage), _) => storage,
            (None, Some(path)) => {
                #[cfg(feature = "rocksdb")]
                crate::node::restore::ensure_no_partial_restore(path)?;
                let node = &self.config.node;
                let snapshots = self.snapshots_dir.take();
                open_storage(path, node.block_cache, &self.options.resources, node.disk_reserve, snapshots)?
            }
            (None, None) => stores.replace_in_memory(),
        };
        if storage.has_memory_limit() {
            // The store has the record cache's share of the budget.
            self.config.node.record_cache = 0;
        }
        Ok((security, stores.wrap(storage)))
    }
}

/// A node that stops again if the call that starts it is cancelled. Nobody else could stop it.
struct Unclaimed(Option<Node>);

impl Unclaimed {
    fn claim(mut self) -> Node {
        self.0.take().expect("only this method and `drop` take the node")
    }
}

impl Drop for Unclaimed {
    fn drop(&mut self) {
        if let (Some(node), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(async move { drop(node.shutdown().await) });
        }
    }
}

/// An in-memory store that is erased on drop. Handles of the old services can keep the store itself allocated.
pub(super) struct TakenStore(Arc<MemoryStorage>);

impl TakenStore {
    pub(super) fn contents(&self) -> &dyn Storage {
        &*self.0
    }
}

impl Drop for TakenStore {
    fn drop(&mut self) {
        self.0.erase();
    }
}

/// The factory of a node's stores. A fleet's member needs a new one for each rejoin.
pub(super) struct Stores {
    env: Env,
    memory_limit: Option<usize>,
    flush_delay: Option<Arc<FlushDelay>>,
    in_memory: Option<Arc<MemoryStorage>>,
}

impl Stores {
    /// Keeps the in-memory store from being erased with its replacement.
    pub(super) fn take_in_memory(&mut self) -> Option<TakenStore> {
        self.in_memory.take().map(TakenStore)
    }

    /// Erases the previous in-memory store, if any, and creates an empty one.
    pub(super) fn replace_in_memory(&mut self) -> Arc<dyn Storage> {
        let store = Arc::new(MemoryStorage::ephemeral(Arc::clone(&self.env.entropy)).with_limit(self.memory_limit));
        if let Some(previous) = self.in_memory.replace(Arc::clone(&store)) {
            previous.erase();
        }
        store
    }

    /// Adds the injected flush delay, if any.
    pub(super) fn wrap(&self, store: Arc<dyn Storage>) -> Arc<dyn Storage> {
        match self.flush_delay.clone() {
            Some(delay) => Arc::new(DelayedStorage { store, delay, clock: Arc::clone(&self.env.clock) }),
            None => store,
        }
    }
}

#[cfg(feature = "rocksdb")]
pub(crate) fn open_storage(
    path: &std::path::Path,
    block_cache: usize,
    resources: &ResourceOptions,
    reserve: Reserve,
    copies: Option<PathBuf>,
) -> Result<Arc<dyn Storage>, StorageError> {
    use crate::platform::storage::rocks::{RocksOptions, RocksStorage};
    let options = RocksOptions {
        block_cache,
        write_buffers: resources.write_buffers,
        background_jobs: resources.background_jobs.into(),
        max_open_files: resources.open_files.into(),
        accept_loss: false,
        copies,
    };
    Ok(Arc::new(RocksStorage::open_with_reserve(path, &options, |disk_size| reserve.of(disk_size))?))
}

/// Opens a damaged store read-only. Also returns the reason that a node cannot start on it, if any.
#[cfg(all(feature = "cli", feature = "rocksdb"))]
pub(crate) fn open_damaged_storage(
    path: &std::path::Path,
) -> Result<(Box<dyn Storage>, Option<StorageError>), StorageError> {
    let storage = crate::platform::storage::rocks::RocksStorage::open_damaged(path)?;
    let refusal = storage.refusal();
    Ok((Box::new(storage), refusal))
}

/// Opens a damaged store read-only, without the writes from the first damaged part of its log on.
#[cfg(all(feature = "cli", feature = "rocksdb"))]
pub(crate) fn open_storage_before_damage(path: &std::path::Path) -> Result<Box<dyn Storage>, StorageError> {
    Ok(Box::new(crate::platform::storage::rocks::RocksStorage::open_before_damage(path)?))
}

/// Returns whether the log of a damaged store is free of damage.
#[cfg(all(feature = "cli", feature = "rocksdb"))]
pub(crate) fn is_log_intact(path: &std::path::Path) -> Result<bool, StorageError> {
    crate::platform::storage::rocks::wal_check::is_log_intact(path)
}

/// Creates a store for a command's temporary data.
#[cfg(feature = "backup")]
pub(crate) fn open_scratch_storage(path: &std::path::Path) -> Result<Box<dyn Storage>, StorageError> {
    use crate::platform::storage::rocks::{RocksOptions, RocksStorage};
    Ok(Box::new(RocksStorage::open(
        path,
        &RocksOptions { block_cache: 8 << 20, write_buffers: 16 << 20, max_open_files: 32, ..RocksOptions::default() },
    )?))
}

/// Opens the store in a member's part of a snapshot read-only.
#[cfg(feature = "backup")]
pub(crate) fn open_copied_storage(part: &std::path::Path) -> Result<Box<dyn Storage>, StorageError> {
    Ok(Box::new(crate::platform::storage::rocks::RocksStorage::open_copy(part)?))
}

/// Checks the closed store in `path` and reads all of its data.
#[cfg(all(feature = "cli", feature = "rocksdb"))]
pub(crate) fn read_whole_store(path: &std::path::Path) -> Result<(), StorageError> {
    crate::platform::storage::rocks::read_all(path)
}

#[cfg(not(feature = "rocksdb"))]
fn open_storage(
    path: &std::path::Path,
    _block_cache: usize,
    _resources: &ResourceOptions,
    _reserve: Reserve,
    _copies: Option<PathBuf>,
) -> Result<Arc<dyn Storage>, StorageError> {
    let problem = format!("{} cannot be used: this build has no `rocksdb` feature", path.display());
    Err(StorageError::Io(problem))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn explicit_cache_size_wins_over_the_memory_budget() {
        let budget = 1 << 30;
        let default = NodeOptions::default().cache.size;
        assert_eq!(Node::builder().memory(budget).options.cache.size, MemoryShares::of(budget).cache_buckets);
        assert_eq!(Node::builder().cache_size(default).memory(budget).options.cache.size, default);
        assert_eq!(Node::builder().memory(budget).cache_size(default).options.cache.size, default);
    }

    #[tokio::test]
    async fn non_loopback_listener_requires_secret_or_insecure_flag() {
        for (address, refused) in
            [("0.0.0.0:0", true), ("[::]:0", true), ("127.0.0.1:0", false), ("localhost:0", false)]
        {
            let started = Node::builder().peer_listen(address).start().await;
            assert_eq!(matches!(&started, Err(StartError::Config(_))), refused, "{address}: {started:?}");
            if let Ok(node) = started {
                node.shutdown().await.unwrap();
            }
        }
        let node = Node::builder().peer_listen("0.0.0.0:0").insecure(true).start().await.unwrap();
        node.shutdown().await.unwrap();
    }
}
