//! Turns the reports of a running cluster into a spec, and records where each input came from.

use std::time::Duration;

use serde::Serialize;

use super::cluster_regions::unsupported;
use super::cluster_reports::{ClusterReports, MemberReport};
use super::question::Question;
use super::read_timing::ReadTiming;
use super::render;
use super::traffic::Traffic;
use crate::cli::lab::report::format::percent;
use crate::cli::lab::report::tables::Table;
use crate::cli::lab::spec::{
    ClientRegion, KeyDistribution, Kind, MAX_NODES, MAX_ROUND_TRIP, QuorumSetting, ReadRepair, RegionName, Replicas,
    RoundTrips, Share, Size, Spec, Survival, Switch, Time, Topology, list_names,
};
use crate::cli::lab::stats::Proportion;
use crate::cli::support::output::Failure;
use crate::kv::admin::BucketView;
use crate::protocol::ring::BucketKind;

/// The most nodes that are simulated in one region. With more, only slightly more requests would be forwarded.
const MAX_REGION_NODES: usize = 16;
/// Replaces the round trip between two regions if no node reports any.
const DEFAULT_ROUND_TRIP: Duration = Duration::from_millis(80);
/// The spread of a link's delays around their median, which is all that the nodes report.
const DELAY_SIGMA: f64 = 0.4;
/// The size of a value matters to the simulator only up to that at which regions use a relay.
const VALUE_SIZES: (u64, u64) = (8, 4096);

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
enum Source {
    Cluster,
    Flag,
    Default,
}

#[derive(Serialize)]
pub(super) struct Input {
    name: &'static str,
    value: String,
    source: Source,
    /// How the value was found, or why it is unknown.
    detail: String,
}

/// A spec, with a row for each of its inputs.
pub(super) struct Inputs {
    pub(super) spec: Spec,
    pub(super) rows: Vec<Input>,
    /// The bucket's replicas today.
    pub(super) replicas: Replicas,
}

impl Inputs {
    /// Fills in `spec` from the reports, except for what the flags give.
    pub(super) fn derive(spec: Spec, reports: &ClusterReports, flags: &Question) -> Result<Self, Failure> {
        let mut inputs = Self { spec, rows: Vec::new(), replicas: Replicas::default() };
        inputs.spec.name = format!("bucket {}", reports.bucket.view.bucket).chars().take(100).collect();

        inputs.add_topology(reports)?;
        inputs.add_bucket(reports, flags)?;
        inputs.add_network(reports, flags);
        inputs.add_flush(reports, flags);
        inputs.add_clients(reports, flags);
        inputs.add_traffic(reports, flags);
        Ok(inputs)
    }

    /// Returns the bucket's setting, unless the lab cannot measure it with the spec's clients.
    pub(super) fn current_setting(&self, reports: &ClusterReports) -> Option<QuorumSetting> {
        let view = &reports.bucket.view;
        self.setting_with(&view.r, &view.w, view.sloppy)
    }

    /// Returns the losses that the bucket's setting survives. `any` survives at least those of one replica.
    pub(super) fn current_survival(&self, reports: &ClusterReports) -> Survival {
        let view = &reports.bucket.view;
        let setting = self.setting_with(&view.r, if view.w == "any" { "one" } else { &view.w }, view.sloppy);
        setting.map(|setting| Survival::of(&self.spec, setting)).unwrap_or_default()
    }

    fn setting_with(&self, r: &str, w: &str, sloppy: bool) -> Option<QuorumSetting> {
        let replicas = self.replicas;
        let level = |text: &str| self.spec.resolve(text.parse().ok()?, replicas);
        Some(QuorumSetting { replicas, r: level(r)?, w: level(w)?, sloppy, read_repair: ReadRepair::Auto })
    }

    pub(super) fn render(&self) -> String {
        let row = |input: &Input| {
            let source = match input.source {
                Source::Cluster => input.detail.clone(),
                Source::Flag => "your flag".to_owned(),
                Source::Default => format!("DEFAULT, because {}", input.detail),
            };
            vec![input.name.to_owned(), input.value.clone(), source]
        };
        render(Table {
            header: vec!["INPUT", "VALUE", "SOURCE"],
            rows: self.rows.iter().map(row).enumerate().collect(),
        })
    }

