//! A member under memory pressure frees dead keys within seconds, and that brings back no value and repeats no write.

use std::cell::Cell;

use quorate::errors::ErrorReason;
use quorate::options::{ReadOptions, WriteOptions, WriteRequest};
use quorate::{Bucket, ChangeOptions, Kv as _, Level};
use serde_json::json;

use super::harness::{HOME, Instance, Setup};
use super::{Checked, assert_holds};
use crate::harness::SECOND;
use crate::world::id;

pub(super) fn small() -> Setup {
    Setup { memory: Some(64 << 20), remove_after: 600 * SECOND, ..Setup::default() }
}

/// Fills just over half of each store.
pub(super) async fn add_pressure(instance: &Instance) -> Checked {
    for key in 0..34 {
        instance.store.put(&format!("ballast-{key}"), vec![7; 256 << 10]).await.map_err(|error| error.to_string())?;
    }
    Ok(())
}

pub(super) fn stored_keys(instance: &Instance) -> usize {
    use std::ops::Bound::Unbounded;
    instance.node.replica().storage().scan(quorate::platform::storage::Keyspace::Objects, Unbounded, Unbounded).count()
}

#[test]
fn dead_keys_of_every_kind_go_and_stay_dead_beside_a_replica_that_was_cut_off() {
    assert_holds(small(), async |fleet| {
        let instances = fleet.found(3).await?;
        add_pressure(&instances[0]).await?;
        let live = stored_keys(&instances[0]);
        let mut buckets = Vec::new();
        for mode in ["siblings", "lww", "linearizable"] {
            let bucket = instances[0].node.open_bucket(mode).unwrap();
            bucket.ensure(json!({"mode": mode})).await.map_err(|error| error.to_string())?;
            tokio::try_join!(bucket.put("expired", "old"), bucket.put("deleted", "old"))
                .map_err(|error| error.to_string())?;
            buckets.push(bucket);
        }
        fleet.time.sleep(SECOND).await;
        fleet.isolate(&instances[2..]);
        for bucket in &buckets {
            let expiring = bucket.ttl(3 * SECOND);
            tokio::try_join!(expiring.put("expired", "new"), expiring.put("session", "new"), bucket.delete("deleted"))
                .map_err(|error| error.to_string())?;
        }
        fleet.time.sleep(20 * SECOND).await;
        fleet.heal();
        fleet
            .until("only live keys are stored", || instances.iter().all(|instance| stored_keys(instance) == live))
            .await?;
        for bucket in &buckets {
            for key in ["expired", "session", "deleted"] {
                let read = bucket.level(Level::All).get(key).await;
                ensure!(matches!(read, Ok(None)), "{key} gave {read:?}");
            }
        }
        Ok(())
    });
}

#[test]
fn side_of_a_cut_without_a_majority_frees_the_expired_keys_that_only_it_stores() {
    assert_holds(small(), async |fleet| {
        let instances = fleet.found_regions(&[(HOME, 3), ("us", 3)]).await?;
        let (home, remote) = instances.split_at(3);
        let local = home[0].node.open_bucket("local").unwrap();
        local.ensure(json!({"regions": {"us": 0}})).await.map_err(|error| error.to_string())?;
        add_pressure(&home[0]).await?;
        fleet.isolate(remote);
        fleet.time.sleep(60 * SECOND).await;
        let live = stored_keys(&home[0]);
        let expiring = local.level(Level::LocalQuorum).ttl(3 * SECOND);
        expiring.put("session", "value").await.map_err(|error| error.to_string())?;
        ensure!(home.iter().any(|instance| stored_keys(instance) > live), "no member stores the key");
        fleet.until("the key is freed", || home.iter().all(|instance| stored_keys(instance) == live)).await?;
        Ok(())
    });
}

#[test]
fn only_a_majority_of_the_owners_frees_a_key_and_a_missed_touch_loses_nothing() {
    assert_holds(small(), async |fleet| {
        let instances = fleet.found(3).await?;
        add_pressure(&instances[0]).await?;
        let live = stored_keys(&instances[0]);
        let (cut, others) = (&instances[2], &instances[..2]);
        for key in ["touched", "expired"] {
            let brief = cut.store.level(Level::All).ttl(10 * SECOND);
            brief.put(key, "old").await.map_err(|error| error.to_string())?;
        }

        fleet.isolate(&instances[2..]);
        fleet.time.sleep(5 * SECOND).await;
        let touched = others[0].store.ttl(3600 * SECOND).touch("touched").await;
        ensure!(matches!(touched, Ok(true)), "{touched:?}");
        fleet.until("the majority frees a key", || others.iter().all(|other| stored_keys(other) == live + 1)).await?;
        fleet.time.sleep(10 * SECOND).await;
        ensure!(stored_keys(cut) == live + 2, "the member has freed a key on its own view of the expiry");

        // Without the old value, this write's version would replace it.
        fleet.heal();
        while let Err(error) = cut.node.submit(WriteRequest::put(id("store", "touched"), "new")).await {
            ensure!(error.outcome == quorate::Outcome::NotApplied, "{error}");
            fleet.time.sleep(SECOND / 100).await;
        }
        fleet.until("the member frees the other key", || stored_keys(cut) == live + 1).await?;
        let all = ReadOptions { r: Level::All, ..ReadOptions::default() };
        let found = cut.node.get(id("store", "touched"), all).await.map_err(|error| error.to_string())?;
        ensure!(found.siblings.len() == 2, "{:?}", found.siblings);
        Ok(())
    });
}

