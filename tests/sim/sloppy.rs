//! Sloppy quorums: fallbacks accept writes for down owners, their hints reach the owners despite crashes, and late
//! handoffs resurrect nothing.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use quorate::kv::{ErrorCode, Outcome, WriteOptions};
use quorate::node::Config;
use quorate::platform::env::Bug;
use quorate::platform::storage::Keyspace;
use quorate::protocol::quorum::{Level, Role};
use quorate::sim::cluster::{Cluster, NodeWrappers, Setup};
use quorate::sim::net::CrashKind;

use crate::harness::{
    SECOND, hint_dropping, id, kill_and_wait, machine, owners_and_fallbacks, put, quorum_hint_count, read,
    restart_and_converge, sim, start_cluster, values,
};
use crate::sweep::{quick_or_full, scenario_seeds};

#[test]
fn with_two_of_three_owners_down_a_sloppy_write_succeeds_and_reaches_them() {
    for seed in scenario_seeds(3) {
        sim(seed, |time| async move {
            let cluster = start_cluster(time, Setup::new(seed, 5), |_, _| {}).await;
            put(&cluster, 0, "k", "before", Level::All, None).await.unwrap();
            let (owners, fallbacks) = owners_and_fallbacks(&cluster, "k");
            assert_eq!((owners.len(), fallbacks.len()), (3, 2), "expected three owners and two fallbacks");
            kill_and_wait(&cluster, &owners[..2]).await;
            for (at, name) in [(owners[2], "owner"), (fallbacks[0], "fallback"), (fallbacks[1], "other")] {
                let options = WriteOptions::default();
                let strict = cluster.kv(at).unwrap().put(id("k"), "strict".into(), options).await.unwrap_err();
                assert_eq!((strict.code, strict.outcome), (ErrorCode::QuorumUnavailable, Outcome::NotApplied));
                let wrote = put(&cluster, at, "k", name, Level::Quorum, None).await.unwrap();
                assert_eq!((wrote.counted.answered, wrote.counted.needed), (2, 2));
                assert!((1..=2).contains(&wrote.counted.sloppy), "{:?}", wrote.counted);
                let explain = wrote.explain.unwrap();
                let fallback =
                    explain.replicas.iter().find(|replica| replica.counted && replica.role == Role::Fallback);
                assert!(fallback.is_some_and(|replica| fallbacks.contains(&machine(&replica.node))), "{explain:?}");
                assert!(!explain.hinted.is_empty());
            }
            assert!(quorum_hint_count(&cluster) > 0);
            let strict = read(&cluster, fallbacks[0], "k", Level::Quorum, false).await.unwrap_err();
            assert_eq!(strict.code, ErrorCode::QuorumUnavailable);
            let all = ["before", "fallback", "other", "owner"];
            for at in [owners[2], fallbacks[0], fallbacks[1]] {
                let answer = read(&cluster, at, "k", Level::Quorum, true).await.unwrap();
                assert_eq!((values(&answer), answer.counted.sloppy), (all.map(str::to_owned).to_vec(), 2));
            }
            restart_and_converge(&cluster).await;
            for index in 0..5 {
                let answer = read(&cluster, index, "k", Level::All, false).await.unwrap();
                assert_eq!(values(&answer), all);
            }
            assert_eq!(cluster.tally().hints_dropped, 0);
            cluster.end();
        });
    }
}

