//! Compares a linearizable bucket with an ordinary one and with etcd's transactions, and measures how long a killed node
//! interrupts a key.
//!
//! Each connection writes its own keys in turn, so no two requests conflict or share a round, except on the hot counter.

use std::pin::pin;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};

use crate::case::{Case, Request, VALUE, comparison, retry};
use crate::client::atomic::STRICT;
use crate::client::{BUCKET, Client, Protocol, RequestError};
use crate::cluster::Cluster;
use crate::load::CONNECTIONS;
use crate::options::Options;
use crate::report::{self, Report, number, table};
use crate::{Result, launch};

/// Time for which a key is written before a kill, and at least as long after it.
const KILL_WINDOW: Duration = Duration::from_secs(2);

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
        Case {
            protocol: Protocol::EtcdGrpc,
            ..Case::new("etcd transaction of two puts", Request::PutPair, STRICT, &plain, None)
        },
        Case::new("Transaction of two puts", Request::PutPair, STRICT, &plain, Some(8)),
    ]
}

/// Waits until a node is serving and every node votes.
pub(crate) async fn wait_for_all_votes(port: u16) -> Result<()> {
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
        cluster.nodes.kill(node);
    };
    let (longest, ()) = tokio::join!(writes, kill);
    cluster.nodes.restart(node)?;
    wait_for_all_votes(ports[node]).await?;
    longest
}

/// Kills `node` while it coordinates many transactions. Returns the time until another node has written all their keys.
async fn blocked_time(cluster: &mut Cluster, ports: &[u16], node: usize) -> Result<Duration> {
    let write_pairs = |port: u16, count: usize| {
        try_join_all((0..16).map(move |pair| async move {
            let mut client = Client::connect(Protocol::Quorate, port).await?;
            for _ in 0..count {
                retry(async || client.put_pair(&format!("blocked{pair}"), VALUE).await).await?;
            }
            Result::<_>::Ok(())
        }))
    };
    let mut running = pin!(write_pairs(ports[node], usize::MAX));
    if let Ok(failed) = timeout(KILL_WINDOW, &mut running).await {
        failed?;
    }
    let killed = Instant::now();
    cluster.nodes.kill(node);
    write_pairs(ports[(node + 1) % ports.len()], 1).await?;
    let blocked = killed.elapsed();
    cluster.nodes.restart(node)?;
    wait_for_all_votes(ports[node]).await?;
    Ok(blocked)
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
    client.create_bucket(STRICT, "linearizable").await?;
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
    let mut blocked = Duration::ZERO;
    for node in 0..ports.len() {
        blocked = blocked.max(blocked_time(&mut quorate, &ports, node).await?);
    }
    interruptions.push(format!("The coordinator of 16 transactions | {}", number(blocked.as_secs_f64() * 1e3)));
    let blocks = [
        comparison(&cases),
        format!(
            "{CONNECTIONS} connections send {} B values for {} existing keys to one of three nodes, or to the leader of \
             etcd {etcd_version}. Increments go to all three nodes.",
            VALUE.len(),
            number(keys as f64)
        ),
        table("Killed node | Longest wait for a write, ms", interruptions),
    ];
    report.print(&blocks);
    Ok(())
}
