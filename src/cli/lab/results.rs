//! The results of an experiment, as stored in `results.json`.

use std::collections::BTreeMap;

use serde::de::Error as _;
use serde::{Deserialize, Serialize};

use super::spec::{QuorumSetting, RegionName, Spec, Survival, Switch, Time};
use super::stats::{Latency, Mean, Proportion, rounded};

/// The kind of nodes that an experiment runs on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Engine {
    /// The node code in virtual time. The seed determines the results.
    Sim,
    /// Nodes with real clocks, disks and TCP, started by the lab.
    Real,
    /// An existing cluster.
    #[value(skip)]
    Endpoint,
}

/// An experiment and the settings measured in it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Results {
    pub(crate) quorate_version: String,
    pub(crate) engine: Engine,
    /// Whether every setting of the sweep was measured, except those that `tune` ruled out.
    pub(crate) complete: bool,
    /// The flush time of the simulated disks. Missing for other engines, and in results of releases without one.
    pub(crate) simulated_flush: Option<Time>,
    /// The losses that `tune` has required a setting to survive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) required: Option<Survival>,
    /// Whether a stale share comes from a real cluster's samples.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    includes_samples: bool,
    pub(crate) spec: Spec,
    pub(crate) settings: Vec<Measurement>,
}

/// The rule that [`Results::mark_best`] follows.
pub(crate) const BEST_RULE: &str = "no other setting is better in MEAN or STALE without being worse in the other. Values whose \
    95% intervals overlap count as equal. A setting is left out if it misses a requirement, or if during a fault it serves \
    under half as many reads or writes as another.";

impl Results {
    /// `planned` is the number of settings that were to be measured.
    pub(crate) fn new(engine: Engine, spec: Spec, settings: Vec<Measurement>, planned: usize) -> Self {
        let complete = settings.len() == planned;
        let simulated_flush = (engine == Engine::Sim).then_some(spec.disk.flush);
        let quorate_version = env!("CARGO_PKG_VERSION").into();
        Self {
            quorate_version,
            engine,
            complete,
            simulated_flush,
            required: None,
            includes_samples: false,
            spec,
            settings,
        }
        .ranked()
    }

    /// Parses the `results.json` of any release.
    pub(crate) fn from_json(text: &str) -> Result<Self, serde_json::Error> {
        let mut results: Self = serde_json::from_str(text)?;
        results.spec.is_existing_cluster = results.engine == Engine::Endpoint;
        results.spec.check().map_err(serde_json::Error::custom)?;

        let possible = results.spec.settings();
        if let Some(other) = results.settings.iter().find(|measured| !possible.contains(&measured.setting)) {
            return Err(serde_json::Error::custom(format!("the spec has no setting {}", other.setting)));
        }

        // Releases before 0.8.0 sent raw HTTP and recorded no mean.
        if serde_json::from_str::<serde_json::Value>(text)?.pointer("/spec/workload/raw_http").is_none() {
            results.spec.workload.raw_http = Switch(true);
            results.settings.iter_mut().for_each(|measured| measured.mean_ms = measured.mean_of_medians());
        }
        Ok(results.ranked())
    }

    /// Sorts the measurements, adds what follows from their settings, and marks the best trade-offs.
    fn ranked(mut self) -> Self {
        self.settings.sort_by_key(|measured| measured.setting);
        for measured in &mut self.settings {
            measured.survives = Survival::of(&self.spec, measured.setting);
            measured.is_always_fresh = measured.setting.is_always_fresh(&self.spec.homes());
        }
        self.mark_best(|_| true);
        self
    }

