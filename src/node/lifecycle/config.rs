//! Node configuration: the shared `[cluster]` settings and the per-node `[node]` settings, validated before startup.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use thiserror::Error;

use crate::dynamo::coordinator::CoordinatorLimits;
use crate::dynamo::replica::Reserve;
use crate::platform::storage::Durability;
use crate::protocol::quorum::Level;
use crate::protocol::ring::bootstrap::max_initial_members;

/// Settings shared by all nodes of a cluster. Peers compare them in the handshake.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterConfig {
    /// Human-readable cluster name.
    pub name: String,
    /// Number of ring partitions. A power of two, fixed when the cluster is created.
    pub partitions: u32,
    /// The highest replication factor that a bucket may use.
    pub replicas_max: u8,
    /// Default replication factor.
    pub n: u8,
    /// Default read consistency level for HTTP requests.
    pub r: Level,
    /// Default write consistency level for HTTP requests.
    pub w: Level,
    /// Maximum clock difference between nodes that coordinate writes.
    pub max_clock_drift: Duration,
    /// Retention of idempotency keys, measured by the object's own timestamps.
    pub idempotency_window: Duration,
    /// Cluster secrets. The first signs and all verify. Without any, the node listens only on loopback by default.
    pub secrets: Vec<Vec<u8>>,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            name: "quorate".into(),
            partitions: 1024,
            replicas_max: 5,
            n: 3,
            r: Level::Quorum,
            w: Level::Quorum,
            max_clock_drift: Duration::from_millis(500),
            idempotency_window: CoordinatorLimits::default().idempotency_window,
            secrets: Vec::new(),
        }
    }
}

impl fmt::Debug for ClusterConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterConfig")
            .field("name", &self.name)
            .field("partitions", &self.partitions)
            .field("n", &self.n)
            .field("r", &self.r)
            .field("w", &self.w)
            .field("secrets", &self.secrets.len())
            .finish_non_exhaustive()
    }
}

/// Settings specific to one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeConfig {
    /// Human-readable node name, unique in the cluster.
    pub name: String,
    /// The `host:port` advertised to peers.
    pub peer_address: String,
    /// The `host:port` advertised for clients. This setting does not open a listener.
    pub client_address: String,
    /// The region in which the node joins. From then on, the layout determines its region.
    pub region: String,
    /// The zone in which the node joins. From then on, the layout determines its zone.
    pub zone: String,
    /// This node's share of the partitions, relative to the other nodes' weights.
    pub weight: u32,
    /// Peer addresses for bootstrapping or joining the cluster; use the same list on all nodes. Empty means a
    /// single-node cluster.
    pub seeds: Vec<String>,
    /// Number of nodes needed to bootstrap the cluster. Defaults to the number of seeds, or 3 in a fleet. It may exceed
    /// that number if a seed's name has several addresses.
    pub bootstrap_expect: Option<usize>,
    /// The durability that a write has when it is acknowledged.
    pub durability: Durability,
    /// Free disk space reserved for deletes and compaction.
    pub disk_reserve: Reserve,
    /// Number of storage threads.
    pub storage_threads: usize,
    /// The kernel's boot ID, used to distinguish a reboot from a process restart.
    pub machine_boot: String,
    /// Maximum size of a value in bytes.
    pub max_value: usize,
    /// Size in bytes of the cache of recently read records. Zero disables it.
    pub record_cache: usize,
    /// Bytes of memory for RocksDB's blocks, indexes and filters.
    pub block_cache: usize,
    /// Maximum number of siblings per object, enforced on client writes.
    pub max_siblings: u32,
    /// Maximum size in bytes of an object with all its siblings, enforced on client writes.
    pub max_object: usize,
    /// Maximum number of operations that this node coordinates at once.
    pub max_operations: usize,
    /// Rate limit for incoming partition transfers, in bytes per second. Zero means unlimited.
    pub transfer_rate: usize,
    /// Maximum total size in bytes of the hints on this node. Zero disables hints.
    pub max_hint_bytes: usize,
    /// Retention period for hints.
    pub hint_window: Duration,
    /// Rate limit for hinted handoff, in bytes per second. Zero means unlimited.
    pub hint_rate: usize,
    /// Interval between anti-entropy runs for each partition and pair of owners.
    pub repair_interval: Duration,
    /// Rate limit for anti-entropy repairs, in bytes per second. Zero means unlimited.
    pub repair_rate: usize,
    /// Interval between scrubs, which read and verify all local data.
    pub scrub_interval: Duration,
    /// Rate limit for scrub reads, in bytes per second. Zero means unlimited.
    pub scrub_rate: usize,
    /// GC grace period: the minimum age of a tombstone before it is removed.
    pub collect_linger: Duration,
    /// Whether new and wiped nodes are admitted automatically. On a node that is not yet a member, whether it may be
    /// admitted automatically.
    pub auto_join: bool,
    /// Latency from which a request is logged as slow. Zero disables the slow request log.
    pub slow: Duration,
}

