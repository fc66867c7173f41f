//! Hinted handoff: missed writes reach their owner without reads, despite overwrites and crashes. Dropping a hint marks
//! its partition for repair.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate::dynamo::cluster::{LayoutSnapshot, ProposalOutcome};
use quorate::dynamo::repair::HINTS_CARRIED;
use quorate::kv::admin::WorkerCommand;
use quorate::kv::{ContextToken, ErrorCode, Outcome, ReadOptions, WriteOptions};
use quorate::node::Config;
use quorate::platform::env::Bug;
use quorate::platform::metrics::HintDropReason;
use quorate::platform::transport::CallError;
use quorate::protocol::quorum::Level;
use quorate::protocol::ring::change;
use quorate::protocol::types::{Bucket, Key, ObjectId, StoreId};
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::net::CrashKind;
use quorate::sim::time::{self, SimTime};

use crate::gc::writes_of;
use crate::harness;
use crate::intercept::{Call, Response, intercepting};
use crate::sweep::scenario_seeds;

const SECOND: Duration = Duration::from_secs(1);
const KEYS: usize = 300;

fn sim<T, F: Future<Output = T>>(seed: u64, body: impl FnOnce(SimTime) -> F) -> T {
    time::run(seed, body).unwrap()
}

fn id(key: &str) -> ObjectId {
    ObjectId::new(Bucket::new("hints").unwrap(), Key::new(key.to_owned()).unwrap())
}

/// A client that overwrites keys using the context of its previous write, so it never triggers read repair.
#[derive(Default)]
struct Writer {
    contexts: BTreeMap<String, ContextToken>,
    step: usize,
}

impl Writer {
    async fn put(&mut self, cluster: &Cluster, node: usize, key: String, w: Level) {
        self.step += 1;
        let context = self.contexts.get(&key).cloned();
        let options = WriteOptions { w, context, ..WriteOptions::default() };
        let wrote = cluster.kv(node).unwrap().put(id(&key), self.step.to_string().into(), options).await.unwrap();
        self.contexts.insert(key, wrote.context.expect("it supersedes what was there"));
    }

    /// Issues `writes` writes, cycling through `KEYS` keys and the given coordinators.
    async fn writes(&mut self, cluster: &Cluster, nodes: &[usize], writes: usize) {
        for index in 0..writes {
            self.put(cluster, nodes[index % nodes.len()], format!("k{}", index % KEYS), Level::Quorum).await;
        }
    }
}

/// Starts a cluster with adjusted configuration and waits until it is healthy.
async fn start_cluster(
    time: SimTime,
    setup: Setup,
    configure: impl Fn(&mut Config) + Copy + Send + 'static,
) -> Cluster {
    let cluster = Cluster::new(time, setup);
    (0..cluster.len()).for_each(|machine| cluster.configure(machine, configure));
    cluster.start_all().await;
    assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
    cluster
}

async fn kill_and_wait(cluster: &Cluster, machine: usize) {
    cluster.crash(machine, CrashKind::Killed);
    let other = (machine + 1) % cluster.len();
    let seen = || cluster.node(other).unwrap().status().attention.iter().any(|warning| warning.code == "member_down");
    assert!(cluster.until(10 * SECOND, seen).await);
}

/// Returns the key count and byte size of a node's hints.
fn waiting(cluster: &Cluster, machine: usize) -> (u64, u64) {
    cluster.node(machine).unwrap().replica().hints().total()
}

fn no_hints_pending(cluster: &Cluster) -> bool {
    (0..cluster.len()).all(|machine| waiting(cluster, machine) == (0, 0))
}

/// Returns whether all three nodes store the same records, and asserts that they pass their audits.
fn replicas_equal(cluster: &Cluster) -> bool {
    let audits: Vec<_> = (0..3).map(|machine| cluster.audit(machine)).collect();
    assert!(audits.iter().all(|audit| audit.wrong.is_empty()), "a store failed its audit");
    audits.iter().all(|audit| audit.records == audits[0].records)
}

