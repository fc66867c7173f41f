//! One scenario for each rule of `docs/internals/archives.md`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::Level;
use quorate::cli::unstable::{Archived, MemoryArchive, MemoryFollower};
use quorate::options::WriteOptions;
use quorate::platform::env::Bug;
use quorate::platform::transport::messages::RequestBody;
use quorate::protocol::types::Wall;
use quorate::sim::cluster::Setup;
use quorate::sim::faults::SimFault;
use quorate::sim::time::{SimClock, SimTime};
use serde_json::json;

use super::{FOREVER, INTERVAL, follower, now, restore};
use crate::changes::rules::{is_replication, setup, start};
use crate::changes::{bucket, id};
use crate::harness::{SECOND, sim};
use crate::world::{World, is_message, needs};

struct Scene {
    world: World,
    archive: MemoryArchive,
}

impl Scene {
    async fn new(time: SimTime, setup: Setup) -> (Self, MemoryFollower) {
        let archive = MemoryArchive::new(bucket());
        let follower = follower(&archive, SimClock::new(time), 1, FOREVER);
        (Self { world: Box::pin(start(time, setup, json!({}))).await.0, archive }, follower)
    }

    async fn follow(&self, follower: &mut MemoryFollower, machine: usize, steps: usize) {
        for _ in 0..steps {
            self.world.time.sleep(INTERVAL).await;
            let _retried = follower.step(&*self.world.cluster.kv(machine).unwrap()).await;
        }
    }

    /// Returns whether the newest point has a key, or does not claim to cover the time by which a majority `stored` it.
    async fn is_truthful(&self, key: &str, stored: Wall) -> bool {
        let point = restore(&self.archive, None).await;
        point.covers <= Some(stored) || has(&point, key)
    }
}

fn has(point: &Archived, key: &str) -> bool {
    point.keys.contains_key(&id(key).key)
}

/// Node 0 logs a write while reads find only the others. Node 1 then stores it and goes down.
async fn second_copy_is_lost(scene: &Scene, follower: &mut MemoryFollower) -> bool {
    let world = &scene.world;
    let is_read = |request: &RequestBody| matches!(request, RequestBody::Read(_) | RequestBody::List(_));
    world.lose(move |_, to, request| is_replication(request) || to == 0 && is_read(request));
    world.put_at(0, "b", Level::One).await;
    scene.follow(follower, 2, 3).await;
    assert!(!has(&restore(&scene.archive, None).await, "b"));
    world.lose(move |_, to, request| {
        to == 2 && (is_replication(request) || is_read(request)) || matches!(request, RequestBody::CompareRoots(_))
    });
    assert_eq!(world.read(0, id("b")).await.unwrap(), "b");
    let stored = now(world.time);
    world.kill(1);
    scene.follow(follower, 2, 10).await;
    assert!(restore(&scene.archive, None).await.covers > Some(stored));
    scene.is_truthful("b", stored).await
}

async fn write_reaches_its_majority_after_its_entry_was_read(time: SimTime, bug: Option<Bug>) -> bool {
    let (scene, mut follower) = Scene::new(time, setup(3, bug)).await;
    scene.follow(&mut follower, 2, 3).await;
    second_copy_is_lost(&scene, &mut follower).await
}

async fn write_reaches_its_majority_after_the_scan(time: SimTime, bug: Option<Bug>) -> bool {
    let (scene, mut follower) = Scene::new(time, setup(3, bug)).await;
    second_copy_is_lost(&scene, &mut follower).await
}