impl Default for NodeConfig {
    fn default() -> Self {
        Self {
            name: "node".into(),
            peer_address: "127.0.0.1:7402".into(),
            client_address: "127.0.0.1:7400".into(),
            region: "default".into(),
            zone: "default".into(),
            weight: 100,
            seeds: Vec::new(),
            bootstrap_expect: None,
            durability: Durability::Flush,
            disk_reserve: Reserve::default(),
            storage_threads: 2,
            machine_boot: String::new(),
            max_value: 1 << 20,
            record_cache: 32 << 20,
            block_cache: 32 << 20,
            max_siblings: 64,
            max_object: 4 << 20,
            max_operations: CoordinatorLimits::default().operations,
            transfer_rate: 64 << 20,
            repair_interval: Duration::from_secs(3600),
            repair_rate: 16 << 20,
            scrub_interval: Duration::from_secs(7 * 24 * 3600),
            scrub_rate: 8 << 20,
            collect_linger: Duration::from_secs(3600),
            max_hint_bytes: 256 << 20,
            hint_window: Duration::from_secs(3 * 3600),
            hint_rate: 64 << 20,
            auto_join: true,
            slow: Duration::from_millis(500),
        }
    }
}

/// The complete configuration of a node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Config {
    /// Settings shared by all nodes.
    pub cluster: ClusterConfig,
    /// Settings specific to this node.
    pub node: NodeConfig,
}

/// An invalid setting and the rule that it breaks.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{entry}: {problem}")]
pub struct ConfigError {
    /// The setting's name in the configuration file.
    pub entry: &'static str,
    /// The other setting involved, if two settings conflict.
    pub against: Option<&'static str>,
    /// A description of the problem and the accepted values.
    pub problem: String,
}

impl ConfigError {
    /// Creates an error for one setting.
    #[must_use]
    pub fn new(entry: &'static str, problem: impl Into<String>) -> Self {
        Self { entry, against: None, problem: problem.into() }
    }

    /// Adds the setting with which the invalid one conflicts.
    #[must_use]
    pub fn conflicting_with(self, entry: &'static str) -> Self {
        Self { against: Some(entry), ..self }
    }
}

/// Upper bound for `max_object`. Timeouts and peer queues are sized for it, although merged siblings may exceed it.
const LARGEST_OBJECT: usize = 16 << 20;
/// Below this size, RocksDB rereads table indexes and filters for every record.
const SMALLEST_BLOCK_CACHE: usize = 1 << 20;
/// Below this size, the cache's shards are too small to store anything.
const SMALLEST_RECORD_CACHE: usize = 16 << 10;
/// Upper bound for `max_operations`. Even queued operations use memory.
const MAX_OPERATIONS: usize = 1_000_000;
/// Maximum length of a label or address, so that all fit in a handshake.
const LONGEST_LABEL: usize = 255;
const CLOCK_DRIFT_RANGE: RangeInclusive<Duration> = Duration::from_millis(2)..=Duration::from_secs(60);
const REPAIR_INTERVAL_RANGE: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(30 * 24 * 3600);
const SCRUB_INTERVAL_RANGE: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(365 * 24 * 3600);
const GC_GRACE_RANGE: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(365 * 24 * 3600);
const HINT_WINDOW_RANGE: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(30 * 24 * 3600);
const IDEMPOTENCY_WINDOW_RANGE: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(24 * 3600);

