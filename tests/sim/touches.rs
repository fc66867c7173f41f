//! A touch lasts, although an update races with it or a replica misses it (I-TOUCH).

use std::time::Duration;

use futures_util::future::join;
use quorate::kv::Update;
use quorate::options::{Lifetime, ReadOptions, WriteOptions, WriteRequest};
use quorate::platform::env::Bug;
use quorate::platform::transport::messages::RequestBody;
use quorate::protocol::causality::decode_object;
use quorate::sim::cluster::{NodeWrappers, Setup};
use quorate::sim::time::SimTime;
use quorate::{BucketHandle, Error, Level, ObjectId, WriteAnswer};
use serde_json::{Value, json};

use crate::harness::{SECOND, kill_and_wait, sim};
use crate::world::{World, id, needs};

const DAY: Duration = Duration::from_secs(86_400);

/// Starts four nodes. Returns the owners of the key in order, and then the other node.
async fn start(time: SimTime, settings: Value, broken: Option<Bug>) -> (World, [usize; 4]) {
    let wraps = NodeWrappers { broken, ..NodeWrappers::default() };
    let world = World::of(time, Setup { wraps, partitions: 8, lag: 0.0, ..Setup::new(1, 4) }).await;
    world.cluster.disable_rare_paths();
    world.configure("b", settings).await;
    let machines = world.by_ownership("b");
    (world, machines)
}

fn key() -> ObjectId {
    id("b", "k")
}

async fn write(
    world: &World,
    machine: usize,
    request: WriteRequest,
    w: Level,
    ttl: Duration,
) -> Result<WriteAnswer, Error> {
    let options = WriteOptions { w, ttl: Lifetime::For(ttl), ..WriteOptions::default() };
    world.cluster.kv(machine).unwrap().submit(request.with_options(options)).await
}

fn handle(world: &World, machine: usize, bucket: &str) -> BucketHandle {
    world.cluster.node(machine).unwrap().open_bucket(bucket).unwrap()
}

fn count_siblings(world: &World, machine: usize) -> usize {
    let objects = world.cluster.audit(machine).records.into_values().map(|record| decode_object(record).unwrap());
    objects.map(|object| object.siblings().len()).sum()
}

/// Starts a touch at each moment of an update, through each pair of nodes.
async fn touch_survives_a_concurrent_update(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, _) = start(time, json!({"r": "quorum"}), bug).await;
    let step = Duration::from_millis(2);
    for (from, to) in (0..4).flat_map(|from| (0..4).map(move |to| (from, to))).filter(|(from, to)| from != to) {
        world.delay(from, to, 2 * step);
    }

    let mut survives = true;
    for round in 0..16 * 16 {
        let key = format!("k{round}");
        let [updater, toucher] = [round % 4, round / 4 % 4].map(|machine| handle(&world, machine as usize, "b"));
        updater.put(&key, "old").await.unwrap();

        let touch = async {
            time.sleep(round / 16 * step).await;
            toucher.ttl(DAY).touch(&key).await
        };
        let (updated, touched) = join(updater.update(&key, |_| "new".into()), touch).await;
        assert!(updated.is_ok() && touched.unwrap());

        let found = world.cluster.kv(0).unwrap().get(id("b", &key), ReadOptions::default()).await.unwrap();
        survives &= matches!(&found.siblings[..], [only] if only.expires_at.is_some());
    }
    survives
}

#[test]
fn concurrent_put_does_not_shorten_the_life_of_an_update() {
    for settings in [json!({"r": "quorum"}), json!({"mode": "lww"})] {
        sim(1, async |time| {
            let (world, [first, second, third, _]) = start(time, settings.clone(), None).await;
            let (updater, other) = (handle(&world, third, "b"), handle(&world, second, "b").ttl(SECOND));
            updater.put("k", "old").await.unwrap();

            // The put arrives between the update's read and its write.
            world.delay(third, first, SECOND / 10);
            let has_read = tokio::sync::Notify::new();
            let update = updater.update("k", |_| {
                has_read.notify_one();
                "new".into()
            });
            let put = async {
                has_read.notified().await;
                other.put("k", "brief").await
            };
            let (updated, put) = join(update, put).await;
            assert!(updated.is_ok() && put.is_ok());

            time.sleep(5 * SECOND).await;
            assert_eq!(world.read(first, key()).await.unwrap(), "new", "{settings}");
        });
    }
}

async fn full_key_keeps_a_value_whose_touch_it_missed(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [first, _, third, _]) = start(time, json!({"max_siblings": 2}), bug).await;
    let put = |value: &'static str| WriteRequest::put(key(), value);
    write(&world, first, put("touched"), Level::All, 2 * SECOND).await.unwrap();
    world.isolate(&[third]).await;
    write(&world, first, WriteRequest::touch(key()), Level::Quorum, DAY).await.unwrap();
    write(&world, third, put("second"), Level::One, DAY).await.unwrap();

    time.sleep(3 * SECOND).await;
    let is_refused = write(&world, third, put("third"), Level::One, DAY).await.is_err();
    world.heal();
    time.sleep(20 * SECOND).await;
    is_refused && world.read(third, key()).await.unwrap() == "second+touched"
}

