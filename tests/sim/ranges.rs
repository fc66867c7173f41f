//! Range reads: they equal a sorted map, and within one group they have every acknowledged write and delete (I-RANGE).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use futures_util::future::join_all;
use quorate::listing::{KeyView, ListOptions, ListRange};
use quorate::options::{ReadOptions, WriteOptions};
use quorate::platform::env::{Bug, Entropy};
use quorate::platform::transport::messages::RequestBody;
use quorate::sim::Batcher;
use quorate::sim::cluster::{NodeWrappers, Setup};
use quorate::sim::time::{SimClock, SimTime};
use quorate::{Bucket, Error, ErrorCode, Key, Kv, Level, MockKv, ObjectId};
use serde_json::json;

use crate::down_members::admit;
use crate::harness::{SECOND, kill_and_wait, sim};
use crate::pages::all_pages;
use crate::sweep::scenario_seeds;
use crate::world::{World, id, is_message};

const BUCKET: &str = "chat";

fn bucket() -> Bucket {
    Bucket::new(BUCKET).unwrap()
}

async fn grouped(time: SimTime, setup: Setup, mode: &str) -> World {
    let world = World::of(time, setup).await;
    world.configure(BUCKET, json!({"group_by": "/", "mode": mode})).await;
    world
}

fn room(r: Level, limit: usize) -> ListOptions {
    ListOptions { prefix: "room/".into(), values: true, r, limit, ..ListOptions::default() }
}

async fn list(kv: &dyn Kv, range: &ListRange, options: ListOptions) -> Result<Vec<KeyView>, Error> {
    all_pages(kv, bucket(), range, options).await
}

fn values_of(key: &KeyView) -> Vec<Bytes> {
    key.values.iter().flatten().map(|sibling| sibling.value.as_ref().unwrap().bytes.clone()).collect()
}

async fn put(kv: &dyn Kv, key: &str, w: Level) {
    kv.put(id(BUCKET, key), "v".into(), WriteOptions { w, ..WriteOptions::default() }).await.unwrap();
}

/// Replaces the key's values, or deletes them.
async fn replace(kv: &dyn Kv, id: ObjectId, value: Option<Bytes>, w: Level) -> Result<(), Error> {
    let context = Some(kv.get(id.clone(), ReadOptions::default()).await?.context);
    let options = WriteOptions { context, w, ..WriteOptions::default() };
    match value {
        Some(value) => kv.put(id, value.into(), options).await.map(drop),
        None => kv.delete(id, options).await.map(drop),
    }
}

fn random_key(entropy: &Entropy, least: u64, most: u64) -> Bytes {
    let length = least + entropy.below(most - least + 1);
    (0..length).map(|_| b"\0/0a\xFF"[entropy.below(5) as usize]).collect()
}

