//! One wrong clock does not make a receipt expire early.

use quorate::transactions::TransactionRequest;

use super::progress::start;
use super::{account, number, request};
use crate::sloppy::{SECOND, sim};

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
