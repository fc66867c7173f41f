//! Rates and latencies per node and consistency level, computed from two consecutive metrics scrapes.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cli::support::series::Series;
use crate::kv::admin::{HealthWarning, Status};

/// One metrics scrape of one node.
#[derive(Clone, Default, Debug)]
pub(super) struct Sample {
    pub(super) name: String,
    /// `None` if the node did not respond.
    pub(super) series: Option<Series>,
}

/// Statistics of one node.
#[derive(Clone, PartialEq, Default, Debug)]
pub(super) struct NodeRates {
    pub(super) name: String,
    /// The member's state, as seen by the node that answered the status request.
    pub(super) state: String,
    pub(super) reads: f64,
    pub(super) writes: f64,
    /// In seconds, or `None` if there were no requests.
    pub(super) read_p99: Option<f64>,
    pub(super) write_p99: Option<f64>,
    /// Requests per second that were rejected or have an unknown outcome.
    pub(super) failed: f64,
    pub(super) hints: f64,
    /// Keys per second fixed by read repair and anti-entropy.
    pub(super) repaired: f64,
    /// The share of the disk that is free.
    pub(super) free: Option<f64>,
}

/// Statistics of one consistency level, across all nodes.
#[derive(Clone, PartialEq, Default, Debug)]
pub(super) struct LevelRates {
    pub(super) level: String,
    pub(super) reads: f64,
    pub(super) read_p50: Option<f64>,
    pub(super) read_p99: Option<f64>,
    pub(super) writes: f64,
    pub(super) write_p50: Option<f64>,
    pub(super) write_p99: Option<f64>,
}

/// All data shown on the dashboard.
#[derive(Clone, PartialEq, Default, Debug)]
pub(super) struct ClusterStats {
    pub(super) health: String,
    pub(super) layout: u64,
    pub(super) nodes: Vec<NodeRates>,
    pub(super) levels: Vec<LevelRates>,
    /// Writes per second that created siblings.
    pub(super) siblings: f64,
    pub(super) warnings: Vec<HealthWarning>,
}

const READS: &str = "quorate_read_duration_seconds";
const WRITES: &str = "quorate_write_duration_seconds";

/// Returns the increase of a counter between two scrapes.
fn counter_increase(before: Option<&Series>, now: &Series, name: &str, labels: &[(&str, &str)]) -> f64 {
    let old = before.and_then(|series| series.sum(name, labels)).unwrap_or_default();
    let new = now.sum(name, labels).unwrap_or_default();
    // A restart resets the counter to zero.
    if new < old { new } else { new - old }
}

/// Returns the upper bound of the histogram bucket that contains quantile `share` of the requests between two scrapes.
fn quantile(pairs: &[(Option<&Series>, &Series)], name: &str, labels: &[(&str, &str)], share: f64) -> Option<f64> {
    let mut buckets: BTreeMap<u64, f64> = BTreeMap::new();
    for (before, now) in pairs {
        let old = before.map(|series| series.buckets(name, labels)).unwrap_or_default();
        for (bound, count) in now.buckets(name, labels) {
            let earlier = old.get(&bound).copied().unwrap_or_default();
            *buckets.entry(bound).or_default() += if count < earlier { count } else { count - earlier };
        }
    }
    let all = buckets.values().copied().fold(0.0, f64::max);
    let reached = buckets.into_iter().find(|(_, count)| *count >= all * share)?;
    (all > 0.0).then(|| f64::from_bits(reached.0))
}

