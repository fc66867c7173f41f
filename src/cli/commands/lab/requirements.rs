//! The limits that a recommended setting must meet, and the losses that it must survive.

use std::fmt::{self, Display};

use clap::Args;

use crate::cli::lab::report::format::{estimate, percent, time};
use crate::cli::lab::results::{ClientResults, Measurement};
use crate::cli::lab::spec::{Loss, QuorumSetting, Share, Spec, Survival, Time};
use crate::cli::lab::stats::{Latency, to_ms};

#[derive(Args, Clone, Copy, Debug)]
pub(super) struct RequirementArgs {
    /// Highest acceptable share of stale reads, such as 0.1%.
    #[arg(long, value_name = "PERCENT")]
    pub(super) stale: Option<Share>,
    /// Highest acceptable p99 latency, for both reads and writes.
    #[arg(long, value_name = "TIME")]
    p99: Option<Time>,
    /// Highest acceptable p99 latency of reads, in place of --p99.
    #[arg(long, value_name = "TIME")]
    read_p99: Option<Time>,
    /// Highest acceptable p99 latency of writes, in place of --p99.
    #[arg(long, value_name = "TIME")]
    write_p99: Option<Time>,
    /// Lowest acceptable share of successful requests, over the whole run.
    #[arg(long, value_name = "PERCENT", default_value = "99%")]
    availability: Share,
    /// The loss after which acknowledged writes must remain, and reads and writes must still succeed.
    #[arg(long, value_name = "LOSS", ignore_case = true)]
    survive: Option<Loss>,
    /// The loss after which acknowledged writes must remain, in place of --survive. By default, at least a disk.
    #[arg(long, value_name = "LOSS", ignore_case = true, hide_possible_values = true)]
    data_survives: Option<Loss>,
    /// The loss after which reads must still succeed, in place of --survive.
    #[arg(long, value_name = "LOSS", ignore_case = true, hide_possible_values = true)]
    reads_survive: Option<Loss>,
    /// The loss after which writes must still succeed, in place of --survive.
    #[arg(long, value_name = "LOSS", ignore_case = true, hide_possible_values = true)]
    writes_survive: Option<Loss>,
}

impl RequirementArgs {
    /// Fills in the defaults. A setting must survive `baseline`, and keep writes with one disk lost. `--survive` adds to that,
    /// unless it is `nothing`.
    pub(super) fn resolve(self, baseline: Survival) -> Requirements {
        let required = |flag: Option<Loss>, default: Loss| match (flag, self.survive) {
            (Some(loss), _) | (None, Some(loss @ Loss::Nothing)) => loss,
            (None, survive) => default.max(survive.unwrap_or_default()),
        };
        let survives = Survival {
            data: required(self.data_survives, baseline.data.max(Loss::Disk)),
            reads: required(self.reads_survive, baseline.reads),
            writes: required(self.writes_survive, baseline.writes),
        };

        let Self { stale, availability, p99, read_p99, write_p99, .. } = self;
        Requirements { stale, read_p99: read_p99.or(p99), write_p99: write_p99.or(p99), availability, survives }
    }
}

/// The requirements in effect.
#[derive(Clone, Copy)]
pub(super) struct Requirements {
    stale: Option<Share>,
    read_p99: Option<Time>,
    write_p99: Option<Time>,
    availability: Share,
    pub(super) survives: Survival,
}

impl Requirements {
    /// Describes each requirement that a setting misses, in the region that misses it most.
    pub(super) fn missed_by(&self, measured: &Measurement) -> Vec<String> {
        let mut missed = self.losses_not_survived(measured.survives);
        missed.extend(too_slow(measured, "read", self.read_p99, |results| results.read_ms));
        missed.extend(too_slow(measured, "write", self.write_p99, |results| results.write_ms));
        missed.extend(self.stale.and_then(|limit| too_stale(measured, limit.fraction())));

        let available = |results: &ClientResults| results.availability.all.share.unwrap_or(0.0);
        let (least_available, place) = worst(measured, |results| -available(results));
        if available(&least_available) < self.availability.fraction() {
            missed.push(format!("available {}{place}", percent(least_available.availability.all.share)));
        }
        missed
    }

    /// Returns the reasons why a setting cannot be the advice, whatever a simulation would show.
    pub(super) fn reasons_to_skip(&self, spec: &Spec, setting: QuorumSetting) -> Vec<String> {
        let mut reasons = self.missed_by_levels(spec, setting);
        let is_enough = |other: &QuorumSetting| {
            *other != setting
                && (other.sloppy, other.read_repair) == (setting.sloppy, setting.read_repair)
                && other.is_no_stronger_than(setting)
                && other.is_always_fresh(&spec.homes())
                && self.missed_by_levels(spec, *other).is_empty()
        };
        if reasons.is_empty() {
            let weaker = spec.settings().into_iter().find(is_enough);
            reasons.extend(weaker.map(|other| format!("waits for more replicas than R={} W={}", other.r, other.w)));
        }
        reasons
    }

