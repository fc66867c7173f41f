//! Layout changes and tombstone GC beside a member that is down or cut off.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate::dynamo::cluster::LayoutSnapshot;
use quorate::kv::admin::layouts::{CommitRequest, PlanRequest};
use quorate::kv::{ReadOptions, WriteOptions};
use quorate::platform::storage::Durability;
use quorate::platform::transport::messages::RequestBody;
use quorate::platform::transport::messages::gc::GcRequestStep;
use quorate::protocol::ring::Layout;
use quorate::protocol::ring::auto::idle_members;
use quorate::protocol::ring::live::replicas_of;
use quorate::protocol::types::{Bucket, PartitionId, StoreId, Token};
use quorate::sim::cluster::Setup;
use quorate::sim::net::CrashKind;
use quorate::sim::time::SimTime;

use crate::gc::{id, sim};
use crate::harness::SECOND;
use crate::sweep::scenario_seeds;
use crate::world::World;

const KEYS: usize = 60;

/// Starts a cluster whose members know each other's release, and writes the keys.
pub(crate) async fn start(time: SimTime, setup: Setup) -> World {
    let world = World::of(time, setup).await;
    time.sleep(3 * SECOND).await;
    for key in keys() {
        put(&world, &key, "old").await;
    }
    world
}

pub(crate) fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|key| format!("k{key}"))
}

async fn put(world: &World, key: &str, value: &'static str) {
    world.cluster.kv(0).unwrap().put(id(key), value.into(), WriteOptions::default()).await.unwrap();
}

async fn delete(world: &World, key: &str) {
    let kv = world.cluster.kv(0).unwrap();
    let context = kv.get(id(key), ReadOptions::default()).await.unwrap().context;
    kv.delete(id(key), WriteOptions { context: Some(context), ..WriteOptions::default() }).await.unwrap();
}

fn snapshot(world: &World, machine: usize) -> Arc<LayoutSnapshot> {
    world.cluster.node(machine).unwrap().layouts().snapshot().unwrap()
}

fn store(world: &World, machine: usize) -> StoreId {
    world.cluster.node(machine).unwrap().replica().identity().store()
}

fn partition(layout: &Layout, key: &str) -> PartitionId {
    layout.partition(Token::of(&id(key).bucket, &id(key).key))
}

async fn until(world: &World, seconds: u32, what: &str, condition: impl Fn() -> bool) {
    let is_met = world.cluster.until(seconds * SECOND, condition).await;
    let layouts = snapshot(world, 0);
    assert!(is_met, "{what}: layouts {:?} wait for {:?}", layouts.live(), layouts.view().pending_steps());
}

/// Starts a joiner, and returns its machine once n0 has admitted it.
pub(crate) async fn admit(world: &World) -> usize {
    let machine = world.cluster.add_machine(None);
    world.cluster.start(machine).await.unwrap();
    until(world, 30, "admission", || snapshot(world, 0).newest().member_by_store(store(world, machine)).is_some())
        .await;
    machine
}

/// Waits until n0 has `members` members, all with partitions, and no change is running or due.
pub(crate) async fn complete(world: &World, members: usize) {
    let is_complete = || {
        let chain = Arc::clone(&snapshot(world, 0).chain);
        let has_members = chain.newest().members().len() == members && idle_members(chain.newest()).is_empty();
        has_members && chain.live().len() == 1 && !chain.has_non_voters()
    };
    until(world, 120, "completion", is_complete).await;
}

