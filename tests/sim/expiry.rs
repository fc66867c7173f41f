//! TTL expiry: values are readable until they expire, each node later removes them from disk independently, and the
//! values they superseded never reappear.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::kv::admin::{Precondition, WorkerCommand};
use quorate::kv::{Lifetime, ReadAnswer, ReadOptions, RepairMode, WriteOptions};
use quorate::node::Node;
use quorate::platform::env::{Bug, Clock as _};
use quorate::platform::storage::Durability;
use quorate::protocol::quorum::Level;
use quorate::protocol::types::{Bucket, Key, ObjectId};
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::net::{CrashKind, Link};
use quorate::sim::time::{self, SimTime};

use crate::options::number;
use crate::sweep::{is_full, quick_or_full, scenario_seeds};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
/// Allowance for simulated clock skew and request latency, in milliseconds.
const SLACK: u64 = 250;

fn sim<F: Future<Output = ()>>(seed: u64, body: impl FnOnce(SimTime) -> F) {
    time::run(seed, body).unwrap();
}

fn id(key: &str) -> ObjectId {
    ObjectId::new(Bucket::new("expiry").unwrap(), Key::new(key.to_owned()).unwrap())
}

fn value(answer: &ReadAnswer) -> Option<&[u8]> {
    answer.siblings.first().map(|sibling| &sibling.value.as_ref().expect("these tests write no tombstones").bytes[..])
}

async fn put(cluster: &Cluster, machine: usize, key: &str, text: &str, ttl: Lifetime) -> Option<u64> {
    let kv = cluster.kv(machine).unwrap();
    let seen = kv.get(id(key), ReadOptions::default()).await.ok()?;
    let context = Some(seen.context);
    let options = WriteOptions { ttl, context, return_body: true, ..WriteOptions::default() };
    let written = kv.put(id(key), text.to_owned().into(), options).await.ok()?;
    let [only] = &written.siblings.as_ref().unwrap()[..] else { panic!("one client writes a key") };
    Some(only.expires_at.map_or(u64::MAX, |at| at.0))
}

async fn get(cluster: &Cluster, machine: usize, key: &str, repair: RepairMode) -> ReadAnswer {
    let options = ReadOptions { r: Level::Quorum, repair: Some(repair), ..ReadOptions::default() };
    cluster.kv(machine).unwrap().get(id(key), options).await.unwrap()
}

/// Lets time pass in an idle cluster. Unless the run is a full one, the wall clocks jump over all but the last minutes.
async fn pass_time(cluster: &Cluster, length: Duration) {
    let simulated = if is_full() { length } else { length.min(5 * MINUTE) };
    (0..cluster.len()).for_each(|machine| cluster.clock(machine).jump((length - simulated).as_millis() as i64));
    cluster.time().sleep(simulated).await;
}

fn records(cluster: &Cluster) -> usize {
    (0..cluster.len())
        .map(|at| {
            let audit = cluster.audit(at);
            assert_eq!(audit.wrong, [""; 0], "n{at}: leaves, index and records agree");
            audit.records.len()
        })
        .sum()
}

fn dropped_by(cluster: &Cluster, machine: usize) -> u64 {
    cluster.node(machine).unwrap().metrics().replica.expired.get()
}

fn dropped(cluster: &Cluster) -> u64 {
    (0..cluster.len()).map(|at| dropped_by(cluster, at)).sum()
}

/// Values expire continuously for ten minutes. Read repair is off so that it cannot restore a dropped value. Two hours
/// later all stores are empty.
#[test]
fn values_are_read_until_they_expire_and_never_after() {
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let setup = Setup { durability: Durability::Os, ..Setup::new(seed, 3) };
            let cluster = Cluster::bootstrapped(time, setup).await;
            let mut written = BTreeMap::new();
            for step in 0..600_u64 {
                let key = format!("k{}", step % 150);
                let ttl = Lifetime::For(SECOND * (5 + (step as u32 * 7) % 120));
                let at = (step % 3) as usize;
                let expires = put(&cluster, at, &key, &step.to_string(), ttl).await.unwrap();
                written.insert(key, (step, expires));
                time.sleep(SECOND).await;
                for back in [1, 40, 90, 140] {
                    let Some(step) = step.checked_sub(back) else { continue };
                    let key = format!("k{}", step % 150);
                    let (last, expires) = written[&key];
                    let at = (step % 3) as usize;
                    let clock = cluster.clock(at);
                    let before = clock.wall().0;
                    let read = get(&cluster, at, &key, RepairMode::Off).await;
                    let after = clock.wall().0;
                    match value(&read) {
                        Some(found) => {
                            assert_eq!(found, last.to_string().as_bytes(), "{key}");
                            assert!(before <= expires, "{key} expired at {expires}, and was read at {before}");
                        }
                        None => {
                            assert!(after + SLACK >= expires, "{key} expires at {expires}, and was gone at {after}")
                        }
                    }
                }
            }
            pass_time(&cluster, 130 * MINUTE).await;
            assert_eq!(records(&cluster), 0, "seed {seed}: expired records remain on disk");
            assert!(dropped(&cluster) >= 3 * 150, "each owner must drop its own copies");
            for key in written.keys() {
                assert_eq!(value(&get(&cluster, 0, key, RepairMode::Sync).await), None);
            }
            assert_eq!(records(&cluster), 0, "read repair restored expired records");
            cluster.end();
        });
    }
}

