//! The limits of a spec, and the rules that involve several keys.

use std::fmt::Display;
use std::time::Duration;

use super::sweep::DEFAULT_N;
use super::{
    Fault, FaultKind, FaultTarget, NodeIndex, ReadRepair, ReplicaChoice, Replicas, Share, Size, Spec, SpecError, Time,
    Topology, Workload, list_names,
};
use crate::protocol::quorum::Level;

const MAX_N: u8 = 9;
/// The most nodes that the lab starts. Their heartbeats cost time with the square of their number.
pub(crate) const MAX_NODES: usize = 64;
const MAX_SETTINGS: usize = 200;
const MAX_FAULTS: usize = 16;
const MAX_NAME_CHARS: usize = 100;
/// Limits that bound the memory needed to measure one setting.
const MAX_REQUESTS: f64 = 1e6;
const MAX_PROBES: usize = 200_000;
const MAX_DATA_BYTES: usize = 128 << 20;

impl Spec {
    /// Returns the first rule that the spec breaks.
    pub(crate) fn check(&self) -> Result<(), SpecError> {
        check_name("name", &self.name)?;
        // TOML integers are signed.
        in_range("seed", self.seed, 0, i64::MAX.unsigned_abs())?;
        match &self.regions {
            Some(topology) => self.check_regions(topology)?,
            None => self.check_one_region()?,
        }
        self.check_sweep()?;
        self.workload.check()?;
        in_range("network.loss", self.network.loss, Share { percent: 0.0 }, Share { percent: 50.0 })?;
        in_range("disk.flush", self.disk.flush, ms(0), ms(1000))?;
        in_range("probes.count", self.probes.count.unwrap_or(0), 0, MAX_PROBES)?;
        self.probes.window.map_or(Ok(()), |window| in_range("probes.window", window, ms(1), ms(10_000)))?;
        ensure(self.faults.len() <= MAX_FAULTS, "faults", format!("must have at most {MAX_FAULTS} entries"))?;
        self.faults.iter().enumerate().try_for_each(|(index, fault)| self.check_fault(index, fault))
    }

    fn check_one_region(&self) -> Result<(), SpecError> {
        let nodes = self.node_count();
        if self.nodes.is_some() && !self.is_existing_cluster {
            in_range("nodes", nodes, 1, MAX_NODES)?;
        }

        let problem = "applies only to a cluster with regions; set `regions`, such as eu=3,us=3";
        ensure(self.network.wan.is_none(), "network.wan", problem)?;
        ensure(self.workload.clients.is_empty(), "workload.clients", problem)
    }

    fn check_regions(&self, topology: &Topology) -> Result<(), SpecError> {
        self.check_clients(topology)?;
        if self.is_existing_cluster {
            return Ok(());
        }
        ensure(self.nodes.is_none(), "nodes", "cannot be combined with `regions`, which gives the number of nodes")?;
        let nodes = topology.nodes();
        ensure(nodes <= MAX_NODES, "regions", format!("must have at most {MAX_NODES} nodes in all, got {nodes}"))?;
        if let Some(name) = topology.names().find(|name| name.as_str().parse::<NodeIndex>().is_ok()) {
            return Err(invalid("regions", format!("{name} would also be the name of a node; rename the region")));
        }
        match &self.network.wan {
            Some(wan) => wan.check(topology).map_err(|error| invalid("network.wan", error.to_string())),
            None => {
                let problem = "must give the round trips between the regions, such as 80ms or eu:us=80ms";
                ensure(topology.regions().len() == 1, "network.wan", problem)
            }
        }
    }

    fn check_targets(&self, key: &str, fault: &Fault) -> Result<(), SpecError> {
        let nodes = self.node_count();
        let is_known = |target: &FaultTarget| match target {
            FaultTarget::Node(node) => node.0 < nodes,
            FaultTarget::Region(name) => self.regions.as_ref().is_some_and(|topology| topology.find(name).is_ok()),
        };
        let problem = match &self.regions {
            Some(topology) => {
                format!("must name nodes from n1 to n{nodes}, or regions: {}", list_names(topology.names()))
            }
            None => format!("must name nodes from n1 to n{nodes}; set `nodes` for a larger cluster, or `regions`"),
        };
        ensure(!fault.nodes.is_empty() && fault.nodes.iter().all(is_known), key, problem)?;
        let one_side = fault.kind == FaultKind::Partition && (0..nodes).all(|node| self.affects(fault, node));
        ensure(!one_side, key, "must list only one side of the partition")
    }

