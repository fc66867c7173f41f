//! The guarantee of key waits and near cache invalidation (I-WATCH): a scenario for each rule, and random faults.
//!
//! On four nodes, `a`, `b` and `c` are the key's owners in order, and `d` is no owner. Each scenario returns whether
//! the guarantee held.

mod traffic;

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::changes::{Invalidations, Until, WatchKv};
use quorate::kv::cache::{Lease, LeaseUpdate};
use quorate::kv::{
    BucketChange, BucketDefaults, ChangeOptions, ChangePage, Confirmation, IndexKv, TransactionAnswer,
    TransactionRequest,
};
use quorate::listing::{KeyPage, ListOptions};
use quorate::options::{ReadOptions, WriteOptions, WriteRequest};
use quorate::platform::env::{BoxFuture, Bug, Entropy, Env};
use quorate::platform::transport::messages::RequestBody;
use quorate::sim::cluster::{NodeWrappers, Setup};
use quorate::sim::time::SimTime;
use quorate::{Bucket, Error, ErrorCode, Kv, Level, NearCache, Node, ObjectId, ReadAnswer, Update, WriteAnswer};
use serde_json::json;

use crate::harness::{SECOND, sim, start_cluster};
use crate::intercept::{Call, Response, intercepting};
use crate::sweep::{is_full, quick_or_full};
use crate::world::{World, id, is_message, needs};

/// Time within which a change is noticed without a fault, and after one.
const PROMPT: Duration = Duration::from_millis(200);
const BOUND: Duration = Duration::from_secs(4);
const FOREVER: Duration = Duration::from_secs(300);

needs! {
    wait_sees_put_delete_and_expiry_in_every_mode: Bug::WatchSkipsCacheChanges, Bug::WaitIgnoresExpiry;
    wait_sees_a_change_during_its_read: Bug::WaitIgnoresChangeDuringRead;
    wait_sees_a_commit_that_began_before_it: Bug::WatchSkipsPreparedCommits;
    wait_sees_a_purge: Bug::WatchIgnoresLayout;
    wait_polls_among_silent_members: Bug::WaitTrustsSilentMember;
    cursor_from_before_a_restart_is_reset: Bug::WatchIgnoresLogId;
    near_cache_drops_a_racing_read: Bug::NearCacheKeepsRacingRead;
    near_cache_learns_of_a_write_during_a_cut: Bug::WatchIgnoresMemberReset, Bug::NearCacheIgnoresReset;
    near_cache_drops_what_a_lost_replica_returned: Bug::WatchIgnoresLostMember;
    near_cache_drops_what_a_suspect_owner_returned: Bug::WatchIgnoresSuspectCache;
    near_cache_hears_from_a_new_member: Bug::WatchIgnoresNewMember;
    stalled_near_cache_costs_a_bounded_log_and_is_reset: Bug::WatchHidesGap;
}

fn setup(seed: u64, broken: Option<Bug>) -> Setup {
    Setup { wraps: NodeWrappers { broken, ..NodeWrappers::default() }, lag: 0.0, ..Setup::new(seed, 4) }
}

/// Starts four nodes whose key `b/k` is `old`, and returns them in order of ownership.
async fn four_nodes(time: SimTime, bug: Option<Bug>, settings: serde_json::Value) -> (World, [usize; 4]) {
    let world = World::of(time, setup(1, bug)).await;
    world.configure("b", settings).await;
    let machines = world.by_ownership("b");
    put(&node(&world, machines[0]), key(), "old").await;
    time.sleep(PROMPT).await;
    (world, machines)
}

fn store() -> serde_json::Value {
    json!({"mode": "lww"})
}

fn key() -> ObjectId {
    id("b", "k")
}

fn node(world: &World, machine: usize) -> Node {
    world.cluster.node(machine).unwrap()
}

async fn put(kv: &dyn Kv, id: ObjectId, value: &str) {
    kv.put(id, value.to_owned().into(), WriteOptions::default()).await.unwrap();
}

fn text(answer: &ReadAnswer) -> String {
    let value = answer.siblings.first().and_then(|sibling| sibling.value.as_ref());
    value.map(|value| String::from_utf8_lossy(&value.bytes).into_owned()).unwrap_or_default()
}

fn at(r: Level) -> ReadOptions {
    ReadOptions { r, ..ReadOptions::default() }
}