async fn compare_with_a_sorted_map(kv: &dyn Kv, seed: u64) {
    let entropy = Entropy::seeded(seed);
    let mut model = BTreeMap::new();
    for step in 0..300 {
        let key = random_key(&entropy, 1, 4);
        let value = (!model.contains_key(&key) || entropy.below(3) == 0).then(|| Bytes::from(step.to_string()));
        replace(kv, ObjectId::new(bucket(), Key::new(key.clone()).unwrap()), value.clone(), Level::All).await.unwrap();
        match value {
            Some(value) => model.insert(key, value),
            None => model.remove(&key),
        };
    }
    for _ in 0..120 {
        let group = if entropy.below(2) == 0 { [&random_key(&entropy, 0, 1)[..], b"/"].concat() } else { Vec::new() };
        let in_group = |most| Bytes::from([&group[..], &random_key(&entropy, 0, most)].concat());
        let mut bounds = [in_group(2), in_group(2)];
        bounds.sort();
        let mut range = ListRange::default().with_start(bounds[0].clone());
        range.end = (entropy.below(3) > 0).then(|| bounds[1].clone());
        range.reverse = entropy.below(2) == 0;
        let options = ListOptions {
            prefix: if entropy.below(2) == 0 { in_group(1) } else { Bytes::new() },
            limit: [1, 3, 20, 1000][entropy.below(4) as usize],
            values: entropy.below(2) == 0,
            r: [Level::One, Level::Quorum, Level::All][entropy.below(3) as usize],
            ..ListOptions::default()
        };
        let is_wanted = |key: &Bytes| {
            key.starts_with(&options.prefix) && *key >= range.start && range.end.as_ref().is_none_or(|end| key < end)
        };
        let wanted = model.iter().filter(|(key, _)| is_wanted(key));
        let mut wanted: Vec<_> =
            wanted.map(|(key, value)| (key.clone(), Vec::from_iter(options.values.then(|| value.clone())))).collect();
        if range.reverse {
            wanted.reverse();
        }
        let listed = list(kv, &range, options.clone()).await.unwrap();
        let listed: Vec<_> = listed.iter().map(|key| (key.key.as_bytes().clone(), values_of(key))).collect();
        assert_eq!(listed, wanted, "seed {seed}: {range:?}, {options:?}");
    }
}

#[test]
fn ranges_equal_a_sorted_map_in_both_directions_and_across_pages() {
    let settings = [json!({}), json!({"group_by": "/"}), json!({"group_by": "/", "mode": "linearizable"})];
    for (seed, settings) in scenario_seeds(5).flat_map(|seed| settings.clone().map(|settings| (seed, settings))) {
        sim(seed, |time| async move {
            let world = World::of(time, Setup { partitions: 16, ..Setup::new(seed, 5) }).await;
            world.configure(BUCKET, settings.clone()).await;
            compare_with_a_sorted_map(&*world.cluster.kv(0).unwrap(), seed).await;
            let mock = MockKv::default();
            mock.configure_bucket(bucket(), settings).await.unwrap();
            compare_with_a_sorted_map(&mock, seed).await;
        });
    }
}

/// The write history of one key. It has one writer, whose writes are numbered in order.
#[derive(Clone, Default, Debug)]
struct History {
    /// The last acknowledged write, and whether it was a put.
    acknowledged: Option<(u64, bool)>,
    last_delete: u64,
    /// The writes that have failed, which may therefore surface at any time.
    uncertain: Vec<u64>,
}

impl History {
    /// Checks a range's values for the key. `self` is from before that range, and `after` from after it.
    fn allows(&self, after: &Self, values: &[Bytes]) -> bool {
        let Some((acknowledged, is_put)) = self.acknowledged else { return true };
        let numbers = || values.iter().map(|value| std::str::from_utf8(value).unwrap().parse::<u64>().unwrap());
        let has_older = numbers().any(|number| number < acknowledged && !after.uncertain.contains(&number));
        let is_missing = is_put && after.last_delete < acknowledged && numbers().all(|number| number < acknowledged);
        !has_older && !is_missing
    }
}

/// Loses writes, cuts, pauses and kills nodes one at a time, and adds two. Ranges run throughout.
async fn disturb(world: &World, entropy: &Entropy) {
    for round in 0..16 {
        let victim = entropy.below(4) as usize;
        match round % 4 {
            0 => world.lose_writes_to(victim),
            1 => world.isolate(&[victim]).await,
            2 => world.kill(victim),
            _ => world.cluster.pause(victim),
        }
        world.time.sleep(SECOND * (1 + entropy.below(6) as u32) / 4).await;
        world.heal();
        match round % 4 {
            2 => world.revive(victim).await,
            3 => world.cluster.resume(victim),
            _ => {}
        }
        if round % 8 == 3 {
            admit(world).await;
        }
        world.time.sleep(SECOND).await;
    }
}