#[test]
fn a_member_that_missed_several_changes_returns_without_a_resync() {
    for seed in scenario_seeds(10) {
        sim(seed, |time| async move {
            let world = start(time, Setup { partitions: 64, ..Setup::new(seed, 6) }).await;
            let absent = store(&world, 5);
            let owned = snapshot(&world, 0).newest().partitions_of(absent);
            world.kill(5);
            admit(&world).await;
            admit(&world).await;
            complete(&world, 8).await;
            let node = world.cluster.node(0).unwrap();
            node.purge_bucket(Bucket::new("other").unwrap(), 10 * SECOND).await.unwrap();
            complete(&world, 8).await;
            let plan = node.plan(PlanRequest { leave: vec!["n1".into()], ..PlanRequest::default() }).await.unwrap();
            node.commit(plan.id, CommitRequest { version: plan.version, ..CommitRequest::default() }).await.unwrap();
            complete(&world, 7).await;
            let held = snapshot(&world, 0).newest().clone();
            assert_eq!(held.partitions_of(absent), owned);
            for key in keys() {
                put(&world, &key, "new").await;
            }

            world.revive(5).await;
            for key in keys() {
                // The first reads may fail, but none may be stale.
                let read = world.read(5, id(&key)).await;
                assert!(read.as_ref().map_or(true, |values| values.contains("new")), "{key}: {read:?}");
            }
            until(&world, 10, "catching up", || *snapshot(&world, 5).newest() == held).await;
            let returned = world.cluster.node(5).unwrap();
            assert!(returned.replica().health().unsynced().is_empty());
            assert!(!returned.replica().upkeep().needs_rollback_recovery().unwrap());
            assert_eq!(returned.metrics().layout.transfers.get(), 0);
            let share = |layout: &Layout| layout.partitions_of(absent).len();
            until(&world, 60, "rebalancing", || share(snapshot(&world, 0).newest()) < share(&held)).await;
        });
    }
}

/// The cut comes at every stage of the join, so the two sides may disagree on whether the joiner has synced.
#[test]
fn a_joiner_and_a_member_that_are_cut_off_serve_no_stale_read() {
    let mut aborts = 0;
    for step in 0..16 {
        let aborts = &mut aborts;
        sim(step, |time| async move {
            let world = start(time, Setup::new(step, 3)).await;
            let joiner = admit(&world).await;
            time.sleep(Duration::from_millis(100 * step)).await;
            world.isolate(&[2, joiner]).await;
            time.sleep(10 * SECOND).await;
            let is_aborted = snapshot(&world, 0).newest().partitions_of(store(&world, joiner)).is_empty();
            *aborts += u32::from(is_aborted);
            for key in keys() {
                let written = world.cluster.kv(0).unwrap().put(id(&key), "new".into(), WriteOptions::default()).await;
                let is_fenced = is_aborted && snapshot(&world, 0).chain.live().len() == 1;
                assert!(written.is_ok() || !is_fenced, "step {step}, {key}: {written:?}");
                let read = world.read(2, id(&key)).await;
                assert!(written.is_err() || read.is_err(), "step {step}, {key}: both sides have a quorum");
            }
        });
    }
    assert!(aborts > 0, "no cut came before the joiner had synced");
}

#[test]
fn a_join_that_takes_quorums_away_is_aborted_and_tried_again() {
    for seed in scenario_seeds(10) {
        sim(seed, |time| async move {
            let world = start(time, Setup { partitions: 64, ..Setup::new(seed, 6) }).await;
            world.kill(5);
            world.lose(|_, _, request| matches!(request, RequestBody::Fetch(_)));
            let joiner = admit(&world).await;
            time.sleep(SECOND).await;
            world.kill(joiner);
            time.sleep(10 * SECOND).await;
            for key in keys() {
                put(&world, &key, "new").await;
            }
            assert_eq!(idle_members(snapshot(&world, 0).newest()), ["n6"]);
            world.heal();
            world.revive(joiner).await;
            complete(&world, 7).await;
        });
    }
}

#[test]
fn a_joiner_that_copies_nothing_is_given_up_and_tried_again() {
    sim(1, |time| async move {
        let world = start(time, Setup::new(1, 3)).await;
        world.lose(|_, _, request| matches!(request, RequestBody::Fetch(_)));
        admit(&world).await;
        until(&world, 150, "the abort", || idle_members(snapshot(&world, 0).newest()) == ["n3"]).await;
        world.heal();
        complete(&world, 4).await;
    });
}

#[test]
fn a_join_continues_without_a_source_that_dies() {
    sim(1, |time| async move {
        let world = start(time, Setup { partitions: 64, ..Setup::new(1, 6) }).await;
        world.lose(|_, to, request| to == 5 && matches!(request, RequestBody::Fetch(_)));
        admit(&world).await;
        time.sleep(5 * SECOND).await;
        world.kill(5);
        complete(&world, 7).await;
        for key in keys() {
            assert_eq!(world.read(6, id(&key)).await.unwrap(), "old");
        }
    });
}