    /// Marks the best trade-offs among the settings that `qualify`, by [`BEST_RULE`].
    pub(crate) fn mark_best(&mut self, qualifies: impl Fn(&Measurement) -> bool) {
        let qualifying: Vec<_> = self.settings.iter().filter(|measured| qualifies(measured)).collect();
        let competes = |own: &&Measurement| own.cost().is_some() && !qualifying.iter().any(|other| other.outlasts(own));
        let competing: Vec<_> = qualifying.iter().copied().filter(competes).collect();

        let differs = |one: &Measurement, other: &Measurement| one.is_faster_than(other) || one.is_fresher_than(other);
        let any_differ = competing.len() < self.settings.len()
            || competing.iter().any(|one| competing.iter().any(|other| differs(one, other)));
        let unbeaten = competing.iter().filter(|own| any_differ && !competing.iter().any(|other| other.beats(own)));
        let best: Vec<_> = unbeaten.map(|measured| measured.setting).collect();
        self.settings.iter_mut().for_each(|measured| measured.best = best.contains(&measured.setting));
    }

    /// Raises the stale shares to those that real nodes have `observed` with the `current` setting, in all regions or in one.
    /// That applies to the current setting and the weaker ones.
    pub(crate) fn include_observed(&mut self, current: QuorumSetting, observed: impl Fn(Option<&str>) -> Proportion) {
        let mut raise = |stale: &mut Proportion, observed: Proportion| {
            if observed.count > 0 && observed.share > stale.share {
                *stale = observed;
                self.includes_samples = true;
            }
        };
        // The nodes' check also counts writes that are not acknowledged yet, which cannot make such a setting stale.
        let applies =
            |measured: &&mut Measurement| !measured.is_always_fresh && measured.setting.is_no_stronger_than(current);
        for measured in self.settings.iter_mut().filter(applies) {
            raise(&mut measured.stale, observed(None));
            for RegionMeasurement { region, results, while_up } in &mut measured.by_region {
                [results]
                    .into_iter()
                    .chain(while_up)
                    .for_each(|own| raise(&mut own.stale, observed(Some(region.as_str()))));
            }
        }
        self.mark_best(|_| true);
    }

    /// States the cluster, network, workload and faults that the results depend on, including defaults.
    pub(crate) fn conditions(&self) -> String {
        let Spec { regions, network, workload: load, faults, seed, .. } = &self.spec;
        let nodes = self.spec.node_count();
        let mut sentences = vec![match self.engine {
            Engine::Sim => format!("{nodes} simulated nodes. {}", network.describe_delays()),
            Engine::Real => format!("{nodes} real nodes. {}", network.describe_delays()),
            Engine::Endpoint => "An existing cluster, without the spec's network delays.".to_owned(),
        }];
        if self.engine != Engine::Endpoint && network.loss.fraction() > 0.0 {
            sentences.push(format!("{} of messages are lost.", network.loss));
        }
        sentences.extend(regions.iter().map(|regions| format!("Nodes by region: {regions}.")));
        sentences.push(format!(
            "{} requests per second for {}, {} reads, {} keys, {}, timeout {}. Seed {seed}.",
            load.rate, load.duration, load.reads, load.keys, load.distribution, load.timeout
        ));
        sentences.push(match load.read_after_write {
            share if share.fraction() > 0.0 => format!("{share} of the reads follow a write to their key at once."),
            _ => "Reads choose their keys independently of writes (--read-after-write).".to_owned(),
        });
        if !load.clients.is_empty() {
            let clients: Vec<_> = load.clients.iter().map(ToString::to_string).collect();
            sentences.push(format!("Clients in {}.", clients.join(", ")));
        }
        sentences.push(load.describe_writes());
        for fault in faults {
            let by = fault.by.map(|by| format!(" by {by}")).unwrap_or_default();
            sentences.push(format!("Fault: {} at {} for {}{by}.", fault.label(), fault.at, fault.duration));
        }
        if self.includes_samples {
            let text = "STALE of the current and weaker settings is at least the share in the nodes' samples, which also \
                        count writes that were not yet acknowledged.";
            sentences.push(text.to_owned());
        }
        if !self.complete {
            sentences.push("The run stopped early, so some settings are missing.".to_owned());
        }
        sentences.join(" ")
    }

