//! A region that is cut off takes on new instances as guests, and keeps the data of the members that stop.

use futures_util::FutureExt as _;
use quorate::Level;
use quorate::errors::StopError;
use quorate::sim::net::{CrashKind, Link};
use serde_json::json;

use super::checks::{check_caches, check_keys, check_unmarked, is_data_lost, is_unavailable, write_keys};
use super::harness::{Fleet, HOME, Instance, REMOVE_AFTER, Setup};
use super::{Checked, assert_holds};
use crate::harness::SECOND;

fn is_serving(instance: &Instance) -> bool {
    instance.node.wait_until_serving().now_or_never().is_some()
}

async fn start_guests(fleet: &Fleet, count: usize, remote: &[Instance]) -> Checked<Vec<Instance>> {
    let guests = fleet.start(count).await;
    fleet.isolate(remote);
    fleet.until("the guests serve", || guests.iter().all(is_serving)).await?;
    Ok(guests)
}

#[test]
fn guests_serve_at_once_and_fail_no_request_during_their_admission() {
    for seed in 1..=3 {
        assert_holds(Setup { seed, ..Setup::default() }, async |fleet| {
            let instances = fleet.found_regions(&[(HOME, 3), ("us", 3)]).await?;
            let (home, remote) = instances.split_at(3);
            let mut keys = write_keys(&home[0], "before", Level::LocalQuorum).await?;
            fleet.isolate(remote);
            let guests = start_guests(fleet, 2, remote).await?;
            let region = [home, &guests].concat();
            guests[0].cache.ensure(json!({"role": "cache", "ttl": "1h"})).await.map_err(|error| error.to_string())?;
            check_keys(&guests[0], &keys, Level::LocalQuorum).await?;
            check_caches(fleet, &region).await?;
            let listed = Box::pin(guests[1].store.level(Level::LocalQuorum).scan("before").keys()).await;
            ensure!(listed.as_ref().is_ok_and(|listed| listed.len() == keys.len()), "a listing gave {listed:?}");
            let expiring = guests[1].store.level(Level::LocalQuorum).ttl(60 * SECOND);
            expiring.put("session", "value").await.map_err(|error| error.to_string())?;
            expiring.get("session").await.map_err(|error| error.to_string())?;
            let weak = guests[0].store.level(Level::One).get("key").await;
            ensure!(is_unavailable(&weak) && guests[0].has_warning("guest"), "a weak read gave {weak:?}");

            fleet.time.sleep(2 * REMOVE_AFTER).await;
            fleet.heal();
            for round in 0..20 {
                let guest = &guests[round % 2];
                ensure!(is_serving(guest), "a guest has stopped serving");
                keys.extend(write_keys(guest, &format!("round-{round}"), Level::LocalQuorum).await?);
                fleet.time.sleep(SECOND / 10).await;
            }
            fleet.settle().await?;
            check_unmarked(fleet)?;
            check_keys(&guests[0], &keys, Level::LocalQuorum).await
        });
    }
}

#[test]
fn guests_that_outlive_all_members_found_a_fleet_and_report_the_loss() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found_regions(&[(HOME, 3), ("us", 3)]).await?;
        fleet.isolate(&instances[3..]);
        let guests = start_guests(fleet, 3, &instances[3..]).await?;
        let keys = write_keys(&guests[0], "during", Level::LocalQuorum).await?;
        fleet.crash(&instances, CrashKind::Killed).await;
        fleet.settle().await?;
        let read = guests[0].store.get(&keys[0]).await;
        ensure!(is_data_lost(&read), "hidden loss: a read gave {read:?}");
        Ok(())
    });
}

/// Two members of a cut region acknowledge writes that the third lacks. One of them stops, and the other crashes.
#[test]
fn member_that_stops_during_a_cut_leaves_its_writes_in_the_region() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found_regions(&[(HOME, 3), ("us", 3)]).await?;
        let (home, remote) = instances.split_at(3);
        for worker in ["hints", "anti-entropy"] {
            home.iter().for_each(|instance| instance.pause_worker(worker));
        }
        fleet.isolate(&home[..2]);
        fleet.time.sleep(3 * SECOND).await;
        let keys = write_keys(&home[0], "during", Level::LocalQuorum).await?;
        fleet.time.sleep(5 * SECOND).await;
        fleet.heal();
        fleet.isolate(remote);
        fleet.time.sleep(2 * SECOND).await;
        fleet.stop(&home[0]).await?;

        let late = fleet.start(1).await.remove(0);
        fleet.isolate(remote);
        fleet.time.sleep(5 * SECOND).await;
        ensure!(late.has_warning("guest") && !late.is_ready(), "a deploy could stop a second member");
        fleet.crash(&home[1..2], CrashKind::Killed).await;
        fleet.heal();
        fleet.settle().await?;
        check_unmarked(fleet)?;
        check_keys(&late, &keys, Level::LocalQuorum).await
    });
}