    /// Records an input, and returns its value: that of a flag, or else the one that was found.
    fn choose<T: ToString>(&mut self, name: &'static str, flag: Option<T>, found: Found<T>) -> T {
        let (value, source, detail) = match flag {
            Some(value) => (value, Source::Flag, String::new()),
            None => (found.value, found.source, found.detail),
        };
        self.rows.push(Input { name, value: value.to_string(), source, detail });
        value
    }

    fn add_topology(&mut self, reports: &ClusterReports) -> Result<(), Failure> {
        let most = MAX_REGION_NODES.min(MAX_NODES / reports.regions.len().max(1));
        let members: usize = reports.regions.values().sum();
        let simulated: usize = reports.regions.values().map(|nodes| most.min(*nodes)).sum();
        let mut detail = "the members".to_owned();
        if simulated < members {
            detail = format!("{members} members, of which up to {most} in a region are simulated");
        }

        if reports.regions.len() == 1 {
            self.spec.nodes = u8::try_from(self.choose("nodes", None, Found::in_cluster(simulated, detail))).ok();
            return Ok(());
        }

        let mut topology = Topology::default();
        for (name, nodes) in &reports.regions {
            topology.add(name.parse().map_err(unsupported)?, most.min(*nodes)).map_err(unsupported)?;
        }
        self.spec.regions = Some(self.choose("regions", None, Found::in_cluster(topology, detail)));
        Ok(())
    }

    fn add_bucket(&mut self, reports: &ClusterReports, flags: &Question) -> Result<(), Failure> {
        let view = &reports.bucket.view;
        let detail = if view.configured { "the bucket's settings" } else { "the cluster's defaults for a bucket" };
        self.spec.workload.kind = self.choose("kind", flags.workload.kind, Found::in_cluster(kind_of(view)?, detail));

        let count = |(region, nodes): (&String, &usize)| {
            view.regions.get(region).copied().unwrap_or(view.n).min(u8::try_from(*nodes).unwrap_or(u8::MAX))
        };
        self.replicas = reports.regions.iter().map(count).collect();
        self.spec.sweep.n = vec![self.spec.choice_for(self.replicas)];

        let sloppy = if view.sloppy { " sloppy" } else { "" };
        let setting = format!("N={} R={} W={}{sloppy}", self.replicas, view.r, view.w);
        self.choose("setting", None, Found::in_cluster(setting, detail));
        Ok(())
    }

    fn add_network(&mut self, reports: &ClusterReports, flags: &Question) {
        let local = median(reports.members.iter().filter_map(|member| member.round_trips.get(&member.region).copied()));
        let delay = match local {
            Some(round_trip) => {
                let delay = format!("lognormal({}, {DELAY_SIGMA})", rounded(round_trip / 2));
                let detail = format!("heartbeats take {} within a region", rounded(round_trip));
                Found::in_cluster(delay.parse().unwrap_or_else(|_| self.spec.network.delay.clone()), detail)
            }
            None => Found::default(self.spec.network.delay.clone(), "no node reports a peer in its own region"),
        };
        self.spec.network.delay = self.choose("delay", flags.common.delay.clone(), delay);

        let Some(topology) = &self.spec.regions else { return };
        let wan = round_trips(topology, &reports.members, local.unwrap_or_default());
        self.spec.network.wan = Some(self.choose("wan", flags.common.wan.clone(), wan));
    }

    fn add_flush(&mut self, reports: &ClusterReports, flags: &Question) {
        let found = match median(reports.members.iter().filter_map(|member| member.commit_time)) {
            Some(time) => Found::in_cluster(rounded(time), "the median node's mean commit time since it started"),
            None => Found::default(self.spec.disk.flush, "no node reports a commit"),
        };
        self.spec.disk.flush = self.choose("flush", flags.workload.flush, found);
    }

    fn add_clients(&mut self, reports: &ClusterReports, flags: &Question) {
        let Some(topology) = &self.spec.regions else { return };
        let found = client_shares(topology, reports);
        let text = |regions: &[ClientRegion]| regions.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");

        self.spec.workload.clients.clone_from(&found.value);
        let found = Found { value: text(&found.value), source: found.source, detail: found.detail };
        self.choose("clients", flags.common.clients.as_deref().map(text), found);
    }

