//! Scripted scenarios for bootstrap, quorums, siblings, node identity, clocks and disk faults.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use quorate::dynamo::cluster::JoinState;
use quorate::dynamo::replica::WriteBlockReason;
use quorate::kv::{ContextToken, Error, ErrorCode, Outcome, ReadAnswer, ReadOptions, WriteAnswer, WriteOptions};
use quorate::platform::env::{Clock as _, Entropy};
use quorate::platform::storage::Durability;
use quorate::protocol::causality::decode_object;
use quorate::protocol::quorum::Level;
use quorate::protocol::types::{Bucket, Key, ObjectId};
use quorate::sim::check::{Violation, lost};
use quorate::sim::cluster::{Cluster, Setup};
use quorate::sim::drive::runner;
use quorate::sim::finish::finish;
use quorate::sim::net::{CrashKind, Link};
use quorate::sim::time::{self, SimTime};
use quorate::sim::workload::{self, Plan};

use crate::harness::machine;
use crate::sweep::scenario_seeds;

const SECOND: Duration = Duration::from_secs(1);

fn sim<T, F: Future<Output = T>>(seed: u64, body: impl FnOnce(SimTime) -> F) -> T {
    time::run(seed, body).unwrap()
}

/// Starts a healthy three-node cluster.
async fn start_three_nodes(time: SimTime, seed: u64) -> Cluster {
    Cluster::bootstrapped(time, Setup::new(seed, 3)).await
}

fn id(key: &str) -> ObjectId {
    ObjectId::new(Bucket::new("scenarios").unwrap(), Key::new(key.to_owned()).unwrap())
}

async fn put_as(
    cluster: &Cluster,
    node: usize,
    key: &str,
    value: &str,
    options: WriteOptions,
) -> Result<WriteAnswer, Error> {
    cluster.kv(node).unwrap().put(id(key), value.to_owned().into(), options).await
}

async fn put(cluster: &Cluster, node: usize, key: &str, value: &str, w: u8) -> Result<WriteAnswer, Error> {
    put_as(cluster, node, key, value, WriteOptions { w: Level::Count(w), ..WriteOptions::default() }).await
}

async fn replace(cluster: &Cluster, node: usize, key: &str, value: &str, w: u8, context: ContextToken) -> WriteAnswer {
    let options = WriteOptions { w: Level::Count(w), context: Some(context), ..WriteOptions::default() };
    put_as(cluster, node, key, value, options).await.unwrap()
}

async fn get(cluster: &Cluster, node: usize, key: &str, r: u8) -> Result<ReadAnswer, Error> {
    cluster.kv(node).unwrap().get(id(key), ReadOptions { r: Level::Count(r), ..ReadOptions::default() }).await
}

fn values(answer: &ReadAnswer) -> Vec<String> {
    let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
    let mut values: Vec<String> =
        answer.siblings.iter().filter_map(|s| s.value.as_ref()).map(|v| text(&v.bytes)).collect();
    values.sort_unstable();
    values
}

/// Returns the values of the only stored key, and asserts that all replicas are identical.
fn stored(cluster: &Cluster) -> Vec<String> {
    let audits: Vec<_> = (0..3).map(|node| cluster.audit(node)).collect();
    assert!(audits.iter().all(|audit| audit.wrong.is_empty() && audit.records == audits[0].records), "they differ");
    assert_eq!(audits[0].records.len(), 1);
    let object = decode_object(audits[0].records.values().next().unwrap().clone()).unwrap();
    let value = |sibling: &quorate::protocol::causality::Sibling| {
        sibling
            .payloads
            .iter()
            .filter_map(|payload| payload.value.clone())
            .next()
            .map(|v| String::from_utf8(v.to_vec()).unwrap())
    };
    object.siblings().iter().filter_map(value).collect()
}

fn incarnation(cluster: &Cluster, node: usize) -> quorate::protocol::types::Incarnation {
    cluster.node(node).unwrap().replica().identity().incarnation()
}

async fn await_healthy(cluster: &Cluster) {
    assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
    cluster.time().sleep(SECOND).await;
}

async fn await_member_down(cluster: &Cluster, seen_by: usize) {
    let seen = || cluster.node(seen_by).unwrap().status().attention.iter().any(|warning| warning.code == "member_down");
    assert!(cluster.until(5 * SECOND, seen).await, "no member was reported down within five seconds");
}

fn cut_off(cluster: &Cluster, node: usize) {
    let names: Vec<String> = (0..cluster.len()).map(|node| cluster.address(node)).collect();
    let rest: Vec<&str> = (0..cluster.len()).filter(|other| *other != node).map(|other| &names[other][..]).collect();
    cluster.net().partition(&[&names[node][..]], &rest);
}

#[test]
fn bootstrap_forms_one_cluster_in_any_start_order() {
    for (seed, nodes) in [(1, 3), (2, 3), (3, 5), (4, 5)] {
        sim(seed, |time| async move {
            let cluster = Cluster::new(time, Setup::new(seed, nodes));
            let order = Entropy::seeded(seed);
            for node in 0..nodes {
                let node = (node + seed as usize) % nodes;
                cluster.start(node).await.unwrap();
                time.sleep(Duration::from_millis(order.below(900))).await;
            }
            await_healthy(&cluster).await;
            let rings: Vec<_> = (0..nodes).map(|node| cluster.node(node).unwrap().ring()).collect();
            assert!(rings.iter().all(|ring| ring.hash == rings[0].hash && ring.members.len() == nodes));
            cluster.end();
        });
    }
}

