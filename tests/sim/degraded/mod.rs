//! One slow node (I-DEGRADED): requests that have a healthy quorum succeed, and the right node is named.
//!
//! The runs fail without the ranking, the withdrawal or the claim of `docs/internals/degradation.md`.

mod detection;
mod load;
mod pacing;
mod progress;
mod withdrawal;

use std::time::Duration;

use futures_util::future::join_all;
use quorate::platform::env::Bug;
use quorate::sim::cluster::{NodeWrappers, Setup};
use quorate::sim::net::Link;
use quorate::sim::time::SimTime;
use serde_json::json;

use crate::harness::SECOND;
use crate::world::World;

const MS: Duration = Duration::from_millis(1);

/// A fault of one node, or of its link to one peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    SlowFlushes,
    HungDisk,
    SlowReads,
    FullDisk,
    /// The process is stopped for 500 ms of every 600.
    Stutter,
    /// All of the node's links are slow.
    SlowLinks,
    SlowLink,
    LossyLink,
    OneWayCut,
    CutLink,
}

/// Starts a cluster with one bucket of each kind.
async fn start(time: SimTime, seed: u64, nodes: usize, broken: Option<Bug>) -> World {
    let wraps = NodeWrappers { broken, ..NodeWrappers::default() };
    let world = World::of(time, Setup { wraps, lag: 0.0, ..Setup::new(seed, nodes) }).await;
    for (bucket, settings) in [
        ("counters", json!({"mode": "counter"})),
        ("registers", json!({"mode": "linearizable"})),
        ("followed", json!({"changes": true})),
        ("cache", json!({"role": "cache", "ttl": "1h"})),
    ] {
        world.cluster.node(0).unwrap().open_bucket(bucket).unwrap().configure(settings).await.unwrap();
    }
    time.sleep(3 * SECOND).await;
    world
}

/// Applies a fault to `sick`, or to its link to the next machine, for `length`.
pub(crate) async fn inject(world: &World, fault: Fault, sick: usize, length: Duration) {
    let (cluster, peer) = (&world.cluster, (sick + 1) % world.cluster.len());
    let set_link = |other: usize, link: Option<Link>| {
        cluster.net().set_link(&cluster.address(sick), &cluster.address(other), link.clone());
        cluster.net().set_link(&cluster.address(other), &cluster.address(sick), link);
    };
    let slow = Link { delay_min: 150 * MS, delay_max: 200 * MS, ..Link::default() };
    match fault {
        Fault::SlowFlushes => cluster.disk(sick, |disk| disk.slow(500 * MS)),
        // The first flush takes at least half of this.
        Fault::HungDisk => cluster.disk(sick, |disk| disk.slow(2 * length)),
        Fault::SlowReads => cluster.disk(sick, |disk| disk.slow_reads(400 * MS)),
        Fault::FullDisk => cluster.disk(sick, |disk| disk.fill()),
        Fault::Stutter => {
            for _ in 0..length.as_millis() / 600 {
                cluster.pause(sick);
                world.time.sleep(500 * MS).await;
                cluster.resume(sick);
                world.time.sleep(100 * MS).await;
            }
            return;
        }
        Fault::SlowLinks => (0..cluster.len()).for_each(|other| set_link(other, Some(slow.clone()))),
        Fault::SlowLink => set_link(peer, Some(slow)),
        Fault::LossyLink => set_link(peer, Some(Link { loss: 0.3, ..Link::default() })),
        Fault::OneWayCut => cluster.net().cut(&cluster.address(sick), &cluster.address(peer)),
        Fault::CutLink => world.cut(sick, peer),
    }
    world.time.sleep(length).await;
    cluster.disk(sick, |disk| (disk.slow_reads(Duration::ZERO), disk.heal()));
    (0..cluster.len()).for_each(|other| set_link(other, None));
    world.heal();
}

/// Applies a fault to every node at once.
async fn inject_everywhere(world: &World, fault: Fault, length: Duration) {
    join_all((0..world.cluster.len()).map(|machine| inject(world, fault, machine, length))).await;
}

/// Returns the warnings about degraded members in one machine's status.
fn degradation_warnings(world: &World, machine: usize) -> Vec<String> {
    let warnings = world.cluster.node(machine).unwrap().status().attention.into_iter();
    warnings.filter(|warning| warning.code == "member_degraded").map(|warning| warning.text).collect()
}
