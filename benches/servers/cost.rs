//! The cost of a small request: instructions and allocations under callgrind, and then CPU time and latency without it.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use tokio::time::sleep;

use crate::Result;
use crate::callgrind::{Callgrind, Counts};
use crate::case::{VALUE, retry};
use crate::client::{self, BUCKET, Client, Protocol};
use crate::cluster::Cluster;
use crate::growth::api::wait_for;
use crate::launch::{self, Plan};
use crate::load::{self, CONNECTIONS};
use crate::measurement::Measurement;
use crate::options::Options;
use crate::report::{Report, number, table};

const CACHE: &str = "cache";
/// Number of keys that the reads cycle through.
const READ_KEYS: u64 = 500;
/// Few enough for nodes under callgrind to answer before they count as degraded, which would change the work.
const COUNTED_CONNECTIONS: u64 = 16;
/// Time over which the work of idle nodes is counted. Callgrind makes requests slow, and so that work a large share.
const IDLE_TIME: Duration = Duration::from_secs(3);
const PURGE_DEADLINE: Duration = Duration::from_secs(300);

#[derive(Clone, Copy)]
enum Request {
    Put,
    Get,
    CacheHit,
}

impl Request {
    const ALL: [Self; 3] = [Self::Put, Self::Get, Self::CacheHit];

    const fn name(self) -> &'static str {
        match self {
            Self::Put => "Quorum PUT",
            Self::Get => "Quorum GET",
            Self::CacheHit => "Cache hit",
        }
    }
}

/// A binary to measure. The last one is compared with the first.
struct Build<'a> {
    name: &'static str,
    binary: &'a Path,
    settings: &'a [String],
}

/// Three nodes, of which the first coordinates every request.
struct Nodes {
    cluster: Cluster,
    next_new_key: Cell<u64>,
}

