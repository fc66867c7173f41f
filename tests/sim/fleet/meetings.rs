//! Two histories of one fleet, which wrong DNS answers create, become one again without hiding a loss.

use quorate::platform::env::Bug;
use quorate::sim::net::CrashKind;
use quorate::{Bucket, HandleError, Level};
use serde_json::json;

use super::checks::{
    accept_loss, check_caches, check_keys, check_stores_closed, check_unmarked, is_data_lost, write_keys,
};
use super::harness::{Fleet, HOME, Instance, Setup, addresses, is_one_cluster};
use super::{Checked, assert_fails, assert_holds};
use crate::harness::SECOND;

/// Cuts off the first of three instances, whose lookups list only itself, until each side has removed the other.
async fn split_by_a_wrong_verdict(fleet: &Fleet, instances: &[Instance]) -> Checked {
    let (misled, majority) = instances.split_at(1);
    fleet.isolate(misled);
    fleet.dns.confine(&addresses(misled));
    fleet.until("each side removes the other", || is_one_cluster(misled) && is_one_cluster(majority)).await?;
    check_stores_closed(misled).await?;
    check_caches(fleet, misled).await
}

/// Ends the faults, and checks that the first instance rejoins the other two, which keep their data and report no loss.
async fn check_verdict_is_undone(fleet: &Fleet, instances: &[Instance], keys: &[String]) -> Checked {
    let stores = || [instances[1].store_id(), instances[2].store_id()];
    let before = stores();
    fleet.heal();
    fleet.dns.repair();
    let settled = fleet.settle().await;
    ensure!(stores() == before, "the majority discarded its data");
    settled?;
    check_unmarked(fleet)?;
    check_keys(&instances[0], keys, Level::Quorum).await
}

#[test]
fn wrong_verdict_closes_only_the_stores_of_the_misled_side() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found(3).await?;
        let mut keys = write_keys(&instances[0], "before", Level::Quorum).await?;
        split_by_a_wrong_verdict(fleet, &instances).await?;
        keys.extend(write_keys(&instances[1], "meanwhile", Level::Quorum).await?);
        check_verdict_is_undone(fleet, &instances, &keys).await
    });
}

/// The majority is paused and so changes nothing. The forced layout then looks like the successor of its newest one.
async fn paused_majority_is_taken_for_gone(fleet: &Fleet) -> Checked {
    let instances = fleet.found(3).await?;
    let (misled, majority) = instances.split_at(1);
    let keys = write_keys(&majority[0], "before", Level::Quorum).await?;
    majority.iter().for_each(|instance| fleet.pause(instance));
    fleet.dns.confine(&addresses(misled));
    fleet.until("the misled instance forces a layout", || is_one_cluster(misled)).await?;
    check_stores_closed(misled).await?;
    check_verdict_is_undone(fleet, &instances, &keys).await
}

#[test]
fn majority_ignores_its_removal_by_another_history() {
    assert_holds(Setup::default(), paused_majority_is_taken_for_gone);
}

#[test]
fn majority_loses_its_data_if_it_adopts_a_foreign_removal() {
    let setup = Setup::with_bug(Bug::AdoptForeignRemoval);
    assert_fails(setup, "the majority discarded its data", paused_majority_is_taken_for_gone);
}

/// Waits until two sides are one cluster, which must report a loss, and then have the writes of one side.
async fn check_meeting(fleet: &Fleet, writes: [Vec<String>; 2]) -> Checked {
    fleet.settle().await?;
    fleet.time.sleep(2 * SECOND).await;
    let instances = fleet.instances();
    for instance in &instances {
        for key in writes.iter().map(|keys| &keys[0]) {
            let read = instance.store.get(key).await;
            ensure!(is_data_lost(&read) || matches!(read, Ok(Some(_))), "hidden loss: {key} gave {read:?}");
        }
    }
    check_stores_closed(&instances).await?;
    accept_loss(fleet, &instances[0]).await?;
    let first = check_keys(&instances[0], &writes[0], Level::Quorum).await;
    first.or(check_keys(&instances[0], &writes[1], Level::Quorum).await)
}

#[test]
fn writes_after_a_wrongly_accepted_loss_are_reported_lost() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found(3).await?;
        split_by_a_wrong_verdict(fleet, &instances).await?;
        instances[0].node.accept_data_loss().await.map_err(|error| error.to_string())?;
        fleet.until("the stores reopen", || check_unmarked(fleet).is_ok()).await?;
        let misled = write_keys(&instances[0], "misled", Level::Quorum).await?;
        let majority = write_keys(&instances[1], "majority", Level::Quorum).await?;
        fleet.heal();
        fleet.dns.repair();
        check_meeting(fleet, [misled, majority]).await
    });
}