impl Config {
    /// Validates each setting and the constraints between settings.
    pub fn check(&self) -> Result<(), ConfigError> {
        self.cluster.check()?;
        self.node.check()
    }

    /// Returns a hash of the settings that must match for safety. Nodes with different hashes reject each other.
    #[must_use]
    pub fn cluster_settings(&self) -> u64 {
        let ClusterConfig { partitions, replicas_max, max_clock_drift, idempotency_window, .. } = &self.cluster;
        let settings =
            format!("{partitions} {replicas_max} {} {}", max_clock_drift.as_micros(), idempotency_window.as_micros());
        let mut half = [0; 8];
        half.copy_from_slice(&blake3::hash(settings.as_bytes()).as_bytes()[..8]);
        u64::from_be_bytes(half).max(1)
    }

    /// Returns the settings that should match on all nodes but are safe to differ. `quorate status` reports
    /// differences.
    #[must_use]
    pub fn cluster_defaults(&self) -> String {
        let ClusterConfig { name, n, r, w, .. } = &self.cluster;
        format!("name={name:?} n={n} r={r} w={w}")
    }
}

fn ensure(right: bool, entry: &'static str, problem: impl FnOnce() -> String) -> Result<(), ConfigError> {
    if right { Ok(()) } else { Err(ConfigError::new(entry, problem())) }
}

fn check_duration(entry: &'static str, time: Duration, range: &RangeInclusive<Duration>) -> Result<(), ConfigError> {
    ensure(range.contains(&time), entry, || format!("must be {:?} to {:?}, got {time:?}", range.start(), range.end()))
}

impl ClusterConfig {
    fn check(&self) -> Result<(), ConfigError> {
        let q = self.partitions;
        let max = self.replicas_max;
        let n = self.n;
        let plain = (1..=LONGEST_LABEL).contains(&self.name.len()) && !self.name.chars().any(char::is_control);
        ensure(plain, "cluster.name", || format!("must be 1 to {LONGEST_LABEL} bytes without control characters"))?;
        ensure(q.is_power_of_two() && q <= 65_536, "cluster.partitions", || {
            format!("must be a power of two from 1 to 65536, got {q}")
        })?;
        ensure((1..=16).contains(&max), "cluster.replicas_max", || format!("must be 1 to 16, got {max}"))?;
        if !(1..=max).contains(&n) {
            let problem = format!("must be 1 to cluster.replicas_max ({max}), got {n}");
            return Err(ConfigError::new("cluster.n", problem).conflicting_with("cluster.replicas_max"));
        }

        for (entry, level) in [("cluster.r", self.r), ("cluster.w", self.w)] {
            ensure(level != Level::Any, entry, || {
                "got any, which can be set only per request or per bucket because a hint alone satisfies it; \
                 use one instead"
                    .into()
            })?;
            if level.number().is_some_and(|count| count == 0 || count > usize::from(n)) {
                let problem = format!("must be 1 to cluster.n ({n}), or quorum or all, got {level}");
                return Err(ConfigError::new(entry, problem).conflicting_with("cluster.n"));
            }
        }

        check_duration("cluster.max_clock_drift", self.max_clock_drift, &CLOCK_DRIFT_RANGE)?;
        check_duration("cluster.idempotency.window", self.idempotency_window, &IDEMPOTENCY_WINDOW_RANGE)?;
        ensure(self.secrets.iter().all(|secret| secret.len() >= 16), "cluster.secret_file", || {
            let shortest = self.secrets.iter().map(Vec::len).min().unwrap_or_default();
            format!("each line must be a secret of at least 16 bytes, got one of {shortest}")
        })
    }
}