/// Computes the dashboard's statistics from two scrapes taken `apart` from each other.
pub(super) fn cluster_stats(
    before: &[Sample],
    now: &[Sample],
    status: Option<&Status>,
    apart: Duration,
) -> ClusterStats {
    let seconds = apart.as_secs_f64().max(f64::EPSILON);
    let earlier =
        |name: &str| before.iter().find(|sample| sample.name == name).and_then(|sample| sample.series.as_ref());
    // Rates exist only for nodes present in both scrapes.
    let pairs: Vec<(Option<&Series>, &Series)> =
        now.iter().filter_map(|sample| Some((Some(earlier(&sample.name)?), sample.series.as_ref()?))).collect();
    let members = status.map(|status| status.members.as_slice()).unwrap_or_default();
    let node = |sample: &Sample| {
        let member = members.iter().find(|member| member.name == sample.name);
        let mut row = NodeRates {
            name: sample.name.clone(),
            state: member.map_or_else(|| "-".into(), |member| member.state.clone()),
            ..NodeRates::default()
        };
        let Some(series) = &sample.series else { return row };
        row.hints = series.sum("quorate_hints_waiting_keys", &[]).unwrap_or_default();
        let size = series.sum("quorate_disk_size_bytes", &[]).filter(|size| *size > 0.0);
        row.free = size.and_then(|size| Some(series.sum("quorate_disk_free_bytes", &[])? / size));
        let Some(old) = earlier(&sample.name) else { return row };
        let rate = |name: &str, labels: &[(&str, &str)]| counter_increase(Some(old), series, name, labels) / seconds;
        let pair = [(Some(old), series)];
        let reads = ["reads", "cache_hits", "cache_stale_hits", "cache_misses"];
        row.reads = reads.iter().map(|name| rate(&format!("quorate_{name}_total"), &[])).sum();
        row.writes = rate("quorate_writes_total", &[]);
        row.read_p99 = quantile(&pair, READS, &[], 0.99);
        row.write_p99 = quantile(&pair, WRITES, &[], 0.99);
        let failed = ["quorate_reads_total", "quorate_writes_total"]
            .into_iter()
            .flat_map(|name| ["not_applied", "unknown"].map(|outcome| rate(name, &[("outcome", outcome)])));
        row.failed = failed.sum();
        row.repaired = rate("quorate_read_repairs_total", &[]) + rate("quorate_repair_keys_repaired_total", &[]);
        row
    };
    let all = |name: &str, labels: &[(&str, &str)]| {
        pairs.iter().map(|(old, series)| counter_increase(*old, series, name, labels)).sum::<f64>() / seconds
    };
    let level = |level: String| {
        let labels = [("level", level.as_str())];
        let time = |name, share| quantile(&pairs, name, &labels, share);
        LevelRates {
            reads: all("quorate_reads_total", &labels),
            read_p50: time(READS, 0.5),
            read_p99: time(READS, 0.99),
            writes: all("quorate_writes_total", &labels),
            write_p50: time(WRITES, 0.5),
            write_p99: time(WRITES, 0.99),
            level,
        }
    };
    let mut levels: Vec<String> =
        pairs.iter().flat_map(|(_, series)| series.label_values("quorate_reads_total", "level")).collect();
    levels.sort();
    levels.dedup();
    ClusterStats {
        health: status.map_or_else(|| "unreachable".into(), |status| status.health.clone()),
        layout: status.map_or(0, |status| status.layout),
        nodes: now.iter().map(node).collect(),
        levels: levels.into_iter().map(level).filter(|level| level.reads + level.writes > 0.0).collect(),
        siblings: all("quorate_sibling_writes_total", &[]),
        warnings: status.map_or_else(Vec::new, |status| status.attention.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(reads: u32, slow: u32) -> Sample {
        let fast = reads - slow;
        let all = reads;
        let text = format!(
            "quorate_reads_total{{level=\"one\",outcome=\"ok\"}} {reads}\n\
             quorate_reads_total{{level=\"one\",outcome=\"unknown\"}} {slow}\n\
             {READS}_bucket{{le=\"0.001\",level=\"one\"}} {fast}\n{READS}_bucket{{le=\"0.1\",level=\"one\"}} {all}\n\
             {READS}_bucket{{le=\"+Inf\",level=\"one\"}} {all}\nquorate_hints_waiting_keys 7\n"
        );
        Sample { name: "n1".into(), series: Some(Series::parse(&text)) }
    }

    #[test]
    fn rates_are_counter_increases_per_second() {
        let picture = cluster_stats(&[sample(100, 50)], &[sample(300, 60)], None, Duration::from_secs(2));
        let [node] = &picture.nodes[..] else { panic!("{picture:?}") };
        assert_eq!((node.reads, node.failed, node.hints, node.read_p99), (105.0, 5.0, 7.0, Some(0.1)));
        let [level] = &picture.levels[..] else { panic!("{picture:?}") };
        assert_eq!((level.level.as_str(), level.read_p50, level.write_p50), ("one", Some(0.001), None));
    }

    #[test]
    fn new_or_restarted_node_has_no_negative_rates() {
        let first = cluster_stats(&[], &[sample(300, 60)], None, Duration::from_secs(2));
        assert_eq!((first.nodes[0].reads, first.nodes[0].hints, first.levels.len()), (0.0, 7.0, 0));
        let restarted = cluster_stats(&[sample(300, 60)], &[sample(10, 0)], None, Duration::from_secs(1));
        assert_eq!(restarted.nodes[0].reads, 10.0);
    }
}