#[test]
fn bootstrap_waits_for_all_seed_nodes() {
    sim(1, |time| async move {
        let cluster = Cluster::new(time, Setup::new(1, 3));
        cluster.start(0).await.unwrap();
        cluster.start(1).await.unwrap();
        time.sleep(20 * SECOND).await;
        assert!((0..2).all(|node| matches!(cluster.node(node).unwrap().join_state(), JoinState::Waiting(_))));
        let refused = put(&cluster, 0, "k", "v", 1).await.unwrap_err();
        assert_eq!((refused.code, refused.outcome), (ErrorCode::NotServing, Outcome::NotApplied));
        cluster.start(2).await.unwrap();
        await_healthy(&cluster).await;
        cluster.end();
    });
}

/// Starts a node without seeds, and has it create a cluster while it is cut off.
async fn start_accidental_cluster(cluster: &Cluster, machine: usize) {
    cluster.configure(machine, |config| config.node.seeds.clear());
    cluster.net().partition(&[&cluster.address(machine)], &["n0:7402", "n1:7402", "n2:7402"]);
    cluster.start(machine).await.unwrap();
    assert!(cluster.node(machine).unwrap().init().await.unwrap().created);
    cluster.net().heal();
}

#[test]
fn accidental_new_cluster_stops_serving_when_old_cluster_connects() {
    sim(1, |time| async move {
        let cluster = start_three_nodes(time, 1).await;
        put(&cluster, 0, "k", "kept", 3).await.unwrap();
        cluster.crash(2, CrashKind::PowerCut);
        cluster.disk(2, |disk| disk.wipe());
        start_accidental_cluster(&cluster, 2).await;
        for _process in 0..2 {
            cluster.start(2).await.unwrap();
            let stays_out = || matches!(cluster.node(2).unwrap().join_state(), JoinState::Refused(_));
            assert!(cluster.until(10 * SECOND, stays_out).await, "{:?}", cluster.health_problems());
            let aside = cluster.node(2).unwrap();
            assert!(aside.ready().unwrap_err().contains("second cluster"), "not ready");
            let status = aside.status();
            assert_eq!(status.health, "not_serving");
            let has_warning =
                |what: &str| status.attention.iter().any(|a| a.code == "stays_out" && a.text.contains(what));
            assert!(has_warning("lists n2:7402 as a member") && has_warning("reset the store"), "{status:?}");
            for refused in [
                put(&cluster, 2, "k", "aside", 1).await.map(drop).unwrap_err(),
                get(&cluster, 2, "k", 1).await.map(drop).unwrap_err(),
            ] {
                assert_eq!((refused.code, refused.outcome), (ErrorCode::NotServing, Outcome::NotApplied));
            }
            // The original cluster keeps serving. The next iteration checks that a restart does not clear the refusal.
            assert!((0..2).all(|node| cluster.node(node).unwrap().join_state() == JoinState::Serving));
            assert_eq!(values(&get(&cluster, 0, "k", 2).await.unwrap()), ["kept"]);
            cluster.stop(2).await.unwrap();
        }
        cluster.end();
    });
}

/// A node that bootstrapped its own cluster rejects connections. It is not a member, so its rejection must not block a
/// member's startup.
#[test]
fn accidental_new_cluster_does_not_block_member_startup() {
    sim(1, |time| async move {
        let cluster = start_three_nodes(time, 1).await;
        let join_state = |node: usize| cluster.node(node).unwrap().join_state();
        cluster.crash(1, CrashKind::PowerCut);
        cluster.disk(1, |disk| disk.wipe());
        start_accidental_cluster(&cluster, 1).await;
        assert!(
            cluster.until(10 * SECOND, || matches!(join_state(1), JoinState::Refused(_))).await,
            "{:?}",
            join_state(1)
        );
        cluster.stop(2).await.unwrap();
        cluster.stop(0).await.unwrap();
        cluster.start(0).await.unwrap();
        assert!(cluster.until(10 * SECOND, || join_state(0) == JoinState::Serving).await, "{:?}", join_state(0));
        cluster.end();
    });
}

#[test]
fn with_one_node_down_w2_goes_on_and_w3_is_refused_at_once() {
    sim(2, |time| async move {
        let cluster = start_three_nodes(time, 2).await;
        put(&cluster, 0, "k", "before", 3).await.unwrap();
        cluster.crash(2, CrashKind::PowerCut);
        await_member_down(&cluster, 0).await;
        put(&cluster, 0, "k", "after", 2).await.unwrap();
        assert_eq!(values(&get(&cluster, 0, "k", 2).await.unwrap()), ["after", "before"]);
        let requested_at = time.now();
        let refused = put(&cluster, 0, "k", "never", 3).await.unwrap_err();
        assert_eq!((refused.code, refused.outcome), (ErrorCode::QuorumUnavailable, Outcome::NotApplied));
        assert!(time.now() - requested_at < 50_000, "the write must fail without contacting replicas");
        cluster.start(2).await.unwrap();
        await_healthy(&cluster).await;
        assert_eq!(values(&get(&cluster, 2, "k", 3).await.unwrap()), ["after", "before"]);
        cluster.end();
    });
}