#[test]
fn write_at_any_survives_fallback_crash_with_all_owners_down() {
    for (seed, death) in [(1, CrashKind::Killed), (2, CrashKind::PowerCut), (3, CrashKind::PowerCut)] {
        sim(seed, |time| async move {
            let cluster = start_cluster(time, Setup::new(seed, 5), |_, _| {}).await;
            let (owners, fallbacks) = owners_and_fallbacks(&cluster, "k");
            kill_and_wait(&cluster, &owners).await;
            let one = put(&cluster, fallbacks[0], "k", "one", Level::One, None).await;
            assert_eq!(one.unwrap().counted.sloppy, 1, "only a fallback can acknowledge");
            // A coordinating fallback applies the write to its hinted copy.
            let two = put(&cluster, fallbacks[1], "k", "two", Level::Any, None).await.unwrap();
            let context = two.context.clone();
            let blind = cluster
                .kv(fallbacks[0])
                .unwrap()
                .delete(id("k"), WriteOptions { w: Level::Any, ..WriteOptions::default() })
                .await
                .unwrap_err();
            assert_eq!(
                (blind.code, blind.outcome),
                (ErrorCode::QuorumUnavailable, Outcome::NotApplied),
                "a blind delete needs an owner"
            );
            assert!(
                blind.detail.contains("no owner of the key is available") && blind.detail.contains("send the context"),
                "{blind}"
            );
            let seen = read(&cluster, fallbacks[0], "k", Level::One, true).await.unwrap();
            assert_eq!(values(&seen), ["one", "two"]);
            for at in &fallbacks {
                cluster.crash(*at, death);
                cluster.start(*at).await.unwrap();
            }
            time.sleep(5 * SECOND).await;
            assert!(quorum_hint_count(&cluster) > 0, "quorum-counted hints must survive a crash");
            let again = put(&cluster, fallbacks[1], "k", "three", Level::Any, Some(seen.context)).await;
            assert!(again.is_ok(), "{again:?}");
            restart_and_converge(&cluster).await;
            let answer = read(&cluster, 0, "k", Level::All, false).await.unwrap();
            assert_eq!(values(&answer), ["three"], "the write must supersede the values in its context");
            assert!(context.is_none_or(|context| context != answer.context));
            assert!(cluster.tally().stood_in >= 3);
            cluster.end();
        });
    }
}

#[test]
fn fallback_with_corrupt_hint_forwards_write_to_next_fallback() {
    for seed in scenario_seeds(2) {
        sim(seed, |time| async move {
            let cluster = start_cluster(time, Setup::new(seed, 5), |_, _| {}).await;
            let (owners, fallbacks) = owners_and_fallbacks(&cluster, "k");
            kill_and_wait(&cluster, &owners).await;
            put(&cluster, fallbacks[0], "k", "one", Level::Any, None).await.unwrap();
            // Wait until the hints for the other owners are stored.
            time.sleep(5 * SECOND).await;
            let replica = cluster.node(fallbacks[0]).unwrap().replica();
            for owner in replica.hints().targets().into_keys() {
                for (stored, _) in replica.hints_of(owner, Bytes::new(), 10).await.unwrap().entries {
                    let key = [&owner.as_bytes()[..], &stored].concat();
                    assert!(cluster.disk(fallbacks[0], |disk| disk.damage_entry(Keyspace::Hints, &key)));
                }
            }
            let two = put(&cluster, fallbacks[0], "k", "two", Level::Any, None).await.unwrap();
            assert_eq!(two.counted.sloppy, 1);
            let found = read(&cluster, fallbacks[1], "k", Level::One, true).await.unwrap();
            assert!(values(&found).contains(&"two".to_owned()), "{found:?}");
            cluster.end();
        });
    }
}