    fn add_traffic(&mut self, reports: &ClusterReports, flags: &Question) {
        let flags = &flags.workload;
        let mut workload = self.spec.workload.clone();
        let traffic = Traffic::estimate(reports, workload.kind, flags.raw_http.map(|raw| raw.0));

        let raw_http = match &traffic {
            Some(traffic) if traffic.is_raw => {
                Found::in_cluster(Switch(true), "fewer reads than the clients' puts send")
            }
            _ => Found::default(Switch(false), "the nodes do not report which client sends a request"),
        };
        workload.raw_http = self.choose("raw-http", flags.raw_http, raw_http);

        const IDLE: &str = "the bucket had too few requests in the last minute";
        let mut reads = Found::default(workload.reads, IDLE);
        let mut rate = Found::default(workload.rate, IDLE);
        let mut keys = Found::default(workload.keys, IDLE);
        let mut distribution = Found::default(workload.distribution, IDLE);
        if let Some(traffic) = &traffic {
            let (simulated_rate, simulated_keys) = traffic.scaled(flags.rate.is_none() && flags.keys.is_none());
            let detail =
                format!("{} reads and {} writes in the last {} s", traffic.reads, traffic.writes, traffic.seconds);
            reads = Found::in_cluster(traffic.read_share(), detail);

            let detail = format!("scaled from {:.1} a second", traffic.rate());
            rate = Found::in_cluster(simulated_rate, detail);

            let detail = match traffic.hottest_share {
                Some(share) => format!("the busiest of {} keys gets {} of the requests", traffic.keys, percent(share)),
                None => format!("{} keys, of which none is reported as busy", traffic.keys),
            };
            keys = Found::in_cluster(simulated_keys, detail);
            distribution = Found::in_cluster(KeyDistribution::UNIFORM, "the number of keys stands for the skew");
        }
        workload.reads = self.choose("reads", flags.reads, reads);
        let follows = self.reads_after_writes(reports, traffic.as_ref());
        workload.read_after_write = self.choose("read-after-write", flags.read_after_write, follows);
        workload.rate = self.choose("rate", flags.rate, rate);
        workload.keys = self.choose("keys", flags.keys, keys);
        workload.distribution = self.choose("distribution", flags.distribution, distribution);

        let value_size = match reports.statistics.as_ref().and_then(|size| size.bytes.checked_div(size.keys)) {
            Some(bytes) => {
                let size = Size(bytes.clamp(VALUE_SIZES.0, VALUE_SIZES.1) as usize);
                Found::in_cluster(size, format!("a key and its value have {bytes}B on average"))
            }
            None => Found::default(workload.value_size, "the bucket has no keys"),
        };
        workload.value_size = self.choose("value-size", flags.value_size, value_size);
        self.spec.workload = workload;
    }

    fn reads_after_writes(&self, reports: &ClusterReports, traffic: Option<&Traffic>) -> Found<Share> {
        let timing = ReadTiming::of(reports, &self.spec, self.current_setting(reports));
        // The nodes also sample the reads that a client sends before a put.
        let share = timing.share() * traffic.map_or(1.0, Traffic::all_reads_per_read);
        let share = Share { percent: (share.min(1.0) * 10_000.0).ceil() / 100.0 };
        let Proportion { count, samples, .. } = timing.close;
        if samples == 0 {
            return Found::default(
                share,
                "no node has sampled a read (node.staleness.sample), so this is the worst case",
            );
        }

        let period = if timing.is_recent { "recent samples" } else { "samples since the nodes started" };
        let window = Time(timing.window);
        Found::in_cluster(share, format!("{count} of {samples} {period} came within {window} of a write"))
    }
}

/// An input's value if no flag gives one.
struct Found<T> {
    value: T,
    source: Source,
    detail: String,
}

impl<T> Found<T> {
    fn in_cluster(value: T, detail: impl Into<String>) -> Self {
        Self { value, source: Source::Cluster, detail: detail.into() }
    }

    fn default(value: T, reason: impl Into<String>) -> Self {
        Self { value, source: Source::Default, detail: reason.into() }
    }
}

fn kind_of(view: &BucketView) -> Result<Kind, Failure> {
    let refuse = |reason: &str| {
        let text = format!("bucket {} has no levels to tune: {reason}", view.bucket);
        Err(Failure::usage(text, "name a bucket with mode=siblings, lww, counter, set or map"))
    };

    match view.mode.parse() {
        _ if view.kind() == Some(BucketKind::Cache) => refuse("a cache reads one copy in its own region"),
        Ok(Kind::Siblings) if view.blind_writes == "overwrite" => Ok(Kind::Overwrite),
        Ok(kind) => Ok(kind),
        Err(_) => refuse("a linearizable bucket always uses a majority, and no read is stale"),
    }
}

