//! Monte Carlo prediction of freshness and latency.
//!
//! The WARS model is from Bailis et al., "Probabilistically Bounded Staleness for Practical Partial Quorums" (VLDB
//! 2012). A trial draws four delays per replica: the Write, its Ack, the Read and its reSponse. The read is fresh if
//! one of the R replicas that it uses received the write first. Loss, faults, hedging and read repair are not modelled.
//!
//! With regions, a trial also draws the regions of the writer and the reader, and each delay includes the distance.

use std::ops::Range;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::Serialize;

use super::spec::{Delay, Guarantees, QuorumLevel, QuorumSetting, RegionName, Spec};
use super::stats::{Latency, Sorted, to_ms};
use crate::protocol::quorum::overlap::Need;

/// Enough trials for a standard error of at most 0.1 percentage points.
pub(crate) const DEFAULT_TRIALS: u32 = 250_000;

/// The request flow to model.
#[derive(Clone, Copy, Debug, Serialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Model {
    /// The paper's model: a separate coordinator queries all N replicas and uses the first R responses.
    Wars,
    /// The coordinator is a replica and queries only the R nearest replicas, including itself.
    Quorate,
}

/// The predicted behaviour of one setting.
#[derive(Debug, Serialize)]
pub(crate) struct Prediction {
    pub(crate) n: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) n_by_region: Option<Vec<u8>>,
    pub(crate) r: QuorumLevel,
    pub(crate) w: QuorumLevel,
    #[serde(flatten)]
    pub(crate) overall: Estimate,
    #[serde(flatten)]
    pub(crate) guarantees: Option<Guarantees>,
    /// Omits a region that no trial drew.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) by_region: Vec<RegionPrediction>,
}

/// The prediction for the clients in one region. Their reads follow writes from all regions with clients.
#[derive(Debug, Serialize)]
pub(crate) struct RegionPrediction {
    pub(crate) region: RegionName,
    #[serde(flatten)]
    pub(crate) estimate: Estimate,
}

/// The freshness and latency in a set of trials.
#[derive(Debug, Serialize)]
pub(crate) struct Estimate {
    /// Pairs of milliseconds after a write's acknowledgement and the probability that a read started then is fresh.
    pub(crate) p_consistent: Vec<(f64, f64)>,
    /// Time after which 99.9 % of reads are fresh.
    pub(crate) t_visibility_ms: f64,
    pub(crate) read_ms: Latency,
    pub(crate) write_ms: Latency,
}

impl Estimate {
    /// Evaluates the reads and writes of clients in the selected regions. Returns `None` if either is missing.
    fn new(trials: &[Trial], is_selected: impl Fn(usize) -> bool, times_ms: &[f64]) -> Option<Self> {
        let reads = || trials.iter().filter(|trial| is_selected(trial.homes.reader));
        let writes = trials.iter().filter(|trial| is_selected(trial.homes.writer));
        let fresh_after = Sorted::new(reads().map(|trial| trial.fresh_after.max(0.0)))?;
        Some(Self {
            p_consistent: times_ms.iter().map(|&time| (time, fresh_after.share_at_most(time))).collect(),
            t_visibility_ms: fresh_after.quantile(0.999),
            read_ms: Sorted::new(reads().map(|trial| trial.read))?.latency(),
            write_ms: Sorted::new(writes.map(|trial| trial.write))?.latency(),
        })
    }
}

/// Runs at least one trial, and evaluates freshness at `times_ms`.
pub(crate) fn predict(model: Model, spec: &Spec, setting: QuorumSetting, trials: u32, times_ms: &[f64]) -> Prediction {
    let mut sampler = Sampler::new(spec, setting);
    let trial = match model {
        Model::Wars => Sampler::wars_trial,
        Model::Quorate => Sampler::quorate_trial,
    };
    let trials: Vec<Trial> = (0..trials.max(1)).map(|_| trial(&mut sampler)).collect();
    let by_region = sampler.homes.iter().zip(spec.client_regions()).filter_map(|(home, region)| {
        let estimate = Estimate::new(&trials, |other| other == *home, times_ms)?;
        Some(RegionPrediction { region: region.name.clone(), estimate })
    });
    Prediction {
        n: setting.replicas.n(),
        n_by_region: setting.replicas.if_uneven(),
        r: setting.r,
        w: setting.w,
        overall: Estimate::new(&trials, |_| true, times_ms).expect("there is a trial"),
        guarantees: setting.guarantees(),
        by_region: by_region.collect(),
    }
}