fn repaired(cluster: &Cluster) -> u64 {
    (0..cluster.len()).map(|machine| cluster.node(machine).unwrap().metrics().repair.repaired.get()).sum()
}

/// Keys expire over ten minutes (1,000 by default, 100,000 in a full run, or `QUORATE_EXPIRING`). Each is read through
/// another node half a second before and after its expiry. Anti-entropy runs throughout and finds nothing to repair.
#[test]
fn many_keys_expire_one_after_the_other_and_nothing_is_repaired() {
    const EDGE: u64 = 500;
    let keys = number("QUORATE_EXPIRING").unwrap_or_else(|| quick_or_full(1_000, 100_000));
    sim(7, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup { durability: Durability::Os, ..Setup::new(7, 3) }).await;
        let begin = cluster.clock(0).wall().0 + 120_000;
        let expires = |key: u64| begin + key * 600_000 / keys;
        let name = |key: u64| format!("k{key}");
        for some in (0..keys).collect::<Vec<_>>().chunks(64) {
            let puts = some.iter().map(async |key| {
                let (kv, clock) = (cluster.kv((key % 3) as usize).unwrap(), cluster.clock((key % 3) as usize));
                let ttl = Lifetime::For(Duration::from_millis(expires(*key) - clock.wall().0));
                let options = WriteOptions { ttl, w: Level::All, ..WriteOptions::default() };
                kv.put(id(&name(*key)), key.to_string().into(), options).await.unwrap();
            });
            join_all(puts).await;
        }
        assert!(cluster.clock(0).wall().0 + 2 * EDGE < begin, "they were written in less than two minutes");
        let (mut before, mut after) = (0, 0);
        while after < keys {
            let now = cluster.clock(0).wall().0;
            let due = |from: u64, shift: u64| (from..keys).take_while(move |key| expires(*key) + shift <= now + EDGE);
            let alive: Vec<u64> = due(before, 0).collect();
            let gone: Vec<u64> = due(after, 2 * EDGE).collect();
            (before, after) = (before + alive.len() as u64, after + gone.len() as u64);
            let reads = alive.iter().map(|key| (*key, true)).chain(gone.iter().map(|key| (*key, false)));
            let reads = reads.map(async |(key, is_present)| {
                let read = get(&cluster, ((key + 1) % 3) as usize, &name(key), RepairMode::Off).await;
                let wanted = is_present.then(|| key.to_string());
                assert_eq!(
                    value(&read),
                    wanted.as_ref().map(String::as_bytes),
                    "k{key}, which expires at {}",
                    expires(key)
                );
            });
            join_all(reads).await;
            time.sleep(Duration::from_millis(50)).await;
        }
        assert_eq!(records(&cluster) as u64, 3 * keys, "expired records must still be on disk");
        pass_time(&cluster, 130 * MINUTE).await;
        assert_eq!(records(&cluster), 0);
        assert_eq!((dropped(&cluster), repaired(&cluster)), (3 * keys, 0), "each owner drops by itself");
        cluster.end();
    });
}

