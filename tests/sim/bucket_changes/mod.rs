//! Bucket changes that meet writes, faults and each other (I-CREATE, I-SETTINGS, I-PURGE).

mod creation;
mod purge;
mod settings;
mod starting_members;
mod stranded;

use std::time::Duration;

use quorate::options::WriteOptions;
use quorate::platform::env::Bug;
use quorate::sim::cluster::{NodeWrappers, Setup};
use quorate::sim::time::SimTime;
use quorate::{Bucket, Error, Kv as _, Level};
use serde_json::{Value, json};

use crate::harness::{SECOND, start_cluster};
use crate::world::{World, id};

const BUCKET: &str = "orders";
const MS: Duration = Duration::from_millis(1);

fn bucket() -> Bucket {
    Bucket::new(BUCKET).unwrap()
}

/// Returns the settings that need an empty bucket, and under which it still accepts a PUT.
fn hiding_settings() -> [Value; 4] {
    [
        json!({"mode": "linearizable"}),
        json!({"group_by": "/"}),
        json!({"mode": "linearizable", "group_by": "/"}),
        json!({"role": "cache", "ttl": "1h"}),
    ]
}

/// Starts up to four nodes in `eu`, and any others in `us`.
async fn start(time: SimTime, nodes: usize, broken: Option<Bug>) -> World {
    let world = World::built_by(time, NodeWrappers { broken, ..NodeWrappers::default() }, async |wraps| {
        let setup = Setup { wraps, partitions: 16, lag: 0.0, ..Setup::new(1, nodes) };
        start_cluster(time, setup, |machine, config| config.node.region = ["eu", "us"][machine / 4].into()).await
    })
    .await;
    time.sleep(3 * SECOND).await;
    world
}

async fn create(world: &World, machine: usize, settings: &Value) -> Result<(), Error> {
    world.cluster.node(machine).unwrap().configure_bucket(bucket(), settings.clone()).await
}

async fn put(world: &World, machine: usize, key: &str, w: Level) -> Result<(), Error> {
    let options = WriteOptions { w, ..WriteOptions::default() };
    world.cluster.kv(machine).unwrap().put(id(BUCKET, key), "v".into(), options).await.map(drop)
}

async fn has_key(world: &World, key: &str) -> bool {
    world.read(0, id(BUCKET, key)).await.unwrap() == "v"
}
