//! Writes that must not undo later ones, while nodes restart, pause and are cut off: late copies of a request that takes
//! one round trip (I-ONCE), and touches (I-TOUCH).

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::{join, join_all};
use quorate::kv::{ErrorReason, Lifetime};
use quorate::options::{ReadOptions, WriteOptions, WriteRequest};
use quorate::platform::env::Entropy;
use quorate::sim::cluster::Setup;
use quorate::sim::net::CrashKind;
use quorate::sim::time::SimTime;
use quorate::{Error, ErrorCode, Kv, Level, ObjectId, Outcome, ReadAnswer, WriteAnswer};
use serde_json::json;

use crate::harness::{SECOND, sim, values};
use crate::sweep::scenario_seeds;
use crate::world::{World, id};

const MACHINES: usize = 4;
const MAX_SECONDS: u64 = 300;
const HOUR: Duration = Duration::from_secs(3600);
const THINK_TIME: Duration = Duration::from_millis(150);

/// Whether the clients use the feature, or imitate it with ordinary writes, which the checks must then detect.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    Real,
    Imitated,
}

struct Run {
    world: World,
    entropy: Entropy,
    is_over: Cell<bool>,
    checks: Cell<u32>,
    violations: RefCell<Vec<String>>,
}

impl Run {
    async fn start(time: SimTime, seed: u64, settings: serde_json::Value) -> Self {
        let world = World::of(time, Setup { partitions: 8, ..Setup::new(seed, MACHINES) }).await;
        world.configure("b", settings).await;
        Self {
            world,
            entropy: Entropy::seeded(seed),
            is_over: Cell::new(false),
            checks: Cell::new(0),
            violations: RefCell::default(),
        }
    }

    fn any_machine(&self) -> usize {
        self.entropy.below(MACHINES as u64) as usize
    }

    fn check(&self, holds: bool, what: impl FnOnce() -> String) {
        self.checks.set(self.checks.get() + 1);
        if !holds {
            self.violations.borrow_mut().push(what());
        }
    }

    /// Applies two faults at a time, beside a link that keeps one replica behind.
    async fn inject_faults(&self) {
        let World { cluster, time, .. } = &self.world;
        for round in 0..6 {
            let first = self.any_machine();
            let second = (first + 1) % MACHINES;
            (0..MACHINES).filter(|from| *from != first).for_each(|from| self.world.delay(from, first, 2 * THINK_TIME));
            time.sleep(3 * SECOND).await;

            cluster.crash(first, CrashKind::Killed);
            if round % 2 == 0 {
                cluster.pause(second);
            } else {
                self.world.isolate(&[second]).await;
            }
            time.sleep(2 * SECOND).await;

            for from in 0..MACHINES {
                cluster.net().set_link(&cluster.address(from), &cluster.address(first), None);
            }
            cluster.resume(second);
            cluster.net().heal();
            cluster.start(first).await.unwrap();
            time.sleep(3 * SECOND).await;
        }
        self.is_over.set(true);
    }

    /// Calls a random node. A node that is down, paused or killed meanwhile gives no response.
    async fn call<T>(&self, call: impl AsyncFnOnce(&dyn Kv) -> Result<T, Error>) -> Result<T, Error> {
        assert!(self.world.time.now() < MAX_SECONDS * 1_000_000, "the clients make no progress");
        let silence = || Error::new(ErrorCode::Unreachable, Outcome::Unknown, "no response");
        let kv = self.world.cluster.kv(self.any_machine()).ok_or_else(silence)?;

        tokio::select! {
            biased;
            result = call(&*kv) => result,
            () = self.world.time.sleep(2 * SECOND) => Err(silence()),
        }
    }

    async fn send(&self, request: WriteRequest) -> Result<WriteAnswer, Error> {
        self.call(async |kv| kv.submit(request).await).await
    }

    /// Retries a write through random nodes until one acknowledges it. Returns `None` for a touch without a value.
    async fn write(&self, mut request: WriteRequest) -> Option<WriteAnswer> {
        let began = self.world.time.now();
        let mut may_have_applied = false;
        loop {
            request.retry_age = may_have_applied.then(|| Duration::from_micros(self.world.time.now() - began));
            match self.send(request.clone()).await {
                Ok(answer) => return Some(answer),
                Err(error) if error.reason() == Some(ErrorReason::NoValue) => return None,
                Err(error) => {
                    assert!(self.world.time.now() - began < 60_000_000, "{request:?} keeps failing: {error}");
                    may_have_applied |= error.outcome != Outcome::NotApplied;
                }
            }
            self.world.time.sleep(THINK_TIME).await;
        }
    }