/// Finds the round trip between each two regions, without the `local` one that every simulated link adds. A pair that no
/// node reports gets the longest that is known.
fn round_trips(topology: &Topology, members: &[MemberReport], local: Duration) -> Found<RoundTrips> {
    let between = |one: &RegionName, other: &RegionName| {
        let reported = members.iter().filter_map(|member| match member.region.as_str() {
            from if from == one.as_str() => member.round_trips.get(other.as_str()),
            from if from == other.as_str() => member.round_trips.get(one.as_str()),
            _ => None,
        });
        median(reported.copied()).map(|time| time.saturating_sub(local).min(MAX_ROUND_TRIP))
    };
    let pairs = topology.names().enumerate().flat_map(|(index, one)| {
        topology.names().skip(index + 1).map(move |other| ([one.clone(), other.clone()], between(one, other)))
    });
    let pairs: Vec<_> = pairs.collect();

    let longest = pairs.iter().filter_map(|(_, time)| *time).max().unwrap_or(DEFAULT_ROUND_TRIP);
    let unknown = pairs.iter().filter(|(_, time)| time.is_none()).map(|([one, other], _)| format!("{one}:{other}"));
    let unknown: Vec<String> = unknown.collect();

    let mut wan = RoundTrips::default();
    wan.pairs.extend(pairs.into_iter().map(|(names, time)| (names, rounded(time.unwrap_or(longest)))));
    if unknown.is_empty() {
        return Found::in_cluster(wan, "heartbeats between the regions, less the delay");
    }
    Found::default(wan, format!("no node reports a round trip for {}", unknown.join(", ")))
}

/// Finds each region's share of the bucket's requests. Levels that are safe for some regions can be wrong for another, so a
/// region gets at least 1% unless all its members report no request.
fn client_shares(topology: &Topology, reports: &ClusterReports) -> Found<Vec<ClientRegion>> {
    let reported: f64 = reports.members.iter().map(|member| member.requests).sum();
    if reported == 0.0 {
        let everywhere = topology.names().map(|name| ClientRegion { name: name.clone(), share: None });
        return Found::default(everywhere.collect(), "no node reports a request to the bucket");
    }

    let mut requests = Vec::new();
    let mut incomplete = Vec::new();
    for (name, nodes) in topology.names().zip(reports.regions.values()) {
        let members = || reports.members.iter().filter(|member| member.region == name.as_str());
        let silent = nodes.saturating_sub(members().count());
        if silent > 0 {
            incomplete.push(name);
        }

        let guessed = silent as f64 * reported / reports.members.len() as f64;
        requests.push((name, members().map(|member| member.requests).sum::<f64>() + guessed));
    }
    requests.retain(|(_, count)| *count > 0.0);

    let all: f64 = requests.iter().map(|(_, count)| count).sum();
    let mut percents: Vec<f64> = requests.iter().map(|(_, count)| (100.0 * count / all).round().max(1.0)).collect();
    let excess = percents.iter().sum::<f64>() - 100.0;
    if let Some(largest) = percents.iter_mut().max_by(|a, b| a.total_cmp(b)) {
        *largest -= excess;
    }

    let share = |((name, _), percent): (&(&RegionName, f64), f64)| ClientRegion {
        name: (*name).clone(),
        share: Some(Share { percent }),
    };
    let shares = requests.iter().zip(percents).map(share).collect();
    if incomplete.is_empty() {
        return Found::in_cluster(shares, "the nodes' requests since they started");
    }
    Found::default(shares, format!("a node in {} did not report, and counts as average", list_names(incomplete)))
}

fn median(times: impl Iterator<Item = Duration>) -> Option<Duration> {
    let mut times: Vec<_> = times.collect();
    times.sort_unstable();
    times.get(times.len() / 2).copied()
}

/// Rounds a time to three digits or a microsecond.
fn rounded(time: Duration) -> Time {
    let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    let unit = 10_u64.pow(micros.checked_ilog10().unwrap_or(0).saturating_sub(2));
    Time(Duration::from_micros(micros / unit * unit))
}
