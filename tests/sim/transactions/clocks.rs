//! One wrong clock does not make a receipt or a value expire early.

use quorate::kv::Lifetime;
use quorate::options::{ReadOptions, WriteOptions};
use quorate::transactions::TransactionRequest;

use super::progress::{id, start};
use super::{account, number, request};
use crate::harness::{SECOND, sim};

const HOUR_MS: i64 = 3_600_000;

fn increment() -> TransactionRequest {
    let mut request = request().increment(account(0), 1);
    request.idempotency_key = Some("once".into());
    request
}

/// Steps one node's clock back before the first request, which it coordinates, or forward before the retry.
#[test]
fn retry_applies_once_just_after_a_clock_step() {
    for (machine, step) in [(0, -HOUR_MS), (0, HOUR_MS), (1, HOUR_MS), (2, HOUR_MS), (3, HOUR_MS)] {
        sim(1, |time| async move {
            let world = start(time, 1).await;
            let send = async |machine| {
                for _ in 0..5 {
                    match world.cluster.kv(machine).unwrap().transact(increment()).await {
                        Ok(answer) => return number(&answer.results[0]),
                        Err(_) => time.sleep(SECOND / 10).await,
                    }
                }
                None
            };
            world.cluster.clock(machine).jump(step.min(0));
            assert_eq!(send(machine).await, Some(1));
            world.cluster.clock(machine).jump(step.max(0));
            assert_eq!(send((machine + 1) % 4).await, Some(1), "machine {machine}, step {step}");
        });
    }
}

/// Steps one node's clock back before a write, or forward before a read. One of the nodes is the key's proposer.
#[test]
fn value_keeps_its_ttl_just_after_a_clock_step() {
    for (machine, step) in (0..4).flat_map(|machine| [(machine, -HOUR_MS), (machine, HOUR_MS)]) {
        sim(1, |time| async move {
            let world = start(time, 1).await;
            let (kv, ttl) = (world.cluster.kv(machine).unwrap(), Lifetime::For(600 * SECOND));
            world.cluster.clock(machine).jump(step.min(0));
            kv.put(id(0), "kept".into(), WriteOptions { ttl, ..WriteOptions::default() }).await.unwrap();
            world.cluster.clock(machine).jump(step.max(0));
            for reader in [machine, (machine + 1) % 4] {
                let read = world.cluster.kv(reader).unwrap().get(id(0), ReadOptions::default()).await.unwrap();
                assert_eq!(read.siblings.len(), 1, "machine {machine}, step {step}, reader {reader}");
            }
        });
    }
}