#[test]
fn a_gainer_waits_for_a_departer_that_lost_writes() {
    sim(1, |time| async move {
        let world = start(time, Setup { durability: Durability::Os, ..Setup::new(1, 3) }).await;
        world.lose(|from, _, request| from == 2 && matches!(request, RequestBody::Fetch(_)));
        world.cluster.crash(2, CrashKind::PowerCut);
        world.revive(2).await;
        let joiner = admit(&world).await;
        time.sleep(20 * SECOND).await;
        let missing = world.cluster.node(joiner).unwrap().transfers().unwrap().missing();
        assert_eq!(missing.into_keys().collect::<Vec<_>>(), [store(&world, 2)]);
        world.heal();
        complete(&world, 4).await;
    });
}

fn stored_partitions(world: &World, machines: impl Iterator<Item = usize>) -> BTreeSet<PartitionId> {
    let keys = machines.flat_map(|machine| world.cluster.audit(machine).records.into_keys());
    keys.map(|stored| PartitionId(u32::from_be_bytes(stored[..4].try_into().unwrap()))).collect()
}

#[test]
fn gc_waits_only_for_present_and_former_holders() {
    let mut former = 0;
    for seed in 1..=3 {
        let former = &mut former;
        sim(seed, |time| async move {
            let world = start(time, Setup { partitions: 64, linger: Some(3 * SECOND), ..Setup::new(seed, 9) }).await;
            let absent = store(&world, 8);
            let before = snapshot(&world, 0).newest().clone();
            world.kill(8);
            let joiner = admit(&world).await;
            complete(&world, 10).await;
            // The lists must also outlast a restart of every owner.
            time.sleep(10 * SECOND).await;
            let running = || (0..8).chain([joiner]);
            running().for_each(|machine| world.kill(machine));
            for machine in running() {
                world.cluster.start(machine).await.unwrap();
            }
            time.sleep(10 * SECOND).await;
            for key in keys() {
                delete(&world, &key).await;
            }
            let after = snapshot(&world, 0).newest().clone();
            let holds = |layout: &Layout, partition: PartitionId| {
                let region = layout.regions().next().unwrap();
                let is_absent = |index| layout.member(index).store == absent;
                replicas_of(layout, partition, None).contains(absent)
                    || layout.fallbacks(region, partition, 3).into_iter().any(is_absent)
            };
            let used: BTreeSet<PartitionId> = keys().map(|key| partition(&after, &key)).collect();
            let blocked: BTreeSet<_> =
                used.iter().copied().filter(|at| holds(&before, *at) || holds(&after, *at)).collect();
            assert!(blocked.len() < used.len());
            *former += blocked.iter().filter(|at| !holds(&after, **at)).count();
            time.sleep(40 * SECOND).await;
            assert_eq!(stored_partitions(&world, running()), blocked);
            world.revive(8).await;
            until(&world, 120, "GC", || stored_partitions(&world, 0..10).is_empty()).await;
        });
    }
    assert!(former > 0, "the member was a former fallback of no partition");
}

#[test]
fn a_gainer_takes_over_a_sealed_round_that_a_down_owner_blocks() {
    sim(1, |time| async move {
        let world = start(time, Setup { linger: Some(3 * SECOND), ..Setup::new(1, 3) }).await;
        world.lose(|_, _, request| matches!(request, RequestBody::Collect(step) if step.step() == GcRequestStep::Seal));
        for key in keys() {
            delete(&world, &key).await;
        }
        time.sleep(15 * SECOND).await;
        world.kill(2);
        world.heal();
        let unfinished = |machine| world.cluster.node(machine).unwrap().replica().gc().unfinished_rounds().len();
        assert!(unfinished(0) > 0 && unfinished(1) > 0);
        admit(&world).await;
        complete(&world, 4).await;
        assert!(unfinished(3) > 0);
        world.revive(2).await;
        let is_clean = || stored_partitions(&world, 0..4).is_empty() && (0..4).map(unfinished).sum::<usize>() == 0;
        until(&world, 180, "GC", is_clean).await;
    });
}
