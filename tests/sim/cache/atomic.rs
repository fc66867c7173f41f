//! Atomic operations in a cache without a source.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::errors::ErrorReason;
use quorate::options::{Lifetime, WriteOptions, WriteRequest};
use quorate::platform::env::Bug;
use quorate::{Condition, Error, ErrorCode};
use serde_json::json;

use super::{Topology, World, id};
use crate::harness::{SECOND, sim};

async fn increment(world: &World, machine: usize, options: WriteOptions) -> Result<u32, Error> {
    let request = WriteRequest::increment(id("cache", "k"), 1).with_options(options);
    let written = world.cluster.kv(machine).unwrap().submit(request).await?;
    Ok(String::from_utf8_lossy(&written.siblings.unwrap()[0].value.as_ref().unwrap().bytes).parse().unwrap())
}

#[test]
fn increments_through_all_nodes_count_once_and_survive_the_first_owner() {
    sim(1, |time| async move {
        let world = World::with_cache(time, Topology::FourNodes, None, json!({})).await;
        let [first, .., other] = world.by_ownership("cache");
        let sums = join_all((0..40).map(|client| increment(&world, client % 4, WriteOptions::default()))).await;
        let mut sums: Vec<_> = sums.into_iter().map(Result::unwrap).collect();
        sums.sort_unstable();
        assert_eq!(sums, (1..=40).collect::<Vec<_>>());

        let keyed = || WriteOptions { idempotency_key: Some("once".into()), ..WriteOptions::default() };
        assert_eq!(increment(&world, other, keyed()).await, Ok(41));
        world.kill(first);
        time.sleep(SECOND / 10).await;
        assert_eq!(increment(&world, other, keyed()).await, Ok(41));
        world.revive(first).await;
        assert_eq!(increment(&world, first, WriteOptions::default()).await, Ok(42));
    });
}

#[test]
fn frequent_increments_do_not_postpone_expiry() {
    sim(1, |time| async move {
        let world = World::with_cache(time, Topology::FourNodes, None, json!({"n": 1})).await;
        let [first, ..] = world.by_ownership("cache");
        let window = WriteOptions { ttl: Lifetime::For(SECOND / 20), ..WriteOptions::default() };
        assert_eq!(increment(&world, first, window).await, Ok(1));
        let (start, mut sums) = (time.now(), Vec::new());
        while time.now() < start + 100_000 {
            sums.push(increment(&world, first, WriteOptions::default()).await.unwrap());
        }
        assert_eq!(sums.iter().filter(|sum| **sum == 1).count(), 1, "{sums:?}");
    });
}

#[test]
fn conditions_use_the_etag_of_a_read_and_need_a_cache_without_a_source() {
    sim(1, |time| async move {
        let world = World::with_cache(time, Topology::FourNodes, None, json!({})).await;
        let kv = world.cluster.kv(0).unwrap();
        let put = |bucket, condition| kv.submit(WriteRequest::put(id(bucket, "k"), "new").with_condition(condition));
        world.put(1, "old").await;
        let version = kv.get(id("cache", "k"), Default::default()).await.unwrap().etag.unwrap().version();
        assert_eq!(put("cache", Condition::Absent).await.unwrap_err().current_version(), Some(version));
        put("cache", Condition::Version(version)).await.unwrap();
        assert_eq!(put("cache", Condition::Version(version)).await.unwrap_err().code, ErrorCode::PreconditionFailed);
        assert_eq!(world.get(2).await, "new");

        world.configure("backed", json!({"role": "cache", "backing": "store"})).await;
        for bucket in ["backed", "store"] {
            assert_eq!(put(bucket, Condition::Absent).await.unwrap_err().reason(), Some(ErrorReason::NotLinearizable));
        }
    });
}

/// A `SET` of a key that its first owner lacks does not ask the other owners for their versions.
fn set_replaces_all_copies_after_a_restart(bug: Option<Bug>) -> bool {
    sim(1, |time| async move {
        let world = World::start(time, 1, Topology::FourNodes, bug).await;
        let cluster = &world.cluster;
        world.configure("redis0", json!({"role": "cache", "ttl": "1h"})).await;
        let call = async |machine, command: String| loop {
            let port = quorate::node::unstable::redis_port(&cluster.node(machine).unwrap(), &Default::default());
            match crate::redis::Connection(tokio::io::BufReader::new(port.connect())).call(&command).await {
                error if error.starts_with('-') => time.sleep(Duration::from_millis(1)).await,
                reply => break reply,
            }
        };
        // The clock of node 1 gives the old values high versions, and node 0 forgets them.
        cluster.crash(0, quorate::sim::net::CrashKind::Killed);
        cluster.crash(1, quorate::sim::net::CrashKind::Killed);
        cluster.clock(1).jump(20_000);
        cluster.start(1).await.unwrap();
        for key in 0..40 {
            call(1, format!("SET {key} old")).await;
        }
        cluster.start(0).await.unwrap();
        let mut is_replaced = true;
        for key in 0..40 {
            call(0, format!("SET {key} new")).await;
            for machine in 0..4 {
                is_replaced &= call(machine, format!("GET {key}")).await == "new";
            }
        }
        cluster.end();
        is_replaced
    })
}

#[test]
fn blind_write_exceeds_the_other_owners_versions_only_if_clocks_follow_each_other() {
    assert!(set_replaces_all_copies_after_a_restart(None));
    assert!(!set_replaces_all_copies_after_a_restart(Some(Bug::CacheClockIgnoresPeers)));
}