#[test]
fn bootstrap_waits_while_cluster_settings_conflict() {
    sim(3, |time| async move {
        let cluster = Cluster::new(time, Setup::new(3, 3));
        cluster.configure(0, |config| config.cluster.n = 1);
        cluster.start_all().await;
        let waits = || {
            let reason = cluster.node(0).map(|node| node.join_state());
            matches!(reason, Some(JoinState::Waiting(reason)) if reason.contains("n=3") && reason.contains("this node has") && reason.contains("n=1"))
        };
        assert!(cluster.until(10 * SECOND, waits).await, "{:?}", cluster.node(0).map(|node| node.join_state()));
        time.sleep(5 * SECOND).await;
        assert!((0..3).all(|node| cluster.node(node).unwrap().join_state() != JoinState::Serving));

        cluster.stop(0).await.unwrap();
        cluster.configure(0, |_| {});
        cluster.start(0).await.unwrap();
        await_healthy(&cluster).await;
        put(&cluster, 0, "k", "three replicas", 3).await.unwrap();
        cluster.end();
    });
}

#[test]
fn settings_mismatch_after_bootstrap_is_a_warning() {
    sim(3, |time| async move {
        let cluster = start_three_nodes(time, 3).await;
        let texts = |node: usize, code: &str| -> Vec<String> {
            let warnings = cluster.node(node).unwrap().status().attention;
            warnings.into_iter().filter(|a| a.code == code).map(|a| a.text).collect()
        };
        cluster.stop(1).await.unwrap();
        cluster.configure(1, |config| config.cluster.w = Level::One);
        cluster.start(1).await.unwrap();
        let warns = |node: usize, what: &str| texts(node, "settings_differ").iter().any(|text| text.contains(what));
        let seen = || warns(0, "w=one on n1") && warns(2, "w=one on n1") && warns(1, "w=quorum on n0");
        assert!(cluster.until(10 * SECOND, seen).await, "{:?}", cluster.health_problems());
        put(&cluster, 1, "k", "still one cluster", 3).await.unwrap();

        cluster.stop(1).await.unwrap();
        cluster.configure(1, |config| config.cluster.n = 2);
        cluster.start(1).await.unwrap();
        let seen = || warns(1, "n is 2 on this node but is ignored: the cluster was created with 3") && warns(0, "n=2");
        assert!(cluster.until(10 * SECOND, seen).await, "{:?}", cluster.health_problems());
        put(&cluster, 1, "k", "still three replicas", 3).await.unwrap();

        cluster.stop(1).await.unwrap();
        cluster.configure(1, |_| {});
        cluster.start(1).await.unwrap();
        await_healthy(&cluster).await;
        cluster.end();
    });
}

/// Shrinks a disk until free space is below the reserve but still enough for deletes.
fn fill(cluster: &Cluster, node: usize) {
    cluster.disk(node, |disk| disk.limit(Some(1 << 40)));
    let space = cluster.node(node).unwrap().replica().storage().space().unwrap();
    cluster.disk(node, |disk| disk.limit(Some((space.total - space.free) * 100 / 97)));
}

#[test]
fn full_disk_accepts_only_deletes_until_space_is_freed() {
    sim(4, |time| async move {
        let cluster = start_three_nodes(time, 4).await;
        put(&cluster, 0, "big", &"x".repeat(300_000), 3).await.unwrap();
        put(&cluster, 0, "k", "v", 3).await.unwrap();
        let delete = async |node: usize, key: &str| {
            let options = WriteOptions { w: Level::Count(3), ..WriteOptions::default() };
            cluster.kv(node).unwrap().delete(id(key), options).await
        };
        let warns = |node: usize, what: &str| {
            let warnings = cluster.node(node).unwrap().status().attention;
            warnings.iter().any(|a| a.code == "deletes_only" && a.text.contains(what))
        };
        let metric = |node: usize, line: &str| cluster.node(node).unwrap().metrics_text().lines().any(|l| l == line);

        fill(&cluster, 0);
        let seen =
            || warns(0, "are reserved") && warns(1, "n0 accepts no new values") && warns(2, "n0 accepts no new values");
        assert!(cluster.until(5 * SECOND, seen).await, "{:?}", cluster.health_problems());
        assert!(metric(0, "quorate_deletes_only 1") && metric(1, "quorate_deletes_only 0"));
        // The full node forwards writes and receives no copies.
        put(&cluster, 0, "new", "v", 2).await.unwrap();
        let requested_at = time.now();
        let refused = put(&cluster, 1, "new", "w", 3).await.unwrap_err();
        assert_eq!((refused.code, refused.outcome), (ErrorCode::DiskFull, Outcome::NotApplied));
        assert!(refused.detail.contains("space on n0 is reserved") && time.now() - requested_at < 50_000, "{refused}");
        assert_eq!(cluster.audit(0).records.len(), 2);
        // It also forwards a blind delete, since it cannot supersede values that it lacks.
        put(&cluster, 1, "unknown here", "v", 2).await.unwrap();
        delete(0, "unknown here").await.unwrap();
        assert!(get(&cluster, 1, "unknown here", 2).await.unwrap().siblings.is_empty());
        // Reads and deletes still work. The full node accepts read repair, because that data was acknowledged.
        cluster.stop(2).await.unwrap();
        await_member_down(&cluster, 1).await;
        assert_eq!(
            values(&get(&cluster, 1, "new", 2).await.unwrap()),
            ["v"],
            "the full node must accept read repair to complete the quorum"
        );
        // Otherwise n0 would report the stopped process as up.
        await_member_down(&cluster, 0).await;
        cluster.start(2).await.unwrap();
        let sees_all = |node| cluster.node(node).unwrap().status().members.iter().all(|member| member.state == "up");
        assert!(cluster.until(10 * SECOND, || (0..3).all(sees_all)).await);
        assert_eq!(values(&get(&cluster, 0, "new", 2).await.unwrap()), ["v"]);
        delete(0, "k").await.unwrap();
        assert!(get(&cluster, 1, "k", 3).await.unwrap().siblings.is_empty());

        (1..3).for_each(|node| fill(&cluster, node));
        assert!(cluster.until(5 * SECOND, || (0..3).all(|node| warns(node, "are reserved"))).await);
        for node in 0..3 {
            let refused = put(&cluster, node, "new", "w", 1).await.unwrap_err();
            assert_eq!((refused.code, refused.outcome), (ErrorCode::DiskFull, Outcome::NotApplied));
        }
        assert_eq!(values(&get(&cluster, 1, "new", 2).await.unwrap()), ["v"]);

        // Deleting frees space, and writes resume without a restart.
        delete(0, "big").await.unwrap();
        await_healthy(&cluster).await;
        put(&cluster, 0, "new", "w", 3).await.unwrap();
        assert_eq!(values(&get(&cluster, 0, "new", 3).await.unwrap()), ["v", "w"]);
        assert!((0..3).all(|node| !cluster.node(node).unwrap().replica().health().is_read_only()));
        cluster.end();
    });
}