    async fn read(&self, id: &ObjectId) -> ReadAnswer {
        loop {
            if let Ok(answer) = self.call(async |kv| kv.get(id.clone(), ReadOptions::default()).await).await {
                return answer;
            }
            self.world.time.sleep(THINK_TIME).await;
        }
    }

    /// Overwrites one key again and again, while a proxy repeats the request before.
    async fn overwrite_behind_a_proxy(&self, id: ObjectId, method: Method) {
        let mut previous = None::<WriteRequest>;
        let mut context = self.read(&id).await.context;
        for number in (0..).take_while(|_| !self.is_over.get()) {
            let options = WriteOptions { context: Some(context), ..keyed(format!("{number}")) };
            let request = WriteRequest::put(id.clone(), format!("{number}")).with_options(options).in_one_round_trip();
            self.write(request.clone()).await;

            if let Some(mut copy) = previous.replace(request) {
                if method == Method::Imitated {
                    copy.options.idempotency_key = Some(format!("copy {number}").into());
                }
                // The proxy discards the response.
                let _ = self.send(copy).await;
            }

            let found = self.read(&id).await;
            self.check(values(&found) == [format!("{number}")], || {
                format!("{id}: {number} reads {:?}", values(&found))
            });
            context = found.context;
            self.world.time.sleep(THINK_TIME).await;
        }
    }

    /// Creates keys, extends each, writes it without changing its expiry, and then touches it during its delete.
    async fn touch_during_deletes(&self, client: usize, mode: &str, method: Method) {
        let write =
            |id| if mode == "counter" { WriteRequest::increment(id, 1) } else { WriteRequest::put(id, "value") };

        for number in (0..).take_while(|_| !self.is_over.get()) {
            let id = id("b", &format!("{client}-{number}"));
            let expiring = |name: &str, ttl| WriteOptions { ttl: Lifetime::For(ttl), ..keyed(name.to_owned()) };
            let expiries =
                async || self.read(&id).await.siblings.iter().map(|view| view.expires_at).collect::<Vec<_>>();
            let created = self.write(write(id.clone()).with_options(expiring("create", HOUR))).await.unwrap();

            self.write(WriteRequest::touch(id.clone()).with_options(expiring("extend", 3 * HOUR))).await;
            self.write(write(id.clone()).keeping_ttl().with_options(expiring("keep", HOUR))).await;
            let found = expiries().await;
            let is_extended = !found.is_empty() && found.iter().all(|at| *at > created.expires_at.map(|at| at + HOUR));
            self.check(is_extended, || format!("{id} expires at {found:?}, after {:?}", created.expires_at));

            let touch = if method == Method::Real { WriteRequest::touch(id.clone()) } else { write(id.clone()) };
            let mut delete = keyed("delete".to_owned());
            // There, the context would be a condition, which the touch can make fail.
            if mode != "linearizable" {
                delete.context = Some(self.read(&id).await.context);
            }
            let touch = touch.with_options(expiring("race", 5 * HOUR));
            let race = async {
                match method {
                    Method::Real => drop(self.write(touch).await),
                    // The retry of an overwrite that has met the delete can report an unknown outcome every time.
                    Method::Imitated => drop(self.send(touch).await),
                }
            };
            join(self.write(WriteRequest::delete(id.clone()).with_options(delete)), race).await;
            let found = expiries().await;
            self.check(found.is_empty(), || format!("{id} is back after its delete"));
            self.world.time.sleep(THINK_TIME).await;
        }
    }

    fn finish(self) -> Vec<String> {
        assert!(self.checks.get() > 100, "only {} checks", self.checks.get());
        assert_eq!(self.world.cluster.tally().clashes, 0, "one dot with two values");
        self.world.cluster.end();
        self.violations.into_inner()
    }
}

fn keyed(idempotency_key: String) -> WriteOptions {
    WriteOptions { idempotency_key: Some(idempotency_key.into()), ..WriteOptions::default() }
}

fn violations_with_copies(seed: u64, mode: &str, method: Method) -> Vec<String> {
    sim(seed, async |time| {
        let run = Run::start(time, seed, json!({"mode": mode})).await;
        let clients = (0..4).map(|client| run.overwrite_behind_a_proxy(id("b", &format!("{client}")), method));
        join(run.inject_faults(), join_all(clients)).await;
        run.finish()
    })
}

