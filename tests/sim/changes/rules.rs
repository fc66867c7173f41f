//! One scenario for each rule of `docs/internals/changes.md`. Each returns whether the mirror ends identical.

use futures_util::future::join_all;
use quorate::Level;
use quorate::kv::ChangeOptions;
use quorate::kv::admin::layouts::{CommitRequest, PlanRequest, SkipRequest};
use quorate::node::NodeOptions;
use quorate::options::WriteOptions;
use quorate::platform::env::Bug;
use quorate::platform::storage::Durability;
use quorate::platform::transport::messages::RequestBody;
use quorate::sim::cluster::{NodeWrappers, Setup};
use quorate::sim::faults::SimFault;
use quorate::sim::net::CrashKind;
use quorate::sim::time::SimTime;
use serde_json::{Value, json};

use super::{BUCKET, Mirror, bucket, contents, id};
use crate::harness::{SECOND, sim};
use crate::world::{World, needs};

pub(super) fn setup(nodes: usize, broken: Option<Bug>) -> Setup {
    let wraps = NodeWrappers { broken, ..NodeWrappers::default() };
    Setup { wraps, lag: 0.0, partitions: 4, ..Setup::new(1, nodes) }
}

/// Starts a cluster in which `a` was written before the feed was enabled, and a consumer that has caught up.
pub(super) async fn start(time: SimTime, setup: Setup, mut settings: Value) -> (World, Mirror) {
    let n = setup.nodes.min(3) as u8;
    let world = World::of(time, Setup { n, ..setup }).await;
    world.configure(BUCKET, settings.clone()).await;
    world.put_at(0, "a", Level::All).await;
    settings["changes"] = true.into();
    world.configure(BUCKET, settings).await;
    let mut mirror = Mirror::default();
    assert!(mirror.catch_up(&world.cluster, 0).await);
    assert_eq!(mirror.copy.len(), 1);
    (world, mirror)
}

pub(super) fn is_replication(request: &RequestBody) -> bool {
    matches!(request, RequestBody::Write(_) | RequestBody::Writes(_) | RequestBody::CompareRoots(_))
}

impl World {
    pub(super) async fn put_at(&self, machine: usize, key: &str, w: Level) {
        let options = WriteOptions { w, ..WriteOptions::default() };
        self.cluster.kv(machine).unwrap().put(id(key), key.to_owned().into(), options).await.unwrap();
    }

    pub(super) async fn delete_everywhere(&self, key: &str) {
        let options = WriteOptions { w: Level::All, ..WriteOptions::default() };
        self.cluster.kv(0).unwrap().delete(id(key), options).await.unwrap();
    }

    async fn delete_and_collect(&self, key: &str) {
        self.delete_everywhere(key).await;
        let is_empty = |machine| self.cluster.audit(machine).records.is_empty();
        assert!(self.cluster.until(300 * SECOND, || (0..3).all(is_empty)).await);
    }

    /// Waits until these machines are the synced members of the only live layout.
    pub(super) async fn settle_on(&self, machines: &[usize]) {
        let is_settled = |machine: &usize| {
            let node = self.cluster.node(*machine).unwrap();
            node.replica().health().unsynced().is_empty()
                && node.layouts().snapshot().is_some_and(|known| {
                    let is_final = known.chain.live().len() == 1 && !known.chain.has_non_voters();
                    is_final && known.is_member() && known.newest().members().len() == machines.len()
                })
        };
        let settled = self.cluster.until(120 * SECOND, || machines.iter().all(is_settled)).await;
        assert!(settled, "{:?}", self.cluster.health_problems());
    }

    async fn wipe_in_turn(&self, machines: &[usize]) {
        for &node in machines {
            self.kill(node);
            self.cluster.apply(&SimFault::Wipe { node }).await;
            self.revive(node).await;
            self.settle_on(&[0, 1, 2]).await;
        }
    }

    pub(super) async fn keep_copy(&self, node: usize) {
        self.cluster.stop(node).await.unwrap();
        self.cluster.apply(&SimFault::KeepCopy { node }).await;
        self.revive(node).await;
        self.time.sleep(5 * SECOND).await;
    }

