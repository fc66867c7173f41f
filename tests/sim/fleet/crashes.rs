//! The crash of a minority: the member is removed, no quorum write is lost, and no loss is reported.

use std::time::Duration;

use quorate::sim::net::CrashKind;

use super::checks::{check_caches, check_unmarked};
use super::harness::{Fleet, HOME, Setup};
use super::load::Load;
use super::network::DnsFault;
use super::{Checked, assert_fails, assert_holds};
use crate::harness::SECOND;
use crate::sweep::is_full;

async fn check_recovery(fleet: &Fleet, load: &Load) -> Checked {
    fleet.settle().await?;
    check_unmarked(fleet)?;
    load.check_no_loss_reported()?;
    load.check_no_hidden_loss().await?;
    check_caches(fleet, &fleet.instances()).await
}

/// Crashes the first of three instances, whose DNS record stays.
async fn one_of_three_crashes(fleet: &Fleet, kind: CrashKind) -> Checked {
    let instances = fleet.found(3).await?;
    let load = Load::start(fleet);
    fleet.time.sleep(2 * SECOND).await;
    fleet.crash(&instances[..1], kind).await;
    fleet.dns.add(&instances[0].address);
    check_recovery(fleet, &load).await
}

#[test]
fn crashed_member_is_removed() {
    for kind in [CrashKind::Killed, CrashKind::PowerCut] {
        assert_holds(Setup::default(), async |fleet| one_of_three_crashes(fleet, kind).await);
    }
}

#[test]
fn removal_waits_for_remove_after() {
    let setup = Setup { remove_after: 3_600 * SECOND, ..Setup::default() };
    assert_fails(setup, "the fleet is one cluster", async |fleet| one_of_three_crashes(fleet, CrashKind::Killed).await);
}

#[test]
fn crashed_member_is_removed_while_dns_fails() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found(3).await?;
        let load = Load::start(fleet);
        instances.iter().for_each(|instance| fleet.dns.set_fault(&instance.address, DnsFault::Fails));
        fleet.time.sleep(2 * SECOND).await;
        fleet.crash(&instances[1..2], CrashKind::PowerCut).await;
        check_recovery(fleet, &load).await
    });
}

#[test]
fn each_member_in_turn_crashes_and_restarts_at_its_address() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found(3).await?;
        let load = Load::start(fleet);
        for crashed in instances.chunks(1) {
            fleet.time.sleep(SECOND).await;
            fleet.crash(crashed, CrashKind::Killed).await;
            fleet.start_at(&crashed[0].address, HOME).await;
            fleet.settle().await?;
        }
        check_recovery(fleet, &load).await
    });
}

/// Returns the times into a layout change at which a crash is tried.
fn crash_delays() -> Vec<Duration> {
    let millis = if is_full() { (0..30).map(|step| step * 100).collect() } else { vec![100, 700, 1_400] };
    millis.into_iter().map(Duration::from_millis).collect()
}

#[test]
fn member_crashes_while_another_leaves() {
    for (seed, delay) in (1..).zip(crash_delays()) {
        assert_holds(Setup { seed, ..Setup::default() }, async |fleet| {
            let instances = fleet.found(4).await?;
            let load = Load::start(fleet);
            fleet.time.sleep(2 * SECOND).await;
            let crash = async {
                fleet.time.sleep(delay).await;
                fleet.crash(&instances[..1], CrashKind::PowerCut).await;
            };
            tokio::join!(fleet.stop(&instances[3]), crash).0?;
            check_recovery(fleet, &load).await
        });
    }
}

/// Crashes the instance with this index during the join of a fourth, which has index 3.
fn assert_crash_during_a_join_is_survived(crashed: usize) {
    for (seed, delay) in (1..).zip(crash_delays()) {
        assert_holds(Setup { seed, ..Setup::default() }, async |fleet| {
            fleet.found(3).await?;
            let load = Load::start(fleet);
            fleet.time.sleep(2 * SECOND).await;
            fleet.start(1).await;
            fleet.time.sleep(delay).await;
            fleet.crash(&fleet.instances()[crashed..=crashed], CrashKind::Killed).await;
            fleet.time.sleep(2 * SECOND).await;
            check_recovery(fleet, &load).await
        });
    }
}

#[test]
fn member_crashes_while_another_joins() {
    assert_crash_during_a_join_is_survived(0);
}

#[test]
fn joiner_crashes() {
    assert_crash_during_a_join_is_survived(3);
}

#[test]
fn stopping_member_outwaits_a_silent_one_which_is_fenced_by_then() {
    assert_holds(Setup { remove_after: 600 * SECOND, ..Setup::default() }, async |fleet| {
        let instances = fleet.found(4).await?;
        let load = Load::start(fleet);
        fleet.isolate(&instances[..1]);
        fleet.stop(&instances[3]).await?;
        let weak = instances[0].store.level(quorate::Level::One);
        for key in 0..16 {
            ensure!(weak.put(&key.to_string(), "value").await.is_err(), "the removed member acknowledged a write");
        }
        fleet.heal();
        check_recovery(fleet, &load).await
    });
}

#[test]
fn member_hands_over_its_data_while_two_crashes_wait_for_their_removal() {
    assert_holds(Setup { remove_after: 600 * SECOND, ..Setup::default() }, async |fleet| {
        let instances = fleet.found(7).await?;
        fleet.crash(&instances[..2], CrashKind::Killed).await;
        fleet.stop(&instances[6]).await?;
        fleet.settle().await?;
        ensure!(instances[2].has_warning("data_lost"), "the crashed members shared no partition");
        Ok(())
    });
}
