//! Session guarantees (I-SESSION). A request with a session token (floor) sees the session's writes through any node or
//! fails explicitly. Data that no longer exists does not fail a session. Injected bugs validate each rule of the
//! session checker.

use std::sync::Arc;
use std::time::Duration;

use quorate::kv::{
    Error, ErrorCode, FloorToken, Kv, KvWrapper, Lifetime, Outcome, ReadAnswer, ReadOptions, WriteAnswer, WriteOptions,
    WriteRequest,
};
use quorate::node::Node;
use quorate::platform::env::{BoxFuture, Bug};
use quorate::protocol::quorum::Level;
use quorate::protocol::types::{Bucket, ObjectId};
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup, TokenDecoder};
use quorate::sim::drive::{Options, RunScenario, run};
use quorate::sim::faults::SimFaultKind;
use quorate::sim::layouts::settled;
use quorate::sim::net::{CrashKind, Link};
use quorate::sim::workload::Decode as _;

use crate::harness::{
    SECOND, id, kill_and_wait, owners_and_fallbacks, put as put_sloppily, restart_and_converge, sim, start_cluster,
    values,
};
use crate::sweep::scenario_seeds;

fn one() -> ReadOptions {
    ReadOptions { r: Level::One, explain: true, ..ReadOptions::default() }
}

async fn put(cluster: &Cluster, machine: usize, value: &str, floor: Option<FloorToken>) -> Result<WriteAnswer, Error> {
    let options = WriteOptions { w: Level::One, floor, return_body: true, ..WriteOptions::default() };
    cluster.kv(machine).unwrap().put(id("k"), value.to_owned().into(), options).await
}

async fn read(cluster: &Cluster, machine: usize, floor: Option<FloorToken>) -> Result<ReadAnswer, Error> {
    cluster.kv(machine).unwrap().get(id("k"), ReadOptions { floor, ..one() }).await
}

/// Delays messages from `from` to the given nodes by an hour.
fn mute(cluster: &Cluster, from: usize, to: &[usize]) {
    let never = Link { delay_min: 3_600 * SECOND, delay_max: 3_600 * SECOND, reorder: 1.0, ..Link::default() };
    for to in to {
        cluster.net().set_link(&cluster.address(from), &cluster.address(*to), Some(never.clone()));
    }
}

/// Writes a value that reaches only n0, then restores the links.
async fn written_on_one(cluster: &Cluster) -> WriteAnswer {
    put(cluster, 0, "before", None).await.unwrap();
    cluster.time().sleep(SECOND).await;
    mute(cluster, 0, &[1, 2]);
    let wrote = put(cluster, 0, "mine", None).await.unwrap();
    for to in [1, 2] {
        cluster.net().set_link(&cluster.address(0), &cluster.address(to), None);
    }
    wrote
}

#[test]
fn session_read_finds_write_stored_on_one_replica() {
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup { hints: false, ..Setup::new(seed, 3) }).await;
            let wrote = written_on_one(&cluster).await;
            for at in [1, 2] {
                let options = ReadOptions { repair: Some(quorate::kv::RepairMode::Off), ..one() };
                let kv = cluster.kv(at).unwrap();
                let stale = kv.get(id("k"), options.clone()).await.unwrap();
                assert_eq!(values(&stale), ["before"], "without a session token n{at} must return its local copy");
                assert!(!stale.explain.unwrap().widened);
                let floor = Some(wrote.floor.clone());
                let found = kv.get(id("k"), ReadOptions { floor, ..options }).await.unwrap();
                assert_eq!(values(&found), ["before", "mine"]);
                assert!(found.explain.unwrap().widened, "explain must report the widened read");
                assert_eq!(cluster.node(at).unwrap().metrics().sessions.widened.get(), 1);
            }
            cluster.end();
        });
    }
}