async fn counter_keeps_the_shares_whose_touch_it_missed(time: SimTime, bug: Option<Bug>) -> bool {
    let (world, [first, _, third, _]) = start(time, json!({"mode": "counter"}), bug).await;
    let add = |amount| WriteRequest::increment(key(), amount).keeping_ttl();
    write(&world, first, add(1), Level::All, 2 * SECOND).await.unwrap();
    write(&world, third, add(10), Level::All, 2 * SECOND).await.unwrap();
    world.isolate(&[third]).await;
    write(&world, first, WriteRequest::touch(key()), Level::Quorum, DAY).await.unwrap();

    time.sleep(3 * SECOND).await;
    write(&world, third, add(100), Level::One, DAY).await.unwrap();
    write(&world, third, add(1000), Level::One, DAY).await.unwrap();
    let alone = handle(&world, third, "b").read_level(Level::One).get("k").await.unwrap();
    assert_eq!(alone.unwrap(), "1100");

    world.heal();
    time.sleep(20 * SECOND).await;
    world.read(third, key()).await.unwrap() == "1111"
}

needs! {
    touch_survives_a_concurrent_update: Bug::TouchSkipsFirstOwner;
    full_key_keeps_a_value_whose_touch_it_missed: Bug::UpdateTrustsLocalExpiry;
    counter_keeps_the_shares_whose_touch_it_missed: Bug::UpdateTrustsLocalExpiry;
}

#[test]
fn replica_does_not_forget_a_key_whose_touch_it_missed() {
    sim(1, async |time| {
        let (world, [first, _, third, _]) = start(time, json!({"r": "quorum"}), None).await;
        write(&world, third, WriteRequest::put(key(), "touched"), Level::All, 2 * SECOND).await.unwrap();
        world.lose(move |from, to, body| {
            let compares = matches!(body, RequestBody::CompareRoots(_)) && (from == third || to == third);
            compares || to == third && matches!(body, RequestBody::Write(_) | RequestBody::Writes(_))
        });
        write(&world, first, WriteRequest::touch(key()), Level::Quorum, DAY).await.unwrap();

        (0..4).for_each(|machine| world.cluster.clock(machine).jump(2 * 3_600_000));
        time.sleep(200 * SECOND).await;
        write(&world, third, WriteRequest::put(key(), "blind"), Level::Quorum, DAY).await.unwrap();
        world.heal();
        assert_eq!(world.read(first, key()).await.unwrap(), "blind+touched");
    });
}

#[test]
fn expired_values_make_room_while_one_owner_is_down() {
    sim(1, async |time| {
        let (world, [first, _, third, _]) = start(time, json!({"max_siblings": 2}), None).await;
        kill_and_wait(&world.cluster, &[third]).await;
        for _ in 0..4 {
            let written = write(&world, first, WriteRequest::put(key(), "brief"), Level::Quorum, SECOND).await;
            assert_eq!(written.unwrap().sibling_count, 1);
            time.sleep(2 * SECOND).await;
        }
    });
}

#[test]
fn set_that_keeps_starting_again_neither_grows_nor_shows_old_members() {
    // The first TTL is shorter than the clock drift.
    for ttl in [SECOND / 10, 2 * SECOND] {
        sim(1, async |time| {
            let (world, [first, ..]) = start(time, json!({"mode": "set"}), None).await;
            for round in 0..20 {
                let add = WriteRequest::update(key(), Update::new().insert(format!("{round}")));
                write(&world, first, add, Level::Quorum, ttl).await.unwrap();
                assert_eq!(world.read(first, key()).await.unwrap(), format!("[\"{round}\"]"));
                assert!(count_siblings(&world, first) <= 3, "round {round}");
                time.sleep(ttl + SECOND / 20).await;
            }
        });
    }
}

#[test]
fn load_does_not_revive_a_linearizable_key() {
    sim(1, async |time| {
        let (world, machines) = start(time, json!({"mode": "linearizable"}), None).await;
        let writer = handle(&world, machines[1], "b");
        for machine in machines {
            let loader = handle(&world, machine, "b");
            let overtaken = async {
                writer.put("k", "written").await?;
                writer.delete("k").await.map(|()| Some("old".into()))
            };
            assert_eq!(loader.get_or_load("k", overtaken).await.unwrap().unwrap(), "old");
            assert_eq!(writer.get("k").await.unwrap(), None);

            loader.get_or_load("k", async { Ok::<_, Error>(Some("new".into())) }).await.unwrap();
            assert_eq!(writer.get("k").await.unwrap().unwrap(), "new");
            writer.delete("k").await.unwrap();
        }
    });
}
