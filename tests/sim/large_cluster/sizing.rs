//! Measures the tables of `docs/guides/sizing.md`. Only `QUORATE_FULL=1` measures 36 and 100 nodes.
//!
//! ```text
//! scripts/test --full sim large_cluster::sizing --nocapture
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use prost::Message as _;
use quorate::kv::admin::WorkerCommand;
use quorate::node::NodeConfig;
use quorate::platform::transport::frame::HEADER_LEN;
use quorate::platform::transport::messages::{Request, RequestBody};
use quorate::protocol::ring::report::PlacementReport;
use quorate::protocol::ring::{Layout, Member, planner};
use quorate::protocol::types::PartitionId;
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::time::{self, SimTime};
use serde_json::json;

use crate::harness::start_cluster;
use crate::intercept::{Call, Response, intercept};
use crate::sweep::is_full;

const PARTITIONS: u32 = 1024;
/// Time for the traffic of a start or a new bucket to end.
const WARM_UP: Duration = Duration::from_secs(5);

/// Returns the time over which traffic is counted. Where it is cheap, it includes jobs that run each minute.
fn window(nodes: usize) -> Duration {
    Duration::from_secs(if nodes <= 12 { 60 } else { 4 })
}

#[test]
fn idle_traffic_grows_at_most_linearly_with_the_cluster() {
    let sizes: &[usize] = if is_full() { &[3, 12, 36, 100] } else { &[3, 12] };
    let mut rows: Vec<(String, BTreeMap<usize, String>)> = Vec::new();
    for &nodes in sizes {
        for (label, figure) in time::run(1, |time| measure(time, nodes)).unwrap() {
            match rows.iter_mut().find(|(known, _)| *known == label) {
                Some((_, figures)) => drop(figures.insert(nodes, figure)),
                None => rows.push((label, BTreeMap::from([(nodes, figure)]))),
            }
        }
    }
    let header: Vec<String> = sizes.iter().map(ToString::to_string).collect();
    eprintln!("| Nodes | {} |\n|---{}|", header.join(" | "), "|---".repeat(sizes.len()));
    for (label, figures) in rows {
        let cells: Vec<&str> = sizes.iter().map(|nodes| figures.get(nodes).map_or("0", String::as_str)).collect();
        eprintln!("| {label} | {} |", cells.join(" | "));
    }
}

/// A table column, as labels and figures.
type Column = Vec<(String, String)>;

/// Measures an empty cluster in three zones, without anti-entropy.
async fn measure(time: SimTime, nodes: usize) -> Column {
    let meter = Meter::default();
    let setup = Setup { partitions: PARTITIONS, wraps: meter.wrappers(), lag: 0.0, ..Setup::new(1, nodes) };
    let cluster = start_cluster(time, setup, |machine, config| {
        config.node.zone = format!("zone-{}", machine % 3);
        config.node.collect_linger = NodeConfig::default().collect_linger;
    })
    .await;
    // Anti-entropy is hourly, but also runs soon after a start, which would fall into the window.
    for machine in 0..nodes {
        cluster.node(machine).unwrap().steer("anti-entropy", WorkerCommand::Pause).unwrap();
    }
    let node = cluster.node(0).unwrap();
    let layout = node.layouts().newest().unwrap();
    let idle = meter.count(&cluster).await;
    node.open_bucket("cache").unwrap().configure(json!({"role": "cache"})).await.unwrap();
    let with_cache = meter.count(&cluster).await;
    cluster.end();

    let rate = |count: usize| count as f64 / nodes as f64 / window(nodes).as_secs_f64();
    let peers = (nodes - 1) as f64;
    assert!(rate(idle.total_bytes()) < 500.0 + 350.0 * peers, "{nodes} nodes: {:?}", idle.bytes);
    assert!(rate(with_cache.total_bytes()) < 500.0 + 1000.0 * peers, "{nodes} nodes: {:?}", with_cache.bytes);
    let mut column = Column::new();
    for (case, traffic) in [("Idle", idle), ("With a cache", with_cache)] {
        column.push((format!("{case}: B/s"), format!("{:.0}", rate(traffic.total_bytes()))));
        for (kind, bytes) in &traffic.bytes {
            column.push((format!("{case}: B/s of {kind}"), format!("{:.0}", rate(*bytes))));
        }
        column.push((format!("{case}: messages/s"), format!("{:.0}", rate(traffic.messages))));
        column.push((format!("{case}: connections"), (2 * traffic.routes.len() / nodes).to_string()));
    }
    column.push(("Layout: bytes".into(), layout.encode().len().to_string()));
    column.extend(placement("Three zones", &layout));
    column.extend(placement("One zone", &without_zones(&layout)));
    column
}

