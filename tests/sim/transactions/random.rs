//! Clients run transactions and single operations on a few keys through random nodes, during faults.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::options::{Lifetime, ReadOptions, WriteRequest};
use quorate::platform::env::{Bug, Entropy, Tasks, rare_paths};
use quorate::platform::storage::Durability;
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::drive::{Options, RunScenario};
use quorate::sim::faults::{Schedule, SimFaultKind};
use quorate::sim::layouts::{ChurnFocus, churn};
use quorate::sim::net::CrashKind;
use quorate::sim::rollbacks::RollbackLog;
use quorate::transactions::{KeyOperation, TransactionAnswer, TransactionRequest};
use quorate::{Bucket, Error, ErrorCode, Key, ObjectId, Outcome};
use serde_json::json;

use super::check::{self, Call};
use super::{ACCOUNTS, BUCKET, account, key, number, request, transfer};
use crate::harness::{SECOND, sim};
use crate::sweep::quick_or_full;

const CLIENTS: usize = 5;
const REGISTERS: u64 = 5;
/// Clients move to the next of four pairs of keys at this interval, in microseconds, so that GC collects the others.
const PAIR_INTERVAL: u64 = 4_000_000;

struct Run {
    cluster: Cluster,
    entropy: Entropy,
    calls: RefCell<Vec<Call>>,
    torn: RefCell<Option<String>>,
}

fn register(index: u64) -> Key {
    key(&format!("register{index}"))
}

impl Run {
    async fn client(&self, until: u64) {
        let time = self.cluster.time();
        while time.now() < until {
            // Bursts make requests overlap.
            let pause = if self.entropy.chance(0.9) { 2_000 } else { 900_000 };
            time.sleep(Duration::from_micros(self.entropy.below(pause))).await;
            let first = self.entropy.below(REGISTERS);
            let second = (first + 1 + self.entropy.below(REGISTERS - 1)) % REGISTERS;
            match self.entropy.below(16) {
                0..3 => drop(self.on_registers(&[], &[first, second]).await),
                3..6 => drop(self.on_registers(&[second], &[first]).await),
                6..8 => drop(self.on_registers(&[first, second], &[]).await),
                8..10 => {
                    for index in [first, second] {
                        self.single(index, false).await;
                    }
                }
                10 => self.single(first, true).await,
                11 | 12 => drop(self.send(transfer(self.entropy.u64() >> 1)).await),
                13 => drop(self.audit().await),
                _ => self.on_pair(time.now() / PAIR_INTERVAL % 4).await,
            }
        }
    }

    /// The outcome is unknown if the node crashes or pauses without answering.
    async fn through_any_node<T>(
        &self,
        call: impl AsyncFnOnce(&dyn quorate::Kv) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let kv = self.cluster.kv(self.entropy.below(self.cluster.len() as u64) as usize);
        let kv = kv.ok_or_else(|| Error::refused(ErrorCode::Unreachable, "the node is down"))?;
        let time = self.cluster.time();
        tokio::select! {
            biased;
            result = call(&*kv) => result,
            () = time.sleep(3 * SECOND / 2) => Err(Error::new(ErrorCode::Unreachable, Outcome::Unknown, "")),
        }
    }

    /// Half of the transactions have an idempotency key, and are sent again after an unknown outcome.
    async fn send(&self, mut request: TransactionRequest) -> Result<TransactionAnswer, Outcome> {
        request.idempotency_key = self.entropy.chance(0.5).then(|| self.entropy.u64().to_string().into());
        let mut outcome = Outcome::NotApplied;
        for _ in 0..3 {
            match self.through_any_node(async |kv| kv.transact(request.clone()).await).await {
                Ok(answer) => return Ok(answer),
                Err(error) if error.outcome != Outcome::NotApplied => outcome = Outcome::Unknown,
                Err(_) => {}
            }
            if outcome == Outcome::NotApplied || request.idempotency_key.is_none() {
                break;
            }
        }
        Err(outcome)
    }

    fn begin(&self) -> usize {
        let (mut calls, began) = (self.calls.borrow_mut(), self.cluster.time().now());
        calls.push(Call { began, ended: began, outcome: Outcome::Unknown, reads: Vec::new(), writes: Vec::new() });
        calls.len() - 1
    }

    fn end(&self, index: usize, outcome: Outcome, record: impl FnOnce(&mut Call)) {
        let call = &mut self.calls.borrow_mut()[index];
        (call.ended, call.outcome) = (self.cluster.time().now(), outcome);
        record(call);
    }

