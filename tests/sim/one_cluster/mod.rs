//! Wiped seeds beside surviving members (I-ONE).

mod init;
mod replaced;
mod told;

use quorate::dynamo::cluster::JoinState;
use quorate::kv::{Error, ReadOptions, WriteOptions};
use quorate::sim::cluster::{Cluster, Setup};
use quorate::sim::net::CrashKind;
use quorate::sim::time::SimTime;

use crate::harness::{SECOND, id, values};

/// Starts a cluster whose first `seeds` machines are the seeds, and stores the key `old`. With none, the first machine
/// starts without seeds and the others join through it.
async fn start_old_cluster(time: SimTime, seed: u64, nodes: usize, seeds: usize) -> Cluster {
    let cluster = Cluster::new(time, Setup::new(seed, nodes));
    for machine in 0..nodes {
        set_seeds(&cluster, machine, if machine == 0 { seeds } else { seeds.max(1) });
    }
    cluster.start_all().await;
    init(&cluster, 0).await;
    await_ready(&cluster, 0..nodes).await;
    assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
    put(&cluster, 0, "old").await.unwrap();
    time.sleep(SECOND).await;
    cluster
}

async fn init(cluster: &Cluster, machine: usize) {
    assert!(cluster.node(machine).unwrap().init_cluster(10 * SECOND).await.unwrap().created);
}

fn set_seeds(cluster: &Cluster, machine: usize, count: usize) {
    let seeds: Vec<String> = (0..count).map(|seed| cluster.address(seed)).collect();
    cluster.configure(machine, move |config| config.node.seeds.clone_from(&seeds));
}

fn wipe(cluster: &Cluster, machine: usize) {
    cluster.crash(machine, CrashKind::PowerCut);
    cluster.disk(machine, |disk| disk.wipe());
}

async fn await_ready(cluster: &Cluster, machines: impl IntoIterator<Item = usize>) {
    for machine in machines {
        let node = cluster.node(machine).unwrap();
        assert!(cluster.until(120 * SECOND, || node.ready().is_ok()).await, "n{machine}: {:?}", node.ready());
    }
}

fn serves(cluster: &Cluster, machine: usize) -> bool {
    cluster.node(machine).unwrap().join_state() == JoinState::Serving
}

async fn put(cluster: &Cluster, machine: usize, key: &str) -> Result<(), Error> {
    cluster.kv(machine).unwrap().put(id(key), "v".into(), WriteOptions::default()).await.map(drop)
}

async fn has(cluster: &Cluster, machine: usize, key: &str) -> Result<bool, Error> {
    let answer = cluster.kv(machine).unwrap().get(id(key), ReadOptions::default()).await?;
    Ok(!values(&answer).is_empty())
}
