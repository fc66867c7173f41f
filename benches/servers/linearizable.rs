//! Compares a linearizable bucket with an ordinary one and with etcd's transactions, and measures how long a killed node
//! interrupts a key.
//!
//! Each connection writes its own keys in turn, so no two requests conflict or share a round, except on the hot counter.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};

use crate::client::atomic::{STRICT, Version};
use crate::client::{BUCKET, Client, Protocol, RequestError};
use crate::cluster::Cluster;
use crate::load::CONNECTIONS;
use crate::measurement::Measurement;
use crate::options::Options;
use crate::report::{self, Report, number, table};
use crate::{Result, launch};

const VALUE: &[u8] = &[b'v'; 100];
const RETRY_DELAY: Duration = Duration::from_millis(5);
const REQUEST_DEADLINE: Duration = Duration::from_secs(30);
/// Time for which a key is written before a kill, and at least as long after it.
const KILL_WINDOW: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq)]
enum Request {
    Put,
    Get,
    CompareAndSet,
    Increment,
}

/// One row of the results.
struct Case {
    name: &'static str,
    protocol: Protocol,
    request: Request,
    /// The objects, with their versions for compare-and-set.
    targets: Vec<(String, Cell<Version>)>,
    /// The row that this one is compared with.
    baseline: Option<usize>,
    total: Measurement,
}

impl Case {
    fn new(name: &'static str, request: Request, bucket: &str, keys: &[String], baseline: Option<usize>) -> Self {
        // A long timeout keeps a slow disk from causing unknown outcomes.
        let targets = keys.iter().map(|key| (format!("{bucket}/{key}?timeout=20s"), Cell::new(0))).collect();
        Self { name, protocol: Protocol::Quorate, request, targets, baseline, total: Measurement::default() }
    }

    /// Runs the closed loop for `time`, but uses every key at least once if `is_warm_up`.
    async fn apply(&self, ports: &[u16], time: Duration, is_warm_up: bool) -> Result<Measurement> {
        let mut clients = Vec::new();
        for port in ports.iter().cycle().take(CONNECTIONS as usize) {
            clients.push(Client::connect(self.protocol, *port).await?);
        }
        let (measurement, started) = (RefCell::new(Measurement::default()), Instant::now());
        let drive = async |(index, mut client): (usize, Client)| -> Result<()> {
            let own = self.targets.iter().skip(index % self.targets.len()).step_by(CONNECTIONS as usize);
            let minimum = if is_warm_up { own.len() } else { 0 };
            let is_running = |(sent, _): &(usize, _)| *sent < minimum || started.elapsed() < time;
            for (_, (target, version)) in own.cycle().enumerate().take_while(is_running) {
                let sent = Instant::now();
                let errors = retry(async || self.send(&mut client, target, version).await).await?;
                let mut measurement = measurement.borrow_mut();
                measurement.errors += errors;
                measurement.latencies.push(sent.elapsed());
            }
            Ok(())
        };
        try_join_all(clients.into_iter().enumerate().map(&drive)).await?;
        Ok(Measurement { elapsed: started.elapsed(), ..measurement.take() })
    }

