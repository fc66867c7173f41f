//! A simulated platform that starts, stops and kills the instances of an application, and keeps their DNS records.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::Unbounded;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::kv::admin::WorkerCommand;
use quorate::node::{Config, NodeOptions, OnDataLoss};
use quorate::platform::env::{Blocking, Bug, Buggify, Clock, Entropy, Env, Tasks};
use quorate::platform::storage::Keyspace;
use quorate::protocol::types::{ClusterId, StoreId};
use quorate::sim::net::{CrashKind, Link, SimNet};
use quorate::sim::time::{SimClock, SimTime};
use quorate::sim::transport::SimTransport;
use quorate::{BucketHandle, Node};
use serde_json::json;
use tokio_util::sync::CancellationToken;
use tracing::{error_span, info};

use super::Checked;
use super::network::{Dns, InstanceTransport, MISSING_NAME, SEED_NAME, Traffic};
use crate::harness::SECOND;

/// Half the default of `cluster.remove_after`, to keep the runs short.
pub(super) const REMOVE_AFTER: Duration = Duration::from_secs(10);
/// Simulated time in which a fleet must finish what it does by itself.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The region of instances for which a scenario names none.
pub(super) const HOME: &str = "eu";

/// The settings of every instance.
#[derive(Clone, Copy, Debug)]
pub(super) struct Setup {
    pub(super) seed: u64,
    pub(super) bug: Option<Bug>,
    pub(super) ephemeral: bool,
    pub(super) bootstrap_expect: Option<usize>,
    pub(super) remove_after: Duration,
    pub(super) on_data_loss: OnDataLoss,
    /// The GC grace period and idempotency window, instead of the defaults.
    pub(super) linger: Option<Duration>,
    /// The memory budget.
    pub(super) memory: Option<usize>,
    /// Adds a seed name that does not exist, and sets whether the fleet may form without it.
    pub(super) allows_missing_seed: Option<bool>,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            seed: 1,
            bug: None,
            ephemeral: true,
            bootstrap_expect: None,
            remove_after: REMOVE_AFTER,
            on_data_loss: OnDataLoss::Refuse,
            linger: None,
            memory: None,
            allows_missing_seed: None,
        }
    }
}

impl Setup {
    pub(super) fn with_bug(bug: Bug) -> Self {
        Self { bug: Some(bug), ..Self::default() }
    }
}

/// One process of the application. It opens its bucket handles once.
pub(super) struct Process {
    /// Tells apart the processes that have had one address.
    pub(super) id: u64,
    pub(super) address: String,
    pub(super) region: String,
    pub(super) node: Node,
    pub(super) store: BucketHandle,
    pub(super) cache: BucketHandle,
    /// Requests from the load balancer that have not ended.
    pub(super) in_flight: AtomicUsize,
    /// Cancelled when the process crashes.
    pub(super) crashed: CancellationToken,
    pub(super) clock: Arc<SimClock>,
    is_stopping: AtomicBool,
}

pub(super) type Instance = Arc<Process>;

impl Process {
    pub(super) fn is_ready(&self) -> bool {
        self.node.ready().is_ok()
    }

    /// Returns whether the process is neither paused nor stopping.
    pub(super) fn is_active(&self) -> bool {
        !self.clock.is_paused() && !self.is_stopping()
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    pub(super) fn store_id(&self) -> StoreId {
        self.node.replica().identity().store()
    }

    pub(super) fn cluster_id(&self) -> Option<ClusterId> {
        Some(self.node.layouts().snapshot()?.newest().cluster())
    }

    /// Returns the addresses of the members in the newest layout that this instance knows.
    pub(super) fn members(&self) -> BTreeSet<String> {
        let Some(layouts) = self.node.layouts().snapshot() else { return BTreeSet::new() };
        layouts.newest().members().iter().map(|member| member.peer_address.clone()).collect()
    }

    /// Returns the size of all objects that this instance stores.
    pub(super) fn stored_bytes(&self) -> usize {
        let replica = self.node.replica();
        let objects = replica.storage().scan(Keyspace::Objects, Unbounded, Unbounded);
        objects.map(|object| object.unwrap().1.len()).sum()
    }

    pub(super) fn has_warning(&self, code: &str) -> bool {
        self.node.status().attention.iter().any(|warning| warning.code == code)
    }

    pub(super) fn step_clock(&self, ahead: Duration) {
        self.clock.jump(ahead.as_millis() as i64);
    }

    pub(super) fn pause_worker(&self, name: &str) {
        self.node.steer(name, WorkerCommand::Pause).unwrap();
    }

    fn describe(&self) -> String {
        let layouts = self.node.layouts().snapshot().map(|layouts| layouts.live());
        let warnings: Vec<_> = self.node.status().attention.into_iter().map(|warning| warning.code).collect();
        let readiness = self.node.ready();
        format!("{}: {readiness:?}, layouts {layouts:?} of {:?}, {warnings:?}", self.address, self.members())
    }
}

pub(super) fn addresses(instances: &[Instance]) -> Vec<String> {
    instances.iter().map(|instance| instance.address.clone()).collect()
}

/// The instances and their network. Clones share them.
#[derive(Clone)]
pub(super) struct Fleet {
    pub(super) time: SimTime,
    pub(super) setup: Setup,
    pub(super) net: SimNet,
    pub(super) dns: Arc<Dns>,
    pub(super) traffic: Arc<Traffic>,
    pub(super) entropy: Arc<Entropy>,
    /// The tasks of the network and the clients.
    pub(super) tasks: Tasks,
    /// The zone of each address that is not in the default one.
    pub(super) zones: Arc<Mutex<BTreeMap<String, String>>>,
    running: Arc<Mutex<BTreeMap<String, Instance>>>,
    addresses_used: Arc<AtomicU64>,
}

impl Fleet {
    pub(super) fn new(time: SimTime, setup: Setup) -> Self {
        let entropy = Arc::new(Entropy::seeded(setup.seed));
        let tasks = Tasks::default();
        Self {
            time,
            setup,
            net: SimNet::new(time, entropy.u64(), Link::default(), &tasks),
            dns: Arc::default(),
            traffic: Arc::default(),
            entropy,
            tasks,
            zones: Arc::default(),
            running: Arc::default(),
            addresses_used: Arc::default(),
        }
    }