/// Nodes 0 and 1 store `b`. Node 0 is rolled back and cannot recover, and node 1's log cannot be read.
async fn rolled_back_owner_lacks_a_write(time: SimTime, bug: Option<Bug>) -> bool {
    let (scene, mut follower) = Scene::new(time, setup(3, bug)).await;
    let world = &scene.world;
    world.keep_copy(0).await;
    scene.follow(&mut follower, 2, 3).await;
    world.lose(|_, to, request| match request {
        RequestBody::Fetch(_) | RequestBody::CompareRoots(_) => true,
        _ => to == 2 && is_replication(request) || to == 1 && is_message(request, "changes.read"),
    });
    world.put_at(0, "b", Level::Quorum).await;
    let stored = now(time);
    world.kill(0);
    world.cluster.apply(&SimFault::RollBack { node: 0 }).await;
    world.cluster.start(0).await.unwrap();
    time.sleep(5 * SECOND).await;
    scene.follow(&mut follower, 2, 5).await;
    scene.is_truthful("b", stored).await
}

async fn storage_threads_commit_out_of_order(time: SimTime, bug: Option<Bug>) -> bool {
    let (scene, mut follower) = Scene::new(time, Setup { lag: 0.5, ..setup(1, bug) }).await;
    scene.follow(&mut follower, 0, 3).await;
    let acknowledged = RefCell::new(Vec::new());
    let write = async |key: String| {
        scene.world.put_at(0, &key, Level::One).await;
        acknowledged.borrow_mut().push((key, now(time)));
    };
    for round in 0..60 {
        time.sleep(INTERVAL).await;
        let step = async {
            time.sleep(Duration::from_millis(1 + round % 6)).await;
            follower.step(&*scene.world.cluster.kv(0).unwrap()).await.unwrap();
        };
        tokio::join!(join_all((0..4).map(|index| write(format!("k{round}-{index}")))), step);
        for (key, stored) in acknowledged.take() {
            if !scene.is_truthful(&key, stored).await {
                return false;
            }
        }
    }
    true
}

/// The logs of nodes 0 and 1 have more than one page of changes. That of node 2 has none.
async fn backlog_spans_pages(time: SimTime, bug: Option<Bug>) -> bool {
    let (scene, mut follower) = Scene::new(time, setup(3, bug)).await;
    scene.follow(&mut follower, 0, 3).await;
    scene.world.lose_writes_to(2);
    let kv = scene.world.cluster.kv(0).unwrap();
    for index in 0..6 {
        kv.put(id(&format!("k{index}")), "x".repeat(1_000_000).into(), WriteOptions::default()).await.unwrap();
    }
    let stored = now(time);
    scene.follow(&mut follower, 0, 1).await;
    let is_truthful = scene.is_truthful("k5", stored).await;
    scene.follow(&mut follower, 0, 1).await;
    is_truthful && has(&restore(&scene.archive, None).await, "k5")
}

needs! {
    write_reaches_its_majority_after_its_entry_was_read: Bug::PageIgnoresLogOwners;
    write_reaches_its_majority_after_the_scan: Bug::PageSkipsWritesInFlight;
    rolled_back_owner_lacks_a_write: Bug::PageCountsUnsyncedLog;
    storage_threads_commit_out_of_order: Bug::PageIgnoresHiddenRecords;
    backlog_spans_pages: Bug::PageIsAlwaysComplete, Bug::PageNeedsOneLog;
}

#[test]
fn forked_chain_is_replayed_by_parent_and_not_by_sequence() {
    sim(1, |time| async move {
        let (scene, mut first) = Scene::new(time, setup(3, None)).await;
        scene.follow(&mut first, 0, 3).await;
        let mut second = follower(&scene.archive, SimClock::new(time), 2, FOREVER);
        scene.follow(&mut second, 0, 1).await;
        for key in ["c", "d", "e", "b"] {
            scene.world.put_at(0, key, Level::All).await;
            scene.follow(&mut first, 0, 1).await;
        }
        scene.world.delete_everywhere("b").await;
        scene.follow(&mut second, 0, 40).await;
        assert!(!has(&restore(&scene.archive, None).await, "b"));
        let by_sequence: BTreeMap<_, _> =
            scene.archive.segments().await.unwrap().into_iter().flat_map(|segment| segment.keys).collect();
        assert!(!by_sequence[&id("b").key].is_empty(), "the other order must resurrect the key");
    });
}

