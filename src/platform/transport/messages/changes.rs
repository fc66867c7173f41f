//! Requests for the change log that a store keeps for a bucket with `changes=true`.

use bytes::Bytes;

use super::rpc::NamedRpc;
use crate::protocol::ring::FeedId;

/// A position in one store's log. The default is the start of the log.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct LogPosition {
    /// Bytes of the log before this position. Zero means just before the first record that is not older than `time`.
    #[prost(uint64, tag = "1")]
    pub(crate) offset: u64,
    /// Wall time of the record that contains the byte before `offset`, in milliseconds.
    #[prost(uint64, tag = "2")]
    pub(crate) time: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum LogStart {
    /// Reads the entries after the given position.
    After = 0,
    /// Returns only the position before the oldest retained entry.
    Oldest = 1,
    /// Returns only the position after the newest entry.
    Newest = 2,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ReadLog {
    #[prost(message, required, tag = "1")]
    pub(crate) feed: FeedId,
    #[prost(enumeration = "LogStart", tag = "2")]
    pub(crate) start: i32,
    #[prost(message, required, tag = "3")]
    pub(crate) after: LogPosition,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) prefix: Bytes,
    #[prost(uint32, tag = "5")]
    pub(crate) max_entries: u32,
    /// Requests the partitions in which the store missed a GC round of this layout version or a later one.
    #[prost(uint64, tag = "6")]
    pub(crate) missed_gc_since: u64,
    /// Requests [`LogPage::has_all_commits`].
    #[prost(bool, tag = "7")]
    pub(crate) wants_all_commits: bool,
    /// Moves [`LogStart::Newest`] back by this many milliseconds, as far as the log reaches.
    #[prost(uint64, tag = "8")]
    pub(crate) overlap_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum LogStatus {
    /// The store could not read its log.
    Failed = 0,
    Read = 1,
    /// The store's newest layout does not have the feed.
    UnknownFeed = 2,
    /// Entries after the position have been deleted.
    Trimmed = 3,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct LogEntry {
    /// The changed key. Empty if the store lost entries here.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    /// The position after this entry.
    #[prost(message, required, tag = "2")]
    pub(crate) position: LogPosition,
    /// The store's newest layout version when it wrote the entry.
    #[prost(uint64, tag = "3")]
    pub(crate) layout: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct LogPage {
    #[prost(enumeration = "LogStatus", tag = "1")]
    pub(crate) status: i32,
    /// The store's newest layout version.
    #[prost(uint64, tag = "2")]
    pub(crate) newest_layout: u64,
    /// Whether the log no longer has the entry at the requested position, and was read from an earlier one.
    #[prost(bool, tag = "3")]
    pub(crate) rewound: bool,
    /// The first entry of each key with the prefix.
    #[prost(message, repeated, tag = "4")]
    pub(crate) entries: Vec<LogEntry>,
    /// The position up to which `entries` is complete.
    #[prost(message, required, tag = "5")]
    pub(crate) end: LogPosition,
    /// A layout version that no entry after `end` is older than. Zero while the store may have been rolled back.
    #[prost(uint64, tag = "6")]
    pub(crate) end_layout: u64,
    /// The offset after the newest entry of the log.
    #[prost(uint64, tag = "7")]
    pub(crate) head: u64,
    /// See [`ReadLog::missed_gc_since`]. In ascending order.
    #[prost(uint32, repeated, tag = "8")]
    pub(crate) missed_gc: Vec<u32>,
    /// Identifies the store's process, within which the log never rewinds.
    #[prost(uint64, tag = "9")]
    pub(crate) run: u64,
    /// Whether `head` is past every write that the store had committed when the request arrived.
    #[prost(bool, tag = "10")]
    pub(crate) has_all_commits: bool,
}

impl NamedRpc for ReadLog {
    const NAME: &'static str = "changes.read";
    type Reply = LogPage;
}

/// Waits until the log's head differs from `head`, or for half the call's time limit.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct AwaitLog {
    #[prost(message, required, tag = "1")]
    pub(crate) feed: FeedId,
    #[prost(uint64, tag = "2")]
    pub(crate) head: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct LogHead {
    /// `None` if the store's newest layout does not have the feed.
    #[prost(uint64, optional, tag = "1")]
    pub(crate) head: Option<u64>,
    /// The entries after the offset in the request. Absent if they cannot be read.
    #[prost(message, optional, tag = "2")]
    pub(crate) growth: Option<LogGrowth>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct LogGrowth {
    /// See [`LogPage::run`].
    #[prost(uint64, tag = "1")]
    pub(crate) run: u64,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub(crate) keys: Vec<Bytes>,
    /// The position up to which `keys` is complete.
    #[prost(message, required, tag = "3")]
    pub(crate) end: LogPosition,
}

impl NamedRpc for AwaitLog {
    const NAME: &'static str = "changes.await";
    type Reply = LogHead;
}
