//! Collections in pages lose no element and leak no page (I-TREE), under faults, layout changes and restores.
//!
//! The runs fail without the stamp of rule 2 in `docs/internals/collections.md`, or the check of rule 6.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::node::unstable::{count_pages, redis_port};
use quorate::platform::env::{Bug, Entropy, Tasks, rare_paths};
use quorate::platform::storage::Durability;
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::drive::{Options, RunScenario};
use quorate::sim::faults::{Schedule, SimFaultKind};
use quorate::sim::layouts::{ChurnFocus, churn};
use quorate::sim::net::CrashKind;
use quorate::sim::rollbacks::RollbackLog;
use quorate::{Bucket, Kv};
use serde_json::json;
use tokio::io::BufReader;

use crate::degraded::{Fault, inject};
use crate::harness::{SECOND, sim};
use crate::redis::Connection;
use crate::snapshots::{await_success, begin, bootstrap, restore_cluster};
use crate::sweep::quick_or_full;
use crate::world::World;

/// Each key that all clients share, with the commands that add, remove and list elements.
const SHARED: [(&str, &str, &str, &str); 3] = [
    ("list", "RPUSH list @", "LREM list 1 @", "LRANGE list 0 -1"),
    ("set", "SADD set @", "SREM set @", "SMEMBERS set"),
    ("zset", "ZADD zset 1 @", "ZREM zset @", "ZRANGE zset 0 -1"),
];
const BATCH: usize = 20;

fn bucket() -> Bucket {
    Bucket::new("redis0").unwrap()
}

/// With this `max_value`, a page has 64 bytes.
async fn configure(cluster: &Cluster) {
    let settings = json!({"mode": "linearizable", "max_value": "2KiB"});
    while cluster.node(0).unwrap().configure_bucket(bucket(), settings.clone()).await.is_err() {
        cluster.time().sleep(SECOND).await;
    }
    cluster.time().sleep(2 * SECOND).await;
}

/// The state of an element after its last acknowledged command. An element is not checked after an unknown outcome.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Known {
    Present,
    Removed,
}

struct Run<'a> {
    cluster: &'a Cluster,
    entropy: Entropy,
    known: RefCell<BTreeMap<(usize, String), Known>>,
    violation: RefCell<Option<String>>,
    checks: Cell<usize>,
}

fn elements(reply: &str) -> Vec<&str> {
    reply.trim_matches(['[', ']']).split(", ").filter(|element| !element.is_empty()).collect()
}

impl<'a> Run<'a> {
    fn new(cluster: &'a Cluster, seed: u64) -> Self {
        let (known, violation, checks) = Default::default();
        Self { cluster, entropy: Entropy::seeded(seed), known, violation, checks }
    }

    /// Sends a command through a random node. Returns `None` after an error.
    async fn call(&self, command: &str) -> Option<String> {
        let (machine, time) = (self.entropy.below(self.cluster.len() as u64) as usize, self.cluster.time());
        let mut connection =
            Connection(BufReader::new(redis_port(&self.cluster.node(machine)?, &Default::default()).connect()));
        let reply = tokio::select! {
            biased;
            reply = connection.try_call(command) => reply.ok(),
            () = time.sleep(8 * SECOND) => None,
        };
        reply.filter(|reply| !reply.starts_with('-'))
    }

    async fn insist(&self, command: &str) -> Result<String, String> {
        for _ in 0..100 {
            if let Some(reply) = self.call(command).await {
                return Ok(reply);
            }
            self.cluster.time().sleep(SECOND).await;
        }
        Err(format!("{command} keeps failing: {:?}", self.cluster.health_problems()))
    }

