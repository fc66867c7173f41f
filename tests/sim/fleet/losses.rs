//! Crashes that may lose quorum writes: caches return, and stores refuse requests until the loss is accepted.

use futures_util::future::join_all;
use quorate::changes::ChangeOptions;
use quorate::node::OnDataLoss;
use quorate::platform::env::Bug;
use quorate::sim::net::{CrashKind, Link};
use quorate::{Bucket, HandleError, Kv as _, Level};
use serde_json::json;

use super::checks::{
    accept_loss, check_caches, check_keys, check_stores_closed, check_unmarked, is_data_lost, write_keys,
};
use super::harness::{Fleet, HOME, Instance, Setup, addresses};
use super::{Checked, assert_fails, assert_holds, run};
use crate::harness::SECOND;

/// The way in which crashed instances return.
#[derive(Clone, Copy)]
enum Restart {
    /// The processes are killed, and start again at their addresses.
    InPlace,
    /// The machines vanish, and others replace them.
    Elsewhere,
}

async fn crash_and_restart(fleet: &Fleet, crashed: &[Instance], region: &str, restart: Restart) -> Vec<Instance> {
    let (kind, addresses) = match restart {
        Restart::InPlace => (CrashKind::Killed, addresses(crashed)),
        Restart::Elsewhere => (CrashKind::PowerCut, fleet.new_addresses(crashed.len())),
    };
    fleet.crash(crashed, kind).await;
    fleet.time.sleep(SECOND).await;
    fleet.start_all_at(&addresses, region).await
}

/// Restarts the last `crashes` instances, all in the last region, after writes that reached every replica.
async fn restart_empty(fleet: &Fleet, regions: &[(&str, usize)], crashes: usize, restart: Restart) -> Checked {
    let instances = fleet.found_regions(regions).await?;
    let keys = write_keys(&instances[0], "before", Level::All).await?;
    let (survivors, crashed) = instances.split_at(instances.len() - crashes);
    let restarted = crash_and_restart(fleet, crashed, regions[regions.len() - 1].0, restart).await;
    fleet.settle().await?;
    check_caches(fleet, survivors).await?;
    check_caches(fleet, &restarted).await?;
    if fleet.setup.on_data_loss == OnDataLoss::Refuse {
        fleet.time.sleep(5 * SECOND).await;
        check_stores_closed(&fleet.instances()).await?;
        accept_loss(fleet, &restarted[0]).await?;
    } else {
        fleet.until("the stores reopen", || check_unmarked(fleet).is_ok()).await?;
        fleet.settle().await?;
        let metrics = quorate::diagnostics::metrics_text(&survivors[0].node);
        ensure!(
            metrics.lines().any(|line| line == "quorate_fleet_data_losses_total 1"),
            "the loss was not counted once"
        );
    }
    let later = write_keys(&restarted[0], "after", Level::Quorum).await?;
    check_keys(&survivors[0], &later, Level::Quorum).await?;
    check_keys(&restarted[0], &keys, Level::LocalQuorum).await
}

fn assert_recovers(setup: Setup, regions: &[(&str, usize)], crashes: usize) {
    for restart in [Restart::InPlace, Restart::Elsewhere] {
        assert_holds(setup, async |fleet| restart_empty(fleet, regions, crashes, restart).await);
    }
}

#[test]
fn one_of_two_restarts_empty() {
    assert_recovers(Setup { bootstrap_expect: Some(2), ..Setup::default() }, &[(HOME, 2)], 1);
}

#[test]
fn two_of_three_restart_empty() {
    assert_recovers(Setup::default(), &[(HOME, 3)], 2);
}

#[test]
fn region_with_half_of_the_voters_restarts_empty() {
    assert_recovers(Setup::default(), &[(HOME, 3), ("us", 3)], 3);
}

#[test]
fn region_with_a_minority_of_the_voters_restarts_empty() {
    assert_recovers(Setup::default(), &[(HOME, 3), ("us", 2)], 2);
}

