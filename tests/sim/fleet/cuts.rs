//! Members that are silent but alive: a single one is fenced, removed and rejoins, and a region keeps working.

use quorate::options::WriteOptions;
use quorate::platform::env::Bug;
use quorate::{Kv as _, Level};

use super::checks::{check_caches, check_keys, check_unmarked, is_unavailable, write_keys};
use super::harness::{Fleet, HOME, Instance, REMOVE_AFTER, Setup, is_one_cluster};
use super::{Checked, assert_fails, assert_holds};
use crate::harness::SECOND;
use crate::world::id;

#[derive(Clone, Copy)]
enum Silence {
    Paused,
    Cut,
}

/// Checks that the instance refuses the requests that it could answer without a majority.
async fn check_fenced(instance: &Instance) -> Checked {
    let weak = instance.store.level(Level::One);
    let put = |options| instance.node.put(id("store", "weak"), "value".to_owned().into(), options);
    // All requests begin at the same instant, before the node can receive anything.
    let (read, write, sloppy_write) = tokio::join!(
        weak.get("changed"),
        put(WriteOptions { w: Level::One, ..WriteOptions::default() }),
        put(WriteOptions { w: Level::Any, sloppy: true, ..WriteOptions::default() }),
    );
    ensure!(is_unavailable(&read), "not fenced: a read at one gave {read:?}");
    for result in [write, sloppy_write] {
        let result = result.map_err(Into::into);
        ensure!(is_unavailable(&result), "not fenced: a weak write gave {result:?}");
    }
    Ok(())
}

async fn silent_member_returns(fleet: &Fleet, silence: Silence) -> Checked {
    let instances = fleet.found(3).await?;
    let silent = &instances[0];
    let others = &instances[1..];
    let old_store = silent.store_id();
    let mut keys = write_keys(silent, "before", Level::Quorum).await?;
    silent.store.level(Level::All).put("changed", "old").await.map_err(|error| error.to_string())?;
    match silence {
        Silence::Paused => fleet.pause(silent),
        Silence::Cut => {
            fleet.isolate(&instances[..1]);
            fleet.time.sleep(REMOVE_AFTER / 2 + SECOND).await;
            ensure!(others[0].members().len() == 3, "the member was removed early");
            check_fenced(silent).await?;
            ensure!(silent.has_warning("no_majority_contact"), "the status omits the fence");
            let cached = silent.cache.get("key").await;
            ensure!(cached.is_ok(), "a cache read gave {cached:?}");
        }
    }
    fleet.until("the silent member is removed", || is_one_cluster(others)).await?;
    keys.extend(write_keys(&others[0], "meanwhile", Level::Quorum).await?);
    others[0].store.put("changed", "new").await.map_err(|error| error.to_string())?;

    fleet.heal();
    check_fenced(silent).await?;
    // Until it has rejoined, the instance may fail a request, but must not answer from its old data.
    let deadline = fleet.time.now() + 5_000_000;
    while fleet.time.now() < deadline && !is_one_cluster(&instances) {
        let read = silent.store.get("changed").await;
        ensure!(read.as_ref().ok().is_none_or(|value| *value == Some("new".into())), "a quorum read gave {read:?}");
        fleet.time.sleep(SECOND / 50).await;
    }
    fleet.settle().await?;
    ensure!(silent.store_id() != old_store, "the member kept its identity");
    check_unmarked(fleet)?;
    check_keys(silent, &keys, Level::One).await?;
    let later = write_keys(silent, "after", Level::Quorum).await?;
    check_keys(&others[1], &later, Level::Quorum).await?;
    check_caches(fleet, &instances).await?;
    fleet.stop(silent).await
}

#[test]
fn paused_member_is_fenced_removed_and_rejoins() {
    assert_holds(Setup::default(), async |fleet| silent_member_returns(fleet, Silence::Paused).await);
}

#[test]
fn cut_member_is_fenced_removed_and_rejoins() {
    assert_holds(Setup::default(), async |fleet| silent_member_returns(fleet, Silence::Cut).await);
}

#[test]
fn removed_member_serves_old_data_without_the_fence() {
    for silence in [Silence::Paused, Silence::Cut] {
        assert_fails(Setup::with_bug(Bug::NoFence), "not fenced", async |fleet| {
            silent_member_returns(fleet, silence).await
        });
    }
}

