//! A join yields to clients, and further while flushes are slower than usual, but it always finishes.

use std::time::Duration;

use futures_util::future::try_join_all;
use quorate::kv::admin::WorkerCommand;
use quorate::options::WriteOptions;
use quorate::sim::cluster::Setup;

use super::MS;
use crate::down_members::{admit, complete};
use crate::harness::{SECOND, sim};
use crate::world::{World, id};

/// Enough values of 16 KiB that nearly every partition has one.
const VALUES: u32 = 1000;

/// Returns the simulated time in which a joiner copies 40 partitions. Its flushes take up to 20 ms meanwhile, and took
/// up to `usual_flush` before.
fn copy_time(values: u32, has_clients: bool, usual_flush: Duration) -> u64 {
    sim(1, |time| async move {
        let world = World::of(time, Setup { partitions: 256, lag: 0.0, ..Setup::new(1, 3) }).await;
        let kv = world.cluster.kv(0).unwrap();
        for key in 0..values {
            kv.put(id("large", &key.to_string()), vec![0; 16 << 10].into(), WriteOptions::default()).await.unwrap();
        }
        // Until then, those writes make the cluster count as busy.
        time.sleep(10 * SECOND).await;
        let write = async {
            for key in 0_u64.. {
                kv.put(id("b", &key.to_string()), "v".into(), WriteOptions::default()).await.unwrap();
                time.sleep(15 * MS).await;
            }
        };
        let join = async {
            time.sleep(SECOND).await;
            // A page takes a round trip, which is the work that the rests are multiples of.
            let joiner = admit(&world).await;
            (0..3).for_each(|source| world.delay(source, joiner, 30 * MS));
            world.cluster.disk(joiner, |disk| disk.slow(usual_flush));
            let node = world.cluster.node(joiner).unwrap();
            let time_at = async |copied| {
                assert!(world.cluster.until(120 * SECOND, || node.metrics().layout.transfers.get() >= copied).await);
                time.now()
            };
            time_at(60).await;
            world.cluster.disk(joiner, |disk| disk.slow(20 * MS));
            let began = time_at(80).await;
            let took = time_at(120).await - began;
            world.cluster.disk(joiner, |disk| disk.heal());
            complete(&world, 4).await;
            took
        };
        tokio::select! {
            biased;
            took = join => took,
            () = write, if has_clients => unreachable!("the client never stops"),
        }
    })
}

#[test]
fn join_slows_down_with_the_flushes_and_speeds_up_without_clients() {
    let idle = copy_time(VALUES, false, MS);
    let busy = copy_time(VALUES, true, 20 * MS);
    let slowed = copy_time(VALUES, true, MS);
    // The limit on a rest keeps the last ratio near two.
    assert!(
        2 * idle < busy && 3 * busy < 2 * slowed,
        "idle: {idle} µs, busy: {busy} µs, with slowed flushes: {slowed} µs"
    );
}

#[test]
fn join_hardly_rests_after_nearly_empty_partitions() {
    let idle = copy_time(0, false, MS);
    let busy = copy_time(0, true, 20 * MS);
    assert!(busy < 2 * idle, "idle: {idle} µs, busy: {busy} µs");
}

/// Returns the simulated time of a whole join, beside `reads` concurrent reads every four seconds.
fn join_time(reads: usize) -> u64 {
    sim(1, |time| async move {
        let world = World::of(time, Setup { partitions: 256, lag: 0.0, ..Setup::new(1, 3) }).await;
        let kv = world.cluster.kv(0).unwrap();
        for key in 0..VALUES {
            kv.put(id("large", &key.to_string()), vec![0; 16 << 10].into(), WriteOptions::default()).await.unwrap();
        }
        time.sleep(10 * SECOND).await;
        let trickle = async {
            loop {
                try_join_all((0..reads).map(|_| world.read(0, id("b", "k")))).await.unwrap();
                time.sleep(4 * SECOND).await;
            }
        };
        let join = async {
            let began = time.now();
            let joiner = admit(&world).await;
            (0..3).for_each(|source| world.delay(source, joiner, 100 * MS));
            complete(&world, 4).await;
            time.now() - began
        };
        tokio::select! {
            biased;
            took = join => took,
            () = trickle => unreachable!("the client never stops"),
        }
    })
}

#[test]
fn trickle_of_reads_hardly_slows_a_join() {
    let idle = join_time(0);
    let beside_trickle = join_time(10);
    eprintln!("idle: {idle} µs, beside the trickle: {beside_trickle} µs");
    assert!(2 * beside_trickle <= 3 * idle);
}

/// Returns whether a join survives while its operator holds the transfers back, and the joiner's flushes take `flush`.
fn held_join_survives(flush: Duration) -> bool {
    sim(1, |time| async move {
        let world = World::of(time, Setup { partitions: 256, lag: 0.0, ..Setup::new(1, 3) }).await;
        let joiner = admit(&world).await;
        let node = world.cluster.node(joiner).unwrap();
        (0..3).for_each(|source| world.delay(source, joiner, 30 * MS));
        assert!(world.cluster.until(10 * SECOND, || node.steer("transfers", WorkerCommand::Pause).is_ok()).await);
        time.sleep(3 * SECOND).await;
        let live_layouts = || world.cluster.node(0).unwrap().layouts().snapshot().unwrap().chain.live().to_vec();
        let joining = live_layouts();
        assert!(joining.len() > 1, "the join must still be running");
        world.cluster.disk(joiner, |disk| disk.slow(flush));
        let kv = world.cluster.kv(0).unwrap();
        for key in 0..400 {
            kv.put(id("b", &key.to_string()), "v".into(), WriteOptions::default()).await.unwrap();
            time.sleep(250 * MS).await;
        }
        live_layouts() == joining
    })
}

#[test]
fn held_join_is_aborted_for_a_hung_disk_but_not_for_a_slow_one() {
    assert!(!held_join_survives(1000 * SECOND));
    assert!(held_join_survives(400 * MS));
}