/// Covers riak_kv#679, case 2: a fallback hands off a value after the owners overwrote or deleted it. It then
/// coordinates again without reusing a dot.
#[test]
fn late_handoff_does_not_resurrect_old_value() {
    for seed in 1..=quick_or_full(2, 4) {
        sim(seed, |time| async move {
            let cluster = start_cluster(time, Setup::new(seed, 5), |_, _| {}).await;
            let (owners, fallbacks) = owners_and_fallbacks(&cluster, "k");
            kill_and_wait(&cluster, &owners).await;
            put(&cluster, fallbacks[0], "k", "old", Level::Any, None).await.unwrap();
            // Keep both fallbacks down while the owners restart.
            cluster.crash(fallbacks[1], CrashKind::Killed);
            let names: Vec<String> = (0..5).map(|at| cluster.address(at)).collect();
            let seen = read(&cluster, fallbacks[0], "k", Level::One, true).await.unwrap();
            cluster.crash(fallbacks[0], CrashKind::Killed);
            for at in &owners {
                cluster.start(*at).await.unwrap();
            }
            let is_serving = |machine: &usize| {
                cluster.node(*machine).is_some_and(|node| node.replica().identity().write_block_reason().is_none())
            };
            assert!(cluster.until(60 * SECOND, || owners.iter().all(is_serving)).await, "{names:?}");
            let mut wrote = None;
            for _ in 0..20 {
                wrote = put(&cluster, owners[0], "k", "new", Level::All, Some(seen.context.clone())).await.ok();
                if wrote.is_some() {
                    break;
                }
                time.sleep(SECOND).await;
            }
            let wrote = wrote.expect("all owners are back");
            assert_eq!(wrote.sibling_count, 1);
            let deletes = seed % 2 == 0;
            if deletes {
                let context = read(&cluster, owners[0], "k", Level::All, false).await.unwrap().context;
                let options = WriteOptions { w: Level::All, context: Some(context), ..WriteOptions::default() };
                cluster.kv(owners[1]).unwrap().delete(id("k"), options).await.unwrap();
            }
            restart_and_converge(&cluster).await;
            assert!(cluster.tally().hints_replayed > 0);
            let expected = if deletes { vec![] } else { vec!["new".to_owned()] };
            for index in 0..5 {
                assert_eq!(values(&read(&cluster, index, "k", Level::All, false).await.unwrap()), expected);
            }
            kill_and_wait(&cluster, &owners).await;
            put(&cluster, fallbacks[0], "k", "again", Level::Any, None).await.unwrap();
            restart_and_converge(&cluster).await;
            let answer = read(&cluster, 0, "k", Level::All, false).await.unwrap();
            assert!(values(&answer).contains(&"again".to_owned()));
            cluster.end();
        });
    }
}

/// Limits hints to 12,000 bytes and objects to 1,000.
fn small_hint_limit(_: usize, config: &mut Config) {
    (config.node.max_hint_bytes, config.node.max_value, config.node.max_object) = (12_000, 1000, 1000);
}

/// Returns `count` keys with the same owners and fallbacks as `k`.
fn keys_with_same_replicas(cluster: &Cluster, count: usize) -> Vec<String> {
    let sorted = |(mut owners, mut fallbacks): (Vec<usize>, Vec<usize>)| {
        owners.sort_unstable();
        fallbacks.sort_unstable();
        (owners, fallbacks)
    };
    let wanted = sorted(owners_and_fallbacks(cluster, "k"));
    let names = (0..).map(|at| format!("k{at}"));
    names.filter(|name| sorted(owners_and_fallbacks(cluster, name)) == wanted).take(count).collect()
}

/// Restarts crashed nodes, waits for hint delivery and returns whether every key is readable.
async fn all_found(cluster: &Cluster, keys: &[String]) -> bool {
    for machine in (0..cluster.len()).filter(|machine| cluster.node(*machine).is_none()).collect::<Vec<_>>() {
        cluster.start(machine).await.unwrap();
    }
    assert!(cluster.wait_until_healthy(60 * SECOND).await, "{:?}", cluster.health_problems());
    // An owner whose hint did not fit gets the value from anti-entropy or the read below.
    let none_wait =
        || (0..5).all(|machine| cluster.node(machine).is_some_and(|node| node.replica().hints().total() == (0, 0)));
    assert!(cluster.until(60 * SECOND, none_wait).await, "{}", cluster.tally());
    let mut found = 0;
    for key in keys {
        found += usize::from(!values(&read(cluster, 0, key, Level::All, false).await.unwrap()).is_empty());
    }
    found == keys.len()
}

/// Fallbacks without space for a maximum-size object reject writes up front, so the outcome is never unknown.
#[test]
fn near_the_limit_a_write_is_refused_before_anything_is_sent() {
    for seed in scenario_seeds(3) {
        sim(seed, |time| async move {
            let cluster = start_cluster(time, Setup::new(seed, 5), small_hint_limit).await;
            let (keys, (owners, fallbacks)) =
                (keys_with_same_replicas(&cluster, 20), owners_and_fallbacks(&cluster, "k"));
            kill_and_wait(&cluster, &owners).await;
            let (mut taken, mut full) = (Vec::new(), 0);
            for (step, key) in keys.into_iter().enumerate() {
                match put(&cluster, fallbacks[step % 2], &key, &"v".repeat(300 + 30 * step), Level::Quorum, None).await
                {
                    Ok(_) => taken.push(key),
                    Err(error) => {
                        assert_eq!((error.code, error.outcome), (ErrorCode::HintsFull, Outcome::NotApplied), "{error}");
                        full += 1;
                    }
                }
                // Let heartbeats advertise the remaining hint capacity.
                time.sleep(2 * SECOND).await;
            }
            assert!(taken.len() >= 4 && full >= 4, "{} were taken, {full} refused", taken.len());
            assert!(all_found(&cluster, &taken).await);
            cluster.end();
        });
    }
}