fn next_state(answer: &ReadAnswer) -> Until {
    answer.etag.filter(|_| !answer.siblings.is_empty()).map_or(Until::Present, Until::ChangedFrom)
}

/// Waits for a key on `node` while `change` runs. Returns the new value, if the wait ends within `bound` of that.
async fn value_after(
    time: SimTime,
    (node, id, r): (&Node, ObjectId, Level),
    bound: Duration,
    change: impl Future<Output = ()>,
) -> Option<String> {
    let until = next_state(&node.get(id.clone(), ReadOptions::default()).await.unwrap());
    let (changed, wait) = (Cell::new(false), node.wait(id, until, FOREVER, at(r)));
    let mut change = Box::pin(async {
        time.sleep(SECOND / 10).await;
        change.await;
        changed.set(true);
        time.sleep(bound).await;
    });
    let answer = tokio::select! {
        biased;
        answer = wait => answer.unwrap(),
        () = &mut change => return None,
    };
    if !changed.get() {
        change.await;
    }
    answer.as_ref().map(text)
}

async fn wait_sees_put_delete_and_expiry_in_every_mode(time: SimTime, bug: Option<Bug>) -> bool {
    let world = World::of(time, setup(1, bug)).await;
    let modes = [
        json!({"blind_writes": "overwrite"}),
        store(),
        json!({"mode": "linearizable"}),
        json!({"role": "cache"}),
        json!({"role": "cache", "backing": "b0"}),
        json!({"mode": "counter"}),
    ];
    for (index, settings) in modes.into_iter().enumerate() {
        let (bucket, is_counter) = (format!("b{index}"), settings["mode"] == "counter");
        world.configure(&bucket, settings).await;
        let ([a, b, _, d], id) = (world.by_ownership(&bucket), id(&bucket, "k"));
        for (waiter, r) in [(d, Level::Quorum), (b, Level::One)] {
            let (waiter, writer) = (node(&world, waiter), node(&world, a));
            let write = async |ttl| {
                let request = match is_counter {
                    true => WriteRequest::update(id.clone(), Update::new().increment(7)),
                    false => WriteRequest::put(id.clone(), "7"),
                };
                writer.submit(request.with_options(WriteOptions { ttl, ..WriteOptions::default() })).await.unwrap();
            };
            let delete = async { drop(writer.delete(id.clone(), WriteOptions::default()).await.unwrap()) };
            let on = || (&waiter, id.clone(), r);
            let seen = [
                value_after(time, on(), PROMPT, write(quorate::options::Lifetime::Unsaid)).await,
                value_after(time, on(), PROMPT, delete).await,
                value_after(time, on(), PROMPT, write(quorate::options::Lifetime::For(2 * SECOND))).await,
                value_after(time, on(), 2 * SECOND + PROMPT, async {}).await,
            ];
            let is_right = seen.each_ref().map(Option::as_deref) == ["7", "", "7", ""].map(Some);
            assert!(is_right || bug.is_some(), "{bucket} at {r}: {seen:?}");
            if !is_right {
                return false;
            }
            // A waiter's own reads must not keep waking it.
            time.sleep(BOUND).await;
            let before = waiter.metrics().reads.all();
            assert_eq!(waiter.wait(id.clone(), Until::Present, 5 * SECOND, at(r)).await, Ok(None));
            assert!(waiter.metrics().reads.all() - before <= 3, "{bucket} at {r}");
        }
    }
    true
}

async fn wait_sees_a_change_during_its_read(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [a, b, c, _]) = four_nodes(time, bug, store()).await;
    let (waiter, writer) = (node(&world, b), node(&world, a));
    // The read waits for `c`, which reports nothing.
    world.lose(move |_, to, body| to == c && is_message(body, "watch.poll"));
    waiter.wait(key(), Until::Absent, SECOND, ReadOptions::default()).await.unwrap();
    world.delay(c, b, Duration::from_millis(300));
    value_after(time, (&waiter, key(), Level::All), BOUND, put(&writer, key(), "new")).await.is_some()
}

