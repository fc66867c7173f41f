//! The peer messages that report which keys of a bucket have changed.

use bytes::Bytes;
use prost::Message;

use crate::platform::transport::messages::rpc::NamedRpc;

/// Requests the keys after a position in one of the receiver's logs, and waits up to `wait_ms` if there are none.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct PollKeys {
    #[prost(string, tag = "1")]
    pub(crate) bucket: String,
    #[prost(message, optional, tag = "2")]
    pub(crate) after: Option<LogPosition>,
    #[prost(uint64, tag = "3")]
    pub(crate) wait_ms: u64,
    /// Whether to read the log of all members' changes, for a client, instead of that of the receiver's own.
    #[prost(bool, tag = "4")]
    pub(crate) merged: bool,
    /// The keys that the sender wants, or `None` for all.
    #[prost(message, optional, tag = "5")]
    pub(crate) filter: Option<KeyFilter>,
    /// Whether the receiver may delay its reply to collect a batch.
    #[prost(bool, tag = "6")]
    pub(crate) accepts_delay: bool,
}

impl NamedRpc for PollKeys {
    const NAME: &'static str = "watch.poll";
    type Reply = ChangedKeys;
}

/// The hashes of the keys that a poll waits for. Both lists are sorted.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct KeyFilter {
    /// Names the poll in an [`EndPoll`].
    #[prost(fixed64, tag = "1")]
    pub(crate) poll: u64,
    /// The keys that the previous poll had too.
    #[prost(fixed32, repeated, tag = "2")]
    pub(crate) kept: Vec<u32>,
    #[prost(fixed32, repeated, tag = "3")]
    pub(crate) added: Vec<u32>,
    /// The sequence number from which the `added` keys are wanted. It may precede the poll's position.
    #[prost(uint64, tag = "4")]
    pub(crate) added_from: u64,
}

/// Makes the receiver answer a filtered poll now, because the sender waits for another key too.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct EndPoll {
    #[prost(string, tag = "1")]
    pub(crate) bucket: String,
    #[prost(fixed64, tag = "2")]
    pub(crate) poll: u64,
}

impl NamedRpc for EndPoll {
    const NAME: &'static str = "watch.end_poll";
    type Reply = ();
}

/// A position in a log of changed keys.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct LogPosition {
    /// The log's random ID.
    #[prost(fixed64, tag = "1")]
    pub(crate) log: u64,
    /// The sequence number of the next key.
    #[prost(uint64, tag = "2")]
    pub(crate) next: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ChangedKeys {
    /// The position for the next request, or `None` if the receiver is at a limit.
    #[prost(message, optional, tag = "1")]
    pub(crate) position: Option<LogPosition>,
    /// Whether any key may have changed, because the log does not continue from the requested position.
    #[prost(bool, tag = "2")]
    pub(crate) reset: bool,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub(crate) keys: Vec<Bytes>,
    /// The longest time for which the receiver now delays a reply to collect a batch.
    #[prost(uint32, tag = "4")]
    pub(crate) delay_ms: u32,
}