/// Returns the keys on which a range at level `r` has missed an acknowledged write or delete.
fn violations(seed: u64, mode: &'static str, r: Level, broken: Option<Bug>) -> Vec<String> {
    sim(seed, |time| async move {
        let wraps = NodeWrappers { broken, ..NodeWrappers::default() };
        let setup = Setup { wraps, partitions: 16, linger: Some(SECOND), ..Setup::new(seed, 4) };
        let world = grouped(time, setup, mode).await;
        let entropy = Entropy::seeded(seed);
        let keys: Vec<_> = (0..3).flat_map(|room| (0..8).map(move |number| format!("{room}/{number}"))).collect();
        let histories = RefCell::new(vec![History::default(); keys.len()]);
        let violations = RefCell::new(Vec::new());
        let is_over = Cell::new(false);
        let succeeded = Cell::new(0);
        let any_node =
            || std::iter::repeat_with(|| world.cluster.kv(entropy.below(4) as usize)).flatten().next().unwrap();
        let write = async |kv: &dyn Kv, index: usize, number: u64| {
            let is_put = entropy.below(2) == 0;
            if !is_put {
                histories.borrow_mut()[index].last_delete = number;
            }
            let value = is_put.then(|| number.to_string().into());
            let result = replace(kv, id(BUCKET, &keys[index]), value, Level::Quorum).await;
            match result {
                Ok(()) => histories.borrow_mut()[index].acknowledged = Some((number, is_put)),
                Err(_) => histories.borrow_mut()[index].uncertain.push(number),
            }
            result.is_ok()
        };
        let pause = || time.sleep(SECOND * (1 + entropy.below(30) as u32) / 10);
        let write_singly = async |index: usize| {
            for number in (1..).take_while(|_| !is_over.get()) {
                write(&*any_node(), index, number).await;
                pause().await;
            }
        };
        let (batched, single): (Vec<_>, Vec<_>) = (0..keys.len()).partition(|index| index % 3 == 0);
        let write_batches = async {
            let mut whole_batches = 0;
            for number in (1..).take_while(|_| !is_over.get()) {
                let batcher = Batcher::new(world.cluster.nodes(), entropy.below(4) as u32, SimClock::new(time));
                let acknowledged = join_all(batched.iter().map(|index| write(&batcher, *index, number))).await;
                whole_batches +=
                    usize::from(batcher.largest_batch() == batched.len() && !acknowledged.contains(&false));
                pause().await;
            }
            assert!(whole_batches > 2, "only {whole_batches} batches succeeded");
        };
        let read = async |group: usize| {
            while !is_over.get() {
                let before = histories.borrow().clone();
                let range = if entropy.below(2) == 0 { ListRange::default() } else { ListRange::default().reversed() };
                let options = ListOptions { prefix: format!("{group}/").into(), timeout: SECOND, ..room(r, 5) };
                if let Ok(listed) = list(&*any_node(), &range, options).await {
                    succeeded.set(succeeded.get() + 1);
                    for index in group * 8..group * 8 + 8 {
                        let found = listed.iter().find(|key| *key.key.as_bytes() == keys[index]);
                        let values = found.map(values_of).unwrap_or_default();
                        if !before[index].allows(&histories.borrow()[index], &values) {
                            violations
                                .borrow_mut()
                                .push(format!("{}: {values:?} after {:?}", keys[index], before[index]));
                        }
                    }
                }
                time.sleep(SECOND / 20).await;
            }
        };
        let faults = async {
            disturb(&world, &entropy).await;
            is_over.set(true);
        };
        let writers = join_all(single.into_iter().map(write_singly));
        tokio::join!(writers, write_batches, join_all((0..3).map(read)), Box::pin(faults));
        let tally = world.cluster.tally();
        assert!(succeeded.get() > 300 && tally.transfers > 0 && tally.collected > 0, "{succeeded:?} ranges; {tally}");
        violations.take()
    })
}

