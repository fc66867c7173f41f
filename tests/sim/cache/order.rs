//! Plain writes and atomic operations have one order in a region (I-CACHE-ORDER).

use std::time::Duration;

use futures_util::future::join_all;
use quorate::errors::ErrorReason;
use quorate::options::{Lifetime, WriteOptions, WriteRequest};
use quorate::platform::env::Entropy;
use quorate::{Condition, ErrorCode};
use serde_json::json;

use super::{Topology, World, id};
use crate::harness::{SECOND, sim};
use crate::relay::{EU, US};

#[derive(Clone, Copy, Debug)]
enum Write {
    Put(u64),
    Delete,
    PutIfAbsent(u64),
    Increment,
    Touch,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Reply {
    Done,
    Refused,
    Sum(u64),
}

#[derive(Clone, Copy, Debug)]
struct Call {
    write: Write,
    reply: Reply,
    began: u64,
    ended: u64,
}

impl Write {
    /// Returns the reply and the next value of a single copy of the key.
    fn apply(self, value: Option<u64>) -> (Reply, Option<u64>) {
        match (self, value) {
            (Self::Put(new), _) | (Self::PutIfAbsent(new), None) => (Reply::Done, Some(new)),
            (Self::Delete, _) => (Reply::Done, None),
            (Self::PutIfAbsent(_), Some(_)) | (Self::Touch, None) => (Reply::Refused, value),
            (Self::Touch, Some(_)) => (Reply::Done, value),
            (Self::Increment, _) => (Reply::Sum(value.unwrap_or(0) + 1), Some(value.unwrap_or(0) + 1)),
        }
    }

    async fn send(self, world: &World, machine: usize) -> Reply {
        let key = id("cache", "k");
        let request = match self {
            Self::Put(value) => WriteRequest::put(key, value.to_string()),
            Self::Delete => WriteRequest::delete(key),
            Self::PutIfAbsent(value) => WriteRequest::put(key, value.to_string()).with_condition(Condition::Absent),
            Self::Increment => WriteRequest::increment(key, 1),
            Self::Touch => WriteRequest::touch(key)
                .with_options(WriteOptions { ttl: Lifetime::For(3600 * SECOND), ..WriteOptions::default() }),
        };

        match world.cluster.kv(machine).unwrap().submit(request).await {
            Ok(written) if matches!(self, Self::Increment) => {
                let sum = written.siblings.unwrap().remove(0).value.unwrap().bytes;
                Reply::Sum(String::from_utf8_lossy(&sum).parse().unwrap())
            }
            Ok(_) => Reply::Done,
            Err(error) if error.code == ErrorCode::PreconditionFailed => Reply::Refused,
            Err(error) if error.reason() == Some(ErrorReason::NoValue) => Reply::Refused,
            Err(error) => panic!("{self:?}: {error}"),
        }
    }
}

/// Returns whether the calls have an order that respects real time, gives their replies, and leads from `value` to `last`.
fn is_linearizable(calls: &[Call], value: Option<u64>, last: Option<u64>) -> bool {
    let may_be_first = |(at, call): (usize, &Call)| {
        let (reply, next) = call.write.apply(value);
        reply == call.reply
            && calls.iter().all(|other| other.ended >= call.began)
            && is_linearizable(&[&calls[..at], &calls[at + 1..]].concat(), next, last)
    };
    if calls.is_empty() { value == last } else { calls.iter().enumerate().any(may_be_first) }
}

fn check_rounds(seed: u64, rounds: u64) {
    sim(seed, |time| async move {
        let world = World::start(time, seed, Topology::FourNodes, None).await;
        world.create_cache(json!({})).await;
        let random = Entropy::seeded(seed);
        let mut value = None;

        for round in 0..rounds {
            let call = |client: u64| {
                let new = (round * 10 + client + 1) * 1000;
                let writes = [Write::Put(new), Write::Delete, Write::PutIfAbsent(new), Write::Increment, Write::Touch];
                let (write, machine) = (writes[random.below(5) as usize], random.below(4) as usize);
                let (delay, world) = (Duration::from_micros(random.below(3000)), &world);
                async move {
                    time.sleep(delay).await;
                    let began = time.now();
                    Call { write, reply: write.send(world, machine).await, began, ended: time.now() }
                }
            };
            let calls = join_all((0..7).map(call)).await;

            let reads = join_all((0..4).map(|machine| world.get(machine))).await;
            assert!(reads.iter().all(|read| *read == reads[0]), "round {round}: {reads:?} after {calls:#?}");
            let last = reads[0].parse().ok();
            assert!(is_linearizable(&calls, value, last), "round {round}: from {value:?} to {last:?} by {calls:#?}");
            value = last;
        }
    });
}

#[test]
fn concurrent_writes_through_all_nodes_are_linearizable() {
    check_rounds(1, 200);
}

#[test]
fn concurrent_writes_are_linearizable_for_many_seeds() {
    (2..102).for_each(|seed| check_rounds(seed, 100));
}

#[test]
fn increments_and_touches_stay_in_their_region() {
    sim(1, |time| async move {
        let world = World::with_cache(time, Topology::TwoRegions, None, json!({})).await;
        for count in 1..=5 {
            for machine in [EU[0], US[0]] {
                assert_eq!(Write::Increment.send(&world, machine).await, Reply::Sum(count));
                assert_eq!(Write::Touch.send(&world, machine).await, Reply::Done);
                time.sleep(SECOND / 2).await;
            }
        }

        world.delete(EU[0]).await;
        assert_eq!(world.get_after_bound(US[0]).await, "");
    });
}