/// Writes 300 keys 2,000 times in total while a node is down. Returns whether it catches up, without reads, within a
/// minute of restarting.
fn catches_up_after_restart(seed: u64, broken: Option<Bug>) -> bool {
    sim(seed, |time| async move {
        let wraps = NodeWrappers { broken, ..NodeWrappers::default() };
        let cluster = start_cluster(time, Setup { wraps, ..Setup::new(seed, 3) }, |_| {}).await;
        kill_and_wait(&cluster, 2).await;
        Writer::default().writes(&cluster, &[0, 1], 2000).await;
        time.sleep(10 * SECOND).await;
        let stored: Vec<u64> = (0..2).map(|machine| waiting(&cluster, machine).0).collect();
        assert!(
            stored.iter().all(|keys| (1..=KEYS as u64).contains(keys)),
            "expected at most one hint per key: {stored:?}"
        );
        assert_eq!(cluster.tally().hints, 2000);
        cluster.start(2).await.unwrap();
        assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
        let back = cluster.until(60 * SECOND, || no_hints_pending(&cluster) && replicas_equal(&cluster)).await;
        let tally = cluster.tally();
        assert_eq!((tally.read_repairs, tally.hints_dropped), (0, 0));
        assert_eq!(tally.hints_replayed > 0, broken.is_none());
        assert!(cluster.node(0).unwrap().replica().hints().marked().is_empty());
        if back {
            assert_eq!(cluster.audit(2).records.len(), KEYS);
        }
        cluster.end();
        back
    })
}

#[test]
fn a_node_that_was_down_has_everything_without_a_read() {
    for seed in scenario_seeds(4) {
        assert!(catches_up_after_restart(seed, None), "seed {seed}");
    }
}

#[test]
fn hints_that_are_not_replayed_are_caught() {
    assert!(!catches_up_after_restart(1, Some(Bug::SkipHintReplay)));
}

/// Drops a client write, and delays the ack of a repair write.
fn allow_only_slow_repair(call: Call, time: SimTime) -> Response {
    let Some(write) = writes_of(&call.request).first() else { return call.send() };
    if !write.repair {
        return Box::pin(async { Err(CallError::Lost("dropped by the test".to_owned())) });
    }
    let response = call.send();
    Box::pin(async move {
        let result = response.await;
        time.sleep(Duration::from_millis(30)).await;
        result
    })
}

/// Overwrites keys continuously during hint replay. Returns whether the replicas converge.
fn converges_under_overwrites(seed: u64, broken: Option<Bug>) -> bool {
    sim(seed, |time| async move {
        let off = Arc::new(AtomicBool::new(true));
        let switch = Arc::clone(&off);
        let wraps = intercepting(broken, move |call| {
            let is_faulty = call.address.starts_with("n2:") && !switch.load(Ordering::Relaxed);
            if is_faulty { allow_only_slow_repair(call, time) } else { call.send() }
        });
        let cluster = start_cluster(time, Setup { wraps, ..Setup::new(seed, 3) }, |_| {}).await;
        off.store(false, Ordering::Relaxed);
        let over = Cell::new(0);
        let client = async |node: usize| {
            let mut writer = Writer::default();
            for step in 0..600 {
                writer.put(&cluster, node, format!("k{node}-{}", step % 20), Level::Quorum).await;
                time.sleep(Duration::from_millis(10)).await;
            }
            over.set(over.get() + 1);
        };
        tokio::join!(client(0), client(1));
        assert_eq!(over.get(), 2);
        let replayed = cluster.tally().hints_replayed;
        assert!(replayed > 40, "{replayed} were replayed meanwhile");
        assert!(cluster.until(60 * SECOND, || no_hints_pending(&cluster)).await, "{:?}", cluster.tally());
        let equal = replicas_equal(&cluster);
        cluster.end();
        equal
    })
}