impl NodeConfig {
    fn check(&self) -> Result<(), ConfigError> {
        let labels = [
            ("node.name", &self.name),
            ("node.region", &self.region),
            ("node.zone", &self.zone),
            ("node.advertise", &self.peer_address),
            ("node.advertise_client", &self.client_address),
        ];
        for (entry, text) in labels {
            let right = (1..=LONGEST_LABEL).contains(&text.len());
            ensure(right, entry, || format!("must be 1 to {LONGEST_LABEL} bytes, got {}", text.len()))?;
        }

        ensure(self.weight >= 1, "node.weight", || "must be at least 1, got 0".into())?;
        let reserve = self.disk_reserve;
        ensure(!matches!(reserve, Reserve::Percent(51..)), "node.disk_reserve", || {
            format!("must be a size, or at most 50%, got {reserve}")
        })?;
        ensure(self.storage_threads >= 1, "node.storage_threads", || "must be at least 1, got 0".into())?;
        let records = self.record_cache;
        ensure(records == 0 || records >= SMALLEST_RECORD_CACHE, "node.cache.records", || {
            format!("must be 0B (disabled) or at least {SMALLEST_RECORD_CACHE}B, got {records}B")
        })?;
        let blocks = self.block_cache;
        ensure(blocks >= SMALLEST_BLOCK_CACHE, "node.cache.blocks", || {
            format!("must be at least {SMALLEST_BLOCK_CACHE}B to fit the indexes of a small store, got {blocks}B")
        })?;

        let value = self.max_value;
        let object = self.max_object;
        ensure(value >= 1, "node.limits.max_value", || "must be at least 1B, got 0B".into())?;
        ensure(object <= LARGEST_OBJECT, "node.limits.max_object", || {
            format!("must be at most {LARGEST_OBJECT}B to fit in a peer message, got {object}B")
        })?;
        if object < value {
            let problem = format!("must be at least node.limits.max_value ({value}B), got {object}B");
            return Err(ConfigError::new("node.limits.max_object", problem).conflicting_with("node.limits.max_value"));
        }

        check_duration("node.repair.interval", self.repair_interval, &REPAIR_INTERVAL_RANGE)?;
        check_duration("node.scrub.interval", self.scrub_interval, &SCRUB_INTERVAL_RANGE)?;
        check_duration("node.collect.linger", self.collect_linger, &GC_GRACE_RANGE)?;
        ensure(self.max_siblings >= 1, "node.limits.max_siblings", || "must be at least 1, got 0".into())?;
        let requests = self.max_operations;
        ensure((1..=MAX_OPERATIONS).contains(&requests), "node.limits.requests", || {
            format!("must be 1 to {MAX_OPERATIONS}, got {requests}")
        })?;
        check_duration("node.hints.window", self.hint_window, &HINT_WINDOW_RANGE)?;
        self.check_seeds()
    }