    async fn send(&self, client: &mut Client, target: &str, version: &Cell<Version>) -> Result<(), RequestError> {
        match self.request {
            Request::Put => client.send("PUT", target, VALUE).await,
            Request::Get => client.send("GET", target, &[]).await,
            Request::Increment => client.send("PATCH", target, br#"{"increment":1}"#).await,
            Request::CompareAndSet => {
                client.compare_and_set(target, version.get(), VALUE).await.map(|new| version.set(new))
            }
        }
    }

    fn row(&self, cases: &[Self]) -> String {
        let (rate, cpu) = (self.total.per_second(), self.total.cpu_micros());
        let ratios = self.baseline.map_or(" | | ".to_owned(), |row| {
            let Self { name, total, .. } = &cases[row];
            format!("{name} | {:.2} | {:.2}", rate / total.per_second(), cpu / total.cpu_micros())
        });
        format!("{} | {} | {} | {} | {ratios}", self.name, number(rate), number(cpu), self.total.errors)
    }
}

/// Repeats a request while the server reports a temporary failure, and returns the number of failures.
async fn retry(mut request: impl AsyncFnMut() -> Result<(), RequestError>) -> Result<u64> {
    let mut errors = 0;
    let attempts = async {
        loop {
            let result = request().await;
            let Err(RequestError::Unavailable(_)) = result else { return result };
            errors += 1;
            sleep(RETRY_DELAY).await;
        }
    };
    timeout(REQUEST_DEADLINE, attempts)
        .await
        .map_err(|_| format!("a request did not succeed within {REQUEST_DEADLINE:?}"))??;
    Ok(errors)
}

fn node_name(node: usize) -> String {
    format!("n{}", node + 1)
}

/// Returns keys of the linearizable bucket whose proposer is the first node.
async fn keys_of_first_node(client: &mut Client, count: usize) -> Result<Vec<String>> {
    let mut keys = Vec::new();
    for key in (0..100 * count).map(|index| format!("own{index}")) {
        if client.proposer(&key).await? == node_name(0) {
            keys.push(key);
        }
        if keys.len() == count {
            return Ok(keys);
        }
    }
    Err("the first node is the proposer of too few keys".into())
}

fn cases(count: usize, own_keys: &[String]) -> Vec<Case> {
    let keys = |prefix: &str| (0..count).map(|index| format!("{prefix}{index}")).collect::<Vec<_>>();
    let (plain, conditional) = (keys("key"), keys("cas"));
    let etcd = Case::new("etcd transaction", Request::CompareAndSet, STRICT, &conditional, None);
    vec![
        Case::new("Quorum PUT", Request::Put, BUCKET, &plain, None),
        Case::new("Linearizable PUT", Request::Put, STRICT, &plain, Some(0)),
        Case::new("Linearizable PUT at its proposer", Request::Put, STRICT, own_keys, Some(0)),
        Case::new("Quorum GET", Request::Get, BUCKET, &plain, None),
        Case::new("Linearizable GET", Request::Get, STRICT, &plain, Some(3)),
        Case { protocol: Protocol::EtcdGrpc, ..etcd },
        Case::new("Compare-and-set", Request::CompareAndSet, STRICT, &conditional, Some(5)),
        Case::new("Increment of one key", Request::Increment, STRICT, &["counter".to_owned()], Some(0)),
    ]
}

/// Waits until a node is serving and every node votes.
async fn wait_for_all_votes(port: u16) -> Result<()> {
    let write = async || {
        let connected = Client::connect(Protocol::Quorate, port).await;
        let mut client = connected.map_err(|error| RequestError::Unavailable(error.to_string()))?;
        client.send("PUT", &format!("{STRICT}/ready?w=all"), VALUE).await
    };
    retry(write).await.map(drop)
}

/// Writes one key through another node while `node` is killed. Returns the longest time between two successes.
async fn interruption(cluster: &mut Cluster, ports: &[u16], node: usize, key: &str) -> Result<Duration> {
    let mut client = Client::connect(Protocol::Quorate, ports[(node + 1) % ports.len()]).await?;
    let (target, started) = (format!("{STRICT}/{key}"), Instant::now());
    let writes = async {
        let mut longest = Duration::ZERO;
        while started.elapsed() < 2 * KILL_WINDOW {
            let sent = Instant::now();
            retry(async || client.send("PUT", &target, VALUE).await).await?;
            if started.elapsed() >= KILL_WINDOW {
                longest = longest.max(sent.elapsed());
            }
        }
        Result::<_>::Ok(longest)
    };
    let kill = async {
        sleep(KILL_WINDOW).await;
        cluster.kill(node);
    };
    let (longest, ()) = tokio::join!(writes, kill);
    cluster.restart(node)?;
    wait_for_all_votes(ports[node]).await?;
    longest
}

pub(crate) async fn run(options: &Options, report: &Report) -> Result<()> {
    let (keys, rounds, round_time) =
        if options.quick { (128, 1, Duration::from_millis(300)) } else { (4096, 3, Duration::from_secs(2)) };
    let mut plan = launch::quorate(options.quorate(), 3, &options.settings, options.first_port)?;
    for (node, arguments) in plan.nodes.iter_mut().enumerate() {
        arguments.push_str(&format!(" --set node.name={}", node_name(node)));
    }
    let ports: Vec<u16> = plan.quorate_ports.iter().map(|[client, ..]| *client).collect();
    let etcd_plan = launch::etcd(Protocol::EtcdGrpc, options.first_port)?;
    let etcd_version = report::version(&etcd_plan.program)?;
    let mut quorate = Cluster::start(plan, VALUE.len(), CONNECTIONS).await?;
    let mut etcd = Cluster::start(etcd_plan, VALUE.len(), CONNECTIONS).await?;

    let mut client = Client::connect(Protocol::Quorate, ports[0]).await?;
    client.create_linearizable_bucket().await?;
    wait_for_all_votes(ports[0]).await?;
    let own_keys = keys_of_first_node(&mut client, keys).await?;
    let mut cases = cases(keys, &own_keys);
    // The first pass creates the keys, so that every measured write is a repeated one.
    for round in 0..=rounds {
        for case in &mut cases {
            let cluster = if matches!(case.protocol, Protocol::Quorate) { &mut quorate } else { &mut etcd };
            let time = if round == 0 { Duration::ZERO } else { round_time };
            let apply = async |_: &Cluster, entry: u16| match case.request {
                Request::Increment => case.apply(&ports, time, round == 0).await,
                _ => case.apply(&[entry], time, round == 0).await,
            };
            let measurement = cluster.measure_with(apply).await?;
            if round > 0 {
                eprintln!("{}: {measurement}", case.name);
                case.total.add_round(measurement);
            }
        }
    }
    drop(etcd);

    let mut interruptions = Vec::new();
    for (node, role) in ["The key's proposer", "A second owner", "The third owner"].into_iter().enumerate() {
        let longest = interruption(&mut quorate, &ports, node, &own_keys[0]).await?;
        interruptions.push(format!("{role} | {}", number(longest.as_secs_f64() * 1e3)));
    }
    let header = "Request | Per second | CPU, µs | Errors, retried | Compared with | Rate ratio | CPU ratio";
    let blocks = [
        table(header, cases.iter().map(|case| case.row(&cases))),
        format!(
            "{CONNECTIONS} connections send {} B values for {} existing keys to one of three nodes, or to the leader of \
             etcd {etcd_version}. Increments go to all three nodes.",
            VALUE.len(),
            number(keys as f64)
        ),
        table("Killed node | Longest wait for a write, ms", interruptions),
    ];
    report.section("linearizable", &blocks, None)
}
