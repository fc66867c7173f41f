//! A consumer follows a bucket through random nodes and restarts from checkpoints, while faults, layout changes and GC
//! run.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::Level;
use quorate::kv::{ChangeOptions, Update};
use quorate::options::{Lifetime, WriteOptions, WriteRequest};
use quorate::platform::env::{Entropy, Tasks};
use quorate::platform::storage::Durability;
use quorate::sim::cluster::{Cluster, Setup};
use quorate::sim::drive::{Options, RunScenario};
use quorate::sim::faults::{Schedule, SimFaultKind};
use quorate::sim::layouts::{ChurnFocus, churn, settled};
use quorate::sim::net::CrashKind;
use quorate::sim::rollbacks::RollbackLog;
use serde_json::json;

use super::{BUCKET, Mirror, bucket, contents, id};
use crate::harness::{SECOND, sim};
use crate::sweep::quick_or_full;

const LENGTH: Duration = Duration::from_secs(40);
const KEYS: u64 = 120;
const MODES: [&str; 5] = ["siblings", "lww", "linearizable", "counter", "set"];
const SCENARIOS: [RunScenario; 4] =
    [RunScenario::Members, RunScenario::Everything, RunScenario::Wiped, RunScenario::Sloppy];

/// Totals that show what the runs exercised.
#[derive(Default, Debug)]
pub(super) struct Coverage {
    writes: u64,
    events: usize,
    expiries: Vec<(u64, String)>,
    layouts: u64,
    /// Changes that completed while a member was kept down.
    #[cfg(feature = "unstable")]
    without_a_member: u64,
    wipes: u64,
    collected: u64,
}

pub(super) struct Run {
    pub(super) cluster: Cluster,
    pub(super) entropy: Entropy,
    pub(super) mode: &'static str,
    writes: Cell<u64>,
}

impl Run {
    /// Writes a window of keys that moves on, so that most keys have their last write while faults are active.
    async fn write_until(&self, until: u64) {
        let (time, entropy) = (self.cluster.time(), &self.entropy);
        while time.now() < until {
            time.sleep(Duration::from_micros(entropy.below(300_000))).await;
            let id = id(&format!("k{}", (time.now() / 400_000 + entropy.below(6)) % KEYS));
            let w = [Level::Quorum, Level::One, Level::Any][entropy.below(3) as usize];
            let w = if self.mode == "linearizable" { Level::Quorum } else { w };
            let mut options = WriteOptions { w, ..WriteOptions::default() };
            let text = entropy.u64().to_string();
            let request = match self.mode {
                _ if entropy.chance(0.35) => WriteRequest::delete(id),
                "counter" => WriteRequest::increment(id, 1),
                "set" => WriteRequest::update(id, Update::new().insert(text)),
                _ => {
                    options.ttl = if entropy.chance(0.1) { Lifetime::For(SECOND) } else { Lifetime::Unsaid };
                    WriteRequest::put(id, text)
                }
            };
            let Some(kv) = self.cluster.kv(entropy.below(self.cluster.len() as u64) as usize) else { continue };
            tokio::select! {
                biased;
                written = kv.submit(request.with_options(options)) => self.writes.update(|n| n + u64::from(written.is_ok())),
                // The node crashed or is paused.
                () = time.sleep(3 * SECOND) => {}
            }
        }
    }

    async fn follow_until(&self, until: u64) -> Mirror {
        let (time, entropy) = (self.cluster.time(), &self.entropy);
        let (mut mirror, mut checkpoint) = (Mirror::default(), Mirror::default());
        while time.now() < until {
            let pause = if entropy.chance(0.02) { 8_000_000 } else { 200_000 };
            time.sleep(Duration::from_micros(entropy.below(pause))).await;
            if entropy.chance(0.03) {
                mirror = Mirror { expiries: mirror.expiries, ..checkpoint.clone() };
            } else if entropy.chance(0.3) {
                checkpoint = mirror.clone();
            }
            let Some(kv) = self.cluster.kv(entropy.below(self.cluster.len() as u64) as usize) else { continue };
            let options = ChangeOptions::default().with_limit(1 << entropy.below(7)).with_wait(SECOND / 2);
            tokio::select! {
                biased;
                _ = mirror.step(&*kv, options) => {}
                () = time.sleep(3 * SECOND) => {}
            }
        }
        mirror
    }

    async fn heal(&self) {
        self.cluster.disable_rare_paths();
        self.cluster.net().heal();
        self.cluster.net().set_base(Default::default());
        for machine in 0..self.cluster.len() {
            self.cluster.resume(machine);
            self.cluster.clock(machine).correct();
            self.cluster.disk(machine, |disk| disk.heal());
            self.cluster.crash(machine, CrashKind::Killed);
            self.cluster.start(machine).await.unwrap();
        }
    }