    fn check_fault(&self, index: usize, fault: &Fault) -> Result<(), SpecError> {
        let key = |name: &str| format!("faults[{index}].{name}");
        let nodes = self.node_count();
        let period = fault.period();
        let duration = self.workload.duration;
        fault.name.as_ref().map_or(Ok(()), |name| check_name(&key("name"), name))?;
        self.check_targets(&key("nodes"), fault)?;
        ensure(!period.is_empty(), &key("for"), "must be longer than 0s")?;
        let late = format!(
            "the fault ends at {}, after the workload ({duration}); move it or raise workload.duration",
            Time(period.end)
        );
        ensure(period.end <= duration.0, &key("at"), late)?;
        match (matches!(fault.kind, FaultKind::Slow | FaultKind::SlowDisk), fault.by) {
            (true, Some(by)) => in_range(&key("by"), by, ms(0), ms(60_000))?,
            (true, None) => return Err(invalid(&key("by"), "a slow node or disk needs its extra delay, such as 50ms")),
            (false, by) => ensure(by.is_none(), &key("by"), "applies only to a slow node or disk; remove it")?,
        }
        let collides = |exclusive: fn(FaultKind) -> bool| {
            self.faults[..index].iter().filter(|other| exclusive(fault.kind) && exclusive(other.kind)).any(|other| {
                let overlaps = other.at.0 <= period.end && period.start <= other.period().end;
                overlaps && (0..nodes).any(|node| self.affects(fault, node) && self.affects(other, node))
            })
        };
        let stopped = collides(|kind| matches!(kind, FaultKind::Crash | FaultKind::Pause));
        ensure(!stopped, &key("at"), "overlaps another crash or pause of the same node; leave a gap between them")?;
        let same_disk = collides(|kind| kind == FaultKind::Crash || kind.delays_flushes());
        ensure(!same_disk, &key("at"), "overlaps a crash or disk fault of the same node; leave a gap between them")
    }

    fn check_clients(&self, topology: &Topology) -> Result<(), SpecError> {
        const KEY: &str = "workload.clients";
        let clients = &self.workload.clients;
        for region in clients {
            topology.find(&region.name).map_err(|error| invalid(KEY, error.to_string()))?;
        }

        let shares: Vec<f64> = clients.iter().filter_map(|region| Some(region.share?.percent)).collect();
        if shares.is_empty() {
            return Ok(());
        }
        let lists_each_once = topology.names().all(|name| clients.iter().filter(|one| one.name == *name).count() <= 1);
        // Rounded shares, such as three of 33%, miss the total slightly.
        let adds_up = (shares.iter().sum::<f64>() - 100.0).abs() <= shares.len() as f64 / 2.0;
        let problem = "must give each listed region one share, and 100% in all, such as eu=80%,us=20%";
        ensure(shares.len() == clients.len() && lists_each_once && adds_up, KEY, problem)
    }

    fn check_sweep(&self) -> Result<(), SpecError> {
        let sweep = &self.sweep;
        let lengths = [("n", sweep.n.len()), ("sloppy", sweep.sloppy.len()), ("read_repair", sweep.read_repair.len())];
        for (name, length) in lengths {
            let fits = (1..=usize::from(MAX_N)).contains(&length);
            ensure(fits, &format!("sweep.{name}"), format!("must list 1 to {MAX_N} values, got {length}"))?;
        }
        sweep.n.iter().try_for_each(|choice| self.check_replicas(choice))?;

        let most = self.replica_choices().map(Replicas::total).max().unwrap_or(0);
        for (key, levels) in [("sweep.r", &sweep.r), ("sweep.w", &sweep.w)] {
            let fits = |level| self.replica_choices().any(|replicas| self.resolve(level, replicas).is_some());
            let Some(level) = levels.iter().find(|level| !fits(**level)) else { continue };
            let problem = match level {
                Level::LocalOne | Level::LocalQuorum => {
                    format!("{level} needs a replica in each region with clients; change N or the clients")
                }
                _ if self.region_sizes().len() == 1 => format!("must be 1 to N ({most}), quorum or all, got {level}"),
                _ => format!(
                    "must be 1 to {most} (N in all regions together), local_one, local_quorum, quorum, each_quorum or \
                     all, got {level}"
                ),
            };
            return Err(invalid(key, problem));
        }

        let only_sloppy = sweep.sloppy.iter().all(|sloppy| sloppy.0);
        let only_sync = sweep.read_repair.iter().all(|mode| *mode == ReadRepair::Sync);
        ensure(
            !(only_sloppy && only_sync),
            "sweep.read_repair",
            "sync cannot be combined with sloppy quorums; use async",
        )?;

        let count = self.settings().len();
        ensure(count > 0, "sweep", "has no N with enough replicas for both a listed R and a listed W")?;
        let problem = format!("has {count} settings; list fewer values, for at most {MAX_SETTINGS}");
        ensure(count <= MAX_SETTINGS, "sweep", problem)
    }

