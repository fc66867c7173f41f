//! The limits of a spec, and the rules that involve several keys.

use std::fmt::Display;
use std::time::Duration;

use super::sweep::resolve;
use super::{
    Fault, FaultKind, FaultTarget, NodeIndex, Share, Size, Spec, SpecError, Sweep, Time, Topology, Workload, list_names,
};

const MAX_N: u8 = 9;
const MAX_NODES: usize = Topology::MAX_NODES;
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
        self.sweep.check(self.region_count())?;
        match &self.regions {
            Some(topology) => self.check_regions(topology)?,
            None => self.check_one_region()?,
        }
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
        let n = self.sweep.largest_n();
        let fits = (usize::from(n)..=MAX_NODES).contains(&nodes);
        ensure(fits, "nodes", format!("must be from the largest N ({n}) to {MAX_NODES}, got {nodes}"))?;
        let problem = "applies only to a cluster with regions; set `regions`, such as eu=3,us=3";
        ensure(self.network.wan.is_none(), "network.wan", problem)?;
        ensure(self.workload.clients.is_empty(), "workload.clients", problem)
    }

    fn check_regions(&self, topology: &Topology) -> Result<(), SpecError> {
        let n = self.sweep.largest_n();
        if let Some(small) = topology.regions().iter().find(|region| region.nodes.len() < usize::from(n)) {
            let problem = format!(
                "each region stores N replicas, so {} needs {n} nodes and has {}; add nodes or lower N",
                small.name,
                small.nodes.len()
            );
            return Err(invalid("regions", problem));
        }
        for name in &self.workload.clients {
            topology.find(name).map_err(|error| invalid("workload.clients", error.to_string()))?;
        }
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
                ensure(self.region_count() == 1, "network.wan", problem)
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
}

impl Sweep {
    fn check(&self, regions: u8) -> Result<(), SpecError> {
        let lengths = [("n", self.n.len()), ("sloppy", self.sloppy.len()), ("read_repair", self.read_repair.len())];
        for (name, length) in lengths {
            let fits = (1..=usize::from(MAX_N)).contains(&length);
            ensure(fits, &format!("sweep.{name}"), format!("must list 1 to {MAX_N} values, got {length}"))?;
        }
        self.n.iter().try_for_each(|n| in_range("sweep.n", *n, 1, MAX_N))?;
        let n = self.largest_n();
        for (key, levels) in [("sweep.r", &self.r), ("sweep.w", &self.w)] {
            if let Some(level) = levels.iter().find(|level| resolve(**level, n, regions).is_none()) {
                let allowed = match regions {
                    1 => format!("1 to N ({n}), quorum or all"),
                    _ => format!(
                        "1 to {} (N in all regions together), local_one, local_quorum, quorum, each_quorum or all",
                        usize::from(n) * usize::from(regions)
                    ),
                };
                return Err(invalid(key, format!("must be {allowed}, got {level}")));
            }
        }
        let count = self.settings(regions).len();
        ensure(count > 0, "sweep.read_repair", "sync cannot be combined with sloppy quorums; use async")?;
        ensure(
            count <= MAX_SETTINGS,
            "sweep",
            format!("has {count} settings; list fewer values, for at most {MAX_SETTINGS}"),
        )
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
