//! One scenario for each rule of the protocol. Each acts right after its fault, before repair can hide a mistake.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::Version;
use quorate::dynamo::replica::Reserve;
use quorate::kv::admin::WorkerCommand;
use quorate::kv::admin::layouts::{CommitRequest, PlanRequest};
use quorate::listing::ListOptions;
use quorate::options::{Lifetime, ReadOptions, WriteOptions, WriteRequest};
use quorate::platform::env::Bug;
use quorate::platform::transport::messages::RequestBody;
use quorate::sim::cluster::{NodeWrappers, Setup};
use quorate::sim::faults::SimFault;
use quorate::sim::time::SimTime;
use quorate::{Bucket, Condition, Error, ErrorCode, Level, Outcome};
use serde_json::json;

use super::{BUCKET, id};
use crate::harness::{SECOND, sim};
use crate::world::{World, needs};

const GC_GRACE: Duration = Duration::from_secs(5);

/// Starts four nodes. Returns the owners of the key `k` in order, and then the other node.
async fn start(time: SimTime, broken: Option<Bug>) -> (World, [usize; 4]) {
    let wraps = NodeWrappers { broken, ..NodeWrappers::default() };
    let world = World::of(time, Setup { wraps, lag: 0.0, linger: Some(GC_GRACE), ..Setup::new(1, 4) }).await;
    world.configure(BUCKET, json!({"mode": "linearizable"})).await;
    let machines = world.by_ownership(BUCKET);
    (world, machines)
}

fn is_vote(request: &RequestBody) -> bool {
    matches!(request, RequestBody::Named(named) if named.name == "atomic.vote")
}

fn is_repair(request: &RequestBody) -> bool {
    matches!(request, RequestBody::Write(_) | RequestBody::Writes(_) | RequestBody::CompareRoots(_))
}

impl World {
    async fn submit(&self, machine: usize, request: WriteRequest) -> Result<Version, Error> {
        Ok(self.cluster.kv(machine).unwrap().submit(request).await?.etag.version())
    }

    async fn increment(&self, machine: usize) -> Result<i64, Error> {
        let written = self.cluster.kv(machine).unwrap().submit(WriteRequest::increment(id("k"), 1)).await?;
        Ok(String::from_utf8_lossy(&written.siblings.unwrap()[0].value.as_ref().unwrap().bytes).parse().unwrap())
    }

    /// Kills a node and waits for its connections to reset. A request forwarded to it before that ends `unknown`.
    async fn kill_noticeably(&self, machine: usize) {
        self.kill(machine);
        self.time.sleep(SECOND / 20).await;
    }

    /// Retries an increment while it is refused.
    async fn increment_when_available(&self, machine: usize) -> Result<i64, Error> {
        for _ in 0..100 {
            match self.increment(machine).await {
                Err(error) if error.outcome == Outcome::NotApplied => self.time.sleep(SECOND / 20).await,
                result => return result,
            }
        }
        self.increment(machine).await
    }

    /// Sums a counter over the running nodes.
    pub(crate) fn total(&self, metric: &str) -> u64 {
        let value = |machine| {
            let text = self.cluster.node(machine)?.metrics().text();
            text.lines().find_map(|line| line.strip_prefix(metric)?.strip_prefix(' ')?.parse::<u64>().ok())
        };
        (0..self.cluster.len()).filter_map(value).sum()
    }
}

async fn new_proposer_adopts_a_value_that_it_missed(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [first, second, ..]) = start(time, bug).await;
    world.lose(move |_, to, request| to == second && (is_vote(request) || is_repair(request)));
    assert_eq!(world.increment(first).await, Ok(1));
    world.kill_noticeably(first).await;
    world.increment_when_available(second).await == Ok(2)
}

async fn returning_proposer_has_lost_its_ballot(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [first, second, ..]) = start(time, bug).await;
    assert_eq!(world.increment(first).await, Ok(1));
    world.cluster.pause(first);
    world.lose(move |_, to, request| to == first && (is_vote(request) || is_repair(request)));
    time.sleep(5 * SECOND).await;
    assert_eq!(world.increment(second).await, Ok(2));
    world.cluster.resume(first);
    world.increment_when_available(first).await == Ok(3)
}