    async fn client(&self, name: usize, is_over: &Cell<bool>) {
        while !is_over.get() {
            let kind = self.entropy.below(3) as usize;
            let (_, add, remove, list) = SHARED[kind];
            match self.entropy.below(10) {
                0..5 => {
                    let element = format!("{:016x}", self.entropy.u64());
                    if self.call(&add.replace('@', &element)).await.is_some() {
                        self.known.borrow_mut().insert((kind, element), Known::Present);
                    }
                }
                5 | 6 => {
                    let is_present =
                        |(id, known): &(&(usize, String), &Known)| id.0 == kind && **known == Known::Present;
                    let Some(id) = self.known.borrow().iter().find(is_present).map(|(id, _)| id.clone()) else {
                        continue;
                    };
                    self.known.borrow_mut().remove(&id);
                    match self.call(&remove.replace('@', &id.1)).await.as_deref() {
                        Some("1") => drop(self.known.borrow_mut().insert(id, Known::Removed)),
                        Some(_) => drop(self.violation.replace(Some(format!("{id:?} is lost")))),
                        None => {}
                    }
                }
                7 | 8 => {
                    let before = self.known.borrow().clone();
                    self.call(list).await.into_iter().for_each(|reply| self.check(kind, &before, &reply));
                }
                _ => self.replace_whole(name).await,
            }
            self.cluster.time().sleep(Duration::from_millis(self.entropy.below(150))).await;
        }
    }

    /// Compares a listing with what was known before it began.
    fn check(&self, kind: usize, before: &BTreeMap<(usize, String), Known>, reply: &str) {
        let (listed, now) = (elements(reply), self.known.borrow());
        let found = BTreeSet::from_iter(listed.iter().copied());
        let is_wrong = |(id, known): &(&(usize, String), &Known)| {
            id.0 == kind && now.get(id) == Some(known) && found.contains(&*id.1) != (**known == Known::Present)
        };
        let wrong = before.iter().find(is_wrong).map(|(id, _)| id);
        if wrong.is_some() || found.len() < listed.len() || listed.iter().any(|element| element.len() != 16) {
            self.violation.replace(Some(format!("{wrong:?} is wrong in {reply}")));
        }
        self.checks.set(self.checks.get() + 1);
    }

    /// Builds a list under a key that expires, renames it over the client's last one, and checks that.
    async fn replace_whole(&self, name: usize) {
        let (batch, key) = (Vec::from_iter((0..BATCH).map(|n| format!("element{n}"))), self.entropy.u64());
        let script = "redis.call('RPUSH', KEYS[1], unpack(ARGV)) redis.call('EXPIRE', KEYS[1], 20)";
        if self.call(&format!("EVAL \"{script}\" 1 new{key} {}", batch.join(" "))).await.is_some() {
            self.call(&format!("RENAME new{key} kept{name}")).await;
        }
        let reply = self.call(&format!("LRANGE kept{name} 0 -1")).await;
        if let Some(reply) = reply.filter(|reply| reply != "[]" && elements(reply) != batch) {
            self.violation.replace(Some(format!("kept{name} has {reply}")));
        }
    }

    /// Runs `event` while four clients work.
    async fn under_load(&self, event: impl Future<Output = ()>) {
        let is_over = Cell::new(false);
        let event = async {
            event.await;
            is_over.set(true);
        };
        tokio::join!(join_all((0..4).map(|name| Box::pin(self.client(name, &is_over)))), Box::pin(event));
    }

    /// Checks the shared keys, deletes them, and waits until no page is left. The other keys expire.
    async fn check_and_delete_all(&self) -> Result<(), String> {
        for (kind, (key, _, _, list)) in SHARED.into_iter().enumerate() {
            let reply = self.insist(list).await?;
            self.check(kind, &self.known.borrow(), &reply);
            self.insist(&format!("DEL {key}")).await?;
        }
        self.violation.take().map_or(Ok(()), Err)?;
        // A proposer whose clock has just jumped ahead gives a key a longer life.
        for key in elements(&self.insist("KEYS *").await?) {
            self.insist(&format!("EXPIRE {key} 20 LT")).await?;
        }
        let mut left = None;
        for machine in (0..self.cluster.len()).cycle().take(40) {
            self.cluster.time().sleep(10 * SECOND).await;
            let Some(node) = self.cluster.node(machine) else { continue };
            left = count_pages(&node, &bucket()).await.ok().or(left);
            if left == Some(0) {
                return Ok(());
            }
        }
        Err(format!("{left:?} pages are leaked"))
    }
}