/// An expired value that superseded one without a TTL is removed by tombstone GC. Owners load all of a round's records
/// at once, so a round is limited to a few megabytes.
#[test]
fn gc_rounds_of_large_expired_values_are_bounded_by_bytes() {
    sim(3, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup { linger: Some(5 * SECOND), ..Setup::new(3, 3) }).await;
        let layout = cluster.node(0).unwrap().layouts().newest().unwrap();
        let partition = |key: &str| layout.grid().partition(id(key).token());
        let together = (0..).map(|key| format!("k{key}")).filter(|key| partition(key) == partition("k0"));
        let keys: Vec<String> = together.take(24).collect();
        let control_all = |command: WorkerCommand| {
            (0..3).for_each(|machine| drop(cluster.node(machine).unwrap().steer("collection", command).unwrap()))
        };
        control_all(WorkerCommand::Pause);
        let large = "v".repeat(700_000);
        for key in &keys {
            put(&cluster, 0, key, "for ever", Lifetime::Unsaid).await.unwrap();
            put(&cluster, 0, key, &large, Lifetime::For(10 * SECOND)).await.unwrap();
        }
        time.sleep(MINUTE).await;
        control_all(WorkerCommand::Resume);
        let total = |what: fn(&Node) -> u64| (0..3).map(|machine| what(&cluster.node(machine).unwrap())).sum::<u64>();
        let gone = || total(|node| node.metrics().collect.dropped.get()) >= 3 * 24;
        assert!(cluster.until(5 * MINUTE, gone).await, "{:?}", cluster.node(0).unwrap().tombstones_view());
        let rounds = total(|node| node.metrics().collect.rounds.get());
        assert!(rounds >= 4, "17 MB in {rounds} rounds");
        assert_eq!(records(&cluster), 0);
        cluster.end();
    });
}

/// An owner misses an overwrite that has a TTL and returns after it expires. Its old value, which has no TTL, must stay
/// superseded.
#[test]
fn overwritten_value_stays_superseded_after_ttl() {
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 3)).await;
            for key in 0..20 {
                put(&cluster, 0, &format!("k{key}"), "for ever", Lifetime::Unsaid).await.unwrap();
            }
            time.sleep(SECOND).await;
            cluster.crash(2, CrashKind::Killed);
            time.sleep(6 * SECOND).await;
            for key in 0..20 {
                put(&cluster, 0, &format!("k{key}"), "a minute", Lifetime::For(MINUTE)).await.unwrap();
            }
            pass_time(&cluster, 150 * MINUTE).await;
            cluster.start(2).await.unwrap();
            assert!(cluster.wait_until_healthy(MINUTE).await, "{:?}", cluster.health_problems());
            assert!(records(&cluster) >= 60, "expired records that supersede a value without a TTL must be kept");
            for at in [2, 0, 1] {
                for key in 0..20 {
                    let read = get(&cluster, at, &format!("k{key}"), RepairMode::Sync).await;
                    assert_eq!(value(&read), None, "seed {seed}: k{key} at n{at}");
                }
            }
            cluster.end();
        });
    }
}

/// A write arrives hours after its object expired everywhere. It stays invisible and is dropped again, and newer writes
/// are unaffected.
#[test]
fn late_write_of_expired_object_is_dropped_again() {
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let cluster = Cluster::new(time, Setup { hints: false, ..Setup::new(seed, 3) });
            // Keep anti-entropy from repairing n2.
            (0..3).for_each(|at| cluster.configure(at, |config| config.node.repair_interval = 24 * 60 * MINUTE));
            cluster.start_all().await;
            assert!(cluster.wait_until_healthy(MINUTE).await);
            // Wait for the anti-entropy pass that follows startup.
            time.sleep(2 * MINUTE).await;
            // Writes of n0 reach n2 three hours later.
            let (from, to) = (cluster.address(0), cluster.address(2));
            let late = Link { delay_min: 180 * MINUTE, delay_max: 180 * MINUTE, ..Link::default() };
            cluster.net().set_link(&from, &to, Some(late));
            for key in 0..10 {
                // n0 still considers n2 up, so a read may time out waiting for it.
                while put(&cluster, 0, &format!("k{key}"), "old", Lifetime::For(MINUTE)).await.is_none() {}
            }
            time.sleep(150 * MINUTE).await;
            cluster.net().set_link(&from, &to, None);
            assert_eq!((records(&cluster), dropped_by(&cluster, 1)), (10, 10), "only n0 waits for a comparison");
            assert_eq!(dropped_by(&cluster, 2), 0, "n2 must not have received the writes yet");
            for key in 0..5 {
                put(&cluster, 1, &format!("k{key}"), "new", Lifetime::Unsaid).await.unwrap();
            }
            time.sleep(60 * MINUTE).await;
            for index in 0..3 {
                for key in 0..10 {
                    let read = get(&cluster, index, &format!("k{key}"), RepairMode::Sync).await;
                    assert_eq!(value(&read), (key < 5).then_some(&b"new"[..]), "seed {seed}: k{key} at n{index}");
                }
            }
            // The link keeps its order, so n0 and n2 can compare only after its last slow frame.
            time.sleep(130 * MINUTE).await;
            assert_eq!(records(&cluster), 15, "only the new values may remain");
            assert!(dropped_by(&cluster, 2) > 0, "seed {seed}: the late writes must arrive and be dropped");
            cluster.end();
        });
    }
}