/// Runs the end-of-run checks and the lost-write checker.
async fn check_history(cluster: &Cluster, runner: &workload::Runner, seed: u64) -> Vec<Violation> {
    let mut violations = finish(cluster, runner, &Entropy::seeded(seed)).await;
    violations.extend(lost::check(&runner.recorder.lines()));
    violations
}

#[test]
fn all_three_lose_power_under_load_and_nothing_acknowledged_is_lost() {
    for seed in scenario_seeds(5) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup { lag: 0.5, ..Setup::new(seed, 3) }).await;
            let runner = runner(&cluster);
            let think = Duration::from_millis(20);
            let options = workload::Options {
                clients: 8,
                nodes: 3,
                steps: 200,
                n: 3,
                strict: true,
                least_w: 1,
                one: false,
                least_r: 1,
                latest: false,
                think,
            };
            let plan = Plan::generate(seed, &options);
            let load = futures_util::future::join_all(
                plan.clients.iter().enumerate().map(|(client, steps)| runner.client(client as u32, steps)),
            );
            let nemesis = async {
                time.sleep(2 * SECOND).await;
                (0..3).for_each(|node| cluster.crash(node, CrashKind::PowerCut));
                time.sleep(SECOND).await;
                cluster.start_all().await;
            };
            futures_util::future::join(load, nemesis).await;
            let acknowledged = runner.recorder.lines().len();
            assert!(acknowledged > 1000, "{acknowledged}");
            assert_eq!(check_history(&cluster, &runner, seed).await, []);
            cluster.end();
        });
    }
}

#[test]
fn concurrent_writes_create_siblings_and_one_write_resolves_them() {
    sim(3, |time| async move {
        let cluster = start_three_nodes(time, 3).await;
        let first = put(&cluster, 0, "k", "base", 2).await.unwrap().context.unwrap();
        // Use W = 3 so that the next coordinator already has this sibling.
        replace(&cluster, 1, "k", "left", 3, first.clone()).await;
        let second = replace(&cluster, 2, "k", "right", 2, first).await;
        assert_eq!((second.sibling_count, second.context), (2, None));
        let both = get(&cluster, 0, "k", 2).await.unwrap();
        assert_eq!(values(&both), ["left", "right"]);
        let settled = replace(&cluster, 1, "k", "both", 3, both.context).await;
        assert_eq!(settled.sibling_count, 1);
        assert_eq!(stored(&cluster), ["both"]);
        cluster.end();
    });
}

#[test]
fn a_hundred_clients_that_read_modify_and_write_lose_no_element() {
    sim(4, |time| async move {
        let cluster = start_three_nodes(time, 4).await;
        let order = Entropy::seeded(4);
        let starts: Vec<u64> = (0..100).map(|_| order.below(3_000)).collect();
        let client = |number: usize| {
            let (cluster, start) = (&cluster, starts[number]);
            async move {
                time.sleep(Duration::from_millis(start)).await;
                loop {
                    let read = get(cluster, number % 3, "k", 2).await.unwrap();
                    assert!(read.siblings.len() <= 100, "more siblings than clients");
                    let mut set = elements(&read);
                    set.insert(number.to_string());
                    let union = set.into_iter().collect::<Vec<_>>().join(",");
                    let options = WriteOptions { context: Some(read.context), ..WriteOptions::default() };
                    match put_as(cluster, (number + 1) % 3, "k", &union, options).await {
                        Ok(_) => return,
                        Err(full) => assert_eq!(full.code, ErrorCode::TooManySiblings),
                    }
                }
            }
        };
        futures_util::future::join_all((0..100).map(client)).await;
        let all: std::collections::BTreeSet<String> = (0..100).map(|number| number.to_string()).collect();
        assert_eq!(elements(&get(&cluster, 0, "k", 3).await.unwrap()), all);
        cluster.end();
    });
}

fn elements(read: &ReadAnswer) -> std::collections::BTreeSet<String> {
    values(read).iter().flat_map(|value| value.split(',')).map(str::to_owned).collect()
}