    /// Reads all the registers, and writes those in `written`.
    async fn on_registers(&self, read: &[u64], written: &[u64]) -> Result<(), Outcome> {
        let (index, all) = (self.begin(), [read, written].concat());
        let gets = all.iter().map(|own| register(*own)).fold(request(), TransactionRequest::get);
        let sent =
            self.send(written.iter().fold(gets, |request, own| request.put(register(*own), index.to_string()))).await;
        let answer = sent.inspect_err(|outcome| self.end(index, *outcome, |_| {}))?;
        self.end(index, Outcome::Applied, |call| {
            let (gets, puts) = answer.results.split_at(all.len());
            let seen = gets.iter().map(|get| get.version.zip(number(get).map(|writer| writer as usize)));
            call.reads = all.iter().copied().zip(seen).collect();
            call.writes = written.iter().copied().zip(puts.iter().map(|put| put.version.unwrap())).collect();
        });
        Ok(())
    }

    async fn single(&self, own: u64, writes: bool) {
        let (index, id) = (self.begin(), ObjectId::new(Bucket::new(BUCKET).unwrap(), register(own)));
        let result = self.through_any_node(async |kv| {
            if writes {
                return Ok(Some((kv.submit(WriteRequest::put(id, index.to_string())).await?.etag.version(), index)));
            }
            let read = kv.get(id, ReadOptions::default()).await?;
            let writer = || String::from_utf8_lossy(&read.siblings[0].value.as_ref().unwrap().bytes).parse().unwrap();
            Ok(read.etag.map(|etag| (etag.version(), writer())))
        });
        match result.await {
            Ok(Some((version, _))) if writes => {
                self.end(index, Outcome::Applied, |call| call.writes.push((own, version)))
            }
            Ok(state) => self.end(index, Outcome::Applied, |call| call.reads.push((own, state))),
            Err(error) => self.end(index, error.outcome, |_| {}),
        }
    }

    async fn audit(&self) -> Result<(), Outcome> {
        let read = self.send((0..ACCOUNTS).map(account).fold(request(), TransactionRequest::get)).await?;
        let total: i64 = read.results.iter().filter_map(number).sum();
        if total != 0 {
            self.torn.replace(Some(format!("the balances add up to {total}")));
        }
        Ok(())
    }

    /// Reads, creates or deletes two keys together. A third one expires while transactions lock it.
    async fn on_pair(&self, pair: u64) {
        let [left, right] = ["left", "right"].map(|side| key(&format!("{side}{pair}")));
        let (gets, value) = (request().get(left.clone()).get(right.clone()), self.entropy.below(1000).to_string());
        let brief = KeyOperation::Increment(1, Lifetime::For(Duration::from_millis(1 + self.entropy.below(50))));
        let request = match self.entropy.below(3) {
            0 => gets,
            1 => gets.put(left, value.clone()).put(right, value).then(key("brief"), brief),
            _ => gets.delete(left).delete(right),
        };
        if let Ok(answer) = self.send(request).await
            && number(&answer.results[0]) != number(&answer.results[1])
        {
            self.torn.replace(Some(format!("pair {pair} is torn: {:?}", &answer.results[..2])));
        }
    }

    /// Restarts every node, and then writes every register, which shows that no key stays locked.
    async fn heal_and_use_all(&self) -> Result<(), String> {
        self.cluster.disable_rare_paths();
        self.cluster.net().heal();
        for machine in 0..self.cluster.len() {
            self.cluster.resume(machine);
            self.cluster.clock(machine).correct();
            self.cluster.disk(machine, |disk| disk.heal());
            self.cluster.crash(machine, CrashKind::Killed);
            self.cluster.start(machine).await.unwrap();
        }
        for _ in 0..300 {
            if self.on_registers(&[], &Vec::from_iter(0..REGISTERS)).await.is_ok() && self.audit().await.is_ok() {
                return Ok(());
            }
            self.cluster.time().sleep(SECOND).await;
        }
        Err(format!("transactions keep failing: {:?}", self.cluster.health_problems()))
    }
}

/// Totals that show what the runs exercised.
#[derive(Default, Debug)]
struct Coverage {
    applied: usize,
    unknown: usize,
    layouts: u64,
    /// Changes that completed while a member was kept down.
    without_a_member: u64,
    wipes: u64,
    collected: u64,
}

/// Seeds cycle through crashes and network faults, disk loss, and layout changes.
fn varied(seed: u64) -> Options {
    let scenario = [RunScenario::Members, RunScenario::Wiped, RunScenario::Layouts][seed as usize % 3];
    let mut options = Options::with(scenario, seed, Duration::from_secs(quick_or_full(20, 40)));
    // These can go undetected for a moment, which is a stated limit of I-ACK.
    options.profile.kinds.retain(|kind| ![SimFaultKind::RollBack, SimFaultKind::Copy].contains(kind));
    options.rare.insert(rare_paths::RIVAL_PROPOSER, [0.0, 0.3][seed as usize / 3 % 2]);
    options
}

