//! Deploys and scaling: instances that start and stop cleanly fail no request and lose no write.

use std::time::Duration;

use quorate::platform::env::Bug;
use quorate::sim::net::Link;
use quorate::{Bucket, ChangeOptions, Kv as _, Level};
use serde_json::json;

use super::checks::{check_caches, check_keys, check_unmarked, write_keys};
use super::harness::{Fleet, HOME, Instance, REMOVE_AFTER, Setup};
use super::load::Load;
use super::{Checked, assert_fails, assert_holds, run};
use crate::harness::SECOND;

/// Simulated time in which an instance that has nothing to hand over must stop.
const PROMPT: Duration = Duration::from_secs(3);

async fn check_undisturbed(fleet: &Fleet, load: &Load) -> Checked {
    load.check_no_failure()?;
    fleet.settle().await?;
    fleet.time.sleep(SECOND).await;
    load.check_no_failure()?;
    load.check_no_hidden_loss().await?;
    check_unmarked(fleet)?;
    check_caches(fleet, &fleet.instances()).await
}

async fn two_rolling_deploys(fleet: &Fleet) -> Checked {
    fleet.found(3).await?;
    let load = Load::start(fleet);
    for _ in 0..2 {
        for old in fleet.instances() {
            fleet.replace(&old).await?;
        }
    }
    check_undisturbed(fleet, &load).await
}

#[test]
fn rolling_deploys_fail_no_request_and_lose_no_write() {
    assert_holds(Setup::default(), two_rolling_deploys);
}

#[test]
fn single_instance_hands_over_to_its_successor() {
    assert_holds(Setup { bootstrap_expect: Some(1), ..Setup::default() }, async |fleet| {
        let mut only = fleet.found(1).await?.remove(0);
        let load = Load::start(fleet);
        for _ in 0..3 {
            only = fleet.replace(&only).await?;
        }
        check_undisturbed(fleet, &load).await
    });
}

async fn scale_from_three_to_eight_to_two(fleet: &Fleet) -> Checked {
    fleet.found(3).await?;
    let load = Load::start(fleet);
    fleet.time.sleep(2 * SECOND).await;
    let added = fleet.start(5).await;
    fleet.until("the new instances are ready", || added.iter().all(|instance| instance.is_ready())).await?;
    fleet.stop_all(&fleet.instances()[..6]).await?;
    fleet.time.sleep(2 * SECOND).await;
    check_undisturbed(fleet, &load).await
}

#[test]
fn scaling_with_simultaneous_stops_fails_no_request_and_loses_no_write() {
    assert_holds(Setup::default(), scale_from_three_to_eight_to_two);
}

#[test]
fn scaling_in_needs_the_hand_over() {
    assert_fails(Setup::with_bug(Bug::StopWithoutLeaving), "requests failed", scale_from_three_to_eight_to_two);
}

#[test]
fn instances_that_all_stop_do_so_promptly_and_the_next_start_empty() {
    for stagger in [Duration::ZERO, SECOND / 5] {
        assert_holds(Setup::default(), async |fleet| {
            let old = fleet.found(4).await?;
            let keys = write_keys(&old[0], "old", Level::Quorum).await?;
            let old_cluster = old[0].cluster_id();
            let began = fleet.time.now();
            let later = async {
                fleet.time.sleep(stagger).await;
                fleet.stop_all(&old[2..]).await
            };
            let (first, second) = tokio::join!(fleet.stop_all(&old[..2]), later);
            first.and(second)?;
            let took = Duration::from_micros(fleet.time.now() - began);
            ensure!(took < PROMPT, "stopping took {took:?}");

            let new = fleet.found(3).await?;
            ensure!(new[0].cluster_id() != old_cluster, "the new cluster has the old ID");
            let read = new[0].store.get(&keys[0]).await;
            ensure!(matches!(read, Ok(None)), "the new cluster gave {read:?}");
            check_unmarked(fleet)
        });
    }
}

#[test]
fn instance_that_waits_for_a_cluster_stops_promptly() {
    assert_holds(Setup::default(), async |fleet| {
        let waiting = fleet.start(2).await;
        fleet.time.sleep(5 * SECOND).await;
        ensure!(waiting[0].cluster_id().is_none(), "two instances founded a cluster");
        let began = fleet.time.now();
        fleet.stop(&waiting[0]).await?;
        let took = Duration::from_micros(fleet.time.now() - began);
        ensure!(took < PROMPT, "stopping took {took:?}");
        fleet.start(2).await;
        fleet.settle().await
    });
}

#[test]
fn joiner_may_stop_at_any_stage() {
    assert_holds(Setup::default(), async |fleet| {
        fleet.found(3).await?;
        let load = Load::start(fleet);
        for millis in [0, 5, 50, 200, 400, 700, 1_000, 1_500, 2_000, 3_000] {
            let joiner = fleet.start(1).await.remove(0);
            fleet.time.sleep(Duration::from_millis(millis)).await;
            fleet.stop(&joiner).await?;
            fleet.time.sleep(2 * SECOND).await;
            fleet.settle().await?;
        }
        check_undisturbed(fleet, &load).await
    });
}