impl Nodes {
    async fn start(plan: Plan) -> Result<Self> {
        let ports = plan.quorate_ports.clone();
        let mut cluster = Cluster::start(plan, VALUE.len(), READ_KEYS).await?;
        for [_, admin_port, _] in ports {
            // Their work depends on the time, and not on the requests.
            client::pause_workers(admin_port, &["anti-entropy", "scrub"]).await?;
        }
        let mut client = Client::connect(Protocol::Quorate, cluster.entry_port().await?).await?;
        retry(async || client.configure(CACHE, r#"{"role":"cache","ttl":"1h"}"#).await).await?;
        for index in 0..READ_KEYS {
            retry(async || client.send("PUT", &format!("{CACHE}/{}", load::key(index)), VALUE).await).await?;
        }
        // The nodes search each partition for a new bucket's old data, which must not count as the work of idle nodes.
        let has_purged = async || {
            sleep(IDLE_TIME).await;
            cluster.metric(0..3, "purging_buckets").await.map(|buckets| buckets == 0.0)
        };
        wait_for("the purge", PURGE_DEADLINE, has_purged).await?;
        Ok(Self { cluster, next_new_key: Cell::new(READ_KEYS) })
    }

    async fn measure(&mut self, request: Request, count: u64, connections: u64) -> Result<Measurement> {
        let next_new_key = &self.next_new_key;
        self.cluster.measure_with(async |_, port| send(port, request, next_new_key, count, connections).await).await
    }

    async fn send(&mut self, request: Request, count: u64, connections: u64) -> Result<Measurement> {
        send(self.cluster.entry_port().await?, request, &self.next_new_key, count, connections).await
    }
}

/// Sends `count` requests in a closed loop. Each PUT has a new key.
async fn send(
    port: u16,
    request: Request,
    next_new_key: &Cell<u64>,
    count: u64,
    connections: u64,
) -> Result<Measurement> {
    let measurement = RefCell::new(Measurement::default());
    let sent = Cell::new(0);
    let started = Instant::now();
    let drive = async |_| -> Result<()> {
        let mut client = Client::connect(Protocol::Quorate, port).await?;
        while sent.get() < count {
            let index = sent.replace(sent.get() + 1) % READ_KEYS;
            let (method, bucket, index, body) = match request {
                Request::Put => ("PUT", BUCKET, next_new_key.replace(next_new_key.get() + 1), VALUE),
                Request::Get => ("GET", BUCKET, index, &[][..]),
                Request::CacheHit => ("GET", CACHE, index, &[][..]),
            };
            let target = format!("{bucket}/{}", load::key(index));
            let began = Instant::now();
            let errors = retry(async || client.send(method, &target, body).await).await?;
            let mut measurement = measurement.borrow_mut();
            measurement.errors += errors;
            measurement.latencies.push(began.elapsed());
        }
        Ok(())
    };
    try_join_all((0..connections).map(&drive)).await?;
    Ok(Measurement { elapsed: started.elapsed(), ..measurement.take() })
}

pub(crate) async fn run(options: &Options, baseline: Option<&Path>, report: &Report) -> Result<()> {
    let baseline = baseline.map(|binary| Build { name: "Baseline", binary, settings: &[] });
    let own = Build { name: "This version", binary: options.quorate(), settings: &options.settings };
    let builds: Vec<Build<'_>> = baseline.into_iter().chain([own]).collect();
    report.print(&[count(options, &builds).await?, time(options, &builds).await?]);
    Ok(())
}

async fn count(options: &Options, builds: &[Build<'_>]) -> Result<String> {
    let requests = if options.quick { 500 } else { 3_000 };
    let mut rows = Request::ALL.map(|_| Vec::new());
    let mut first_totals = [None; Request::ALL.len()];
    for build in builds {
        let mut plan = launch::quorate(build.binary, 3, build.settings, options.first_port)?;
        let callgrind = Callgrind::wrap(&mut plan)?;
        let mut nodes = Nodes::start(plan).await?;
        let pids: Vec<u32> = (0..3).filter_map(|node| nodes.cluster.nodes.pid(node)).collect();
        callgrind.reset(&pids)?;
        // Lets callgrind translate the code of the periodic tasks.
        sleep(IDLE_TIME).await;
        callgrind.reset(&pids)?;
        sleep(IDLE_TIME).await;
        let idle = callgrind.read(&pids)?;
        for (index, request) in Request::ALL.into_iter().enumerate() {
            // The first round fills the nodes' caches, and lets callgrind translate the code.
            nodes.send(request, READ_KEYS * 2, COUNTED_CONNECTIONS).await?;
            callgrind.reset(&pids)?;
            let elapsed = nodes.send(request, requests, COUNTED_CONNECTIONS).await?.elapsed;
            let without_idle = |(all, idle): (Counts, &Counts)| all.minus(*idle, elapsed.div_duration_f64(IDLE_TIME));
            let counts: Vec<Counts> = callgrind.read(&pids)?.into_iter().zip(&idle).map(without_idle).collect();
            let each = |total: u64| number(total as f64 / requests as f64);
            let cells = |counts: Counts| format!("{} | {}", each(counts.instructions), each(counts.allocations));
            let replica = counts[1..].iter().copied().max_by_key(|counts| counts.instructions).unwrap_or_default();
            let total: u64 = counts.iter().map(|counts| counts.instructions).sum();
            let ratio = total as f64 / *first_totals[index].get_or_insert(total) as f64;
            let (request, build) = (request.name(), build.name);
            rows[index].push(format!(
                "{request} | {build} | {} | {} | {} | {ratio:.2}",
                cells(counts[0]),
                cells(replica),
                each(total)
            ));
        }
        let forwarded = nodes.cluster.metric(0..3, "handovers_total").await?;
        if forwarded > 0.0 {
            eprintln!("warning: {}: a slow node forwarded {forwarded} requests, which raises the counts", build.name);
        }
    }
    let header = "Request | Version | Coordinator's instructions | Allocations | Busier replica's instructions | \
                  Allocations | Instructions of all nodes | Ratio";
    Ok(table(header, rows.into_iter().flatten()))
}

async fn time(options: &Options, builds: &[Build<'_>]) -> Result<String> {
    let (rounds, requests) = if options.quick { (2, 1_000) } else { (6, 15_000) };
    let mut clusters = Vec::new();
    for build in builds {
        clusters.push(Nodes::start(launch::quorate(build.binary, 3, build.settings, options.first_port)?).await?);
    }
    let mut rows = Vec::new();
    for request in Request::ALL {
        let mut totals: Vec<[Measurement; 2]> = builds.iter().map(|_| Default::default()).collect();
        for round in 0..rounds {
            // The builds take turns at going first.
            for index in (round..round + builds.len()).map(|index| index % builds.len()) {
                let [loaded, lone] = &mut totals[index];
                lone.add_round(clusters[index].send(request, READ_KEYS, 1).await?);
                loaded.add_round(clusters[index].measure(request, requests, CONNECTIONS).await?);
            }
        }
        let figures =
            |[loaded, lone]: &[Measurement; 2]| [loaded.cpu_micros(), loaded.p99_millis(), median_micros(lone)];
        for (build, total) in builds.iter().zip(&totals) {
            let with_ratio = |(own, first): (f64, f64)| format!("{} | {:.2}", number(own), own / first);
            let cells: Vec<String> = figures(total).into_iter().zip(figures(&totals[0])).map(with_ratio).collect();
            let errors = total[0].errors + total[1].errors;
            rows.push(format!("{} | {} | {} | {errors}", request.name(), build.name, cells.join(" | ")));
        }
    }
    let header = "Request | Version | CPU (µs) | Ratio | p99 (ms) | Ratio | Lone request (µs) | Ratio | Errors";
    Ok(table(header, rows))
}

fn median_micros(measurement: &Measurement) -> f64 {
    let mut sorted = measurement.latencies.clone();
    sorted.sort_unstable();
    sorted.get(sorted.len() / 2).map_or(f64::NAN, |latency: &Duration| latency.as_secs_f64() * 1e6)
}
