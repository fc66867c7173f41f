//! Clients update counters, sets and maps through random nodes, while faults, layout changes, hints and GC run.
//!
//! Each update adds one numbered **item**: a member, a field, or a digit of a counter in base 4, so that an increment
//! that is lost or counted twice shows in the value. A remove sends the context of a read, so the items that it covers
//! are known.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::Unbounded;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::kv::Update;
use quorate::kv::admin::WorkerCommand;
use quorate::node::Node;
use quorate::options::{ReadOptions, WriteOptions, WriteRequest};
use quorate::platform::env::{Bug, Entropy, Tasks};
use quorate::platform::storage::{Durability, Keyspace};
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::drive::{Options, RunScenario};
use quorate::sim::faults::{Schedule, SimFaultKind};
use quorate::sim::layouts::{ChurnFocus, churn, settled};
use quorate::sim::net::CrashKind;
use quorate::sim::rollbacks::RollbackLog;
use quorate::{Bucket, Level, ObjectId, Outcome};
use serde_json::{Value, json};

use super::{have_converged, json_of};
use crate::harness::{SECOND, sim};
use crate::sweep::{quick_or_full, search_seeds};
use crate::world::id;

const CLIENTS: usize = 5;
const LENGTH: Duration = Duration::from_secs(30);
/// Items per key. Their digits fit in 64 bits, and their attempts in the log of 256 updates.
const ITEMS: usize = 30;
/// Keys take turns, so that GC can collect one that was deleted after its turn.
const TURNS: usize = 4;
const TURN_MICROS: u64 = 3_000_000;
const MODES: [&str; 3] = ["counter", "set", "map"];
const SCENARIOS: [RunScenario; 5] =
    [RunScenario::Members, RunScenario::Wiped, RunScenario::Layouts, RunScenario::Sloppy, RunScenario::Everything];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Workload {
    /// Increments that are sent once.
    Counter,
    /// Increments with an idempotency key, retried until they are acknowledged. Nothing is removed.
    RetriedCounter,
    Set,
    /// Even items are fields, and odd ones digits of the field `sum`.
    Map,
}

impl Workload {
    fn bucket(self) -> &'static str {
        match self {
            Self::Counter | Self::RetriedCounter => "counter",
            Self::Set => "set",
            Self::Map => "map",
        }
    }

    fn adding(self, item: usize) -> Update {
        let (update, digit) = (Update::new(), 1 << (2 * item));
        match self {
            Self::Counter | Self::RetriedCounter => update.increment(digit),
            Self::Set => update.insert(item.to_string()),
            Self::Map if item.is_multiple_of(2) => update.set(item.to_string(), &true).unwrap(),
            Self::Map => update.increment_field("sum", digit),
        }
    }
}

/// Returns how often a value contains each item.
fn counts_in(value: &Value) -> [i64; ITEMS] {
    let sum = value.as_i64().or_else(|| value.get("sum")?.as_i64()).unwrap_or(0);
    std::array::from_fn(|item| {
        let name = item.to_string();
        let is_named = value.get(&name).is_some() || value.as_array().is_some_and(|set| set.contains(&json!(name)));
        (sum >> (2 * item) & 3) + i64::from(is_named)
    })
}

/// The outcome of adding an item, and the strongest outcome among the removes that covered it.
#[derive(Clone, Copy, Debug)]
struct Item {
    added: Outcome,
    removed: Outcome,
}

impl Item {
    fn allows(self, count: i64) -> bool {
        match count {
            0 => self.added != Outcome::Applied || self.removed != Outcome::NotApplied,
            1 => self.added != Outcome::NotApplied && self.removed != Outcome::Applied,
            _ => false,
        }
    }
}

/// A workload, and the number of one of its keys.
type KeyName = (Workload, usize);

fn id_of((workload, number): KeyName) -> ObjectId {
    id(workload.bucket(), &format!("{workload:?}-{number}"))
}

struct Run {
    cluster: Cluster,
    entropy: Entropy,
    sloppy: bool,
    items: RefCell<BTreeMap<KeyName, Vec<Item>>>,
}

impl Run {
    async fn client(&self, until: u64) {
        let time = self.cluster.time();
        while time.now() < until {
            // Bursts make requests overlap.
            let pause = if self.entropy.chance(0.7) { 2_000 } else { 900_000 };
            time.sleep(Duration::from_micros(self.entropy.below(pause))).await;
            let workloads = [Workload::Counter, Workload::RetriedCounter, Workload::Set, Workload::Map];
            let workload = workloads[self.entropy.below(4) as usize];
            let has_room = |key: &KeyName| self.items.borrow().get(key).is_none_or(|items| items.len() < ITEMS);
            let key_at = |turn: u64| {
                let numbers = (turn as usize % TURNS..).step_by(TURNS);
                numbers.map(|number| (workload, number)).find(has_room).unwrap()
            };
            let turn = time.now() / TURN_MICROS + TURNS as u64;
            if workload != Workload::RetriedCounter && self.entropy.chance(0.15) {
                self.remove_all(key_at(turn - self.entropy.below(2))).await;
            } else {
                self.add(key_at(turn)).await;
            }
        }
    }

