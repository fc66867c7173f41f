//! The notifications that a client protocol can wait for: changes of a key, and published messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::Error;
use crate::platform::env::BoxFuture;
use crate::protocol::types::ObjectId;

/// A node's signals for changed keys.
pub(crate) trait KeySignals: Send + Sync {
    /// Starts listening. A read that begins afterwards is covered by I-WATCH.
    fn listen(self: Arc<Self>, id: &ObjectId) -> Result<Box<dyn KeySignal>, Error>;
}

/// A registration for the changes of one key.
pub(crate) trait KeySignal: Send {
    /// Forgets the changes so far.
    fn clear(&mut self);

    /// Completes if the key may have changed since the last [`KeySignal::clear`].
    fn changed(&mut self) -> BoxFuture<'_, ()>;
}

/// The meaning of a subscription's name. Shard channels are a second set of channels, which patterns do not match.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum TopicKind {
    Channel,
    Pattern,
    ShardChannel,
}

pub(crate) type Topic = (TopicKind, Bytes);

#[derive(Clone, Debug)]
pub(crate) struct Published {
    pub(crate) channel: Bytes,
    pub(crate) is_sharded: bool,
    pub(crate) payload: Bytes,
}

/// A connection that receives messages. No method may block.
pub(crate) trait Subscriber: Send + Sync {
    /// Returns a number that no other subscriber of this node has.
    fn id(&self) -> i64;

    /// Queues a message, which has matched `pattern` if there is one. Its memory is shared among `sharers`.
    fn deliver(&self, pattern: Option<&Bytes>, message: &Published, sharers: usize);

    /// Ends the connection, because it may have missed a message. It must get no later one.
    fn disconnect(&self);
}

/// The topics of one kind that a census counts.
#[derive(Clone, Debug)]
pub(crate) enum Selection {
    Matching(Bytes),
    Named(Vec<Bytes>),
}

/// Publish and subscribe across the cluster (I-PUBSUB).
pub(crate) trait PubSub: Send + Sync {
    /// Adds a subscription that the subscriber does not have yet.
    fn subscribe(&self, subscriber: Arc<dyn Subscriber>, topic: &Topic) -> Result<(), Error>;

    /// Removes a subscription. The subscriber gets no message for it afterwards.
    fn unsubscribe(&self, subscriber: i64, topic: &Topic);

    /// Delivers a message, and returns the number of subscriptions that are known to have received it.
    fn publish(self: Arc<Self>, message: Published) -> BoxFuture<'static, u64>;

    /// Counts the subscribers of each selected topic, on the nodes that respond. Returns `None` if one has too many.
    fn census(&self, kind: TopicKind, selection: Selection) -> BoxFuture<'_, Option<BTreeMap<Bytes, u64>>>;

    /// Returns the number of this node's topics of a kind.
    fn local_topics(&self, kind: TopicKind) -> usize;
}