#[test]
fn on_data_loss_continue_reopens_the_stores_and_counts_the_loss() {
    assert_recovers(Setup { on_data_loss: OnDataLoss::Continue, ..Setup::default() }, &[(HOME, 3)], 2);
}

#[test]
fn mark_outlives_the_instances_that_saw_the_loss() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found(3).await?;
        let keys = write_keys(&instances[0], "before", Level::All).await?;
        crash_and_restart(fleet, &instances[1..], HOME, Restart::Elsewhere).await;
        fleet.settle().await?;
        for old in fleet.instances() {
            fleet.replace(&old).await?;
        }
        let new = fleet.instances();
        check_stores_closed(&new).await?;
        fleet.settle().await?;
        accept_loss(fleet, &new[0]).await?;
        check_keys(&new[1], &keys, Level::Quorum).await
    });
}

/// Two of five instances acknowledge quorum writes that no other has, and crash. A majority of the voters is left.
async fn both_replicas_of_a_write_crash(fleet: &Fleet) -> Checked {
    let instances = fleet.found(5).await?;
    let (pair, survivors) = instances.split_at(2);
    fleet.isolate(pair);
    let keys: Vec<String> = (0..32).map(|number| format!("key-{number}")).collect();
    let writes = join_all(keys.iter().map(|key| pair[0].store.put(key, key.clone()))).await;
    let acknowledged: Vec<&String> = keys.iter().zip(writes).filter_map(|(key, put)| put.ok().and(Some(key))).collect();
    ensure!(!acknowledged.is_empty(), "the two instances share no partition");
    fleet.crash(pair, CrashKind::Killed).await;
    fleet.heal();
    fleet.settle().await?;
    for key in acknowledged {
        let read = survivors[0].store.get(key).await;
        ensure!(is_data_lost(&read), "hidden loss: a read of {key} gave {read:?}");
    }
    check_caches(fleet, survivors).await
}

#[test]
fn loss_of_a_write_quorum_is_reported() {
    assert_holds(Setup::default(), both_replicas_of_a_write_crash);
}

#[test]
fn reporting_a_loss_needs_the_data_loss_check() {
    assert_fails(Setup::with_bug(Bug::RemoveDespiteRisk), "hidden loss", both_replicas_of_a_write_crash);
}

async fn create_feature_buckets(instance: &Instance) -> Result<(), HandleError> {
    let bucket = |name| instance.node.open_bucket(name).unwrap();
    bucket("accounts").ensure(json!({"mode": "linearizable"})).await?;
    bucket("likes").ensure(json!({"mode": "counter"})).await?;
    bucket("orders").ensure(json!({"changes": true})).await?;
    bucket("store").ensure(json!({})).await?;
    bucket("fronted").ensure(json!({"role": "cache", "ttl": "1h", "backing": "store"})).await
}

/// Makes one request of each kind that needs a store, and returns what each one found.
async fn use_features(instance: &Instance, uncached_key: &str) -> Vec<(&'static str, Result<String, HandleError>)> {
    let bucket = |name| instance.node.open_bucket(name).unwrap();
    let accounts = bucket("accounts").json::<i64>();
    let likes = bucket("likes").counters();
    let transaction = Box::pin(accounts.transaction(|transaction| async move {
        let balance = transaction.get("ada").await?.unwrap_or(0) + 1;
        transaction.put("ada", &balance)?;
        transaction.put("bob", &-balance)?;
        Ok::<_, HandleError>(balance)
    }));
    let feed = instance.node.changes(Bucket::new("orders").unwrap(), ChangeOptions::default());
    let text = |number: i64| number.to_string();
    let presence = |value: Option<quorate::Bytes>| value.is_some().to_string();
    vec![
        ("transaction", transaction.await.map(text)),
        ("linearizable write", accounts.increment("visits", 1).await.map(text)),
        ("linearizable read", accounts.get("bob").await.map(|balance| text(-balance.unwrap_or(0)))),
        ("counter update", likes.increment("post", 1).await.map(text)),
        ("counter read", likes.get("post").await.map(|count| text(count.unwrap_or(0)))),
        ("listing", Box::pin(instance.store.scan("key-").keys()).await.map(|keys| keys.len().to_string())),
        ("feed", feed.await.map(|page| page.changes.len().to_string()).map_err(HandleError::from)),
        ("cache load", bucket("fronted").get(uncached_key).await.map(presence)),
        ("write through a cache", bucket("fronted").put("written", "value").await.map(|()| "done".to_owned())),
    ]
}