async fn wait_sees_a_commit_that_began_before_it(time: SimTime, bug: Option<Bug>) -> bool {
    let world = World::of(time, Setup { lag: 1.0, ..setup(1, bug) }).await;
    world.configure("b", json!({"n": 1, "mode": "lww"})).await;
    let (owner, mut holds) = (node(&world, world.by_ownership("b")[0]), true);
    for round in 0..3 {
        let until = next_state(&owner.get(key(), ReadOptions::default()).await.unwrap());
        let wait = async {
            time.sleep(Duration::from_millis(1)).await;
            owner.wait(key(), until, SECOND, ReadOptions::default()).await.unwrap()
        };
        holds &= tokio::join!(put(&owner, key(), ["even", "odd"][round % 2]), wait).1.is_some();
        // The subscription and then the logs end.
        time.sleep(25 * SECOND).await;
    }
    holds
}

async fn wait_sees_a_purge(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [a, _, _, d]) = four_nodes(time, bug, store()).await;
    let purge = async { drop(node(&world, a).purge_bucket(key().bucket, BOUND).await.unwrap()) };
    value_after(time, (&node(&world, d), key(), Level::Quorum), BOUND, purge).await == Some(String::new())
}

/// Sends a call to a member that refuses the polls of watches, as one that is starting does.
fn send_to_silent_member(mut call: Call) -> Response {
    if call.is_message("watch.poll")
        && let Some(RequestBody::Named(named)) = &mut call.request.ask
    {
        named.name = "unknown".into();
    }
    call.send()
}

async fn wait_polls_among_silent_members(time: SimTime, bug: Option<Bug>) -> bool {
    let mut setup = setup(1, bug);
    setup.wraps.transport = intercepting(None, send_to_silent_member).transport;
    let cluster = start_cluster(time, setup, |_, _| {}).await;
    let nodes: Vec<_> = (0..4).map(|machine| cluster.node(machine).unwrap()).collect();
    let owners = nodes[0].owners(&key()).unwrap().owners;
    let waiter = nodes.iter().find(|node| owners.iter().all(|owner| owner.node != node.config().node.name)).unwrap();
    let seen = value_after(time, (waiter, key(), Level::Quorum), BOUND, put(&nodes[0], key(), "new")).await;
    cluster.end();
    seen.is_some()
}

async fn cursor_from_before_a_restart_is_reset(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [a, _, _, d]) = four_nodes(time, bug, store()).await;
    let poll = async |cursor| node(&world, d).invalidations(key().bucket, cursor, PROMPT).await.unwrap();
    let before = poll(None).await.cursor;
    world.kill(d);
    put(&node(&world, a), key(), "new").await;
    time.sleep(SECOND).await;
    world.revive(d).await;
    poll(None).await;
    poll(Some(before)).await.reset
}

/// A client that reads from one node and gets its invalidations from another, each after a delay.
struct Client {
    reads: Mutex<Node>,
    notifies: Node,
    read_delay_ms: AtomicU64,
    poll_delay_ms: AtomicU64,
}

impl Client {
    async fn delay(&self, ms: &AtomicU64) {
        self.notifies.env().clock.sleep(Duration::from_millis(ms.load(Relaxed))).await;
    }
}

impl Kv for Client {
    fn get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        let node = self.reads.lock().unwrap().clone();
        Box::pin(async move { (node.get(id, options).await, self.delay(&self.read_delay_ms).await).0 })
    }

    fn submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        self.notifies.submit(request)
    }

    fn list(&self, bucket: Bucket, options: ListOptions) -> BoxFuture<'_, Result<KeyPage, Error>> {
        self.notifies.list(bucket, options)
    }

    fn transact(&self, request: TransactionRequest) -> BoxFuture<'_, Result<TransactionAnswer, Error>> {
        self.notifies.transact(request)
    }

    fn changes(&self, bucket: Bucket, options: ChangeOptions) -> BoxFuture<'_, Result<ChangePage, Error>> {
        self.notifies.changes(bucket, options)
    }

    fn bucket_defaults(&self, bucket: Bucket, timeout: Duration) -> BoxFuture<'_, Result<BucketDefaults, Error>> {
        self.notifies.bucket_defaults(bucket, timeout)
    }

    fn change_bucket(&self, bucket: Bucket, change: BucketChange) -> BoxFuture<'_, Result<Confirmation, Error>> {
        self.notifies.change_bucket(bucket, change)
    }

    fn update_lease(&self, id: ObjectId, lease: Lease, update: LeaseUpdate) -> BoxFuture<'static, Result<(), Error>> {
        self.notifies.update_lease(id, lease, update)
    }

    fn as_watch(&self) -> Option<&dyn WatchKv> {
        Some(self)
    }

    fn as_indexes(&self) -> Option<&dyn IndexKv> {
        None
    }
}

