//! Keys that a creation has hidden on an unreachable member are kept and reported.

use quorate::kv::admin::layouts::PlanRequest;
use quorate::sim::faults::SimFault;
use quorate::{ErrorCode, Level};
use serde_json::json;

use super::{BUCKET, bucket, create, hiding_settings, put, start};
use crate::harness::{SECOND, sim};
use crate::world::World;

fn is_reported(world: &World) -> bool {
    world.cluster.node(0).unwrap().status().attention.iter().any(|warning| warning.code == "stranded_keys")
}

async fn export(world: &World) -> Vec<String> {
    let mut keys = Vec::new();
    let mut cursor = None;
    loop {
        let page = world.cluster.node(0).unwrap().stranded_keys(bucket(), cursor, 5 * SECOND).await.unwrap();
        for key in page.keys {
            keys.push(key.key.clone().unwrap());
            assert_eq!(key.view().unwrap().values.unwrap()[0].value, Some("v".into()));
        }
        cursor = page.cursor;
        if cursor.is_none() {
            return keys;
        }
    }
}

#[test]
fn damaged_key_stops_neither_the_stranding_of_the_others_nor_the_purge() {
    sim(1, |time| async move {
        let world = start(time, 3, None).await;
        world.isolate(&[2]).await;
        time.sleep(10 * SECOND).await;
        for key in 0..40 {
            put(&world, 2, &key.to_string(), Level::One).await.unwrap();
        }
        world.cluster.apply(&SimFault::DiskDamage { node: 2, pick: 7 }).await;
        create(&world, 0, &json!({"mode": "linearizable"})).await.unwrap();
        world.heal();
        let is_purged = || world.cluster.node(2).unwrap().metrics().replica.purged.get() == 40;
        assert!(world.cluster.until(60 * SECOND, is_purged).await);
        assert_eq!(export(&world).await.len(), 39);
    });
}

#[test]
fn weak_write_on_an_isolated_owner_or_fallback_stays_until_it_is_exported_and_discarded() {
    for (settings, rank) in hiding_settings().into_iter().zip([0, 3, 0, 3]) {
        sim(1, |time| async move {
            let world = start(time, 4, None).await;
            let isolated = world.by_ownership(BUCKET)[rank];
            world.isolate(&[isolated]).await;
            time.sleep(10 * SECOND).await;
            put(&world, isolated, "k", Level::Any).await.unwrap();
            create(&world, (isolated + 1) % 4, &settings).await.unwrap();
            world.heal();
            assert!(world.cluster.until(30 * SECOND, || is_reported(&world)).await, "{settings}");
            world.kill(isolated);
            world.revive(isolated).await;
            time.sleep(5 * SECOND).await;

            let node = world.cluster.node(0).unwrap();
            let leave = PlanRequest { leave: vec![format!("n{isolated}")], ..PlanRequest::default() };
            assert!(node.plan(leave).await.unwrap_err().detail.contains("stranded keys"));
            let early = node.discard_stranded_keys(bucket(), 5 * SECOND).await;
            assert_eq!(early.unwrap_err().code, ErrorCode::PreconditionFailed);
            assert_eq!(export(&world).await, ["k"], "{settings}");
            node.discard_stranded_keys(bucket(), 5 * SECOND).await.unwrap();
            assert!(world.cluster.until(10 * SECOND, || !is_reported(&world)).await, "{settings}");
            assert_eq!(export(&world).await, [""; 0]);
        });
    }
}

#[test]
fn writes_of_an_ignored_region_are_exported_once_each() {
    sim(1, |time| async move {
        let world = start(time, 7, None).await;
        world.isolate(&[4, 5, 6]).await;
        let keys: Vec<_> = (0..300).map(|key| format!("{key:03}")).collect();
        for key in &keys {
            put(&world, 5, key, Level::LocalQuorum).await.unwrap();
        }
        create(&world, 0, &json!({"mode": "counter", "ignore_unreachable": true})).await.unwrap();
        let page = world.cluster.node(0).unwrap().stranded_keys(bucket(), None, 5 * SECOND).await.unwrap();
        assert_eq!(page.gaps[0].replicas.len(), 3);
        world.heal();
        time.sleep(30 * SECOND).await;
        // An export that has stopped does not count.
        let node = world.cluster.node(0).unwrap();
        node.stranded_keys(bucket(), None, 5 * SECOND).await.unwrap();
        node.discard_stranded_keys(bucket(), 5 * SECOND).await.unwrap_err();
        assert_eq!(export(&world).await, keys);
        node.discard_stranded_keys(bucket(), 5 * SECOND).await.unwrap();
        assert_eq!(export(&world).await, [""; 0]);
    });
}

#[test]
fn purge_before_or_after_the_creation_strands_nothing() {
    for settings in hiding_settings() {
        sim(1, |time| async move {
            let world = start(time, 3, None).await;
            let node = world.cluster.node(0).unwrap();
            put(&world, 0, "before", Level::All).await.unwrap();
            world.kill(2);
            node.purge_bucket(bucket(), 10 * SECOND).await.unwrap();
            create(&world, 0, &settings).await.unwrap();
            world.revive(2).await;
            time.sleep(10 * SECOND).await;
            put(&world, 0, "after", Level::Quorum).await.unwrap();
            node.purge_bucket(bucket(), 10 * SECOND).await.unwrap();
            assert!(!world.cluster.until(10 * SECOND, || is_reported(&world)).await, "{settings}");
            assert_eq!(world.cluster.audit(2).records.len(), 0, "{settings}");
        });
    }
}
