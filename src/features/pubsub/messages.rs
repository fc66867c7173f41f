//! The peer messages of publish and subscribe.

use bytes::Bytes;
use prost::Message;

use crate::platform::transport::messages::rpc::NamedRpc;

/// Carries published messages. The reply has the number of subscriptions that received each.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Deliver {
    /// Rises with each batch that the sender's process sends to this receiver.
    #[prost(uint64, tag = "1")]
    pub(crate) batch: u64,
    #[prost(message, required, tag = "2")]
    pub(crate) outbox: OutboxState,
    #[prost(message, repeated, tag = "3")]
    pub(crate) messages: Vec<WireMessage>,
}

impl NamedRpc for Deliver {
    const NAME: &'static str = "pubsub.deliver";
    type Reply = Receivers;
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct WireMessage {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) channel: Bytes,
    #[prost(bool, tag = "2")]
    pub(crate) is_sharded: bool,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) payload: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Receivers {
    #[prost(uint64, repeated, tag = "1")]
    pub(crate) counts: Vec<u64>,
}

/// Asks for the state of the receiver's outbox for the sender.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct CheckOutbox {}

impl NamedRpc for CheckOutbox {
    const NAME: &'static str = "pubsub.check";
    type Reply = OutboxState;
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct OutboxState {
    /// Identifies the process that has the outbox.
    #[prost(fixed64, tag = "1")]
    pub(crate) boot: u64,
    /// The number of times that it has given up on messages, and the time since the last.
    #[prost(uint64, tag = "2")]
    pub(crate) losses: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) last_loss_us_ago: u64,
    /// The time for which every publisher will still wait until the receiver has its message.
    #[prost(uint64, tag = "4")]
    pub(crate) lease_us: u64,
}

/// Counts the receiver's subscribers of the topics that have these names, or that match the pattern.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct CountSubscribers {
    #[prost(uint32, tag = "1")]
    pub(crate) kind: u32,
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub(crate) pattern: Option<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub(crate) names: Vec<Bytes>,
}

impl NamedRpc for CountSubscribers {
    const NAME: &'static str = "pubsub.count";
    type Reply = SubscriberCounts;
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct SubscriberCounts {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(crate) names: Vec<Bytes>,
    #[prost(uint64, repeated, tag = "2")]
    pub(crate) counts: Vec<u64>,
    /// Whether the names are left out for their size.
    #[prost(bool, tag = "3")]
    pub(crate) is_too_large: bool,
}