impl WatchKv for Client {
    fn wait(
        &self,
        id: ObjectId,
        until: Until,
        wait: Duration,
        options: ReadOptions,
    ) -> BoxFuture<'_, Result<Option<ReadAnswer>, Error>> {
        self.notifies.wait(id, until, wait, options)
    }

    fn invalidations(
        &self,
        bucket: Bucket,
        cursor: Option<String>,
        wait: Duration,
    ) -> BoxFuture<'_, Result<Invalidations, Error>> {
        Box::pin(async move {
            (self.notifies.invalidations(bucket, cursor, wait).await, self.delay(&self.poll_delay_ms).await).0
        })
    }

    fn watch_env(&self) -> &Env {
        self.notifies.env()
    }
}

/// Returns a near cache whose `max_staleness` never helps, and its client.
fn near_cache(world: &World, reads: usize, notifies: usize) -> (NearCache, Arc<Client>) {
    let (reads, notifies) = (Mutex::new(node(world, reads)), node(world, notifies));
    let clock = Arc::clone(&notifies.env().clock);
    let client = Arc::new(Client { reads, notifies, read_delay_ms: 0.into(), poll_delay_ms: 0.into() });
    (NearCache::with_clock(Arc::clone(&client), 1 << 20, 3600 * SECOND, clock), client)
}

async fn cached(near: &NearCache, id: ObjectId) -> String {
    text(&near.get(id, at(Level::One)).await.unwrap())
}

async fn near_cache_drops_a_racing_read(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [a, _, _, d]) = four_nodes(time, bug, store()).await;
    let (near, client) = near_cache(&world, a, d);
    cached(&near, id("b", "other")).await;
    client.read_delay_ms.store(500, Relaxed);
    let write = async {
        time.sleep(PROMPT).await;
        put(&node(&world, a), key(), "new").await;
    };
    assert_eq!(tokio::join!(cached(&near, key()), write).0, "old");
    cached(&near, key()).await == "new"
}

async fn near_cache_learns_of_a_write_during_a_cut(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [a, _, _, d]) = four_nodes(time, bug, store()).await;
    let (near, _) = near_cache(&world, a, d);
    cached(&near, key()).await;
    world.isolate(&[d]).await;
    time.sleep(BOUND).await;
    assert_eq!(cached(&near, key()).await, "old");
    put(&node(&world, a), key(), "new").await;
    world.heal();
    time.sleep(BOUND).await;
    cached(&near, key()).await == "new"
}

async fn near_cache_drops_what_a_lost_replica_returned(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [a, _, c, d]) = four_nodes(time, bug, store()).await;
    world.lose(move |from, to, body| {
        (from == c || to == c) && !matches!(body, RequestBody::Named(_) | RequestBody::Heartbeat(_))
    });
    put(&node(&world, a), key(), "new").await;
    let (near, client) = near_cache(&world, c, d);
    assert_eq!(cached(&near, key()).await, "old");
    world.kill(c);
    *client.reads.lock().unwrap() = node(&world, a);
    time.sleep(BOUND).await;
    cached(&near, key()).await == "new"
}

async fn near_cache_drops_what_a_suspect_owner_returned(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [a, _, _, d]) = four_nodes(time, bug, json!({"role": "cache", "ttl": "1h"})).await;
    let (near, _) = near_cache(&world, a, d);
    cached(&near, key()).await;
    world.lose(move |from, to, body| {
        (from == a || to == a) && (is_message(body, "cache.invalidate") || is_message(body, "cache.status"))
    });
    put(&node(&world, d), key(), "new").await;
    time.sleep(SECOND / 10).await;
    assert_eq!(cached(&near, key()).await, "old");
    world.heal();
    time.sleep(BOUND).await;
    cached(&near, key()).await == "new"
}

async fn near_cache_hears_from_a_new_member(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [a, _, _, d]) = four_nodes(time, bug, json!({"n": 1, "mode": "lww"})).await;
    let (near, _) = near_cache(&world, a, d);
    cached(&near, key()).await;
    let added = world.cluster.add_machine(None);
    world.revive(added).await;
    let (name, reader) = (node(&world, added).config().node.name.clone(), node(&world, a));
    let moved = || {
        let mut ids = (0..100).map(|number| id("b", &number.to_string()));
        ids.find(|id| reader.owners(id).unwrap().owners.iter().all(|owner| owner.node == name))
    };
    assert!(world.cluster.until(FOREVER, || moved().is_some()).await);
    time.sleep(30 * SECOND).await;
    let id = moved().unwrap();
    assert_eq!(cached(&near, id.clone()).await, "");
    put(&reader, id.clone(), "new").await;
    time.sleep(PROMPT).await;
    cached(&near, id).await == "new"
}

