//! A deploy keeps the caches warm and never brings back a replaced entry, and a slow loader's result is cached.

use std::convert::Infallible;
use std::sync::atomic::Ordering;

use quorate::kv::ListOptions;
use quorate::sim::net::{CrashKind, Link};
use quorate::{Bucket, Level};
use serde_json::json;

use super::checks::{check_caches, is_unavailable};
use super::harness::{Fleet, HOME, Instance, Setup, addresses, is_one_cluster};
use super::{Checked, assert_holds};
use crate::harness::SECOND;

const KEYS: usize = 200;

/// Loads every key that is missing, and returns the number of hits.
async fn load_all(instance: &Instance) -> Checked<usize> {
    let mut hits = KEYS;
    for key in 0..KEYS {
        let loader = async {
            hits -= 1;
            Ok::<_, Infallible>(Some("old".into()))
        };
        Box::pin(instance.cache.get_or_load(&key.to_string(), loader)).await.map_err(|error| error.to_string())?;
    }
    Ok(hits)
}

async fn deploy(fleet: &Fleet, surge: usize) -> Checked {
    for old in fleet.instances().chunks(surge) {
        let new = fleet.start(old.len()).await;
        fleet.until("the new instances are ready", || new.iter().all(|instance| instance.is_ready())).await?;
        fleet.stop_all(old).await?;
    }
    Ok(())
}

#[test]
fn entries_that_no_client_reads_survive_a_deploy() {
    for (size, surge) in [(3, 1), (3, 3), (6, 2)] {
        assert_holds(Setup::default(), async |fleet| {
            let old = fleet.found(size).await?;
            ensure!(load_all(&old[0]).await? == 0, "the cache was not empty");
            deploy(fleet, surge).await?;
            let hits = load_all(&fleet.instances()[0]).await?;
            ensure!(hits == KEYS, "{hits} hits after a deploy of {size} instances, {surge} at a time");
            Ok(())
        });
    }
}

/// The only owner misses some deletes, and stops before any read has revealed that.
#[test]
fn entry_whose_owner_has_missed_a_delete_is_not_handed_off() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found(4).await?;
        let cache = &instances[0].cache;
        cache.ensure(json!({"n": 1})).await.map_err(|error| error.to_string())?;
        fleet.settle().await?;
        load_all(&instances[0]).await?;
        fleet.isolate(&instances[3..]);
        fleet.time.sleep(2 * SECOND).await;
        for key in 0..KEYS / 2 {
            cache.write_level(Level::Any).delete(&key.to_string()).await.map_err(|error| error.to_string())?;
        }
        fleet.heal();
        fleet.stop(&instances[3]).await?;
        let hits = load_all(&instances[1]).await?;
        ensure!(hits == KEYS / 2, "{hits} hits, after half of {KEYS} keys were deleted");
        Ok(())
    });
}

#[test]
fn write_that_overtakes_a_handoff_wins_even_if_it_has_left_no_entry() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found(3).await?;
        let cache = &instances[0].cache;
        cache.ensure(json!({"n": 1})).await.map_err(|error| error.to_string())?;
        fleet.settle().await?;
        load_all(&instances[0]).await?;
        let slow = Link { delay_min: SECOND / 5, delay_max: SECOND / 5, ..Link::default() };
        for other in &instances[..2] {
            fleet.net.set_link(&instances[2].address, &other.address, Some(slow.clone()));
        }
        let overwrite = async {
            let has_moved = |instance: &Instance| instance.node.layouts().newest().unwrap().leaving().next().is_some();
            fleet.until("the owners change", || instances[..2].iter().all(has_moved)).await?;
            fleet.pause(&instances[2]);
            let put = async |key: usize| {
                cache.ttl(SECOND).put(&key.to_string(), "new").await.map_err(|error| error.to_string())
            };
            futures_util::future::try_join_all((0..KEYS).map(put)).await?;
            fleet.time.sleep(SECOND + SECOND / 10).await;
            // A change of settings makes the owners free their expired entries.
            let _may_time_out = cache.timeout(SECOND).ensure(json!({"ttl": "2h"})).await;
            fleet.heal();
            Ok(())
        };
        tokio::try_join!(Box::pin(fleet.stop(&instances[2])), Box::pin(overwrite))?;
        let hits = load_all(&instances[1]).await?;
        ensure!(hits == 0, "{hits} replaced entries came back");
        Ok(())
    });
}