/// The regions of a trial's two clients.
#[derive(Clone, Copy)]
struct Homes {
    writer: usize,
    reader: usize,
}

/// One write and one read, in milliseconds.
struct Trial {
    homes: Homes,
    write: f64,
    read: f64,
    /// The earliest time after the write's acknowledgement at which the read could start and be fresh.
    fresh_after: f64,
}

/// The times at which a request reaches a replica and its reply returns. Both are zero for a local replica.
#[derive(Clone, Copy, Default)]
struct RoundTrip {
    arrives: f64,
    returns: f64,
}

/// A source of trials. Replicas are numbered region by region.
struct Sampler<'a> {
    spec: &'a Spec,
    setting: QuorumSetting,
    /// The replicas in each region.
    replicas: Vec<Range<usize>>,
    /// The number of nodes in each region.
    nodes: Vec<usize>,
    /// The regions with clients.
    homes: Vec<usize>,
    /// Half the round trip between each two regions, in milliseconds.
    distances: Vec<Vec<f64>>,
    rng: StdRng,
}

impl<'a> Sampler<'a> {
    fn new(spec: &'a Spec, setting: QuorumSetting) -> Self {
        let nodes = spec.region_sizes();
        let first_nodes: Vec<usize> = consecutive(&nodes).into_iter().map(|nodes| nodes.start).collect();
        let distances_from =
            |one: &usize| first_nodes.iter().map(|other| to_ms(spec.round_trip(*one, *other) / 2)).collect();

        Self {
            spec,
            setting,
            replicas: consecutive(&setting.replicas.counts()),
            nodes,
            homes: spec.homes(),
            distances: first_nodes.iter().map(distances_from).collect(),
            rng: StdRng::seed_from_u64(spec.seed),
        }
    }

    fn region_of(&self, replica: usize) -> usize {
        self.replicas.partition_point(|region| region.end <= replica)
    }

    fn wars_trial(&mut self) -> Trial {
        let homes = self.draw_homes();
        let replicas = 0..self.setting.replicas.total();
        let writes: Vec<_> = replicas.clone().map(|replica| self.write_trip(homes.writer, replica)).collect();
        let reads: Vec<_> = replicas.map(|replica| self.trip(homes.reader, replica)).collect();
        let used = self.first_replies(self.setting.r, homes.reader, &reads);
        let used: Vec<_> = used.into_iter().map(|replica| (replica, reads[replica])).collect();
        self.evaluate(homes, &writes, &used)
    }

    fn quorate_trial(&mut self) -> Trial {
        let homes = self.draw_homes();
        let (writer, write_hop) = self.coordinator(homes.writer);
        let (reader, read_hop) = self.coordinator(homes.reader);
        let local = RoundTrip::default();
        let writes: Vec<_> = (0..self.setting.replicas.total())
            .map(|replica| if replica == writer { local } else { self.write_trip(self.region_of(writer), replica) })
            .collect();
        let reads: Vec<_> = self
            .quorum(self.setting.r, homes.reader, self.nearest_first(reader))
            .into_iter()
            .map(|replica| {
                (replica, if replica == reader { local } else { self.trip(self.region_of(reader), replica) })
            })
            .collect();
        let trial = self.evaluate(homes, &writes, &reads);
        Trial {
            homes,
            write: trial.write + write_hop.returns,
            read: trial.read + read_hop.returns,
            fresh_after: trial.fresh_after - (write_hop.returns - write_hop.arrives) - read_hop.arrives,
        }
    }

    /// Evaluates a write to all replicas, and a read that uses the given replicas.
    fn evaluate(&self, homes: Homes, writes: &[RoundTrip], reads: &[(usize, RoundTrip)]) -> Trial {
        let lags = reads.iter().map(|(replica, read)| writes[*replica].arrives - read.arrives);
        let lag = lags.fold(f64::INFINITY, f64::min);
        let acks = self.first_replies(self.setting.w, homes.writer, writes);
        let write = acks.into_iter().map(|replica| writes[replica].returns).fold(0.0, f64::max);
        let read = reads.iter().map(|(_, read)| read.returns).fold(0.0, f64::max);
        Trial { homes, write, read, fresh_after: lag - write }
    }