    /// States what the measurements leave out.
    pub(crate) fn limits(&self) -> String {
        match self.engine {
            Engine::Sim => format!(
                "These results are simulated: every disk flush takes {}, and CPU work, disk reads and HTTP take no \
                 time. Real latency can be several milliseconds higher. To confirm it, pass the saved run-spec.toml to \
                 `quorate lab run` with `--engine real` or `--endpoint`.",
                self.simulated_flush.unwrap_or(Time(std::time::Duration::ZERO))
            ),
            Engine::Real => "These nodes shared one process and one disk, and had no HTTP listener. Confirm the \
                             latency on your cluster with `quorate lab run --endpoint`."
                .into(),
            Engine::Endpoint if self.spec.regions.is_some() => {
                "These results apply to this workload, on the cluster as it was during the run. Each region's latency \
                 includes the round trip from this machine to its endpoints."
                    .into()
            }
            Engine::Endpoint => "These results apply to this workload, on the cluster as it was during the run.".into(),
        }
    }
}

/// The measured behaviour of one setting.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Measurement {
    #[serde(flatten)]
    pub(crate) setting: QuorumSetting,
    /// Whether it is a best trade-off, by [`BEST_RULE`]. False for all if no two settings differ measurably.
    pub(crate) best: bool,
    #[serde(skip_deserializing)]
    pub(crate) survives: Survival,
    /// Whether every read quorum of the workload's clients shares a replica with every write quorum, and both are strict.
    #[serde(skip)]
    pub(super) is_always_fresh: bool,
    /// Mean latency of a request in the workload's mix, or `None` if all reads or all writes failed.
    pub(crate) mean_ms: Option<Mean>,
    /// Latency of successful requests, or `None` if there were none.
    pub(crate) read_ms: Option<Latency>,
    pub(crate) write_ms: Option<Latency>,
    /// Successful reads that missed a write acknowledged before they started.
    pub(crate) stale: Proportion,
    /// Number of stale reads, by the number of writes that they missed.
    pub(crate) versions_behind: BTreeMap<usize, u64>,
    /// Successful reads that returned more than one version.
    pub(crate) siblings: Proportion,
    pub(crate) max_siblings: usize,
    pub(crate) availability: Availability,
    /// Number of failed requests, by error code.
    pub(crate) errors: BTreeMap<String, u64>,
    /// The longest time to converge after a fault or the workload, or `None` if convergence was not observed.
    pub(crate) converge_ms: Option<f64>,
    /// The results of each region with clients. Empty if the spec names no regions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) by_region: Vec<RegionMeasurement>,
    pub(crate) faults: Vec<FaultMeasurement>,
    pub(crate) freshness: Vec<FreshnessPoint>,
    /// Root-mean-square difference between predicted and measured freshness.
    pub(crate) prediction_rmse: Option<f64>,
    pub(crate) timeline: Vec<TimelinePoint>,
}

impl Measurement {
    /// Returns the results of all clients together.
    pub(crate) const fn overall(&self) -> ClientResults {
        ClientResults {
            read_ms: self.read_ms,
            write_ms: self.write_ms,
            stale: self.stale,
            availability: self.availability,
        }
    }

    /// Returns whether the quorums rule out stale reads for these clients, and none occurred.
    pub(crate) const fn is_never_stale(&self) -> bool {
        self.is_always_fresh && self.stale.count == 0
    }

    /// Returns whether the confidence interval of the mean latency lies wholly below that of `other`.
    pub(crate) fn is_faster_than(&self, other: &Self) -> bool {
        let bound = |measured: &Self, end: usize| measured.mean_ms.map_or(f64::INFINITY, |mean| mean.ci95[end]);
        bound(self, 1) < bound(other, 0)
    }