#[test]
fn cut_off_region_with_room_frees_the_expired_keys_that_need_no_other_region() {
    assert_holds(Setup { linger: Some(10 * SECOND), ..Setup::default() }, async |fleet| {
        let instances = fleet.found_regions(&[(HOME, 3), ("us", 3)]).await?;
        let (home, remote) = instances.split_at(3);
        let [local, shared] = ["local", "shared"].map(|name| home[0].node.open_bucket(name).unwrap());
        local.ensure(json!({"mode": "lww", "regions": {"us": 0}})).await.map_err(|error| error.to_string())?;
        shared.ensure(json!({"mode": "lww"})).await.map_err(|error| error.to_string())?;
        // Without pressure, keys are freed at the end of the hour.
        instances.iter().for_each(|instance| instance.step_clock(59 * 60 * SECOND));
        fleet.time.sleep(5 * SECOND).await;
        fleet.isolate(remote);
        fleet.time.sleep(10 * SECOND).await;

        let live = stored_keys(&home[0]);
        for bucket in [&local, &shared, &home[0].store] {
            let expiring = bucket.level(Level::LocalQuorum).ttl(3 * SECOND);
            expiring.put("session", "value").await.map_err(|error| error.to_string())?;
        }
        fleet.time.sleep(240 * SECOND).await;

        // The other region may have touched the keys of the two buckets that it shares.
        let kept: Vec<usize> = home.iter().map(|instance| stored_keys(instance) - live).collect();
        ensure!(kept == [2, 2, 2], "the members keep {kept:?} expired keys");
        Ok(())
    });
}

#[test]
fn retry_of_a_write_whose_key_was_freed_early_is_refused() {
    assert_holds(small(), async |fleet| {
        let instances = fleet.found(3).await?;
        add_pressure(&instances[0]).await?;
        let live = stored_keys(&instances[0]);
        let options = WriteOptions { idempotency_key: Some("request".into()), ..WriteOptions::default() };
        let put = WriteRequest::put(id("store", "key"), "value".to_owned()).with_options(options);
        let began = fleet.time.now();
        instances[0].node.submit(put.clone()).await.map_err(|error| error.to_string())?;
        instances[0].store.delete("key").await.map_err(|error| error.to_string())?;
        fleet
            .until("the tombstone is collected", || instances.iter().all(|instance| stored_keys(instance) == live))
            .await?;
        let age = std::time::Duration::from_micros(fleet.time.now() - began);
        let retried = instances[1].node.submit(put.with_retry_age(age)).await;
        ensure!(retried.as_ref().is_err_and(|error| error.reason() == Some(ErrorReason::RetryTooOld)), "{retried:?}");
        Ok(())
    });
}

#[test]
fn retries_succeed_after_fast_clocks_that_freed_a_key_early_were_corrected() {
    assert_holds(small(), async |fleet| {
        let instances = fleet.found(3).await?;
        let step_all = |by_ms| instances.iter().for_each(|instance| instance.clock.jump(by_ms));
        step_all(3_600_000);
        add_pressure(&instances[0]).await?;
        let live = stored_keys(&instances[0]);
        instances[0].store.ttl(SECOND).put("session", "value").await.map_err(|error| error.to_string())?;
        fleet.until("the key is freed", || instances.iter().all(|instance| stored_keys(instance) == live)).await?;
        step_all(-3_600_000);
        fleet.time.sleep(10 * SECOND).await;

        let options = WriteOptions { idempotency_key: Some("request".into()), ..WriteOptions::default() };
        let put = WriteRequest::put(id("store", "new"), "value".to_owned()).with_options(options);
        instances[1].node.submit(put.with_retry_age(SECOND)).await.map(drop).map_err(|error| error.to_string())
    });
}

#[test]
fn value_whose_ttl_was_shortened_is_freed_at_its_new_expiry() {
    assert_holds(small(), async |fleet| {
        let instances = fleet.found(3).await?;
        add_pressure(&instances[0]).await?;
        let live = stored_keys(&instances[0]);
        for ttl in [3600 * SECOND, SECOND] {
            instances[0].store.ttl(ttl).put("session", "value").await.map_err(|error| error.to_string())?;
        }
        fleet.until("the key is freed", || instances.iter().all(|instance| stored_keys(instance) == live)).await
    });
}