    fn check_seeds(&self) -> Result<(), ConfigError> {
        let mut known = BTreeSet::new();
        if let Some(twice) = self.seeds.iter().find(|seed| !known.insert(*seed)) {
            return Err(ConfigError::new("node.seeds", format!("must not contain duplicates, got {twice} twice")));
        }

        let seeds = self.seeds.len();
        match self.bootstrap_expect {
            Some(expect) if expect == 0 || expect > max_initial_members(&self.seeds) => {
                let problem = format!("must be 1 to the number of node.seeds ({seeds}), got {expect}");
                Err(ConfigError::new("node.bootstrap_expect", problem).conflicting_with("node.seeds"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_config_is_valid() {
        assert_eq!(Config::default().check(), Ok(()));
    }

    #[test]
    fn validation_errors_name_the_setting_and_its_value() {
        type Breaks = fn(&mut Config);
        let broken: [(&str, Breaks); 31] = [
            ("cluster.partitions", |c| c.cluster.partitions = 1000),
            ("cluster.replicas_max", |c| c.cluster.replicas_max = 0),
            ("cluster.n", |c| c.cluster.n = 6),
            ("cluster.n", |c| c.cluster.n = 0),
            ("cluster.r", |c| c.cluster.r = Level::Any),
            ("cluster.w", |c| c.cluster.w = Level::Any),
            ("cluster.w", |c| c.cluster.w = Level::Count(4)),
            ("cluster.r", |c| (c.cluster.n, c.cluster.r) = (2, Level::Three)),
            ("cluster.max_clock_drift", |c| c.cluster.max_clock_drift = Duration::ZERO),
            ("cluster.max_clock_drift", |c| c.cluster.max_clock_drift = Duration::from_secs(61)),
            ("cluster.idempotency.window", |c| c.cluster.idempotency_window = Duration::ZERO),
            ("cluster.secret_file", |c| c.cluster.secrets = vec![b"short".to_vec()]),
            ("node.weight", |c| c.node.weight = 0),
            ("node.disk_reserve", |c| c.node.disk_reserve = Reserve::Percent(51)),
            ("node.cache.records", |c| c.node.record_cache = 1),
            ("node.cache.blocks", |c| c.node.block_cache = 4096),
            ("node.limits.max_value", |c| c.node.max_value = 0),
            ("node.repair.interval", |c| c.node.repair_interval = Duration::ZERO),
            ("node.scrub.interval", |c| c.node.scrub_interval = Duration::ZERO),
            ("node.collect.linger", |c| c.node.collect_linger = Duration::ZERO),
            ("node.limits.max_object", |c| c.node.max_object = 10),
            ("node.limits.max_object", |c| c.node.max_object = (16 << 20) + 1),
            ("node.limits.max_siblings", |c| c.node.max_siblings = 0),
            ("node.limits.requests", |c| c.node.max_operations = 0),
            ("node.hints.window", |c| c.node.hint_window = Duration::ZERO),
            ("node.bootstrap_expect", |c| c.node.bootstrap_expect = Some(4)),
            ("node.bootstrap_expect", |c| c.node.bootstrap_expect = Some(0)),
            ("node.seeds", |c| c.node.seeds = vec!["a:1".into(), "b:1".into(), "a:1".into()]),
            ("node.name", |c| c.node.name.clear()),
            ("node.zone", |c| c.node.zone.clear()),
            ("node.region", |c| c.node.region = "r".repeat(256)),
        ];
        for (entry, breaks) in broken {
            let mut config = Config::default();
            breaks(&mut config);
            let error = config.check().unwrap_err();
            assert_eq!(error.entry, entry, "{error}");
            assert!(error.problem.contains("got "), "{error} does not include the given value");
        }
    }

    #[test]
    fn each_cluster_setting_affects_either_the_safety_hash_or_the_defaults() {
        type Changes = fn(&mut ClusterConfig);
        let mut safety = 0;
        let mut preference = 0;
        let changes: [Changes; 8] = [
            |c| c.partitions = 16,
            |c| c.replicas_max = 3,
            |c| c.max_clock_drift = Duration::from_secs(1),
            |c| c.idempotency_window = Duration::from_secs(1),
            |c| c.name = "other".into(),
            |c| c.n = 2,
            |c| c.r = Level::One,
            |c| c.w = Level::All,
        ];
        let ours = Config::default();
        for change in changes {
            let mut theirs = Config::default();
            change(&mut theirs.cluster);
            let differs = (
                ours.cluster_settings() != theirs.cluster_settings(),
                ours.cluster_defaults() != theirs.cluster_defaults(),
            );
            assert!(differs.0 != differs.1, "{theirs:?}");
            safety += usize::from(differs.0);
            preference += usize::from(differs.1);
        }
        assert_eq!((safety, preference), (4, 4));
    }
}