#[test]
fn range_in_a_group_has_every_acknowledged_write_under_faults() {
    for seed in scenario_seeds(9) {
        for mode in ["siblings", "linearizable"] {
            assert_eq!(violations(seed, mode, Level::Quorum, None), [""; 0], "seed {seed}, {mode}");
        }
    }
}

#[test]
fn range_misses_writes_if_it_trusts_one_reply_or_asks_one_replica() {
    for (r, bug) in [(Level::Quorum, Some(Bug::RangeTrustsOneReply)), (Level::One, None)] {
        assert!((1..=4).any(|seed| !violations(seed, "siblings", r, bug).is_empty()), "{r} {bug:?}");
    }
}

fn is_listing(body: &RequestBody) -> bool {
    matches!(body, RequestBody::List(_)) || is_message(body, "list.range")
}

#[test]
fn newest_keys_take_two_peer_calls_among_twelve_nodes_with_one_down() {
    sim(1, |time| async move {
        let world = grouped(time, Setup::new(1, 12), "siblings").await;
        for number in 0..=100 {
            put(&*world.cluster.kv(0).unwrap(), &format!("room/{number:03}"), Level::All).await;
        }
        for deleted in ["room/090", "room/100"] {
            replace(&*world.cluster.kv(0).unwrap(), id(BUCKET, deleted), None, Level::All).await.unwrap();
        }
        let owners = world.owners(&id(BUCKET, "room"));
        assert_eq!(owners, world.owners(&id(BUCKET, "room/007")));
        kill_and_wait(&world.cluster, &owners[..1]).await;
        let calls = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&calls);
        world.lose(move |_, _, body| {
            counter.fetch_add(usize::from(is_listing(body) || matches!(body, RequestBody::Read(_))), Relaxed);
            false
        });
        let newest = async |machine| {
            let kv = world.cluster.kv(machine).unwrap();
            kv.list(bucket(), ListOptions { range: ListRange::default().reversed(), ..room(Level::Quorum, 20) }).await
        };
        for machine in (0..12).filter(|machine| *machine != owners[0]) {
            let page = newest(machine).await.unwrap();
            assert_eq!((page.keys.len(), page.keys[0].key.to_string()), (20, "room/099".to_owned()));
            assert_eq!(calls.swap(0, Relaxed), if owners.contains(&machine) { 1 } else { 2 }, "through n{machine}");
        }
        // Before the failure is detected and after it, the range fails instead of leaving a gap.
        world.kill(owners[1]);
        assert!(newest(owners[2]).await.is_err());
        kill_and_wait(&world.cluster, &[]).await;
        assert_eq!(newest(owners[2]).await.unwrap_err().code, ErrorCode::QuorumUnavailable);
    });
}

#[test]
fn range_hedges_around_a_paused_replica_and_repairs_a_lagging_one() {
    sim(1, |time| async move {
        let world = grouped(time, Setup { hints: false, ..Setup::new(1, 3) }, "siblings").await;
        let kv = world.cluster.kv(0).unwrap();
        put(&*kv, "room/1", Level::All).await;
        for paused in [1, 2] {
            for _ in 0..100 {
                kv.get(id(BUCKET, "room/1"), ReadOptions { r: Level::All, ..ReadOptions::default() }).await.unwrap();
            }
            world.cluster.pause(paused);
            let began = time.now();
            assert_eq!(list(&*kv, &ListRange::default(), room(Level::Quorum, 20)).await.unwrap().len(), 1);
            assert!(time.now() - began < 200_000, "the range waited for the timeout of n{paused}");
            world.cluster.resume(paused);
        }
        world.lose(|_, to, body| to == 2 && matches!(body, RequestBody::Write(_) | RequestBody::Writes(_)));
        put(&*kv, "room/2", Level::Quorum).await;
        replace(&*kv, id(BUCKET, "room/1"), None, Level::Quorum).await.unwrap();
        world.heal();
        let lagging = world.cluster.kv(2).unwrap();
        let mut seen = Vec::new();
        for r in [Level::One, Level::Quorum, Level::One] {
            let keys = list(&*lagging, &ListRange::default(), room(r, 20)).await.unwrap();
            seen.push(keys.iter().map(|key| key.key.to_string()).collect::<Vec<_>>());
        }
        assert_eq!(seen, [["room/1"], ["room/2"], ["room/2"]]);
    });
}

