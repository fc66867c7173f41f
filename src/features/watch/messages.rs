//! The peer message that reports which keys of a bucket have changed.

use bytes::Bytes;
use prost::Message;

use crate::platform::transport::messages::extension::Extension;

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
}

impl Extension for PollKeys {
    const NAME: &'static str = "watch.poll";
    type Reply = ChangedKeys;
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
}