#[test]
fn write_during_handoff_is_also_delivered() {
    for seed in scenario_seeds(4) {
        assert!(converges_under_overwrites(seed, None), "seed {seed}");
    }
}

#[test]
fn ack_that_clears_newer_hint_is_caught() {
    assert!((1..=4).any(|seed| !converges_under_overwrites(seed, Some(Bug::AckDeletesNewerHint))));
}

/// Hints for a wiped node's old store go to the current owners. A second node that was down still gets its own hints.
#[test]
fn hints_for_replaced_node_go_to_current_owners() {
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let cluster = start_cluster(time, Setup::new(seed, 3), |_| {}).await;
            let mut writer = Writer::default();
            writer.writes(&cluster, &[0, 1, 2], 300).await;
            let old = cluster.node(2).unwrap().replica().identity().store();
            kill_and_wait(&cluster, 2).await;
            writer.writes(&cluster, &[0, 1], 400).await;
            cluster.crash(1, CrashKind::Killed);
            for key in 0..20 {
                writer.put(&cluster, 0, format!("alone{key}"), Level::One).await;
            }
            time.sleep(10 * SECOND).await;
            assert_eq!(cluster.node(0).unwrap().replica().hints().targets().len(), 2);
            cluster.disk(2, |disk| disk.wipe());
            cluster.start(1).await.unwrap();
            cluster.start(2).await.unwrap();
            assert!(cluster.until(180 * SECOND, || no_hints_pending(&cluster)).await, "{:?}", cluster.tally());
            assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
            assert_ne!(cluster.node(2).unwrap().replica().identity().store(), old);
            assert!(cluster.until(60 * SECOND, || replicas_equal(&cluster)).await, "seed {seed}");
            assert_eq!(cluster.audit(1).records.len(), KEYS + 20);
            let tally = cluster.tally();
            assert_eq!((tally.read_repairs, tally.hints_dropped), (0, 0), "{tally}");
            cluster.end();
        });
    }
}

/// Killing the hint holder loses no hints, and a power cut loses none stored before the last flush.
#[test]
fn hints_survive_their_holder() {
    for (seed, death) in [(1, CrashKind::Killed), (2, CrashKind::PowerCut), (3, CrashKind::PowerCut)] {
        sim(seed, |time| async move {
            let cluster = start_cluster(time, Setup::new(seed, 3), |_| {}).await;
            kill_and_wait(&cluster, 2).await;
            let mut writer = Writer::default();
            writer.writes(&cluster, &[0], 100).await;
            time.sleep(10 * SECOND).await;
            let (left, _) = waiting(&cluster, 0);
            assert_eq!(left, 100);
            writer.put(&cluster, 0, "flushes".to_owned(), Level::Quorum).await;
            cluster.crash(0, death);
            cluster.start(0).await.unwrap();
            assert!((100..=101).contains(&waiting(&cluster, 0).0), "{:?}", waiting(&cluster, 0));
            cluster.start(2).await.unwrap();
            assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
            assert!(cluster.until(60 * SECOND, || no_hints_pending(&cluster)).await);
            let stored = cluster.audit(2).records;
            assert!(
                stored.len() >= 100
                    && cluster.audit(0).records.iter().filter(|(key, _)| stored.contains_key(*key)).count() >= 100
            );
            cluster.end();
        });
    }
}

