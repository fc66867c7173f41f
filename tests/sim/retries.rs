//! Neither a retry nor a late copy applies a request again, in any kind of bucket (I-RETRY, I-LATE).

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::kv::ErrorReason;
use quorate::options::{WriteOptions, WriteRequest};
use quorate::platform::env::Bug;
use quorate::platform::transport::CallError;
use quorate::platform::transport::messages::RequestBody;
use quorate::sim::cluster::{NodeWrappers, Setup};
use quorate::sim::time::SimTime;
use quorate::transactions::TransactionRequest;
use quorate::{Error, Level, ObjectId, Outcome};
use serde_json::json;
use tokio::sync::oneshot;

use crate::harness::{SECOND, sim};
use crate::intercept::{Call, intercepting};
use crate::world::{World, id};

const WINDOW: Duration = Duration::from_secs(600);
/// More writes than any key remembers.
const OTHERS: u32 = 300;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Kind {
    Siblings,
    Lww,
    BackedCache,
    CachePut,
    CacheIncrement,
    Linearizable,
    Counter,
    Set,
    Map,
}

impl Kind {
    const ALL: [Self; 9] = [
        Self::Siblings,
        Self::Lww,
        Self::BackedCache,
        Self::CachePut,
        Self::CacheIncrement,
        Self::Linearizable,
        Self::Counter,
        Self::Set,
        Self::Map,
    ];

    fn settings(self) -> serde_json::Value {
        match self {
            Self::Siblings => json!({"blind_writes": "overwrite"}),
            Self::Lww => json!({"mode": "lww"}),
            Self::BackedCache => json!({"role": "cache", "ttl": "1h", "backing": "store"}),
            Self::CachePut | Self::CacheIncrement => json!({"role": "cache", "ttl": "1h"}),
            Self::Linearizable => json!({"mode": "linearizable"}),
            Self::Counter => json!({"mode": "counter"}),
            Self::Set => json!({"mode": "set"}),
            Self::Map => json!({"mode": "map"}),
        }
    }

    /// Returns a write whose idempotency key is `number`. Applying it again after others changes the key.
    fn write(self, number: u32) -> WriteRequest {
        let update = quorate::Update::new();
        let request = match self {
            Self::Siblings | Self::Lww | Self::BackedCache | Self::CachePut => {
                WriteRequest::put(key(), number.to_string())
            }
            Self::CacheIncrement | Self::Linearizable | Self::Counter => WriteRequest::increment(key(), 1),
            Self::Set => WriteRequest::update(key(), update.clear().insert(number.to_string())),
            Self::Map => WriteRequest::update(key(), update.increment_field("f", 1)),
        };
        request.with_options(WriteOptions { idempotency_key: Some(number.to_string().into()), ..Default::default() })
    }
}

fn key() -> ObjectId {
    id("b", "k")
}

fn with_bug(broken: Option<Bug>) -> NodeWrappers {
    NodeWrappers { broken, ..NodeWrappers::default() }
}

/// Starts four nodes. Returns the owners of the key in order, and then the other node.
async fn start(time: SimTime, kind: Kind, wraps: NodeWrappers) -> (World, [usize; 4]) {
    let setup = Setup { wraps, lag: 0.0, partitions: 8, linger: Some(WINDOW), ..Setup::new(1, 4) };
    let world = World::of(time, setup).await;
    world.cluster.disable_rare_paths();
    world.configure("b", kind.settings()).await;
    let machines = world.by_ownership(if kind == Kind::BackedCache { "store" } else { "b" });
    (world, machines)
}

/// Returns whether the write was recognised as a repeat.
async fn submit(world: &World, machine: usize, request: WriteRequest) -> Result<bool, Error> {
    Ok(world.cluster.kv(machine).unwrap().submit(request).await?.replayed)
}

async fn write_others(world: &World, machine: usize, kind: Kind) {
    for number in 1..=OTHERS {
        submit(world, machine, kind.write(number)).await.unwrap();
    }
}

