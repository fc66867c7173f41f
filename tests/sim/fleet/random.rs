//! Random deploys, scaling, crashes, cuts, pauses and DNS faults, under clients that write at quorum.
//!
//! No run may hide the loss of an acknowledged write, and each must end as one cluster of all running instances.

use std::collections::BTreeSet;

use quorate::platform::env::Bug;
use quorate::sim::net::CrashKind;

use super::checks::{accept_loss, check_caches, check_unmarked, write_keys};
use super::harness::{Fleet, HOME, Instance, REMOVE_AFTER, Setup};
use super::load::Load;
use super::network::DnsFault;
use super::{Checked, assert_fails, assert_holds, run};
use crate::harness::SECOND;
use crate::options::seeds;
use crate::sweep::{pick, quick_or_full, search_seeds, up_to};
use crate::world::id;

const MAX_INSTANCES: usize = 7;

/// Returns up to `count` random instances that are neither paused nor stopping.
fn choose(fleet: &Fleet, count: usize) -> Vec<Instance> {
    let mut chosen = fleet.instances();
    chosen.retain(|instance| instance.is_active());
    while chosen.len() > count {
        chosen.remove(fleet.entropy.below(chosen.len() as u64) as usize);
    }
    chosen
}

/// Returns a random number from 1 to `max`.
fn one_to(fleet: &Fleet, max: usize) -> usize {
    1 + fleet.entropy.below(max as u64) as usize
}

async fn crash(fleet: &Fleet, instances: &[Instance]) {
    fleet.crash(instances, pick(&fleet.entropy, &[CrashKind::Killed, CrashKind::PowerCut])).await;
    for instance in instances {
        if fleet.entropy.chance(0.3) {
            fleet.start_at(&instance.address, HOME).await;
        }
    }
}

async fn start_at_least_three(fleet: &Fleet) {
    fleet.start(3_usize.saturating_sub(fleet.instances().len())).await;
}

/// Deploys or scales without stopping `spared`, so that at least three instances stay.
async fn change_members(fleet: &Fleet, spared: &Instance) -> Checked {
    let size = fleet.instances().len();
    let mut others = choose(fleet, size);
    others.retain(|instance| instance.id != spared.id);
    match fleet.entropy.below(3) {
        0 if size < MAX_INSTANCES => drop(fleet.start(one_to(fleet, MAX_INSTANCES - size)).await),
        1 if size > 3 => fleet.stop_all(&others[..one_to(fleet, size - 3)]).await?,
        _ => drop(fleet.replace(&others[0]).await?),
    }
    Ok(())
}

/// Crashes, cuts or pauses one instance, or does nothing.
async fn disturb(fleet: &Fleet, victim: &[Instance]) {
    fleet.time.sleep(up_to(&fleet.entropy, 3 * SECOND)).await;
    match fleet.entropy.below(4) {
        0 => return crash(fleet, victim).await,
        1 => fleet.isolate(victim),
        2 => fleet.pause(&victim[0]),
        _ => return,
    }
    fleet.time.sleep(up_to(&fleet.entropy, 2 * REMOVE_AFTER)).await;
    fleet.heal();
}

/// One instance at a time fails during a deploy or scaling, and DNS is right. No loss may be reported.
async fn minority_faults(fleet: &Fleet) -> Checked {
    fleet.found(2 + one_to(fleet, 3)).await?;
    let load = Load::start(fleet);
    for _ in 0..4 {
        let victim = choose(fleet, 1);
        tokio::join!(Box::pin(change_members(fleet, &victim[0])), Box::pin(disturb(fleet, &victim))).0?;
        start_at_least_three(fleet).await;
        // A removal that was decided during the fault may only now be announced.
        fleet.time.sleep(2 * SECOND).await;
        fleet.settle().await?;
        check_unmarked(fleet)?;
    }
    load.check_no_loss_reported()?;
    load.check_no_hidden_loss().await?;
    check_caches(fleet, &fleet.instances()).await
}

/// Returns up to `count` instances to stop or crash. They rarely include the last ready one, as that excuses any loss.
fn choose_to_end(fleet: &Fleet, count: usize) -> Vec<Instance> {
    let mut chosen = choose(fleet, count);
    let stays = |instance: &Instance| !instance.is_stopping() && chosen.iter().all(|other| other.id != instance.id);
    if !fleet.instances().iter().any(|instance| stays(instance) && instance.is_ready()) && fleet.entropy.chance(0.9) {
        let spared = chosen.iter().find(|instance| instance.is_ready()).map(|instance| instance.id);
        chosen.retain(|instance| Some(instance.id) != spared);
    }
    chosen
}

/// Begins or ends one fault, or starts or stops instances, whatever state the fleet is in.
async fn take_any_step(fleet: &Fleet, regions: &[&str]) {
    let size = fleet.instances().len();
    let count = one_to(fleet, size.max(2) - 1);
    match fleet.entropy.below(12) {
        0..=2 => {
            let addresses = fleet.new_addresses(one_to(fleet, 3).min(MAX_INSTANCES.saturating_sub(size)));
            fleet.start_all_at(&addresses, pick(&fleet.entropy, regions)).await;
        }
        3 | 4 => {
            let platform = fleet.clone();
            // A stop that does not finish in time counts as a crash.
            fleet.tasks.spawn(async move { drop(platform.stop_all(&choose_to_end(&platform, count)).await) });
        }
        5 => crash(fleet, &choose_to_end(fleet, count)).await,
        6 => crash(fleet, &choose_to_end(fleet, 1)).await,
        7 => fleet.isolate(&choose(fleet, count)),
        8 => choose(fleet, 1).iter().for_each(|instance| fleet.pause(instance)),
        9 => {
            let fault = if fleet.entropy.chance(0.7) { DnsFault::Lists(fleet.dns.records()) } else { DnsFault::Fails };
            choose(fleet, count).iter().for_each(|instance| fleet.dns.set_fault(&instance.address, fault.clone()));
        }
        10 => fleet.dns.repair(),
        _ => fleet.heal(),
    }
}

