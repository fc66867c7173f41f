//! Measures how long an instance takes to join and to leave: `scripts/test --full cluster fleet::speed --nocapture`.

use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use quorate::Bytes;

use super::members::{Fleet, bucket};
use crate::support::skip::skip;
use crate::support::{cpu, is_full_run};

const KEYS: usize = 10_000;
const VALUE_BYTES: usize = 1_000;
const ROUNDS: usize = 5;

fn value(key: usize) -> Bytes {
    format!("{key:0VALUE_BYTES$}").into()
}

async fn for_each_key<F: Future<Output = ()>>(work: impl FnMut(usize) -> F) {
    stream::iter(0..KEYS).for_each_concurrent(16, work).await;
}

fn print_summary(subject: &str, mut times: Vec<Duration>) {
    times.sort();
    let [shortest, median, longest] = [0, ROUNDS / 2, ROUNDS - 1].map(|index| times[index].as_secs_f64());
    println!("{subject}: median {median:.1} s, range {shortest:.1} to {longest:.1} s, of {ROUNDS}");
}

/// Each round is one step of a rolling deploy of three instances: a fourth joins, and the oldest stops once it is ready.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn time_to_join_and_to_leave_with_ten_megabytes() {
    if !is_full_run() {
        return skip("needs QUORATE_FULL=1");
    }
    let _cpu = cpu::exclusive().await;
    let mut fleet = Fleet::start(&["eu"; 3]).await;
    let orders = bucket(&fleet.nodes[0], "orders");
    for_each_key(async |key| orders.put(&key.to_string(), value(key)).await.unwrap()).await;

    let mut joins = Vec::new();
    let mut leaves = Vec::new();
    for _ in 0..ROUNDS {
        let started = Instant::now();
        fleet.add(&["eu"]).await;
        joins.push(started.elapsed());
        let started = Instant::now();
        fleet.stop_oldest(1).await;
        leaves.push(started.elapsed());
        fleet.wait_until_settled().await;
    }
    print_summary("join, from start until ready", joins);
    print_summary("leave, until shutdown returns", leaves);

    let orders = bucket(&fleet.nodes[0], "orders");
    for_each_key(async |key| assert_eq!(orders.get(&key.to_string()).await.unwrap(), Some(value(key)))).await;
    fleet.stop().await;
}
