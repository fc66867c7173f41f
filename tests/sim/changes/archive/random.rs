//! Two followers crash and fork a chain, while clients write, touch and transfer, and faults, layout changes and GC run.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::cli::unstable::{Archived, MemoryArchive};
use quorate::kv::Update;
use quorate::options::{Lifetime, WriteOptions, WriteRequest};
use quorate::platform::env::Entropy;
use quorate::protocol::types::Wall;
use quorate::sim::cluster::{Cluster, Setup};
use quorate::sim::time::SimClock;
use serde_json::json;

use super::transactions::{check_sum, transfer};
use super::{FOREVER, INTERVAL, follower, now, restore};
use crate::changes::random::{Coverage, mode_of, run, seeds};
use crate::changes::rules::{setup, start};
use crate::changes::{bucket, id};
use crate::harness::{SECOND, sim};
use crate::world::newest_layouts;

/// Each key gets the value 1 and then 2. These further steps give it an expiry, and delete it.
const TOUCHED: usize = 3;
const DELETED: usize = 4;

/// The times of the steps of one key. After a step fails, the key gets no more.
#[derive(Default, Debug)]
struct History {
    begun: Vec<Wall>,
    acknowledged: Vec<Wall>,
}

/// The points that a run has checked.
#[derive(Default, Debug)]
struct Checked {
    covers: Vec<Wall>,
    with_touches: usize,
    with_transfers: usize,
}

struct Workload<'a> {
    cluster: &'a Cluster,
    entropy: &'a Entropy,
    mode: &'a str,
    archive: MemoryArchive,
    histories: RefCell<Vec<History>>,
}

impl<'a> Workload<'a> {
    fn new(cluster: &'a Cluster, entropy: &'a Entropy, mode: &'a str) -> Self {
        Self { cluster, entropy, mode, archive: MemoryArchive::new(bucket()), histories: RefCell::default() }
    }

    /// Runs the clients and followers until a time, and checks every point.
    async fn run(&self, until: u64) -> Result<Checked, String> {
        let time = self.cluster.time();
        tokio::select! {
            biased;
            () = time.until(until) => {}
            _ = join_all((0..4).map(|_| async { loop { self.write_key().await; } })) => {}
            _ = join_all((0..3).map(|_| self.transfer())), if self.mode == "linearizable" => {}
            _ = join_all((0..2).map(|_| self.follow())) => {}
        }
        let mut checked = Checked::default();
        for segment in self.archive.segments().await.unwrap().iter().filter(|segment| segment.covers.is_some()) {
            let point = restore(&self.archive, Some(segment.ends)).await;
            assert!(point.ends <= segment.ends && point.covers >= segment.covers);
            self.check(&point)?;
            checked.with_transfers += usize::from(check_sum(&point)? > 0);
            checked.with_touches += usize::from(point.expiring.iter().any(|key| key.as_bytes().starts_with(b"p")));
            checked.covers.extend(point.covers);
        }
        Ok(checked)
    }

    /// Moves amounts within a window of accounts, which moves on so that transactions also create keys.
    async fn transfer(&self) {
        let time = self.cluster.time();
        loop {
            time.sleep(Duration::from_micros(self.entropy.below(200_000))).await;
            let Some(kv) = self.cluster.kv(self.machine()) else { continue };
            let first = time.now() / 2_000_000;
            tokio::select! {
                biased;
                _ = kv.transact(transfer(self.entropy, first..first + 6)) => {}
                () = time.sleep(3 * SECOND) => {}
            }
        }
    }

    fn machine(&self) -> usize {
        self.entropy.below(self.cluster.len() as u64) as usize
    }

    async fn write_key(&self) -> Option<()> {
        let time = self.cluster.time();
        let number = self.histories.borrow().len();
        self.histories.borrow_mut().push(History::default());
        let mut context = None;
        for step in 1..=DELETED {
            time.sleep(Duration::from_micros(self.entropy.below(600_000))).await;
            let kv = self.cluster.kv(self.machine()).filter(|_| self.entropy.chance(0.8))?;
            let id = id(&format!("p{number}"));
            let with_context = WriteOptions { context: context.clone(), ..WriteOptions::default() };
            let request = match self.mode {
                _ if step == TOUCHED => WriteRequest::touch(id)
                    .with_options(WriteOptions { ttl: Lifetime::For(FOREVER), ..WriteOptions::default() }),
                // These read what they remove.
                "counter" | "set" if step == DELETED => WriteRequest::delete(id),
                "counter" => WriteRequest::increment(id, 1),
                "set" => WriteRequest::update(id, Update::new().insert(step.to_string())),
                _ if step == DELETED => WriteRequest::delete(id).with_options(with_context),
                _ => WriteRequest::put(id, step.to_string()).with_options(with_context),
            };
            self.histories.borrow_mut()[number].begun.push(now(time));
            context = tokio::select! {
                biased;
                written = kv.submit(request) => written.ok()?.context.or(context),
                () = time.sleep(3 * SECOND) => return None,
            };
            self.histories.borrow_mut()[number].acknowledged.push(now(time));
        }
        Some(())
    }

