//! The age of a follower's restore points, while clients write new keys at half of the cluster's peak rate.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep, sleep_until};

use crate::case::retry;
use crate::client::{self, Client, Protocol};
use crate::cluster::READY_DEADLINE;
use crate::load::{CONNECTIONS, key, value};
use crate::nodes::{Nodes, POLL_INTERVAL};
use crate::options::Options;
use crate::report::{Report, median_and_range, table};
use crate::three_nodes::{Setup, ThreeNodes};
use crate::{Result, launch, process};

const VALUE_SIZE: usize = 100;
const AGE_METRIC: &str = "archive_point_age_seconds";
/// Two of the follower's default intervals.
const TARGET_AGE_SECONDS: f64 = 10.0;
/// The share of the offered rate below which a run has missed the target.
const MIN_RATE_SHARE: f64 = 0.98;

struct Run {
    peak_rate: f64,
    peak_node_cores: f64,
    rate: f64,
    median_age: f64,
    max_age: f64,
    node_cores: f64,
    follower_cores: f64,
}

/// Writes new keys for `time`, at `rate` per second or else as fast as possible. Returns the rate achieved.
async fn put_new_keys(ports: &[u16], bucket: &str, time: Duration, rate: Option<f64>) -> Result<f64> {
    let sent = Cell::new(0);
    let started = Instant::now();
    let drive = async |port: &u16| -> Result<()> {
        let mut client = Client::connect(Protocol::Quorate, *port).await?;
        while started.elapsed() < time {
            let index = sent.replace(sent.get() + 1);
            if let Some(rate) = rate {
                sleep_until(started + Duration::from_secs_f64(index as f64 / rate)).await;
            }
            let path = format!("/v1/kv/{bucket}/{}", key(index));
            retry(async || client.request("PUT", &path, value(index, VALUE_SIZE)).await.map(drop)).await?;
        }
        Ok(())
    };
    try_join_all(ports.iter().cycle().take(CONNECTIONS as usize).map(&drive)).await?;
    Ok(sent.get() as f64 / started.elapsed().as_secs_f64())
}

async fn wait_for_first_point(follower: &mut Nodes, port: u16) -> Result<()> {
    let started = Instant::now();
    while !client::metric(port, AGE_METRIC).await.is_ok_and(f64::is_finite) {
        follower.check_running()?;
        if started.elapsed() > READY_DEADLINE {
            return Err(format!("the follower stored no point within {READY_DEADLINE:?}").into());
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Samples the age of the newest point for `time`, and returns the sorted ages.
async fn sample_ages(port: u16, time: Duration) -> Result<Vec<f64>> {
    let started = Instant::now();
    let mut ages = Vec::new();
    while started.elapsed() < time {
        sleep(POLL_INTERVAL).await;
        ages.push(client::metric(port, AGE_METRIC).await?);
    }
    ages.sort_by(f64::total_cmp);
    Ok(ages)
}

/// Returns a function that gives the average number of cores that the processes have used since this call.
fn core_meter(processes: &Nodes) -> impl Fn() -> f64 {
    let before = processes.cpu_seconds();
    let started = Instant::now();
    move || (processes.cpu_seconds() - before) / started.elapsed().as_secs_f64()
}

async fn measure(options: &Options, peak_time: Duration, follow_time: Duration) -> Result<Run> {
    let cluster = ThreeNodes::start(options, Setup::default()).await?;
    let ports = &cluster.ports;
    // The follower gets an empty bucket, so that it has no keys to scan and no logs to replay.
    for bucket in ["warm-up", "peak", "followed"] {
        cluster.command(ports, &format!("bucket set {bucket} changes=true --wait 30s --timeout 20s")).await?;
    }
    put_new_keys(ports, "warm-up", peak_time / 5, None).await?;
    let node_cores = core_meter(&cluster.nodes);
    let peak_rate = put_new_keys(ports, "peak", peak_time, None).await?;
    let peak_node_cores = node_cores();

    let directory = process::scratch()?;
    let [port] = launch::free_ports(options.first_port, 1)?[0];
    let arguments = format!(
        "backup follow file://{} --bucket followed --metrics-listen 127.0.0.1:{port} --endpoint 127.0.0.1:{}",
        directory.path().display(),
        ports[0]
    );
    let mut follower = Nodes::start(&std::path::absolute(options.quorate())?, &[arguments], &[])?;
    wait_for_first_point(&mut follower, port).await?;
    let node_cores = core_meter(&cluster.nodes);
    let follower_cores = core_meter(&follower);
    let writes = put_new_keys(ports, "followed", follow_time, Some(peak_rate / 2.0));
    let (rate, ages) = tokio::try_join!(writes, sample_ages(port, follow_time))?;
    Ok(Run {
        peak_rate,
        peak_node_cores,
        rate,
        median_age: ages[ages.len() / 2],
        max_age: ages[ages.len() - 1],
        node_cores: node_cores(),
        follower_cores: follower_cores(),
    })
}

pub(crate) async fn run(options: &Options, report: &Report) -> Result<()> {
    let count = if options.quick { 1 } else { 3 };
    let peak_time = Duration::from_secs(if options.quick { 2 } else { 10 });
    let follow_time = Duration::from_secs(if options.quick { 12 } else { 45 });
    let mut runs = Vec::new();
    for _ in 0..count {
        let run = measure(options, peak_time, follow_time).await?;
        eprintln!("peak {:.0}/s; at {:.0}/s, points were up to {:.1} s old", run.peak_rate, run.rate, run.max_age);
        runs.push(run);
    }
    let row = |name: &str, figure: fn(&Run) -> f64| format!("{name} | {}", median_and_range(runs.iter().map(figure)));
    let rows = [
        row("Peak PUTs/s without a follower", |run| run.peak_rate),
        row("Nodes' CPU at the peak, cores", |run| run.peak_node_cores),
        row("PUTs/s beside the follower", |run| run.rate),
        row("Share of the peak, %", |run| 100.0 * run.rate / run.peak_rate),
        row("Median age of the newest point, s", |run| run.median_age),
        row("Maximum age, s", |run| run.max_age),
        row("Nodes' CPU beside the follower, cores", |run| run.node_cores),
        row("Follower's CPU, cores", |run| run.follower_cores),
    ];
    let is_met = |run: &&Run| run.rate >= MIN_RATE_SHARE * run.peak_rate / 2.0 && run.max_age <= TARGET_AGE_SECONDS;
    let setup = format!(
        "{CONNECTIONS} connections write new keys of {VALUE_SIZE} B to three nodes with `changes=true`: for {peak_time:?} \
         at the peak, then for {follow_time:?} beside a follower that stores in a directory. Target: points at most \
         {TARGET_AGE_SECONDS} s old at half of the peak; met in {} of {count} runs.",
        runs.iter().filter(is_met).count()
    );
    report.print(&[table("Figure | Median (range)", rows), setup]);
    Ok(())
}
