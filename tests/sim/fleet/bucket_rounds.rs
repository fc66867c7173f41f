//! A bucket's dead keys are freed while a region without replicas of it is silent, and that brings back no value.

use quorate::dynamo::replica::{MergeCause, MergeRequest, Place};
use quorate::kv::admin::WorkerCommand;
use quorate::platform::env::Bug;
use quorate::protocol::causality::MergeRules;
use quorate::{BucketHandle, Level};
use serde_json::{Value, json};

use super::checks::{check_keys, check_unmarked, write_keys};
use super::harness::{Fleet, HOME, Instance, Setup};
use super::memory::{add_pressure, small, stored_keys};
use super::{Checked, assert_fails, assert_holds};
use crate::harness::SECOND;
use crate::world::id;

/// Creates the bucket `local`, and waits until the members have compared notes on it.
async fn create(fleet: &Fleet, instance: &Instance, settings: Value) -> Checked<BucketHandle> {
    let bucket = instance.node.open_bucket("local").unwrap();
    bucket.ensure(settings).await.map_err(|error| error.to_string())?;
    fleet.settle().await?;
    fleet.time.sleep(5 * SECOND).await;
    Ok(bucket)
}

#[test]
fn full_region_accepts_puts_again_and_the_silent_one_loses_nothing() {
    for mode in ["linearizable", "lww"] {
        assert_holds(small(), async |fleet| {
            let instances = fleet.found_regions(&[(HOME, 3), ("us", 3)]).await?;
            let (home, remote) = instances.split_at(3);
            let bucket = create(fleet, &home[0], json!({"mode": mode, "regions": {"us": 0}})).await?;
            fleet.isolate(remote);
            fleet.time.sleep(5 * SECOND).await;
            let mut keys = write_keys(&home[0], "home", Level::LocalQuorum).await?;
            let live = stored_keys(&home[0]);

            let mut accepted = 0;
            while bucket.ttl(10 * SECOND).put(&accepted.to_string(), vec![7; 256 << 10]).await.is_ok() {
                accepted += 1;
            }
            ensure!(accepted > 32, "only {accepted} puts have succeeded");
            let is_half_empty = |instance: &Instance| stored_keys(instance) < live + accepted * 2 / 3;
            fleet.until("expired keys are freed", || home.iter().all(is_half_empty)).await?;
            bucket.put("0", "new").await.map_err(|error| error.to_string())?;

            // These are read in an epoch that the home region has left behind.
            keys.extend(write_keys(&remote[0], "remote", Level::LocalQuorum).await?);
            fleet.heal();
            fleet.time.sleep(10 * SECOND).await;
            fleet.settle().await?;
            check_unmarked(fleet)?;
            check_keys(&home[0], &keys, Level::All).await?;
            let read = bucket.get("0").await;
            ensure!(matches!(&read, Ok(Some(value)) if *value == "new"), "the new value is {read:?}");
            Ok(())
        });
    }
}

/// Delivers a copy of a value after its tombstone has been collected.
async fn late_repair_arrives(fleet: &Fleet) -> Checked {
    let instances = fleet.found_regions(&[(HOME, 3), ("us", 3)]).await?;
    let (home, remote) = instances.split_at(3);
    let bucket = create(fleet, &home[0], json!({"regions": {"us": 0}})).await?.level(Level::All);
    add_pressure(&home[0]).await?;
    fleet.isolate(remote);
    fleet.time.sleep(5 * SECOND).await;
    let live = stored_keys(&home[0]);
    bucket.put("key", "old").await.map_err(|error| error.to_string())?;

    let replica = home[0].node.replica();
    let layout = home[0].node.layouts().newest().unwrap();
    let id = id("local", "key");
    let settings = layout.settings(&id.bucket);
    let place = Place::of(layout.grid(), &id, settings.generation);
    let repair = MergeRequest {
        epoch: replica.gc().epoch(place.partition),
        record: replica.read(place.clone()).await.unwrap().unwrap(),
        place,
        rules: MergeRules::default(),
        class: layout.class_of(settings),
        flush: false,
        cause: MergeCause::Repair,
    };

    bucket.delete("key").await.map_err(|error| error.to_string())?;
    fleet.until("the tombstone is collected", || home.iter().all(|instance| stored_keys(instance) == live)).await?;
    let _refused = home[1].node.replica().merge(repair).await;
    let read = bucket.get("key").await;
    ensure!(matches!(read, Ok(None)), "the value has returned: {read:?}");
    Ok(())
}

