//! An index deletes the entries of expired values, and no wrong clock makes it lack a live one.

use quorate::Level;
use quorate::indexes::IndexSpec;
use quorate::kv::admin::WorkerCommand;
use quorate::options::{Lifetime, WriteOptions};
use quorate::platform::env::Bug;

use super::progress::stored_entries;
use super::{BUCKET, create, first_page, setup};
use crate::harness::{SECOND, kill_and_wait, sim};
use crate::world::{World, id};

const TWO_MINUTES_MS: i64 = 120_000;
const KEYS: usize = 50;

/// Creates the index, and writes values that live for a minute.
async fn prepare(world: &World) {
    create(&world.cluster.node(0).unwrap(), "i", IndexSpec::new(["/n"])).await;
    let options = WriteOptions { w: Level::All, ttl: Lifetime::For(60 * SECOND), ..WriteOptions::default() };
    let kv = world.cluster.kv(0).unwrap();
    for key in 0..KEYS {
        kv.put(id(BUCKET, &key.to_string()), r#"{"n": 1}"#.into(), options.clone()).await.unwrap();
    }
    world.time.sleep(SECOND).await;
}

async fn rows(world: &World) -> Option<usize> {
    first_page(&world.cluster.node(0).unwrap(), 100).await.ok().map(|page| page.keys.len())
}

#[test]
fn wrong_clock_deletes_no_entry_while_a_node_stays_down() {
    sim(1, |time| async move {
        let world = World::of(time, setup(None)).await;
        prepare(&world).await;
        kill_and_wait(&world.cluster, &[2]).await;
        world.cluster.clock(1).jump(TWO_MINUTES_MS);
        time.sleep(10 * SECOND).await;
        assert_eq!(stored_entries(&world, 1), KEYS);
        world.cluster.clock(1).correct();
        assert!(world.cluster.until(70 * SECOND, || (0..2).all(|machine| stored_entries(&world, machine) == 0)).await);
    });
}

#[test]
fn replica_must_refuse_and_rewind_after_all_clocks_are_set_back() {
    for (broken, before_rewind) in [(None, None), (Some(Bug::QueryIgnoresClockSetBack), Some(0))] {
        sim(1, |time| async move {
            let world = World::of(time, setup(broken)).await;
            let steer =
                |command| (0..3).for_each(|at| _ = world.cluster.node(at).unwrap().steer("indexes", command).unwrap());
            prepare(&world).await;
            (0..3).for_each(|machine| world.cluster.clock(machine).jump(TWO_MINUTES_MS));
            assert!(world.cluster.until(20 * SECOND, || (0..3).all(|at| stored_entries(&world, at) == 0)).await);
            steer(WorkerCommand::Pause);
            (0..3).for_each(|machine| world.cluster.clock(machine).correct());
            assert_eq!(rows(&world).await, before_rewind);
            steer(WorkerCommand::Resume);
            time.sleep(10 * SECOND).await;
            assert_eq!(rows(&world).await, Some(KEYS));
            assert_eq!(world.cluster.audit(0).wrong, [""; 0]);
        });
    }
}
