//! No waiter sleeps beside an element, no element is taken twice, and no tracking client keeps an old value.

use quorate::platform::env::Bug;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;

use super::{Fault, NODES, World, check_detected, check_seeds, run};
use crate::harness::SECOND;

/// Commands that prepare a key, wait for it, add an element, and reply with `nil` only if no element is available.
const KINDS: [[&str; 4]; 4] = [
    ["DEL KEY", "BLPOP KEY 0", "RPUSH KEY ELEMENT", "LINDEX KEY 0"],
    ["DEL KEY", "BRPOP other KEY 0", "RPUSH KEY ELEMENT", "LINDEX KEY 0"],
    ["DEL KEY", "BZPOPMIN KEY 0", "ZADD KEY 1 ELEMENT", "ZRANDMEMBER KEY"],
    [
        "XGROUP CREATE KEY g $ MKSTREAM",
        "XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS KEY >",
        "XADD KEY * f ELEMENT",
        "XREADGROUP GROUP g c STREAMS KEY >",
    ],
];
/// Time after a fault in which every waiter must get its element.
const LIMIT: Duration = Duration::from_secs(10);

/// A key whose waiters are all on one node.
struct Queue {
    commands: [String; 4],
    machine: usize,
    size: usize,
    taken: RefCell<Vec<String>>,
    pushed: Cell<usize>,
}

impl Queue {
    async fn wait(&self, world: &World) {
        world.sleep_up_to(200).await;
        loop {
            if let Some(reply) = world.call(self.machine, &self.commands[1]).await {
                return self.taken.borrow_mut().push(reply);
            }
            world.sleep_up_to(200).await;
        }
    }

    /// Adds each element through a random node. One whose outcome is unknown is replaced by another.
    async fn push(&self, world: &World, within_millis: usize) {
        while self.pushed.get() < self.size {
            world.sleep_up_to(within_millis).await;
            let command = self.commands[2].replace("ELEMENT", &world.entropy.u64().to_string());
            self.pushed.set(self.pushed.get() + usize::from(world.call(world.below(NODES), &command).await.is_some()));
        }
    }
}

async fn waiters(world: &World, fault: Fault) -> Result<(), String> {
    let new = |index: usize| Queue {
        commands: KINDS[index % 4].map(|command| command.replace("KEY", &format!("{fault:?}{index}"))),
        machine: index % NODES,
        size: 1 + world.below(2),
        taken: RefCell::default(),
        pushed: Cell::new(0),
    };
    // Without a fault, only a race can lose a wake-up, and that needs more tries.
    let (count, spread) = if fault == Fault::None { (48, 250) } else { (12, 2000) };
    let queues = Vec::from_iter((0..count).map(new));
    for queue in &queues {
        while world.call(queue.machine, &queue.commands[0]).await.is_none()
            && world.call(0, &queue.commands[3]).await.is_none()
        {
            world.sleep_up_to(500).await;
        }
    }
    let waiting = join_all(queues.iter().flat_map(|queue| (0..queue.size).map(|_| Box::pin(queue.wait(world)))));
    let mut waiting = std::pin::pin!(futures_util::future::maybe_done(waiting));
    let event = async {
        let pushes = join_all(queues.iter().map(|queue| Box::pin(queue.push(world, spread))));
        let suffered = async {
            world.sleep_up_to(500).await;
            world.suffer(fault, world.below(NODES)).await;
        };
        tokio::join!(pushes, suffered);
    };
    let go_on = async {
        waiting.as_mut().await;
        std::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        () = event => {}
        () = go_on => {}
    }
    world.within(LIMIT, waiting.as_mut()).await;
    for queue in &queues {
        let taken = queue.taken.borrow().clone();
        if BTreeSet::from_iter(&taken).len() < taken.len() {
            return Err(format!("an element was taken twice: {taken:?}"));
        }
        // The reply of a pop can be lost with its node.
        if taken.len() < queue.size && world.call(0, &queue.commands[3]).await.as_deref() != Some("nil") {
            return Err(format!("{} sleeps beside an element", queue.commands[1]));
        }
    }
    Ok(())
}

async fn trackers(world: &World, fault: Fault) -> Result<(), String> {
    let (victim, mut clients) = (world.below(NODES), Vec::new());
    for machine in 0..NODES {
        let mut client = world.connect(machine).unwrap();
        for command in ["HELLO 3", "CLIENT TRACKING ON", "GET tracked"] {
            while client.call(command).await.starts_with('-') {
                world.sleep_up_to(500).await;
            }
        }
        clients.push(client);
    }
    let write = async {
        world.sleep_up_to(1000).await;
        while world.call((victim + 1) % NODES, "INCR tracked").await.is_none() {
            world.sleep_up_to(500).await;
        }
    };
    tokio::join!(world.suffer(fault, victim), write);
    for (machine, client) in clients.iter_mut().enumerate() {
        match world.within(LIMIT, client.reply()).await {
            Some(Ok(push)) if push.starts_with("[invalidate, ") => {}
            Some(Err(_)) if machine == victim => {}
            other => return Err(format!("the client of node {machine} got {other:?}")),
        }
    }
    world.cluster.time().sleep(3 * SECOND).await;
    Ok(())
}

#[test]
fn no_waiter_sleeps_beside_an_element() {
    check_seeds(|seed| run(seed, None, waiters));
}

#[test]
fn a_waiter_sleeps_without_each_rule() {
    for bug in [Bug::WaiterSkipsFirstProbe, Bug::WaiterSleepsAfterFailure, Bug::WaiterIgnoresChangeDuringProbe] {
        check_detected(bug, |seed, bug| run(seed, bug, waiters));
    }
}

#[test]
fn every_tracking_client_gets_an_invalidation() {
    check_seeds(|seed| run(seed, None, trackers));
}