#[test]
fn blind_put_returns_no_context_for_unseen_siblings() {
    sim(5, |time| async move {
        let cluster = start_three_nodes(time, 5).await;
        put(&cluster, 0, "k", "theirs", 2).await.unwrap();
        let mine = put(&cluster, 1, "k", "mine", 2).await.unwrap();
        assert_eq!((mine.sibling_count, mine.context), (2, None));
        let body = WriteOptions { return_body: true, ..WriteOptions::default() };
        let shown = put_as(&cluster, 2, "k", "third", body).await.unwrap();
        assert_eq!(shown.siblings.unwrap().len(), 3);
        replace(&cluster, 2, "k", "all three", 3, shown.context.unwrap()).await;
        assert_eq!(stored(&cluster), ["all three"]);
        cluster.end();
    });
}

/// Covers riak_kv#679, case 1.
#[test]
fn coordinator_with_corrupt_copy_does_not_supersede_earlier_write() {
    for seed in scenario_seeds(8) {
        sim(seed, |time| async move {
            let cluster = start_three_nodes(time, seed).await;
            put(&cluster, 0, "k", "first", 3).await.unwrap();
            assert!(cluster.damage(0, seed).is_some());
            let again = put(&cluster, 0, "k", "second", 2).await;
            let expected: &[&str] = match again {
                Ok(_) => &["first", "second"],
                Err(error) => {
                    assert_eq!(error.outcome, Outcome::NotApplied, "{error:?}");
                    &["first"]
                }
            };
            await_healthy(&cluster).await;
            for node in 0..3 {
                assert_eq!(values(&get(&cluster, node, "k", 3).await.unwrap()), expected);
            }
            put(&cluster, 0, "k", "third", 3).await.unwrap();
            assert!(stored(&cluster).contains(&"first".to_owned()));
            cluster.end();
        });
    }
}

/// Covers riak_kv#679, case 5: two processes with one identity.
#[test]
fn a_copied_directory_beside_its_original_is_refused() {
    sim(6, |time| async move {
        let cluster = start_three_nodes(time, 6).await;
        put(&cluster, 0, "k", "before", 3).await.unwrap();
        let copy = cluster.disk(0, |disk| {
            disk.keep_copy();
            disk.copy().cloned().unwrap()
        });
        let clone = cluster.add_machine(Some(&copy));
        cluster.start(clone).await.unwrap();
        time.sleep(20 * SECOND).await;
        let join_state = cluster.node(clone).unwrap().join_state();
        assert!(matches!(&join_state, JoinState::Waiting(_) | JoinState::Refused(_)), "{join_state:?}");
        let refused = put(&cluster, clone, "k", "from the twin", 1).await.unwrap_err();
        assert_eq!((refused.code, refused.outcome), (ErrorCode::NotServing, Outcome::NotApplied));
        for node in 0..3 {
            put(&cluster, node, "k", &format!("after {node}"), 3).await.unwrap();
        }
        assert_eq!(values(&get(&cluster, 0, "k", 3).await.unwrap()), ["after 0", "after 1", "after 2", "before"]);
        cluster.end();
    });
}

/// A refused node must not treat its peers' later silence as admission.
#[test]
fn refused_copy_stays_refused_when_isolated() {
    sim(6, |time| async move {
        let cluster = start_three_nodes(time, 6).await;
        let copy = cluster.disk(0, |disk| disk.snapshot());
        let clone = cluster.add_machine(Some(&copy));
        cluster.start(clone).await.unwrap();
        let join_state = || cluster.node(clone).unwrap().join_state();
        let refused =
            |join_state: &JoinState| matches!(join_state, JoinState::Waiting(reason) if reason.contains("is a copy"));
        assert!(cluster.until(10 * SECOND, || refused(&join_state())).await, "{:?}", join_state());
        cut_off(&cluster, clone);
        let is_serving = || !refused(&join_state()) || cluster.node(clone).unwrap().replica().identity().may_vote();
        assert!(!cluster.until(10 * SECOND, is_serving).await, "{:?}", join_state());
        cluster.end();
    });
}

#[test]
fn restored_directory_gets_new_incarnation() {
    sim(7, |time| async move {
        let cluster = start_three_nodes(time, 7).await;
        put(&cluster, 0, "k", "one", 3).await.unwrap();
        cluster.stop(0).await.unwrap();
        cluster.disk(0, quorate::sim::disk::SimDisk::keep_copy);
        cluster.start(0).await.unwrap();
        await_healthy(&cluster).await;
        let original = incarnation(&cluster, 0);
        put(&cluster, 0, "k", "two", 2).await.unwrap();
        cluster.stop(0).await.unwrap();
        cluster.disk(0, |disk| disk.roll_back());
        cluster.start(0).await.unwrap();
        await_healthy(&cluster).await;
        assert_ne!(incarnation(&cluster, 0), original, "a clean-shutdown marker does not rule out a rollback");
        put(&cluster, 0, "k", "three", 3).await.unwrap();
        assert_eq!(values(&get(&cluster, 0, "k", 3).await.unwrap()), ["one", "three", "two"]);
        cluster.end();
    });
}