/// Increments to 1, and then leaves a proposal for 2 on the proposer alone. Returns the second request's error.
async fn strand_proposal(world: &World, proposer: usize) -> Error {
    assert_eq!(world.increment(proposer).await, Ok(1));
    world.lose(move |from, _, request| from == proposer && (is_vote(request) || is_repair(request)));
    world.increment(proposer).await.unwrap_err()
}

async fn read_returns_only_a_chosen_value(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [first, second, ..]) = start(time, bug).await;
    strand_proposal(&world, first).await;
    let before = world.read(first, id("k")).await;
    world.kill(first);
    let after = world.read(second, id("k")).await.unwrap();
    before.ok().is_none_or(|before| before <= after)
}

async fn proposal_without_a_majority_is_unknown(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [first, ..]) = start(time, bug).await;
    let error = strand_proposal(&world, first).await;
    world.heal();
    assert_eq!(world.read(first, id("k")).await.unwrap(), "2");
    error.outcome == Outcome::Unknown
}

async fn repeated_round_applies_once(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [first, ..]) = start(time, bug).await;
    assert_eq!(world.increment(first).await, Ok(1));
    world.lose(|_, _, request| is_vote(request));
    let heal = async {
        time.sleep(SECOND / 10).await;
        world.heal();
    };
    tokio::join!(world.increment(first), heal).0 == Ok(2)
}

async fn begin_leave(world: &World, leaver: usize, through: usize) {
    let admin = world.cluster.node(through).unwrap();
    let plan = admin.plan(PlanRequest { leave: vec![format!("n{leaver}")], ..PlanRequest::default() }).await.unwrap();
    admin.commit(plan.id, CommitRequest { version: plan.version, ..CommitRequest::default() }).await.unwrap();
}

async fn leaving_proposer_learns_its_outcome(time: SimTime, bug: Option<Bug>) -> bool {
    learns_outcome_while_leaving(time, bug, async |_, _, _| (), begin_leave).await
}

async fn proposer_that_has_acknowledged_its_leave_learns_its_outcome(time: SimTime, bug: Option<Bug>) -> bool {
    let steer =
        |world: &World, gainer, command| world.cluster.node(gainer).unwrap().steer("transfers", command).map(drop);
    let begin = async |world: &World, leaver, gainer| {
        steer(world, gainer, WorkerCommand::Pause).unwrap();
        begin_leave(world, leaver, gainer).await;
        time.sleep(3 * SECOND).await;
    };
    let resume = async |world: &World, _, gainer| steer(world, gainer, WorkerCommand::Resume).unwrap();
    learns_outcome_while_leaving(time, bug, begin, resume).await
}

/// Three clients share a key while its proposer leaves, loses its votes, and another owner restarts.
async fn clients_learn_every_outcome_during_a_leave_and_two_faults(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [first, second, third, other]) = start(time, bug).await;
    let steer = |command| world.cluster.node(other).unwrap().steer("transfers", command).unwrap();
    steer(WorkerCommand::Pause);
    begin_leave(&world, first, other).await;

    let (is_done, is_in_doubt) = (Cell::new(false), Cell::new(false));
    let client = async |machine| {
        let mut applied = 0;
        while !is_done.get() {
            let options = WriteOptions { timeout: 30 * SECOND, ..WriteOptions::default() };
            match world.submit(machine, WriteRequest::increment(id("k"), 1).with_options(options)).await {
                Ok(_) => applied += 1,
                Err(error) if error.outcome == Outcome::NotApplied => {}
                Err(_) => is_in_doubt.set(true),
            }
            time.sleep(SECOND / 5).await;
        }
        applied
    };
    let faults = async {
        time.sleep(3 * SECOND).await;
        world.lose(move |from, _, request| from == first && is_vote(request));
        world.kill_noticeably(third).await;
        steer(WorkerCommand::Resume);
        time.sleep(2 * SECOND).await;
        world.revive(third).await;
        time.sleep(15 * SECOND).await;
        world.heal();
        time.sleep(10 * SECOND).await;
        is_done.set(true);
    };
    let (applied, ()) = tokio::join!(join_all([second, other, other].map(&client)), faults);

    assert!(!world.owners(&id("k")).contains(&first), "the change must have taken the key");
    assert!(applied.iter().all(|count| *count > 20), "{applied:?}");
    !is_in_doubt.get() && world.read(other, id("k")).await.unwrap() == applied.iter().sum::<u32>().to_string()
}

