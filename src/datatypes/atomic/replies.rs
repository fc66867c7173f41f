//! The replies that a key keeps for Redis listeners, so that a listener can repeat a write whose reply was lost.
//!
//! **Guarantee.** All attempts with one [`WriteId`] change the key at most once, and each gets the reply of that change or
//! is refused (I-RETRY).
//!
//! A client of the HTTP API may retry at any time, so the `history` evicts its requests by age and number. A listener
//! knows which of its writes are finished, and reports that with each new one. The key thus stores only the writes in
//! flight, and finds a repeat however busy it is.
//!
//! Every proposal stores the record, even if it is empty. Release 0.8.0 drops it, so its absence shows that the writes up
//! to that proposal are forgotten.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use super::Rejection;
use super::history::UNDATED;
use crate::protocol::types::Wall;
use crate::protocol::types::retry::FirstAttempt;

/// Maximum size of the outputs that one key stores.
pub(super) const MAX_OUTPUT_BYTES: usize = 4 << 20;
/// Size from which one listener's outputs are worth a round to remove, because every proposal copies them.
pub(crate) const LARGE_OUTPUT_BYTES: usize = 8 << 10;
/// Time for which large outputs stay after their listener's last write. It may have failed.
pub(super) const LARGE_OUTPUT_TIME: Duration = Duration::from_secs(30);

/// The identity that a Redis listener gives to all attempts of one write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct WriteId {
    /// A random number for each run of a listener.
    pub(crate) listener: u64,
    /// It rises with each write of the listener.
    pub(crate) sequence: u64,
    /// Distinguishes the listener's concurrent writes to the key. The earlier writes of this lane are finished.
    pub(crate) lane: u32,
    /// The listener's writes to the key with a lower sequence number are finished.
    pub(crate) oldest_pending: u64,
    pub(crate) began: FirstAttempt,
}

/// The stored record, in Protocol Buffers.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Replies {
    #[prost(btree_map = "fixed64, message", tag = "1")]
    listeners: BTreeMap<u64, Listener>,
    /// The time of the last proposal that dropped the record.
    #[prost(uint64, optional, tag = "2")]
    forgotten_until_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Message)]
struct Listener {
    #[prost(uint64, tag = "1")]
    oldest_pending: u64,
    #[prost(uint64, tag = "2")]
    written_at_ms: u64,
    /// The latest write of each lane.
    #[prost(btree_map = "uint32, message", tag = "3")]
    lanes: BTreeMap<u32, Reply>,
}

#[derive(Clone, PartialEq, Eq, Message)]
struct Reply {
    #[prost(uint64, tag = "1")]
    sequence: u64,
    /// Absent after a rejection, or if it was dropped for its size.
    #[prost(bytes = "bytes", optional, tag = "2")]
    output: Option<Bytes>,
    /// A [`Rejection::code`], or 0.
    #[prost(uint32, tag = "3")]
    rejection: u32,
}

impl Reply {
    fn size(&self) -> usize {
        self.output.as_ref().map_or(0, Bytes::len)
    }

    fn result(&self) -> Result<Bytes, Rejection> {
        let rejection = u8::try_from(self.rejection).ok().and_then(Rejection::from_code);
        self.output.clone().ok_or(rejection.unwrap_or(Rejection::RetryTooOld))
    }
}

impl Listener {
    fn size(&self) -> usize {
        self.lanes.values().map(Reply::size).sum()
    }
}

impl Replies {
    /// Returns the record of a key whose proposal of time `at` has none.
    pub(super) fn forgotten_until(at: Wall) -> Self {
        Self { forgotten_until_ms: Some(at.0), ..Self::default() }
    }

    /// Returns the result of a write that must not run, or `None` if no attempt of it has had an effect.
    pub(super) fn find(&self, id: &WriteId) -> Option<Result<Bytes, Rejection>> {
        let listener = self.listeners.get(&id.listener);
        let latest = listener.and_then(|listener| listener.lanes.get(&id.lane));
        if let Some(own) = latest.filter(|latest| latest.sequence == id.sequence) {
            return Some(own.result());
        }

        let is_finished = listener.is_some_and(|listener| id.sequence < listener.oldest_pending)
            || latest.is_some_and(|latest| id.sequence < latest.sequence);
        let may_be_forgotten = self.forgotten_until_ms.is_some_and(|until| id.began.0 <= Wall(until));
        (is_finished || may_be_forgotten).then_some(Err(Rejection::RetryTooOld))
    }

    /// Drops the replies that the listener no longer needs, according to `id`.
    pub(super) fn drop_finished(&mut self, id: &WriteId) {
        if let Some(listener) = self.listeners.get_mut(&id.listener)
            && listener.oldest_pending < id.oldest_pending
        {
            listener.oldest_pending = id.oldest_pending;
            listener.lanes.retain(|_, reply| reply.sequence >= id.oldest_pending);
        }
    }

    /// Stores the result of a write for which [`Replies::find`] has found none. Call [`Replies::trim`] afterwards.
    pub(super) fn add(&mut self, id: &WriteId, result: &Result<Bytes, Rejection>) {
        let listener = self.listeners.entry(id.listener).or_default();
        listener.written_at_ms = UNDATED.0;

        // Within one batch, a write that its listener has given up can follow the next one of its lane.
        let latest = listener.lanes.entry(id.lane).or_default();
        if latest.sequence <= id.sequence {
            let rejection = result.as_ref().err().map_or(0, |rejection| rejection.code().into());
            *latest = Reply { sequence: id.sequence, output: result.clone().ok(), rejection };
        }
    }

    /// Forgets what is older than `window`, and the outputs that exceed the limits. `now` is `None` if the time is unknown.
    ///
    /// A write whose output is dropped keeps its sequence number, so its repeat is refused.
    pub(super) fn trim(&mut self, now: Option<Wall>, window: Duration) {
        if let Some(now) = now {
            // This also corrects the times that a fast clock has set in the future.
            let is_recent = |at_ms: &u64| Wall(*at_ms) + window >= now;
            self.forgotten_until_ms = self.forgotten_until_ms.map(|until| until.min(now.0)).filter(is_recent);
            self.listeners.retain(|_, listener| {
                listener.written_at_ms = listener.written_at_ms.min(now.0);
                if Wall(listener.written_at_ms) + LARGE_OUTPUT_TIME < now && listener.size() > LARGE_OUTPUT_BYTES {
                    listener.lanes.values_mut().for_each(|reply| reply.output = None);
                }
                is_recent(&listener.written_at_ms)
            });
        }

        let mut bytes: usize = self.listeners.values().map(Listener::size).sum();
        if bytes <= MAX_OUTPUT_BYTES {
            return;
        }

        // Dropping the largest keeps the most replies.
        let mut replies: Vec<_> = self.listeners.values_mut().flat_map(|known| known.lanes.values_mut()).collect();
        replies.sort_by_key(|reply| Reverse(reply.size()));
        for reply in replies {
            if bytes <= MAX_OUTPUT_BYTES {
                break;
            }
            bytes -= reply.size();
            reply.output = None;
        }
    }
}
