//! A follower archives a bucket beside all others, and an operator asks for undos of random periods while its clients go on.
//!
//! No undo may revert a write, delete or purge that was acknowledged outside its period (I-UNDO). The undos are planned and
//! checked against the cluster as in production, but not written, so that one run can check many.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::cli::unstable::{MemoryArchive, UndoOptions};
use quorate::kv::admin::{Precondition, PurgeOptions};
use quorate::options::{ReadOptions, WriteOptions, WriteRequest};
use quorate::platform::env::{Entropy, Env};
use quorate::platform::storage::memory::MemoryStorage;
use quorate::protocol::types::Wall;
use quorate::sim::time::SimClock;
use quorate::{Bucket, Error, Kv, Node, Outcome, Value};
use serde_json::json;

use super::coverage::Event;
use super::plan::MS;
use super::run::Run;
use crate::harness::SECOND;
use crate::sweep::{pick, up_to};
use crate::world::id;

const BUCKET: &str = "archived";
const LENGTH: Duration = Duration::from_secs(24);
const INTERVAL: Duration = Duration::from_millis(500);
const WRITERS: u64 = 3;
const KEYS_PER_WRITER: u64 = 6;
/// The error that the nodes' clocks may have, in milliseconds.
const CLOCK_ERROR: u64 = 500;

/// A write, delete or purge that may have been applied.
#[derive(Clone, Copy, Debug)]
struct Change {
    /// The number that a write has stored.
    value: Option<u64>,
    began: Wall,
    acknowledged: Option<Wall>,
}

struct Archived<'a> {
    run: &'a Run<'a>,
    archive: MemoryArchive,
    env: Env,
    changes: RefCell<BTreeMap<String, Vec<Change>>>,
    purges: RefCell<Vec<Change>>,
    last_value: Cell<u64>,
}

fn bucket() -> Bucket {
    Bucket::new(BUCKET).unwrap()
}

/// Returns the first wrong write of an undo.
pub(super) async fn run(run: &Run<'_>) -> Option<String> {
    let time = run.cluster.time();
    let env = Env { clock: SimClock::new(time), entropy: Arc::new(Entropy::seeded(run.seed)), ..Env::real() };
    let archived = Archived {
        run,
        archive: MemoryArchive::new(bucket()),
        env,
        changes: RefCell::default(),
        purges: RefCell::default(),
        last_value: Cell::default(),
    };

    let mode = pick(run.entropy, &["siblings", "lww", "linearizable"]);
    let scenario = async {
        let settings = json!({"mode": mode, "changes": true});
        while archived.send(async |kv, _| kv.ensure_bucket(bucket(), settings.clone()).await).await.is_err() {
            time.sleep(INTERVAL).await;
        }
        let writers = join_all((0..WRITERS).map(|writer| Box::pin(archived.write_keys(writer))));
        tokio::select! {
            biased;
            problem = Box::pin(archived.check_undos()) => Some(format!("mode={mode}: {problem}")),
            _ = async { tokio::join!(writers, Box::pin(archived.follow()), Box::pin(archived.purge())) } => None,
        }
    };
    tokio::select! {
        biased;
        problem = Box::pin(scenario) => problem,
        () = time.sleep(LENGTH) => None,
    }
}