async fn stalled_near_cache_costs_a_bounded_log_and_is_reset(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [a, _, _, d]) = four_nodes(time, bug, store()).await;
    let ((near, client), writer) = (near_cache(&world, a, d), node(&world, a));
    cached(&near, key()).await;
    // The subscriber stops reading after its next response, for less time than ends its subscription.
    client.poll_delay_ms.store(8000, Relaxed);
    put(&writer, id("b", "other"), "").await;
    time.sleep(PROMPT).await;
    client.poll_delay_ms.store(0, Relaxed);
    put(&writer, key(), "new").await;
    for batch in 0..100 {
        join_all((0..40).map(|number| put(&writer, id("b", &format!("{batch:0990}/{number}")), ""))).await;
    }
    time.sleep(SECOND).await;
    assert_eq!(cached(&near, key()).await, "old", "every write finished while the subscriber was stalled");
    let metrics = node(&world, d).metrics().text();
    let bytes = metrics.lines().find_map(|line| line.strip_prefix("quorate_watch_log_bytes ")).unwrap();
    // The merged log and the node's own are both full.
    assert!((3 << 20..=4 << 20).contains(&bytes.parse::<u64>().unwrap()), "{bytes} bytes");
    time.sleep(10 * SECOND).await;
    cached(&near, key()).await == "new"
}

#[test]
fn any_node_continues_a_cursor_without_a_reset() {
    sim(1, async |time| {
        let (world, machines @ [a, .., d]) = four_nodes(time, None, store()).await;
        let poll = async |machine, cursor| node(&world, machine).invalidations(key().bucket, cursor, SECOND).await;
        let mut cursor = poll(d, None).await.unwrap().cursor;
        for machine in machines {
            put(&node(&world, a), key(), "new").await;
            time.sleep(PROMPT).await;
            let next = poll(machine, Some(cursor)).await.unwrap();
            assert_eq!((next.reset, next.keys), (false, vec![key().key]));
            cursor = next.cursor;
        }
        world.kill(d);
        assert!(poll(a, Some(cursor)).await.unwrap().reset);
        assert_eq!(poll(a, Some("nonsense".into())).await.unwrap_err().code, ErrorCode::BadParameter);
    });
}

#[test]
fn near_cache_bridges_an_outage_despite_its_reset() {
    sim(1, async |time| {
        let (world, [.., d]) = four_nodes(time, None, store()).await;
        let (near, _) = near_cache(&world, d, d);
        cached(&near, key()).await;
        world.isolate(&[d]).await;
        time.sleep(BOUND).await;
        assert!(near.stats().resets > 1 && node(&world, d).get(key(), at(Level::One)).await.is_err());
        assert_eq!([cached(&near, key()).await, cached(&near, key()).await], ["old", "old"]);
    });
}

#[test]
fn concurrent_readers_bridge_frozen_replicas_without_a_request_each() {
    sim(1, async |time| {
        let (world, [a, b, c, d]) = four_nodes(time, None, store()).await;
        let (near, _) = near_cache(&world, d, d);
        cached(&near, key()).await;
        // Reads time out, and polls fail at once.
        world.lose(|_, _, body| is_message(body, "watch.poll"));
        time.sleep(2 * SECOND).await;
        [a, b, c].into_iter().for_each(|owner| world.cluster.pause(owner));
        assert_eq!(join_all((0..20).map(|_| cached(&near, key()))).await, ["old"; 20]);
        assert_eq!((cached(&near, key()).await.as_str(), near.stats().misses), ("old", 2));
    });
}