    async fn restore_copy(&self, node: usize) {
        self.kill(node);
        self.cluster.apply(&SimFault::RollBack { node }).await;
        self.revive(node).await;
        self.time.sleep(5 * SECOND).await;
    }

    /// Lets the consumer catch up, and compares its copy with the bucket.
    async fn ends_identical(&self, mirror: &mut Mirror) -> bool {
        assert!(mirror.catch_up(&self.cluster, 0).await);
        let keys = ('a'..='e').map(String::from).chain((0..200).map(|index| format!("k{index}")));
        mirror.copy == contents(&*self.cluster.kv(0).unwrap(), keys).await.unwrap()
    }
}

async fn consumer_follows_the_replacement_of_every_replica(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, mut mirror) = start(time, setup(3, bug), json!({})).await;
    world.put_at(0, "b", Level::All).await;
    world.delete_everywhere("a").await;
    world.wipe_in_turn(&[0, 1, 2]).await;
    world.ends_identical(&mut mirror).await && mirror.expiries.is_empty()
}

async fn write_that_one_disk_loses_is_not_reported(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, mut mirror) = start(time, setup(3, bug), json!({})).await;
    world.lose(|from, _, request| from == 0 && is_replication(request));
    world.put_at(0, "b", Level::One).await;
    mirror.catch_up(&world.cluster, 0).await;
    world.kill(0);
    world.heal();
    world.cluster.apply(&SimFault::Wipe { node: 0 }).await;
    world.revive(0).await;
    world.settle_on(&[0, 1, 2]).await;
    world.ends_identical(&mut mirror).await
}

/// Keeps reads from `holder`, and writes from the other old owners. If `stall`, no transfer from node 2 finishes.
fn strand(world: &World, holder: usize, stall: bool) {
    world.lose(move |_, to, request| match request {
        RequestBody::Read(_) | RequestBody::List(_) => to == holder,
        RequestBody::Fetch(_) => stall && to == 2,
        _ => is_replication(request) && to <= 2 && to != holder,
    });
}

/// Replaces nodes 1 and 2. Only node 1 has the write of `b`, and the consumer reads through node 0 during the change.
async fn replace_majority(world: &World, mirror: &mut Mirror) -> bool {
    strand(world, 1, true);
    world.put_at(1, "b", Level::One).await;
    for _ in 0..2 {
        world.cluster.start(world.cluster.add_machine(None)).await.unwrap();
    }
    world.time.sleep(10 * SECOND).await;
    let names = |names: [&str; 2]| names.map(String::from).to_vec();
    let request = PlanRequest { add: names(["n3", "n4"]), leave: names(["n1", "n2"]), ..PlanRequest::default() };
    let node = world.cluster.node(0).unwrap();
    let plan = node.plan(request).await.unwrap();
    node.commit(plan.id, CommitRequest { version: plan.version, force: false, accept_data_loss: false }).await.unwrap();
    let has_both = |machine| world.cluster.audit(machine).records.len() == 2;
    assert!(world.cluster.until(60 * SECOND, || has_both(3) && has_both(4)).await);
    assert!(mirror.catch_up(&world.cluster, 0).await);
    assert!(!mirror.copy.contains_key("b"));
    strand(world, 1, false);
    world.settle_on(&[0, 3, 4]).await;
    world.ends_identical(mirror).await && mirror.expiries.is_empty()
}

async fn write_that_only_new_owners_copy_is_reported(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, mut mirror) = start(time, Setup { auto_join: false, ..setup(3, bug) }, json!({})).await;
    replace_majority(&world, &mut mirror).await
}

async fn consumer_starts_while_a_majority_is_replaced(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, _) = start(time, Setup { auto_join: false, ..setup(3, bug) }, json!({})).await;
    replace_majority(&world, &mut Mirror::default()).await
}

