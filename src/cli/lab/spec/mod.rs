//! The description of an experiment, with its defaults. `docs/guides/lab.md` explains each key.

mod check;
mod delay;
mod fault;
mod file;
mod replicas;
mod setting;
mod survival;
mod sweep;
mod topology;
mod values;
mod workload;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;

pub(crate) use check::MAX_NODES;
pub(crate) use delay::Delay;
use fault::FaultTarget;
pub(crate) use fault::{Fault, FaultKind, NodeIndex};
pub(crate) use file::{SpecError, line_of};
pub(crate) use replicas::{ReplicaChoice, Replicas};
pub(crate) use setting::{Guarantees, Overlap, QuorumLevel, QuorumSetting, Serves};
pub(crate) use survival::{Loss, Survival};
pub(crate) use sweep::Sweep;
pub(crate) use topology::{MAX_ROUND_TRIP, Region, RegionName, RoundTrips, Topology, TopologyError, list_names};
pub(crate) use values::{KeyDistribution, ReadRepair, Share, Size, Switch, Time, ValueError};
pub(crate) use workload::{ClientRegion, Kind, Workload};

/// An experiment. Call [`Spec::check`] before running it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Spec {
    pub(crate) name: String,
    pub(crate) seed: u64,
    pub(crate) nodes: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) regions: Option<Topology>,
    /// Whether `regions` describes an existing cluster, whose size and round trips the lab does not choose.
    #[serde(skip)]
    pub(crate) is_existing_cluster: bool,
    pub(crate) sweep: Sweep,
    pub(crate) workload: Workload,
    pub(crate) network: NetworkSpec,
    pub(crate) disk: DiskSpec,
    pub(crate) probes: Probes,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) faults: Vec<Fault>,
}

impl Default for Spec {
    fn default() -> Self {
        Self {
            name: "experiment".into(),
            seed: 1,
            nodes: None,
            regions: None,
            is_existing_cluster: false,
            sweep: Sweep::default(),
            workload: Workload::default(),
            network: NetworkSpec::default(),
            disk: DiskSpec::default(),
            probes: Probes::default(),
            faults: Vec::new(),
        }
    }
}

impl Spec {
    /// Returns the cluster size. The default is the largest N, at least 3, plus two fallbacks for sloppy quorums.
    pub(crate) fn node_count(&self) -> usize {
        if let Some(topology) = &self.regions {
            return topology.nodes();
        }
        let fallbacks = if self.sweep.sloppy.iter().any(|sloppy| sloppy.0) { 2 } else { 0 };
        self.nodes.map_or(usize::from(self.sweep.largest_n().max(3)) + fallbacks, usize::from)
    }

    /// Returns the number of nodes in each region. A spec that names no regions has one.
    pub(crate) fn region_sizes(&self) -> Vec<usize> {
        match &self.regions {
            Some(topology) => topology.regions().iter().map(|region| region.nodes.len()).collect(),
            None => vec![self.node_count()],
        }
    }

    /// Returns the named regions that have clients.
    pub(crate) fn client_regions(&self) -> impl Iterator<Item = &Region> {
        self.regions.iter().flat_map(Topology::regions).filter(|region| self.workload.weight_of(&region.name) > 0.0)
    }

    /// Returns the positions of the regions that have clients.
    pub(crate) fn homes(&self) -> Vec<usize> {
        let Some(topology) = &self.regions else { return vec![0] };
        let homes = topology.names().enumerate().filter(|(_, name)| self.workload.weight_of(name) > 0.0);
        homes.map(|(home, _)| home).collect()
    }

    /// Returns the round trip that the distance between two nodes' regions adds.
    pub(crate) fn round_trip(&self, one: usize, other: usize) -> Duration {
        match (&self.regions, &self.network.wan) {
            (Some(topology), Some(wan)) => wan.between(topology.region_of(one), topology.region_of(other)),
            _ => Duration::ZERO,
        }
    }

    pub(crate) fn longest_round_trip(&self) -> Duration {
        let nodes = || 0..self.node_count();
        nodes().flat_map(|one| nodes().map(move |other| self.round_trip(one, other))).max().unwrap_or_default()
    }