    /// Returns the running instances, by address.
    pub(super) fn instances(&self) -> Vec<Instance> {
        self.running.lock().unwrap().values().cloned().collect()
    }

    /// Returns addresses that no instance has had. They sort after all earlier ones.
    pub(super) fn new_addresses(&self, count: usize) -> Vec<String> {
        let numbers = (0..count).map(|_| self.addresses_used.fetch_add(1, Ordering::Relaxed));
        numbers.map(|number| format!("10.0.{}.{}:7402", 100 + number / 100, 100 + number % 100)).collect()
    }

    fn config(&self, address: &str, region: &str) -> Config {
        let mut config = Config::default();
        config.cluster.partitions = 16;
        config.cluster.secrets = vec![quorate::sim::cluster::SECRET.to_vec()];
        config.node.peer_address = address.to_owned();
        config.node.region = region.to_owned();
        config.node.seeds = vec![SEED_NAME.to_owned()];
        config.node.seeds.extend(self.setup.allows_missing_seed.map(|_| MISSING_NAME.to_owned()));
        if let Some(zone) = self.zones.lock().unwrap().get(address) {
            config.node.zone.clone_from(zone);
        }
        config.node.bootstrap_expect = self.setup.bootstrap_expect;
        if !self.setup.ephemeral {
            config.node.name = address.to_owned();
        }
        if let Some(linger) = self.setup.linger {
            config.node.collect_linger = linger;
            config.cluster.idempotency_window = linger;
        }
        config
    }

    /// Lists an address and starts an empty instance there, without waiting until it is ready.
    pub(super) async fn start_at(&self, address: &str, region: &str) -> Instance {
        info!(address, region, "the platform starts an instance");
        self.dns.add(address);
        let clock = SimClock::new(self.time);
        let env = Env {
            clock: Arc::clone(&clock) as Arc<dyn Clock>,
            entropy: Arc::new(Entropy::seeded(self.entropy.u64())),
            tasks: Tasks::in_span(error_span!("node", at = address)),
            blocking: Blocking::Inline,
            buggify: Buggify::default().breaking(self.setup.bug),
        };
        let transport = InstanceTransport {
            inner: SimTransport::new(&self.net, Arc::clone(&clock)),
            address: address.to_owned(),
            dns: Arc::clone(&self.dns),
            traffic: Arc::clone(&self.traffic),
        };
        let mut options = NodeOptions::default();
        options.fleet.remove_after = self.setup.remove_after;
        options.fleet.on_data_loss = self.setup.on_data_loss;
        options.fleet.allow_missing_seeds = self.setup.allows_missing_seed == Some(true);
        let builder = Node::builder().config(self.config(address, region)).options(options);
        let builder = self.setup.memory.into_iter().fold(builder, quorate::Builder::memory);
        let builder = builder.ephemeral(self.setup.ephemeral).env(env).transport(Arc::new(transport));
        let node = Box::pin(builder.start()).await.unwrap();
        let instance = Arc::new(Process {
            id: self.entropy.u64(),
            address: address.to_owned(),
            region: region.to_owned(),
            store: node.open_bucket("store").unwrap(),
            cache: node.open_bucket("cache").unwrap(),
            node,
            in_flight: AtomicUsize::new(0),
            crashed: CancellationToken::new(),
            clock,
            is_stopping: AtomicBool::new(false),
        });
        self.running.lock().unwrap().insert(address.to_owned(), Arc::clone(&instance));
        instance
    }

    pub(super) async fn start_all_at(&self, addresses: &[String], region: &str) -> Vec<Instance> {
        addresses.iter().for_each(|address| self.dns.add(address));
        join_all(addresses.iter().map(|address| self.start_at(address, region))).await
    }