#[test]
fn session_write_includes_versions_the_session_has_seen() {
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup { hints: false, ..Setup::new(seed, 3) }).await;
            let wrote = written_on_one(&cluster).await;
            let blind = put(&cluster, 1, "blind", None).await.unwrap();
            assert_eq!(blind.sibling_count, 2, "a blind write sees only the coordinator's copy");
            let after = put(&cluster, 2, "after", Some(wrote.floor.clone())).await.unwrap();
            let shown = values(&ReadAnswer {
                siblings: after.siblings.unwrap(),
                ..read(&cluster, 2, Some(after.floor.clone())).await.unwrap()
            });
            assert!(shown.contains(&"mine".to_owned()) && shown.contains(&"after".to_owned()), "{shown:?}");
            let (seen, before) = (
                TokenDecoder::default().floor(&id("k"), &after.floor),
                TokenDecoder::default().floor(&id("k"), &wrote.floor),
            );
            assert!(seen.unwrap().covers_all(&before.unwrap()));
            cluster.end();
        });
    }
}

#[test]
fn session_waits_or_fails_while_only_copy_is_unreachable() {
    for seed in scenario_seeds(4) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup { hints: false, ..Setup::new(seed, 3) }).await;
            let wrote = written_on_one(&cluster).await;
            let (alone, rest) = (cluster.address(0), [cluster.address(1), cluster.address(2)]);
            cluster.net().partition(&[&alone], &[&rest[0], &rest[1]]);
            let unmet = read(&cluster, 1, Some(wrote.floor.clone())).await.unwrap_err();
            assert_eq!(unmet.code, ErrorCode::SessionUnmet, "{unmet:?}");
            let unwritten = put(&cluster, 2, "after", Some(wrote.floor.clone())).await.unwrap_err();
            assert_eq!((unwritten.code, unwritten.outcome), (ErrorCode::SessionUnmet, Outcome::NotApplied));
            // A read with a long enough timeout waits for the network to heal.
            let options = ReadOptions { floor: Some(wrote.floor.clone()), timeout: 30 * SECOND, ..one() };
            let kv = cluster.kv(1).unwrap();
            let waits = kv.get(id("k"), options);
            let heals = async {
                time.sleep(5 * SECOND).await;
                cluster.net().heal();
            };
            let (found, ()) = futures_util::future::join(waits, heals).await;
            let found = found.unwrap();
            assert!(values(&found).contains(&"mine".to_owned()), "{:?}", values(&found));
            assert!(!values(&found).contains(&"after".to_owned()), "a rejected write was stored");
            cluster.end();
        });
    }
}

/// Once the only disk with a write is replaced, both strict and sloppy session reads stop waiting for it.
#[test]
fn permanently_lost_write_does_not_block_session() {
    for seed in scenario_seeds(2) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup { hints: false, ..Setup::new(seed, 3) }).await;
            let wrote = written_on_one(&cluster).await;
            cluster.crash(0, CrashKind::Killed);
            cluster.disk(0, |disk| disk.wipe());
            cluster.start(0).await.unwrap();
            settled(&cluster, 120 * SECOND).await.unwrap_or_else(|reason| panic!("{reason}"));
            for sloppy in [false, true] {
                let options = ReadOptions { floor: Some(wrote.floor.clone()), sloppy, ..one() };
                let found = cluster.kv(1).unwrap().get(id("k"), options).await.unwrap();
                assert_eq!(values(&found), ["before"], "sloppy {sloppy}");
            }
            cluster.end();
        });
    }
}