fn is_too_old<T>(result: &Result<T, Error>) -> bool {
    let error = result.as_ref().err();
    error.is_some_and(|error| (error.outcome, error.reason()) == (Outcome::Unknown, Some(ErrorReason::RetryTooOld)))
}

fn is_replication(request: &RequestBody) -> bool {
    matches!(request, RequestBody::Write(_) | RequestBody::Writes(_) | RequestBody::CompareRoots(_))
}

/// Checks that a scenario holds, and that it fails with the bug.
fn assert_needs_rule(what: impl std::fmt::Debug, bug: Bug, holds: impl Fn(Option<Bug>) -> bool) {
    assert!(holds(None), "{what:?} fails");
    assert!(!holds(Some(bug)), "{what:?} does not detect {bug:?}");
}

async fn forgotten_retry_is_refused(time: SimTime, kind: Kind, bug: Option<Bug>) -> bool {
    let (world, machines @ [first, ..]) = start(time, kind, with_bug(bug)).await;
    let began = time.now();
    let retry = |number| kind.write(number).with_retry_age(Duration::from_micros(time.now() - began));
    submit(&world, machines[3], kind.write(0)).await.unwrap();
    assert_eq!(submit(&world, first, retry(0)).await, Ok(true), "{kind:?}");
    write_others(&world, machines[3], kind).await;
    let before = world.read(first, key()).await.unwrap();

    // A clock that is ahead makes the first attempt look more recent.
    world.cluster.clock(machines[3]).jump(200);
    time.sleep(5 * SECOND).await;
    let mut are_refused = true;
    for machine in machines {
        are_refused &= is_too_old(&submit(&world, machine, retry(0)).await);
    }
    if !are_refused || world.read(first, key()).await.unwrap() != before {
        return false;
    }
    assert_eq!(submit(&world, first, retry(OTHERS)).await, Ok(true), "{kind:?}: the key remembers this one");
    let lost = |age| kind.write(OTHERS + 1).with_retry_age(age);
    for age in [WINDOW, Duration::MAX] {
        assert!(is_too_old(&submit(&world, machines[3], lost(age)).await), "{kind:?}");
    }
    assert_eq!(submit(&world, machines[3], lost(2 * SECOND)).await, Ok(false), "{kind:?}: the key has been quiet");
    true
}

#[test]
fn retry_that_its_key_may_have_forgotten_is_not_applied() {
    for kind in Kind::ALL {
        let holds = |bug| sim(1, |time| Box::pin(forgotten_retry_is_refused(time, kind, bug)));
        assert_needs_rule(kind, Bug::IgnoreRetryAge, holds);
    }
}

#[test]
fn retry_to_a_quiet_key_applies_only_within_the_window() {
    for kind in Kind::ALL {
        sim(1, |time| async move {
            let (world, [.., other]) = start(time, kind, with_bug(None)).await;
            submit(&world, other, kind.write(1)).await.unwrap();
            assert!(is_too_old(&submit(&world, other, kind.write(0).with_retry_age(WINDOW)).await), "{kind:?}");
            let retry = kind.write(0).with_retry_age(WINDOW - 10 * SECOND);
            assert_eq!(submit(&world, other, retry).await, Ok(false), "{kind:?}");
        });
    }
}

#[test]
fn transaction_without_a_receipt_applies_only_within_the_window() {
    let scenario = async |time: SimTime, bug| {
        let (world, [first, ..]) = start(time, Kind::Linearizable, with_bug(bug)).await;
        let transact = async |age| {
            let mut request = TransactionRequest::new(key().bucket).increment(key().key, 1);
            (request.idempotency_key, request.retry_age) = (Some("once".into()), Some(age));
            request.timeout = 10 * SECOND;
            world.cluster.kv(first).unwrap().transact(request).await.map(|answer| answer.replayed)
        };
        if !is_too_old(&transact(WINDOW).await) {
            return false;
        }
        assert_eq!(transact(SECOND).await, Ok(false));
        assert_eq!(transact(WINDOW).await, Ok(true));
        world.read(first, key()).await.unwrap() == "1"
    };
    assert_needs_rule("a transaction", Bug::IgnoreRetryAge, |bug| sim(1, |time| Box::pin(scenario(time, bug))));
}