/// Plans a new cluster of the same members in one zone.
fn without_zones(layout: &Layout) -> Layout {
    let spec = layout.spec();
    let members = layout.members().iter().map(|member| Member { zone: "default".into(), ..member.clone() }).collect();
    planner::initial_layout(&spec.cluster_name, layout.grid(), spec.replicas_max, spec.default_bucket.clone(), members)
        .unwrap()
}

/// Measures the balance at n = 3, and the partitions that lose their quorum when two members fail.
fn placement(case: &str, layout: &Layout) -> Column {
    let mut shared = BTreeMap::<_, usize>::new();
    for partition in (0..PARTITIONS).map(PartitionId) {
        let owners = layout.owners_in("default", partition, 3);
        for (first, second) in [(0, 1), (0, 2), (1, 2)] {
            *shared.entry(BTreeSet::from([owners[first].get(), owners[second].get()])).or_default() += 1;
        }
    }
    let nodes = layout.members().len();
    let pairs = nodes * (nodes - 1) / 2;
    let mean = shared.values().sum::<usize>() as f64 / shared.len() as f64;
    let balance = PlacementReport::of(None, layout).at(3).unwrap().max_over_mean;
    vec![
        (format!("{case}: highest load over mean"), format!("{balance:.3}")),
        (format!("{case}: pairs that share a partition"), format!("{} of {pairs}", shared.len())),
        (format!("{case}: partitions they share, mean"), format!("{mean:.1}")),
        (format!("{case}: partitions they share, most"), shared.values().max().unwrap().to_string()),
    ]
}

/// The requests and replies that all nodes sent.
#[derive(Default)]
struct Traffic {
    /// Bytes including frame headers, by kind of request.
    bytes: BTreeMap<String, usize>,
    messages: usize,
    /// Each caller and the address it called. Over TCP, each pair is one connection.
    routes: BTreeSet<(usize, String)>,
}

impl Traffic {
    fn add(&mut self, kind: &str, body_len: usize) {
        *self.bytes.entry(kind.to_owned()).or_default() += HEADER_LEN + body_len;
        self.messages += 1;
    }

    fn total_bytes(&self) -> usize {
        self.bytes.values().sum()
    }
}

#[derive(Clone, Default)]
struct Meter(Arc<Mutex<Traffic>>);

impl Meter {
    fn wrappers(&self) -> NodeWrappers {
        let meter = self.clone();
        let processes = Mutex::new(0..);
        let wrap = move |inner| {
            let process = processes.lock().unwrap().next().unwrap();
            let meter = meter.clone();
            intercept(inner, move |call| send_metered(call, process, &meter))
        };
        NodeWrappers { transport: Some(Arc::new(wrap)), ..NodeWrappers::default() }
    }

    fn take(&self) -> Traffic {
        std::mem::take(&mut self.0.lock().unwrap())
    }

    /// Counts one window of traffic, and checks the count against the simulated network's own.
    async fn count(&self, cluster: &Cluster) -> Traffic {
        cluster.time().sleep(WARM_UP).await;
        self.take();
        let before = cluster.net().stats().sent;
        cluster.time().sleep(window(cluster.len())).await;
        let frames = cluster.net().stats().sent - before;
        let traffic = self.take();
        assert!(frames.abs_diff(traffic.messages as u64) <= frames / 50, "{} of {frames} counted", traffic.messages);
        traffic
    }
}

/// Returns the name of a request's extension, or else of its variant.
fn kind(request: &Request) -> String {
    match request.ask.as_ref().unwrap() {
        // Formatting the most frequent request would dominate the run.
        RequestBody::Heartbeat(_) => "heartbeat".to_owned(),
        RequestBody::Named(named) => named.name.clone(),
        other => format!("{other:?}").split('(').next().unwrap().to_lowercase(),
    }
}

fn send_metered(call: Call, process: usize, meter: &Meter) -> Response {
    let kind = kind(&call.request);
    let meter = meter.clone();
    {
        let mut traffic = meter.0.lock().unwrap();
        traffic.add(&kind, call.request.encoded_len());
        traffic.routes.insert((process, call.address.clone()));
    }
    let pending = call.send();
    Box::pin(async move {
        let response = pending.await?;
        meter.0.lock().unwrap().add(&kind, response.reply.encoded_len());
        Ok(response)
    })
}
