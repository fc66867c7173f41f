//! Commands wait through the fault of another node or a short loss of quorum, and each takes effect once.

use std::cell::Cell;
use std::collections::BTreeSet;

use futures_util::future::join_all;
use quorate::options::RedisOptions;

use super::{Fault, NODES, World, check_seeds, run, run_with};
use crate::harness::SECOND;

/// Increments two keys, and returns the first. The scripts of one node run together, since they share the second.
const SCRIPT: &str = "redis.call('INCR', KEYS[2]) return redis.call('INCR', KEYS[1])";
/// Number of keys of a large transaction. Its locks are patient for seconds.
const MANY_KEYS: usize = 1000;

/// Increments from node 0 during `event`. Returns the number of lost connections.
async fn increment_during(world: &World, name: &str, event: impl Future) -> Result<usize, String> {
    let is_over = Cell::new(false);
    let client = async |number: usize| {
        let key = format!("{name}{}", number % 4);
        let command =
            if number.is_multiple_of(2) { format!("INCR {key}") } else { format!("EVAL \"{SCRIPT}\" 2 {key} {name}") };
        let mut replies = Vec::new();
        while !is_over.get() {
            replies.push(world.connect(0).unwrap().try_call(&command).await.ok());
            world.sleep_up_to(200).await;
        }
        replies
    };
    let event = async {
        world.sleep_up_to(500).await;
        event.await;
        is_over.set(true);
    };
    let (replies, ()) = tokio::join!(join_all((0..12).map(|number| Box::pin(client(number)))), event);
    let mut all_lost = 0;
    for key in 0..4 {
        let replies = Vec::from_iter(replies.iter().skip(key).step_by(4).flatten());
        let lost = replies.iter().filter(|reply| reply.is_none()).count();
        let values: Result<BTreeSet<usize>, _> = replies.iter().copied().flatten().map(|reply| reply.parse()).collect();
        let values = values.map_err(|_| format!("a client got an error: {replies:?}"))?;
        let total = world.call(0, &format!("INCRBY {name}{key} 0")).await.and_then(|total| total.parse().ok());
        let is_possible = |total: usize| (values.len()..=replies.len()).contains(&total);
        if values.len() + lost != replies.len() || !total.is_some_and(is_possible) {
            return Err(format!("key {key} is {total:?} after {replies:?}"));
        }
        all_lost += lost;
    }
    Ok(all_lost)
}

async fn increments(world: &World, fault: Fault) -> Result<(), String> {
    let mut lost = increment_during(world, &format!("{fault:?}"), world.suffer(fault, 1)).await?;
    if fault == Fault::Pause {
        let lose_quorum = async {
            (1..NODES).for_each(|machine| world.cluster.pause(machine));
            world.cluster.time().sleep(5 * SECOND).await;
            (1..NODES).for_each(|machine| world.cluster.resume(machine));
        };
        lost += increment_during(world, "quorum", lose_quorum).await?;
    }
    if lost > 0 {
        return Err(format!("{lost} connections were closed"));
    }
    Ok(())
}

#[test]
fn commands_wait_and_take_effect_once() {
    check_seeds(|seed| run(seed, None, increments));
}

#[test]
fn commands_fail_during_a_pause_if_the_timeout_is_short() {
    let mut options = RedisOptions::default();
    options.timeout = SECOND;
    let violation = run_with(options.clone(), 0, None, increments).unwrap_err();
    assert!(violation.contains("-UNKNOWN") && !violation.contains("-TRYAGAIN"), "{violation}");
    options.error_replies = true;
    let violation = run_with(options, 0, None, increments).unwrap_err();
    assert!(violation.contains("-TRYAGAIN") || violation.contains("-UNKNOWN"), "{violation}");
}

/// One client leaves while its command is being repeated, and another sends a second command.
async fn leave_during_an_outage(world: &World, fault: Fault) -> Result<(), String> {
    if fault != Fault::None {
        return Ok(());
    }
    let time = world.cluster.time();
    (1..NODES).for_each(|machine| world.cluster.pause(machine));
    time.sleep(5 * SECOND).await;
    let mut leaving = world.connect(0).unwrap();
    let mut staying = world.connect(0).unwrap();
    leaving.send("INCRBY k 100\r\n").await.unwrap();
    staying.send("INCR k\r\n").await.unwrap();
    time.sleep(SECOND).await;
    drop(leaving);
    staying.send("INCR k\r\n").await.unwrap();
    time.sleep(SECOND).await;
    (1..NODES).for_each(|machine| world.cluster.resume(machine));
    assert_eq!([staying.reply().await.unwrap(), staying.reply().await.unwrap()], ["1", "2"]);
    time.sleep(SECOND).await;
    assert_eq!(staying.call("GET k").await, "2");
    Ok(())
}

#[test]
fn command_of_a_client_that_has_left_is_not_repeated() {
    run(0, None, leave_during_an_outage).unwrap();
}

/// Interrupts the node of a large transaction while it has locks, before or after its commit.
async fn interrupt_large_transaction(world: &World, fault: Fault) -> Result<(), String> {
    let after_commit = match fault {
        Fault::Restart => false,
        Fault::CutAndRestart => true,
        _ => return Ok(()),
    };
    let write = format!("EVAL \"for i = 1, {MANY_KEYS} do redis.call('SET', '{fault:?}' .. i, 1) end\" 0");
    let count = format!(
        "EVAL_RO \"local n = 0 for i = 1, {MANY_KEYS} do n = n + redis.call('EXISTS', '{fault:?}' .. i) end return n\" 0"
    );
    let proposals = || (0..NODES).map(|machine| proposals_of(world, machine)).sum::<usize>();
    let interrupt_at = proposals() + MANY_KEYS / 2 + if after_commit { MANY_KEYS } else { 0 };
    let progress = async {
        while proposals() < interrupt_at {
            world.cluster.time().sleep(SECOND / 100).await;
        }
    };
    tokio::select! {
        biased;
        reply = world.call(0, &write) => return Err(format!("the transaction ended early with {reply:?}")),
        () = progress => {}
    }
    world.suffer(Fault::Restart, 0).await;
    let expected = if after_commit { MANY_KEYS } else { 0 };
    match world.call(1, &count).await {
        Some(found) if found == expected.to_string() => Ok(()),
        found => Err(format!("{found:?} keys exist instead of {expected}")),
    }
}

fn proposals_of(world: &World, machine: usize) -> usize {
    let text = world.cluster.node(machine).unwrap().metrics().text();
    text.lines().find_map(|line| line.strip_prefix("quorate_linearizable_proposals_total ")?.parse().ok()).unwrap()
}

#[test]
fn large_transaction_of_a_restarted_node_is_whole_or_absent() {
    run(0, None, interrupt_large_transaction).unwrap();
}