/// Hints older than the hint window are dropped and newer ones kept. The affected partitions stay marked for repair
/// across a restart.
#[test]
fn expired_hints_are_dropped_and_partitions_marked() {
    sim(1, |time| async move {
        let cluster = start_cluster(time, Setup::new(1, 3), |config| config.node.hint_window = 60 * SECOND).await;
        kill_and_wait(&cluster, 2).await;
        let mut writer = Writer::default();
        writer.writes(&cluster, &[0], 50).await;
        cluster.stop(0).await.unwrap();
        time.sleep(45 * SECOND).await;
        cluster.start(0).await.unwrap();
        assert_eq!(waiting(&cluster, 0).0, 50);
        assert!(cluster.until(10 * SECOND, || cluster.node(0).unwrap().hints().is_some()).await);
        time.sleep(5 * SECOND).await;
        writer.put(&cluster, 0, "late".to_owned(), Level::Quorum).await;
        time.sleep(35 * SECOND).await;
        assert_eq!(waiting(&cluster, 0).0, 1);
        let node = cluster.node(0).unwrap();
        assert_eq!(node.metrics().hints.dropped(HintDropReason::TooOld).get(), 50);
        let marked = node.replica().hints().marked();
        assert!(marked.len() > 8, "{marked:?}");
        cluster.crash(0, CrashKind::Killed);
        cluster.start(0).await.unwrap();
        let again = cluster.node(0).unwrap().replica().hints().marked();
        assert!(again.keys().eq(marked.keys()));
        cluster.end();
    });
}

/// Hints beyond `max_hint_bytes` are dropped and their partitions marked for repair. Writes still succeed.
#[test]
fn hints_are_bounded() {
    sim(1, |time| async move {
        let cluster = start_cluster(time, Setup::new(1, 3), |config| config.node.max_hint_bytes = 2000).await;
        kill_and_wait(&cluster, 2).await;
        Writer::default().writes(&cluster, &[0], 600).await;
        time.sleep(10 * SECOND).await;
        let (keys, bytes) = waiting(&cluster, 0);
        assert!(bytes <= 2000 && keys >= 20, "{keys} keys, {bytes} bytes");
        let node = cluster.node(0).unwrap();
        assert!(node.metrics().hints.dropped(HintDropReason::Full).get() > 300);
        assert_eq!(node.replica().hints().marked().len(), 16, "every partition has such a key");
        cluster.start(2).await.unwrap();
        assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
        assert!(cluster.until(30 * SECOND, || no_hints_pending(&cluster)).await);
        assert_eq!(cluster.audit(2).records.len() as u64, keys, "all stored hints must be delivered");
        cluster.end();
    });
}

/// A write with an unknown outcome is stored on the coordinator, so it also leaves hints.
#[test]
fn a_write_of_unknown_outcome_reaches_all_owners() {
    sim(1, |time| async move {
        let cluster = start_cluster(time, Setup::new(1, 3), |_| {}).await;
        let names: Vec<String> = (0..3).map(|machine| cluster.address(machine)).collect();
        cluster.net().cut(&names[1], &names[0]);
        cluster.net().cut(&names[2], &names[0]);
        let options = WriteOptions { w: Level::All, ..WriteOptions::default() };
        let unknown = cluster.kv(0).unwrap().put(id("k"), "v".into(), options).await.unwrap_err();
        assert_eq!(unknown.outcome, Outcome::Unknown);
        time.sleep(10 * SECOND).await;
        cluster.net().heal();
        assert!(
            cluster.until(60 * SECOND, || cluster.health_problems().is_empty() && no_hints_pending(&cluster)).await
        );
        assert!(cluster.tally().hints >= 2 && replicas_equal(&cluster));
        assert_eq!(cluster.audit(2).records.len(), 1);
        cluster.end();
    });
}

