//! The guarantees of cache buckets (I-CACHE): a scenario for each rule of the protocol, and random fault schedules.

mod atomic;
mod backed;
mod order;
mod random;
mod rules;
mod scope;

use std::time::Duration;

use quorate::options::WriteOptions;
use quorate::platform::env::Bug;
use quorate::sim::cluster::{NodeWrappers, Setup};
use quorate::sim::time::SimTime;
use quorate::{Error, Level, ObjectId};
use serde_json::json;

use crate::relay::two_regions;
use crate::world::{World, id, needs};

/// Longest time for which a node in contact with the writer's side may serve an older value.
const BOUND: Duration = Duration::from_secs(2);

fn at_level(w: Level) -> WriteOptions {
    WriteOptions { w, ..WriteOptions::default() }
}

#[derive(Clone, Copy)]
enum Topology {
    FourNodes,
    TwoRegions,
}

/// Methods for a cluster with the cache bucket `cache`. Those without a key use `k`.
impl World {
    async fn start(time: SimTime, seed: u64, topology: Topology, broken: Option<Bug>) -> Self {
        let wraps = NodeWrappers { broken, ..NodeWrappers::default() };
        match topology {
            Topology::FourNodes => Self::of(time, Setup { wraps, lag: 0.0, ..Setup::new(seed, 4) }).await,
            Topology::TwoRegions => {
                Self::built_by(time, wraps, async |wraps| two_regions(time, seed, wraps).await).await
            }
        }
    }

    /// Starts a cluster and creates the cache with `settings`, and with a TTL that never helps.
    async fn with_cache(time: SimTime, topology: Topology, broken: Option<Bug>, settings: serde_json::Value) -> Self {
        let world = Self::start(time, 1, topology, broken).await;
        world.create_cache(settings).await;
        world
    }

    async fn create_cache(&self, settings: serde_json::Value) {
        let mut all = json!({"role": "cache", "ttl": "1h", "negative_ttl": "1h"});
        all.as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
        self.configure("cache", all).await;
    }

    async fn write(
        &self,
        machine: usize,
        id: ObjectId,
        value: Option<&str>,
        options: WriteOptions,
    ) -> Result<(), Error> {
        let kv = self.cluster.kv(machine).unwrap();
        match value {
            Some(value) => kv.put(id, value.to_owned().into(), options).await.map(drop),
            None => kv.delete(id, options).await.map(drop),
        }
    }

    async fn put(&self, machine: usize, value: &str) {
        self.write(machine, id("cache", "k"), Some(value), WriteOptions::default()).await.unwrap();
    }

    async fn delete(&self, machine: usize) {
        self.write(machine, id("cache", "k"), None, WriteOptions::default()).await.unwrap();
    }

    async fn get(&self, machine: usize) -> String {
        self.read(machine, id("cache", "k")).await.unwrap()
    }

    async fn get_after_bound(&self, machine: usize) -> String {
        self.time.sleep(BOUND).await;
        self.get(machine).await
    }
}