#[test]
fn a_clean_stop_keeps_the_incarnation_and_a_crash_does_not() {
    sim(8, |time| async move {
        let cluster = start_three_nodes(time, 8).await;
        put(&cluster, 0, "k", "v", 3).await.unwrap();
        let before = incarnation(&cluster, 0);
        cluster.stop(0).await.unwrap();
        cluster.start(0).await.unwrap();
        await_healthy(&cluster).await;
        assert_eq!(incarnation(&cluster, 0), before);
        cluster.crash(0, CrashKind::Killed);
        cluster.start(0).await.unwrap();
        await_healthy(&cluster).await;
        assert_ne!(incarnation(&cluster, 0), before);
        cluster.end();
    });
}

#[test]
fn rolled_back_replica_is_excluded_from_quorums_until_resynced() {
    for seed in scenario_seeds(5) {
        sim(seed, |time| async move {
            let cluster = start_three_nodes(time, seed).await;
            cluster.stop(0).await.unwrap();
            cluster.disk(0, quorate::sim::disk::SimDisk::keep_copy);
            cluster.start(0).await.unwrap();
            await_healthy(&cluster).await;
            cut_off(&cluster, 2);
            for key in 0..8 {
                put(&cluster, 0, &format!("k{key}"), "v", 2).await.unwrap();
            }
            cluster.crash(0, CrashKind::Killed);
            cluster.disk(0, |disk| disk.roll_back());
            cluster.start(0).await.unwrap();
            time.sleep(5 * SECOND).await;
            let node = cluster.node(0).unwrap();
            assert!(
                !node.replica().health().unsynced().is_empty(),
                "the replica must stay unsynced while an owner is unreachable"
            );
            assert!(node.metrics().replica.rollback_proofs.get() > 0);
            // Only n1 can count toward the quorum, so the read must fail rather than return "not found".
            assert!(get(&cluster, 1, "k0", 2).await.is_err());
            cluster.net().heal();
            await_healthy(&cluster).await;
            for key in 0..8 {
                for node in 0..3 {
                    assert_eq!(values(&get(&cluster, node, &format!("k{key}"), 2).await.unwrap()), ["v"]);
                }
            }
            cluster.end();
        });
    }
}

/// No peer has seen a later run than the copy's, so the rollback goes undetected. Reads may be stale until they include
/// more replicas, but no write is lost.
#[test]
fn rollback_within_one_process_run_loses_nothing() {
    sim(9, |time| async move {
        let cluster = start_three_nodes(time, 9).await;
        cluster.disk(0, quorate::sim::disk::SimDisk::keep_copy);
        put(&cluster, 0, "k", "v", 2).await.unwrap();
        let before = incarnation(&cluster, 0);
        cluster.crash(0, CrashKind::Killed);
        cluster.disk(0, |disk| disk.roll_back());
        cluster.start(0).await.unwrap();
        await_healthy(&cluster).await;
        assert_ne!(incarnation(&cluster, 0), before);
        put(&cluster, 0, "k", "w", 2).await.unwrap();
        assert_eq!(values(&get(&cluster, 0, "k", 3).await.unwrap()), ["v", "w"]);
        cluster.end();
    });
}

#[test]
fn unadmitted_wiped_node_never_counts_toward_reads() {
    sim(10, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup { auto_join: false, ..Setup::new(10, 3) }).await;
        cut_off(&cluster, 2);
        for key in 0..8 {
            put(&cluster, 0, &format!("k{key}"), "v", 2).await.unwrap();
        }
        cluster.crash(0, CrashKind::PowerCut);
        cluster.disk(0, |disk| disk.wipe());
        cluster.start(0).await.unwrap();
        cluster.net().heal();
        time.sleep(20 * SECOND).await;
        let join_state = cluster.node(0).unwrap().join_state();
        assert!(matches!(join_state, JoinState::Waiting(_) | JoinState::Refused(_)), "{join_state:?}");
        for key in 0..8 {
            for node in [1, 2] {
                assert_eq!(values(&get(&cluster, node, &format!("k{key}"), 2).await.unwrap()), ["v"]);
            }
        }
        let all = get(&cluster, 1, "k0", 3).await.unwrap_err();
        assert_eq!(all.code, ErrorCode::QuorumUnavailable);
        cluster.end();
    });
}

#[test]
fn node_with_skewed_clock_forwards_writes_until_corrected() {
    for millis in [5_000, -5_000] {
        sim(11, |time| async move {
            let cluster = start_three_nodes(time, 11).await;
            let barred = || cluster.node(0).unwrap().replica().identity().write_block_reason();
            cluster.clock(0).jump(millis);
            assert!(cluster.until(5 * SECOND, || barred() == Some(WriteBlockReason::ClockDrift)).await);
            let minted = cluster.node(0).unwrap().metrics().replica.minted.get();
            put(&cluster, 0, "k", "handed over", 3).await.unwrap();
            assert_eq!(cluster.node(0).unwrap().metrics().replica.minted.get(), minted);
            let before = incarnation(&cluster, 0);
            cluster.clock(0).correct();
            assert!(cluster.until(5 * SECOND, || barred().is_none()).await);
            assert_eq!(
                incarnation(&cluster, 0) != before,
                millis > 0,
                "only a clock that was ahead requires a new incarnation"
            );
            put(&cluster, 0, "k", "its own", 3).await.unwrap();
            assert_eq!(cluster.node(0).unwrap().metrics().replica.minted.get(), minted + 1);
            cluster.end();
        });
    }
}