    /// Returns whether the confidence interval of the stale share lies wholly below that of `other`.
    fn is_fresher_than(&self, other: &Self) -> bool {
        let highest = if self.is_never_stale() { 0.0 } else { self.stale.ci95[1] };
        other.stale.count > 0 && highest < other.stale.ci95[0]
    }

    /// Returns whether this setting is measurably better in latency or staleness, and not measurably worse in the other.
    fn beats(&self, other: &Self) -> bool {
        (self.is_faster_than(other) || self.is_fresher_than(other))
            && !(other.is_faster_than(self) || other.is_fresher_than(self))
    }

    /// Returns whether this setting serves over twice as many reads or writes as `other` during some fault.
    fn outlasts(&self, other: &Self) -> bool {
        let shares = |fault: &FaultMeasurement| [fault.availability.reads.share, fault.availability.writes.share];
        let pairs = self.faults.iter().flat_map(shares).zip(other.faults.iter().flat_map(shares));
        pairs.filter_map(|(own, other)| own.zip(other)).any(|(own, other)| own > 2.0 * other)
    }

    /// Returns the two quantities that are traded off: mean latency and the share of stale reads.
    pub(super) fn cost(&self) -> Option<(f64, f64)> {
        Some((self.mean_ms?.value, self.stale.share?))
    }

    /// Estimates the mean latency from the medians of reads and writes.
    fn mean_of_medians(&self) -> Option<Mean> {
        let stratum = |sent: Proportion, latency: Option<Latency>| {
            (sent.samples as usize, Vec::from_iter(latency.map(|latency| latency.p50)))
        };
        let Availability { reads, writes, .. } = self.availability;
        Mean::stratified(&[stratum(reads, self.read_ms), stratum(writes, self.write_ms)])
    }

    pub(super) fn max_versions_behind(&self) -> usize {
        self.versions_behind.keys().last().copied().unwrap_or(0)
    }

    /// Records the predicted probability for each point of the freshness curve.
    pub(super) fn set_prediction(&mut self, predictions: impl Iterator<Item = f64>) {
        let mut squares = Vec::new();
        for (point, predicted) in self.freshness.iter_mut().zip(predictions) {
            point.predicted = Some(predicted);
            squares.extend(point.fresh.share.map(|measured| (measured - predicted).powi(2)));
        }
        let mean = (!squares.is_empty()).then(|| squares.iter().sum::<f64>() / squares.len() as f64);
        self.prediction_rmse = mean.map(|mean| rounded(mean.sqrt()));
    }
}

/// The latency, staleness and availability that a group of clients saw.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ClientResults {
    pub(crate) read_ms: Option<Latency>,
    pub(crate) write_ms: Option<Latency>,
    pub(crate) stale: Proportion,
    pub(crate) availability: Availability,
}

/// The results of the clients in one region.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RegionMeasurement {
    pub(crate) region: RegionName,
    #[serde(flatten)]
    pub(crate) results: ClientResults,
    /// The results without the requests that met an outage of this whole region, if there were any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) while_up: Option<ClientResults>,
}

/// The shares of requests that succeeded.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Availability {
    pub(crate) all: Proportion,
    pub(crate) reads: Proportion,
    pub(crate) writes: Proportion,
}

/// The outcome of the requests that were due during one fault.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FaultMeasurement {
    pub(crate) name: String,
    pub(crate) availability: Availability,
    pub(crate) stale: Proportion,
    pub(crate) converge_ms: Option<f64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) by_region: Vec<RegionMeasurement>,
}

/// The probability of a fresh read at one time after a write's acknowledgement.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FreshnessPoint {
    pub(crate) t_ms: f64,
    pub(crate) fresh: Proportion,
    pub(crate) predicted: Option<f64>,
}

/// The outcome of the requests that were due in one interval of the workload.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TimelinePoint {
    /// The middle of the interval.
    pub(crate) second: f64,
    pub(crate) available: Proportion,
    pub(crate) stale: Proportion,
}