fn violations_with_touches(seed: u64, mode: &str, method: Method) -> Vec<String> {
    sim(seed, async |time| {
        let settings = if mode == "siblings" { json!({"blind_writes": "overwrite"}) } else { json!({"mode": mode}) };
        let run = Run::start(time, seed, settings).await;
        let clients = (0..4).map(|client| run.touch_during_deletes(client, mode, method));
        join(run.inject_faults(), join_all(clients)).await;
        run.finish()
    })
}

#[test]
fn late_copy_of_a_write_with_a_context_changes_nothing() {
    for seed in scenario_seeds(3) {
        assert_eq!(violations_with_copies(seed, "siblings", Method::Real), [""; 0], "seed {seed}");
    }
    assert_ne!(violations_with_copies(1, "siblings", Method::Imitated), [""; 0]);
}

/// This is the documented cost of `one_round_trip`, and shows that the copies do reach lagging coordinators.
#[test]
fn late_copy_without_a_lookup_can_undo_a_write_under_last_write_wins() {
    assert_ne!(violations_with_copies(1, "lww", Method::Real), [""; 0]);
}

#[test]
fn touch_lasts_and_never_revives_a_deleted_key() {
    for mode in ["siblings", "lww", "linearizable", "counter"] {
        for seed in scenario_seeds(2) {
            assert_eq!(violations_with_touches(seed, mode, Method::Real), [""; 0], "{mode}, seed {seed}");
        }
        assert_ne!(violations_with_touches(1, mode, Method::Imitated), [""; 0], "{mode}");
    }
}

/// Starts three nodes, and cuts off the key's last owner after it has stored the first write. Returns its first and last owner.
async fn write_and_cut(
    time: SimTime,
    settings: serde_json::Value,
    first: WriteRequest,
    ttl: Duration,
) -> (World, [usize; 2]) {
    let world = World::of(time, Setup { partitions: 8, ..Setup::new(1, 3) }).await;
    world.cluster.disable_rare_paths();
    world.configure("b", settings).await;
    let options = WriteOptions { w: Level::All, ttl: Lifetime::For(ttl), ..WriteOptions::default() };
    submit(&world, 0, first.with_options(options)).await.unwrap();

    let owners = world.owners(&id("b", "k"));
    world.isolate(&owners[2..]).await;
    (world, [owners[0], owners[2]])
}

async fn submit(world: &World, machine: usize, request: WriteRequest) -> Result<WriteAnswer, Error> {
    world.cluster.kv(machine).unwrap().submit(request).await
}

fn touch_at(w: Level) -> WriteRequest {
    WriteRequest::touch(id("b", "k")).with_options(WriteOptions { w, ttl: Lifetime::For(HOUR), ..Default::default() })
}

#[test]
fn replica_that_missed_a_touch_keeps_the_value_that_it_takes_for_expired() {
    // The replica writes before and after it has marked its peers down.
    for ttl in [300, 1_000, 2_000, 5_000].map(Duration::from_millis) {
        sim(1, async |time| {
            let first = WriteRequest::put(id("b", "k"), "touched");
            let (world, [near, cut]) = write_and_cut(time, json!({"r": "quorum"}), first, ttl).await;
            submit(&world, near, touch_at(Level::Quorum)).await.unwrap();
            time.sleep(ttl + SECOND * 6 / 10).await;

            let at_one = WriteOptions { w: Level::One, ..WriteOptions::default() };
            submit(&world, cut, WriteRequest::put(id("b", "k"), "blind").with_options(at_one)).await.unwrap();
            world.heal();
            time.sleep(20 * SECOND).await;

            assert_eq!(world.read(cut, id("b", "k")).await.unwrap(), "blind+touched", "{ttl:?}");
            world.cluster.end();
        });
    }
}

#[test]
fn counter_that_was_touched_beyond_a_cut_stays_deleted() {
    sim(1, async |time| {
        let (world, [near, cut]) =
            write_and_cut(time, json!({"mode": "counter"}), WriteRequest::increment(id("b", "k"), 1), HOUR).await;
        time.sleep(5 * SECOND).await;
        submit(&world, near, WriteRequest::delete(id("b", "k"))).await.unwrap();
        submit(&world, cut, touch_at(Level::One)).await.unwrap();
        world.heal();
        time.sleep(20 * SECOND).await;

        assert_eq!(world.read(cut, id("b", "k")).await.unwrap(), "");
        let refused = submit(&world, near, touch_at(Level::Quorum)).await.unwrap_err();
        assert_eq!(refused.reason(), Some(ErrorReason::NoValue));
        world.cluster.end();
    });
}