#[test]
fn waits_are_limited_take_no_admission_slot_and_end_at_a_drain() {
    sim(1, async |time| {
        let (world, [a, ..]) = four_nodes(time, None, json!({"role": "cache"})).await;
        let node = node(&world, a);
        let wait = || node.wait(key(), Until::Absent, FOREVER, ReadOptions::default());
        let drain = async {
            time.sleep(SECOND).await;
            assert_eq!(wait().await.unwrap_err().code, ErrorCode::Overloaded);
            put(&node, id("store", "k"), "served").await;
            node.drain();
        };
        let (ended, ()) = tokio::join!(join_all((0..2048).map(|_| wait())), drain);
        assert!(ended.into_iter().all(|result| result.unwrap_err().code == ErrorCode::NotServing));
        time.sleep(25 * SECOND).await;
        let metrics = node.metrics().text();
        assert!(["waiting", "buckets", "log_bytes"].iter().all(|name| metrics.contains(&format!("_watch_{name} 0\n"))));
    });
}

/// Writes, and injects faults, while one node runs a waiter and a near cache. Returns the first moment at which either
/// lags what plain reads on that node have returned for [`BOUND`].
async fn first_miss_under_random_faults(time: SimTime, seed: u64, bug: Option<Bug>) -> Option<String> {
    let (world, entropy) = (World::of(time, setup(seed, bug)).await, Entropy::seeded(seed));
    let modes = [store(), json!({"role": "cache", "ttl": "1h"}), json!({"role": "cache", "backing": "s", "ttl": "1h"})];
    world.configure("b", modes[seed as usize % modes.len()].clone()).await;
    let pick = |count: usize| entropy.below(count as u64) as usize;
    let (home, seen) = (world.by_ownership("b")[pick(4)], RefCell::new(String::new()));
    let (observer, (near, _)) = (node(&world, home), near_cache(&world, home, home));
    let waiter = async {
        let mut until = Until::Present;
        loop {
            match observer.wait(key(), until, FOREVER, at(Level::One)).await {
                Ok(Some(answer)) => (until, *seen.borrow_mut()) = (next_state(&answer), text(&answer)),
                _ => time.sleep(PROMPT).await,
            }
        }
    };
    let faults = async {
        for round in 0..8 {
            let (victim, kind) = (pick(4), pick(4));
            match kind {
                0 if victim != home => world.kill(victim),
                0 | 1 => world.cluster.pause(victim),
                2 => world.isolate(&[victim]).await,
                _ => world.cut(victim, (victim + 1 + pick(3)) % 4),
            }
            time.sleep(Duration::from_millis(entropy.below(5000))).await;
            // A write may fail during a fault.
            let writer = node(&world, (victim + 1 + pick(3)) % 4);
            let _ = writer.put(key(), round.to_string().into(), WriteOptions::default()).await;
            time.sleep(Duration::from_millis(entropy.below(2000))).await;
            world.heal();
            world.cluster.resume(victim);
            if world.cluster.node(victim).is_none() {
                world.revive(victim).await;
            }
            time.sleep(Duration::from_millis(entropy.below(10_000))).await;
        }
    };
    let (checks, plain) = (Cell::new(0), world.cluster.kv(home).unwrap());
    let checker = async {
        let (mut stable, mut samples) = (None, 0);
        loop {
            time.sleep(PROMPT).await;
            let read = plain.get(key(), at(Level::One)).await.ok().map(|answer| text(&answer));
            samples = if read == stable { samples + 1 } else { 0 };
            stable = read;
            let kept = near.get(key(), at(Level::One)).await.ok().map(|answer| text(&answer));
            if stable.is_some() && PROMPT * samples >= BOUND {
                checks.set(checks.get() + 1);
                // Values rise. The near cache may keep a newer one, which another owner once returned.
                if kept < stable || Some(&*seen.borrow()) != stable.as_ref() {
                    return format!(
                        "at {} us reads show {stable:?}, the cache {kept:?}, the waiter {seen:?}",
                        time.now()
                    );
                }
            }
        }
    };
    tokio::select! {
        biased;
        miss = checker => return Some(miss),
        () = faults => {}
        () = waiter => {}
    }
    assert!(checks.get() > 20 && near.stats().hits > 20, "seed {seed} checks too little");
    None
}

#[test]
fn no_change_is_missed_under_random_faults() {
    for seed in 1..=quick_or_full(1, 90) {
        let miss = sim(seed, |time| Box::pin(first_miss_under_random_faults(time, seed, None)));
        assert_eq!(miss, None, "seed {seed}");
    }
    if is_full() {
        let bug = Some(Bug::NearCacheIgnoresReset);
        let misses = |seed| sim(seed, |time| Box::pin(first_miss_under_random_faults(time, seed, bug))).is_some();
        assert!((1..=60).any(misses), "the schedules do not need resets");
    }
}