/// Loses the votes of a proposer that leaves. Both steps of the change get that machine, and the one that gains its key.
async fn learns_outcome_while_leaving(
    time: SimTime,
    bug: Option<Bug>,
    before_write: impl AsyncFnOnce(&World, usize, usize),
    continue_change: impl AsyncFnOnce(&World, usize, usize),
) -> bool {
    let (world, [first, .., other]) = start(time, bug).await;
    assert_eq!(world.increment(first).await, Ok(1));
    before_write(&world, first, other).await;
    world.lose(move |from, _, request| from == first && is_vote(request));

    let options = WriteOptions { timeout: 30 * SECOND, ..WriteOptions::default() };
    let increment = world.submit(other, WriteRequest::increment(id("k"), 1).with_options(options));
    let remove_and_heal = async {
        time.sleep(SECOND / 10).await;
        continue_change(&world, first, other).await;
        time.sleep(20 * SECOND).await;
        world.heal();
    };
    let (written, ()) = tokio::join!(increment, remove_and_heal);

    let has_left = || world.cluster.node(other).unwrap().layout().waits_for.is_empty();
    assert!(world.cluster.until(60 * SECOND, has_left).await, "the layout change does not finish");
    written.is_ok() && world.read(other, id("k")).await.unwrap() == "2"
}

async fn rolled_back_owner_abstains(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [first, second, third, _]) = start(time, bug).await;
    world.cluster.apply(&SimFault::KeepCopy { node: third }).await;
    world.cluster.stop(third).await.unwrap();
    world.revive(third).await;
    time.sleep(5 * SECOND).await;
    world.lose(move |_, to, request| to == second && (is_vote(request) || is_repair(request)));
    assert_eq!(world.increment(first).await, Ok(1));
    world.kill(first);
    world.kill(third);
    world.cluster.apply(&SimFault::RollBack { node: third }).await;
    world.revive(third).await;
    world.increment_when_available(second).await != Ok(1)
}

async fn expired_value_does_not_return_on_a_slower_clock(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [first, second, third, _]) = start(time, bug).await;
    world.cluster.clock(second).jump(200);
    let options = WriteOptions { ttl: Lifetime::For(SECOND), ..WriteOptions::default() };
    world.submit(first, WriteRequest::put(id("k"), "held").with_options(options)).await.unwrap();
    time.sleep(SECOND / 10 * 9).await;
    let (fast, slow) = (world.read(second, id("k")).await.unwrap(), world.read(third, id("k")).await.unwrap());
    time.sleep(SECOND / 5).await;
    assert_eq!(world.read(third, id("k")).await.unwrap(), "");
    fast.len() >= slow.len()
}

async fn version_rises_across_gc(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [first, .., other]) = start(time, bug).await;
    world.submit(other, WriteRequest::put(id("k"), "old")).await.unwrap();
    let deleted = world.submit(other, WriteRequest::delete(id("k"))).await.unwrap();
    assert!(world.cluster.until(300 * SECOND, || world.cluster.audit(first).records.is_empty()).await);
    time.sleep(SECOND).await;
    let recreated = WriteRequest::put(id("k"), "new").with_condition(Condition::Absent);
    world.submit(other, recreated).await.unwrap() > deleted
}