    /// Compares the copy with the bucket, repeatedly while hints and anti-entropy may still deliver weak writes.
    async fn compare(&self, mirror: &mut Mirror) -> Result<(), String> {
        let outside = settled(&self.cluster, 300 * SECOND).await?;
        let machine = (0..self.cluster.len()).find(|machine| !outside.contains(machine)).unwrap();
        let mut problem = String::new();
        for _ in 0..12 {
            let is_caught_up = mirror.catch_up(&self.cluster, machine).await;
            // The other keys are those of `beside`.
            mirror.copy.retain(|key, _| key.starts_with('k'));
            match contents(&*self.cluster.kv(machine).unwrap(), (0..KEYS).map(|key| format!("k{key}"))).await {
                Ok(actual) if is_caught_up && actual == mirror.copy => return Ok(()),
                Ok(actual) => {
                    let keys = actual.keys().chain(mirror.copy.keys());
                    let states = keys.map(|key| (key, actual.get(key), mirror.copy.get(key)));
                    let differing: Vec<_> = states.filter(|(_, actual, copied)| actual != copied).collect();
                    problem = format!("caught up: {is_caught_up}; key, bucket and copy: {differing:?}");
                }
                Err(error) => problem = error.to_string(),
            }
            self.cluster.time().sleep(10 * SECOND).await;
        }
        Err(problem)
    }
}

/// Runs one seed. `beside` runs until the time that it is given, at which the faults end.
pub(super) fn run(
    seed: u64,
    mode: &'static str,
    coverage: &mut Coverage,
    beside: impl AsyncFnOnce(&Run, u64),
) -> Result<(), String> {
    let scenario = SCENARIOS[seed as usize % 4];
    let mut options = Options::with(scenario, seed, LENGTH);
    // These can go undetected for a moment, which is a stated limit of I-ACK. Churn rolls back one node at a time.
    options.profile.kinds.retain(|kind| ![SimFaultKind::RollBack, SimFaultKind::Copy].contains(kind));
    let (lag, rare, linger) = (options.lag, options.rare.clone(), Some(3 * SECOND));
    let setup = Setup { durability: Durability::Flush, linger, lag, rare, ..Setup::new(seed, options.nodes) };
    sim(seed, |time| async move {
        let (cluster, tasks) = (Cluster::bootstrapped(time, setup).await, Tasks::default());
        let handle = cluster.node(0).unwrap().open_bucket(BUCKET).unwrap();
        while handle.configure(json!({"mode": mode, "changes": true})).await.is_err() {
            time.sleep(SECOND).await;
        }
        time.sleep(5 * SECOND).await;
        let run = Run { cluster, entropy: Entropy::seeded(seed), mode, writes: Cell::new(0) };
        let (cluster, start) = (&run.cluster, time.now());
        let faults = async {
            for event in Schedule::generate(seed, &options.profile).events {
                time.until(start + event.at.as_micros() as u64).await;
                if event.fault.machine().is_none_or(|machine| machine < cluster.len()) {
                    cluster.apply(&event.fault).await;
                }
            }
        };
        let (buckets, rollbacks, end) =
            ([bucket()], RollbackLog::new(cluster, &tasks), start + LENGTH.as_micros() as u64);
        let length = if scenario == RunScenario::Everything { LENGTH } else { Duration::ZERO };
        let focus = [ChurnFocus::Layouts, ChurnFocus::Copies][seed as usize / 4 % 2];
        let changes = Box::pin(churn(cluster, (seed, focus), length, &buckets, &rollbacks));
        let writers = join_all((0..3).map(|_| run.write_until(end)));
        let ((), churned, _, mut mirror, ()) = tokio::join!(
            Box::pin(faults),
            changes,
            writers,
            Box::pin(run.follow_until(end)),
            Box::pin(beside(&run, end))
        );
        run.heal().await;
        let compared = run.compare(&mut mirror).await;

        let tally = cluster.tally();
        coverage.writes += run.writes.get();
        coverage.events += mirror.events;
        coverage.layouts += churned.layouts;
        #[cfg(feature = "unstable")]
        {
            coverage.without_a_member += cluster.changes_without_a_member();
        }
        coverage.wipes += tally.wipes + churned.wiped;
        coverage.collected += tally.collected;
        coverage.expiries.extend(mirror.expiries.iter().map(|detail| (seed, detail.clone())));
        tasks.cancel();
        cluster.end();
        // Only churn drops most replicas at once, or replaces all of them.
        match mirror.expiries.first().filter(|_| scenario != RunScenario::Everything) {
            Some(detail) => Err(detail.clone()),
            None => compared,
        }
    })
}

pub(super) const fn mode_of(seed: u64) -> &'static str {
    MODES[seed as usize % MODES.len()]
}

pub(super) fn seeds(first: u64) -> std::ops::Range<u64> {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = number("QUORATE_SEED").unwrap_or(first);
    first..first + number("QUORATE_SEEDS").unwrap_or(quick_or_full(2, 400))
}

#[test]
fn no_seed_leaves_a_mirror_different() {
    let mut coverage = Coverage::default();
    let failures: Vec<_> = seeds(1)
        .filter_map(|seed| Some((seed, run(seed, mode_of(seed), &mut coverage, async |_, _| {}).err()?)))
        .collect();
    eprintln!("{coverage:?}");
    assert!(failures.is_empty(), "replay with QUORATE_SEED=n QUORATE_SEEDS=1: {failures:#?}");
    assert!(coverage.writes > 0 && coverage.events > 0, "{coverage:?}");
}