    async fn follow(&self) {
        let time = self.cluster.time();
        loop {
            time.sleep(Duration::from_micros(self.entropy.below(1_000_000))).await;
            let mut follower = follower(&self.archive, SimClock::new(time), self.entropy.u64(), FOREVER);
            let steps = async {
                loop {
                    let machine = self.machine();
                    let pause = match self.cluster.kv(machine).filter(|_| !self.cluster.clock(machine).is_paused()) {
                        Some(kv) => follower.step(&*kv).await.unwrap_or(INTERVAL),
                        None => INTERVAL,
                    };
                    time.sleep(pause + Duration::from_millis(1)).await;
                }
            };
            tokio::select! {
                biased;
                () = time.sleep(Duration::from_micros(self.entropy.below(8_000_000))) => {}
                () = steps => {}
            }
        }
    }

    fn check(&self, point: &Archived) -> Result<(), String> {
        for (number, history) in self.histories.borrow().iter().enumerate() {
            let least = history.acknowledged.iter().filter(|at| Some(**at) < point.covers).count();
            let most = history.begun.iter().filter(|at| **at < point.ends).count();
            let key = id(&format!("p{number}")).key;
            let values = point.keys.get(&key);
            let digit = values
                .into_iter()
                .flatten()
                .flat_map(|value| value.bytes.iter())
                .filter(|byte| byte.is_ascii_digit())
                .max();
            let is_allowed = match digit {
                Some(digit) if point.expiring.contains(&key) => *digit == b'2' && (least..=most).contains(&TOUCHED),
                Some(digit) => (least..=most).contains(&usize::from(digit - b'0')),
                None => least == 0 || most == DELETED,
            };
            if !is_allowed {
                return Err(format!(
                    "p{number} is {values:?} from {:?} to {:?}: {history:?}",
                    point.covers, point.ends
                ));
            }
        }
        Ok(())
    }
}

/// Checks the points of each seed in a mode, and that some of them have touches and transfers.
fn check_runs(runs: impl Iterator<Item = (u64, &'static str)>) {
    let mut coverage = Coverage::default();
    let (mut points, mut with_touches, mut with_transfers) = (0, 0, 0);
    let mut failures = Vec::new();
    for (seed, mode) in runs {
        let mut checked = Ok(Checked::default());
        let mirrored = run(seed, mode, &mut coverage, async |run, until| {
            checked = Workload::new(&run.cluster, &run.entropy, run.mode).run(until).await;
        });
        match mirrored.and(checked) {
            Ok(checked) => {
                points += checked.covers.len();
                with_touches += checked.with_touches;
                with_transfers += checked.with_transfers;
            }
            Err(problem) => failures.push((seed, mode, problem)),
        }
    }
    eprintln!("{points} points, {with_touches} with touches, {with_transfers} with transfers, {coverage:?}");
    assert!(failures.is_empty(), "replay with QUORATE_SEED=n QUORATE_SEEDS=1: {failures:#?}");
    assert!(with_touches > 0 && with_transfers > 0, "too few points were checked");
}

#[test]
fn pinned_seeds_have_only_whole_transactions() {
    check_runs([4, 7].into_iter().map(|seed| (seed, "linearizable")));
}

/// Each seed runs with transactions, and in its own mode.
#[test]
fn no_seed_has_a_wrong_restore_point() {
    let modes = |seed| BTreeSet::from(["linearizable", mode_of(seed)]).into_iter().map(move |mode| (seed, mode));
    // The faults of the first seeds leave few points.
    check_runs(seeds(4).flat_map(modes));
}

#[test]
fn points_continue_through_gc_a_join_and_a_wrong_clock_while_a_member_stays_down() {
    sim(1, |time| async move {
        let (world, _) =
            start(time, Setup { linger: Some(3 * SECOND), partitions: 16, ..setup(5, None) }, json!({})).await;
        let entropy = Entropy::seeded(1);
        let workload = Workload::new(&world.cluster, &entropy, "siblings");
        let faults = async {
            assert!(world.cluster.until(40 * SECOND, || world.cluster.tally().collected > 0).await);
            world.kill(4);
            world.cluster.clock(3).jump(-3_600_000);
            time.sleep(5 * SECOND).await;
            world.cluster.start(world.cluster.add_machine(None)).await.unwrap();
            let has_joined =
                || matches!(newest_layouts(&world.cluster).chain.live(), [only] if only.members().len() == 6);
            assert!(world.cluster.until(60 * SECOND, has_joined).await, "{:?}", world.cluster.health_problems());
            now(time)
        };
        let (points, joined) = tokio::join!(Box::pin(workload.run(time.now() + 60_000_000)), Box::pin(faults));
        assert!(points.unwrap().covers.iter().filter(|covers| **covers > joined).count() > 10);
    });
}
