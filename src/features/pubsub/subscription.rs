//! The topics, messages and subscribers that a client protocol passes to the broker.

use bytes::Bytes;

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