/// Seeds cycle through crashes and network faults, disk loss, and layout changes. Returns the number of checked listings.
fn run(seed: u64, bug: Option<Bug>) -> Result<usize, String> {
    let scenario = [RunScenario::Members, RunScenario::Wiped, RunScenario::Layouts][seed as usize % 3];
    let mut options = Options::with(scenario, seed, Duration::from_secs(quick_or_full(20, 40)));
    // These can go undetected for a moment, which is a stated limit of I-ACK.
    options.profile.kinds.retain(|kind| ![SimFaultKind::RollBack, SimFaultKind::Copy].contains(kind));
    options.rare.insert(rare_paths::RIVAL_PROPOSER, [0.0, 0.3][seed as usize / 3 % 2]);
    let setup = Setup {
        durability: Durability::Flush,
        linger: Some(3 * SECOND),
        lag: options.lag,
        rare: options.rare.clone(),
        wraps: NodeWrappers { broken: bug, ..NodeWrappers::default() },
        ..Setup::new(seed, options.nodes)
    };
    sim(seed, |time| async move {
        let (cluster, tasks) = (&Cluster::bootstrapped(time, setup).await, Tasks::default());
        configure(cluster).await;
        let (run, start, length) = (Run::new(cluster, seed), time.now(), options.profile.length);
        let faults = async {
            for event in Schedule::generate(seed, &options.profile).events {
                time.until(start + event.at.as_micros() as u64).await;
                if event.fault.machine().is_none_or(|machine| machine < cluster.len()) {
                    cluster.apply(&event.fault).await;
                }
            }
        };
        let (buckets, rollbacks) = ([bucket()], RollbackLog::new(cluster, &tasks));
        let churning = if scenario == RunScenario::Layouts { length } else { Duration::ZERO };
        let changes = churn(cluster, (seed, ChurnFocus::Layouts), churning, &buckets, &rollbacks);
        run.under_load(async { _ = tokio::join!(Box::pin(faults), Box::pin(changes), time.sleep(length)) }).await;
        cluster.disable_rare_paths();
        cluster.net().heal();
        for machine in 0..cluster.len() {
            cluster.resume(machine);
            cluster.clock(machine).correct();
            cluster.disk(machine, |disk| disk.heal());
            cluster.crash(machine, CrashKind::Killed);
            cluster.start(machine).await.unwrap();
        }
        let result = run.check_and_delete_all().await;
        tasks.cancel();
        cluster.end();
        result.map(|()| run.checks.get())
    })
}

#[test]
fn no_seed_loses_an_element_or_leaks_a_page() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = number("QUORATE_SEED").unwrap_or(0);
    let seeds = first..first + number("QUORATE_SEEDS").unwrap_or(quick_or_full(3, 60));
    let results: Vec<_> = seeds.map(|seed| (seed, run(seed, None))).collect();
    eprintln!("checked listings: {results:?}");
    assert!(results.iter().all(|(_, result)| result.is_ok()), "replay with QUORATE_SEED=n QUORATE_SEEDS=1");
    assert!(results.into_iter().flat_map(|(_, checks)| checks).sum::<usize>() > 10);
}

#[test]
fn runs_fail_if_a_node_accepts_an_outdated_page() {
    let fails = |seed| !matches!(catch_unwind(AssertUnwindSafe(|| run(seed, Some(Bug::AcceptAnyPage)))), Ok(Ok(_)));
    assert!((15..27).step_by(3).any(fails));
}