/// Lets nodes 1 and 2 leave, which never get the write of `b`. The consumer reads through node 1 before and meanwhile.
async fn shrink(time: SimTime, bug: Option<Bug>, reads_meanwhile: bool) -> bool {
    let (world, mut mirror) = start(time, setup(3, bug), json!({})).await;
    strand(&world, 0, true);
    world.put_at(0, "b", Level::One).await;
    if !reads_meanwhile {
        assert!(mirror.catch_up(&world.cluster, 1).await);
    }
    let node = world.cluster.node(0).unwrap();
    let plan =
        node.plan(PlanRequest { leave: vec!["n1".into(), "n2".into()], ..PlanRequest::default() }).await.unwrap();
    node.commit(plan.id, CommitRequest { version: plan.version, force: true, accept_data_loss: false }).await.unwrap();
    time.sleep(SECOND).await;
    if reads_meanwhile {
        mirror.catch_up(&world.cluster, 1).await;
    }
    strand(&world, 0, false);
    world.settle_on(&[0]).await;
    world.ends_identical(&mut mirror).await && mirror.expiries.len() == 1
}

async fn feed_does_not_start_while_a_majority_is_dropped(time: SimTime, bug: Option<Bug>) -> bool {
    shrink(time, bug, true).await
}

#[test]
fn dropping_a_majority_of_the_replicas_expires_the_cursor() {
    assert!(sim(1, |time| Box::pin(shrink(time, None, false))));
}

async fn storage_threads_commit_out_of_order(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, mut mirror) = start(time, Setup { lag: 0.5, ..setup(1, bug) }, json!({})).await;
    let write = async |first: usize| {
        for index in (first..200).step_by(4) {
            world.put_at(0, &format!("k{index}"), Level::One).await;
        }
    };
    let (kv, options) = (world.cluster.kv(0).unwrap(), ChangeOptions::default().with_wait(SECOND));
    let follow = async {
        loop {
            mirror.step(&*kv, options.clone()).await.unwrap();
        }
    };
    tokio::select! {
        biased;
        _ = join_all((0..4).map(write)) => {}
        () = follow => {}
    }
    world.ends_identical(&mut mirror).await && mirror.expiries.is_empty()
}

async fn size_limit_expires_a_slow_consumer(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, mut mirror) = start(time, setup(3, bug), json!({})).await;
    world.put_at(0, "b", Level::All).await;
    assert!(mirror.catch_up(&world.cluster, 0).await);
    let mut options = NodeOptions::default();
    options.changes.max_bytes = 4 << 10;
    (0..3).for_each(|machine| world.cluster.set_options(machine, &options));
    for index in 0..200 {
        world.put_at(0, &format!("k{index}"), Level::All).await;
    }
    time.sleep(2 * SECOND).await;
    world.ends_identical(&mut mirror).await
}

/// Returns whether a consumer that keeps reading has no 410 after a member was paused or cut off beyond the retention.
async fn cursor_outlasts_an_absent_member(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, mut mirror) = start(time, setup(3, bug), json!({})).await;
    let mut options = NodeOptions::default();
    options.changes.retention = 3 * SECOND;
    (0..3).for_each(|machine| world.cluster.set_options(machine, &options));
    for is_pause in [true, false] {
        world.put_at(0, &format!("paused-{is_pause}"), Level::All).await;
        if is_pause {
            world.cluster.pause(2)
        } else {
            (0..2).for_each(|other| world.cut(2, other))
        }
        for second in 0..20 {
            if second == 10 {
                if is_pause { world.cluster.resume(2) } else { world.heal() }
            }
            time.sleep(SECOND).await;
            assert!(mirror.catch_up(&world.cluster, 0).await);
        }
        assert_eq!(world.cluster.node(2).unwrap().metrics().text().matches("changes_log_bytes 0\n").count(), 1);
    }
    mirror.expiries.is_empty() && mirror.copy.len() == 3
}

