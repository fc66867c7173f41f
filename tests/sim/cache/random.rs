//! Clients on every node of two regions, under a seeded schedule of faults. Each key has one writer at a time, and its
//! values are the numbers of its writes.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::Level;
use quorate::kv::Outcome;
use quorate::options::{ReadOptions, WriteOptions};
use quorate::platform::env::{Bug, Entropy};
use serde_json::json;

use super::{BOUND, Topology, World, id};
use crate::harness::sim;
use crate::relay::US;
use crate::sweep::quick_or_full;

const KEYS: usize = 3;
const MACHINES: usize = 6;
const FAULTS: usize = 7;
/// Time after which a client abandons a request.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Debug)]
struct Write {
    machine: usize,
    level: Level,
    is_delete: bool,
    began: u64,
    acknowledged: Option<u64>,
    was_rejected: bool,
}

#[derive(Debug)]
struct Read {
    machine: usize,
    key: usize,
    began: u64,
    ended: u64,
    value: Option<usize>,
}

/// A fault, which separates `side` from the other machines.
#[derive(Debug)]
struct Fault {
    side: Vec<usize>,
    began: u64,
    ended: u64,
}

#[derive(Default)]
struct History {
    writes: [Vec<Write>; KEYS],
    reads: Vec<Read>,
    faults: Vec<Fault>,
}

impl History {
    /// Returns whether a read may miss a write that was acknowledged before it began.
    fn may_miss(&self, read: &Read, write: &Write, acknowledged: u64) -> bool {
        let bound = u64::try_from(BOUND.as_micros()).unwrap();
        let is_remote = US.contains(&read.machine) != US.contains(&write.machine);
        let is_separated = self.faults.iter().any(|fault| {
            [read.machine, write.machine].iter().any(|machine| fault.side.contains(machine))
                // The invalidation for another region is still in flight when the write is acknowledged.
                && fault.began <= acknowledged + if is_remote { bound } else { 0 }
                && read.began <= fault.ended.max(acknowledged) + bound
                && write.began <= fault.ended + bound
        });
        write.level != Level::All && (is_separated || (is_remote && read.began <= acknowledged + bound))
    }

    fn violation(&self, is_backed: bool) -> Option<String> {
        self.reads.iter().find_map(|read| {
            let writes = &self.writes[read.key];
            // The latest write that explains the result. Without a source, an absence may be a miss.
            let source = match read.value {
                Some(number) => number,
                None if is_backed => writes.iter().rposition(|write| write.is_delete && write.began <= read.ended)?,
                None => return None,
            };
            if writes[source].was_rejected && read.value.is_some() {
                return Some(format!("{read:?} shows the rejected {:?}", writes[source]));
            }
            // A write with an unknown outcome may take effect at any time.
            writes[source].acknowledged?;
            let missed = writes.iter().enumerate().skip(source + 1).find(|(_, write)| {
                write.acknowledged.is_some_and(|at| at < read.began && !self.may_miss(read, write, at))
            });
            let returned = self.reads.iter().find(|earlier| {
                (earlier.machine, earlier.key) == (read.machine, read.key)
                    && earlier.ended < read.began
                    && earlier.value.is_some_and(|newer| {
                        newer > source && writes[newer].acknowledged.is_some_and(|at| at < read.began)
                    })
            });
            let unknown_delete = read.value.is_none()
                && writes[..source]
                    .iter()
                    .any(|write| write.is_delete && write.acknowledged.is_none() && !write.was_rejected);
            (!unknown_delete && (missed.is_some() || returned.is_some())).then(|| {
                format!("{read:?} of {:?} misses {missed:?} or follows {returned:?}; {:?}", writes[source], self.faults)
            })
        })
    }
}

struct Run {
    world: World,
    entropy: Entropy,
    history: RefCell<History>,
    is_over: Cell<bool>,
}

impl Run {
    fn pick(&self, count: usize) -> usize {
        self.entropy.below(count as u64) as usize
    }

    async fn idle(&self, max_ms: u64) {
        self.world.time.sleep(Duration::from_millis(1 + self.entropy.below(max_ms))).await;
    }

    async fn write_repeatedly(&self, key: usize) {
        let (time, id) = (self.world.time, id("cache", &key.to_string()));
        while !self.is_over.get() {
            // Long gaps let a stale entry outlast the bound.
            self.idle([100, 1000, 8000][key]).await;
            let (machine, number) = (self.pick(MACHINES), self.history.borrow().writes[key].len());
            let Some(kv) = self.world.cluster.kv(machine) else { continue };
            let (is_delete, level) = (self.pick(4) == 0, if self.pick(8) == 0 { Level::All } else { Level::Quorum });
            let mut write =
                Write { machine, level, is_delete, began: time.now(), acknowledged: None, was_rejected: false };
            let options =
                WriteOptions { w: level, idempotency_key: Some(number.to_string().into()), ..WriteOptions::default() };
            let request = match is_delete {
                true => kv.delete(id.clone(), options),
                false => kv.put(id.clone(), number.to_string().into(), options),
            };
            tokio::select! {
                biased;
                result = request => match result {
                    Ok(_) => write.acknowledged = Some(time.now()),
                    Err(error) => write.was_rejected = error.outcome == Outcome::NotApplied,
                },
                () = time.sleep(CLIENT_TIMEOUT) => {}
            }
            // A request that outlives its process has no client.
            write.acknowledged = write.acknowledged.filter(|_| self.is_same_process(machine, write.began));
            self.history.borrow_mut().writes[key].push(write);
        }
    }