/// The proposer's reply is lost, and the node that received the request turns to the next owner.
#[test]
fn node_does_not_repeat_a_forgotten_operation_at_another_proposer() {
    let scenario = async |time: SimTime, bug| {
        let (lose_reply, is_lost) = oneshot::channel::<()>();
        let is_lost = Mutex::new(Some(is_lost));
        let wraps = intercepting(bug, move |call| {
            let Some(is_lost) = is_lost.lock().unwrap().take_if(|_| call.is_message("atomic.operation")) else {
                return call.send();
            };
            Box::pin(async move {
                call.send().await.unwrap();
                is_lost.await.unwrap();
                Err(CallError::TimedOut)
            })
        });
        let (world, [.., other]) = start(time, Kind::Linearizable, wraps).await;
        let mut request = Kind::Linearizable.write(0);
        request.options.timeout = 30 * SECOND;
        let meanwhile = async {
            time.sleep(SECOND / 10).await;
            write_others(&world, other, Kind::Linearizable).await;
            lose_reply.send(()).unwrap();
        };
        let (result, ()) = tokio::join!(submit(&world, other, request), meanwhile);
        is_too_old(&result) && world.read(other, key()).await.unwrap() == (OTHERS + 1).to_string()
    };
    assert_needs_rule("a lost reply", Bug::IgnoreRetryAge, |bug| sim(1, |time| Box::pin(scenario(time, bug))));
}

#[test]
fn first_attempt_that_arrives_after_its_retry_was_forgotten_is_not_applied() {
    let scenario = async |time: SimTime, bug| {
        let (world, [first, second, third, other]) = start(time, Kind::Lww, with_bug(bug)).await;
        for owner in [first, second, third] {
            world.delay(other, owner, 10 * SECOND);
        }
        assert_eq!(submit(&world, other, Kind::Lww.write(0)).await.unwrap_err().outcome, Outcome::Unknown);
        assert_eq!(submit(&world, first, Kind::Lww.write(0).with_retry_age(SECOND)).await, Ok(false));
        write_others(&world, first, Kind::Lww).await;
        time.sleep(15 * SECOND).await;
        world.read(first, key()).await.unwrap() == OTHERS.to_string()
    };
    assert_needs_rule("a late write", Bug::IgnoreRetryAge, |bug| sim(1, |time| Box::pin(scenario(time, bug))));
}

#[test]
fn first_attempt_that_waited_for_a_paused_node_finds_its_retry() {
    let scenario = async |time: SimTime, bug| {
        let (world, [first, .., other]) = start(time, Kind::Lww, with_bug(bug)).await;
        world.cluster.pause(other);
        let meanwhile = async {
            time.sleep(SECOND / 10).await;
            submit(&world, first, Kind::Lww.write(0).with_retry_age(SECOND / 10)).await.unwrap();
            write_others(&world, first, Kind::Lww).await;
            time.sleep(SECOND).await;
            world.cluster.resume(other);
        };
        let (result, ()) = tokio::join!(submit(&world, other, Kind::Lww.write(0)), meanwhile);
        result == Ok(true) && world.read(first, key()).await.unwrap() == OTHERS.to_string()
    };
    assert_needs_rule("a pause", Bug::IgnoreRetryAge, |bug| sim(1, |time| Box::pin(scenario(time, bug))));
}