/// A short run with many crashes, which interrupt commits.
fn dense(seed: u64) -> Options {
    let mut options = Options::with(RunScenario::Members, seed, 12 * SECOND);
    options.profile.kinds = [SimFaultKind::Crash, SimFaultKind::Loss].into();
    options.profile.every = SECOND / 2;
    options
}

fn run(seed: u64, options: Options, bug: Option<Bug>, coverage: &mut Coverage) -> Result<(), String> {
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
        let bucket = cluster.node(0).unwrap().open_bucket(BUCKET).unwrap();
        while bucket.configure(json!({"mode": "linearizable"})).await.is_err() {
            time.sleep(SECOND).await;
        }
        time.sleep(2 * SECOND).await;
        let run = Run { cluster, entropy: Entropy::seeded(seed), calls: RefCell::default(), torn: RefCell::default() };
        let (cluster, start, length) = (&run.cluster, time.now(), options.profile.length);
        let faults = async {
            for event in Schedule::generate(seed, &options.profile).events {
                time.until(start + event.at.as_micros() as u64).await;
                if event.fault.machine().is_none_or(|machine| machine < cluster.len()) {
                    cluster.apply(&event.fault).await;
                }
            }
        };
        let (buckets, rollbacks) = ([Bucket::new(BUCKET).unwrap()], RollbackLog::new(cluster, &tasks));
        let churning = if options.variety == RunScenario::Layouts { length } else { Duration::ZERO };
        let changes = churn(cluster, (seed, ChurnFocus::Layouts), churning, &buckets, &rollbacks);
        let clients = join_all((0..CLIENTS).map(|_| Box::pin(run.client(start + length.as_micros() as u64))));
        let ((), churned, _) = tokio::join!(Box::pin(faults), Box::pin(changes), clients);
        let usable = run.heal_and_use_all().await;

        let (calls, tally) = (run.calls.take(), cluster.tally());
        let count = |outcome| calls.iter().filter(|call| call.outcome == outcome).count();
        coverage.applied += count(Outcome::Applied);
        coverage.unknown += count(Outcome::Unknown);
        coverage.layouts += churned.layouts;
        coverage.without_a_member += cluster.changes_without_a_member();
        coverage.wipes += tally.wipes + churned.wiped;
        coverage.collected += tally.collected;
        tasks.cancel();
        cluster.end();
        run.torn.take().or_else(|| check::violation(&calls)).map_or(usable, Err)
    })
}

#[test]
fn no_seed_breaks_strict_serializability() {
    let mut coverage = Coverage::default();
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = number("QUORATE_SEED").unwrap_or(2);
    let seeds = first..first + number("QUORATE_SEEDS").unwrap_or(quick_or_full(3, 300));
    let runs = seeds.flat_map(|seed| [(seed, varied(seed)), (seed, dense(seed))]);
    let failures: Vec<_> =
        runs.filter_map(|(seed, options)| Some((seed, run(seed, options, None, &mut coverage).err()?))).collect();
    eprintln!("{coverage:?}");
    assert!(failures.is_empty(), "replay with QUORATE_SEED=n QUORATE_SEEDS=1: {failures:#?}");
    assert!(coverage.applied > 0, "{coverage:?}");
}

#[test]
fn random_runs_fail_without_each_rule() {
    let is_detected = |bug: &Bug| {
        // Few seeds show these two, so their searches start at known ones.
        let first = match *bug {
            Bug::ReadPassesLock => 124,
            Bug::ReuseUnreleasedSlot => 62,
            _ => 1,
        };
        let found = crate::sweep::search_seeds(first, 200)
            .find_map(|seed| Some((seed, run(seed, dense(seed), Some(*bug), &mut Coverage::default()).err()?)));
        eprintln!("{bug:?}: {found:?}");
        found.is_some()
    };
    let bugs = [
        Bug::ReadPassesLock,
        Bug::SkipValidation,
        Bug::ValidationIgnoresLock,
        Bug::NoRerunAfterLock,
        Bug::SettleWithoutRaise,
        Bug::SettleDropsWrite,
        Bug::ReuseUnreleasedSlot,
        Bug::UnknownCommitMeansAborted,
        Bug::IgnoreReceipt,
    ];
    let missed: Vec<_> = bugs.into_iter().filter(|bug| !is_detected(bug)).collect();
    assert!(missed.is_empty(), "{missed:?}");
}