#[test]
fn deploy_proceeds_beside_a_slow_member_which_is_not_removed() {
    assert_holds(Setup::default(), async |fleet| {
        let old = fleet.found(4).await?;
        let keys = write_keys(&old[0], "before", Level::Quorum).await?;
        // The lowest address proposes the changes, unless it is skipped.
        let slow = &old[0];
        let slow_store = slow.store_id();
        let link = Link { delay_min: SECOND / 10, delay_max: SECOND / 4, ..Link::default() };
        let new = fleet.new_addresses(2);
        for other in old[1..].iter().map(|instance| &instance.address).chain(&new) {
            fleet.net.set_link(&slow.address, other, Some(link.clone()));
            fleet.net.set_link(other, &slow.address, Some(link.clone()));
        }
        let load = Load::start(fleet);
        fleet.time.sleep(REMOVE_AFTER + 2 * SECOND).await;
        for (address, old) in new.iter().zip(&old[1..]) {
            let new = fleet.start_at(address, HOME).await;
            fleet.until("the new instance is ready", || new.is_ready()).await?;
            fleet.stop(old).await?;
        }
        fleet.until("the old instances have left", || old[3].members().len() == 4).await?;
        ensure!(slow.store_id() == slow_store, "the slow member was removed");
        fleet.stop(slow).await?;
        fleet.settle().await?;
        load.check_no_loss_reported()?;
        load.check_no_hidden_loss().await?;
        check_keys(&old[3], &keys, Level::Quorum).await
    });
}

#[test]
fn full_fleet_scales_in_without_loss_and_scales_out_to_make_room() {
    assert_holds(Setup { memory: Some(64 << 20), ..Setup::default() }, async |fleet| {
        let instances = fleet.found(4).await?;
        let keys = write_keys(&instances[0], "small", Level::Quorum).await?;
        let value = vec![7; 256 << 10];
        for number in 0..72 {
            // The last ones may be refused.
            let _ = instances[0].store.put(&format!("large-{number}"), value.clone()).await;
        }
        fleet.stop(&instances[3]).await?;
        fleet.settle().await?;
        let stays = &instances[0];
        ensure!(stays.store.put("more", value.clone()).await.is_err(), "the members are not full");
        check_keys(stays, &keys, Level::All).await?;
        fleet.start(3).await;
        fleet.settle().await?;
        let is_full = |instance: &Instance| instance.has_warning("deletes_only");
        fleet.until("the members have room", || !fleet.instances().iter().any(is_full)).await?;
        write_keys(stays, "later", Level::All).await?;
        check_unmarked(fleet)
    });
}

/// Returns the simulated microseconds in which one of four members hands over 12 MB.
async fn time_to_stop(fleet: &Fleet, is_busy: bool) -> Checked<u64> {
    let instances = fleet.found(4).await?;
    for key in 0..256 {
        instances[0].store.put(&key.to_string(), vec![0; 64 << 10]).await.map_err(|error| error.to_string())?;
    }

    // A step's time is that of its messages, because the simulator's CPU and disks take none.
    let slow = Link { delay_min: SECOND / 20, delay_max: SECOND / 20, ..Link::default() };
    for other in &instances[..3] {
        fleet.net.set_link(&other.address, &instances[3].address, Some(slow.clone()));
    }
    fleet.time.sleep(20 * SECOND).await;
    if is_busy {
        (0..5).for_each(|_| drop(Load::start(fleet)));
    }
    fleet.time.sleep(5 * SECOND).await;

    let began = fleet.time.now();
    Box::pin(instances[3].node.shutdown()).await.map_err(|error| error.to_string())?;
    Ok(fleet.time.now() - began)
}

#[test]
fn hand_over_does_not_yield_to_clients() {
    let [idle, busy] =
        [false, true].map(|is_busy| run(Setup::default(), async |fleet| time_to_stop(fleet, is_busy).await));
    assert!(2 * busy.clone().unwrap() <= 3 * idle.clone().unwrap(), "{busy:?} beside clients, and {idle:?} without");
}

#[test]
fn feed_survives_scaling_in_to_one_member() {
    for size in [3, 6] {
        assert_holds(Setup::default(), async |fleet| {
            let instances = fleet.found(size).await?;
            let stays = &instances[0];
            stays.store.ensure(json!({"changes": true})).await.map_err(|error| error.to_string())?;
            fleet.settle().await?;
            let read_page = async |cursor| {
                let page =
                    stays.node.changes(Bucket::new("store").unwrap(), ChangeOptions::default().with_cursor(cursor));
                page.await.map_err(|error| format!("the feed failed: {error}"))
            };
            let mut cursor = read_page(None).await?.cursor;

            let mut keys = write_keys(stays, "before", Level::Quorum).await?;
            fleet.stop_all(&instances[1..]).await?;
            keys.extend(write_keys(stays, "after", Level::Quorum).await?);

            for _ in 0..10 {
                let page = read_page(Some(cursor)).await?;
                keys.retain(|key| page.changes.iter().all(|change| change.key.as_bytes() != key.as_bytes()));
                cursor = page.cursor;
            }
            ensure!(keys.is_empty(), "the feed omits {keys:?}");
            Ok(())
        });
    }
}