/// Anti-entropy is postponed during a slow hint replay, so that the data is not sent twice.
#[test]
fn anti_entropy_runs_after_hints_are_delivered() {
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let slowly = |config: &mut Config| {
                (config.node.hint_rate, config.node.repair_interval) = (250, 60 * SECOND);
            };
            let cluster = start_cluster(time, Setup { lag: 0.0, ..Setup::new(seed, 3) }, slowly).await;
            let mut writer = Writer::default();
            let metric = |read: fn(&quorate::platform::metrics::Metrics) -> u64| -> u64 {
                (0..3).filter_map(|node| cluster.node(node)).map(|node| read(&node.metrics())).sum()
            };
            kill_and_wait(&cluster, 2).await;
            writer.writes(&cluster, &[0, 1], KEYS).await;
            let waiting = || (0..2).map(|node| cluster.node(node).unwrap().replica().hints().total().0).sum::<u64>();
            assert_eq!(waiting(), KEYS as u64);
            // Anti-entropy skips recent writes.
            time.sleep(25 * SECOND).await;
            let rounds = metric(|metrics| metrics.repair.rounds.get());
            cluster.start(2).await.unwrap();
            time.sleep(10 * SECOND).await;
            assert!(waiting() > 0, "the replay must outlast the anti-entropy delay after a restart");
            assert!(cluster.until(60 * SECOND, || waiting() == 0).await);
            assert_eq!(metric(|metrics| metrics.repair.repaired.get()), 0, "hints brought all of it");
            // The two nodes that stayed up account for at most two rounds.
            let compared = || metric(|metrics| metrics.repair.rounds.get()) > rounds + 2;
            assert!(cluster.until(60 * SECOND, compared).await, "anti-entropy did not run after the replay");
            assert_eq!(metric(|metrics| metrics.repair.repaired.get()), 0);
            cluster.end();
        });
    }
}

/// Hints for a removed member are reassigned to a current owner. An earlier sync point must still wait for them,
/// whether they contain the object or only its key.
#[test]
fn sync_point_waits_for_reassigned_hints() {
    for sloppy in [false, true] {
        sim(1, |time| async move {
            let cluster = harness::start_cluster(time, Setup::new(1, 6), |_, _| {}).await;
            let (owners, _) = harness::owners_and_fallbacks(&cluster, "k");
            let (gone, up) = (cluster.node(owners[0]).unwrap().replica().identity().store(), owners[1]);
            harness::kill_and_wait(&cluster, &owners[..1]).await;
            let options = WriteOptions { w: Level::Quorum, sloppy, ..WriteOptions::default() };
            cluster.kv(up).unwrap().put(harness::id("k"), "v".into(), options).await.unwrap();
            time.sleep(10 * SECOND).await;
            let waits = |machine: usize, store: StoreId| {
                cluster.node(machine).is_some_and(|node| node.replica().hints().waiting(store).is_some())
            };
            // An owner's hint contains only the key; a fallback's contains the object.
            let holder = (0..6).find(|at| waits(*at, gone) && owners.contains(at) != sloppy).unwrap();
            let holder_node = cluster.node(holder).unwrap();
            let point = holder_node.wait_for_hints(Duration::from_millis(1), None).await;
            assert!(!point.done);
            holder_node.steer("hints", WorkerCommand::Pause).unwrap();
            let layouts = cluster.node(up).unwrap().layouts();
            let next = change::skip(&layouts.snapshot().unwrap().chain, &[gone].into()).unwrap();
            assert!(matches!(layouts.propose(next, 10 * SECOND).await.unwrap(), ProposalOutcome::Won { .. }));
            let complete = || {
                let snapshot = |machine: usize| cluster.node(machine).and_then(|node| node.layouts().snapshot());
                let past = |snapshot: &LayoutSnapshot| {
                    snapshot.live().len() == 1 && snapshot.newest().member_by_store(gone).is_none()
                };
                (0..6).filter_map(snapshot).all(|snapshot| past(&snapshot))
            };
            assert!(cluster.until(120 * SECOND, complete).await, "{:?}", cluster.health_problems());
            let other = harness::owners_and_fallbacks(&cluster, "k").0.into_iter().find(|at| *at != holder).unwrap();
            let successor = cluster.node(other).unwrap().replica().identity().store();
            cluster.net().partition(&[&cluster.address(holder)], &[&cluster.address(other)]);
            holder_node.steer("hints", WorkerCommand::Resume).unwrap();
            assert!(cluster.until(60 * SECOND, || !waits(holder, gone) && waits(holder, successor)).await);
            let waited = holder_node.wait_for_hints(SECOND, Some(point.until)).await;
            assert!(!waited.done && waited.left.iter().any(|left| left.node == format!("n{other}")), "{waited:?}");
            cluster.net().heal();
            assert!(holder_node.wait_for_hints(60 * SECOND, Some(point.until)).await.done);
            cluster.end();
        });
    }
}