    async fn add(&self, key: KeyName) {
        let item = {
            let mut items = self.items.borrow_mut();
            let items = items.entry(key).or_default();
            items.push(Item { added: Outcome::Unknown, removed: Outcome::NotApplied });
            items.len() - 1
        };
        let is_retried = key.0 == Workload::RetriedCounter;
        let mut request = WriteRequest::update(id_of(key), key.0.adding(item));
        request.options.idempotency_key = is_retried.then(|| format!("{key:?} {item}").into());
        let mut added = self.submit(request.clone()).await;
        while is_retried && added != Outcome::Applied {
            self.cluster.time().sleep(SECOND / 5).await;
            added = self.submit(request.clone()).await;
        }
        self.items.borrow_mut().get_mut(&key).unwrap()[item].added = added;
    }

    /// Reads a key, and deletes what the read saw through another node.
    async fn remove_all(&self, key: KeyName) {
        let Some(kv) = self.cluster.kv(self.any_machine()) else { return };
        let options = ReadOptions { sloppy: self.sloppy, ..ReadOptions::default() };
        let Some(Ok(read)) = self.within_limit(kv.get(id_of(key), options)).await else { return };
        let options = WriteOptions { context: Some(read.context), ..WriteOptions::default() };
        let removed = self.submit(WriteRequest::delete(id_of(key)).with_options(options)).await;
        let mut items = self.items.borrow_mut();
        for (item, count) in items.entry(key).or_default().iter_mut().zip(counts_in(&json_of(&read.siblings))) {
            if count > 0 && item.removed != Outcome::Applied && removed != Outcome::NotApplied {
                item.removed = removed;
            }
        }
    }

    async fn submit(&self, mut request: WriteRequest) -> Outcome {
        let Some(kv) = self.cluster.kv(self.any_machine()) else { return Outcome::NotApplied };
        request.options.sloppy = self.sloppy;
        match self.within_limit(kv.submit(request)).await {
            Some(Ok(_)) => Outcome::Applied,
            Some(Err(error)) if error.outcome == Outcome::NotApplied => Outcome::NotApplied,
            _ => Outcome::Unknown,
        }
    }

    fn any_machine(&self) -> usize {
        self.entropy.below(self.cluster.len() as u64) as usize
    }

    /// Returns `None` if the node crashed or is paused.
    async fn within_limit<T>(&self, call: impl Future<Output = T>) -> Option<T> {
        let time = self.cluster.time();
        tokio::select! {
            biased;
            response = call => Some(response),
            () = time.sleep(3 * SECOND) => None,
        }
    }

    /// Ends all faults, restarts every node and returns the members once the layout is stable.
    async fn heal(&self) -> Result<BTreeSet<usize>, String> {
        let cluster = &self.cluster;
        cluster.disable_rare_paths();
        cluster.net().heal();
        for machine in 0..cluster.len() {
            cluster.resume(machine);
            cluster.clock(machine).correct();
            cluster.disk(machine, |disk| disk.heal());
            cluster.crash(machine, CrashKind::Killed);
            cluster.start(machine).await.unwrap();
        }
        let others = settled(cluster, 180 * SECOND).await?;
        Ok((0..cluster.len()).filter(|machine| !others.contains(machine)).collect())
    }

    /// Starts a scrub on each member that still has a record damaged by [`churn`]. Returns whether no member has one.
    fn repair_damage(&self, members: &BTreeSet<usize>) -> bool {
        let nodes = members.iter().filter_map(|machine| self.cluster.node(*machine));
        let is_damaged = |node: &Node| {
            node.replica().storage().scan(Keyspace::Objects, Unbounded, Unbounded).any(|entry| entry.is_err())
        };
        let damaged: Vec<_> = nodes.filter(is_damaged).collect();
        for node in &damaged {
            node.steer("scrub", WorkerCommand::Run).unwrap();
        }
        damaged.is_empty()
    }

    async fn check(&self, members: BTreeSet<usize>) -> Result<(), String> {
        let mut waits = 0..120;
        while !(self.repair_damage(&members) && have_converged(&self.cluster, members.iter().copied())) {
            waits.next().ok_or_else(|| format!("the replicas differ: {:?}", self.cluster.health_problems()))?;
            self.cluster.time().sleep(5 * SECOND).await;
        }
        let (kv, keys) = (self.cluster.kv(*members.first().unwrap()).unwrap(), self.items.borrow().clone());
        for (key, items) in keys {
            let read = kv.get(id_of(key), ReadOptions { r: Level::Quorum, ..ReadOptions::default() }).await;
            let value = json_of(&read.map_err(|error| format!("{key:?}: {error}"))?.siblings);
            let never_added = Item { added: Outcome::NotApplied, removed: Outcome::NotApplied };
            for (number, count) in counts_in(&value).into_iter().enumerate() {
                let item = items.get(number).copied().unwrap_or(never_added);
                if !item.allows(count) {
                    return Err(format!("{key:?} has item {number} {count} times: {item:?}"));
                }
            }
        }
        Ok(())
    }
}

