//! The writes of a member that misses a purge stay until an operator has exported them.

use quorate::Level;
use quorate::kv::admin::layouts::{CommitRequest, PlanRequest};
use quorate::options::{WriteOptions, WriteRequest};
use serde_json::json;

use super::{BUCKET, bucket, put, start};
use crate::harness::{SECOND, sim};
use crate::world::{World, id, newest_layouts};

async fn purge(world: &World, machine: usize) {
    world.cluster.node(machine).unwrap().purge_bucket(bucket(), 10 * SECOND).await.unwrap();
}

async fn write_alone(world: &World, machine: usize, request: WriteRequest) {
    let options = WriteOptions { w: Level::One, ..WriteOptions::default() };
    world.cluster.kv(machine).unwrap().submit(request.with_options(options)).await.unwrap();
}

/// Returns the stranded values in order.
async fn export(world: &World, machine: usize) -> Vec<bytes::Bytes> {
    let page = world.cluster.node(machine).unwrap().stranded_keys(bucket(), None, 5 * SECOND).await.unwrap();
    assert_eq!(page.gaps, []);
    let siblings = page.keys.into_iter().flat_map(|key| key.view().unwrap().values.unwrap());
    let mut values: Vec<_> = siblings.map(|sibling| sibling.value.unwrap().bytes).collect();
    values.sort();
    values
}

#[test]
fn key_that_is_stranded_twice_keeps_both_values() {
    for mode in ["siblings", "lww", "counter"] {
        sim(1, |time| async move {
            let world = start(time, 3, None).await;
            world.configure(BUCKET, json!({"mode": mode})).await;
            for number in [100, 1] {
                world.isolate(&[2]).await;
                purge(&world, 0).await;
                let key = id(BUCKET, "k");
                let request = if mode == "counter" {
                    WriteRequest::increment(key, number)
                } else {
                    WriteRequest::put(key, number.to_string())
                };
                write_alone(&world, 2, request).await;
                world.heal();
                time.sleep(5 * SECOND).await;
            }
            assert_eq!(export(&world, 0).await, ["1", "100"], "{mode}");
        });
    }
}

#[test]
fn leaving_member_that_misses_a_purge_stays_until_its_writes_are_discarded() {
    sim(1, |time| async move {
        let world = start(time, 4, None).await;
        let [leaver, other, ..] = world.by_ownership(BUCKET);
        let node = world.cluster.node(other).unwrap();
        let plan =
            node.plan(PlanRequest { leave: vec![format!("n{leaver}")], ..PlanRequest::default() }).await.unwrap();
        world.isolate(&[leaver]).await;
        node.commit(plan.id, CommitRequest { version: plan.version, ..CommitRequest::default() }).await.unwrap();
        purge(&world, other).await;
        put(&world, leaver, "k", Level::One).await.unwrap();
        world.heal();
        let has_left = || newest_layouts(&world.cluster).newest().members().len() == 3;
        assert!(!world.cluster.until(20 * SECOND, has_left).await);
        assert_eq!(export(&world, other).await, ["v"]);
        node.discard_stranded_keys(bucket(), 5 * SECOND).await.unwrap();
        assert!(world.cluster.until(30 * SECOND, has_left).await);
    });
}

#[test]
fn purge_after_a_healed_cut_strands_nothing() {
    sim(1, |time| async move {
        let world = start(time, 3, None).await;
        world.isolate(&[2]).await;
        time.sleep(3 * SECOND).await;
        put(&world, 2, "k", Level::One).await.unwrap();
        world.heal();
        time.sleep(3 * SECOND).await;
        purge(&world, 0).await;
        time.sleep(3 * SECOND).await;
        assert_eq!(export(&world, 0).await, [""; 0]);
        assert_eq!(world.cluster.node(0).unwrap().status().attention, []);
    });
}
