//! Background work on RocksDB, in a partition that takes it many steps.

mod cost;
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod disk;
mod indexes;
mod ingestion;
mod kills;
#[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
mod power_cuts;
mod races;
mod regained;
mod restarts;
mod store;
#[cfg(target_os = "linux")]
mod table_reads;

use std::ops::{Bound, Range};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use quorate::dynamo::replica::{self, MergeCause, MergeRequest, Place};
use quorate::kv::admin::*;
use quorate::node::{Config, Node};
use quorate::platform::storage::{Batch, Durability, Keyspace, Storage};
use quorate::protocol::causality::{self, MergeRules, Object, Payload, Supersedes, Write, encode_object};
use quorate::protocol::ring::Grid;
use quorate::protocol::types::{ActorId, Bucket, Key, ObjectId, PartitionId, Stamp, Wall};
use tempfile::TempDir;

use self::store::Store;
use crate::support::ports::free_addresses;
use crate::support::wait::until;
use crate::support::{cpu, embedded};

const KEYS: u64 = 10_000;
const PARTITION: PartitionId = PartitionId(0);
const TIMEOUT: Duration = Duration::from_secs(60);
const LONG_AGO: Wall = Wall(1_750_000_000_000);
const FAR_AHEAD: Wall = Wall(9_000_000_000_000);

fn bucket(name: &str) -> Bucket {
    Bucket::new(name).unwrap()
}

fn value(bytes: usize) -> Payload {
    Payload { value: Some(vec![b'v'; bytes].into()), ..Payload::default() }
}

/// Returns a value that cannot be compressed.
fn random_value(bytes: usize) -> Payload {
    let entropy = quorate::platform::env::Entropy::seeded(bytes as u64);
    let value: Vec<u8> = std::iter::repeat_with(|| entropy.u64().to_le_bytes()).flatten().take(bytes).collect();
    Payload { value: Some(value.into()), ..Payload::default() }
}

fn document(field: u64, padding: usize) -> Payload {
    let json = serde_json::json!({ "field": field, "padding": "p".repeat(padding) });
    Payload { value: Some(json.to_string().into()), ..Payload::default() }
}

fn expiring(at: Wall) -> Payload {
    Payload { expires_at: Some(at), ..value(10) }
}

fn tombstone() -> Payload {
    Payload::default()
}

fn id(name: &str, key: u64) -> ObjectId {
    ObjectId::new(bucket(name), Key::new(format!("k{key:06}")).unwrap())
}

/// Stores an old write on this node alone. A higher `version` replaces a lower one.
async fn merge(node: &Node, name: &str, key: u64, version: u64, payload: Payload) {
    node.replica().merge(merge_request(node, name, key, version, payload)).await.unwrap();
}

fn merge_request(node: &Node, name: &str, key: u64, version: u64, payload: Payload) -> MergeRequest {
    let layout = node.layouts().newest().unwrap();
    let id = id(name, key);
    let settings = layout.settings(&id.bucket);
    let rules = MergeRules::default();
    let write = Write { payload, supersedes: Supersedes::Seen, request: None };
    let stamp = Stamp(Stamp::at(LONG_AGO).0 + version);
    let object = causality::write(&Object::new(), write, ActorId(7), stamp, Stamp::default(), &rules).object;
    MergeRequest {
        place: Place::of(layout.grid(), &id, settings.generation),
        record: encode_object(&object),
        rules,
        class: layout.class_of(settings),
        flush: false,
        cause: MergeCause::Repair,
        epoch: node.replica().gc().epoch(PARTITION),
    }
}

/// A stopped node of a cluster, by default with one partition.
struct Machine {
    config: Config,
    directory: TempDir,
}

struct Running {
    node: Node,
    store: Arc<Store>,
    machine: Machine,
}

impl Machine {
    fn new(name: &str, seeds: Vec<String>) -> Self {
        let mut config = embedded::config(name, &free_addresses(1)[0], seeds);
        config.cluster.partitions = 1;
        config.node.durability = Durability::Os;
        Self { config, directory: tempfile::tempdir().unwrap() }
    }

    fn joining(member: &Running) -> Self {
        let mut machine = Self::new("n2", vec![member.machine.config.node.peer_address.clone()]);
        machine.config.cluster = member.machine.config.cluster.clone();
        machine
    }

    fn store_path(&self) -> std::path::PathBuf {
        self.directory.path().join(quorate::platform::storage::rocks::DIRECTORY)
    }

    async fn start_with(self, prepare: impl FnOnce(&Store)) -> Running {
        let store = Store::open(self.directory.path());
        prepare(&store);
        let node = Node::builder().config(self.config.clone()).storage(store.clone()).start().await.unwrap();
        Running { node, store, machine: self }
    }

    /// Starts a node whose store can also compact and ingest table files.
    async fn start_with_files(self) -> Running {
        self.start_with(|store| store.enable_ingestion(|_, _| true)).await
    }

    async fn start(self) -> Running {
        let running = self.start_with(|_| {}).await;
        running.wait_for_workers().await;
        running
    }