#[test]
fn last_member_of_a_cut_region_fails_to_stop_cleanly() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found_regions(&[(HOME, 2), ("us", 3)]).await?;
        fleet.isolate(&instances[..2]);
        let keys = write_keys(&instances[0], "during", Level::LocalQuorum).await?;
        fleet.stop(&instances[0]).await?;
        let stopped = Box::pin(instances[1].node.stop(30 * SECOND)).await;
        let is_hopeless = matches!(&stopped, Err(StopError::HandOver(error)) if error.timed_out_after.is_none());
        ensure!(is_hopeless, "the last copy ended with {stopped:?}");
        fleet.crash(&instances[1..2], CrashKind::Killed).await;
        fleet.settle().await?;
        let read = instances[2].store.get(&keys[0]).await;
        ensure!(is_data_lost(&read), "hidden loss: a read gave {read:?}");
        Ok(())
    });
}

#[test]
fn two_members_that_stop_together_during_a_cut_cause_no_loss_when_a_guest_is_admitted() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found_regions(&[(HOME, 3), ("us", 3)]).await?;
        let (home, remote) = instances.split_at(3);
        fleet.isolate(remote);
        fleet.time.sleep(4 * SECOND).await;
        let keys = write_keys(&home[0], "during", Level::LocalQuorum).await?;
        let guest = fleet.start(1).await.remove(0);
        fleet.isolate(remote);
        fleet.until("the guest serves", || is_serving(&guest)).await?;
        fleet.stop_all(&home[1..]).await?;
        fleet.heal();
        fleet.settle().await?;
        check_unmarked(fleet)?;
        check_keys(&guest, &keys, Level::LocalQuorum).await
    });
}

/// A controller stops an old instance for each new one that is ready.
#[test]
fn deploy_during_a_cut_stops_no_member_with_any_surge() {
    for surge in [1, 3] {
        assert_holds(Setup::default(), async |fleet| {
            let instances = fleet.found_regions(&[(HOME, 3), ("us", 3)]).await?;
            let (home, remote) = instances.split_at(3);
            fleet.isolate(remote);
            let keys = write_keys(&home[0], "during", Level::LocalQuorum).await?;

            let guests = fleet.start(surge).await;
            fleet.isolate(remote);
            for _ in 0..60 {
                ensure!(!guests.iter().any(|guest| guest.is_ready()), "an instance without data is ready");
                fleet.time.sleep(SECOND / 2).await;
            }

            fleet.heal();
            fleet.until("the new instances are ready", || guests.iter().all(|guest| guest.is_ready())).await?;
            fleet.stop_all(&home[..surge]).await?;
            fleet.settle().await?;
            check_unmarked(fleet)?;
            check_keys(&guests[0], &keys, Level::LocalQuorum).await
        });
    }
}

#[test]
fn first_instance_of_a_region_closes_no_store_if_it_dies_before_it_has_the_data() {
    for kind in [CrashKind::Killed, CrashKind::PowerCut] {
        assert_holds(Setup::default(), async |fleet| {
            let old = fleet.found(3).await?;
            let keys = write_keys(&old[0], "before", Level::LocalQuorum).await?;
            let address = fleet.new_addresses(1).remove(0);
            let slow = Link { delay_min: SECOND / 5, delay_max: SECOND / 5, ..Link::default() };
            old.iter().for_each(|member| fleet.net.set_link(&member.address, &address, Some(slow.clone())));

            let first = fleet.start_at(&address, "us").await;
            let has_copied_some = || first.node.layouts().snapshot().is_some_and(|it| it.merged.iter().count() > 0);
            fleet.until("the instance copies data", has_copied_some).await?;
            fleet.crash(&[first], kind).await;

            while old[0].members().len() > 3 {
                write_keys(&old[1], "during", Level::LocalQuorum).await?;
                fleet.time.sleep(SECOND).await;
            }
            fleet.settle().await?;
            check_unmarked(fleet)?;
            check_keys(&old[0], &keys, Level::Quorum).await
        });
    }
}