#[test]
fn long_run_of_expired_keys_ends_the_page_early() {
    sim(1, |time| async move {
        let world = grouped(time, Setup { partitions: 4, ..Setup::new(1, 1) }, "lww").await;
        let kv = world.cluster.kv(0).unwrap();
        let options = WriteOptions { ttl: quorate::kv::Lifetime::For(100 * SECOND), ..WriteOptions::default() };
        for batch in 0..220 {
            let put = |number| kv.put(id(BUCKET, &format!("room/{batch:03}{number:02}")), "v".into(), options.clone());
            join_all((0..100).map(put)).await.into_iter().for_each(|written| drop(written.unwrap()));
        }
        put(&*kv, "room/last", Level::All).await;
        time.sleep(101 * SECOND).await;
        let first = kv.list(bucket(), room(Level::One, 20)).await.unwrap();
        assert!(first.keys.is_empty() && first.cursor.is_some(), "{first:?}");
        let rest = ListOptions { cursor: first.cursor, ..room(Level::One, 20) };
        assert_eq!(list(&*kv, &ListRange::default(), rest).await.unwrap().len(), 1);
    });
}

#[test]
fn expired_write_hides_the_value_on_a_replica_that_missed_it() {
    for mode in ["siblings", "lww"] {
        for prefix in ["room/", ""] {
            sim(1, |time| async move {
                let world = grouped(time, Setup { hints: false, ..Setup::new(1, 3) }, mode).await;
                let kv = world.cluster.kv(0).unwrap();
                let expiring = WriteOptions { ttl: quorate::kv::Lifetime::For(SECOND), ..WriteOptions::default() };
                put(&*kv, "room/expired", Level::All).await;
                kv.put(id(BUCKET, "room/live"), "old".into(), WriteOptions { w: Level::All, ..expiring.clone() })
                    .await
                    .unwrap();
                world.lose(|_, to, body| to == 2 && matches!(body, RequestBody::Write(_) | RequestBody::Writes(_)));
                let context = Some(kv.get(id(BUCKET, "room/expired"), ReadOptions::default()).await.unwrap().context);
                kv.put(id(BUCKET, "room/expired"), "new".into(), WriteOptions { context, ..expiring }).await.unwrap();
                replace(&*kv, id(BUCKET, "room/live"), Some("new".into()), Level::Quorum).await.unwrap();
                time.sleep(2 * SECOND).await;
                world.heal();

                let lagging = world.cluster.kv(2).unwrap();
                for (r, expected) in [(Level::One, "room/expired"), (Level::Quorum, "room/live")] {
                    let options = ListOptions { prefix: prefix.into(), ..room(r, 20) };
                    let keys = list(&*lagging, &ListRange::default(), options).await.unwrap();
                    assert_eq!(
                        Vec::from_iter(keys.iter().map(|key| key.key.to_string())),
                        [expected],
                        "{mode}, {prefix:?}"
                    );
                }
            });
        }
    }
}