    /// Starts instances under new addresses, without waiting until they are ready.
    pub(super) async fn start(&self, count: usize) -> Vec<Instance> {
        self.start_all_at(&self.new_addresses(count), HOME).await
    }

    /// Starts a cluster in one region, with the buckets `store` and `cache`.
    pub(super) async fn found(&self, count: usize) -> Checked<Vec<Instance>> {
        self.found_regions(&[(HOME, count)]).await
    }

    /// Starts a cluster with this many instances in each region, and with the buckets `store` and `cache`.
    pub(super) async fn found_regions(&self, regions: &[(&str, usize)]) -> Checked<Vec<Instance>> {
        for (region, count) in regions {
            self.start_all_at(&self.new_addresses(*count), region).await;
        }
        self.settle().await?;
        let instances = self.instances();
        let created = instances[0].cache.ensure(json!({"role": "cache", "ttl": "1h"})).await;
        created.map_err(|error| format!("the cache was not created: {error}"))?;
        self.time.sleep(SECOND).await;
        self.settle().await?;
        Ok(instances)
    }

    /// Takes an instance out of the load balancer, lets its requests end, and shuts it down.
    pub(super) async fn stop(&self, instance: &Instance) -> Checked {
        info!(address = instance.address, "the platform stops an instance");
        instance.is_stopping.store(true, Ordering::Relaxed);
        self.until("requests end", || instance.in_flight.load(Ordering::Relaxed) == 0).await?;
        let stopped = Box::pin(instance.node.shutdown()).await;
        self.running.lock().unwrap().remove(&instance.address);
        self.dns.remove(&instance.address);
        stopped.map_err(|error| format!("{} did not stop cleanly: {error}", instance.address))
    }

    pub(super) async fn stop_all(&self, instances: &[Instance]) -> Checked {
        join_all(instances.iter().map(|instance| self.stop(instance))).await.into_iter().collect()
    }

    /// Starts a new instance, waits until it is ready, and stops `old`.
    pub(super) async fn replace(&self, old: &Instance) -> Checked<Instance> {
        let new = self.start(1).await.remove(0);
        self.until("the new instance is ready", || new.is_ready()).await?;
        self.stop(old).await?;
        Ok(new)
    }

    /// Ends the instances at once, and removes their DNS records.
    pub(super) async fn crash(&self, instances: &[Instance], kind: CrashKind) {
        for instance in instances {
            info!(address = instance.address, ?kind, "an instance crashes");
            instance.is_stopping.store(true, Ordering::Relaxed);
            self.running.lock().unwrap().remove(&instance.address);
            self.dns.remove(&instance.address);
            instance.crashed.cancel();
            self.net.crash(&instance.address, kind);
            instance.clock.resume();
        }
        join_all(instances.iter().map(|instance| instance.node.crash())).await;
    }

    pub(super) fn pause(&self, instance: &Instance) {
        info!(address = instance.address, "an instance is paused");
        instance.clock.pause();
    }

    /// Cuts the links between these instances and all others that are running.
    pub(super) fn isolate(&self, side: &[Instance]) {
        let side = addresses(side);
        info!(?side, "the network is cut");
        for other in addresses(&self.instances()).iter().filter(|other| !side.contains(other)) {
            side.iter().for_each(|address| self.net.partition(&[address], &[other]));
        }
    }

    /// Ends all cuts and pauses.
    pub(super) fn heal(&self) {
        info!("cuts and pauses end");
        self.net.heal();
        for instance in self.instances() {
            instance.clock.resume();
            self.net.resume(&instance.address);
        }
    }

    /// Waits until `condition` holds, for at most [`TIMEOUT`].
    pub(super) async fn until(&self, expected: &str, mut condition: impl FnMut() -> bool) -> Checked {
        let deadline = self.time.now() + TIMEOUT.as_micros() as u64;
        while !condition() {
            ensure!(self.time.now() < deadline, "timed out waiting until {expected}: {:#?}", self.describe());
            self.time.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn describe(&self) -> Vec<String> {
        self.instances().iter().map(|instance| instance.describe()).collect()
    }

    /// Waits until the running instances are one cluster.
    pub(super) async fn settle(&self) -> Checked {
        self.until("the fleet is one cluster", || is_one_cluster(&self.instances())).await
    }

    /// Kills all instances and stops the network and the clients.
    pub(super) async fn end(&self) {
        self.tasks.cancel();
        self.crash(&self.instances(), CrashKind::Killed).await;
    }
}

/// Returns whether the instances are ready, and are the members and voters of one complete layout.
pub(super) fn is_one_cluster(instances: &[Instance]) -> bool {
    let Some(first) = instances[0].node.layouts().snapshot() else { return false };
    let agrees = |instance: &Instance| {
        instance.node.layouts().snapshot().is_some_and(|layouts| {
            let is_complete = layouts.live().len() == 1 && !layouts.chain.has_non_voters();
            is_complete && layouts.is_member() && layouts.newest().hash() == first.newest().hash()
        })
    };
    first.newest().members().len() == instances.len()
        && instances.iter().all(|instance| agrees(instance) && instance.is_ready())
}