/// Renames lists back and forth while the sweeper runs, and returns whether all can still be read. The sweeper visits them
/// in turn, so its listing of the later ones is often outdated.
fn survives_renames(seed: u64, bug: Option<Bug>) -> bool {
    const LISTS: usize = 8;
    sim(seed, |time| async move {
        let (cluster, _) = bootstrap(time, Setup::new(seed, 3), bug).await;
        configure(&cluster).await;
        let (run, began, mut are_whole) = (Run::new(&cluster, 1), time.now(), true);
        let rename_all = async |from, to| {
            for list in 0..LISTS {
                run.call(&format!("RENAME {from}{list} {to}{list}")).await;
            }
        };
        for list in 0..LISTS {
            run.insist(&format!("RPUSH a{list} {}", "element ".repeat(BATCH))).await.unwrap();
        }
        while time.now() < began + 35_000_000 {
            rename_all("a", "b").await;
            rename_all("b", "a").await;
        }
        rename_all("b", "a").await;
        for list in 0..LISTS {
            are_whole &=
                run.call(&format!("LRANGE a{list} 0 -1")).await.is_some_and(|reply| elements(&reply).len() == BATCH);
        }
        cluster.end();
        are_whole
    })
}

#[test]
fn sweeper_spares_a_renamed_collection_only_if_it_checks_the_key() {
    // A run has two sweeps, and a rename must fall within one of them.
    let seed = (2..8).find(|seed| !survives_renames(*seed, Some(Bug::SweepWithoutCheck)));
    assert!(survives_renames(seed.expect("no seed catches the bug"), None));
}

#[test]
fn snapshot_under_load_restores_whole_trees() {
    sim(2, |time| async move {
        let (cluster, late) = bootstrap(time, Setup::new(2, 4), None).await;
        configure(&cluster).await;
        let (run, mut before) = (Run::new(&cluster, 2), BTreeMap::new());
        let snapshot = async {
            time.sleep(8 * SECOND).await;
            before = run.known.borrow().clone();
            late.set([cluster.address(1)]);
            let id = begin(&cluster, 0, "busy");
            time.sleep(3 * SECOND).await;
            late.set([]);
            await_success(&cluster, 0, &id).await;
        };
        run.under_load(snapshot).await;
        before.retain(|id, known| run.known.borrow().get(id) == Some(known));
        assert!(before.len() > 20, "{}", before.len());
        let restored = restore_cluster(time, &cluster, "busy", 102).await.unwrap();
        cluster.end();
        assert!(count_pages(&restored.node(0).unwrap(), &bucket()).await.unwrap() > 10);
        let again = Run { known: RefCell::new(before), ..Run::new(&restored, 3) };
        again.under_load(time.sleep(2 * SECOND)).await;
        assert_eq!((run.violation.take(), again.check_and_delete_all().await), (None, Ok(())));
        restored.end();
    });
}

#[test]
fn list_keeps_growing_beside_a_slow_node() {
    for fault in [Fault::SlowFlushes, Fault::HungDisk, Fault::Stutter] {
        sim(1, |time| async move {
            let world = &World::of(time, Setup { lag: 0.0, ..Setup::new(1, 4) }).await;
            configure(&world.cluster).await;
            let [proposer, healthy, ..] = world.by_ownership("redis0");
            let port = redis_port(&world.cluster.node(healthy).unwrap(), &Default::default());
            let (mut connection, push) =
                (Connection(BufReader::new(port.connect())), format!("RPUSH k {}", "element ".repeat(BATCH)));
            connection.call(&push).await;
            let pushes = async {
                // A node notices its slow disk only when it writes, and I-DEGRADED allows two seconds for that.
                connection.call("PERSIST k").await;
                time.sleep(2 * SECOND).await;
                // Without flushes, these would exceed `max_value`.
                for count in 2..20 {
                    assert_eq!(connection.call(&push).await, (count * BATCH).to_string(), "{fault:?}");
                }
            };
            tokio::select! {
                biased;
                () = Box::pin(inject(world, fault, proposer, 30 * SECOND)) => panic!("{fault:?} blocks the list"),
                () = pushes => {}
            }
        });
    }
}
