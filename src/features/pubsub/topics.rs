//! The subscriptions of this node's clients.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::subscription::{Published, Subscriber, Topic, TopicKind};
use crate::datatypes::redis::{glob_matches, search_cost};
use crate::kv::Error;
use crate::protocol::types::Mono;

/// Maximum memory of the subscriptions.
const MAX_BYTES: usize = 64 << 20;
/// Estimated memory of a subscription, without its name.
const SUBSCRIPTION_BYTES: usize = 256;
/// Maximum size of the different patterns. Every message is matched against each.
const MAX_PATTERN_BYTES: usize = 128 << 10;
/// Maximum total [`search_cost`] of the different patterns.
const MAX_SEARCH_COST: usize = 2 << 10;
/// Size of the patterns from which matching a message can take a millisecond.
const HEAVY_PATTERN_BYTES: usize = 256;
/// Maximum size of the names that one node reports for a pattern.
const MAX_LISTED_BYTES: usize = 4 << 20;

struct Subscription {
    subscriber: Arc<dyn Subscriber>,
    since: Mono,
}

type Subscriptions = BTreeMap<i64, Subscription>;

#[derive(Default)]
pub(super) struct Topics {
    by_kind: [BTreeMap<Bytes, Subscriptions>; 3],
    bytes: usize,
    pattern_bytes: usize,
    search_cost: usize,
}

impl Topics {
    const fn of(&self, kind: TopicKind) -> &BTreeMap<Bytes, Subscriptions> {
        &self.by_kind[kind as usize]
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Returns whether delivering many messages at once would keep a thread from other requests.
    pub(super) const fn is_heavy(&self) -> bool {
        self.pattern_bytes > HEAVY_PATTERN_BYTES
    }

    pub(super) fn len(&self, kind: TopicKind) -> usize {
        self.of(kind).len()
    }

    pub(super) fn add(
        &mut self,
        subscriber: Arc<dyn Subscriber>,
        (kind, name): &Topic,
        now: Mono,
    ) -> Result<(), Error> {
        let is_new_pattern = *kind == TopicKind::Pattern && !self.of(*kind).contains_key(name);
        if self.bytes >= MAX_BYTES || (is_new_pattern && self.pattern_bytes >= MAX_PATTERN_BYTES) {
            let limits =
                format!("{} MiB of subscriptions or {} KiB of patterns", MAX_BYTES >> 20, MAX_PATTERN_BYTES >> 10);
            return Err(Error::overloaded(format!("this node already has {limits}")));
        }

        if is_new_pattern {
            let cost = self.search_cost + search_cost(name);
            if cost > MAX_SEARCH_COST {
                let detail = format!(
                    "this node's patterns can have at most {MAX_SEARCH_COST} bytes in parts that lie between two stars \
                     and use ?, [] or a backslash"
                );
                return Err(Error::overloaded(detail));
            }
            self.search_cost = cost;
            self.pattern_bytes += name.len();
        }

        self.bytes += SUBSCRIPTION_BYTES + name.len();
        let subscriptions = self.by_kind[*kind as usize].entry(name.clone()).or_default();
        subscriptions.insert(subscriber.id(), Subscription { subscriber, since: now });
        Ok(())
    }

    /// Returns whether there was such a subscription.
    pub(super) fn remove(&mut self, subscriber: i64, (kind, name): &Topic) -> bool {
        let topics = &mut self.by_kind[*kind as usize];
        if topics.get_mut(name).and_then(|subscriptions| subscriptions.remove(&subscriber)).is_none() {
            return false;
        }
        if topics.get(name).is_some_and(BTreeMap::is_empty) {
            topics.remove(name);
            if *kind == TopicKind::Pattern {
                self.search_cost -= search_cost(name);
                self.pattern_bytes -= name.len();
            }
        }
        self.bytes -= SUBSCRIPTION_BYTES + name.len();
        true
    }

    /// Returns the number of subscriptions that received the message.
    pub(super) fn deliver(&self, message: &Published) -> u64 {
        let kind = if message.is_sharded { TopicKind::ShardChannel } else { TopicKind::Channel };
        let by_name = self.of(kind).get(&message.channel).map(|subscriptions| (None, subscriptions));
        let by_pattern = self.of(TopicKind::Pattern).iter();
        let by_pattern =
            by_pattern.filter(|(pattern, _)| !message.is_sharded && glob_matches(pattern, &message.channel));
        let mut count = 0;
        for (pattern, subscriptions) in by_name.into_iter().chain(by_pattern.map(|(pattern, all)| (Some(pattern), all)))
        {
            subscriptions
                .values()
                .for_each(|subscription| subscription.subscriber.deliver(pattern, message, subscriptions.len()));
            count += subscriptions.len() as u64;
        }
        count
    }

    /// Disconnects the subscribers that had a subscription at `time`.
    pub(super) fn disconnect(&self, time: Mono) {
        let all = self.by_kind.iter().flat_map(BTreeMap::values).flat_map(BTreeMap::values);
        all.filter(|subscription| subscription.since <= time)
            .for_each(|subscription| subscription.subscriber.disconnect());
    }

    pub(super) fn counts(&self, kind: TopicKind) -> Vec<(Bytes, u64)> {
        self.of(kind).iter().map(|(name, subscriptions)| (name.clone(), subscriptions.len() as u64)).collect()
    }

    pub(super) fn counts_of(&self, kind: TopicKind, names: &[Bytes]) -> Vec<(Bytes, u64)> {
        let count = |name: &Bytes| Some((name.clone(), self.of(kind).get(name)?.len() as u64));
        BTreeSet::from_iter(names).into_iter().filter_map(count).collect()
    }
}

/// Returns the topics that match a pattern, or `None` if they exceed the size of one reply.
pub(super) fn matching(mut counts: Vec<(Bytes, u64)>, pattern: &[u8]) -> Option<Vec<(Bytes, u64)>> {
    counts.retain(|(name, _)| glob_matches(pattern, name));
    let bytes: usize = counts.iter().map(|(name, _)| name.len() + size_of::<u64>()).sum();
    (bytes <= MAX_LISTED_BYTES).then_some(counts)
}
