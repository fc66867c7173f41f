//! Builds and queries beside a node that is down, slow or restarting.

use std::ops::Bound::{Excluded, Included};
use std::ops::Range;
use std::time::Duration;

use quorate::indexes::{BuildState, IndexKv as _, IndexQuery, IndexSpec, IndexStatus};
use quorate::kv::admin::WorkerCommand;
use quorate::listing::{ListOptions, ListRange};
use quorate::options::WriteOptions;
use quorate::platform::storage::Keyspace;
use quorate::sim::cluster::Setup;
use quorate::sim::net::CrashKind;
use quorate::{ErrorCode, Level};
use serde_json::json;

use super::{BUCKET, bucket, create};
use crate::harness::{SECOND, kill_and_wait, sim};
use crate::pages::all_pages;
use crate::world::{World, id};

const INDEX: &str = "by-number";

async fn create_index(world: &World) {
    create(&world.cluster.node(0).unwrap(), INDEX, IndexSpec::new(["/number"])).await;
}

async fn put(world: &World, numbers: Range<u64>, w: Level) {
    let kv = world.cluster.kv(0).unwrap();
    for number in numbers {
        let value = json!({"number": number}).to_string();
        let options = WriteOptions { w, ..WriteOptions::default() };
        kv.put(id(BUCKET, &number.to_string()), value.into(), options).await.unwrap();
    }
}

/// Returns the number of rows, which must count up from zero.
async fn count(world: &World, machine: usize, r: Level) -> Result<u64, ErrorCode> {
    let range = ListRange::default().with_index(IndexQuery::new(INDEX));
    let options = ListOptions { r, limit: 25, ..ListOptions::default() };
    let rows = all_pages(&*world.cluster.kv(machine).unwrap(), bucket(), &range, options).await;
    let rows = rows.map_err(|error| error.code)?;
    rows.iter().zip(0..).for_each(|(row, number)| assert_eq!(row.term, Some(vec![json!(number)])));
    Ok(rows.len() as u64)
}

/// Returns the first status that meets the condition.
async fn wait_for(world: &World, condition: impl Fn(&IndexStatus) -> bool) -> IndexStatus {
    let deadline = world.time.now() + 60_000_000;
    loop {
        let status = world.cluster.node(0).unwrap().indexes(bucket(), 5 * SECOND).await.unwrap().remove(0);
        if condition(&status) {
            return status;
        }
        assert!(world.time.now() < deadline, "{status:?}");
        world.time.sleep(SECOND / 20).await;
    }
}

pub(super) fn stored_entries(world: &World, machine: usize) -> usize {
    let node = world.cluster.node(machine).unwrap();
    node.replica().storage().scan(Keyspace::Meta, Included(b"~index/"), Excluded(b"~index0")).count()
}

#[test]
fn index_is_built_queried_and_dropped_while_a_node_stays_down() {
    sim(1, |time| async move {
        let world = World::of(time, Setup::new(1, 4)).await;
        put(&world, 0..40, Level::All).await;
        kill_and_wait(&world.cluster, &[3]).await;
        create_index(&world).await;
        assert_eq!(wait_for(&world, |status| status.ready).await.members[3].state, BuildState::Unreachable);
        put(&world, 40..60, Level::Quorum).await;
        for machine in 0..3 {
            assert_eq!(count(&world, machine, Level::Quorum).await, Ok(60));
        }
        assert_eq!(count(&world, 0, Level::All).await, Err(ErrorCode::QuorumUnavailable));

        // The node builds when it returns, and can then take the place of one that is not yet known to be down.
        world.revive(3).await;
        wait_for(&world, |status| status.members[3].state == BuildState::Built).await;
        assert_eq!(count(&world, 0, Level::Quorum).await, Ok(60));
        world.kill(1);
        for machine in [0, 2, 3] {
            assert_eq!(count(&world, machine, Level::Quorum).await, Ok(60));
        }

        assert!(stored_entries(&world, 0) > 0);
        world.cluster.node(0).unwrap().drop_index(bucket(), INDEX.to_owned(), 10 * SECOND).await.unwrap();
        assert_eq!(count(&world, 2, Level::Quorum).await, Err(ErrorCode::NotKnown));
        world.revive(1).await;
        assert!(world.cluster.until(60 * SECOND, || (0..4).all(|machine| stored_entries(&world, machine) == 0)).await);
    });
}