#[test]
fn bucket_ttl_applies_unless_request_overrides_it() {
    sim(1, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(1, 3)).await;
        let spec = serde_json::from_str(r#"{"ttl": "30s"}"#).unwrap();
        let node = cluster.node(0).unwrap();
        let (details, _) = node.set_bucket(id("k").bucket, spec, Precondition::default(), 30 * SECOND).await.unwrap();
        assert_eq!(details.view.ttl.as_deref(), Some("30s"));
        time.sleep(5 * SECOND).await;
        for (key, ttl) in [("own", Lifetime::For(MINUTE)), ("bucket", Lifetime::Unsaid), ("never", Lifetime::Forever)] {
            put(&cluster, 1, key, "v", ttl).await.unwrap();
        }
        let mut present = Vec::new();
        for _ in 0..3 {
            time.sleep(25 * SECOND).await;
            for key in ["own", "bucket", "never"] {
                present.push(value(&get(&cluster, 2, key, RepairMode::Sync).await).is_some());
            }
        }
        assert_eq!(present, [true, true, true, true, false, true, false, false, true]);
        cluster.end();
    });
}

fn rollbacks_detected(cluster: &Cluster) -> u64 {
    (0..cluster.len()).map(|machine| cluster.node(machine).unwrap().metrics().replica.rollback_proofs.get()).sum()
}

/// Keys are rewritten while owners drop their expired records at different times. Writes carry no context, a 404's
/// context, or one from before the drop. No owner suspects a rollback, no new value is lost and no old one reappears.
#[test]
fn writes_racing_with_expiry_are_safe() {
    for seed in scenario_seeds(4) {
        assert_eq!(rollbacks_detected_during_expiry(seed, NodeWrappers::default()), 0, "seed {seed}");
    }
    let injected = NodeWrappers { broken: Some(Bug::DropKeepsWatermark), ..NodeWrappers::default() };
    let taken = (1..=4).any(|seed| rollbacks_detected_during_expiry(seed, injected.clone()) > 0);
    assert!(taken, "without the GC watermark, expiry must be mistaken for a rollback");
}

fn rollbacks_detected_during_expiry(seed: u64, wraps: NodeWrappers) -> u64 {
    time::run(seed, |time| async move {
        let sound = wraps.broken.is_none();
        let cluster = Cluster::bootstrapped(time, Setup { wraps, ..Setup::new(seed, 3) }).await;
        let mut contexts = Vec::new();
        for key in 0..60 {
            put(&cluster, key % 3, &format!("k{key}"), "old", Lifetime::For(MINUTE)).await.unwrap();
            contexts.push(get(&cluster, 0, &format!("k{key}"), RepairMode::Sync).await.context);
        }
        // Wait until the first owner starts dropping records.
        pass_time(&cluster, 55 * MINUTE).await;
        assert_eq!(dropped(&cluster), 0);
        let until = 2 * 60 * MINUTE;
        assert!(cluster.until(until, || dropped(&cluster) > 0).await, "no owner dropped a record");
        let at_first = dropped(&cluster);
        for (key, context) in contexts.into_iter().enumerate() {
            let (name, at) = (format!("k{key}"), key % 3);
            let context = match key % 4 {
                0 => None,
                1 => Some(context),
                _ => Some(get(&cluster, (key + 1) % 3, &name, RepairMode::Off).await.context),
            };
            let options = WriteOptions { context, ..WriteOptions::default() };
            let written = cluster.kv(at).unwrap().put(id(&name), "new".to_owned().into(), options).await;
            if sound {
                let siblings = written.unwrap().sibling_count;
                assert_eq!(siblings, 1, "seed {seed}: {name}: an expired value counted as a sibling");
            }
            time.sleep(3 * SECOND).await;
        }
        assert!(dropped(&cluster) > at_first, "others dropped meanwhile");
        pass_time(&cluster, 60 * MINUTE).await;
        for (at, key) in (0..3).flat_map(|at| (0..60).map(move |key| (at, key))).filter(|_| sound) {
            let read = get(&cluster, at, &format!("k{key}"), RepairMode::Sync).await;
            assert_eq!(value(&read), Some(&b"new"[..]), "seed {seed}: k{key} at n{at}");
        }
        let proofs = rollbacks_detected(&cluster);
        cluster.end();
        proofs
    })
    .unwrap()
}