impl Archived<'_> {
    fn now(&self) -> Wall {
        self.env.clock.wall()
    }

    /// Sends requests to one random node, and gives up if that crashes or is paused.
    async fn send<T>(&self, request: impl AsyncFnOnce(Arc<dyn Kv>, Node) -> Result<T, Error>) -> Result<T, Outcome> {
        let cluster = &self.run.cluster;
        let machine = self.run.any_machine();
        let (kv, node) = cluster.kv(machine).zip(cluster.node(machine)).ok_or(Outcome::NotApplied)?;
        let result = self.env.timeout(5 * SECOND, Box::pin(request(kv, node.clone()))).await;

        let is_running = cluster.node(machine).is_some_and(|now| Arc::ptr_eq(&now.metrics(), &node.metrics()));
        match result {
            Ok(result) if is_running => result.map_err(|error| error.outcome),
            _ => Err(Outcome::Unknown),
        }
    }

    async fn write_keys(&self, writer: u64) {
        loop {
            self.env.clock.sleep(50 * MS + up_to(self.run.entropy, 400 * MS)).await;
            let key = format!("{writer}/{}", self.run.entropy.below(KEYS_PER_WRITER));
            let Ok(read) = self.send(async |kv, _| kv.get(id(BUCKET, &key), ReadOptions::default()).await).await else {
                continue;
            };

            self.last_value.update(|last| last + 1);
            let is_delete = !read.siblings.is_empty() && self.run.entropy.chance(0.4);
            let value = if is_delete { None } else { Some(self.last_value.get()) };
            let request = match value {
                Some(value) => WriteRequest::put(id(BUCKET, &key), value.to_string()),
                None => WriteRequest::delete(id(BUCKET, &key)),
            };
            let request = request.with_options(WriteOptions { context: Some(read.context), ..WriteOptions::default() });

            let change = Change { value, began: self.now(), acknowledged: None };
            self.changes.borrow_mut().entry(key.clone()).or_default().push(change);
            let result = self.send(async |kv, _| kv.submit(request).await).await;
            self.record(self.changes.borrow_mut().entry(key).or_default(), result.map(drop));
        }
    }

    async fn purge(&self) {
        while self.run.entropy.chance(0.4) {
            self.env.clock.sleep(up_to(self.run.entropy, LENGTH / 2)).await;
            self.purges.borrow_mut().push(Change { value: None, began: self.now(), acknowledged: None });
            let purge = async |_, node: Node| {
                node.purge_bucket_with(bucket(), PurgeOptions::default(), Precondition::default(), 4 * SECOND).await
            };
            let result = self.send(purge).await;
            self.record(&mut self.purges.borrow_mut(), result.map(drop));
        }
    }

    fn record(&self, changes: &mut Vec<Change>, result: Result<(), Outcome>) {
        match result {
            Ok(()) => changes.last_mut().unwrap().acknowledged = Some(self.now()),
            Err(Outcome::NotApplied) => drop(changes.pop()),
            Err(_) => {}
        }
    }

    /// Runs one follower after another.
    async fn follow(&self) {
        loop {
            let mut follower = self.archive.follower(self.env.clone(), INTERVAL, 1000 * LENGTH);
            let steps = async {
                loop {
                    let machine = self.run.any_machine();
                    let view = self.run.cluster.node(machine).and_then(|node| node.bucket(&bucket()).ok());
                    let mut pause = INTERVAL / 5;
                    if let Some((kv, view)) = self.run.cluster.kv(machine).zip(view) {
                        pause = follower.step_in_generation(&*kv, view.generation).await.unwrap_or(pause);
                    }
                    self.env.clock.sleep(pause + MS).await;
                }
            };
            let _crashed = self.env.timeout(up_to(self.run.entropy, LENGTH / 2), Box::pin(steps)).await;
            self.env.clock.sleep(up_to(self.run.entropy, 2 * SECOND)).await;
        }
    }

    /// Widens a period to the purges that no point separates from it, which `--only-deleted` may take for inside.
    async fn with_unplaced_purges(&self, from: Wall, to: Wall) -> (Wall, Wall) {
        let purges = self.purges.borrow().clone();
        let mut widened = (from, to);
        for purge in purges {
            let segments = self.archive.segments().await.unwrap();
            let points: Vec<_> = segments.iter().filter_map(|segment| Some((segment.covers?, segment.ends))).collect();
            let ended = purge.acknowledged.unwrap_or(self.now());
            if !points.iter().any(|(covers, ends)| ended <= *covers && *ends <= from) {
                widened.0 = widened.0.min(purge.began);
            }
            if !points.iter().any(|(covers, _)| to < *covers && *covers <= purge.began) {
                widened.1 = widened.1.max(ended);
            }
        }
        widened
    }

    async fn check_undos(&self) -> String {
        let first = self.now();
        loop {
            self.env.clock.sleep(INTERVAL).await;
            let began = self.now();
            let from = Wall(first.0 + self.run.entropy.below(began.0 - first.0));
            let to = began.min(from + up_to(self.run.entropy, 6 * SECOND));
            let only_deleted = self.run.entropy.chance(0.5);

            let checked_period = if only_deleted { self.with_unplaced_purges(from, to).await } else { (from, to) };

            let undo = async |kv: Arc<dyn Kv>, node: Node| {
                let options = UndoOptions { from, to, only_deleted, generation: node.bucket(&bucket())?.generation };
                let storage = MemoryStorage::ephemeral(Arc::new(Entropy::seeded(0)));
                // An undo may be refused.
                Ok(self.archive.undo(&*kv, options, &storage, &self.env).await.ok().map(|writes| (options, writes)))
            };
            let Ok(Some((options, writes))) = self.send(undo).await else { continue };
            let options = UndoOptions { from: checked_period.0, to: checked_period.1, ..options };

            for (key, values) in writes {
                let key = std::str::from_utf8(key.as_bytes()).unwrap();
                let changes = [&self.changes.borrow()[key][..], &self.purges.borrow()].concat();
                if let Err(problem) = check(&options, began, &changes, &values) {
                    return format!("{options:?} gives {key} the values {values:?}, but {problem}: {changes:?}");
                }
                self.run.coverage.count(Event::Undone { only_deleted });
            }
        }
    }
}

/// Checks the values that an undo which `began` then would give a key.
fn check(undo: &UndoOptions, began: Wall, changes: &[Change], values: &[Value]) -> Result<(), String> {
    let is_acknowledged_before =
        |change: &Change, time| change.acknowledged.is_some_and(|at| at.0 + CLOCK_ERROR < time);
    let is_after_period = |change: &Change| change.began.0 > undo.to.0 + CLOCK_ERROR;
    if let Some(later) = changes.iter().find(|it| is_after_period(it) && is_acknowledged_before(it, began.0)) {
        return Err(format!("that reverts {later:?}"));
    }

    let is_before_period = |change: &Change| is_acknowledged_before(change, undo.from.0);
    if undo.only_deleted {
        let may_be_undone =
            |change: &Change| change.value.is_none() && !is_before_period(change) && !is_after_period(change);
        let is_right = !values.is_empty() && changes.iter().any(may_be_undone);
        return if is_right { Ok(()) } else { Err("the period has no delete of it".to_owned()) };
    }

    // The key must get the result of a change that nothing had replaced when the period began.
    let was_replaced = |old: &Change| {
        changes.iter().any(|new| is_before_period(new) && old.acknowledged.is_some_and(|at| at < new.began))
    };
    let mut current =
        changes.iter().filter(|change| change.began.0 <= undo.from.0 + CLOCK_ERROR && !was_replaced(change));
    let has = |number: u64| values.iter().any(|value| value.bytes == number.to_string());
    let was_never_written = values.is_empty() && !changes.iter().any(is_before_period);
    if was_never_written || current.any(|change| change.value.map_or(values.is_empty(), has)) {
        return Ok(());
    }
    Err("that reverts a change from before the period".to_owned())
}
