//! Publish and subscribe across nodes, in memory. The guarantee is I-PUBSUB in `docs/internals/queues.md`.
//!
//! Each node keeps its own subscribers in `topics`. A publisher's node sends every message to all members, through an
//! `outbox` for each. The `inbox` delivers what arrives, and disconnects the subscribers that may have missed something.

mod inbox;
mod messages;
mod outbox;
mod subscription;
mod topics;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::Notify;

use self::inbox::Sender;
use self::messages::{CheckOutbox, CountSubscribers, Deliver, SubscriberCounts};
use self::outbox::Outbox;
pub(crate) use self::subscription::{Published, Selection, Subscriber, Topic, TopicKind};
use self::topics::Topics;
use crate::dynamo::cluster::NodeContext;
use crate::dynamo::peers::Peers;
use crate::kv::Error;
use crate::platform::env::compute::compute;
use crate::platform::env::{BoxFuture, Env};
use crate::platform::metrics::Metrics;
use crate::protocol::types::StoreId;
use crate::protocol::types::sync::Mutex;

const CENSUS_TIMEOUT: Duration = Duration::from_secs(1);
/// The kinds of topics, by their number in peer messages.
const KINDS: [TopicKind; 3] = [TopicKind::Channel, TopicKind::Pattern, TopicKind::ShardChannel];

/// A node's part in publish and subscribe.
pub(crate) struct Broker {
    env: Env,
    peers: Peers,
    metrics: Arc<Metrics>,
    me: StoreId,
    topics: Mutex<Topics>,
    outboxes: Mutex<BTreeMap<StoreId, Outbox>>,
    senders: Mutex<BTreeMap<StoreId, Sender>>,
    subscribed: Notify,
}

impl Broker {
    pub(crate) fn start(context: &NodeContext) -> Arc<Self> {
        let NodeContext { env, peers, metrics, .. } = context;
        let this = Arc::new(Self {
            env: env.clone(),
            peers: peers.clone(),
            metrics: Arc::clone(metrics),
            me: peers.hello().store,
            topics: Mutex::default(),
            outboxes: Mutex::default(),
            senders: Mutex::default(),
            subscribed: Notify::new(),
        });
        peers.register(Arc::clone(&this), |this, caller, batch: Deliver| async move {
            let is_heavy = batch.messages.len() > 1 && this.topics.lock().is_heavy();
            compute(is_heavy, || this.receive(caller.hello.store, batch)).await
        });
        peers.register(Arc::clone(&this), |this, caller, _: CheckOutbox| async move {
            this.outbox_state(caller.hello.store)
        });
        peers.register(Arc::clone(&this), |this, _, request| async move { this.count_here(&request).await });
        env.tasks.spawn(Arc::clone(&this).check_senders());
        this
    }

    fn other_members(&self) -> Vec<StoreId> {
        self.peers.guests().added_to(self.peers.members()).into_iter().filter(|member| *member != self.me).collect()
    }

    async fn count_here(&self, CountSubscribers { kind, pattern, names }: &CountSubscribers) -> SubscriberCounts {
        let Some(&kind) = KINDS.get(*kind as usize) else { return SubscriberCounts::default() };
        let counts = match pattern {
            Some(pattern) => {
                let all = self.topics.lock().counts(kind);
                let comparisons = pattern.len() * all.iter().map(|(name, _)| name.len()).sum::<usize>();
                compute(comparisons > 1 << 20, || topics::matching(all, pattern)).await
            }
            None => Some(self.topics.lock().counts_of(kind, names)),
        };
        let is_too_large = counts.is_none();
        let (names, counts) = counts.into_iter().flatten().unzip();
        SubscriberCounts { names, counts, is_too_large }
    }

    /// Adds a subscription that the subscriber does not have yet.
    pub(crate) fn subscribe(&self, subscriber: Arc<dyn Subscriber>, topic: &Topic) -> Result<(), Error> {
        let mut topics = self.topics.lock();
        if topics.is_empty() {
            self.subscribed.notify_one();
        }
        topics.add(subscriber, topic, self.env.clock.now())?;
        self.metrics.redis.subscriptions.inc();
        Ok(())
    }

    /// Removes a subscription. The subscriber gets no message for it afterwards.
    pub(crate) fn unsubscribe(&self, subscriber: i64, topic: &Topic) {
        self.metrics.redis.subscriptions.dec_by(self.topics.lock().remove(subscriber, topic).into());
    }

    /// Delivers a message, and returns the number of subscriptions that are known to have received it.
    pub(crate) fn publish(self: Arc<Self>, message: Published) -> BoxFuture<'static, u64> {
        Box::pin(async move {
            self.metrics.redis.published.inc();
            let (here, is_heavy) = {
                let topics = self.topics.lock();
                (topics.deliver(&message), topics.is_heavy())
            };
            let deliveries = self.other_members().into_iter().map(|member| self.send(member, &message));
            let elsewhere: u64 = join_all(deliveries).await.into_iter().sum();
            if is_heavy {
                // A pipeline on a lone node would otherwise never give up its thread.
                tokio::task::yield_now().await;
            }
            here + elsewhere
        })
    }

    /// Counts the subscribers of each selected topic, on the nodes that respond. Returns `None` if one has too many.
    pub(crate) fn census(&self, kind: TopicKind, selection: Selection) -> BoxFuture<'_, Option<BTreeMap<Bytes, u64>>> {
        Box::pin(async move {
            let (pattern, names) = match selection {
                Selection::Matching(pattern) => (Some(pattern), Vec::new()),
                Selection::Named(names) => (None, names),
            };
            let kind = KINDS.iter().position(|known| *known == kind).unwrap_or(0) as u32;
            let request = CountSubscribers { kind, pattern, names };
            let mut members = self.other_members();
            members.retain(|member| self.peers.up().is_up(*member) || self.peers.guests().contains(*member));
            let replies =
                join_all(members.into_iter().map(|member| self.peers.call(member, &request, CENSUS_TIMEOUT))).await;
            let here = self.count_here(&request).await;
            let mut total = BTreeMap::new();
            for SubscriberCounts { names, counts, is_too_large } in replies.into_iter().flatten().chain([here]) {
                if is_too_large {
                    return None;
                }
                names.into_iter().zip(counts).for_each(|(name, count)| *total.entry(name).or_default() += count);
            }
            Some(total)
        })
    }

    /// Returns the number of this node's topics of a kind.
    pub(crate) fn local_topics(&self, kind: TopicKind) -> usize {
        self.topics.lock().len(kind)
    }
}