async fn two_founded_clusters_meet(fleet: &Fleet) -> Checked {
    let mut writes = [Vec::new(), Vec::new()];
    for keys in &mut writes {
        let group = fleet.new_addresses(3);
        fleet.dns.confine(&group);
        let instances = fleet.start_all_at(&group, HOME).await;
        fleet.until("the group founds a cluster", || is_one_cluster(&instances)).await?;
        *keys = write_keys(&instances[0], &group[0], Level::Quorum).await?;
    }
    fleet.dns.repair();
    check_meeting(fleet, writes).await
}

#[test]
fn two_founded_clusters_become_one_that_reports_the_loss() {
    assert_holds(Setup::default(), two_founded_clusters_meet);
}

/// Founds a fleet that sees no other, and writes to buckets of every mode. Only the key `both` is also the other fleet's.
async fn found_apart(fleet: &Fleet, side: &str) -> Checked<(Vec<Instance>, Vec<String>)> {
    let group = fleet.new_addresses(3);
    fleet.dns.confine(&group);
    let instances = fleet.start_all_at(&group, HOME).await;
    fleet.until("the group founds a cluster", || is_one_cluster(&instances)).await?;

    let open = |name| instances[0].node.open_bucket(name).unwrap();
    let writes = async {
        for mode in ["lww", "linearizable", "counter"] {
            open(mode).ensure(json!({"mode": mode})).await?;
        }
        open("mixed").ensure(json!({"mode": if side == "first" { "lww" } else { "linearizable" }})).await?;
        for name in ["store", "lww", "linearizable", "mixed"] {
            for key in [side, "both", "deleted"] {
                open(name).put(key, side.to_owned()).await?;
            }
            open(name).delete("deleted").await?;
        }
        open("counter").counters().increment("both", 5).await
    };
    Box::pin(writes).await.map_err(|error: HandleError| error.to_string())?;
    let keys = write_keys(&instances[0], side, Level::Quorum).await?;
    Ok((instances, keys))
}

#[test]
fn fleet_that_gives_way_merges_its_data_into_the_other() {
    assert_holds(Setup::default(), async |fleet| {
        let (first, mut keys) = found_apart(fleet, "first").await?;
        let (_, more) = found_apart(fleet, "second").await?;
        keys.extend(more);
        fleet.dns.repair();
        fleet.settle().await?;
        fleet.time.sleep(2 * SECOND).await;
        accept_loss(fleet, &first[0]).await?;
        check_keys(&first[0], &keys, Level::Quorum).await?;

        let open = |name| first[0].node.open_bucket(name).unwrap();
        for (name, both) in [("store", &["first", "second"][..]), ("lww", &["second"]), ("linearizable", &["first"])] {
            for (key, expected) in
                [("first", &["first"][..]), ("second", &["second"]), ("both", both), ("deleted", &[])]
            {
                let mut values = open(name).siblings(key).await.map_err(|error| error.to_string())?;
                values.sort();
                ensure!(values == expected, "{name}/{key} is {values:?}");
            }
        }
        let sum = open("counter").counters().get("both").await;
        ensure!(matches!(sum, Ok(Some(10))), "the counter is {sum:?}");

        for (name, count) in [("linearizable", 1), ("mixed", 2), ("lww", 0)] {
            let page = first[0].node.stranded_keys(Bucket::new(name).unwrap(), None, 5 * SECOND).await;
            let keys = page.map_err(|error| error.to_string())?.keys;
            ensure!(keys.len() == count, "{name} has the stranded keys {keys:?}");
        }
        Ok(())
    });
}

