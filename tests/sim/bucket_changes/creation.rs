//! Creating a bucket hides no acknowledged write.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::kv::admin::Precondition;
use quorate::options::WriteOptions;
use quorate::platform::env::Bug;
use quorate::platform::transport::messages::RequestBody;
use quorate::sim::time::SimTime;
use quorate::{Bucket, ErrorCode, Kv as _, Level, Outcome};
use serde_json::{Value, json};

use super::{MS, bucket, create, has_key, hiding_settings, put, start};
use crate::harness::{SECOND, kill_and_wait, sim};
use crate::world::{World, id, is_message};

async fn until_created(world: &World) {
    while !world.cluster.node(0).unwrap().bucket(&bucket()).unwrap().configured {
        world.time.sleep(MS).await;
    }
}

/// Writes through every node from `delay_ms` after the request to create the bucket. Returns whether that succeeded.
async fn race(time: SimTime, settings: Value, delay_ms: u32) -> bool {
    let world = &start(time, 4, None).await;
    (1..4).for_each(|to| world.delay(0, to, 10 * MS));
    let write = async |machine: usize| {
        time.sleep(delay_ms * MS).await;
        put(world, machine, &machine.to_string(), Level::Quorum).await.unwrap();
    };
    let (created, _) = tokio::join!(create(world, 0, &settings), join_all((0..4).map(write)));
    for key in 0..4 {
        assert!(has_key(world, &key.to_string()).await, "{settings}, {delay_ms} ms: {key} is lost");
    }
    created.inspect_err(|error| assert_eq!(error.code, ErrorCode::BadParameter)).is_ok()
}

#[test]
fn racing_write_is_kept_in_the_old_bucket_or_the_new() {
    for settings in hiding_settings() {
        let created = [0, 15, 25, 35, 45, 60].map(|delay| sim(1, |time| race(time, settings.clone(), delay)));
        assert!(created.contains(&true) && created.contains(&false), "{settings}: {created:?}");
    }
}

async fn write_through_a_distant_node(time: SimTime, settings: Value, bug: Option<Bug>) -> bool {
    let world = start(time, 3, bug).await;
    (1..3).for_each(|to| world.delay(0, to, 150 * MS));
    let write = async {
        until_created(&world).await;
        put(&world, 2, "k", Level::Quorum).await.unwrap();
    };
    tokio::join!(create(&world, 0, &settings), write).0.unwrap();
    has_key(&world, "k").await
}

#[test]
fn write_through_a_node_that_lacks_the_new_layout_is_kept() {
    for settings in hiding_settings() {
        let is_kept = |bug| sim(1, |time| write_through_a_distant_node(time, settings.clone(), bug));
        assert!(is_kept(None), "{settings}");
        assert!(!is_kept(Some(Bug::IgnoreFence)), "{settings}");
    }
}

async fn write_after_a_restart(time: SimTime, bug: Option<Bug>) -> bool {
    let world = start(time, 3, bug).await;
    let settings = json!({"group_by": "/"});
    world.lose(|_, _, body| matches!(body, RequestBody::Layouts(_)));
    let write = async {
        until_created(&world).await;
        for machine in 1..3 {
            world.kill(machine);
            world.revive(machine).await;
        }
        let written = put(&world, 2, "k", Level::One).await;
        world.heal();
        written
    };
    let (created, written) = tokio::join!(create(&world, 0, &settings), write);
    created.unwrap();
    time.sleep(3 * SECOND).await;
    written.is_err() || has_key(&world, "k").await
}

#[test]
fn fence_survives_a_restart() {
    assert!(sim(1, |time| write_after_a_restart(time, None)));
    assert!(!sim(1, |time| write_after_a_restart(time, Some(Bug::ForgetFence))));
}

/// Returns the result of a PUT that an unfenced node stores before it learns of the creation.
async fn hidden_write(time: SimTime, settings: Value) -> Result<bool, Outcome> {
    let world = start(time, 3, None).await;
    world.lose(|from, to, body| {
        (from == 2 || to == 2) && matches!(body, RequestBody::Layouts(_) | RequestBody::Decide(_))
            || to == 2 && is_message(body, "buckets.fence")
    });
    let write = async {
        until_created(&world).await;
        assert!(!world.cluster.node(2).unwrap().bucket(&bucket()).unwrap().configured);
        world.heal();
        put(&world, 2, "k", Level::Quorum).await
    };
    let (created, written) = tokio::join!(create(&world, 0, &settings), write);
    created.unwrap();
    written.map_err(|error| error.outcome)?;
    Ok(has_key(&world, "k").await)
}

#[test]
fn write_that_a_creation_hides_applies_to_the_new_bucket_or_is_unknown() {
    for settings in hiding_settings() {
        assert_eq!(sim(1, |time| hidden_write(time, settings.clone())), Ok(true), "{settings}");
    }
    // A counter refuses a PUT, but the first attempt was readable.
    assert_eq!(sim(1, |time| hidden_write(time, json!({"mode": "counter"}))), Err(Outcome::Unknown));
}