#[test]
fn entries_in_transit_do_not_outlive_the_deletion_of_all_listed_keys() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found(3).await?;
        let cache = &instances[0].cache;
        cache.ensure(json!({"n": 1})).await.map_err(|error| error.to_string())?;
        fleet.settle().await?;
        load_all(&instances[0]).await?;
        let slow = Link { delay_min: SECOND / 5, delay_max: SECOND / 5, ..Link::default() };
        for other in &instances[..2] {
            fleet.net.set_link(&instances[2].address, &other.address, Some(slow.clone()));
        }
        let flush = async {
            let has_moved = |instance: &Instance| instance.node.layouts().newest().unwrap().leaving().next().is_some();
            fleet.until("the owners change", || instances[..2].iter().all(has_moved)).await?;
            let listing = instances[0].node.cached_keys(Bucket::new("cache").unwrap(), ListOptions::default());
            let (listed, _) = listing.await.map_err(|error| error.to_string())?;
            ensure!(listed.len() < KEYS, "the listing came too late to miss an entry");
            for key in listed {
                cache.delete(std::str::from_utf8(&key).unwrap()).await.map_err(|error| error.to_string())?;
            }
            Ok(())
        };
        tokio::try_join!(Box::pin(fleet.stop(&instances[2])), Box::pin(flush))?;
        let hits = load_all(&instances[1]).await?;
        ensure!(hits == 0, "{hits} entries were not listed, and came back");
        Ok(())
    });
}

#[test]
fn deleted_entry_stays_deleted_after_the_loss_of_all_members_that_saw_the_delete() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found(3).await?;
        for instance in &instances {
            load_all(instance).await?;
        }
        fleet.isolate(&instances[2..]);
        fleet.time.sleep(2 * SECOND).await;
        for key in 0..KEYS {
            instances[0].cache.delete(&key.to_string()).await.map_err(|error| error.to_string())?;
        }
        fleet.heal();
        fleet.time.sleep(3 * SECOND).await;
        fleet.crash(&instances[..2], CrashKind::Killed).await;
        fleet.time.sleep(2 * SECOND).await;
        let hits = load_all(&instances[2]).await?;
        ensure!(hits == 0, "{hits} deleted entries came back");
        Ok(())
    });
}

#[test]
fn result_of_a_slow_loader_is_cached_unless_the_key_was_written_meanwhile() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found(3).await?;
        let load = async |key| {
            let loader = async {
                fleet.time.sleep(45 * SECOND).await;
                Ok::<_, Infallible>(Some("slow".into()))
            };
            Box::pin(instances[0].cache.get_or_load(key, loader)).await
        };
        let delete = async {
            fleet.time.sleep(40 * SECOND).await;
            instances[1].cache.delete("deleted").await
        };
        tokio::try_join!(load("kept"), load("deleted"), delete).map_err(|error| error.to_string())?;
        let found = tokio::try_join!(instances[2].cache.get("kept"), instances[2].cache.get("deleted"));
        ensure!(matches!(&found, Ok((Some(value), None)) if value == "slow"), "the cache has {found:?}");
        Ok(())
    });
}

/// Deletes at a level that needs no owner, so that a member which is cut off succeeds.
async fn delete_all(instance: &Instance) -> Checked {
    let deletes = (0..KEYS).map(async |key| instance.cache.write_level(Level::Any).delete(&key.to_string()).await);
    futures_util::future::try_join_all(deletes).await.map(drop).map_err(|error| error.to_string())
}

/// Counts the keys that have a value, and loads none.
async fn count_values(instance: &Instance) -> Checked<usize> {
    let reads = (0..KEYS).map(async |key| instance.cache.get(&key.to_string()).await);
    let values = futures_util::future::try_join_all(reads).await.map_err(|error| error.to_string())?;
    Ok(values.iter().flatten().count())
}

/// Keeps writing twenty other keys through the ready instances.
async fn write_other_keys(fleet: &Fleet) -> Checked {
    for round in 0.. {
        let mut ready = fleet.instances();
        ready.retain(|instance| instance.is_active() && instance.is_ready());
        let instance = &ready[round % ready.len()];

        instance.in_flight.fetch_add(1, Ordering::Relaxed);
        let written = instance.cache.put(&format!("other-{}", round % 20), "value").await;
        instance.in_flight.fetch_sub(1, Ordering::Relaxed);
        written.map_err(|error| error.to_string())?;
        fleet.time.sleep(SECOND / 200).await;
    }
    Ok(())
}