#[test]
fn expired_values_do_not_fill_the_replies() {
    for mode in ["siblings", "linearizable"] {
        sim(1, |time| async move {
            let world = grouped(time, Setup { partitions: 1, ..Setup::new(1, 3) }, mode).await;
            let kv = world.cluster.kv(0).unwrap();
            let options = WriteOptions { ttl: quorate::kv::Lifetime::For(SECOND), ..WriteOptions::default() };
            for number in 0..12 {
                kv.put(id(BUCKET, &format!("room/{number}")), vec![0; 500_000].into(), options.clone()).await.unwrap();
            }
            put(&*kv, "room/live", Level::Quorum).await;
            time.sleep(10 * SECOND).await;

            let calls = || world.cluster.node(0).unwrap().metrics().lists.asked.get();
            for prefix in ["room/", ""] {
                let before = calls();
                let options = ListOptions { prefix: prefix.into(), ..room(Level::Quorum, 20) };
                assert_eq!(list(&*kv, &ListRange::default(), options).await.unwrap().len(), 1);
                assert_eq!(calls() - before, 1, "{mode}, {prefix:?}");
            }
        });
    }
}

#[test]
fn contexts_of_a_range_replace_its_values_in_every_mode() {
    for (mode, siblings) in [("siblings", 2), ("lww", 1), ("linearizable", 1)] {
        sim(1, |time| async move {
            let world = grouped(time, Setup::new(1, 4), mode).await;
            let kv = world.cluster.kv(0).unwrap();
            for prefix in ["room/", ""] {
                put(&*kv, "room/1", Level::All).await;
                put(&*kv, "room/1", Level::All).await;
                let options = ListOptions { prefix: prefix.into(), ..room(Level::Quorum, 20) };
                let listed = list(&*kv, &ListRange::default(), options).await.unwrap().remove(0);
                assert!(listed.siblings >= siblings && listed.context.is_some(), "{mode}: {listed:?}");
                let options = WriteOptions { context: listed.context, ..WriteOptions::default() };
                kv.put(id(BUCKET, "room/1"), "new".into(), options).await.unwrap();
                assert_eq!(world.read(1, id(BUCKET, "room/1")).await.unwrap(), "new", "{mode}");
            }
        });
    }
}

#[test]
fn counters_of_a_group_are_listed_with_their_totals() {
    sim(1, |time| async move {
        let world = grouped(time, Setup::new(1, 4), "counter").await;
        for machine in 0..4 {
            let likes = quorate::BucketHandle::new(world.cluster.kv(machine).unwrap(), BUCKET).unwrap().counters();
            likes.increment("room/1", 2).await.unwrap();
            assert_eq!(likes.scan("room/").entries().await.unwrap()[0].values, [2 * (machine as i64 + 1)]);
        }
    });
}

#[test]
fn group_by_is_refused_for_a_key_on_any_replica_and_fixed_until_a_delete() {
    sim(1, |time| async move {
        let world = World::of(time, Setup { hints: false, ..Setup::new(1, 3) }).await;
        let node = world.cluster.node(0).unwrap();
        let set = async |settings| node.ensure_bucket(bucket(), settings).await.map_err(|error| error.detail);
        world.lose(|_, _, body| matches!(body, RequestBody::Write(_) | RequestBody::Writes(_)));
        put(&*world.cluster.kv(2).unwrap(), "room/1", Level::One).await;
        assert!(set(json!({"group_by": "/"})).await.unwrap_err().contains("has keys"));
        world.heal();
        node.purge_bucket(bucket(), 10 * SECOND).await.unwrap();
        kill_and_wait(&world.cluster, &[1]).await;
        assert!(set(json!({"group_by": "//"})).await.unwrap_err().contains("one printable ASCII character"));
        assert!(set(json!({"group_by": "/", "role": "cache"})).await.unwrap_err().contains("a cache cannot"));
        set(json!({"group_by": "/"})).await.unwrap();
        assert!(set(json!({"group_by": ":"})).await.unwrap_err().contains("fixed"));
        node.configure_bucket(bucket(), json!({"ttl": "1h"})).await.unwrap();
        let purged = node.purge_bucket(bucket(), 10 * SECOND).await.unwrap();
        assert_eq!((node.group_by(&bucket()), purged.generation), (Some('/'), 3));
        node.delete_bucket(bucket(), Default::default(), 10 * SECOND).await.unwrap();
        assert_eq!(node.group_by(&bucket()), None);
    });
}