/// An owner answers heartbeats while its disk hangs. Writes waiting for it must not exhaust the coordinator's
/// concurrency limit, and it catches up later.
#[test]
fn hung_disk_does_not_overload_other_nodes() {
    for seed in scenario_seeds(2) {
        sim(seed, |time| async move {
            let cluster = start_cluster(time, Setup::new(seed, 3), |config| config.node.max_operations = 20).await;
            cluster.disk(2, |disk| disk.slow(30 * SECOND));
            // Write fast enough that the replica writes to the hung owner pile up.
            Writer::default().writes(&cluster, &[0], 200).await;
            for key in 0..50 {
                let read = cluster.kv(0).unwrap().get(id(&format!("k{key}")), ReadOptions::default()).await;
                // A read that queries the hung owner may time out.
                assert!(!read.is_err_and(|error| error.code == ErrorCode::Overloaded), "seed {seed}: k{key}");
            }
            let warnings = cluster.node(0).unwrap().status().attention;
            assert!(warnings.iter().all(|warning| warning.code != "member_down"), "it answers heartbeats");
            cluster.disk(2, |disk| disk.heal());
            assert!(cluster.until(180 * SECOND, || no_hints_pending(&cluster) && replicas_equal(&cluster)).await);
            assert_eq!(cluster.audit(2).records.len(), 200);
            cluster.end();
        });
    }
}

/// Hinted objects are loaded before they get a send permit. Memory must stay bounded when many small hints widen the
/// send window and large ones follow.
#[test]
fn hinted_objects_in_memory_are_bounded_by_bytes() {
    const LARGE: usize = 500 << 10;
    sim(1, |time| async move {
        let slowly = |_: usize, config: &mut Config| config.node.hint_rate = 1 << 20;
        let cluster = harness::start_cluster(time, Setup { lag: 0.0, ..Setup::new(1, 4) }, slowly).await;
        // Use one partition, so that hints are sent in key order.
        let layout = cluster.node(0).unwrap().layouts().newest().unwrap();
        let partition = |key: &str| layout.partition(harness::id(key).token());
        let alike = |first: &'static str, count: usize| {
            let names = (0..).map(move |at| format!("{first}{at}"));
            names.filter(|name| partition(name) == partition("k")).take(count).collect::<Vec<String>>()
        };
        let (owners, fallbacks) = harness::owners_and_fallbacks(&cluster, "k");
        harness::kill_and_wait(&cluster, &owners[..1]).await;
        for (keys, value) in [(alike("a", 250), "v".to_owned()), (alike("b", 40), "v".repeat(LARGE))] {
            for key in keys {
                harness::put(&cluster, owners[1], &key, &value, Level::All, None).await.unwrap();
            }
        }
        let hints = || cluster.node(fallbacks[0]).unwrap();
        assert_eq!(hints().replica().hints().quorum_counted(), 290);
        let max = Cell::new(0);
        cluster.start(owners[0]).await.unwrap();
        let sent = || {
            max.set(max.get().max(hints().hints().map_or(0, |hints| hints.bytes_in_flight())));
            hints().replica().hints().quorum_counted() == 0
        };
        assert!(cluster.until(120 * SECOND, sent).await, "{}", cluster.tally());
        let bound = HINTS_CARRIED + 2 * LARGE as u64;
        assert!((HINTS_CARRIED / 2..bound).contains(&max.get()), "{} bytes at once", max.get());
        assert_eq!(hints().hints().unwrap().bytes_in_flight(), 0);
        cluster.end();
    });
}