#[test]
fn entries_survive_a_deploy_beside_writes_to_other_keys() {
    for regions in [&[(HOME, 3)][..], &[(HOME, 3), ("us", 3)]] {
        assert_holds(Setup::default(), async |fleet| {
            let old = fleet.found_regions(regions).await?;
            for region in old.chunks(3) {
                load_all(&region[0]).await?;
            }

            let deploy_at_home = async {
                for instance in &old[..3] {
                    fleet.replace(instance).await?;
                }
                fleet.time.sleep(2 * SECOND).await;
                Checked::Ok(())
            };
            tokio::select! {
                biased;
                result = Box::pin(deploy_at_home) => result?,
                result = Box::pin(write_other_keys(fleet)) => result?,
            }

            for instance in fleet.instances() {
                let hits = count_values(&instance).await?;
                ensure!(hits == KEYS, "{} has {hits} hits after a deploy in {regions:?}", instance.address);
            }
            Ok(())
        });
    }
}

#[test]
fn member_that_the_others_can_remove_acknowledges_no_cache_write() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found(3).await?;
        let (cut_off, others) = instances.split_at(1);
        fleet.isolate(cut_off);
        fleet.until("the member is removed", || is_one_cluster(others)).await?;

        let cache = &cut_off[0].cache;
        let results = [
            cache.delete("key").await,
            cache.put("key", "value").await,
            cache.json::<i64>().increment("count", 1).await.map(drop),
        ];
        ensure!(results.iter().all(is_unavailable), "the writes gave {results:?}");
        load_all(&cut_off[0]).await?;

        fleet.heal();
        fleet.settle().await?;
        check_caches(fleet, &instances).await
    });
}

#[test]
fn members_that_the_others_cannot_remove_keep_writing_to_their_caches() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found_regions(&[(HOME, 3), ("us", 2)]).await?;
        let (home, remote) = instances.split_at(3);
        let keep_writing = async |w| {
            for _ in 0..30 {
                remote[0].cache.write_level(w).put("key", "value").await.map_err(|error| error.to_string())?;
                fleet.time.sleep(SECOND / 2).await;
            }
            Checked::Ok(())
        };

        fleet.isolate(remote);
        keep_writing(Level::Quorum).await?;
        fleet.heal();
        fleet.settle().await?;
        fleet.crash(&[home, &remote[1..]].concat(), CrashKind::Killed).await;
        keep_writing(Level::Any).await
    });
}

/// A member whose lookups list only itself removes the others too, and then knows of no owner that misses its deletes.
#[test]
fn deletes_through_a_misled_member_take_effect_when_it_rejoins() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found(3).await?;
        let (cut_off, others) = instances.split_at(1);
        fleet.isolate(cut_off);
        fleet.dns.confine(&addresses(cut_off));
        fleet.until("both sides remove the other", || is_one_cluster(cut_off) && is_one_cluster(others)).await?;
        load_all(&others[0]).await?;
        ensure!(count_values(&others[1]).await? == KEYS, "the cache was not filled");
        delete_all(&cut_off[0]).await?;

        fleet.heal();
        fleet.dns.repair();
        fleet.settle().await?;
        fleet.time.sleep(2 * SECOND).await;
        for instance in others {
            let values = count_values(instance).await?;
            ensure!(values == 0, "{} serves {values} deleted values", instance.address);
        }

        load_all(&cut_off[0]).await?;
        ensure!(count_values(&others[0]).await? == KEYS, "the cache was not filled again");
        Ok(())
    });
}

#[test]
fn entries_survive_a_member_that_is_cut_off_while_another_leaves() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found(4).await?;
        for instance in &instances {
            load_all(instance).await?;
        }

        let cut = async {
            let has_handed_over = || {
                let layouts = instances[1].node.layouts().snapshot().unwrap();
                layouts.newest().leaving().next().is_some() && layouts.view().is_complete()
            };
            while !has_handed_over() {
                ensure!(instances[1].members().len() == 4, "the member has left before the cut");
                fleet.time.sleep(SECOND / 2000).await;
            }
            fleet.isolate(&instances[1..2]);
            fleet.time.sleep(4 * SECOND).await;
            fleet.heal();
            Ok(())
        };
        tokio::try_join!(Box::pin(fleet.stop(&instances[3])), Box::pin(cut))?;
        fleet.settle().await?;
        fleet.time.sleep(2 * SECOND).await;

        let hits = count_values(&instances[0]).await?;
        ensure!(hits == KEYS, "{hits} hits");
        Ok(())
    });
}

