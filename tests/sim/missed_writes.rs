//! Requests that meet a replica which has missed writes.

use std::sync::atomic::{AtomicU32, Ordering};

use quorate::listing::ListOptions;
use quorate::options::{ReadOptions, WriteOptions, WriteRequest};
use quorate::platform::transport::messages::RequestBody;
use quorate::sim::cluster::Setup;
use quorate::sim::time::SimTime;
use quorate::{Bucket, Condition, ErrorCode, Kv as _, Level};
use serde_json::{Value, json};

use crate::harness::{SECOND, kill_and_wait, sim, start_cluster};
use crate::world::{World, id, is_message};

const BUCKET: &str = "orders";
const KEYS: usize = 10;

fn bucket() -> Bucket {
    Bucket::new(BUCKET).unwrap()
}

fn settings_that_need_an_empty_bucket() -> [Value; 4] {
    [json!({"mode": "linearizable"}), json!({"mode": "counter"}), json!({"role": "cache"}), json!({"group_by": "/"})]
}

fn carries_data(body: &RequestBody) -> bool {
    matches!(body, RequestBody::Write(_) | RequestBody::Writes(_) | RequestBody::CompareRoots(_))
        || is_message(body, "atomic.vote")
}

async fn three_nodes(time: SimTime) -> World {
    World::of(time, Setup { hints: false, partitions: 16, ..Setup::new(1, 3) }).await
}

async fn write_keys(world: &World) {
    let kv = world.cluster.kv(0).unwrap();
    for key in 0..KEYS {
        kv.put(id(BUCKET, &key.to_string()), "v".into(), WriteOptions::default()).await.unwrap();
    }
}

#[test]
fn restarted_node_refuses_settings_that_would_hide_the_writes_that_it_missed() {
    for settings in settings_that_need_an_empty_bucket() {
        for has_member_down in [false, true] {
            let settings = settings.clone();
            sim(1, |time| async move {
                let world = three_nodes(time).await;
                world.cluster.stop(2).await.unwrap();
                write_keys(&world).await;
                if has_member_down {
                    world.kill(1);
                }
                world.lose(|_, _, body| carries_data(body));
                world.revive(2).await;
                let result = world.cluster.node(2).unwrap().configure_bucket(bucket(), settings.clone()).await;
                assert_eq!(result.map_err(|error| error.code), Err(ErrorCode::BadParameter), "{settings}");
                world.heal();
                for key in 0..KEYS {
                    assert_eq!(world.read(2, id(BUCKET, &key.to_string())).await.unwrap(), "v", "{settings}");
                }
            });
        }
    }
}

#[test]
fn one_of_two_replicas_shows_whether_a_bucket_has_quorum_writes() {
    sim(1, |time| async move {
        let world = World::built_by(time, Default::default(), async |wraps| {
            start_cluster(time, Setup { wraps, ..Setup::new(1, 3) }, |_, config| config.cluster.n = 2).await
        })
        .await;
        write_keys(&world).await;
        time.sleep(5 * SECOND).await;
        kill_and_wait(&world.cluster, &[1]).await;
        let node = world.cluster.node(0).unwrap();
        let refused = node.configure_bucket(bucket(), json!({"mode": "counter"})).await;
        assert_eq!(refused.map_err(|error| error.code), Err(ErrorCode::BadParameter));
        assert_eq!(node.configure_bucket(Bucket::new("empty").unwrap(), json!({"mode": "counter"})).await, Ok(()));
    });
}

#[test]
fn empty_bucket_gets_its_settings_beside_a_member_that_is_down_or_paused() {
    for settings in settings_that_need_an_empty_bucket() {
        for is_paused in [false, true] {
            let settings = settings.clone();
            sim(1, |time| async move {
                let world = three_nodes(time).await;
                time.sleep(5 * SECOND).await;
                match is_paused {
                    true => world.cluster.pause(1),
                    false => kill_and_wait(&world.cluster, &[1]).await,
                }
                let result = world.cluster.node(0).unwrap().configure_bucket(bucket(), settings.clone()).await;
                assert_eq!(result, Ok(()), "{settings}, paused: {is_paused}");
            });
        }
    }
}

