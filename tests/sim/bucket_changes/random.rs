//! Buckets are created through random nodes while clients write and delete their keys, and faults run. Reads and listings
//! must agree with what was acknowledged.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use futures_util::future::join_all;
use quorate::env::Entropy;
use quorate::env::unstable::{IGNORE_FENCE, KEEP_UNSEEN_VERSIONS};
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::faults::{Profile, Schedule, SimFaultKind};
use quorate::{Bucket, Error, Kv, Level, ListOptions, ObjectId, Outcome, ReadOptions, WriteRequest};
use serde_json::json;

use super::{Bug, MS};
use crate::sloppy::{SECOND, sim, values};
use crate::sweep::{quick_or_full, search_seeds};
use crate::world::id;

const NODES: usize = 4;
/// One bucket is created each second.
const BUCKETS: u32 = 20;

/// What one client knows of the key that only it writes.
struct KeyHistory {
    id: ObjectId,
    /// The acknowledged values since the last acknowledged delete.
    current: Vec<String>,
    deleted: Vec<String>,
    /// Whether a write with an unknown outcome may still replace any value.
    is_uncertain: bool,
}

impl KeyHistory {
    fn agrees_with(&self, values: &[String]) -> bool {
        let has_latest = self.is_uncertain || self.current.last().is_none_or(|latest| values.contains(latest));
        has_latest && !values.iter().any(|value| self.deleted.contains(value))
    }
}

struct Run {
    cluster: Cluster,
    entropy: Entropy,
    created: Cell<u64>,
    violations: RefCell<Vec<String>>,
}

impl Run {
    async fn on_any_node<T>(&self, call: impl AsyncFnOnce(Arc<dyn Kv>) -> Result<T, Error>) -> Result<T, Outcome> {
        let kv = self.cluster.kv(self.entropy.below(NODES as u64) as usize).ok_or(Outcome::NotApplied)?;
        let time = self.cluster.time();
        tokio::select! {
            biased;
            result = call(kv) => result.map_err(|error| error.outcome),
            // The node crashed or is paused.
            () = time.sleep(12 * SECOND) => Err(Outcome::Unknown),
        }
    }

    async fn pause(&self) {
        let longest = 1 << self.entropy.below(10);
        self.cluster.time().sleep(MS * self.entropy.below(longest) as u32).await;
    }

    /// Checks a read of the key, and returns whether it had a value.
    async fn check(&self, key: &KeyHistory) -> Result<bool, Outcome> {
        let read = values(&self.on_any_node(async |kv| kv.get(key.id.clone(), ReadOptions::default()).await).await?);
        if !key.agrees_with(&read) {
            let KeyHistory { id, current, deleted, .. } = key;
            self.violations.borrow_mut().push(format!("{id}: read {read:?}, wrote {current:?}, deleted {deleted:?}"));
        }
        Ok(!read.is_empty())
    }

    async fn client(&self, id: ObjectId) -> KeyHistory {
        let mut key = KeyHistory { id, current: Vec::new(), deleted: Vec::new(), is_uncertain: false };
        for step in 0..1 << self.entropy.below(4) {
            self.pause().await;
            let deletes = step > 0 && self.entropy.chance(0.5);
            let request = match deletes {
                true => WriteRequest::delete(key.id.clone()),
                false => WriteRequest::put(key.id.clone(), step.to_string()),
            };
            match self.on_any_node(async |kv| kv.submit(request).await).await {
                Ok(_) if deletes => key.deleted.append(&mut key.current),
                Ok(_) => key.current.push(step.to_string()),
                Err(outcome) => key.is_uncertain |= outcome != Outcome::NotApplied,
            }
            if deletes {
                // A read may fail during a fault.
                let _ = self.check(&key).await;
            }
        }
        key
    }

    async fn use_bucket(&self, number: u32) -> Vec<KeyHistory> {
        self.cluster.time().sleep(number * SECOND).await;
        let name = format!("b{number}");
        let settings = match self.entropy.below(3) {
            0 => json!({"mode": "linearizable"}),
            1 => json!({"group_by": "/", "blind_writes": "overwrite"}),
            _ => json!({"group_by": "/", "changes": true}),
        };
        let create = self.on_any_node(async |kv| kv.configure_bucket(Bucket::new(&name).unwrap(), settings).await);
        let clients = async {
            self.pause().await;
            join_all((0..3).map(|client| self.client(id(&name, &format!("g/{client}"))))).await
        };
        let (created, keys) = tokio::join!(create, clients);
        self.created.update(|count| count + u64::from(created.is_ok()));
        keys
    }