#[test]
fn retry_is_not_applied_to_a_copy_that_could_not_be_brought_up_to_date() {
    let scenario = async |time: SimTime, bug| {
        let (world, [first, _, third, _]) = start(time, Kind::Lww, with_bug(bug)).await;
        let is_read = |request: &RequestBody| matches!(request, RequestBody::Read(_));
        world
            .lose(move |from, to, request| to == third && is_replication(request) || from == third && is_read(request));
        submit(&world, first, Kind::Lww.write(0)).await.unwrap();
        submit(&world, first, Kind::Lww.write(1)).await.unwrap();
        let retried = submit(&world, third, Kind::Lww.write(0).with_retry_age(SECOND)).await;
        retried.is_err() && world.read(first, key()).await.unwrap() == "1"
    };
    let holds = |bug| sim(1, |time| Box::pin(scenario(time, bug)));
    assert_needs_rule("a failed read", Bug::WriteAfterFailedRead, holds);
}

#[test]
fn first_attempt_that_was_cut_off_is_cancelled_after_the_log_has_filled() {
    // The clock decides which of the two attempts is the later.
    for skew_ms in [0, 200] {
        let scenario = async |time: SimTime, bug| {
            let (world, [first, second, ..]) = start(time, Kind::Counter, with_bug(bug)).await;
            world.cluster.clock(first).jump(skew_ms);
            time.sleep(5 * SECOND).await;
            world.lose(move |from, to, request| {
                (from == first || to == first) && (is_replication(request) || matches!(request, RequestBody::Read(_)))
            });
            let mut request = Kind::Counter.write(0);
            request.options.w = Level::One;
            submit(&world, first, request).await.unwrap();
            assert_eq!(submit(&world, second, Kind::Counter.write(0).with_retry_age(SECOND)).await, Ok(false));
            write_others(&world, second, Kind::Counter).await;
            world.heal();
            time.sleep(20 * SECOND).await;
            let merged = world.read(first, key()).await.unwrap();
            // The cancellation must also outlast both items.
            for _ in 0..OTHERS {
                submit(&world, first, WriteRequest::increment(key(), 0)).await.unwrap();
            }
            assert_eq!(world.read(first, key()).await.unwrap(), merged);
            merged == (OTHERS + 1).to_string()
        };
        assert_needs_rule(skew_ms, Bug::IgnoreRetryAge, |bug| sim(1, |time| Box::pin(scenario(time, bug))));
    }
}

/// Returns whether a late copy of request 0 leaves the key as it is, through each of the `machines`.
async fn late_copy_changes_nothing(world: &World, kind: Kind, machines: &[usize]) -> bool {
    let before = world.read(machines[0], key()).await.unwrap();
    for &machine in machines {
        let late = submit(world, machine, kind.write(0).like_a_client()).await;
        if late == Ok(false) || world.read(machines[0], key()).await.unwrap() != before {
            return false;
        }
        assert!(late.is_ok() || late.is_err_and(|error| error.outcome == Outcome::Unknown), "{kind:?}");
    }
    true
}

#[test]
fn busy_key_remembers_a_retry_when_all_nodes_restart() {
    for kind in Kind::ALL.into_iter().filter(|kind| !matches!(kind, Kind::CachePut | Kind::CacheIncrement)) {
        let scenario = async |time: SimTime, bug| {
            let (world, machines) = start(time, kind, with_bug(bug)).await;
            submit(&world, machines[1], kind.write(0).with_retry_age(SECOND)).await.unwrap();
            write_others(&world, machines[1], kind).await;
            for machine in machines {
                world.kill(machine);
                world.revive(machine).await;
                time.sleep(5 * SECOND).await;
            }
            late_copy_changes_nothing(&world, kind, &machines).await
        };
        assert_needs_rule(kind, Bug::IgnoreRetryAge, |bug| sim(1, |time| Box::pin(scenario(time, bug))));
    }
}

#[test]
fn repeat_of_a_first_attempt_that_a_busy_key_has_forgotten_is_refused() {
    for kind in Kind::ALL {
        let scenario = async |time: SimTime, bug| {
            let (world, machines) = start(time, kind, with_bug(bug)).await;
            submit(&world, machines[1], kind.write(0).like_a_client()).await.unwrap();
            write_others(&world, machines[1], kind).await;
            late_copy_changes_nothing(&world, kind, &machines).await
        };
        assert_needs_rule(kind, Bug::IgnoreRetryAge, |bug| sim(1, |time| Box::pin(scenario(time, bug))));
    }
}