#[test]
fn point_is_chosen_by_its_later_time() {
    sim(1, |time| async move {
        let (scene, mut follower) = Scene::new(time, setup(3, None)).await;
        scene.follow(&mut follower, 2, 3).await;
        // A page would not wait for one slow member.
        (0..2).for_each(|member| scene.world.delay(2, member, SECOND / 4));
        let write = async {
            time.sleep(INTERVAL + SECOND / 10).await;
            let before = now(time);
            scene.world.put_at(0, "b", Level::Quorum).await;
            before
        };
        let ((), before) = tokio::join!(scene.follow(&mut follower, 2, 1), write);
        assert!(!has(&restore(&scene.archive, Some(before)).await, "b"));
        let by_covers = restore(&scene.archive, None).await;
        assert!(by_covers.covers < Some(before) && has(&by_covers, "b"), "the other choice must have the later write");
    });
}

#[test]
fn wrong_clock_stores_nothing_and_one_that_all_set_back_starts_a_chain() {
    sim(1, |time| async move {
        let (scene, _) = Scene::new(time, setup(3, None)).await;
        let clock = SimClock::new(time);
        let mut follower = follower(&scene.archive, Arc::clone(&clock), 1, FOREVER);
        scene.follow(&mut follower, 0, 3).await;
        let first = restore(&scene.archive, None).await;
        scene.world.put_at(0, "b", Level::All).await;
        for jump in [60_000, -120_000] {
            clock.jump(jump);
            scene.follow(&mut follower, 0, 10).await;
            assert!(!scene.archive.segments().await.unwrap().iter().any(|segment| has(segment, "b")));
        }
        (0..3).for_each(|machine| scene.world.cluster.clock(machine).jump(-60_000));
        scene.follow(&mut follower, 0, 400).await;
        let latest = restore(&scene.archive, None).await;
        assert!(has(&latest, "b") && latest.chain != first.chain && latest.chain.ends_with("set-back"), "{latest:?}");
    });
}

#[test]
fn old_chains_are_pruned_without_a_gap_in_the_kept_period() {
    sim(1, |time| async move {
        let (scene, _) = Scene::new(time, setup(3, None)).await;
        let mut follower = follower(&scene.archive, SimClock::new(time), 1, 5 * SECOND);
        let mut written = Vec::new();
        for index in 0..40_usize {
            scene.world.put_at(0, &format!("k{index}"), Level::All).await;
            scene.follow(&mut follower, 0, 3).await;
            written.push(now(time) + Duration::from_millis(1));
            let old = index.saturating_sub(7);
            assert_eq!(restore(&scene.archive, Some(written[old])).await.keys.len(), old + 2);
        }
        assert!(scene.archive.segments().await.unwrap().iter().all(|segment| segment.ends > written[10]));
    });
}

#[test]
fn purge_during_a_page_adds_no_deletes_to_the_old_chain() {
    for delay in 0..12 {
        sim(1, |time| async move {
            let (scene, mut follower) = Scene::new(time, setup(3, None)).await;
            scene.follow(&mut follower, 2, 3).await;
            let first = restore(&scene.archive, None).await;
            scene.world.put_at(0, "a", Level::All).await;
            (0..2).for_each(|other| scene.world.delay(2, other, SECOND / 10));
            let purge = async {
                time.sleep(Duration::from_millis(50 * delay)).await;
                scene.world.cluster.node(1).unwrap().purge_bucket(bucket(), 10 * SECOND).await.unwrap();
            };
            tokio::join!(scene.follow(&mut follower, 2, 12), purge);
            let segments = scene.archive.segments().await.unwrap();
            let old_rows = segments
                .iter()
                .filter(|segment| segment.chain == first.chain)
                .flat_map(|segment| segment.keys.values());
            assert_eq!(old_rows.filter(|values| values.is_empty()).count(), 0);
            assert!(restore(&scene.archive, None).await.keys.is_empty());
        });
    }
}
