//! The requests that wait on one feed. Each is woken only by a key with its prefix, and passes the other entries.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::platform::transport::messages::changes::{LogGrowth, LogPosition};
use crate::protocol::types::StoreId;

/// Bytes of each log whose keys are kept for the requests that are just beginning to wait.
const RECENT_BYTES: u64 = 64 << 10;

/// The point up to which a request has read one member's log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    pub(super) store: StoreId,
    pub(super) position: LogPosition,
    /// The member's process, or 0 if the request must be woken by any growth.
    pub(super) run: u64,
}

struct Waiter {
    prefix: Bytes,
    heads: Vec<Head>,
    /// `None` once the request has been woken.
    wake: Option<oneshot::Sender<()>>,
}

impl Waiter {
    /// Passes the entries of a log after offset `from`, or wakes the request if it may have to report one.
    fn pass(&mut self, store: StoreId, from: u64, growth: Option<&LogGrowth>) {
        let Some(head) = self.heads.iter_mut().find(|head| head.store == store) else { return };
        // An empty key reports a rollback.
        let is_wanted = |key: &Bytes| key.is_empty() || key.starts_with(&self.prefix);
        match growth.filter(|growth| growth.run == head.run && from <= head.position.offset) {
            Some(growth) if growth.end.offset <= head.position.offset => {}
            Some(growth) if !growth.keys.iter().any(is_wanted) => head.position = growth.end,
            _ => self.wake = None,
        }
    }
}

/// The outstanding call to one member.
struct Poll {
    /// The offset that the call names.
    offset: u64,
    /// The latest replies, each with the offset at which it starts.
    recent: VecDeque<(u64, LogGrowth)>,
}

#[derive(Default)]
pub(super) struct Waiters {
    waiting: BTreeMap<u64, Waiter>,
    last_number: u64,
    polls: BTreeMap<StoreId, Poll>,
}

impl Waiters {
    /// Adds a request, which is woken by dropping `wake`. Returns its number, and the logs that need a poll.
    pub(super) fn add(&mut self, prefix: Bytes, heads: &[Head], wake: oneshot::Sender<()>) -> (u64, Vec<Head>) {
        let mut waiter = Waiter { prefix, heads: heads.to_vec(), wake: Some(wake) };
        let mut unpolled = Vec::new();
        for head in heads {
            let poll = self.polls.entry(head.store).or_insert_with(|| {
                unpolled.push(*head);
                Poll { offset: head.position.offset, recent: VecDeque::new() }
            });
            if poll.recent.is_empty() && poll.offset > head.position.offset {
                waiter.wake = None;
            }
            // A request without a run would be woken again and again by entries that it has read.
            let unread =
                poll.recent.iter().filter(|(_, growth)| head.run != 0 || growth.end.offset > head.position.offset);
            unread.for_each(|(from, growth)| waiter.pass(head.store, *from, Some(growth)));
        }
        self.last_number += 1;
        self.waiting.insert(self.last_number, waiter);
        (self.last_number, unpolled)
    }

    /// Removes a request, and returns the positions before which it has nothing to report.
    pub(super) fn remove(&mut self, number: u64) -> Vec<Head> {
        self.waiting.remove(&number).map(|waiter| waiter.heads).unwrap_or_default()
    }

    /// Records the result of a poll: the new entries, or `None` if they are unknown. Returns whether to poll again.
    pub(super) fn on_growth(&mut self, store: StoreId, growth: Option<LogGrowth>) -> bool {
        let Some(mut poll) = self.polls.remove(&store) else { return false };
        self.waiting.values_mut().for_each(|waiter| waiter.pass(store, poll.offset, growth.as_ref()));
        let Some(growth) = growth else { return false };
        if self.waiting.is_empty() {
            return false;
        }

        let from = std::mem::replace(&mut poll.offset, growth.end.offset);
        while poll.recent.pop_front_if(|(start, _)| *start + RECENT_BYTES < poll.offset).is_some() {}
        poll.recent.push_back((from, growth));
        self.polls.insert(store, poll);
        true
    }

    /// Records that a poll has timed out, and returns whether to poll again.
    pub(super) fn on_silence(&mut self, store: StoreId) -> bool {
        !self.waiting.is_empty() || self.on_growth(store, None)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.polls.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use oneshot::error::TryRecvError;

    use super::*;

    const STORE: StoreId = StoreId::from_bits(1);

    fn growth(run: u64, key: &'static str, offset: u64) -> Option<LogGrowth> {
        Some(LogGrowth { run, keys: vec![key.into()], end: LogPosition { offset, time: 0 } })
    }

    /// Starts a poll at offset 10, and lets it find `x` up to 20. Returns the result for a request with the prefix `a` that
    /// then begins to wait at `offset`: whether `next` wakes it, and its final offset.
    fn wait(offset: u64, next: Option<LogGrowth>) -> (bool, u64) {
        let head = |offset| [Head { store: STORE, position: LogPosition { offset, time: 0 }, run: 1 }];
        let mut waiters = Waiters::default();
        let (wake, mut woken) = oneshot::channel();
        assert_eq!(waiters.add("b".into(), &head(10), oneshot::channel().0).1.len(), 1);
        assert!(waiters.on_growth(STORE, growth(1, "x", 20)));
        let (number, unpolled) = waiters.add("a".into(), &head(offset), wake);
        assert!(unpolled.is_empty());
        waiters.on_growth(STORE, next);
        (woken.try_recv() == Err(TryRecvError::Closed), waiters.remove(number)[0].position.offset)
    }

    #[test]
    fn a_request_passes_only_entries_that_it_has_seen_to_be_unwanted() {
        assert_eq!(wait(10, growth(1, "y", 30)), (false, 30));
        assert_eq!(wait(40, growth(1, "ab", 30)), (false, 40), "it has read that entry");
        assert_eq!(wait(10, growth(1, "ab", 30)), (true, 20));
        assert_eq!(wait(10, growth(1, "", 30)), (true, 20), "a rollback");
        assert_eq!(wait(10, growth(2, "y", 30)), (true, 20), "a restart");
        assert_eq!(wait(10, None), (true, 20), "a member that lists no entries");
        assert_eq!(wait(5, growth(1, "y", 30)), (true, 5), "a gap");
    }
}
