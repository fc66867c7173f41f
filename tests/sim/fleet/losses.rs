//! Crashes that may lose quorum writes: caches return, and stores refuse requests until the loss is accepted.

use quorate::changes::ChangeOptions;
use quorate::env::unstable::REMOVE_DESPITE_RISK;
use quorate::node::OnDataLoss;
use quorate::sim::net::CrashKind;
use quorate::{Bucket, HandleError, Kv as _, Level};
use serde_json::json;

use super::checks::{
    accept_loss, check_caches, check_keys, check_stores_closed, check_unmarked, is_data_lost, write_keys,
};
use super::harness::{Fleet, HOME, Instance, Setup, addresses};
use super::{Checked, assert_fails, assert_holds};
use crate::sloppy::SECOND;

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
    let writes = futures_util::future::join_all(keys.iter().map(|key| pair[0].store.put(key, key.clone()))).await;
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
    assert_fails(Setup::with_bug(REMOVE_DESPITE_RISK), "hidden loss", both_replicas_of_a_write_crash);
}

async fn create_feature_buckets(instance: &Instance) -> Result<(), HandleError> {
    let bucket = |name| instance.node.open_bucket(name).unwrap();
    bucket("accounts").ensure(json!({"mode": "linearizable"})).await?;
    bucket("likes").ensure(json!({"mode": "counter"})).await?;
    bucket("orders").ensure(json!({"changes": true})).await?;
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
