//! The description of an experiment, with its defaults. `docs/guides/lab.md` explains each key.

mod check;
mod delay;
mod fault;
mod file;
mod sweep;
mod values;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(crate) use delay::Delay;
pub(crate) use fault::{Fault, FaultKind, NodeIndex};
pub(crate) use file::{SpecError, line_of};
pub(crate) use sweep::{QuorumSetting, Sweep};
pub(crate) use values::{KeyDistribution, ReadRepair, Share, Size, Switch, Time, ValueError};

/// An experiment. Call [`Spec::check`] before running it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Spec {
    pub(crate) name: String,
    pub(crate) seed: u64,
    pub(crate) nodes: Option<u8>,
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
        let (sweep, workload, network, disk, probes, faults) = Default::default();
        Self { name: "experiment".into(), seed: 1, nodes: None, sweep, workload, network, disk, probes, faults }
    }
}

impl Spec {
    /// Returns the cluster size. The default is the largest N, at least 3, plus two fallbacks for sloppy quorums.
    pub(crate) fn node_count(&self) -> usize {
        let fallbacks = if self.sweep.sloppy.iter().any(|sloppy| sloppy.0) { 2 } else { 0 };
        self.nodes.map_or(usize::from(self.sweep.largest_n().max(3)) + fallbacks, usize::from)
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

/// The requests sent for each setting.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Workload {
    pub(crate) duration: Time,
    /// Mean requests per second.
    pub(crate) rate: u32,
    pub(crate) reads: Share,
    pub(crate) keys: usize,
    pub(crate) distribution: KeyDistribution,
    pub(crate) value_size: Size,
    pub(crate) timeout: Time,
}

impl Default for Workload {
    fn default() -> Self {
        Self {
            duration: Time(Duration::from_secs(10)),
            rate: 500,
            reads: Share { percent: 70.0 },
            keys: 100,
            distribution: KeyDistribution::ZIPF,
            value_size: Size(100),
            timeout: Time(Duration::from_secs(1)),
        }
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
}

impl Default for NetworkSpec {
    fn default() -> Self {
        let delay = "exp(5ms)".parse().expect("the default delay is valid");
        Self { delay, write_delay: None, loss: Share { percent: 0.0 } }
    }
}

impl NetworkSpec {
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