    /// Returns whether a fault names a node or its region.
    pub(crate) fn affects(&self, fault: &Fault, node: usize) -> bool {
        fault.nodes.iter().any(|target| match target {
            FaultTarget::Node(index) => index.0 == node,
            FaultTarget::Region(name) => self.regions.as_ref().is_some_and(|regions| regions.region_of(node) == name),
        })
    }

    /// Returns whether every node of a region is crashed or paused at a time of the workload.
    pub(crate) fn is_down(&self, region: &Region, time: Duration) -> bool {
        let stops = |fault: &&Fault| {
            matches!(fault.kind, FaultKind::Crash | FaultKind::Pause) && fault.period().contains(&time)
        };
        region.nodes.clone().all(|node| self.faults.iter().filter(stops).any(|fault| self.affects(fault, node)))
    }

    /// Returns the name of each region with its number of replicas. A spec without regions has none.
    pub(crate) fn named_counts(&self, replicas: Replicas) -> impl Iterator<Item = (&RegionName, usize)> {
        self.regions.iter().flat_map(Topology::names).zip(replicas.counts())
    }

    /// Returns the regions with fewer replicas than `n`. A bucket names them, because nodes warn of an `n` that does not fit.
    pub(crate) fn reduced_counts(&self, replicas: Replicas) -> impl Iterator<Item = (&RegionName, usize)> {
        self.named_counts(replicas).filter(move |(_, count)| *count < usize::from(replicas.n()))
    }

    /// Returns the settings of a bucket that has the workload's kind and these replicas.
    pub(crate) fn bucket_settings(&self, replicas: Replicas) -> serde_json::Value {
        let mut settings = json!({ "n": replicas.n() });
        for (region, count) in self.reduced_counts(replicas) {
            settings["regions"][region.as_str()] = count.into();
        }
        if let Some((name, value)) = self.workload.kind.bucket_setting() {
            settings[name] = value.into();
        }
        settings
    }

    /// Sets the workload's duration and scales the fault timeline to match.
    pub(crate) fn stretch_to(&mut self, duration: Time) {
        let factor = duration.0.div_duration_f64(self.workload.duration.0);
        for time in self.faults.iter_mut().flat_map(|fault| [&mut fault.at, &mut fault.duration]) {
            time.0 = Duration::from_millis((time.0.as_millis() as f64 * factor).round() as u64);
        }
        self.workload.duration = duration;
    }
}

/// The behaviour of every link between two nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct NetworkSpec {
    pub(crate) delay: Delay,
    /// Replaces `delay` for messages that replicate a write.
    pub(crate) write_delay: Option<Delay>,
    pub(crate) loss: Share,
    /// The round trips between regions. Half of one is added to the delay of each message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) wan: Option<RoundTrips>,
}

impl Default for NetworkSpec {
    fn default() -> Self {
        let delay = "exp(5ms)".parse().expect("the default delay is valid");
        Self { delay, write_delay: None, loss: Share { percent: 0.0 }, wan: None }
    }
}

impl NetworkSpec {
    /// Describes the delays in a sentence, with the flags that set them.
    pub(crate) fn describe_delays(&self) -> String {
        let mut parts = vec![format!("Each link adds a one-way delay of {} (--delay)", self.delay)];
        parts.extend(self.write_delay.iter().map(|delay| format!("or {delay} for writes (--write-delay)")));
        parts.extend(self.wan.iter().map(|wan| format!("plus round trips of {wan} between regions (--wan)")));
        parts.join(", ") + "."
    }

    pub(crate) fn write_delay(&self) -> &Delay {
        self.write_delay.as_ref().unwrap_or(&self.delay)
    }
}

/// The behaviour of every simulated disk.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct DiskSpec {
    /// Time to make a batch of writes durable.
    pub(crate) flush: Time,
}

impl Default for DiskSpec {
    fn default() -> Self {
        Self { flush: Time(Duration::from_millis(2)) }
    }
}

/// The probes that measure freshness after a write. The engine chooses the defaults.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Probes {
    pub(crate) count: Option<usize>,
    /// Time from a probe's write to its last read.
    pub(crate) window: Option<Time>,
}