#[test]
fn entries_survive_a_guest_whose_address_vanishes_when_it_stops() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found_regions(&[(HOME, 3), ("us", 3)]).await?;
        load_all(&instances[0]).await?;
        let guest = fleet.start(1).await.remove(0);
        fleet.isolate(&instances[3..]);
        fleet.until("the instance is a guest", || guest.has_warning("guest")).await?;
        fleet.time.sleep(3 * SECOND).await;
        guest.cache.delete("0").await.map_err(|error| error.to_string())?;

        fleet.stop(&guest).await?;
        fleet.net.partition(&[&guest.address], &[&instances[0].address, &instances[1].address, &instances[2].address]);
        fleet.time.sleep(20 * SECOND).await;

        let hits = count_values(&instances[0]).await?;
        ensure!(hits == KEYS - 1, "{hits} hits");
        Ok(())
    });
}

#[test]
fn deletes_take_effect_if_their_side_of_a_cut_crashes_before_it_reports_them() {
    for (writers, kind) in [(1, CrashKind::Killed), (2, CrashKind::Killed), (1, CrashKind::PowerCut)] {
        assert_holds(Setup::default(), async |fleet| {
            let instances = fleet.found(3).await?;
            let (lost, survivors) = instances.split_at(writers);
            for instance in &instances {
                load_all(instance).await?;
            }
            fleet.isolate(lost);
            fleet.time.sleep(2 * SECOND).await;
            delete_all(&lost[0]).await?;

            fleet.crash(lost, kind).await;
            fleet.heal();
            if kind == CrashKind::PowerCut {
                // Until then, the survivors cannot tell this from a cut.
                fleet.settle().await?;
            }
            fleet.time.sleep(2 * SECOND).await;

            for instance in survivors {
                let values = count_values(instance).await?;
                ensure!(values == 0, "{values} deleted values are served after {writers} were lost: {kind:?}");
            }
            Ok(())
        });
    }
}

#[test]
fn entries_survive_a_killed_process_and_a_cut_that_heals() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found(4).await?;
        for instance in &instances {
            load_all(instance).await?;
        }

        fleet.isolate(&instances[..1]);
        fleet.time.sleep(3 * SECOND).await;
        fleet.heal();
        fleet.time.sleep(3 * SECOND).await;
        fleet.crash(&instances[..1], CrashKind::Killed).await;
        fleet.settle().await?;

        let hits = count_values(&instances[1]).await?;
        ensure!(hits == KEYS, "{hits} hits");
        Ok(())
    });
}

#[test]
fn fill_is_kept_if_its_key_moves_during_the_load_unless_it_is_deleted() {
    assert_holds(Setup::default(), async |fleet| {
        let instances = fleet.found(3).await?;
        let cache = &instances[0].cache;
        let load = async |key: usize| {
            let loader = async {
                fleet.time.sleep(8 * SECOND).await;
                Ok::<_, Infallible>(Some("loaded".into()))
            };
            let found =
                Box::pin(cache.get_or_load(&key.to_string(), loader)).await.and(cache.get(&key.to_string()).await);
            found.map(|value| value.is_some()).map_err(|error| error.to_string())
        };
        let join_and_delete = async {
            fleet.start(1).await;
            fleet.settle().await?;
            for key in (0..KEYS).step_by(2) {
                instances[1].cache.delete(&key.to_string()).await.map_err(|error| error.to_string())?;
            }
            Ok(())
        };

        let loads = futures_util::future::try_join_all((0..KEYS).map(load));
        let (is_cached, ()) = tokio::try_join!(loads, Box::pin(join_and_delete))?;
        let wrong: Vec<_> = (0..KEYS).filter(|key| is_cached[*key] != (key % 2 == 1)).collect();
        ensure!(wrong.is_empty(), "only the odd keys must be cached, but these differ: {wrong:?}");
        Ok(())
    });
}