/// Overfills hint storage faster than heartbeats can report it. Returns whether all acknowledged writes survive.
fn writes_survive_hint_overflow(seed: u64, broken: Option<Bug>) -> bool {
    sim(seed, |time| async move {
        let wraps = NodeWrappers { broken, ..NodeWrappers::default() };
        let cluster = start_cluster(time, Setup { wraps, ..Setup::new(seed, 5) }, small_hint_limit).await;
        let (keys, (owners, fallbacks)) = (keys_with_same_replicas(&cluster, 30), owners_and_fallbacks(&cluster, "k"));
        kill_and_wait(&cluster, &owners).await;
        let cluster_ref = &cluster;
        let puts = keys.into_iter().enumerate().map(async |(step, key)| {
            let wrote = put(cluster_ref, fallbacks[step % 2], &key, &"v".repeat(900), Level::Any, None).await;
            wrote.is_ok().then_some(key)
        });
        let taken: Vec<String> = futures_util::future::join_all(puts).await.into_iter().flatten().collect();
        let refused: u64 =
            fallbacks.iter().map(|machine| cluster.node(*machine).unwrap().metrics().hints.refused.get()).sum();
        assert!(taken.len() >= 4 && refused > 0, "{} were taken, {refused} refused", taken.len());
        // Let in-flight writes time out, so that only hints remain.
        time.sleep(30 * SECOND).await;
        let found = all_found(&cluster, &taken).await;
        cluster.end();
        found
    })
}

#[test]
fn quorum_counted_hints_are_never_evicted() {
    assert!(writes_survive_hint_overflow(1, None) && writes_survive_hint_overflow(2, None));
}

#[test]
fn a_hint_that_is_acknowledged_and_not_kept_is_caught() {
    assert!(!writes_survive_hint_overflow(1, Some(Bug::AckDroppedHint)));
}

/// Writes at W = 2 with all owners down and only one usable fallback. Returns whether the write is acknowledged.
fn one_fallback_satisfies_quorum(seed: u64, broken: Option<Bug>) -> bool {
    sim(seed, |time| async move {
        let (drop_hints, wraps) = hint_dropping(broken);
        let cluster = start_cluster(time, Setup { wraps, ..Setup::new(seed, 5) }, |_, _| {}).await;
        let (owners, fallbacks) = owners_and_fallbacks(&cluster, "k");
        kill_and_wait(&cluster, &owners).await;
        let two = put(&cluster, fallbacks[0], "k", "fine", Level::Quorum, None).await.unwrap();
        assert!(two.counted.sloppy == 2 || broken.is_some(), "two fallbacks are two disks");
        drop_hints.store(true, Ordering::Relaxed);
        let wrote = put(&cluster, fallbacks[0], "k", "v", Level::Quorum, None).await;
        if let Err(error) = &wrote {
            assert_eq!(error.outcome, Outcome::Unknown, "the write already has a dot: {error}");
        }
        drop_hints.store(false, Ordering::Relaxed);
        restart_and_converge(&cluster).await;
        cluster.end();
        wrote.is_ok()
    })
}

#[test]
fn a_fallback_counts_for_one_owner() {
    assert!(!one_fallback_satisfies_quorum(1, None) && !one_fallback_satisfies_quorum(2, None));
}

#[test]
fn a_fallback_that_counts_for_two_owners_is_caught() {
    assert!(one_fallback_satisfies_quorum(1, Some(Bug::FallbackCountsTwice)));
}