/// Excuses the earlier writes whenever every instance that has been ready has stopped.
async fn excuse_total_stops(fleet: Fleet, load: Load) {
    let mut have_been_ready = BTreeSet::new();
    loop {
        let instances = fleet.instances();
        have_been_ready.extend(instances.iter().filter(|instance| instance.is_ready()).map(|instance| instance.id));
        if !instances.iter().any(|instance| have_been_ready.contains(&instance.id)) {
            load.excuse_earlier_writes();
        }
        fleet.time.sleep(SECOND / 20).await;
    }
}

/// Faults overlap and may hit any number of instances. A loss is allowed, if it is reported.
async fn any_faults(fleet: &Fleet) -> Checked {
    fleet.found(2 + one_to(fleet, 3)).await?;
    let load = Load::start(fleet);
    fleet.tasks.spawn(excuse_total_stops(fleet.clone(), load.clone()));
    let regions: &[&str] = if fleet.entropy.chance(0.3) { &[HOME, "us"] } else { &[HOME] };
    for _ in 0..12 {
        let longest_wait = pick(&fleet.entropy, &[SECOND, 3 * SECOND, 2 * REMOVE_AFTER]);
        fleet.time.sleep(up_to(&fleet.entropy, longest_wait)).await;
        Box::pin(take_any_step(fleet, regions)).await;
    }
    fleet.time.sleep(SECOND).await;
    fleet.heal();
    fleet.dns.repair();
    fleet.until("the stops end", || fleet.instances().iter().all(|instance| instance.is_active())).await?;
    start_at_least_three(fleet).await;
    fleet.time.sleep(2 * SECOND).await;
    check_outcome(fleet, &load).await
}

/// Checks that the fleet becomes one cluster, which either reports a loss or has every acknowledged write.
async fn check_outcome(fleet: &Fleet, load: &Load) -> Checked {
    fleet.settle().await?;
    if check_unmarked(fleet).is_err() {
        // A process that has just rejoined may have yet to record the loss that it knows of.
        fleet.time.sleep(2 * SECOND).await;
        load.check_open_partitions().await?;
        load.excuse_earlier_writes();
        accept_loss(fleet, &fleet.instances()[0]).await?;
    }
    fleet.time.sleep(2 * SECOND).await;
    load.check_no_hidden_loss().await?;
    write_keys(&fleet.instances()[0], "last", quorate::Level::All).await.map(drop)
}

fn sweep(scenario: impl AsyncFn(&Fleet) -> Checked) {
    let mut failed = Vec::new();
    for seed in seeds(quick_or_full(2, 50)) {
        if let Err(failure) = run(Setup { seed, ..Setup::default() }, &scenario) {
            eprintln!("replay with QUORATE_SEED={seed} QUORATE_SEEDS=1: {failure}");
            failed.push(seed);
        }
    }
    assert!(failed.is_empty(), "seeds {failed:?} failed");
}

#[test]
fn no_seed_with_minority_faults_loses_data_or_reports_a_loss() {
    sweep(minority_faults);
}

#[test]
fn no_seed_with_any_faults_hides_a_loss() {
    sweep(any_faults);
}

/// Asserts that some seed, from `first_seed` on, fails with the bug at a check whose message contains `expected`.
fn assert_detects(bug: Bug, first_seed: u64, expected: &str, scenario: impl AsyncFn(&Fleet) -> Checked) {
    let fails = |seed: &u64| {
        run(Setup { seed: *seed, ..Setup::with_bug(bug) }, &scenario).is_err_and(|failure| failure.contains(expected))
    };
    let seed = search_seeds(first_seed, 100).find(fails);
    eprintln!("{bug:?} is detected by seed {seed:?}");
    assert!(seed.is_some());
}

#[test]
fn random_minority_faults_detect_a_missing_hand_over() {
    assert_detects(Bug::StopWithoutLeaving, 1, "reports a loss", minority_faults);
}

#[test]
fn random_faults_detect_a_missing_rejoin() {
    assert_detects(Bug::NoRejoin, 4, "the fleet is one cluster", any_faults);
}

/// Random faults rarely crash all replicas of a key and yet leave a majority, so this does it on purpose.
async fn all_replicas_of_a_partition_crash(fleet: &Fleet) -> Checked {
    let mut instances = fleet.found(7).await?;
    let load = Load::start(fleet);
    fleet.time.sleep(6 * SECOND).await;
    let owners = instances[0].node.owners(&id("store", "key")).unwrap().owners;
    instances.retain(|instance| owners.iter().any(|owner| owner.node == instance.address));
    fleet.crash(&instances, CrashKind::Killed).await;
    check_outcome(fleet, &load).await
}

#[test]
fn final_check_detects_an_unreported_loss() {
    assert_holds(Setup::default(), all_replicas_of_a_partition_crash);
    assert_fails(Setup::with_bug(Bug::RemoveDespiteRisk), "hidden loss", all_replicas_of_a_partition_crash);
}