#[test]
fn expired_or_purged_write_does_not_block_session() {
    for seed in scenario_seeds(2) {
        sim(seed, |time| async move {
            let cluster = Cluster::bootstrapped(time, Setup::new(seed, 3)).await;
            let ttl = Lifetime::For(10 * SECOND);
            let options = WriteOptions { ttl, ..WriteOptions::default() };
            let wrote = cluster.kv(0).unwrap().put(id("k"), "soon gone".into(), options).await.unwrap();
            let records = || (0..3).map(|at| cluster.audit(at).records.len()).sum::<usize>();
            assert!(cluster.until(3 * 3_600 * SECOND, || records() == 0).await, "it is dropped everywhere");
            for index in 0..3 {
                let gone = read(&cluster, index, Some(wrote.floor.clone())).await.unwrap();
                assert_eq!(values(&gone), [""; 0]);
            }
            let gone = (0..3).map(|machine| cluster.node(machine).unwrap().metrics().sessions.gone.get()).sum::<u64>();
            assert_eq!(gone, 3);
            let after = put(&cluster, 1, "after", Some(wrote.floor.clone())).await.unwrap();
            assert_eq!(after.sibling_count, 1);
            // After a purge, any state of the bucket satisfies an older session token.
            let bucket = Bucket::new("sloppy").unwrap();
            cluster.node(0).unwrap().purge_bucket(bucket, 10 * SECOND).await.unwrap();
            for index in 0..3 {
                let found = read(&cluster, index, Some(after.floor.clone())).await.unwrap();
                assert_eq!(values(&found), [""; 0]);
                assert!(!found.explain.unwrap().widened, "a pre-purge token must not widen the read");
            }
            let rewritten = put(&cluster, 2, "again", Some(after.floor)).await.unwrap();
            assert_eq!(values(&read(&cluster, 0, Some(rewritten.floor)).await.unwrap()), ["again"]);
            cluster.end();
        });
    }
}

#[test]
fn session_read_fails_until_hinted_write_is_reachable() {
    for seed in scenario_seeds(3) {
        sim(seed, |time| async move {
            let cluster = start_cluster(time, Setup::new(seed, 5), |_, _| {}).await;
            let (owners, fallbacks) = owners_and_fallbacks(&cluster, "k");
            kill_and_wait(&cluster, &owners).await;
            let wrote = put_sloppily(&cluster, fallbacks[0], "k", "hinted", Level::Any, None).await.unwrap();
            // Block traffic from the fallbacks to the owners.
            fallbacks.iter().for_each(|fallback| mute(&cluster, *fallback, &owners));
            for at in &owners {
                cluster.start(*at).await.unwrap();
            }
            let floor = || Some(wrote.floor.clone());
            let mut unmet = read(&cluster, owners[0], floor()).await;
            for _ in 0..60 {
                if unmet.as_ref().err().is_none_or(|error| error.code == ErrorCode::SessionUnmet) {
                    break;
                }
                time.sleep(SECOND).await;
                unmet = read(&cluster, owners[0], floor()).await;
            }
            let unmet = unmet.unwrap_err();
            assert_eq!(unmet.code, ErrorCode::SessionUnmet, "{unmet:?}");
            // A read outside the session does not wait.
            assert_eq!(values(&read(&cluster, owners[0], None).await.unwrap()), [""; 0]);
            for (fallback, at) in fallbacks.iter().flat_map(|fallback| owners.iter().map(move |at| (*fallback, *at))) {
                cluster.net().set_link(&cluster.address(fallback), &cluster.address(at), None);
            }
            let patient = ReadOptions { floor: floor(), timeout: 30 * SECOND, ..one() };
            let found = cluster.kv(owners[1]).unwrap().get(id("k"), patient).await.unwrap();
            assert_eq!(values(&found), ["hinted"]);
            restart_and_converge(&cluster).await;
            cluster.end();
        });
    }
}

#[test]
fn session_token_of_another_key_is_rejected() {
    sim(1, |time| async move {
        let cluster = Cluster::bootstrapped(time, Setup::new(1, 3)).await;
        let wrote = put(&cluster, 0, "v", None).await.unwrap();
        let other = |floor: FloorToken| ReadOptions { floor: Some(floor), ..one() };
        let kv = cluster.kv(1).unwrap();
        let foreign = kv.get(id("other"), other(wrote.floor.clone())).await.unwrap_err();
        assert_eq!((foreign.code, foreign.outcome), (ErrorCode::BadFloor, Outcome::NotApplied));
        assert!(foreign.detail.contains("Quorate-Floor from an earlier response"), "{}", foreign.detail);
        let context = FloorToken(wrote.context.unwrap().0);
        assert_eq!(kv.get(id("k"), other(context)).await.unwrap_err().code, ErrorCode::BadFloor);
        let garbage = WriteOptions { floor: Some(FloorToken("no floor".into())), ..WriteOptions::default() };
        assert_eq!(kv.put(id("k"), "w".into(), garbage).await.unwrap_err().code, ErrorCode::BadFloor);
        assert_eq!(values(&read(&cluster, 2, Some(wrote.floor)).await.unwrap()), ["v"]);
        cluster.end();
    });
}