/// Totals that show what the runs exercised.
#[derive(Default, Debug)]
struct Coverage {
    acknowledged: usize,
    unknown: usize,
    removed: usize,
    layouts: u64,
    wipes: u64,
    collected: u64,
}

fn run(seed: u64, bug: Option<Bug>, coverage: &mut Coverage) -> Result<(), String> {
    let scenario = SCENARIOS[seed as usize % SCENARIOS.len()];
    let mut options = Options::with(scenario, seed, LENGTH);
    // Comparing the replicas needs members with readable stores.
    options.profile.kinds.retain(|kind| ![SimFaultKind::Copy, SimFaultKind::DiskDamage].contains(kind));
    let setup = Setup {
        durability: Durability::Flush,
        linger: Some(3 * SECOND),
        lag: options.lag,
        rare: options.rare.clone(),
        wraps: NodeWrappers { broken: bug, ..NodeWrappers::default() },
        ..Setup::new(seed, options.nodes)
    };
    sim(seed, |time| async move {
        let (cluster, tasks) = (Cluster::bootstrapped(time, setup).await, Tasks::default());
        for mode in MODES {
            while cluster.node(0).unwrap().open_bucket(mode).unwrap().configure(json!({"mode": mode})).await.is_err() {
                time.sleep(SECOND).await;
            }
        }
        time.sleep(5 * SECOND).await;
        let sloppy = scenario == RunScenario::Sloppy;
        let run = Run { cluster, entropy: Entropy::seeded(seed), sloppy, items: RefCell::default() };
        let (cluster, start) = (&run.cluster, time.now());
        let faults = async {
            for event in Schedule::generate(seed, &options.profile).events {
                time.until(start + event.at.as_micros() as u64).await;
                if event.fault.machine().is_none_or(|machine| machine < cluster.len()) {
                    cluster.apply(&event.fault).await;
                }
            }
        };
        let (buckets, rollbacks) = (MODES.map(|mode| Bucket::new(mode).unwrap()), RollbackLog::new(cluster, &tasks));
        let (focus, length) = match scenario {
            RunScenario::Layouts => (ChurnFocus::Layouts, LENGTH),
            RunScenario::Everything => (ChurnFocus::Copies, LENGTH),
            _ => (ChurnFocus::Layouts, Duration::ZERO),
        };
        // Clients retry until they are acknowledged, so they may finish only after the heal.
        let disturb = async {
            let changes = churn(cluster, (seed, focus), length, &buckets, &rollbacks);
            let ((), churned) = tokio::join!(Box::pin(faults), Box::pin(changes));
            time.until(start + LENGTH.as_micros() as u64).await;
            (churned, run.heal().await.unwrap_or_else(|stuck| panic!("seed {seed}: {stuck}")))
        };
        let clients = join_all((0..CLIENTS).map(|_| run.client(start + LENGTH.as_micros() as u64)));
        let ((churned, members), _) = tokio::join!(Box::pin(disturb), clients);
        let result = run.check(members).await;

        let (items, tally) = (run.items.take(), cluster.tally());
        let count = |wanted: fn(&&Item) -> bool| items.values().flatten().filter(wanted).count();
        coverage.acknowledged += count(|item| item.added == Outcome::Applied);
        coverage.unknown += count(|item| item.added == Outcome::Unknown);
        coverage.removed += count(|item| item.removed == Outcome::Applied);
        coverage.layouts += churned.layouts;
        coverage.wipes += tally.wipes + churned.wiped;
        coverage.collected += tally.collected;
        tasks.cancel();
        cluster.end();
        result
    })
}

#[test]
fn no_seed_loses_repeats_or_restores_an_update() {
    let mut coverage = Coverage::default();
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = number("QUORATE_SEED").unwrap_or(1);
    let seeds = first..first + number("QUORATE_SEEDS").unwrap_or(quick_or_full(2, 500));
    let failures: Vec<_> = seeds.filter_map(|seed| Some((seed, run(seed, None, &mut coverage).err()?))).collect();
    eprintln!("{coverage:?}");
    assert!(failures.is_empty(), "replay with QUORATE_SEED=n QUORATE_SEEDS=1: {failures:#?}");
    assert!(coverage.acknowledged > 0, "{coverage:?}");
}

#[test]
fn random_runs_detect_a_remove_that_skips_its_floor() {
    // These seeds all select the first scenario.
    let detects = |round: &u64| {
        run(round * SCENARIOS.len() as u64, Some(Bug::RemoveSkipsFloor), &mut Coverage::default()).is_err()
    };
    let round = search_seeds(156, 300).find(detects).expect("the bug is not detected");
    eprintln!("the bug is detected in round {round}");
}