#[test]
fn owner_that_was_cut_off_asks_for_the_requests_that_it_has_missed() {
    for kind in Kind::ALL {
        for delay in [SECOND, 5 * SECOND] {
            let scenario = async |time: SimTime, bug| {
                let (world, [first, second, ..]) = start(time, kind, with_bug(bug)).await;
                world.isolate(&[first]).await;
                time.sleep(5 * SECOND).await;
                submit(&world, second, kind.write(0).like_a_client()).await.unwrap();
                write_others(&world, second, kind).await;
                world.heal();
                time.sleep(delay).await;
                late_copy_changes_nothing(&world, kind, &[first]).await
            };
            let holds = |bug| sim(1, |time| Box::pin(scenario(time, bug)));
            assert_needs_rule((kind, delay), Bug::IgnoreRetryAge, holds);
        }
    }
}

#[test]
fn late_copy_does_not_undo_a_purge() {
    for kind in Kind::ALL {
        let scenario = async |time: SimTime, bug| {
            let (world, machines) = start(time, kind, with_bug(bug)).await;
            submit(&world, machines[1], kind.write(0).like_a_client()).await.unwrap();
            let bucket = if kind == Kind::BackedCache { id("store", "k").bucket } else { key().bucket };
            world.cluster.node(0).unwrap().purge_bucket(bucket, 30 * SECOND).await.unwrap();
            time.sleep(5 * SECOND).await;
            late_copy_changes_nothing(&world, kind, &machines).await
        };
        assert_needs_rule(kind, Bug::IgnoreRetryAge, |bug| sim(1, |time| Box::pin(scenario(time, bug))));
    }
}

#[test]
fn key_with_a_thousand_writes_a_second_refuses_no_first_attempt() {
    const WRITES: u32 = 3000;
    for kind in Kind::ALL {
        sim(1, |time| async move {
            let (world, machines) = start(time, kind, with_bug(None)).await;
            let write = async |number: u32| {
                time.sleep(number * SECOND / 1000).await;
                let (machine, request) = (machines[number as usize % 4], kind.write(number).like_a_client());
                assert_eq!(submit(&world, machine, request).await, Ok(false), "{kind:?}: write {number}");
            };
            join_all((0..WRITES).map(write)).await;
        });
    }
}

/// Starts a default bucket, in which each read from a replica takes a second more before and after it while `is_slow`.
async fn start_with_slow_reads(time: SimTime, is_slow: &Arc<AtomicBool>) -> (World, [usize; 4]) {
    let is_slow = Arc::clone(is_slow);
    let wraps = intercepting(None, move |call| {
        if !matches!(call.request.ask, Some(RequestBody::Read(_))) || !is_slow.load(Relaxed) {
            return call.send();
        }
        Box::pin(async move {
            time.sleep(SECOND).await;
            let response = Call { deadline: 10 * SECOND, ..call }.send().await;
            time.sleep(SECOND).await;
            response
        })
    });
    let (world, machines) = start(time, Kind::Siblings, wraps).await;
    world.configure("b", json!({"blind_writes": "sibling"})).await;
    (world, machines)
}

fn patient_overwrite() -> WriteRequest {
    let mut overwrite = Kind::Siblings.write(0).like_a_client();
    overwrite.options.timeout = 10 * SECOND;
    overwrite
}