    fn check_replicas(&self, choice: &ReplicaChoice) -> Result<(), SpecError> {
        const KEY: &str = "sweep.n";
        in_range(KEY, choice.largest(), 1, MAX_N)?;

        match (choice, &self.regions) {
            (ReplicaChoice::InEachRegion(n), regions) => {
                let nodes = self.region_sizes().into_iter().max().unwrap_or(0);
                let place = if regions.is_some() { "regions of at most" } else { "a cluster of" };
                let problem = format!("cannot measure N = {n} on {place} {nodes} nodes; use {nodes} or less");
                // The default must suit every cluster.
                ensure(usize::from(*n) <= nodes || *n == DEFAULT_N, KEY, problem)
            }
            (ReplicaChoice::ByRegion(_), None) => Err(invalid(KEY, "names regions, but the cluster has none")),
            (ReplicaChoice::ByRegion(counts), Some(topology)) => {
                for (name, count) in counts {
                    let nodes = topology.find(name).map_err(|error| invalid(KEY, error.to_string()))?.nodes.len();
                    let problem = format!("{name} has {nodes} nodes, so it cannot store {count} replicas");
                    ensure(usize::from(*count) <= nodes, KEY, problem)?;
                }

                let has_all = topology.names().all(|name| choice.count_in(Some(name)).is_some());
                let problem =
                    format!("must give one count for each of {}; 0 excludes a region", list_names(topology.names()));
                ensure(has_all && counts.len() == topology.regions().len(), KEY, problem)
            }
        }
    }
}

impl Workload {
    fn check(&self) -> Result<(), SpecError> {
        in_range("workload.duration", self.duration, ms(100), ms(3_600_000))?;
        in_range("workload.rate", self.rate, 1, 100_000)?;
        in_range("workload.keys", self.keys, 1, 100_000)?;
        in_range("workload.value_size", self.value_size, Size(8), Size(1 << 20))?;
        in_range("workload.timeout", self.timeout, ms(1), ms(30_000))?;
        let requests = f64::from(self.rate) * self.duration.0.as_secs_f64();
        let problem =
            format!("gives {requests:.0} requests, over the limit of {MAX_REQUESTS}; lower it or the duration");
        ensure(requests <= MAX_REQUESTS, "workload.rate", problem)?;
        let problem = format!("the keys would exceed {} MiB; use smaller values or fewer keys", MAX_DATA_BYTES >> 20);
        ensure(self.keys.saturating_mul(self.value_size.0) <= MAX_DATA_BYTES, "workload.value_size", problem)
    }
}

fn check_name(key: &str, name: &str) -> Result<(), SpecError> {
    let plain = (1..=MAX_NAME_CHARS).contains(&name.chars().count()) && !name.contains(char::is_control);
    ensure(plain, key, format!("must be 1 to {MAX_NAME_CHARS} characters, without control characters"))
}

fn in_range<T: PartialOrd + Display>(key: &str, value: T, min: T, max: T) -> Result<(), SpecError> {
    ensure(min <= value && value <= max, key, format!("must be {min} to {max}, got {value}"))
}

fn ensure(holds: bool, key: &str, problem: impl Into<String>) -> Result<(), SpecError> {
    if holds { Ok(()) } else { Err(invalid(key, problem)) }
}

fn invalid(key: &str, problem: impl Into<String>) -> SpecError {
    SpecError { key: key.to_owned(), problem: problem.into(), line: None }
}

const fn ms(millis: u64) -> Time {
    Time(Duration::from_millis(millis))
}
