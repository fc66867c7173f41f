//! Reduces the samples of a workload to a [`Measurement`].

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::convergence::longest;
use super::driver::Plan;
use super::workload::{ReadQuality, Sample};
use crate::cli::lab::results::{
    Availability, ClientResults, FaultMeasurement, FreshnessPoint, Measurement, RegionMeasurement, TimelinePoint,
};
use crate::cli::lab::spec::{Region, Spec, Survival};
use crate::cli::lab::stats::{Latency, Mean, Proportion, Sorted, to_ms};

const TIMELINE_POINTS: u32 = 40;
/// Time from a region's first success after an outage in which its nodes may still be connecting to the other regions.
const RECONNECT_TIME: Duration = Duration::from_secs(2);

/// Builds the measurement. `recoveries` has the convergence time after each fault.
pub(super) fn summarize(
    plan: &Plan<'_>,
    mut samples: Vec<Sample>,
    freshness: Vec<FreshnessPoint>,
    recoveries: &[Option<Duration>],
    final_convergence: Option<Duration>,
) -> Measurement {
    samples.sort_by_key(|sample| sample.request.due);
    let all = Samples(&samples);
    let faults = plan.spec.faults.iter().zip(recoveries).map(|(fault, recovery)| {
        let during = all.during(fault.period());
        FaultMeasurement {
            name: fault.label(),
            availability: during.availability(),
            stale: during.stale(),
            converge_ms: recovery.map(to_ms),
            by_region: during.by_region(plan),
        }
    });
    Measurement {
        setting: plan.setting,
        best: false,
        survives: Survival::default(),
        is_always_fresh: false,
        mean_ms: all.mean(),
        read_ms: latency(all.reads()),
        write_ms: latency(all.writes()),
        stale: all.stale(),
        versions_behind: histogram(all.qualities().map(|read| read.versions_behind).filter(|behind| *behind > 0)),
        siblings: all.qualities().map(|read| read.siblings > 1).collect(),
        max_siblings: all.qualities().map(|read| read.siblings).max().unwrap_or(0),
        availability: all.availability(),
        errors: histogram(samples.iter().filter_map(|sample| Some(sample.outcome.err()?.as_str().to_owned()))),
        converge_ms: longest(recoveries.iter().copied().chain([final_convergence])).map(to_ms),
        by_region: all.by_region(plan),
        faults: faults.collect(),
        freshness,
        prediction_rmse: None,
        timeline: all.timeline(plan.spec.workload.duration.0 / TIMELINE_POINTS),
    }
}

/// Samples in the order in which they were due.
struct Samples<'a>(&'a [Sample]);

impl Samples<'_> {
    fn during(&self, period: Range<Duration>) -> Self {
        let index = |time| self.0.partition_point(|sample| sample.request.due < time);
        Self(&self.0[index(period.start)..index(period.end)])
    }

    fn reads(&self) -> impl Iterator<Item = &Sample> {
        self.0.iter().filter(|sample| sample.request.is_read)
    }

    fn writes(&self) -> impl Iterator<Item = &Sample> {
        self.0.iter().filter(|sample| !sample.request.is_read)
    }

    fn qualities(&self) -> impl Iterator<Item = ReadQuality> {
        self.0.iter().filter_map(|sample| sample.outcome.ok()?)
    }

    fn stale(&self) -> Proportion {
        self.qualities().map(|read| read.versions_behind > 0).collect()
    }

    /// Returns the mean latency for the mix of reads and writes that was sent, however many of each succeeded.
    fn mean(&self) -> Option<Mean> {
        let stratum = |samples: Vec<&Sample>| (samples.len(), latencies(samples.into_iter()).collect());
        Mean::stratified(&[stratum(self.reads().collect()), stratum(self.writes().collect())])
    }

    fn availability(&self) -> Availability {
        Availability { all: succeeded(self.0.iter()), reads: succeeded(self.reads()), writes: succeeded(self.writes()) }
    }

    fn client_results(&self) -> ClientResults {
        ClientResults {
            read_ms: latency(self.reads()),
            write_ms: latency(self.writes()),
            stale: self.stale(),
            availability: self.availability(),
        }
    }

    /// Returns a region's samples without those of its outages, and without the failures while its nodes restart.
    fn outside_outages(&self, spec: &Spec, region: &Region) -> Vec<Sample> {
        let mut recovered_at = Duration::ZERO;
        let is_outside = |sample: &Sample| {
            let due = sample.request.due;
            if spec.is_down(region, due) || spec.is_down(region, due + sample.latency) {
                recovered_at = Duration::MAX;
                return false;
            }
            if sample.outcome.is_ok() {
                recovered_at = recovered_at.min(due + RECONNECT_TIME);
            }
            sample.outcome.is_ok() || due >= recovered_at
        };
        self.0.iter().copied().filter(is_outside).collect()
    }

    fn by_region(&self, plan: &Plan<'_>) -> Vec<RegionMeasurement> {
        let measure = |(index, region): (usize, &Region)| {
            let own = self.0.iter().filter(|sample| plan.clients.region(sample.request.client) == index);
            let own: Vec<Sample> = own.copied().collect();
            let own = Samples(&own);
            let while_up = own.outside_outages(plan.spec, region);
            RegionMeasurement {
                region: region.name.clone(),
                results: own.client_results(),
                while_up: (while_up.len() < own.0.len()).then(|| Samples(&while_up).client_results()),
            }
        };
        plan.spec.client_regions().enumerate().map(measure).collect()
    }

    fn timeline(&self, step: Duration) -> Vec<TimelinePoint> {
        let point = |start: Duration| {
            let during = self.during(start..start + step);
            TimelinePoint {
                second: (start + step / 2).as_secs_f64(),
                available: succeeded(during.0.iter()),
                stale: during.stale(),
            }
        };
        (0..TIMELINE_POINTS).map(|index| point(step * index)).collect()
    }
}

fn succeeded<'a>(samples: impl Iterator<Item = &'a Sample>) -> Proportion {
    samples.map(|sample| sample.outcome.is_ok()).collect()
}

fn latency<'a>(samples: impl Iterator<Item = &'a Sample>) -> Option<Latency> {
    Some(Sorted::new(latencies(samples))?.latency())
}

fn latencies<'a>(samples: impl Iterator<Item = &'a Sample>) -> impl Iterator<Item = f64> {
    samples.filter(|sample| sample.outcome.is_ok()).map(|sample| to_ms(sample.latency))
}

fn histogram<T: Ord>(values: impl Iterator<Item = T>) -> BTreeMap<T, u64> {
    let mut counts = BTreeMap::new();
    values.for_each(|value| *counts.entry(value).or_default() += 1);
    counts
}