#[test]
fn writes_that_full_members_refuse_leave_nothing_in_a_linearizable_bucket() {
    assert_holds(small(), async |fleet| {
        let instances = fleet.found(3).await?;
        let live = stored_keys(&instances[0]);
        let bucket = instances[0].node.open_bucket("sessions").unwrap().ttl(20 * SECOND);
        bucket.ensure(json!({"mode": "linearizable"})).await.map_err(|error| error.to_string())?;
        let mut accepted = 0;
        while bucket.put(&accepted.to_string(), vec![7; 256 << 10]).await.is_ok() {
            accepted += 1;
        }
        fleet.time.sleep(2 * SECOND).await;
        let full = stored_keys(&instances[0]);
        // The first of these keys exist, and the other members do not hold their ballots.
        for key in accepted - 10..accepted + 100 {
            let other = instances[key % 3].node.open_bucket("sessions").unwrap();
            ensure!(other.put(&key.to_string(), "other").await.is_err(), "a full member has accepted a value");
        }
        ensure!(stored_keys(&instances[0]) == full, "refused writes have created keys");
        fleet.until("all keys are freed", || instances.iter().all(|instance| stored_keys(instance) == live)).await
    });
}

#[test]
fn write_with_a_past_expiry_does_not_end_quick_retries() {
    assert_holds(small(), async |fleet| {
        let instances = fleet.found(3).await?;
        add_pressure(&instances[0]).await?;
        fleet.time.sleep(10 * SECOND).await;
        let began = fleet.time.now();
        let past = quorate::protocol::types::Wall(instances[0].node.env().clock.wall().0 - 8000);
        let expired = WriteRequest::put(id("store", "expired"), "value".to_owned()).with_expiry(past);
        instances[0].node.submit(expired).await.map_err(|error| error.to_string())?;
        fleet.time.sleep(2 * SECOND).await;
        let options = WriteOptions { idempotency_key: Some("request".into()), ..WriteOptions::default() };
        let put = WriteRequest::put(id("store", "key"), "value".to_owned()).with_options(options);
        let age = std::time::Duration::from_micros(fleet.time.now() - began);
        instances[1].node.submit(put.with_retry_age(age)).await.map(drop).map_err(|error| error.to_string())
    });
}

#[test]
fn lone_member_of_a_zone_warns_before_it_is_full() {
    assert_holds(small(), async |fleet| {
        let addresses = fleet.new_addresses(5);
        let zones = ["a", "a", "b", "b", "c"].map(str::to_owned);
        fleet.zones.lock().unwrap().extend(addresses.iter().cloned().zip(zones));
        let instances = fleet.start_all_at(&addresses, HOME).await;
        fleet.settle().await?;
        let warned = || instances.iter().map(|instance| instance.has_warning("small_zone")).collect::<Vec<_>>();
        ensure!(!warned().contains(&true), "an empty member warns");

        add_pressure(&instances[0]).await?;
        fleet.until("only the lone member warns", || warned() == [false, false, false, false, true]).await
    });
}

/// Long keys make the logs of the copies as large as many more short ones would.
#[test]
fn feed_cursor_outlasts_a_deploy_of_stores_that_are_mostly_full() {
    assert_holds(small(), async |fleet| {
        let old = fleet.found(3).await?;
        old[0].store.ensure(json!({"changes": true})).await.map_err(|error| error.to_string())?;
        fleet.settle().await?;
        let is_filled =
            || old[0].node.replica().health().disk_space().space().is_some_and(|(it, _)| it.free < it.total * 31 / 100);
        let mut count = 0;
        while !is_filled() {
            old[0].store.put(&format!("{count:01000}"), vec![7; 3 << 10]).await.map_err(|error| error.to_string())?;
            count += 1;
        }
        fleet.time.sleep(SECOND).await;

        let is_deployed = Cell::new(false);
        let deploy = async {
            fleet.time.sleep(10 * SECOND).await;
            for instance in &old {
                fleet.replace(instance).await?;
            }
            fleet.time.sleep(5 * SECOND).await;
            is_deployed.set(true);
            Ok(())
        };
        let consume = async {
            let mut cursor = None;
            while !is_deployed.get() {
                let instances = fleet.instances();
                let instance = instances.iter().rev().find(|instance| instance.is_ready()).unwrap();
                let options = ChangeOptions::default().with_cursor(cursor);
                let page = instance.node.changes(Bucket::new("store").unwrap(), options).await;
                let page = page.map_err(|error| error.to_string())?;
                cursor = Some(page.cursor);
                if !page.more {
                    fleet.time.sleep(2 * SECOND).await;
                }
            }
            Ok(())
        };
        tokio::try_join!(Box::pin(deploy), Box::pin(consume)).map(drop)
    });
}
