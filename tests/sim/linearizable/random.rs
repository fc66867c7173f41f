//! Clients contend for a few keys through random nodes, while faults, layout changes and GC run.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::Version;
use quorate::options::{Lifetime, ReadOptions, WriteOptions, WriteRequest};
use quorate::platform::env::{Bug, Entropy, Tasks, rare_paths};
use quorate::platform::storage::Durability;
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::drive::{Options, RunScenario};
use quorate::sim::faults::{Schedule, SimFaultKind};
use quorate::sim::layouts::{ChurnFocus, churn};
use quorate::sim::net::CrashKind;
use quorate::sim::rollbacks::RollbackLog;
use quorate::{Bucket, Condition, Error, ErrorCode, Kv, Outcome, SiblingView};
use serde_json::json;

use super::check::{self, Call, Request, Response};
use super::{BUCKET, id};
use crate::harness::{SECOND, sim};
use crate::sweep::quick_or_full;

const CLIENTS: usize = 5;
const LENGTH: Duration = Duration::from_secs(40);
/// Clients move to the next of four keys at this interval, in microseconds, so that GC collects the others.
const KEY_INTERVAL: u64 = 4_000_000;
const COUNTER: &str = "counter";

struct Run {
    cluster: Cluster,
    entropy: Entropy,
    calls: RefCell<BTreeMap<String, Vec<Call>>>,
    issued: Cell<u64>,
}

fn response_of(error: &Error) -> Response {
    match error.outcome {
        _ if error.code == ErrorCode::PreconditionFailed => {
            error.current_version().map_or(Response::Absent, Response::Differs)
        }
        Outcome::NotApplied => Response::NotApplied,
        _ => Response::Unknown,
    }
}

fn text_of(siblings: &[SiblingView]) -> Option<String> {
    assert!(siblings.len() <= 1, "{siblings:?}");
    Some(String::from_utf8(siblings.first()?.value.as_ref()?.bytes.to_vec()).unwrap())
}

impl Run {
    async fn client(&self, until: u64) {
        let time = self.cluster.time();
        let mut last_seen: BTreeMap<String, Version> = BTreeMap::new();
        while time.now() < until {
            // Bursts make requests overlap.
            let pause = if self.entropy.chance(0.85) { 2_000 } else { 900_000 };
            time.sleep(Duration::from_micros(self.entropy.below(pause))).await;
            let is_counter = self.entropy.chance(0.3);
            let key = if is_counter { COUNTER.to_owned() } else { format!("k{}", time.now() / KEY_INTERVAL % 4) };
            let (request, condition) = self.choose(is_counter, last_seen.get(&key).copied());
            let Some(kv) = self.cluster.kv(self.entropy.below(self.cluster.len() as u64) as usize) else { continue };
            if let Response::State(version, Some(_)) = self.call(&*kv, &key, request, condition).await {
                last_seen.insert(key, version);
            }
        }
    }

    fn choose(&self, is_counter: bool, last_seen: Option<Version>) -> (Request, Option<Condition>) {
        let put = || Request::Put { value: format!("v{}", self.issued.get()), expires: self.entropy.chance(0.25) };
        self.issued.set(self.issued.get() + 1);
        match self.entropy.below(10) {
            0..4 => (Request::Read, None),
            _ if is_counter => (Request::Increment, None),
            4 => (put(), None),
            5 => (put(), Some(Condition::Absent)),
            6 | 7 => (put(), last_seen.map(Condition::Version)),
            8 => (Request::Delete, last_seen.map(Condition::Version)),
            _ => (Request::Delete, None),
        }
    }

    async fn call(&self, kv: &dyn Kv, key: &str, request: Request, condition: Option<Condition>) -> Response {
        let time = self.cluster.time();
        let began = time.now();
        let response = tokio::select! {
            biased;
            response = self.send(kv, key, &request, condition) => response,
            // The node crashed or is paused.
            () = time.sleep(3 * SECOND) => Response::Unknown,
        };
        let call = Call { request, condition, response: response.clone(), began, ended: time.now() };
        self.calls.borrow_mut().entry(key.to_owned()).or_default().push(call);
        response
    }

    async fn send(&self, kv: &dyn Kv, key: &str, request: &Request, condition: Option<Condition>) -> Response {
        let idempotency_key = self.entropy.chance(0.5).then(|| self.entropy.u64().to_string().into());
        let mut options = WriteOptions { idempotency_key, return_body: true, ..WriteOptions::default() };
        let mut write = match request {
            Request::Read => {
                return match kv.get(id(key), ReadOptions::default()).await {
                    Ok(read) => read
                        .etag
                        .map_or(Response::Absent, |etag| Response::State(etag.version(), text_of(&read.siblings))),
                    Err(_) => Response::NotApplied,
                };
            }
            Request::Put { value, expires } => {
                if *expires {
                    options.ttl = Lifetime::For(Duration::from_millis(1 + self.entropy.below(500)));
                }
                WriteRequest::put(id(key), value.clone())
            }
            Request::Delete => WriteRequest::delete(id(key)),
            Request::Increment => WriteRequest::increment(id(key), 1),
        };
        write.condition = condition;
        match kv.submit(write.with_options(options)).await {
            Ok(written) => Response::State(written.etag.version(), text_of(&written.siblings.unwrap())),
            Err(error) => response_of(&error),
        }
    }