// Injected bugs.

/// The kind of request whose session token is ignored.
#[derive(Clone, Copy, PartialEq)]
enum Ignored {
    OfReads,
    OfWrites,
}

struct TokenIgnoringKv(Node, Ignored);

impl TokenIgnoringKv {
    fn filter_token(&self, mut options: WriteOptions) -> WriteOptions {
        options.floor = options.floor.filter(|_| self.1 != Ignored::OfWrites);
        options
    }
}

impl KvWrapper for TokenIgnoringKv {
    fn wrapped(&self) -> &(impl Kv + ?Sized) {
        &self.0
    }

    fn wrap_get(&self, id: ObjectId, mut options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        options.floor = options.floor.filter(|_| self.1 != Ignored::OfReads);
        self.0.get(id, options)
    }

    fn wrap_submit(&self, mut request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        request.options = self.filter_token(request.options);
        self.0.submit(request)
    }
}

fn ignore_tokens(to: Ignored) -> NodeWrappers {
    NodeWrappers { kv: Some(Arc::new(move |node| Arc::new(TokenIgnoringKv(node, to)))), ..NodeWrappers::default() }
}

/// Rules of the session checker. A stale response yields a stale token, so one bug may violate any of them.
const RULES: [&str; 3] = ["own-write-missed", "session-went-back", "write-before-read"];

/// Asserts that the bug violates each of `rules` within 30 seeds, that it violates only session rules, and that the
/// catching seeds pass without it.
fn assert_bug_caught(name: &str, wraps: &NodeWrappers, rules: &[&str]) {
    let mut left: Vec<&str> = rules.to_vec();
    for seed in 1..=30 {
        let mut options = Options::with(RunScenario::Sessions, seed, Duration::from_secs(30));
        options.profile.kinds =
            [SimFaultKind::Loss, SimFaultKind::OneWay, SimFaultKind::Partition, SimFaultKind::Crash]
                .into_iter()
                .collect();
        options.think = Duration::from_millis(80);
        options.wraps = wraps.clone();
        let found = run(&options).unwrap().violations;
        if let Some(odd) = found.iter().find(|violation| !RULES.contains(&violation.rule)) {
            panic!("{name}: seed {seed} breaks something else: {odd}");
        }
        if let Some(first) = found.iter().find(|violation| left.contains(&violation.rule)) {
            eprintln!("{name}: caught by seed {seed}: {first}");
            options.wraps = NodeWrappers::default();
            assert_eq!(run(&options).unwrap().violations, [], "{name}: must pass without the bug");
        }
        left.retain(|rule| found.iter().all(|violation| violation.rule != *rule));
        if left.is_empty() {
            return;
        }
    }
    panic!("{name}: injected bug not caught: {left:?}");
}

#[test]
fn read_ignoring_session_token_is_caught() {
    assert_bug_caught(
        "reads ignore tokens",
        &ignore_tokens(Ignored::OfReads),
        &["own-write-missed", "session-went-back"],
    );
}

#[test]
fn write_ignoring_session_token_is_caught() {
    assert_bug_caught("writes ignore tokens", &ignore_tokens(Ignored::OfWrites), &["write-before-read"]);
}

#[test]
fn a_read_that_does_not_widen_is_caught() {
    let narrow = NodeWrappers { broken: Some(Bug::SessionReadSkipsOwners), ..NodeWrappers::default() };
    assert_bug_caught("it stops at R", &narrow, &RULES);
}