    /// Removes all that release 0.5.0 did not write.
    fn remove_census(self) -> Self {
        let store = Store::open(self.directory.path());
        let mut batch = Batch::new();
        batch.delete(Keyspace::Meta, "census/run");
        for row in store.scan(Keyspace::Merkle, Bound::Included(&[0xff]), Bound::Unbounded) {
            batch.delete(Keyspace::Merkle, row.unwrap().0);
        }
        store.commit(batch, Durability::Flush).unwrap();
        self
    }
}

impl Running {
    /// Starts a single node with values in the bucket `large`.
    async fn with_keys(keys: u64) -> Self {
        let running = Machine::new("n1", Vec::new()).start().await;
        running.fill("large", 0..keys, value(10)).await;
        running
    }

    /// Like [`Self::with_keys`], but each key expires in another hour, and so has a Merkle leaf of its own.
    async fn with_leaves(keys: u64) -> Self {
        let running = Self::with_keys(0).await;
        let write = |key| merge(&running.node, "large", key, 0, expiring(Wall(FAR_AHEAD.0 + key * 3_600_000)));
        futures_util::stream::iter(0..keys).for_each_concurrent(256, write).await;
        running.store.take_counts();
        running
    }

    async fn fill(&self, name: &str, keys: Range<u64>, payload: Payload) {
        let write = |key| merge(&self.node, name, key, 0, payload.clone());
        futures_util::stream::iter(keys).for_each_concurrent(256, write).await;
        self.store.take_counts();
    }

    async fn stop(self) -> Machine {
        let Self { node, store, machine } = self;
        let stopped = node.shutdown().await;
        assert!(stopped.is_ok() || store.is_killed(), "{stopped:?}");
        drop(node);
        until("the node has released its store", async || Arc::strong_count(&store) == 1).await;
        machine
    }

    async fn wait_for_workers(&self) {
        self.node.wait_until_serving().await;
        until("the workers have started", async || self.node.scrub_report().is_some()).await;
    }

    fn steer(&self, worker: &str, command: WorkerCommand) {
        self.node.steer(worker, command).unwrap();
    }

    fn metric(&self, name: &str) -> Option<f64> {
        self.node.metrics_text().lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
    }

    fn is_counted(&self) -> bool {
        self.metric("quorate_uncounted_partitions") == Some(0.0)
    }

    fn keys(&self) -> u64 {
        self.store.rocks.scan(Keyspace::Index, Bound::Unbounded, Bound::Unbounded).count() as u64
    }

    /// Runs expiry and tombstone GC until `keys` are left.
    async fn remove_due_keys(&self, keys: u64) {
        let is_done = async || {
            self.steer("expiry", WorkerCommand::Run);
            self.steer("collection", WorkerCommand::Run);
            self.keys() == keys
        };
        until("the due keys are removed", is_done).await;
    }

    async fn set_n(&self, name: &str, n: u8) {
        self.configure(name, serde_json::json!({ "n": n })).await;
    }

    async fn configure(&self, name: &str, settings: serde_json::Value) {
        let etag = self.node.bucket(&bucket(name)).unwrap().etag;
        let precondition = Precondition { absent: etag.is_none(), matches: etag };
        let spec = serde_json::from_value(settings).unwrap();
        self.node.set_bucket(bucket(name), spec, precondition, TIMEOUT).await.unwrap();
    }

    async fn wait_until_reclassified(&self, name: &str) {
        let layout = self.node.layouts().newest().unwrap();
        let class = layout.class_of(layout.settings(&bucket(name)));
        assert_ne!(class, 0);
        let wanted = Arc::new([(bucket(name), class)].into());
        let wrong = async || self.node.replica().upkeep().misclassified_buckets(PARTITION, Arc::clone(&wanted)).await;
        until("the bucket is in its new Merkle tree", async || wrong().await.unwrap().is_empty()).await;
        let has_moved = |leaves: replica::Leaves| leaves.keys().all(|leaf| leaf[4..6] == class.to_be_bytes());
        until("all leaves have moved", async || {
            has_moved(self.node.replica().upkeep().leaves(PARTITION).await.unwrap())
        })
        .await;
    }

    /// Runs a scrub, which must find nothing.
    async fn scrub(&self) {
        let passes = || self.node.metrics().scrub.passes.get();
        let before = passes();
        let began = || self.node.scrub_report().unwrap().began;
        let earlier = began();
        // A worker misses a command that arrives before its task has first run.
        let has_begun = async || {
            if began() == earlier {
                self.steer("scrub", WorkerCommand::Run);
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            began() != earlier
        };
        until("the scrub begins", has_begun).await;
        until("the scrub ends", async || passes() > before).await;
        let report = self.node.scrub_report().unwrap();
        assert_eq!(report.found + report.index + report.disagreed + report.leaves + report.gaps, 0, "{report:?}");
    }

    fn audit(&self) -> replica::Audit {
        replica::audit(&self.store.rocks, Grid::new(1).unwrap()).unwrap()
    }

    /// Checks the derived rows against the records, and stops the node.
    async fn finish(self) {
        embedded::audit(&self.node, self.machine.config.cluster.partitions);
        self.stop().await;
    }
}
