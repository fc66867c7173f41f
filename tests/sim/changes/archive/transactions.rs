//! A point has each transaction whole or not at all (I-WHOLE), so the balances of all accounts add up to zero.

use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::Level;
use quorate::cli::unstable::{Archived, MemoryArchive};
use quorate::platform::env::{Bug, Entropy};
use quorate::sim::time::{SimClock, SimTime};
use quorate::transactions::TransactionRequest;
use serde_json::json;

use super::{FOREVER, INTERVAL, follower, restore};
use crate::changes::rules::setup;
use crate::changes::{BUCKET, bucket, id};
use crate::harness::{SECOND, short_transaction, sim};
use crate::world::{World, is_message, needs};

fn add(request: TransactionRequest, account: u64, amount: i64) -> TransactionRequest {
    request.increment(id(&format!("account{account}")).key, amount)
}

pub(super) fn transfer(entropy: &Entropy, accounts: Range<u64>) -> TransactionRequest {
    let count = accounts.end - accounts.start;
    let from = entropy.below(count);
    let to = (from + 1 + entropy.below(count - 1)) % count;
    let amount = 1 + entropy.below(1_000_000) as i64;
    add(add(short_transaction(bucket()), accounts.start + from, -amount), accounts.start + to, amount)
}

/// Returns the number of accounts.
pub(super) fn check_sum(point: &Archived) -> Result<usize, String> {
    let accounts = point.keys.iter().filter(|(key, _)| key.as_bytes().starts_with(b"account"));
    let balances: Vec<i64> =
        accounts.map(|(_, values)| std::str::from_utf8(&values[0].bytes).unwrap().parse().unwrap()).collect();
    match balances.iter().sum() {
        0_i64 => Ok(balances.len()),
        sum => Err(format!("the accounts add up to {sum} from {:?} to {:?}", point.covers, point.ends)),
    }
}

/// Returns the number of points that have accounts.
async fn check_points(archive: &MemoryArchive) -> Result<usize, String> {
    let mut count = 0;
    for segment in archive.segments().await.unwrap().iter().filter(|segment| segment.covers.is_some()) {
        count += usize::from(check_sum(&restore(archive, Some(segment.ends)).await)? > 0);
    }
    Ok(count)
}

async fn bank(time: SimTime, bug: Option<Bug>) -> World {
    let world = World::of(time, setup(3, bug)).await;
    world.configure(BUCKET, json!({"mode": "linearizable", "changes": true})).await;
    world.cluster.kv(0).unwrap().transact(transfer(&Entropy::seeded(0), 0..2)).await.unwrap();
    world
}

async fn follow(world: &World, archive: &MemoryArchive, length: Duration) {
    let mut follower = follower(archive, SimClock::new(world.time), world.time.now(), FOREVER);
    let until = world.time.now() + length.as_micros() as u64;
    while world.time.now() < until {
        let pause = follower.step(&*world.cluster.kv(1).unwrap()).await.unwrap_or(INTERVAL);
        world.time.sleep(pause + Duration::from_micros(100)).await;
    }
}

/// Follows while a client on each of these machines sends one transfer after another, none of which may fail.
async fn follow_constant_transfers(world: &World, machines: Range<usize>) -> Result<usize, String> {
    // Slower links make for fewer transactions to simulate, which still leave no quiet moment.
    for (from, to) in (0..3).flat_map(|from| (0..3).map(move |to| (from, to))) {
        world.delay(from, to, Duration::from_millis(2));
    }

    let archive = MemoryArchive::new(bucket());
    let entropy = Entropy::seeded(1);
    let client = async |machine| {
        loop {
            world.cluster.kv(machine).unwrap().transact(transfer(&entropy, 0..20)).await.unwrap();
        }
    };
    tokio::select! {
        biased;
        () = Box::pin(follow(world, &archive, 10 * INTERVAL)) => {}
        _ = join_all(machines.map(client)) => {}
    }
    check_points(&archive).await
}

/// One member does not learn of the pauses, so only the comparison of the slots protects the points.
async fn transactions_commit_during_a_page(time: SimTime, bug: Option<Bug>) -> bool {
    let world = bank(time, bug).await;
    world.lose(|_, to, request| to == 2 && is_message(request, "transactions.pause"));
    follow_constant_transfers(&world, 0..3).await.is_ok()
}

/// The node of a large transaction is killed when it has released only some of its keys.
async fn committed_transaction_keeps_some_locks(time: SimTime, bug: Option<Bug>) -> bool {
    let world = bank(time, bug).await;
    let archive = MemoryArchive::new(bucket());
    follow(&world, &archive, INTERVAL).await;

    let request = (101..200).fold(add(short_transaction(bucket()), 100, -99), |all, next| add(all, next, 1));
    let kv = world.cluster.kv(0).unwrap();
    let first_release = async {
        while world.read_at(1, id("account100"), Level::One).await.unwrap().is_empty() {
            time.sleep(Duration::from_micros(100)).await;
        }
    };
    tokio::select! {
        biased;
        () = first_release => world.kill(0),
        result = kv.transact(request) => panic!("the transaction has ended too soon: {:?}", result.map(drop)),
    }

    follow(&world, &archive, 4 * SECOND).await;
    check_points(&archive).await.is_ok() && check_sum(&restore(&archive, None).await) == Ok(102)
}

needs! {
    transactions_commit_during_a_page: Bug::PageIgnoresCommits;
    committed_transaction_keeps_some_locks: Bug::PagePassesLocks;
}

#[test]
fn points_continue_beside_constant_transfers_also_while_a_member_is_down() {
    sim(1, |time| async move {
        let world = bank(time, None).await;
        let points = follow_constant_transfers(&world, 0..3).await.unwrap();
        assert!(points >= 5, "{points}");

        world.kill(2);
        time.sleep(10 * SECOND).await;
        let points = follow_constant_transfers(&world, 0..2).await.unwrap();
        assert!(points >= 5, "{points}");
    });
}