#[test]
fn clock_corrected_while_stopped_resets_timestamps() {
    sim(11, |time| async move {
        let cluster = start_three_nodes(time, 11).await;
        let ahead = async |key: &str| {
            put(&cluster, 0, key, "v", 3).await.unwrap();
            let minted = get(&cluster, 0, key, 3).await.unwrap().siblings[0].dot.stamp.wall().0;
            minted.saturating_sub(cluster.clock(1).wall().0)
        };
        cluster.clock(0).jump(3_600_000);
        // Write before the skew is detected.
        assert!(ahead("early").await > 3_500_000);
        let before = incarnation(&cluster, 0);
        cluster.stop(0).await.unwrap();
        cluster.clock(0).correct();
        cluster.start(0).await.unwrap();
        assert!(cluster.until(20 * SECOND, || incarnation(&cluster, 0) != before).await);
        await_healthy(&cluster).await;
        assert!(ahead("late").await < 1_000);
        cluster.end();
    });
}

#[test]
fn writes_are_rejected_when_all_owner_clocks_are_skewed() {
    sim(12, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(12, 5)).await;
        for node in 0..5 {
            cluster.clock(node).jump(400 * node as i64);
        }
        time.sleep(5 * SECOND).await;
        let mints = |node: usize| cluster.node(node).unwrap().replica().identity().write_block_reason().is_none();
        assert_eq!(
            (0..5).filter(|node| mints(*node)).collect::<Vec<_>>(),
            [2],
            "only the node with the median clock may assign dots"
        );
        let mut refused = 0;
        for key in 0..40 {
            let key = format!("k{key}");
            let owners = cluster.node(0).unwrap().owners(&id(&key)).unwrap().owners;
            let coordinator = owners[0].node.trim_start_matches('n').parse::<usize>().unwrap();
            let wrote = put(&cluster, coordinator, &key, "v", 2).await;
            if owners.iter().any(|owner| owner.node == "n2") {
                wrote.unwrap();
            } else {
                let error = wrote.unwrap_err();
                assert_eq!((error.code, error.outcome), (ErrorCode::ClockDrift, Outcome::NotApplied));
                refused += 1;
            }
        }
        assert!(refused > 0);
        (0..5).for_each(|node| cluster.clock(node).correct());
        await_healthy(&cluster).await;
        put(&cluster, 0, "k0", "again", 3).await.unwrap();
        cluster.end();
    });
}

#[test]
fn a_write_repeated_through_another_node_is_one_version() {
    sim(13, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(13, 5)).await;
        let once = || WriteOptions { idempotency_key: Some(Bytes::from_static(b"k-1")), ..WriteOptions::default() };
        for key in ["a", "b", "c"] {
            let mut dots = Vec::new();
            for node in 0..5 {
                let answer = put_as(&cluster, node, key, "v", once()).await.unwrap();
                assert_eq!((answer.replayed, answer.sibling_count), (node > 0, 1), "through n{node}");
                dots.push(get(&cluster, node, key, 2).await.unwrap().siblings[0].dot);
            }
            assert!(dots.iter().all(|dot| *dot == dots[0]));
            let other = put_as(&cluster, 4, key, "something else", once()).await.unwrap_err();
            assert_eq!((other.code, other.outcome), (ErrorCode::IdempotencyReused, Outcome::NotApplied));
        }
        cluster.end();
    });
}

/// W owners are up, fewer than a majority. The retry goes to an owner that has not received the write.
#[test]
fn a_write_repeated_while_no_quorum_is_up_is_one_version() {
    sim(13, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup { n: 5, ..Setup::new(13, 5) }).await;
        let once = || {
            let idempotency_key = Some(Bytes::from_static(b"k-1"));
            WriteOptions { w: Level::Two, idempotency_key, ..WriteOptions::default() }
        };
        let (from, to) = (cluster.address(0), cluster.address(1));
        let never = Link { delay_min: 3_600 * SECOND, delay_max: 3_600 * SECOND, reorder: 1.0, ..Link::default() };
        cluster.net().set_link(&from, &to, Some(never));
        put_as(&cluster, 0, "k", "v", once()).await.unwrap();
        cluster.net().set_link(&from, &to, None);
        (2..5).for_each(|node| cluster.crash(node, CrashKind::Killed));
        let downs = |node: usize| {
            let warnings = cluster.node(node).unwrap().status().attention;
            warnings.iter().filter(|warning| warning.code == "member_down").count()
        };
        // Retry before the undelivered write times out and becomes a hint.
        assert!(cluster.until(4 * SECOND, || downs(0) == 3 && downs(1) == 3).await);
        let again = put_as(&cluster, 1, "k", "v", once()).await.unwrap();
        assert_eq!((again.replayed, again.sibling_count), (true, 1));
        cluster.end();
    });
}

#[test]
fn forwarded_read_tries_next_owner_before_deadline() {
    sim(13, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(13, 5)).await;
        put(&cluster, 0, "k", "v", 3).await.unwrap();
        let owners = cluster.node(0).unwrap().owners(&id("k")).unwrap().owners;
        let owners: Vec<usize> = owners.iter().map(|owner| machine(&owner.node)).collect();
        let coordinator = (0..5).find(|node| !owners.contains(node)).unwrap();
        // Equally close owners are tried in preference order.
        for awake in owners.iter().rev() {
            let silent = || owners.iter().filter(|node| *node != awake);
            silent().for_each(|node| cluster.pause(*node));
            let found = get(&cluster, coordinator, "k", 1).await;
            silent().for_each(|node| cluster.resume(*node));
            assert_eq!(values(&found.unwrap()), ["v"], "n{awake} answers");
            await_healthy(&cluster).await;
        }
        cluster.end();
    });
}

