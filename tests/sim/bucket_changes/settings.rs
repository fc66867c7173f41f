//! Of the settings changes with one ETag, at most one succeeds.

use quorate::ErrorCode;
use quorate::kv::admin::Precondition;
use quorate::platform::env::Bug;
use quorate::platform::transport::messages::RequestBody;
use quorate::sim::time::SimTime;
use serde_json::json;

use super::{BUCKET, MS, bucket, start};
use crate::harness::{SECOND, kill_and_wait, sim};
use crate::world::World;

fn current(world: &World) -> Precondition {
    Precondition { matches: world.cluster.node(0).unwrap().bucket(&bucket()).unwrap().etag, absent: false }
}

async fn set(world: &World, machine: usize, guard: &Precondition, max_siblings: u32) -> Result<u32, ErrorCode> {
    let spec = serde_json::from_value(json!({"max_siblings": max_siblings})).unwrap();
    let changed = world.cluster.node(machine).unwrap().set_bucket(bucket(), spec, guard.clone(), 20 * SECOND).await;
    changed.map(|_| max_siblings).map_err(|error| error.code)
}

#[test]
fn one_of_two_changes_with_the_same_etag_fails_its_precondition() {
    sim(1, |time| async move {
        let world = start(time, 3, None).await;
        world.configure(BUCKET, json!({})).await;
        for round in 1..=10 {
            if round == 6 {
                kill_and_wait(&world.cluster, &[2]).await;
            }
            let guard = current(&world);
            let (a, b) = tokio::join!(set(&world, 0, &guard, 2 * round), set(&world, 1, &guard, 2 * round + 1));
            assert_eq!(a.and(b), Err(ErrorCode::PreconditionFailed));
            assert_eq!(a.or(b), Ok(world.cluster.node(0).unwrap().bucket(&bucket()).unwrap().max_siblings));
        }
    });
}

#[test]
fn delete_and_change_with_the_same_etag_do_not_both_succeed() {
    for delay_ms in [0, 2, 10, 30] {
        sim(1, |time| async move {
            let world = start(time, 3, None).await;
            world.configure(BUCKET, json!({})).await;
            world.delay(0, 1, 20 * MS);
            world.delay(0, 2, 20 * MS);
            let guard = current(&world);
            let node = world.cluster.node(0).unwrap();
            let change = async {
                time.sleep(delay_ms * MS).await;
                set(&world, 1, &guard, 3).await
            };
            let (deleted, changed) = tokio::join!(node.delete_bucket(bucket(), guard.clone(), 20 * SECOND), change);
            assert_ne!(deleted.is_ok(), changed.is_ok(), "{delay_ms} ms: {deleted:?}, {changed:?}");
        });
    }
}

#[test]
fn one_of_two_creations_fails_its_precondition() {
    for delay_ms in [0, 10, 20, 40] {
        sim(1, |time| async move {
            let world = start(time, 3, None).await;
            world.delay(0, 1, delay_ms * MS);
            let guard = Precondition { matches: None, absent: true };
            let (a, b) = tokio::join!(set(&world, 0, &guard, 2), set(&world, 1, &guard, 3));
            assert_eq!(a.and(b), Err(ErrorCode::PreconditionFailed));
            time.sleep(SECOND).await;
            assert_eq!(a.or(b), Ok(world.cluster.node(0).unwrap().bucket(&bucket()).unwrap().max_siblings));
        });
    }
}

/// Returns the result of a change whose write reaches no other node until a second change has succeeded.
async fn change_that_outlasts_its_lease(time: SimTime, bug: Option<Bug>) -> Result<u32, ErrorCode> {
    let world = start(time, 3, bug).await;
    world.configure(BUCKET, json!({})).await;
    let guard = current(&world);
    world.lose(|from, to, body| {
        matches!(body, RequestBody::Buckets(table) if to == 0 || from == 0 && !table.entries.is_empty())
    });
    let second = async {
        time.sleep(SECOND).await;
        assert_eq!(set(&world, 1, &guard, 3).await, Ok(3));
        world.heal();
    };
    tokio::join!(set(&world, 0, &guard, 2), second).0
}

#[test]
fn change_that_has_lost_its_lease_is_undecided() {
    assert_eq!(sim(1, |time| change_that_outlasts_its_lease(time, None)), Err(ErrorCode::Undecided));
    assert_eq!(sim(1, |time| change_that_outlasts_its_lease(time, Some(Bug::TrustSettingsLease))), Ok(2));
}

#[test]
fn concurrent_changes_without_an_etag_all_succeed() {
    sim(1, |time| async move {
        let world = start(time, 3, None).await;
        world.configure(BUCKET, json!({})).await;
        world.delay(0, 1, 200 * MS);
        world.delay(1, 2, 200 * MS);
        let any = Precondition { matches: Some("*".into()), absent: false };
        let until = time.now() + 25_000_000;
        let client = async |number: u32| {
            while time.now() < until {
                assert_eq!(set(&world, number as usize % 3, &any, number).await, Ok(number));
            }
        };
        futures_util::future::join_all((1..=16).map(client)).await;
    });
}