/// Checks that the `round`th successful use of each feature finds the effects of the earlier ones.
async fn check_features(instance: &Instance, uncached_key: &str, round: &str) -> Checked {
    let expected = [round, round, round, round, round, "32", "1", "true", "done"];
    for ((feature, result), expected) in Box::pin(use_features(instance, uncached_key)).await.iter().zip(expected) {
        ensure!(result.as_ref().is_ok_and(|found| found == expected), "the {feature} gave {result:?}, not {expected}");
    }
    Ok(())
}

#[test]
fn every_use_of_a_store_is_refused_under_the_mark_and_works_after_acceptance() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found(3).await?;
        let survivor = &instances[0];
        create_feature_buckets(survivor).await.map_err(|error| error.to_string())?;
        fleet.time.sleep(5 * SECOND).await;
        let keys = write_keys(survivor, "key", Level::All).await?;
        let orders = survivor.node.open_bucket("orders").unwrap();
        orders.level(Level::All).put("order", "value").await.map_err(|error| error.to_string())?;
        fleet.time.sleep(2 * SECOND).await;
        check_features(survivor, &keys[0], "1").await?;
        fleet.time.sleep(2 * SECOND).await;

        let restarted = crash_and_restart(fleet, &instances[1..], HOME, Restart::Elsewhere).await;
        fleet.settle().await?;
        for instance in fleet.instances() {
            for (feature, result) in Box::pin(use_features(&instance, &keys[1])).await {
                ensure!(is_data_lost(&result), "under the mark, the {feature} gave {result:?}");
            }
        }

        accept_loss(fleet, survivor).await?;
        check_features(&restarted[0], &keys[1], "2").await?;
        check_features(survivor, &keys[2], "3").await
    });
}

#[test]
fn bucket_that_is_created_after_a_loss_is_open_unless_its_name_was_used() {
    for size in [3, 5] {
        assert_holds(Setup::default(), async |fleet| {
            let instances = fleet.found(size).await?;
            let (crashed, survivors) = instances.split_at(2);
            write_keys(&survivors[0], "before", Level::All).await?;
            // Only the members that crash get these keys.
            for worker in ["hints", "anti-entropy"] {
                instances.iter().for_each(|instance| instance.pause_worker(worker));
            }
            fleet.isolate(crashed);
            fleet.time.sleep(2 * SECOND).await;
            let used = crashed[0].node.open_bucket("used").unwrap().level(Level::One).timeout(SECOND);
            let writes = join_all((0..8).map(async |key| used.put(&key.to_string(), "value").await)).await;
            ensure!(writes.iter().any(Result::is_ok), "the writes gave {writes:?}");
            fleet.heal();
            fleet.time.sleep(2 * SECOND).await;
            crash_and_restart(fleet, crashed, HOME, Restart::Elsewhere).await;
            fleet.settle().await?;

            let count_closed = async |name: &str| {
                let bucket = survivors[0].node.open_bucket(name).unwrap();
                let mut closed = 0;
                for key in 0..64 {
                    let put = bucket.put(&key.to_string(), "value").await;
                    ensure!(put.is_ok() || is_data_lost(&put), "a put to {name} gave {put:?}");
                    closed += usize::from(put.is_err());
                }
                Ok(closed)
            };
            for name in ["plain", "atomic", "store", "used"] {
                let mode = if name == "atomic" { "linearizable" } else { "siblings" };
                let bucket = survivors[0].node.open_bucket(name).unwrap();
                bucket.ensure(json!({"mode": mode})).await.map_err(|error| error.to_string())?;
                let closed = count_closed(name).await?;
                ensure!((closed > 0) == matches!(name, "store" | "used"), "{closed} keys of {name} are closed");
            }
            ensure!(survivors[0].has_warning("data_lost"), "the status omits the loss");

            fleet.settle().await?;
            crash_and_restart(fleet, &fleet.instances()[1..], HOME, Restart::Elsewhere).await;
            fleet.settle().await?;
            ensure!(count_closed("plain").await? > 0, "hidden loss: a second loss has left the new bucket open");
            Ok(())
        });
    }
}