    /// Describes each requirement that a setting misses by counting replicas.
    fn missed_by_levels(&self, spec: &Spec, setting: QuorumSetting) -> Vec<String> {
        let mut missed = self.losses_not_survived(Survival::of(spec, setting));
        if self.stale.is_some_and(|limit| limit.fraction() == 0.0) && !setting.is_always_fresh(&spec.homes()) {
            missed.push(can_miss_a_write(setting));
        }
        missed
    }

    /// Returns whether the cluster has too few regions for any levels to survive the required loss of one.
    pub(super) fn needs_third_region(&self, spec: &Spec) -> bool {
        let Survival { data, reads, writes } = self.survives;
        let mut all_levels = spec.clone();
        (all_levels.sweep.r, all_levels.sweep.w) = Default::default();
        let is_ruled_out = |setting| !self.missed_by_levels(spec, setting).is_empty();
        data.max(reads).max(writes) == Loss::Region
            && spec.region_sizes().len() < 3
            && all_levels.settings().into_iter().all(is_ruled_out)
    }

    fn losses_not_survived(&self, survived: Survival) -> Vec<String> {
        let required = self.survives;
        let mut missed = Vec::new();
        for (required, survived, effect) in [
            (required.data, survived.data, "lose writes"),
            (required.reads, survived.reads, "fail reads"),
            (required.writes, survived.writes, "fail writes"),
        ] {
            if survived < required {
                let loss = if survived == Loss::Nothing { required.min(Loss::Node) } else { required };
                missed.push(format!("a lost {loss} can {effect}"));
            }
        }
        missed
    }
}

/// Formats the requirements as the flags that set them.
impl Display for Requirements {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut flags = Vec::new();
        if self.read_p99 == self.write_p99 {
            flags.extend(self.read_p99.map(|limit| format!("--p99 {limit}")));
        } else {
            flags.extend(self.read_p99.map(|limit| format!("--read-p99 {limit}")));
            flags.extend(self.write_p99.map(|limit| format!("--write-p99 {limit}")));
        }
        flags.extend(self.stale.map(|limit| format!("--stale {limit}")));

        let Survival { data, reads, writes } = self.survives;
        let availability = self.availability;
        flags.push(format!(
            "--availability {availability} --data-survives {data} --reads-survive {reads} --writes-survive {writes}"
        ));
        f.write_str(&flags.join(" "))
    }
}

fn too_slow(
    measured: &Measurement,
    operation: &str,
    limit: Option<Time>,
    latency: fn(&ClientResults) -> Option<Latency>,
) -> Option<String> {
    let limit = to_ms(limit?.0);
    let p99 = |results: &ClientResults| latency(results).map_or(0.0, |latency| latency.p99);
    let (slowest, place) = worst(measured, p99);

    if measured.mean_ms.is_none() && latency(&measured.overall()).is_none() {
        return Some(format!("no {operation} succeeded"));
    }
    (p99(&slowest) > limit).then(|| format!("{operation} p99 {}{place}", time(p99(&slowest))))
}

/// Checks each region's share of stale reads, and the confidence interval of all reads together.
fn too_stale(measured: &Measurement, limit: f64) -> Option<String> {
    if measured.is_never_stale() {
        return None;
    }

    let share = |results: &ClientResults| results.stale.share.unwrap_or(0.0);
    let (stalest, place) = worst(measured, share);
    if share(&stalest) > limit {
        return Some(format!("stale {}{place}", percent(share(&stalest))));
    }

    if limit == 0.0 {
        return Some(can_miss_a_write(measured.setting));
    }
    (measured.stale.ci95[1] > limit).then(|| format!("too few reads to confirm stale {}", estimate(measured.stale)))
}

fn can_miss_a_write(setting: QuorumSetting) -> String {
    format!("{} can miss a write", if setting.sloppy { "a sloppy quorum" } else { "quorums that do not overlap" })
}

/// Returns the results of the region with the highest cost, and a suffix that names it. Without regions, returns all.
fn worst(measured: &Measurement, cost: impl Fn(&ClientResults) -> f64) -> (ClientResults, String) {
    let with_requests = measured.by_region.iter().filter(|region| region.results.availability.all.samples > 0);
    match with_requests.max_by(|a, b| cost(&a.results).total_cmp(&cost(&b.results))) {
        Some(region) => (region.results, format!(" in {}", region.region)),
        None => (measured.overall(), String::new()),
    }
}
