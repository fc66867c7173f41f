//! The messages and invalidations that other tasks leave for a connection.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Context;

use bytes::Bytes;
use futures_util::task::AtomicWaker;

use crate::datatypes::redis::{Protocol, Reply};
use crate::features::pubsub::Published;
use crate::protocol::types::sync::Mutex;

/// Size of the queued pushes from which the next one closes the connection.
const MAX_BYTES: usize = 8 << 20;
/// Memory of all of a node's mailboxes from which each has only `MIN_BYTES`.
const MAX_NODE_BYTES: usize = 64 << 20;
const MIN_BYTES: usize = 64 << 10;
/// The channel on which a RESP2 connection gets invalidations.
const INVALIDATION_CHANNEL: &str = "__redis__:invalidate";

pub(super) enum Push {
    /// A message, with the pattern that it has matched.
    Message(Option<Bytes>, Published),
    /// A key that may have changed. `None` stands for all keys.
    Invalidation(Option<Bytes>),
}

impl Push {
    fn size(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Message(_, message) => message.channel.len() + message.payload.len(),
                Self::Invalidation(key) => key.as_ref().map_or(0, Bytes::len),
            }
    }

    pub(super) fn into_reply(self, protocol: Protocol) -> Reply {
        let words: Vec<Bytes> = match self {
            Self::Message(Some(pattern), message) => vec!["pmessage".into(), pattern, message.channel, message.payload],
            Self::Message(None, Published { channel, is_sharded, payload }) => {
                vec![if is_sharded { "smessage" } else { "message" }.into(), channel, payload]
            }
            Self::Invalidation(key) => {
                let keys = key.map_or(Reply::Null, |key| Reply::bulks([key]));
                return Reply::Push(match protocol {
                    Protocol::Resp2 => vec![Reply::bulk("message"), Reply::bulk(INVALIDATION_CHANNEL), keys],
                    Protocol::Resp3 => vec![Reply::bulk("invalidate"), keys],
                });
            }
        };
        Reply::Push(words.into_iter().map(Reply::Bulk).collect())
    }
}

#[derive(Default)]
struct Queue {
    /// Each push with its share of the memory.
    pushes: VecDeque<(Push, usize)>,
    bytes: usize,
    is_shut: bool,
}

pub(super) struct Mailbox {
    node_bytes: Arc<AtomicUsize>,
    queue: Mutex<Queue>,
    /// Saves most connections the lock.
    has_pushes: AtomicBool,
    waker: AtomicWaker,
}

impl Drop for Mailbox {
    fn drop(&mut self) {
        self.clear();
    }
}

impl Mailbox {
    pub(super) fn new(node_bytes: Arc<AtomicUsize>) -> Self {
        Self { node_bytes, queue: Mutex::default(), has_pushes: AtomicBool::new(false), waker: AtomicWaker::new() }
    }

    /// Queues a push whose contents this many `sharers` get. Returns `false` if the mailbox is full or shut.
    pub(super) fn put(&self, push: Push, sharers: usize) -> bool {
        let mut queue = self.queue.lock();
        let limit = if self.node_bytes.load(Ordering::Relaxed) < MAX_NODE_BYTES { MAX_BYTES } else { MIN_BYTES };
        if queue.is_shut || queue.bytes >= limit {
            return false;
        }
        let share = size_of::<Push>().max(push.size() / sharers.max(1));
        self.node_bytes.fetch_add(share, Ordering::Relaxed);
        queue.bytes += push.size();
        queue.pushes.push_back((push, share));
        self.has_pushes.store(true, Ordering::SeqCst);
        drop(queue);
        self.waker.wake();
        true
    }

    /// Refuses all further pushes. Returns whether the mailbox was open.
    pub(super) fn shut(&self) -> bool {
        !std::mem::replace(&mut self.queue.lock().is_shut, true)
    }

    /// Returns whether there are pushes, and wakes the task at the next one.
    pub(super) fn poll_has_pushes(&self, cx: &Context<'_>) -> bool {
        self.waker.register(cx.waker());
        self.has_pushes.load(Ordering::SeqCst)
    }

    pub(super) fn pop(&self) -> Option<Push> {
        let mut queue = self.queue.lock();
        self.has_pushes.store(queue.pushes.len() > 1, Ordering::SeqCst);
        let (push, share) = queue.pushes.pop_front()?;
        queue.bytes -= push.size();
        self.node_bytes.fetch_sub(share, Ordering::Relaxed);
        if queue.pushes.is_empty() {
            queue.pushes.shrink_to(16);
        }
        Some(push)
    }

    pub(super) fn len(&self) -> usize {
        self.queue.lock().pushes.len()
    }

    pub(super) fn clear(&self) {
        while self.pop().is_some() {}
    }
}