#[test]
fn removed_member_stays_out_without_the_rejoin() {
    let scenario = async |fleet: &Fleet| silent_member_returns(fleet, Silence::Paused).await;
    assert_fails(Setup::with_bug(Bug::NoRejoin), "the fleet is one cluster", scenario);
}

#[test]
fn short_pause_removes_no_member_and_lifts_the_fence() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found(3).await?;
        let store = instances[0].store_id();
        fleet.pause(&instances[0]);
        fleet.time.sleep(REMOVE_AFTER - 3 * SECOND).await;
        fleet.heal();
        check_fenced(&instances[0]).await?;
        fleet.time.sleep(REMOVE_AFTER).await;
        ensure!(instances[0].store_id() == store && is_one_cluster(&instances), "the member was removed");
        write_keys(&instances[0], "after", Level::One).await.map(drop)
    });
}

#[test]
fn pause_of_the_whole_fleet_removes_no_member() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found(3).await?;
        let stores = || instances.iter().map(|instance| instance.store_id()).collect::<Vec<_>>();
        let before = stores();
        instances.iter().for_each(|instance| fleet.pause(instance));
        fleet.time.sleep(3 * REMOVE_AFTER).await;
        fleet.heal();
        fleet.time.sleep(REMOVE_AFTER).await;
        ensure!(stores() == before && is_one_cluster(&instances), "a member was removed");
        check_unmarked(fleet)
    });
}

/// Cuts a region of three instances from one of `remote_size`, for long enough to remove either.
async fn region_is_cut(fleet: &Fleet, remote_size: usize) -> Checked {
    let instances = fleet.found_regions(&[(HOME, 3), ("us", remote_size)]).await?;
    let (home, remote) = instances.split_at(3);
    let mut keys = write_keys(&home[0], "before", Level::EachQuorum).await?;
    fleet.isolate(remote);
    fleet.time.sleep(2 * REMOVE_AFTER).await;
    for instance in &instances {
        ensure!(instance.members().len() == instances.len(), "{} removed the other region", instance.address);
    }
    let mut written_in_the_cut = Vec::new();
    for region in [home, remote] {
        check_caches(fleet, region).await?;
        check_keys(&region[0], &keys, Level::LocalQuorum).await?;
        written_in_the_cut.extend(write_keys(&region[1], &region[1].address, Level::LocalQuorum).await?);
    }
    fleet.heal();
    fleet.time.sleep(REMOVE_AFTER).await;
    fleet.settle().await?;
    check_unmarked(fleet)?;
    keys.extend(written_in_the_cut);
    check_keys(&home[0], &keys, Level::All).await
}

#[test]
fn cut_region_keeps_its_caches_and_local_quorum() {
    for remote_size in [3, 2] {
        assert_holds(Setup::default(), async |fleet| region_is_cut(fleet, remote_size).await);
    }
}

#[test]
fn cut_region_is_removed_if_silence_counts_as_gone() {
    for remote_size in [3, 2] {
        let scenario = async |fleet: &Fleet| region_is_cut(fleet, remote_size).await;
        assert_fails(Setup::with_bug(Bug::SilenceIsGone), "removed the other region", scenario);
    }
}

#[test]
fn region_that_is_cut_member_by_member_loses_none() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found_regions(&[(HOME, 4), ("us", 3)]).await?;
        let (home, remote) = instances.split_at(4);
        for instance in remote {
            home.iter().for_each(|other| fleet.net.partition(&[&instance.address], &[&other.address]));
            fleet.time.sleep(2 * SECOND).await;
        }
        fleet.time.sleep(2 * REMOVE_AFTER).await;
        ensure!(home[0].members().len() == instances.len(), "a member of the cut region was removed");
        Ok(())
    });
}

#[test]
fn instance_leaves_while_a_smaller_region_is_cut() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found_regions(&[(HOME, 5), ("us", 3)]).await?;
        let (home, remote) = instances.split_at(5);
        fleet.isolate(remote);
        fleet.time.sleep(5 * SECOND).await;
        let keys = write_keys(&home[0], "during", Level::LocalQuorum).await?;
        fleet.stop(&home[4]).await?;
        check_keys(&home[1], &keys, Level::LocalQuorum).await?;
        fleet.heal();
        fleet.settle().await?;
        check_unmarked(fleet)
    });
}