    fn is_same_process(&self, machine: usize, since: u64) -> bool {
        use quorate::platform::env::Clock as _;
        self.world.cluster.node(machine).is_some()
            && self.world.cluster.clock(machine).now().0 >= self.world.time.now() - since
    }

    async fn read_repeatedly(&self, machine: usize) {
        let time = self.world.time;
        while !self.is_over.get() {
            self.idle(200).await;
            let Some(kv) = self.world.cluster.kv(machine) else { continue };
            let (key, began) = (self.pick(KEYS), time.now());
            let answer = tokio::select! {
                biased;
                answer = kv.get(id("cache", &key.to_string()), ReadOptions { r: Level::One, ..ReadOptions::default() }) => answer,
                () = time.sleep(CLIENT_TIMEOUT) => continue,
            };
            let Some(answer) = answer.ok().filter(|_| self.is_same_process(machine, began)) else { continue };
            assert!(answer.siblings.len() <= 1, "a cache shows no siblings");
            let value = answer.siblings.first().and_then(|only| only.value.as_ref());
            let value = value.map(|value| String::from_utf8_lossy(&value.bytes).parse().unwrap());
            self.history.borrow_mut().reads.push(Read { machine, key, began, ended: time.now(), value });
        }
    }

    async fn inject_faults(&self, mut settings: serde_json::Value) {
        let (world, first) = (&self.world, self.pick(FAULTS));
        for kind in (0..FAULTS).map(|step| (first + step) % FAULTS) {
            world.time.sleep(2 * BOUND).await;
            let (machine, began) = (self.pick(MACHINES), world.time.now());
            let mut side = vec![machine];
            match kind {
                0 | 1 => {
                    world.kill(machine);
                    world.cluster.clock(machine).jump(if kind == 0 { 0 } else { self.pick(4000) as i64 - 2000 });
                    self.idle(3000).await;
                    world.revive(machine).await;
                }
                2 => {
                    world.cluster.pause(machine);
                    self.idle(4000).await;
                    world.cluster.resume(machine);
                }
                3..=5 => {
                    match kind {
                        3 => world.isolate(&side).await,
                        4 => world.cut(machine, (machine + 1 + self.pick(MACHINES - 1)) % MACHINES),
                        _ => {
                            side = US.to_vec();
                            world.isolate(&side).await;
                        }
                    }
                    self.idle(6000).await;
                    world.heal();
                }
                _ => {
                    side = (0..MACHINES).collect();
                    settings["n"] = json!(5 - settings["n"].as_u64().unwrap());
                    let cache = world.cluster.node(machine).unwrap().open_bucket("cache").unwrap();
                    cache.configure(settings.clone()).await.unwrap();
                }
            }
            self.history.borrow_mut().faults.push(Fault { side, began, ended: world.time.now() });
        }
        world.time.sleep(2 * BOUND).await;
        self.is_over.set(true);
    }
}

/// Runs a seed and returns its first violation. Seeds cycle through no store, a store in both regions and one in `eu`.
fn violation(seed: u64, bug: Option<Bug>) -> Option<String> {
    sim(seed, |time| async move {
        let world = World::start(time, seed, Topology::TwoRegions, bug).await;
        let mut settings = json!({"role": "cache", "ttl": "1h", "negative_ttl": "1h", "n": 2 + seed % 2});
        let store = [None, Some(json!({})), Some(json!({"regions": {"us": 0}}))][seed as usize % 3].clone();
        let is_backed = store.is_some();
        if let Some(store) = store {
            world.configure("store", store).await;
            settings["backing"] = json!("store");
        }
        world.configure("cache", settings.clone()).await;
        let run = Run { world, entropy: Entropy::seeded(seed), history: RefCell::default(), is_over: Cell::new(false) };
        let writers = join_all((0..KEYS).map(|key| run.write_repeatedly(key)));
        let readers = join_all((0..MACHINES).map(|machine| run.read_repeatedly(machine)));
        tokio::join!(Box::pin(run.inject_faults(settings)), writers, readers);
        let history = run.history.borrow();
        let hits = history.reads.iter().filter(|read| read.value.is_some()).count();
        assert!(hits > history.reads.len() / 8 && hits > 100, "seed {seed}: only {hits} reads found a value");
        history.violation(is_backed)
    })
}

#[test]
fn reads_are_fresh_or_within_the_bound_and_never_go_back() {
    // With 12, a writer at `all` does not know of a new owner yet. With the other two, a reader reaches an owner just
    // after a cut, while that still cannot read the store.
    let seeds = (0..quick_or_full(1, 120)).chain([12, 34, 73]);
    let violations: Vec<_> = seeds.filter_map(|seed| Some((seed, violation(seed, None)?))).collect();
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn checker_detects_a_write_acknowledged_below_its_level() {
    assert!((0..12).step_by(3).any(|seed| violation(seed, Some(Bug::CacheIgnoresWriteLevel)).is_some()));
}