    /// Returns the replicas whose replies are the first to meet a level, given a trip to every replica.
    fn first_replies(&self, level: QuorumLevel, home: usize, trips: &[RoundTrip]) -> Vec<usize> {
        let mut replicas: Vec<usize> = (0..trips.len()).collect();
        replicas.sort_by(|a, b| trips[*a].returns.total_cmp(&trips[*b].returns));
        self.quorum(level, home, replicas)
    }

    /// Orders the replicas by their distance from one of them, which comes first.
    fn nearest_first(&self, from: usize) -> Vec<usize> {
        let home = self.region_of(from);
        let position = from - self.replicas[home].start;
        let key = |replica: usize| {
            let region = self.region_of(replica);
            let Range { start, end } = self.replicas[region];
            // Equally near replicas are taken in turn, starting at the coordinator's position in its region.
            let turn = (replica - start + (end - start) - position % (end - start)) % (end - start);
            (region != home, self.distances[home][region], turn)
        };

        let mut replicas: Vec<usize> = (0..self.setting.replicas.total()).collect();
        replicas.sort_by(|a, b| key(*a).partial_cmp(&key(*b)).expect("distances are numbers"));
        replicas
    }

    /// Keeps the first replicas that count towards the level of a client in region `home`.
    fn quorum(&self, level: QuorumLevel, home: usize, mut replicas: Vec<usize>) -> Vec<usize> {
        let Need { mut each, total } = self.setting.replicas.need(level.level(), home);
        let mut anywhere = total - each.iter().sum::<usize>();

        replicas.retain(|replica| {
            let in_region = &mut each[self.region_of(*replica)];
            let missing = if *in_region > 0 { in_region } else { &mut anywhere };
            let counts = *missing > 0;
            *missing = missing.saturating_sub(1);
            counts
        });
        replicas
    }

    fn draw_homes(&mut self) -> Homes {
        let mut draw = || match self.homes[..] {
            [only] => only,
            _ => self.homes[self.rng.random_range(0..self.homes.len())],
        };
        Homes { writer: draw(), reader: draw() }
    }

    /// Picks the replica that coordinates a request sent to a random node of a region, and the hop to it, if any.
    fn coordinator(&mut self, home: usize) -> (usize, RoundTrip) {
        let node = self.rng.random_range(0..self.nodes[home]);
        if node < self.replicas[home].len() {
            return (self.replicas[home].start + node, RoundTrip::default());
        }

        let with_replicas = (0..self.nodes.len()).filter(|region| !self.replicas[*region].is_empty());
        let distance = |region: &usize| if *region == home { -1.0 } else { self.distances[home][*region] };
        let nearest = with_replicas.min_by(|a, b| distance(a).total_cmp(&distance(b))).expect("a key has a replica");
        let owner = self.rng.random_range(self.replicas[nearest].clone());
        (owner, self.trip(home, owner))
    }

    fn write_trip(&mut self, home: usize, replica: usize) -> RoundTrip {
        self.draw_trip(self.spec.network.write_delay(), home, replica)
    }

    fn trip(&mut self, home: usize, replica: usize) -> RoundTrip {
        self.draw_trip(&self.spec.network.delay, home, replica)
    }

    fn draw_trip(&mut self, request_delay: &Delay, home: usize, replica: usize) -> RoundTrip {
        let distance = self.distances[home][self.region_of(replica)];
        let arrives = distance + request_delay.sample(&mut self.rng);
        RoundTrip { arrives, returns: arrives + distance + self.spec.network.delay.sample(&mut self.rng) }
    }
}

/// Returns adjacent ranges of the given lengths, starting at zero.
fn consecutive(lengths: &[usize]) -> Vec<Range<usize>> {
    let mut end = 0;
    let next = |length: &usize| {
        end += length;
        end - length..end
    };
    lengths.iter().map(next).collect()
}