#[test]
fn corrupt_copy_is_excluded_from_quorum_and_refetched() {
    sim(14, |time| async move {
        let cluster = start_three_nodes(time, 14).await;
        cut_off(&cluster, 2);
        put(&cluster, 0, "k", "v", 2).await.unwrap();
        assert!(cluster.damage(0, 0).is_some());
        // n0's copy is corrupt and n2 is unreachable, which leaves no quorum.
        assert!(get(&cluster, 1, "k", 2).await.is_err());
        assert_eq!(cluster.node(0).unwrap().replica().health().quarantined().len(), 1);
        cluster.net().heal();
        await_healthy(&cluster).await;
        for node in 0..3 {
            assert_eq!(values(&get(&cluster, node, "k", 3).await.unwrap()), ["v"]);
        }
        assert_eq!(stored(&cluster), ["v"]);
        cluster.end();
    });
}

#[test]
fn os_durability_requires_resync_after_power_loss() {
    for seed in scenario_seeds(5) {
        sim(seed, |time| async move {
            let cluster =
                Cluster::bootstrapped(time, Setup { durability: Durability::Os, ..Setup::new(seed, 3) }).await;
            cut_off(&cluster, 2);
            for key in 0..8 {
                put(&cluster, 0, &format!("k{key}"), "v", 2).await.unwrap();
            }
            assert!(cluster.disk(0, |disk| disk.unsynced()) > 0, "there is something to lose");
            cluster.crash(0, CrashKind::PowerCut);
            cluster.start(0).await.unwrap();
            time.sleep(5 * SECOND).await;
            let unsynced = || cluster.node(0).unwrap().replica().health().unsynced().len();
            assert_eq!(unsynced(), 16, "all partitions must stay unsynced while an owner is unreachable");
            cluster.crash(0, CrashKind::Killed);
            cluster.start(0).await.unwrap();
            assert_eq!(unsynced(), 16, "the unsynced state must survive a restart");
            cluster.net().heal();
            await_healthy(&cluster).await;
            assert_eq!(cluster.audit(0).records.len(), 8, "the resync must restore all records");
            cluster.end();
        });
    }
}

/// An unsynced node answers heartbeats, so counting only live nodes would wrongly report a drain as safe.
#[test]
fn drain_check_does_not_count_unsynced_replicas() {
    sim(1, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup { durability: Durability::Os, ..Setup::new(1, 3) }).await;
        await_healthy(&cluster).await;
        let risks = || cluster.node(1).unwrap().drain_view().risks;
        assert_eq!(risks(), [""; 0]);
        // n0 must resync from n2, which it cannot reach.
        cluster.net().partition(&[&cluster.address(0)], &[&cluster.address(2)]);
        cluster.crash(0, CrashKind::PowerCut);
        cluster.start(0).await.unwrap();
        time.sleep(5 * SECOND).await;
        assert!(!cluster.node(0).unwrap().replica().health().unsynced().is_empty(), "n0 must be unsynced");
        let reported = risks();
        assert!(reported.iter().any(|risk| risk.contains("1 of 3 replicas would be left")), "{reported:?}");
        assert!(reported.iter().any(|risk| risk.contains("still syncing")), "{reported:?}");
        cluster.net().heal();
        await_healthy(&cluster).await;
        assert_eq!(risks(), [""; 0]);
        cluster.end();
    });
}

/// Partitions must be marked unsynced before the new boot is recorded. Otherwise a start that fails in between hides
/// the power cut from the next start.
#[test]
fn a_start_that_fails_after_a_power_cut_does_not_forget_the_power_cut() {
    for seed in scenario_seeds(12) {
        sim(seed, |time| async move {
            let cluster =
                Cluster::bootstrapped(time, Setup { durability: Durability::Os, ..Setup::new(seed, 3) }).await;
            cut_off(&cluster, 0);
            cluster.crash(0, CrashKind::PowerCut);
            cluster.disk(0, |disk| disk.fail());
            assert!(cluster.start(0).await.is_err());
            cluster.disk(0, |disk| disk.heal());
            cluster.start(0).await.unwrap();
            assert_eq!(cluster.node(0).unwrap().replica().health().unsynced().len(), 16);
            cluster.end();
        });
    }
}

#[test]
fn write_delayed_by_partition_does_not_resurrect_old_value() {
    for seed in scenario_seeds(10) {
        sim(seed, |time| async move {
            let cluster = start_three_nodes(time, seed).await;
            cluster.net().set_base(Link { hold: 1.0, late_max: 3 * SECOND, ..Link::default() });
            cluster.net().cut(&cluster.address(0), &cluster.address(1));
            let old = put(&cluster, 0, "k", "old", 2).await.unwrap().context.unwrap();
            let new = replace(&cluster, 2, "k", "new", 2, old).await;
            assert_eq!(new.sibling_count, 1);
            cluster.net().heal();
            time.sleep(10 * SECOND).await;
            assert!(cluster.net().stats().held > 0, "no frame was delayed");
            await_healthy(&cluster).await;
            assert_eq!(values(&get(&cluster, 1, "k", 3).await.unwrap()), ["new"]);
            assert_eq!(stored(&cluster), ["new"]);
            cluster.end();
        });
    }
}