async fn version_rises_across_a_purge(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [first, .., other]) = start(time, bug).await;
    let old = world.submit(first, WriteRequest::put(id("k"), "old")).await.unwrap();
    world.cluster.node(other).unwrap().purge_bucket(Bucket::new(BUCKET).unwrap(), 10 * SECOND).await.unwrap();
    let recreated = WriteRequest::put(id("k"), "new").with_condition(Condition::Absent);
    world.submit(other, recreated).await.unwrap() > old
}

needs! {
    new_proposer_adopts_a_value_that_it_missed: Bug::PrepareIgnoresReplies;
    returning_proposer_has_lost_its_ballot: Bug::VoteIgnoresRank;
    read_returns_only_a_chosen_value: Bug::ReadSkipsVotes;
    proposal_without_a_majority_is_unknown: Bug::DefeatMeansNotApplied;
    repeated_round_applies_once: Bug::RetryIgnoresHistory;
    leaving_proposer_learns_its_outcome: Bug::LayoutChangesBetweenRounds;
    proposer_that_has_acknowledged_its_leave_learns_its_outcome: Bug::ChangeCompletesBetweenRounds;
    clients_learn_every_outcome_during_a_leave_and_two_faults: Bug::ChangeCompletesBetweenRounds;
    rolled_back_owner_abstains: Bug::UnsyncedOwnerVotes;
    expired_value_does_not_return_on_a_slower_clock: Bug::ReadHidesExpired;
    version_rises_across_gc: Bug::VersionOmitsEpoch;
    version_rises_across_a_purge: Bug::VersionOmitsEpoch;
}

#[test]
fn paused_node_drops_a_request_whose_retry_was_applied_and_evicted() {
    // The request waits at the proposer or at the node that receives it.
    for (paused, receiver) in [(0, 1), (2, 2)] {
        sim(1, |time| async move {
            let (world, machines) = start(time, None).await;
            let keyed = |number: usize, via: usize| {
                let options =
                    WriteOptions { idempotency_key: Some(number.to_string().into()), ..WriteOptions::default() };
                world.submit(machines[via], WriteRequest::increment(id("k"), 1).with_options(options))
            };
            keyed(0, 1).await.unwrap();
            world.cluster.pause(machines[paused]);
            let retry_and_evict = async {
                time.sleep(3 * SECOND).await;
                for number in 1..200 {
                    keyed(number, 1).await.unwrap();
                }
                world.cluster.resume(machines[paused]);
                time.sleep(3 * SECOND).await;
            };
            assert!(tokio::join!(keyed(1, receiver), Box::pin(retry_and_evict)).0.is_err());
            assert_eq!(world.read(machines[0], id("k")).await.unwrap(), "200");
        });
    }
}

#[test]
fn key_stays_readable_after_a_write_is_refused_for_disk_space() {
    sim(1, |time| async move {
        let (world, [first, second, third, _]) = start(time, None).await;
        assert_eq!(world.increment(first).await, Ok(1));
        for machine in [first, second] {
            world.cluster.stop(machine).await.unwrap();
            // Reserve more space than the disk has.
            world.cluster.disk(machine, |disk| disk.limit(Some(1 << 40)));
            world.cluster.configure(machine, |config| config.node.disk_reserve = Reserve::Bytes(1 << 42));
            world.revive(machine).await;
        }
        time.sleep(10 * SECOND).await;
        assert_eq!(world.increment(third).await.unwrap_err().code, ErrorCode::DiskFull);
        assert_eq!(world.read(third, id("k")).await.unwrap(), "1");
    });
}

#[test]
fn queued_operations_share_a_proposal_and_only_the_first_prepares() {
    sim(1, |time| async move {
        let (world, _) = start(time, None).await;
        let mut sums = join_all((0..60).map(|client| world.increment(client % 4))).await;
        sums.sort_by_key(|sum| sum.clone().unwrap());
        assert_eq!(sums, (1..=60).map(Ok).collect::<Vec<_>>());
        assert_eq!(world.total("quorate_linearizable_prepares_total"), 1);
        let proposals = world.total("quorate_linearizable_proposals_total");
        assert!((1..10).contains(&proposals), "{proposals}");
        time.sleep(SECOND).await;
        for machine in 0..4 {
            assert_eq!(world.read(machine, id("k")).await.unwrap(), "60");
        }
        assert_eq!(world.total("quorate_linearizable_proposals_total"), proposals, "reads propose nothing");
    });
}