    async fn heal(&self) {
        self.cluster.disable_rare_paths();
        self.cluster.net().heal();
        for machine in 0..self.cluster.len() {
            self.cluster.resume(machine);
            self.cluster.clock(machine).correct();
            self.cluster.disk(machine, |disk| disk.heal());
            self.cluster.crash(machine, CrashKind::Killed);
            self.cluster.start(machine).await.unwrap();
        }
    }

    /// Reads every key until some node answers, which shows that no key is stuck.
    async fn read_all(&self) -> Result<(), String> {
        let keys: Vec<String> = self.calls.borrow().keys().cloned().collect();
        'keys: for key in keys {
            for attempt in 0..300 {
                if let Some(kv) = self.cluster.kv(attempt % self.cluster.len())
                    && matches!(
                        self.call(&*kv, &key, Request::Read, None).await,
                        Response::State(..) | Response::Absent
                    )
                {
                    continue 'keys;
                }
                self.cluster.time().sleep(SECOND).await;
            }
            return Err(format!("{key} is unreadable: {:?}", self.cluster.health_problems()));
        }
        Ok(())
    }
}

/// Totals that show what the runs exercised.
#[derive(Default, Debug)]
struct Coverage {
    answered: usize,
    unknown: usize,
    layouts: u64,
    /// Changes that completed while a member was kept down.
    #[cfg(feature = "unstable")]
    without_a_member: u64,
    wipes: u64,
    collected: u64,
}

/// Runs a seed. Seeds cycle through crashes and network faults, disk loss, and layout changes.
fn run(seed: u64, bug: Option<Bug>, coverage: &mut Coverage) -> Result<(), String> {
    let scenario = [RunScenario::Members, RunScenario::Wiped, RunScenario::Layouts][seed as usize % 3];
    let mut options = Options::with(scenario, seed, LENGTH);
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
        let (cluster, tasks) = (Cluster::bootstrapped(time, setup).await, Tasks::default());
        let bucket = cluster.node(0).unwrap().open_bucket(BUCKET).unwrap();
        while bucket.configure(json!({"mode": "linearizable"})).await.is_err() {
            time.sleep(SECOND).await;
        }
        time.sleep(5 * SECOND).await;
        let run = Run { cluster, entropy: Entropy::seeded(seed), calls: RefCell::default(), issued: Cell::new(0) };
        let (cluster, start) = (&run.cluster, time.now());
        let faults = async {
            for event in Schedule::generate(seed, &options.profile).events {
                time.until(start + event.at.as_micros() as u64).await;
                if event.fault.machine().is_none_or(|machine| machine < cluster.len()) {
                    cluster.apply(&event.fault).await;
                }
            }
        };
        let (buckets, rollbacks) = ([Bucket::new(BUCKET).unwrap()], RollbackLog::new(cluster, &tasks));
        let length = if scenario == RunScenario::Layouts { LENGTH } else { Duration::ZERO };
        let changes = churn(cluster, (seed, ChurnFocus::Layouts), length, &buckets, &rollbacks);
        let clients = join_all((0..CLIENTS).map(|_| run.client(start + LENGTH.as_micros() as u64)));
        let ((), churned, _) = tokio::join!(Box::pin(faults), Box::pin(changes), clients);
        run.heal().await;
        let readable = run.read_all().await;

        let (calls, tally) = (run.calls.take(), cluster.tally());
        let count =
            |wanted: fn(&Response) -> bool| calls.values().flatten().filter(|call| wanted(&call.response)).count();
        coverage.answered += count(|response| matches!(response, Response::State(..)));
        coverage.unknown += count(|response| *response == Response::Unknown);
        coverage.layouts += churned.layouts;
        #[cfg(feature = "unstable")]
        {
            coverage.without_a_member += cluster.changes_without_a_member();
        }
        coverage.wipes += tally.wipes + churned.wiped;
        coverage.collected += tally.collected;
        tasks.cancel();
        cluster.end();
        let violation = calls.iter().find_map(|(key, calls)| Some(format!("{key}: {}", check::violation(calls)?)));
        violation.map_or(readable, Err)
    })
}

#[test]
fn no_seed_breaks_linearizability() {
    let mut coverage = Coverage::default();
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = number("QUORATE_SEED").unwrap_or(2);
    let seeds = first..first + number("QUORATE_SEEDS").unwrap_or(quick_or_full(3, 600));
    let failures: Vec<_> = seeds.filter_map(|seed| Some((seed, run(seed, None, &mut coverage).err()?))).collect();
    eprintln!("{coverage:?}");
    assert!(failures.is_empty(), "replay with QUORATE_SEED=n QUORATE_SEEDS=1: {failures:#?}");
    assert!(coverage.answered > 0, "{coverage:?}");
}

#[test]
fn random_runs_detect_rivals_that_break_the_rules() {
    for bug in [Bug::VoteIgnoresRank, Bug::RetryIgnoresHistory] {
        // These seeds have rival proposers.
        let is_detected = (3..60).step_by(6).any(|seed| run(seed, Some(bug), &mut Coverage::default()).is_err());
        assert!(is_detected, "{bug:?} is not detected");
    }
}