    /// Checks each key of a bucket and their listing, and that no fence is left.
    async fn check_at_rest(&self, keys: &[KeyHistory]) -> Result<(), Outcome> {
        let mut present = Vec::new();
        for key in keys.iter().filter(|key| !key.is_uncertain) {
            present.push((&key.id, self.check(key).await?));
        }
        let options = ListOptions { prefix: "g/".into(), r: Level::Quorum, ..ListOptions::default() };
        let page = self.on_any_node(async |kv| kv.list(keys[0].id.bucket.clone(), options).await).await?;
        let differing =
            present.iter().filter(|(id, has_value)| page.keys.iter().any(|key| key.key == id.key) != *has_value);
        self.violations.borrow_mut().extend(differing.map(|(id, _)| format!("{id}: the listing and a read differ")));
        self.on_any_node(async |kv| kv.submit(WriteRequest::put(keys[0].id.clone(), "last")).await).await.map(drop)
    }
}

/// Returns the number of buckets that were created, or the violations.
fn run(seed: u64, broken: Bug) -> Result<u64, Vec<String>> {
    use SimFaultKind::{Crash, Delay, DiskSlow, Duplicate, Loss, OneWay, Partition, Pause, Reorder, Stop};
    let mut profile = Profile::quorum(NODES, 3, BUCKETS * SECOND);
    profile.kinds.retain(|kind| {
        [Crash, Stop, Pause, Partition, OneWay, Loss, Delay, Duplicate, Reorder, DiskSlow].contains(kind)
    });
    let wraps = NodeWrappers { broken, ..NodeWrappers::default() };
    sim(seed, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup { wraps, partitions: 8, ..Setup::new(seed, NODES) }).await;
        let run =
            Run { cluster, entropy: Entropy::seeded(seed), created: Cell::new(0), violations: RefCell::default() };
        let cluster = &run.cluster;
        let start = time.now();
        let faults = async {
            for event in Schedule::generate(seed, &profile).events {
                time.until(start + event.at.as_micros() as u64).await;
                cluster.apply(&event.fault).await;
            }
        };
        let ((), buckets) = tokio::join!(Box::pin(faults), join_all((0..BUCKETS).map(|number| run.use_bucket(number))));
        // A write that was not acknowledged may be stranded.
        let has_recovered =
            || cluster.health_problems().iter().all(|problem| problem.contains("before it was created"));
        assert!(cluster.until(120 * SECOND, has_recovered).await, "seed {seed}: {:?}", cluster.health_problems());
        time.sleep(10 * SECOND).await;
        for keys in buckets {
            assert_eq!(run.check_at_rest(&keys).await, Ok(()), "seed {seed}: {}", keys[0].id.bucket);
        }
        cluster.end();
        let violations = run.violations.take();
        if violations.is_empty() { Ok(run.created.get()) } else { Err(violations) }
    })
}

#[test]
fn no_seed_loses_a_write_or_keeps_a_deleted_value() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = number("QUORATE_SEED").unwrap_or(1);
    let mut created = 0;
    for seed in first..first + number("QUORATE_SEEDS").unwrap_or(quick_or_full(3, 500)) {
        created += run(seed, None).unwrap_or_else(|found| panic!("QUORATE_SEED={seed} QUORATE_SEEDS=1: {found:#?}"));
    }
    eprintln!("{created} buckets were created");
    assert!(created > 0);
}

#[test]
fn some_seed_fails_without_each_rule() {
    for bug in [IGNORE_FENCE, KEEP_UNSEEN_VERSIONS] {
        let caught = search_seeds(1, 40).find_map(|seed| Some((seed, run(seed, Some(bug)).err()?)));
        eprintln!("{bug}: {caught:?}");
        assert!(caught.is_some(), "{bug} is not detected");
    }
}
