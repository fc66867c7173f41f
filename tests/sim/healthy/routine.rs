//! No valid request fails during routine work: restarts, layout changes and clock corrections.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::Level;
use quorate::kv::admin::layouts::{CommitRequest, PlanRequest};
use quorate::platform::env::Entropy;
use quorate::sim::cluster::Setup;
use serde_json::{Value, json};

use super::clients::Clients;
use crate::down_members::{admit, complete};
use crate::harness::{SECOND, sim};
use crate::sweep::{quick_or_full, up_to};
use crate::world::World;

const HOUR_MS: i64 = 3_600_000;
/// The longest pause between a bucket's rounds.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, PartialEq, Debug)]
enum Routine {
    RollingRestart,
    /// A node joins, and then another is drained and leaves.
    Replacement,
    /// All clocks are wrong by this much, and are stepped one after another.
    ClockCorrection {
        error_ms: i64,
    },
}

impl Routine {
    const ALL: [Self; 4] = [
        Self::RollingRestart,
        Self::Replacement,
        Self::ClockCorrection { error_ms: HOUR_MS },
        Self::ClockCorrection { error_ms: -HOUR_MS },
    ];

    async fn perform(self, world: &World, entropy: &Entropy) {
        let cluster = &world.cluster;
        let nodes = cluster.len();
        match self {
            Self::RollingRestart => {
                for machine in 0..nodes {
                    cluster.stop(machine).await.unwrap();
                    world.time.sleep(up_to(entropy, SECOND)).await;
                    cluster.start(machine).await.unwrap();
                    until_all_are_ready(world).await;
                }
            }
            Self::Replacement => {
                admit(world).await;
                complete(world, nodes + 1).await;
                cluster.node(1).unwrap().set_draining(true);
                let node = cluster.node(0).unwrap();
                let plan = node.plan(PlanRequest { leave: vec!["n1".into()], ..PlanRequest::default() }).await.unwrap();
                let commit = CommitRequest { version: plan.version, ..CommitRequest::default() };
                node.commit(plan.id, commit).await.unwrap();
                complete(world, nodes).await;
            }
            Self::ClockCorrection { .. } => {
                for machine in 0..nodes {
                    cluster.clock(machine).correct();
                    world.time.sleep(up_to(entropy, SECOND)).await;
                }
                world.time.sleep(SECOND).await;
            }
        }
    }
}

async fn until_all_are_ready(world: &World) {
    let is_ready = |machine| {
        let node = world.cluster.node(machine).unwrap();
        node.ready().is_ok() && node.readiness_gaps().is_empty()
    };
    assert!(world.cluster.until(60 * SECOND, || (0..world.cluster.len()).all(is_ready)).await);
}

fn every_kind() -> [(&'static str, Value); 9] {
    [
        ("siblings", json!({})),
        ("overwrite", json!({"blind_writes": "overwrite"})),
        ("lww", json!({"mode": "lww"})),
        ("counter", json!({"mode": "counter"})),
        ("set", json!({"mode": "set"})),
        ("map", json!({"mode": "map"})),
        ("linearizable", json!({"mode": "linearizable"})),
        ("cache", json!({"role": "cache"})),
        ("backed", json!({"role": "cache", "backing": "store"})),
    ]
}

/// Performs a routine beside the clients of every kind of bucket, and returns their failures.
fn failures(routine: Routine, seed: u64) -> Vec<String> {
    sim(seed, |time| async move {
        let entropy = &Entropy::seeded(seed);
        let nodes = 3 + seed as usize % 3;
        let world = &World::of(time, Setup { lag: 0.0, ..Setup::new(seed, nodes) }).await;
        // Just after a step, a key that is older than the step cannot tell whether it has forgotten an attempt.
        let has_retries = !matches!(routine, Routine::ClockCorrection { .. });
        if let Routine::ClockCorrection { error_ms } = routine {
            (0..nodes).for_each(|machine| world.cluster.clock(machine).jump(error_ms));
        }
        let buckets = every_kind();
        world.configure("store", json!({})).await;
        for (bucket, settings) in &buckets {
            world.cluster.node(0).unwrap().open_bucket(bucket).unwrap().configure(settings.clone()).await.unwrap();
        }
        time.sleep(5 * SECOND).await;
        until_all_are_ready(world).await;

        let is_done = Cell::new(false);
        let failures = RefCell::new(Vec::new());
        let levels: &[_] =
            if routine == Routine::RollingRestart { &[Level::Quorum] } else { &[Level::Quorum, Level::All] };
        let clients = buckets.iter().map(async |(bucket, settings)| {
            let clients = Clients { world, entropy, bucket, settings, levels, has_retries };
            for round in (0..).take_while(|_| !is_done.get()) {
                let result = clients.round(round).await;
                failures.borrow_mut().extend(result.err());
                time.sleep(up_to(entropy, PAUSE)).await;
            }
        });
        let operator = async {
            time.sleep(SECOND / 2).await;
            routine.perform(world, entropy).await;
            time.sleep(SECOND / 2).await;
            is_done.set(true);
        };
        tokio::join!(biased; join_all(clients), operator);
        failures.into_inner()
    })
}

fn assert_no_request_fails(routines: &[Routine], seeds: impl IntoIterator<Item = u64>) {
    let mut report = String::new();
    for seed in seeds {
        for &routine in routines {
            for failure in failures(routine, seed).iter().take(10) {
                report += &format!("{routine:?}, seed {seed}: {failure}\n");
            }
        }
    }
    assert!(report.is_empty(), "{report}");
}

#[test]
fn no_request_fails_in_a_rolling_restart() {
    assert_no_request_fails(&[Routine::RollingRestart], [1, 12]);
}

#[test]
fn no_request_fails_while_a_node_joins_and_another_leaves() {
    assert_no_request_fails(&[Routine::Replacement], [8]);
}

#[test]
fn no_request_fails_while_the_clocks_are_corrected() {
    assert_no_request_fails(&Routine::ALL[2..], [2, 3]);
}

#[test]
fn no_seed_fails_a_request() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = number("QUORATE_SEED").unwrap_or(1);
    let count = number("QUORATE_SEEDS").unwrap_or(quick_or_full(6, 100));
    assert_no_request_fails(&Routine::ALL, first..first + count);
}
