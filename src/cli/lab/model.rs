//! Monte Carlo prediction of freshness and latency.
//!
//! The WARS model is from Bailis et al., "Probabilistically Bounded Staleness for Practical Partial Quorums" (VLDB
//! 2012). A trial draws four delays per replica: the Write, its Ack, the Read and its reSponse. The read is fresh if
//! one of the R replicas that it uses received the write first. Loss, faults, hedging and read repair are not modelled.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::Serialize;

use super::spec::{QuorumSetting, Spec};
use super::stats::{Latency, Sorted};

/// Enough trials for a standard error of at most 0.1 percentage points.
pub(crate) const DEFAULT_TRIALS: u32 = 250_000;

/// The request flow to model.
#[derive(Clone, Copy, Debug, Serialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Model {
    /// The paper's model: a separate coordinator queries all N replicas and uses the first R responses.
    Wars,
    /// The coordinator is a replica and queries only R replicas, including itself.
    Quorate,
}

/// The predicted behaviour of one setting.
#[derive(Debug, Serialize)]
pub(crate) struct Prediction {
    pub(crate) n: u8,
    pub(crate) r: u8,
    pub(crate) w: u8,
    /// Pairs of milliseconds after a write's acknowledgement and the probability that a read started then is fresh.
    pub(crate) p_consistent: Vec<(f64, f64)>,
    /// Time after which 99.9 % of reads are fresh.
    pub(crate) t_visibility_ms: f64,
    pub(crate) read_ms: Latency,
    pub(crate) write_ms: Latency,
}

/// Runs at least one trial, and evaluates freshness at `times_ms`.
pub(crate) fn predict(model: Model, spec: &Spec, setting: QuorumSetting, trials: u32, times_ms: &[f64]) -> Prediction {
    let QuorumSetting { n, r, w, .. } = setting;
    let mut sampler = Sampler { spec, n: n.into(), r: r.into(), w: w.into(), rng: StdRng::seed_from_u64(spec.seed) };
    let trial = match model {
        Model::Wars => Sampler::wars_trial,
        Model::Quorate => Sampler::quorate_trial,
    };
    let trials: Vec<Trial> = (0..trials.max(1)).map(|_| trial(&mut sampler)).collect();
    let sorted = |field: fn(&Trial) -> f64| Sorted::new(trials.iter().map(field)).expect("there is a trial");
    let fresh_after = sorted(|trial| trial.fresh_after.max(0.0));
    Prediction {
        n,
        r,
        w,
        p_consistent: times_ms.iter().map(|&time| (time, fresh_after.share_at_most(time))).collect(),
        t_visibility_ms: fresh_after.quantile(0.999),
        read_ms: sorted(|trial| trial.read).latency(),
        write_ms: sorted(|trial| trial.write).latency(),
    }
}

/// One write and one read, in milliseconds.
struct Trial {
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

impl Trial {
    /// Evaluates a write to all replicas, and a read that uses the given replicas.
    fn new(mut writes: Vec<RoundTrip>, w: usize, reads: &[(usize, RoundTrip)]) -> Self {
        let lags = reads.iter().map(|(replica, read)| writes[*replica].arrives - read.arrives);
        let lag = lags.fold(f64::INFINITY, f64::min);
        writes.sort_unstable_by(|a, b| a.returns.total_cmp(&b.returns));
        let write = writes[w - 1].returns;
        Self { write, read: reads.iter().map(|(_, read)| read.returns).fold(0.0, f64::max), fresh_after: lag - write }
    }
}

struct Sampler<'a> {
    spec: &'a Spec,
    n: usize,
    r: usize,
    w: usize,
    rng: StdRng,
}

impl Sampler<'_> {
    fn wars_trial(&mut self) -> Trial {
        let writes = (0..self.n).map(|_| self.write_trip()).collect();
        let mut reads: Vec<_> = (0..self.n).map(|replica| (replica, self.trip())).collect();
        reads.sort_unstable_by(|a, b| a.1.returns.total_cmp(&b.1.returns));
        Trial::new(writes, self.w, &reads[..self.r])
    }

    fn quorate_trial(&mut self) -> Trial {
        let ((writer, write_hop), (reader, read_hop)) = (self.coordinator(), self.coordinator());
        let local = RoundTrip::default();
        let writes = (0..self.n).map(|replica| if replica == writer { local } else { self.write_trip() }).collect();
        let mut reads = vec![(reader, local)];
        reads.extend((1..self.r).map(|step| ((reader + step) % self.n, self.trip())));
        let trial = Trial::new(writes, self.w, &reads);
        Trial {
            write: trial.write + write_hop.returns,
            read: trial.read + read_hop.returns,
            fresh_after: trial.fresh_after - (write_hop.returns - write_hop.arrives) - read_hop.arrives,
        }
    }

    /// Picks the replica that coordinates a request sent to a random node, and the forwarding hop to it, if any.
    fn coordinator(&mut self) -> (usize, RoundTrip) {
        match self.rng.random_range(0..self.spec.node_count()) {
            owner if owner < self.n => (owner, RoundTrip::default()),
            _ => (self.rng.random_range(0..self.n), self.trip()),
        }
    }

    fn write_trip(&mut self) -> RoundTrip {
        let arrives = self.spec.network.write_delay().sample(&mut self.rng);
        self.with_reply(arrives)
    }

    fn trip(&mut self) -> RoundTrip {
        let arrives = self.spec.network.delay.sample(&mut self.rng);
        self.with_reply(arrives)
    }

    fn with_reply(&mut self, arrives: f64) -> RoundTrip {
        RoundTrip { arrives, returns: arrives + self.spec.network.delay.sample(&mut self.rng) }
    }
}
