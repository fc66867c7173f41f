//! Writes that arrive just after a disk has stalled, before any node is degraded.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::Level;
use quorate::options::{ReadOptions, WriteRequest};
use quorate::platform::env::Bug;
use quorate::sim::time::SimTime;

use super::{Fault, MS, inject, inject_everywhere, start};
use crate::harness::{SECOND, sim};
use crate::world::{World, id};

/// Gives every storage thread a flush to wait for.
async fn occupy_disks(world: &World, through: usize) {
    let kv = world.cluster.kv(through).unwrap();
    let writes = (0..64).map(|key| kv.submit(WriteRequest::put(id("plain", &key.to_string()), "value")));
    tokio::select! {
        biased;
        _ = join_all(writes) => {}
        () = world.time.sleep(5 * MS) => {}
    }
}

/// Increments a key through an owner and a non-owner. Returns whether both succeeded and each counted once.
async fn increments_apply_once(world: &World, bucket: &str, timeout: Duration) -> bool {
    let [first_owner, _, healthy, other] = world.by_ownership(bucket);
    occupy_disks(world, healthy).await;
    let increment = async |machine| {
        let mut request = WriteRequest::increment(id(bucket, "k"), 1);
        request.options.timeout = timeout;
        world.cluster.kv(machine).unwrap().submit(request).await.is_ok()
    };
    let succeeded = join_all([first_owner, other].map(increment)).await;
    world.time.sleep(5 * SECOND).await;
    let all = ReadOptions { r: Level::All, ..ReadOptions::default() };
    let read = world.cluster.kv(healthy).unwrap().get(id(bucket, "k"), all).await.unwrap();
    succeeded == [true; 2] && read.siblings.first().is_some_and(|sum| sum.value.as_ref().unwrap().bytes == "2")
}

/// The first owner's flushes end after the short timeout, but within the long one.
async fn survives_stalled_first_owner(time: SimTime, bucket: &str, timeout: Duration, bug: Option<Bug>) -> bool {
    let world = start(time, 1, 4, bug).await;
    let stall = inject(&world, Fault::HungDisk, world.by_ownership(bucket)[0], 600 * MS);
    tokio::join!(biased; stall, increments_apply_once(&world, bucket, timeout)).1
}

#[test]
fn write_behind_a_stalled_disk_is_withdrawn_and_applied_once_elsewhere() {
    for bucket in ["counters", "registers"] {
        let holds = |timeout, bug| sim(1, |time| survives_stalled_first_owner(time, bucket, timeout, bug));
        let (short, long) = (400 * MS, 4 * SECOND);
        assert!(holds(short, None) && holds(long, None), "{bucket}");
        assert!(!holds(short, Some(Bug::NeverWithdraw)), "{bucket}");
        assert!(!holds(long, Some(Bug::WithdrawWithoutClaim)), "{bucket}");
    }
}

#[test]
fn write_that_every_owner_withdraws_still_succeeds() {
    for bucket in ["counters", "registers"] {
        sim(1, |time| async move {
            let world = start(time, 1, 4, None).await;
            let stall = inject_everywhere(&world, Fault::HungDisk, 600 * MS);
            assert!(tokio::join!(biased; stall, increments_apply_once(&world, bucket, 4 * SECOND)).1, "{bucket}");
        });
    }
}