#[test]
fn fence_ends_although_its_owner_stays_down() {
    sim(1, |time| async move {
        let world = start(time, 3, None).await;
        let settings = json!({"mode": "counter"});
        world.lose(|from, _, body| from == 0 && matches!(body, RequestBody::Decide(_)));
        tokio::select! {
            created = create(&world, 0, &settings) => panic!("{created:?}"),
            () = time.sleep(SECOND) => world.kill(0),
        }
        assert_eq!(put(&world, 1, "k", Level::Quorum).await.unwrap_err().code, ErrorCode::NotServing);
        time.sleep(5 * SECOND).await;
        assert_eq!(put(&world, 1, "k", Level::Quorum).await, Ok(()));
    });
}

#[test]
fn cut_off_region_is_named_in_the_refusal() {
    sim(1, |time| async move {
        let world = start(time, 7, None).await;
        world.isolate(&[5, 6]).await;
        put(&world, 5, "k", Level::LocalQuorum).await.unwrap();
        for settings in hiding_settings() {
            let error = create(&world, 0, &settings).await.unwrap_err();
            assert_eq!(error.code, ErrorCode::QuorumUnavailable, "{error}");
            assert!(error.detail.contains("n5, n6 in region \"us\""), "{error}");
        }
        // The refusal has left no fence.
        put(&world, 1, "other", Level::LocalQuorum).await.unwrap();
        world.heal();
        time.sleep(15 * SECOND).await;
        assert!(has_key(&world, "k").await);
    });
}

#[test]
fn processes_that_ensure_one_bucket_and_write_all_succeed() {
    for settings in hiding_settings() {
        sim(1, |time| async move {
            let world = &start(time, 3, None).await;
            (0..2).for_each(|from| world.delay(from, 2, 40 * MS));
            let process = async |process: u32| {
                let machine = process as usize % 3;
                time.sleep(process * 15 * MS).await;
                world.cluster.node(machine).unwrap().ensure_bucket(bucket(), settings.clone()).await.unwrap();
                put(world, machine, &process.to_string(), Level::Quorum).await.unwrap();
            };
            join_all((0..6).map(process)).await;
            for key in 0..6 {
                assert!(has_key(world, &key.to_string()).await, "{settings}: {key} is lost");
            }
        });
    }
}

#[test]
fn ensure_does_not_undo_a_delete_that_follows_its_write() {
    sim(1, |time| async move {
        let world = &start(time, 3, None).await;
        let node = world.cluster.node(0).unwrap();
        let delete = async {
            until_created(world).await;
            time.sleep(100 * MS).await;
            node.delete_bucket(bucket(), Precondition::default(), 5 * SECOND).await
        };
        let (ensured, deleted) = tokio::join!(node.ensure_bucket(bucket(), json!({"role": "cache"})), delete);
        ensured.and(deleted).unwrap();
        assert!(!node.bucket(&bucket()).unwrap().configured);
    });
}

#[test]
fn many_buckets_are_created_at_once_beside_a_slow_or_dead_member() {
    for is_dead in [false, true] {
        sim(1, |time| async move {
            let world = &start(time, 3, None).await;
            match is_dead {
                true => kill_and_wait(&world.cluster, &[2]).await,
                false => world.cluster.disk(2, |disk| disk.slow(40 * SECOND)),
            }
            let create = async |number: usize| {
                let bucket = Bucket::new(&format!("b{number}")).unwrap();
                world.cluster.node(number % 2).unwrap().configure_bucket(bucket, json!({"mode": "set"})).await
            };
            assert_eq!(join_all((0..12).map(create)).await, vec![Ok(()); 12], "dead: {is_dead}");
        });
    }
}

#[test]
fn busy_node_waits_for_the_settings_of_a_cache_no_longer_than_the_timeout() {
    sim(1, |time| async move {
        let world = &start(time, 3, None).await;
        world.lose(|from, to, body| {
            (from == 2 || to == 2) && matches!(body, RequestBody::Gossip(_) | RequestBody::Buckets(_))
        });
        world.configure(bucket().as_str(), json!({"role": "cache"})).await;
        let run_rarely = async {
            loop {
                time.sleep(MS).await;
                world.cluster.pause(2);
                time.sleep(100 * MS).await;
                world.cluster.resume(2);
            }
        };

        let began = time.now();
        let options = WriteOptions::default();
        let kv = world.cluster.kv(2).unwrap();
        let error = tokio::select! {
            biased;
            result = kv.put(id(bucket().as_str(), "k"), "v".into(), options.clone()) => result.unwrap_err(),
            () = run_rarely => unreachable!("the node stays busy"),
        };
        let took = Duration::from_micros(time.now() - began);
        assert!((options.timeout / 4..options.timeout).contains(&took), "after {took:?}: {error}");
    });
}
