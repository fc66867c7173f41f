//! The messages on their way to one member. One batch is in flight at a time, and none is sent twice.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::Broker;
use super::messages::{Deliver, OutboxState, WireMessage};
use super::subscription::Published;
use crate::dynamo::peers::Rank;
use crate::platform::env::Bug;
use crate::platform::transport::RpcError;
use crate::protocol::membership::degradation::Cause;
use crate::protocol::types::{Mono, StoreId};

/// Time for which a member can be behind before publishers stop waiting for it.
const MAX_PUBLISH_WAIT: Duration = Duration::from_secs(1);
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(3);
/// Size of the queued messages from which new ones are dropped.
const MAX_QUEUED_BYTES: usize = 16 << 20;
/// Size at which a batch ends.
const BATCH_BYTES: usize = 512 << 10;
/// Estimated memory of a queued message, without its contents.
const MESSAGE_BYTES: usize = 192;

struct Queued {
    message: WireMessage,
    at: Mono,
    /// Gets the number of receivers. It is dropped if the member may be running and lack the message.
    confirm: oneshot::Sender<u64>,
}

impl Queued {
    const fn size(&self) -> usize {
        MESSAGE_BYTES + self.message.channel.len() + self.message.payload.len()
    }
}

#[derive(Default)]
pub(super) struct Outbox {
    queue: VecDeque<Queued>,
    bytes: usize,
    is_sending: bool,
    batches: u64,
    losses: u64,
    last_loss: Mono,
    /// The time since which the member has lacked a message or been unhealthy.
    lagging_since: Option<Mono>,
}

impl Outbox {
    const fn record_loss(&mut self, now: Mono) {
        self.losses = self.losses + 1;
        self.last_loss = now;
    }

    /// Returns the time since which the member has been behind, or else `now`. It never moves back.
    fn lagging_since(&mut self, is_healthy: bool, now: Mono) -> Mono {
        self.lagging_since.take_if(|_| is_healthy && !self.is_sending);
        self.lagging_since.unwrap_or(now)
    }

    fn take_batch(&mut self) -> Vec<Queued> {
        let mut batch = Vec::new();
        let end = self.bytes.saturating_sub(BATCH_BYTES);
        while self.bytes > end
            && let Some(queued) = self.queue.pop_front()
        {
            self.bytes -= queued.size();
            batch.push(queued);
        }
        self.is_sending = !batch.is_empty();
        self.batches += 1;
        batch
    }
}

impl Broker {
    fn is_healthy(&self, member: StoreId) -> bool {
        let up = self.peers.up();
        up.rank(member) == Rank::Healthy || up.degradation(member) == Some(Cause::SlowDisk)
    }

    fn with_outbox<T>(&self, member: StoreId, change: impl FnOnce(&mut Outbox, Mono) -> T) -> T {
        change(self.outboxes.lock().entry(member).or_default(), self.env.clock.now())
    }

    pub(super) fn outbox_state(&self, member: StoreId) -> OutboxState {
        self.with_outbox(member, |outbox, now| OutboxState {
            boot: self.peers.hello().boot,
            losses: if self.env.buggify.injects(Bug::PublisherHidesLoss) { 0 } else { outbox.losses },
            last_loss_us_ago: now.since(outbox.last_loss).as_micros() as u64,
            lease_us: (outbox.lagging_since(self.is_healthy(member), now) + MAX_PUBLISH_WAIT).since(now).as_micros()
                as u64,
        })
    }

    /// Queues a message. The future returns the number of its receivers on that member, or 0 once the member is behind.
    pub(super) fn send(self: &Arc<Self>, member: StoreId, message: &Published) -> impl Future<Output = u64> + use<'_> {
        let (confirm, confirmed) = oneshot::channel();
        let Published { channel, is_sharded, payload } = message.clone();
        let (at, was_idle) = self.with_outbox(member, |outbox, now| {
            outbox.lagging_since = Some(outbox.lagging_since(self.is_healthy(member), now));
            if outbox.bytes >= MAX_QUEUED_BYTES {
                outbox.record_loss(now);
            } else {
                let queued = Queued { message: WireMessage { channel, is_sharded, payload }, at: now, confirm };
                outbox.bytes += queued.size();
                outbox.queue.push_back(queued);
            }
            (now, !std::mem::replace(&mut outbox.is_sending, true))
        });

        if was_idle {
            self.env.tasks.spawn(Arc::clone(self).empty_outbox(member));
        }

        async move {
            if self.env.buggify.injects(Bug::PublisherDoesNotWait) {
                return 0;
            }
            let mut confirmed = std::pin::pin!(async {
                match confirmed.await {
                    Ok(count) => count,
                    Err(_) => std::future::pending().await,
                }
            });

            // The member may have caught up with earlier messages meanwhile, and got a longer lease.
            let time_left = |outbox: &mut Outbox, now| {
                (outbox.lagging_since.map_or(at, |since| since.min(at)) + MAX_PUBLISH_WAIT).since(now)
            };
            while let Some(time) = Some(self.with_outbox(member, time_left)).filter(|time| !time.is_zero()) {
                if let Ok(count) = self.env.timeout(time, &mut confirmed).await {
                    return count;
                }
            }
            0
        }
    }

    async fn empty_outbox(self: Arc<Self>, member: StoreId) {
        loop {
            let (queued, batch) = self.with_outbox(member, |outbox, _| (outbox.take_batch(), outbox.batches));
            if queued.is_empty() {
                return;
            }
            let (messages, confirms): (_, Vec<_>) =
                queued.into_iter().map(|queued| (queued.message, queued.confirm)).unzip();
            let request = Deliver { batch, outbox: self.outbox_state(member), messages };
            let counts = self.peers.call(member, &request, DELIVERY_TIMEOUT).await.map(|reply| reply.counts);
            self.with_outbox(member, |outbox, now| match counts {
                Ok(_) if self.is_healthy(member) => {
                    outbox.lagging_since = outbox.queue.front().map(|queued| queued.at).or(Some(now))
                }
                Ok(_) => {}
                Err(_) => outbox.record_loss(now),
            });
            if counts.as_ref().err().is_none_or(RpcError::reached_no_process) {
                let counts = counts.into_iter().flatten().chain(std::iter::repeat(0));
                confirms.into_iter().zip(counts).for_each(|(confirm, count)| _ = confirm.send(count));
            }
        }
    }
}
