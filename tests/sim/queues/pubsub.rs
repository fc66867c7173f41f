//! A subscriber gets every later message once and in order, or is disconnected before the gap.

use quorate::platform::env::Bug;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use futures_util::future::join_all;

use super::{Fault, NODES, World, check_detected, check_seeds, run};
use crate::harness::SECOND;

/// A publisher's connection, and the number of a message on it.
type MessageId = (u64, usize);

#[derive(Default)]
struct Session {
    /// The time of the confirmation.
    since: Cell<Option<u64>>,
    received: RefCell<Vec<MessageId>>,
    is_closed: Cell<bool>,
}

impl Session {
    async fn listen(&self, world: &World, machine: usize, command: &str) {
        let Some(mut connection) = world.connect(machine) else { return };
        if connection.try_call(command).await.is_ok_and(|reply| reply.contains("subscribe")) {
            self.since.set(Some(world.cluster.time().now()));
        }
        while let Ok(message) = connection.reply().await {
            let (publisher, number) =
                message.trim_end_matches(']').rsplit(' ').next().unwrap().split_once(':').unwrap();
            self.received.borrow_mut().push((publisher.parse().unwrap(), number.parse().unwrap()));
        }
        self.is_closed.set(true);
    }

    /// `acknowledged` has the time at which each message was sent.
    fn check(&self, acknowledged: &BTreeMap<MessageId, u64>) -> Result<(), String> {
        let (received, mut last) = (self.received.borrow(), BTreeMap::new());
        for (publisher, number) in received.iter() {
            if last.insert(publisher, number).is_some_and(|before| before >= number) {
                return Err(format!("{publisher}:{number} is repeated or late"));
            }
        }
        let owed = acknowledged.iter().filter(|(_, sent)| self.since.get().is_some_and(|since| **sent > since));
        let is_noticed = |(publisher, number): &MessageId| {
            self.is_closed.get() && last.get(publisher).is_none_or(|last| *last < number)
        };
        match owed.map(|(id, _)| id).find(|id| !received.contains(id) && !is_noticed(id)) {
            Some(id) => Err(format!("{id:?} is missed silently")),
            None => Ok(()),
        }
    }
}

async fn publish(
    world: &World,
    machine: usize,
    fault: Fault,
    acknowledged: &RefCell<BTreeMap<MessageId, u64>>,
    is_over: &Cell<bool>,
) {
    while !is_over.get() {
        let (publisher, mut connection) = (world.entropy.u64(), world.connect(machine));
        for number in 0.. {
            world.sleep_up_to(40).await;
            let (sent, Some(connection)) = (world.cluster.time().now(), connection.as_mut().filter(|_| !is_over.get()))
            else {
                break;
            };
            match connection.try_call(&format!("PUBLISH {fault:?} {publisher}:{number}")).await {
                Ok(reply) if reply.starts_with('-') => {}
                Ok(_) => drop(acknowledged.borrow_mut().insert((publisher, number), sent)),
                Err(_) => break,
            }
        }
    }
}

async fn round(world: &World, fault: Fault) -> Result<(), String> {
    let (victim, time, acknowledged, is_over) =
        (world.below(NODES), world.cluster.time(), RefCell::new(BTreeMap::<MessageId, u64>::new()), Cell::new(false));
    // One subscriber of each node begins before the fault, and one at its end.
    let (sessions, has_ended) = (<[Session; 2 * NODES]>::default(), tokio::sync::Notify::new());
    let listen = async |(index, session): (usize, &Session)| {
        if index >= NODES {
            has_ended.notified().await;
        }
        let command = if index % 2 == 0 { format!("SUBSCRIBE {fault:?}") } else { format!("PSUBSCRIBE {fault:?}*") };
        session.listen(world, index % NODES, &command).await;
        std::future::pending::<()>().await;
    };
    let during_fault = Cell::new(0);
    let event = async {
        time.sleep(SECOND).await;
        let before = acknowledged.borrow().len();
        world.suffer(fault, victim).await;
        during_fault.set(acknowledged.borrow().len() - before);
        has_ended.notify_waiters();
        time.sleep(SECOND).await;
        is_over.set(true);
    };
    let publishers =
        join_all((0..NODES).map(|machine| Box::pin(publish(world, machine, fault, &acknowledged, &is_over))));
    tokio::select! {
        biased;
        _ = join_all(sessions.iter().enumerate().map(|session| Box::pin(listen(session)))) => {}
        () = async { tokio::join!(publishers, event); time.sleep(5 * SECOND).await } => {}
    }
    sessions.iter().try_for_each(|session| session.check(&acknowledged.borrow()))?;
    let is_served = |session: &Session| !session.is_closed.get() && session.received.borrow().len() > 5;
    match fault {
        Fault::None if !sessions.iter().all(is_served) => Err("a subscriber was not served without a fault".into()),
        Fault::SlowLinks if during_fault.get() < 2 => Err("publishers made no progress beside a slow node".into()),
        _ => Ok(()),
    }
}

#[test]
fn no_subscriber_misses_a_message_silently() {
    check_seeds(|seed| run(seed, None, round));
}

#[test]
fn a_subscriber_is_misled_without_each_rule() {
    for bug in [
        Bug::SubscriberGetsOldBatch,
        Bug::PublisherHidesLoss,
        Bug::SubscriberOutlivesPublisher,
        Bug::PublisherDoesNotWait,
    ] {
        check_detected(bug, |seed, bug| run(seed, bug, round));
    }
}