#[test]
fn request_on_an_unused_prefix_reads_no_log_while_other_keys_change() {
    sim(1, |time| async move {
        let (world, _) = start(time, setup(3, None), json!({})).await;
        let reads = std::sync::Arc::new(std::sync::atomic::AtomicUsize::new(0));
        let counter = std::sync::Arc::clone(&reads);
        world.lose(move |_, _, request| {
            let is_log_read = matches!(request, RequestBody::Named(named) if named.name == "changes.read");
            counter.fetch_add(is_log_read.into(), std::sync::atomic::Ordering::Relaxed);
            false
        });
        let kv = world.cluster.kv(0).unwrap();
        let options =
            ChangeOptions::default().with_prefix("rare/").with_cursor(Some(quorate::changes::ChangeCursor::now()));
        let writes = async {
            time.sleep(SECOND / 10).await;
            for index in 0..200 {
                world.put_at(index % 3, &format!("k{index}"), Level::All).await;
            }
            world.put_at(1, "rare/k", Level::All).await;
            time.now()
        };
        let (page, written) =
            tokio::join!(quorate::Kv::changes(&*kv, bucket(), options.with_wait(60 * SECOND)), writes);
        assert_eq!(page.unwrap().changes.len(), 1);
        assert!(time.now() < written + 100_000, "the request was not woken by its key");
        assert!((1..20).contains(&reads.load(std::sync::atomic::Ordering::Relaxed)), "{reads:?}");
    });
}

#[test]
fn member_that_was_absent_keeps_its_log_only_with_the_grace_period() {
    assert!(sim(1, |time| cursor_outlasts_an_absent_member(time, None)));
    assert!(!sim(1, |time| cursor_outlasts_an_absent_member(time, Some(Bug::TrimUnreadableLog))));
}

async fn rollback_of_the_only_replica_expires_the_cursor(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, mut mirror) = start(time, setup(1, bug), json!({})).await;
    world.keep_copy(0).await;
    world.put_at(0, "b", Level::One).await;
    assert!(mirror.catch_up(&world.cluster, 0).await);
    world.restore_copy(0).await;
    // The log grows to the same offset again, and beyond.
    world.put_at(0, "c", Level::One).await;
    world.put_at(0, "d", Level::One).await;
    world.ends_identical(&mut mirror).await
}

#[test]
fn cursor_survives_power_cuts_that_lose_log_entries() {
    sim(1, |time| async move {
        let (world, mut mirror) = start(time, Setup { durability: Durability::Os, ..setup(3, None) }, json!({})).await;
        let mut lossy_cuts = 0;
        for (round, machine) in (0..3).cycle().take(5).enumerate() {
            for index in 0..20 {
                world.put_at(machine, &format!("k{}", 20 * round + index), Level::All).await;
            }
            assert!(mirror.catch_up(&world.cluster, machine).await);
            let before = world.cluster.audit(machine).records.len();
            world.cluster.crash(machine, CrashKind::PowerCut);
            world.cluster.start(machine).await.unwrap();
            lossy_cuts += usize::from(world.cluster.audit(machine).records.len() < before);
            world.put_at((machine + 1) % 3, &format!("k{}", 100 + round), Level::Quorum).await;
            assert!(mirror.catch_up(&world.cluster, (machine + 1) % 3).await);
            assert!(world.cluster.wait_until_healthy(60 * SECOND).await);
        }
        assert!(lossy_cuts >= 2, "only {lossy_cuts} power cuts lost anything");
        assert!(world.ends_identical(&mut mirror).await && mirror.expiries.is_empty(), "{mirror:?}");
    });
}

fn collecting(bug: Option<Bug>) -> Setup {
    Setup { linger: Some(3 * SECOND), ..setup(3, bug) }
}

#[test]
fn collected_delete_is_reported_while_one_of_its_logs_remains() {
    sim(1, |time| async move {
        let (world, mut mirror) = start(time, collecting(None), json!({})).await;
        world.delete_and_collect("a").await;
        world.wipe_in_turn(&[0, 1]).await;
        assert!(world.ends_identical(&mut mirror).await);
        world.wipe_in_turn(&[2]).await;
        assert!(world.ends_identical(&mut mirror).await && mirror.expiries.is_empty(), "{mirror:?}");
    });
}

async fn collected_delete_loses_all_its_logs(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, mut mirror) = start(time, collecting(bug), json!({})).await;
    world.delete_and_collect("a").await;
    world.wipe_in_turn(&[0, 1, 2]).await;
    world.ends_identical(&mut mirror).await
}

async fn last_log_of_a_collected_delete_is_rolled_back(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, mut mirror) = start(time, collecting(bug), json!({})).await;
    world.keep_copy(2).await;
    world.delete_and_collect("a").await;
    world.restore_copy(2).await;
    world.settle_on(&[0, 1, 2]).await;
    world.wipe_in_turn(&[0, 1]).await;
    world.ends_identical(&mut mirror).await
}

