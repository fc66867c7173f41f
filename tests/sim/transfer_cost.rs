//! A joiner receives each object once, however many sources it must read.

use std::time::Duration;

use quorate::kv::admin::WorkerCommand;
use quorate::options::WriteOptions;
use quorate::sim::cluster::Setup;

use crate::down_members::{admit, complete};
use crate::harness::{SECOND, sim};
use crate::world::{World, id};

/// Enough values of 8 KiB for 16 pages on a busy cluster.
const VALUES: u64 = 500;

/// Returns the objects that a third node receives from the other two, beside 50 writes a second.
fn objects_copied(partitions: u32) -> u64 {
    sim(1, |time| async move {
        let world = World::of(time, Setup { partitions, lag: 0.0, ..Setup::new(1, 2) }).await;
        let kv = world.cluster.kv(0).unwrap();
        for key in 0..VALUES {
            kv.put(id("large", &key.to_string()), vec![0; 8 << 10].into(), WriteOptions::default()).await.unwrap();
        }
        let write = async {
            for key in (0..10).cycle() {
                kv.put(id("b", &key.to_string()), "v".into(), WriteOptions::default()).await.unwrap();
                time.sleep(Duration::from_millis(20)).await;
            }
        };

        let join = async {
            let joiner = admit(&world).await;
            let node = world.cluster.node(joiner).unwrap();
            (0..2).for_each(|source| world.delay(source, joiner, Duration::from_millis(30)));
            // After the pause both sources have acknowledged the layout, so one round has the transfers from both.
            assert!(world.cluster.until(10 * SECOND, || node.steer("transfers", WorkerCommand::Pause).is_ok()).await);
            time.sleep(3 * SECOND).await;
            node.steer("transfers", WorkerCommand::Resume).unwrap();
            complete(&world, 3).await;
            node.metrics().layout.transferred_objects.get()
        };
        tokio::select! {
            biased;
            copied = join => copied,
            () = write => unreachable!("the client never stops"),
        }
    })
}

#[test]
fn busy_join_from_two_sources_copies_each_object_once() {
    for partitions in [1, 2] {
        let copied = objects_copied(partitions);
        assert!((VALUES..VALUES * 11 / 10).contains(&copied), "{copied} objects for {partitions} partitions");
    }
}
