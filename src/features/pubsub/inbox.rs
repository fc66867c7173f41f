//! Delivers the messages of other members, and notices those that did not arrive.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::Broker;
use super::messages::{CheckOutbox, Deliver, OutboxState, Receivers, WireMessage};
use super::subscription::Published;
use crate::platform::env::Bug;
use crate::protocol::types::{Mono, StoreId};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
const CHECK_TIMEOUT: Duration = Duration::from_millis(500);
/// Time after a member's lease has ended for which subscribers wait for it to respond again.
const SILENCE: Duration = Duration::from_secs(2);

/// The process, last batch and loss count that a member has reported.
#[derive(Default)]
pub(super) struct Sender {
    boot: u64,
    batch: u64,
    losses: u64,
}

/// A member's last response, while this node has subscribers.
#[derive(Clone, Copy)]
struct Lease {
    boot: Option<u64>,
    /// Until then, the member acknowledges no message that this node lacks.
    until: Mono,
}

impl Broker {
    /// Disconnects the subscribers that a new loss concerns, and then runs `deliver`.
    fn observe<T>(&self, member: StoreId, outbox: &OutboxState, deliver: impl FnOnce(&mut Sender) -> T) -> T {
        let mut senders = self.senders.lock();
        let sender = senders.entry(member).or_default();
        if sender.boot != outbox.boot {
            *sender = Sender { boot: outbox.boot, ..Sender::default() };
        }
        if outbox.losses > sender.losses {
            sender.losses = outbox.losses;
            self.topics.lock().disconnect(Mono(self.env.clock.now().0.saturating_sub(outbox.last_loss_us_ago)));
        }
        deliver(sender)
    }

    pub(super) fn receive(&self, member: StoreId, Deliver { batch, outbox, messages }: Deliver) -> Receivers {
        self.observe(member, &outbox, |sender| {
            if batch <= sender.batch && !self.env.buggify.injects(Bug::SubscriberGetsOldBatch) {
                return Receivers::default();
            }
            sender.batch = batch;
            let topics = self.topics.lock();
            let deliver = |WireMessage { channel, is_sharded, payload }| {
                topics.deliver(&Published { channel, is_sharded, payload })
            };
            Receivers { counts: messages.into_iter().map(deliver).collect() }
        })
    }

    /// While there are subscribers, asks each member whether it has lost messages for this node.
    pub(super) async fn check_senders(self: Arc<Self>) {
        let mut leases = BTreeMap::new();
        loop {
            while self.topics.lock().is_empty() {
                leases.clear();
                self.subscribed.notified().await;
            }
            let check = async |member| {
                let unproven =
                    || self.peers.up().is_up(member).then(|| Lease { boot: None, until: self.env.clock.now() });
                (member, self.check(member, leases.get(&member).copied().unwrap_or_else(unproven)).await)
            };
            leases = join_all(self.other_members().into_iter().map(check)).await.into_iter().collect();
            self.env.clock.sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns the member's new lease, or `None` if it is not connected.
    async fn check(&self, member: StoreId, lease: Option<Lease>) -> Option<Lease> {
        let sent = self.env.clock.now();
        let reply = self.peers.call(member, &CheckOutbox {}, CHECK_TIMEOUT).await;
        let now = self.env.clock.now();
        let (has_ended, next) = match reply {
            Ok(outbox) => {
                self.observe(member, &outbox, |_| ());
                let next = Lease { boot: Some(outbox.boot), until: sent + Duration::from_micros(outbox.lease_us) };
                (lease.and_then(|lease| lease.boot).is_some_and(|boot| boot != outbox.boot), Some(next))
            }
            Err(error) if error.reached_no_process() || lease.is_none_or(|lease| now > lease.until + SILENCE) => {
                (true, None)
            }
            Err(_) => return lease,
        };
        // A process that has ended cannot report its losses. It had none if it ended within its lease.
        if has_ended
            && lease.is_some_and(|lease| now > lease.until)
            && !self.env.buggify.injects(Bug::SubscriberOutlivesPublisher)
        {
            self.topics.lock().disconnect(now);
        }
        next
    }
}