#[test]
fn listed_proposal_of_one_replica_has_no_version_that_replaces_another_value() {
    sim(1, |time| async move {
        let world = World::of(time, Setup { hints: false, lag: 0.0, ..Setup::new(1, 4) }).await;
        world.configure(BUCKET, json!({"mode": "linearizable"})).await;
        let [first, second, third, _] = world.by_ownership(BUCKET);
        let put = |value: &'static str| WriteRequest::put(id(BUCKET, "k"), value);
        let proposer = world.cluster.kv(first).unwrap();
        world.lose(move |_, to, body| to == third && carries_data(body));
        proposer.submit(put("chosen")).await.unwrap();

        // The listing asks the first replica, which alone has the proposal, and the third, which lacks the key.
        world.lose(move |_, to, body| carries_data(body) || (to == second && matches!(body, RequestBody::List(_))));
        proposer.submit(put("stranded")).await.unwrap_err();
        let options = ListOptions { r: Level::Quorum, values: true, ..ListOptions::default() };
        let listed = proposer.list(bucket(), options).await.unwrap().keys.remove(0);
        assert_eq!(listed.values.unwrap()[0].value, Some("stranded".into()));

        kill_and_wait(&world.cluster, &[first]).await;
        world.heal();
        let kv = world.cluster.kv(second).unwrap();
        kv.submit(put("rival")).await.unwrap();
        let swap = put("swapped").with_condition(Condition::Version(listed.etag.version()));
        assert_eq!(kv.submit(swap).await.map(drop).map_err(|error| error.code), Err(ErrorCode::PreconditionFailed));
        assert_eq!(listed.context, None);
    });
}

#[test]
fn read_at_all_outlasts_a_failed_fetch_of_a_missed_layout() {
    sim(1, |time| async move {
        let world = three_nodes(time).await;
        write_keys(&world).await;
        let is_fetch = |from, body: &RequestBody| from == 2 && matches!(body, RequestBody::Layouts(_));
        world.lose(move |from, _, body| is_fetch(from, body));
        world.configure("other", json!({"mode": "lww"})).await;
        // The fetches fail until the node has asked both peers, and then asks again.
        let reads = AtomicU32::new(0);
        world.lose(move |from, _, body| {
            let is_read = from == 2 && matches!(body, RequestBody::Read(_));
            reads.fetch_add(is_read.into(), Ordering::Relaxed) <= 2 && is_fetch(from, body)
        });
        let options = ReadOptions { r: Level::All, ..ReadOptions::default() };
        let read = world.cluster.kv(2).unwrap().get(id(BUCKET, "0"), options).await;
        assert_eq!(read.unwrap().siblings.len(), 1);
    });
}

#[test]
fn purge_through_a_node_that_missed_an_earlier_one_removes_the_writes_since() {
    sim(1, |time| async move {
        let world = World::of(time, Setup::new(1, 3)).await;
        let key = id("purged", "k");
        let purge =
            async |machine| world.cluster.node(machine).unwrap().purge_bucket(key.bucket.clone(), 5 * SECOND).await;
        world.configure("purged", json!({"mode": "lww"})).await;
        world.lose(|from, to, body| {
            from == 2 && matches!(body, RequestBody::Layouts(_)) || to == 2 && matches!(body, RequestBody::Decide(_))
        });
        let first = purge(0).await.unwrap().generation;
        let kv = world.cluster.kv(0).unwrap();
        kv.put(key.clone(), "v".into(), Default::default()).await.unwrap();
        assert!(world.cluster.node(2).unwrap().bucket(&key.bucket).unwrap().generation < first, "n2 must lag");

        assert_eq!(purge(2).await.unwrap_err().outcome, quorate::Outcome::NotApplied);
        world.heal();
        assert!(purge(2).await.unwrap().generation > first);
        assert_eq!(kv.get(key.clone(), Default::default()).await.unwrap().siblings, []);
    });
}