#[test]
fn late_repair_brings_back_no_value() {
    assert_holds(small(), late_repair_arrives);
}

#[test]
fn late_repair_brings_back_a_value_without_the_seal() {
    assert_fails(Setup { bug: Some(Bug::AcceptSealedEpoch), ..small() }, "the value has returned", late_repair_arrives);
}

/// Deletes a key during a cut, and checks that its tombstone stays although the stores are under pressure.
async fn check_tombstone_stays(
    fleet: &Fleet,
    bucket: &BucketHandle,
    home: &[Instance],
    remote: &[Instance],
) -> Checked {
    add_pressure(&home[0]).await?;
    fleet.isolate(remote);
    fleet.time.sleep(5 * SECOND).await;
    let before: Vec<usize> = home.iter().map(stored_keys).collect();
    bucket.delete("key").await.map_err(|error| error.to_string())?;
    fleet.time.sleep(20 * SECOND).await;
    ensure!(home.iter().map(stored_keys).eq(before), "the tombstone was collected");
    Ok(())
}

#[test]
fn tombstone_waits_for_a_silent_region_that_still_has_a_former_copy() {
    assert_holds(small(), async |fleet| {
        let instances = fleet.found_regions(&[(HOME, 3), ("us", 3)]).await?;
        let (home, remote) = instances.split_at(3);
        let bucket = create(fleet, &home[0], json!({"mode": "lww"})).await?;
        bucket.level(Level::All).put("key", "old").await.map_err(|error| error.to_string())?;
        remote.iter().for_each(|instance| instance.pause_worker("leftovers"));
        create(fleet, &home[0], json!({"mode": "lww", "regions": {"us": 0}})).await?;
        ensure!(stored_keys(&remote[0]) == 1, "the former copy is gone");
        check_tombstone_stays(fleet, &bucket, home, remote).await
    });
}

#[test]
fn tombstone_of_a_bucket_with_a_feed_waits_for_an_ordinary_round() {
    assert_holds(small(), async |fleet| {
        let instances = fleet.found_regions(&[(HOME, 3), ("us", 3)]).await?;
        let (home, remote) = instances.split_at(3);
        let bucket = create(fleet, &home[0], json!({"changes": true, "regions": {"us": 0}})).await?;
        bucket.put("key", "old").await.map_err(|error| error.to_string())?;
        check_tombstone_stays(fleet, &bucket, home, remote).await
    });
}

#[test]
fn hints_of_sloppy_writes_are_delivered_before_a_seal() {
    assert_holds(small(), async |fleet| {
        let instances = fleet.found_regions(&[(HOME, 4), ("us", 3)]).await?;
        let (home, remote) = instances.split_at(4);
        let bucket = create(fleet, &home[0], json!({"sloppy": true, "w": "all", "regions": {"us": 0}})).await?;
        for key in 0..48 {
            bucket.put(&format!("ballast-{key}"), vec![7; 256 << 10]).await.map_err(|error| error.to_string())?;
        }
        let stored = || home.iter().map(stored_keys).sum::<usize>();
        let live = stored();

        // The fallbacks keep the values for the member that misses them.
        home.iter().for_each(|instance| instance.pause_worker("hints"));
        fleet.isolate(&home[3..]);
        fleet.time.sleep(10 * SECOND).await;
        for key in 0..8 {
            bucket.put(&key.to_string(), "old").await.map_err(|error| error.to_string())?;
        }
        fleet.heal();
        fleet.isolate(remote);
        fleet.time.sleep(10 * SECOND).await;
        for key in 0..8 {
            bucket.delete(&key.to_string()).await.map_err(|error| error.to_string())?;
        }
        fleet.time.sleep(20 * SECOND).await;
        ensure!(stored() > live, "all tombstones were collected before the hints were delivered");

        home.iter().for_each(|instance| drop(instance.node.steer("hints", WorkerCommand::Resume).unwrap()));
        fleet.until("the tombstones are collected", || stored() == live).await
    });
}