/// Six members scale to three, and those that stop are killed when each of the others has made `transfers` copies. Returns how
/// many of the writes that only they had acknowledged are closed, and the number of those writes.
async fn kill_during_hand_over(fleet: &Fleet, transfers: usize) -> Checked<(usize, usize)> {
    let instances = fleet.found(6).await?;
    let (staying, stopping) = instances.split_at(3);
    for worker in ["hints", "anti-entropy"] {
        instances.iter().for_each(|instance| instance.pause_worker(worker));
    }

    fleet.isolate(stopping);
    fleet.time.sleep(2 * SECOND).await;
    let keys: Vec<String> = (0..128).map(|number| format!("key-{number}")).collect();
    let writes = join_all(keys.iter().map(|key| stopping[0].store.put(key, key.clone()))).await;
    let acknowledged: Vec<&String> = keys.iter().zip(writes).filter_map(|(key, put)| put.ok().and(Some(key))).collect();
    fleet.heal();

    let slow = Link { delay_min: SECOND / 4, delay_max: SECOND / 4, ..Link::default() };
    for (from, to) in stopping.iter().flat_map(|from| staying.iter().map(move |to| (from, to))) {
        fleet.net.set_link(&from.address, &to.address, Some(slow.clone()));
    }
    fleet.time.sleep(5 * SECOND).await;
    let has_copied =
        |instance: &Instance| instance.node.layouts().snapshot().unwrap().merged.iter().count() >= transfers;
    tokio::select! {
        biased;
        result = fleet.until("some partitions are copied", || staying.iter().all(has_copied)) => result?,
        result = Box::pin(fleet.stop_all(stopping)) => return Err(format!("the hand-over has ended with {result:?}")),
    }
    fleet.crash(stopping, CrashKind::Killed).await;
    fleet.settle().await?;

    let mut closed = 0;
    for key in &acknowledged {
        for instance in staying {
            let read = instance.store.get(key).await;
            let is_kept = matches!(&read, Ok(Some(value)) if value == *key);
            ensure!(is_kept || is_data_lost(&read), "hidden loss: a read of {key} gave {read:?}");
            closed += usize::from(!is_kept);
        }
    }
    Ok((closed / staying.len(), acknowledged.len()))
}

#[test]
fn hand_over_that_is_cut_short_keeps_the_partitions_that_it_has_copied() {
    let mut closed_early = 0;
    for seed in 1..=3 {
        let setup = Setup { seed, ..Setup::default() };
        let kill_after = |transfers| run(setup, async |fleet| kill_during_hand_over(fleet, transfers).await).unwrap();
        let (closed, at_risk) = kill_after(1);
        assert!(closed < at_risk, "seed {seed}: all {at_risk} keys are closed after the first copies");
        closed_early += closed;

        // Each member needs about twelve, of which the last are from sources that the quorums can do without.
        let (closed, at_risk) = kill_after(8);
        assert_eq!(closed, 0, "seed {seed}: of {at_risk}");
    }
    assert!(closed_early > 0, "no run was cut short before the copies that it needed");
}