#[test]
fn slow_lookup_spares_a_write_that_follows_the_retry() {
    sim(1, |time| async move {
        let is_slow = Arc::default();
        let (world, [first, second, ..]) = start_with_slow_reads(time, &is_slow).await;
        // A write without an idempotency key makes the next one read first.
        submit(&world, second, WriteRequest::put(key(), "earlier")).await.unwrap();
        time.sleep(SECOND).await;
        world.lose(move |_, to, request| to == first && is_replication(request));

        is_slow.store(true, Relaxed);
        let meanwhile = async {
            time.sleep(SECOND * 3 / 2).await;
            is_slow.store(false, Relaxed);
            submit(&world, second, patient_overwrite().with_retry_age(2 * SECOND)).await.unwrap();
            submit(&world, first, WriteRequest::put(key(), "later")).await.unwrap();
        };
        let _ = tokio::join!(submit(&world, first, patient_overwrite()), meanwhile);

        world.heal();
        let read = world.read(first, key()).await.unwrap();
        assert!(read == "0+later" || read == "later+0", "{read}");
    });
}

#[test]
fn slow_second_round_spares_a_write_that_follows_the_retry() {
    sim(1, |time| async move {
        let is_slow = Arc::default();
        let (world, [first, second, third, _]) = start_with_slow_reads(time, &is_slow).await;
        // Only the third owner has an earlier value, and its ack completes the first attempt's quorum.
        world.lose(move |from, to, request| (from == third || to == second) && is_replication(request));
        let mut earlier = WriteRequest::put(key(), "earlier");
        earlier.options.w = Level::One;
        submit(&world, third, earlier).await.unwrap();

        is_slow.store(true, Relaxed);
        let meanwhile = async {
            time.sleep(SECOND / 10).await;
            is_slow.store(false, Relaxed);
            world.lose(move |from, to, _| from == third || (from, to) == (second, third));
            assert_eq!(submit(&world, second, patient_overwrite().with_retry_age(SECOND)).await, Ok(true));
            world.heal();
            submit(&world, second, WriteRequest::put(key(), "later")).await.unwrap();
        };
        let _ = tokio::join!(submit(&world, first, patient_overwrite()), meanwhile);

        let read = world.read(first, key()).await.unwrap();
        assert!(read.contains("later") && read.matches('0').count() == 1, "{read}");
    });
}

#[test]
fn copies_do_not_revive_an_expired_value() {
    for kind in [Kind::Siblings, Kind::Lww, Kind::BackedCache, Kind::CachePut] {
        sim(1, |time| async move {
            let (world, machines) = start(time, kind, with_bug(None)).await;
            let mut put = kind.write(0).like_a_client();
            put.options.ttl = quorate::options::Lifetime::For(SECOND);
            submit(&world, machines[0], put.clone()).await.unwrap();
            time.sleep(3 * SECOND).await;

            for machine in machines {
                assert_ne!(submit(&world, machine, put.clone()).await, Ok(false), "{kind:?}");
                assert_eq!(world.read(machine, key()).await.unwrap(), "", "{kind:?}");
            }
        });
    }
}

#[test]
fn late_copy_of_a_rejected_write_does_not_apply_to_a_later_value() {
    for kind in Kind::ALL {
        let scenario = async |time: SimTime, bug| {
            let (world, machines) = start(time, kind, with_bug(bug)).await;
            let ttl = quorate::options::Lifetime::For(SECOND);
            let options = WriteOptions { ttl, idempotency_key: Some("touch".into()), ..Default::default() };
            let touch = WriteRequest::touch(key()).with_options(options).like_a_client();
            let rejected = submit(&world, machines[0], touch.clone()).await.unwrap_err();
            assert_eq!(rejected.reason(), Some(ErrorReason::NoValue), "{kind:?}");

            submit(&world, machines[0], kind.write(1)).await.unwrap();
            for machine in machines {
                time.sleep(SECOND / 10).await;
                let _ = submit(&world, machine, touch.clone()).await;
            }
            time.sleep(3 * SECOND).await;
            !world.read(machines[0], key()).await.unwrap().is_empty()
        };
        let holds = |bug| sim(1, |time| Box::pin(scenario(time, bug)));
        // A linearizable key stores the rejection itself.
        if kind == Kind::Linearizable {
            assert!(holds(None))
        } else {
            assert_needs_rule(kind, Bug::IgnoreRetryAge, holds)
        }
    }
}
