//! Compares the time of a join beside ten reads every four seconds with that of a join without clients.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use tokio::time::sleep;

use crate::client::{Client, Protocol};
use crate::cluster::Cluster;
use crate::options::Options;
use crate::report::{Report, number, table};
use crate::{Result, launch, load};

const VALUE_SIZE: usize = 1024;
const READS: u64 = 10;
const READ_INTERVAL: Duration = Duration::from_secs(4);
/// Time after which the cluster no longer counts as busy with loading the keys.
const QUIET_TIME: Duration = Duration::from_secs(7);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const JOIN_DEADLINE: Duration = Duration::from_secs(600);

/// Sends `reads` concurrent reads at each interval. Returns only if one fails.
async fn trickle(port: u16, reads: u64) -> Result<()> {
    let read = async |index| Client::connect(Protocol::Quorate, port).await?.get(&load::key(index), VALUE_SIZE).await;
    loop {
        try_join_all((0..reads).map(read)).await?;
        sleep(READ_INTERVAL).await;
    }
}

async fn wait_until_joined(cluster: &Cluster) -> Result<()> {
    let started = Instant::now();
    while cluster.metric(0..1, "members").await? < 4.0 || cluster.metric(0..1, "layouts_live").await? > 1.0 {
        if started.elapsed() > JOIN_DEADLINE {
            return Err(format!("the node did not join within {JOIN_DEADLINE:?}").into());
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns the seconds that a fourth node takes to join a new cluster.
async fn join_time(options: &Options, keys: u64, reads: u64) -> Result<f64> {
    let mut plan = launch::quorate_with_joiners(options.quorate(), 3, 1, &options.settings, options.first_port)?;
    let joiner = plan.nodes.remove(3);
    let mut cluster = Cluster::start(plan, VALUE_SIZE, keys).await?;
    let port = cluster.entry_port().await?;
    sleep(QUIET_TIME).await;

    let started = Instant::now();
    cluster.nodes.add(&joiner)?;
    tokio::select! {
        failed = trickle(port, reads) => failed?,
        joined = wait_until_joined(&cluster) => joined?,
    }
    Ok(started.elapsed().as_secs_f64())
}

pub(crate) async fn run(options: &Options, report: &Report) -> Result<()> {
    let keys = options.keys.unwrap_or(if options.quick { 1_000 } else { 500_000 });
    let idle = join_time(options, keys, 0).await?;
    let beside_trickle = join_time(options, keys, READS).await?;

    let row = format!("{} | {idle:.1} | {beside_trickle:.1} | {:.2}", number(keys as f64), beside_trickle / idle);
    report.print(&[table("Values of 1 KiB | Idle join, s | Beside the trickle, s | Ratio", [row])]);
    Ok(())
}