/// A client that repeatedly reads "not found" and rewrites the key accumulates no invisible siblings.
#[test]
fn expired_values_do_not_accumulate_as_siblings() {
    sim(1, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(1, 3)).await;
        for round in 0..200_usize {
            let kv = cluster.kv(round % 3).unwrap();
            let seen = kv.get(id("k"), ReadOptions::default()).await.unwrap();
            assert_eq!(seen.siblings.len(), 0, "{round}");
            let ttl = Lifetime::For(10 * SECOND);
            let options = WriteOptions { ttl, context: Some(seen.context), ..WriteOptions::default() };
            let written = kv.put(id("k"), "v".to_owned().into(), options).await.unwrap();
            assert_eq!(written.sibling_count, 1, "{round}");
            assert!(written.context.is_some() && written.expires_at.is_some(), "{round}");
            // Occasionally wait until reads treat the whole object as absent.
            pass_time(&cluster, if round % 50 == 49 { 20 * MINUTE } else { 15 * SECOND }).await;
        }
        assert_eq!(rollbacks_detected(&cluster), 0);
        cluster.end();
    });
}

#[test]
fn idempotency_key_outlives_expired_value() {
    sim(1, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(1, 3)).await;
        // Put an hour boundary between the write and its retries.
        time.sleep(56 * MINUTE).await;
        let options = WriteOptions {
            ttl: Lifetime::For(5 * SECOND),
            idempotency_key: Some("once".into()),
            ..WriteOptions::default()
        };
        let write = async |at: usize| {
            cluster.kv(at).unwrap().put(id("k"), "v".to_owned().into(), options.clone()).await.unwrap()
        };
        assert!(!write(0).await.replayed);
        for at in [1, 2, 0] {
            time.sleep(3 * MINUTE).await;
            assert!(write(at).await.replayed, "n{at} applied the write twice");
            assert_eq!(value(&get(&cluster, at, "k", RepairMode::Sync).await), None);
        }
        cluster.end();
    });
}

/// A node whose clock is a day off relies on its peers' clocks for reads and writes, and drops no records.
#[test]
fn skewed_clock_does_not_affect_expiry() {
    for (seed, offset) in [(1, 86_400_000), (2, -86_400_000)] {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 3)).await;
            put(&cluster, 0, "before", "v", Lifetime::For(20 * MINUTE)).await.unwrap();
            time.sleep(SECOND).await;
            cluster.clock(2).jump(offset);
            time.sleep(5 * SECOND).await;
            put(&cluster, 2, "through it", "v", Lifetime::For(20 * MINUTE)).await.unwrap();
            for minute in 0..30 {
                for index in 0..3 {
                    for key in ["before", "through it"] {
                        let read = get(&cluster, index, key, RepairMode::Sync).await;
                        let is_present = value(&read).is_some();
                        assert_eq!(
                            is_present,
                            minute < 20,
                            "{key} at n{index} after {minute} minutes, {offset} ms off"
                        );
                    }
                }
                time.sleep(MINUTE).await;
            }
            assert_eq!(dropped_by(&cluster, 2), 0);
            cluster.end();
        });
    }
}

/// An isolated node's clock jumps a day ahead. Its blind write must keep a sibling that only looks expired by that
/// clock.
#[test]
fn unconfirmed_clock_does_not_expire_siblings() {
    for seed in 1..=quick_or_full(2, 4) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 3)).await;
            put(&cluster, 0, "k", "alive", Lifetime::For(60 * MINUTE)).await.unwrap();
            time.sleep(SECOND).await;
            let names: Vec<String> = (0..3).map(|at| cluster.address(at)).collect();
            cluster.net().partition(&[&names[2]], &[&names[0], &names[1]]);
            if seed % 2 == 0 {
                time.sleep(20 * SECOND).await;
            }
            cluster.clock(2).jump(86_400_000);
            let options = WriteOptions { w: Level::One, ..WriteOptions::default() };
            let blind = cluster.kv(2).unwrap().put(id("k"), "beside".to_owned().into(), options).await.unwrap();
            assert_eq!(blind.sibling_count, 2, "seed {seed}");
            cluster.clock(2).correct();
            cluster.net().heal();
            time.sleep(2 * MINUTE).await;
            let read = get(&cluster, 0, "k", RepairMode::Sync).await;
            assert_eq!(read.siblings.len(), 2, "seed {seed}: a value was taken away that has not expired");
            cluster.end();
        });
    }
}