#[test]
fn minority_refuses_all_but_stale_reads_and_catches_up_after_the_cut() {
    sim(1, |time| async move {
        let (world, [first, second, ..]) = start(time, None).await;
        assert_eq!(world.increment(first).await, Ok(1));
        world.isolate(&[first]).await;
        time.sleep(5 * SECOND).await;
        assert_eq!(world.increment(second).await, Ok(2));
        let refused = world.increment(first).await.unwrap_err();
        assert_eq!((refused.code, refused.outcome), (ErrorCode::QuorumUnavailable, Outcome::NotApplied));
        assert_eq!(world.read(first, id("k")).await.unwrap_err().code, ErrorCode::QuorumUnavailable);
        let stale = ReadOptions { r: Level::One, ..ReadOptions::default() };
        let stale = world.cluster.kv(first).unwrap().get(id("k"), stale).await.unwrap();
        assert_eq!(stale.siblings[0].value.as_ref().unwrap().bytes, "1");
        assert_eq!(stale.etag, None, "the value may not be chosen");
        let options = WriteOptions { context: Some(stale.context), ..WriteOptions::default() };
        let overwrite = WriteRequest::put(id("k"), "9").with_options(options);
        assert_eq!(world.submit(second, overwrite).await.unwrap_err().code, ErrorCode::BadContext);
        world.heal();
        assert_eq!(world.increment_when_available(first).await, Ok(3));
    });
}

#[test]
fn listing_shows_one_value_beside_a_promise_and_only_a_chosen_version() {
    sim(1, |time| async move {
        let (world, [first, second, ..]) = start(time, None).await;
        let version = world.submit(first, WriteRequest::put(id("k"), "value")).await.unwrap();
        world.submit(first, WriteRequest::delete(id("deleted"))).await.unwrap();
        let list = async |r, values| {
            let options = ListOptions { r, values, ..ListOptions::default() };
            world.cluster.kv(second).unwrap().list(Bucket::new(BUCKET).unwrap(), options).await.unwrap()
        };
        time.sleep(SECOND).await;
        assert_eq!(list(Level::Quorum, false).await.keys[0].etag.version(), version);
        world.kill_noticeably(first).await;
        world.lose(|_, _, request| is_vote(request));
        assert_eq!(world.increment(second).await.unwrap_err().outcome, Outcome::NotApplied);
        for (r, values) in [(Level::One, false), (Level::Quorum, true)] {
            let page = list(r, values).await;
            let [key] = &page.keys[..] else { panic!("{page:?}") };
            assert!(key.siblings == 1 && key.etag.version() != version, "{key:?}");
            assert!(key.values.iter().flatten().all(|view| view.value == Some("value".into())), "{key:?}");
        }
    });
}

#[test]
fn scrub_frees_a_deleted_key_that_has_the_promise_of_a_failed_proposer() {
    sim(1, |time| async move {
        let (world, [first, second, third, _]) = start(time, None).await;
        let is_stored = |machine| !world.cluster.audit(machine).records.is_empty();
        world.submit(first, WriteRequest::put(id("k"), "value")).await.unwrap();
        world.submit(first, WriteRequest::delete(id("k"))).await.unwrap();
        world.kill_noticeably(first).await;
        world.lose(|_, _, request| is_vote(request));
        assert_eq!(world.increment(second).await.unwrap_err().outcome, Outcome::NotApplied);
        time.sleep(10 * SECOND).await;
        world.heal();
        world.revive(first).await;

        let is_freed = || ![first, second, third].into_iter().any(is_stored);
        assert!(!world.cluster.until(120 * SECOND, is_freed).await, "GC must keep a promise");
        world.cluster.node(second).unwrap().steer("scrub", WorkerCommand::Run).unwrap();
        assert!(world.cluster.until(600 * SECOND, is_freed).await);
    });
}