#[cfg(feature = "redis")]
#[test]
fn large_collections_and_transactions_survive_a_merge() {
    assert_holds(Setup::default(), async |fleet| {
        let call = async |instance: &Instance, command: &str| {
            let port = quorate::node::unstable::redis_port(&instance.node, &Default::default());
            crate::redis::Connection(tokio::io::BufReader::new(port.connect())).call(command).await
        };
        let (first, _) = found_apart(fleet, "first").await?;
        let (second, _) = found_apart(fleet, "second").await?;

        // Only the fleet that gives way has a hidden bucket.
        ensure!(call(&first[0], "SET own 1").await == "OK", "the first fleet has no database");
        let items: Vec<String> = (0..400).map(|number| format!("{number:0200}")).collect();
        for some in items.chunks(20) {
            call(&second[0], &format!("RPUSH list {}", some.join(" "))).await;
        }
        ensure!(call(&second[0], "MSET a 1 b 2").await == "OK", "the transaction has failed");
        let mixed = second[0].node.open_bucket("mixed").unwrap().json::<u32>();
        mixed.transaction(|tx| async move { tx.put("x", &1).and(tx.put("y", &2)) }).await.unwrap();

        fleet.dns.repair();
        fleet.settle().await?;
        fleet.time.sleep(2 * SECOND).await;
        accept_loss(fleet, &first[0]).await?;
        fleet.time.sleep(100 * SECOND).await;

        let list = call(&first[0], "LRANGE list 0 -1").await;
        ensure!(list == format!("[{}]", items.join(", ")), "the list has become {list:.200}");
        let values = call(&first[0], "MGET own a b").await;
        ensure!(values == "[1, 1, 2]", "the values are {values}");
        let warnings = format!("{:?}", first[0].node.status().attention);
        ensure!(warnings.contains("mixed") && !warnings.contains('~'), "the warnings are {warnings}");

        call(&first[0], "DEL list").await;
        fleet.time.sleep(100 * SECOND).await;
        let has_swept =
            |instance: &Instance| !instance.node.metrics().text().contains("collection_pages_deleted_total 0");
        ensure!(fleet.instances().iter().any(has_swept), "no member has deleted the list's pages");
        Ok(())
    });
}

#[test]
fn members_that_stop_right_after_giving_way_first_merge_their_data() {
    assert_holds(Setup::default(), async |fleet| {
        let (first, _) = found_apart(fleet, "first").await?;
        let (second, keys) = found_apart(fleet, "second").await?;
        fleet.dns.repair();
        let stop = async |instance: &Instance| {
            let former = instance.store_id();
            fleet.until("the member gives way", || instance.store_id() != former).await?;
            fleet.stop(instance).await
        };
        futures_util::future::try_join_all(second.iter().map(stop)).await?;
        fleet.settle().await?;
        accept_loss(fleet, &first[0]).await?;
        check_keys(&first[0], &keys, Level::Quorum).await?;

        let page = first[0].node.stranded_keys(Bucket::new("mixed").unwrap(), None, 5 * SECOND).await;
        let stranded = page.map_err(|error| error.to_string())?.keys;
        ensure!(stranded.len() == 2, "the stranded keys are {stranded:?}");
        Ok(())
    });
}

#[test]
fn two_clusters_stay_apart_without_the_meeting_rule() {
    assert_fails(Setup::with_bug(Bug::NoMeet), "the fleet is one cluster", two_founded_clusters_meet);
}

#[test]
fn stores_stay_open_unless_the_rejoining_side_marks_the_loss() {
    assert_fails(Setup::with_bug(Bug::ForgetLoss), "the store is not closed", two_founded_clusters_meet);
}

/// All members crash just after a removed one has discarded its data. It founds a new cluster with their successors.
async fn rejoining_instance_outlives_its_cluster(fleet: &Fleet) -> Checked {
    let instances = fleet.found(3).await?;
    let (removed, members) = instances.split_at(1);
    let keys = write_keys(&removed[0], "before", Level::Quorum).await?;
    fleet.pause(&removed[0]);
    fleet.until("the paused member is removed", || is_one_cluster(members)).await?;
    let old_store = removed[0].store_id();
    fleet.heal();
    fleet.until("the removed member discards its data", || removed[0].store_id() != old_store).await?;
    fleet.crash(members, CrashKind::Killed).await;
    let new = fleet.start(2).await.remove(0);
    new.node.wait_until_ready().await.map_err(|error| error.to_string())?;
    let read = new.store.get(&keys[0]).await;
    fleet.settle().await?;
    fleet.time.sleep(2 * SECOND).await;
    check_stores_closed(&fleet.instances()).await?;
    ensure!(read.is_err(), "hidden loss: the first read gave {read:?}");
    Ok(())
}

#[test]
fn new_cluster_reports_the_loss_that_a_founder_remembers() {
    for seed in 1..=4 {
        assert_holds(Setup { seed, ..Setup::default() }, rejoining_instance_outlives_its_cluster);
    }
}
