//! Blocking commands (I-WAKE), client tracking and publish and subscribe (I-PUBSUB), just after one fault at a time.
//!
//! The runs fail without rules 2 and 3 of blocking commands in `docs/internals/queues.md`, and without rules 1, 2, 3
//! and 5 of pub/sub. Workers lose jobs without `redeliver_pops`.

mod outages;
mod pubsub;
mod redelivery;
mod repeats;
mod waiters;

use std::time::Duration;

use quorate::node::unstable::{RedisPort, redis_port};
use quorate::options::RedisOptions;
use quorate::platform::env::{Bug, Entropy};
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::net::{CrashKind, Link};
use quorate::{Bucket, Kv};
use tokio::io::{BufReader, DuplexStream};

use crate::harness::{SECOND, sim};
use crate::sweep::quick_or_full;

const NODES: usize = 3;

type Connection = crate::redis::Connection<DuplexStream>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    None,
    Restart,
    Pause,
    Cut,
    /// The node is killed while it is cut off.
    CutAndRestart,
    SlowLinks,
}

const FAULTS: [Fault; 6] =
    [Fault::None, Fault::Restart, Fault::Pause, Fault::Cut, Fault::CutAndRestart, Fault::SlowLinks];

struct World {
    cluster: Cluster,
    entropy: Entropy,
    options: RedisOptions,
    ports: std::cell::RefCell<Vec<Option<RedisPort>>>,
}

impl World {
    fn connect(&self, machine: usize) -> Option<Connection> {
        Some(crate::redis::Connection(BufReader::new(self.ports.borrow()[machine].as_ref()?.connect())))
    }

    /// Sends a command on a new connection. Returns `None` after an error.
    async fn call(&self, machine: usize, command: &str) -> Option<String> {
        self.connect(machine)?.try_call(command).await.ok().filter(|reply| !reply.starts_with('-'))
    }

    fn below(&self, bound: usize) -> usize {
        self.entropy.below(bound as u64) as usize
    }

    async fn sleep_up_to(&self, millis: usize) {
        self.cluster.time().sleep(Duration::from_micros(self.below(1000 * millis) as u64)).await;
    }

    /// Runs `work` for at most `time`.
    async fn within<T>(&self, time: Duration, work: impl Future<Output = T>) -> Option<T> {
        let clock = self.cluster.time();
        tokio::select! {
            biased;
            result = work => Some(result),
            () = clock.sleep(time) => None,
        }
    }

    fn set_links(&self, victim: usize, link: Option<Link>) {
        let (net, own) = (self.cluster.net(), self.cluster.address(victim));
        for other in (0..NODES).filter(|other| *other != victim).map(|other| self.cluster.address(other)) {
            net.set_link(&own, &other, link.clone());
            net.set_link(&other, &own, link.clone());
        }
    }

    /// Applies a fault, and returns at the moment at which it ends.
    async fn suffer(&self, fault: Fault, victim: usize) {
        let (cluster, delay) = (&self.cluster, Duration::from_millis(300));
        let [own, next, last] = [0, 1, 2].map(|offset| cluster.address((victim + offset) % NODES));
        match fault {
            Fault::None => return,
            Fault::Restart => {}
            Fault::Pause => cluster.pause(victim),
            Fault::Cut | Fault::CutAndRestart => cluster.net().partition(&[&own], &[&next, &last]),
            Fault::SlowLinks => {
                self.set_links(victim, Some(Link { delay_min: delay, delay_max: delay, ..Link::default() }))
            }
        }
        if fault != Fault::Restart {
            cluster.time().sleep(SECOND).await;
            self.sleep_up_to(4000).await;
        }
        let is_killed = matches!(fault, Fault::Restart | Fault::CutAndRestart);
        if is_killed {
            self.ports.borrow_mut()[victim] = None;
            cluster.crash(victim, CrashKind::Killed);
            self.sleep_up_to(1500).await;
        }
        cluster.resume(victim);
        cluster.net().heal();
        self.set_links(victim, None);
        if is_killed {
            cluster.start(victim).await.unwrap();
            self.ports.borrow_mut()[victim] = cluster.node(victim).map(|node| redis_port(&node, &self.options));
        }
    }
}

/// Runs `round` for each fault, on a network that delays and repeats some messages.
fn run(seed: u64, bug: Option<Bug>, round: impl AsyncFn(&World, Fault) -> Result<(), String>) -> Result<(), String> {
    run_with(RedisOptions::default(), seed, bug, round)
}

fn run_with(
    options: RedisOptions,
    seed: u64,
    bug: Option<Bug>,
    round: impl AsyncFn(&World, Fault) -> Result<(), String>,
) -> Result<(), String> {
    sim(seed, |time| async move {
        let setup = Setup { wraps: NodeWrappers { broken: bug, ..NodeWrappers::default() }, ..Setup::new(seed, NODES) };
        let (cluster, settings) =
            (Cluster::bootstrapped(time, setup).await, serde_json::json!({"mode": "linearizable"}));
        while cluster.node(0).unwrap().configure_bucket(Bucket::new("redis0").unwrap(), settings.clone()).await.is_err()
        {
            time.sleep(SECOND).await;
        }
        let ports =
            Vec::from_iter((0..NODES).map(|machine| cluster.node(machine).map(|node| redis_port(&node, &options))))
                .into();
        let world = World { cluster, entropy: Entropy::seeded(seed), options, ports };
        // The first transaction changes the layout, which would wake every waiter.
        while world.call(0, "MSET first 1 second 2").await.is_none() {
            time.sleep(SECOND).await;
        }
        time.sleep(2 * SECOND).await;
        let mut result = Ok(());
        for fault in FAULTS {
            world.cluster.net().set_base(Link {
                reorder: 0.1,
                late_max: Duration::from_millis(100),
                duplicate: 0.02,
                ..Link::default()
            });
            result = Box::pin(round(&world, fault))
                .await
                .map_err(|violation| format!("seed {seed}, {fault:?}: {violation}"));
            if result.is_err() {
                break;
            }
        }
        world.cluster.end();
        result
    })
}

/// Checks the seeds from `QUORATE_SEED`, of which there are `QUORATE_SEEDS`.
fn check_seeds(run: impl Fn(u64) -> Result<(), String>) {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = number("QUORATE_SEED").unwrap_or(0);
    (first..first + number("QUORATE_SEEDS").unwrap_or(quick_or_full(1, 50))).try_for_each(run).unwrap();
}

/// Checks that one of the first seeds detects a removed rule.
fn check_detected(bug: Bug, run: impl Fn(u64, Option<Bug>) -> Result<(), String>) {
    let violation = (0..20).find_map(|seed| run(seed, Some(bug)).err());
    eprintln!("{bug:?}: {}", violation.unwrap_or_else(|| panic!("no seed detects {bug:?}")));
}