#[test]
fn index_is_built_and_queried_beside_a_slow_node() {
    sim(1, |time| async move {
        let world = World::of(time, Setup::new(1, 3)).await;
        let slow_reads = |machine, delay| world.cluster.disk(machine, |disk| disk.slow_reads(delay));
        put(&world, 0..60, Level::All).await;
        slow_reads(2, SECOND / 5);
        create_index(&world).await;
        wait_for(&world, |status| status.ready).await;
        // The slow node may refuse clients until it has stored the new layout.
        for machine in 0..2 {
            assert_eq!(count(&world, machine, Level::Quorum).await, Ok(60));
        }
        assert_ne!(wait_for(&world, |_| true).await.members[2].state, BuildState::Built);
        slow_reads(2, Duration::ZERO);
        wait_for(&world, |status| status.members[2].state == BuildState::Built).await;

        // Each peer takes a turn, because n0 asks only one of them.
        for slow in [1, 2] {
            world.cluster.pause(slow);
            assert_eq!(count(&world, 0, Level::Quorum).await, Ok(60), "n{slow} is paused");
            world.cluster.resume(slow);
            time.sleep(5 * SECOND).await;
        }
        for slow in [1, 2] {
            slow_reads(slow, SECOND / 5);
            assert_eq!(count(&world, 0, Level::Quorum).await, Ok(60), "n{slow} reads slowly");
            slow_reads(slow, Duration::ZERO);
            time.sleep(20 * SECOND).await;
        }
    });
}

#[test]
fn build_resumes_after_a_restart_and_keeps_the_writes_behind_its_cursor() {
    for death in [CrashKind::Killed, CrashKind::PowerCut] {
        sim(1, |time| async move {
            // A step passes at most 64 partitions.
            let world = World::of(time, Setup { partitions: 256, ..Setup::new(1, 3) }).await;
            let steer = |command| world.cluster.node(2).unwrap().steer("indexes", command).unwrap();
            let slow_reads = |delay| world.cluster.disk(2, |disk| disk.slow_reads(delay));
            put(&world, 0..40, Level::All).await;
            // A metric counts the values that a node cannot index, which shows how many it has read since it started.
            for number in 0..40 {
                let options = WriteOptions { w: Level::All, ..WriteOptions::default() };
                let key = id(BUCKET, &format!("text{number}"));
                world.cluster.kv(0).unwrap().put(key, "text".into(), options).await.unwrap();
            }
            slow_reads(SECOND / 50);
            create_index(&world).await;
            wait_for(&world, |status| status.members[2].percent > 0).await;
            steer(WorkerCommand::Pause);
            slow_reads(Duration::ZERO);
            time.sleep(5 * SECOND).await;
            put(&world, 40..60, Level::All).await;
            let before = wait_for(&world, |_| true).await.members.remove(2);
            assert!(before.percent < 100 && before.not_indexed > 0, "{before:?}");
            assert_eq!(count(&world, 0, Level::All).await, Err(ErrorCode::QuorumUnavailable));

            world.cluster.crash(2, death);
            world.revive(2).await;
            let after = wait_for(&world, |status| status.members[2].state == BuildState::Built).await.members.remove(2);
            assert_eq!(after.not_indexed, 40, "{death:?}");
            let metrics = world.cluster.node(2).unwrap().metrics_text();
            assert!(
                metrics.contains(&format!("index_skipped_values_total {}\n", 40 - before.not_indexed)),
                "{death:?}"
            );
            assert_eq!(stored_entries(&world, 2), 60);
            assert_eq!(count(&world, 0, Level::All).await, Ok(60));
        });
    }
}

#[test]
fn node_that_missed_the_creation_never_reports_the_index_as_unknown() {
    for seed in 1..=4 {
        sim(seed, |time| async move {
            let world = World::of(time, Setup::new(seed, 3)).await;
            put(&world, 0..5, Level::All).await;
            world.cluster.pause(2);
            create_index(&world).await;
            wait_for(&world, |status| status.ready).await;
            world.cluster.resume(2);
            let range = ListRange::default().with_index(IndexQuery::new(INDEX));
            let rows = all_pages(
                &world.cluster.node(2).unwrap(),
                bucket(),
                &range,
                ListOptions { r: Level::One, ..ListOptions::default() },
            )
            .await;
            assert_ne!(rows.err().map(|error| error.code), Some(ErrorCode::NotKnown));
        });
    }
}

#[test]
fn concurrent_queries_do_not_wait_for_a_paused_replica() {
    for paused in [1, 2] {
        sim(1, |time| async move {
            let world = World::of(time, Setup::new(1, 3)).await;
            put(&world, 0..20, Level::All).await;
            create_index(&world).await;
            time.sleep(5 * SECOND).await;
            world.cluster.pause(paused);
            // More queries than the hedge budget allows, for longer than an assignment is shared.
            for _ in 0..20 {
                let began = time.now();
                let counts = futures_util::future::join_all((0..24).map(|_| count(&world, 0, Level::Quorum))).await;
                assert_eq!(counts, [Ok(20); 24]);
                assert!(time.now() - began < 200_000, "{} simulated µs", time.now() - began);
                time.sleep(SECOND / 10).await;
            }
        });
    }
}