async fn collected_delete_loses_its_only_log_after_n_grows(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, mut mirror) = start(time, collecting(bug), json!({"n": 1})).await;
    let owner = (0..3).find(|machine| !world.cluster.audit(*machine).records.is_empty()).unwrap();
    world.delete_and_collect("a").await;
    world.configure(BUCKET, json!({"n": 3})).await;
    world.settle_on(&[0, 1, 2]).await;
    world.wipe_in_turn(&[owner]).await;
    world.ends_identical(&mut mirror).await
}

async fn scan_meets_a_tombstone_that_one_disk_loses(time: SimTime, bug: Option<Bug>) -> bool {
    let ((world, _), mut mirror) = (start(time, setup(3, bug), json!({})).await, Mirror::default());
    world.keep_copy(2).await;
    world.lose(|from, _, request| {
        (from == 2 && is_replication(request)) || matches!(request, RequestBody::CompareRoots(_))
    });
    let options = WriteOptions { w: Level::One, ..WriteOptions::default() };
    world.cluster.kv(2).unwrap().delete(id("a"), options).await.unwrap();
    mirror.catch_up(&world.cluster, 2).await;
    world.restore_copy(2).await;
    world.heal();
    world.settle_on(&[0, 1, 2]).await;
    world.ends_identical(&mut mirror).await
}

async fn purge_expires_the_cursor(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, mut mirror) = start(time, setup(3, bug), json!({})).await;
    world.cluster.node(1).unwrap().purge_bucket(bucket(), 10 * SECOND).await.unwrap();
    world.ends_identical(&mut mirror).await
}

async fn period_without_logging_expires_the_cursor(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, mut mirror) = start(time, setup(3, bug), json!({})).await;
    world.configure(BUCKET, json!({"changes": false})).await;
    world.delete_everywhere("a").await;
    world.configure(BUCKET, json!({"changes": true})).await;
    world.ends_identical(&mut mirror).await
}

#[test]
fn accepted_data_loss_expires_the_cursor() {
    sim(1, |time| async move {
        let (world, mut mirror) = start(time, setup(3, None), json!({"n": 1})).await;
        for index in 0..20 {
            world.put_at(0, &format!("k{index}"), Level::One).await;
        }
        assert!(mirror.catch_up(&world.cluster, 0).await);
        world.kill(2);
        time.sleep(10 * SECOND).await;
        let request = SkipRequest { members: vec!["n2".into()], force: true, accept_data_loss: true };
        world.cluster.node(0).unwrap().skip(request).await.unwrap();
        world.settle_on(&[0, 1]).await;
        assert!(world.ends_identical(&mut mirror).await && mirror.copy.len() < 21, "{mirror:?}");
    });
}

needs! {
    consumer_follows_the_replacement_of_every_replica: Bug::FeedSkipsNewLog;
    write_that_one_disk_loses_is_not_reported: Bug::FeedReadsOneReplica;
    write_that_only_new_owners_copy_is_reported: Bug::FeedReadsNewOwnerEarly;
    consumer_starts_while_a_majority_is_replaced: Bug::FeedScanSkipsDeferred;
    feed_does_not_start_while_a_majority_is_dropped: Bug::FeedStartsDuringShrink;
    storage_threads_commit_out_of_order: Bug::FeedPassesUncommitted;
    size_limit_expires_a_slow_consumer: Bug::FeedSkipsTrimmedEntries;
    rollback_of_the_only_replica_expires_the_cursor: Bug::FeedTrustsRewoundLog;
    collected_delete_loses_all_its_logs: Bug::FeedIgnoresLostLogs;
    last_log_of_a_collected_delete_is_rolled_back: Bug::FeedHidesRollback;
    collected_delete_loses_its_only_log_after_n_grows: Bug::FeedTrustsOtherBucketsGc;
    scan_meets_a_tombstone_that_one_disk_loses: Bug::FeedScanTrustsTombstone;
    purge_expires_the_cursor: Bug::FeedOutlivesItsData;
    period_without_logging_expires_the_cursor: Bug::FeedOutlivesItsData;
}
