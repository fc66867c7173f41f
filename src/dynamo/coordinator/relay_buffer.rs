//! The records that a relay keeps in memory until the other owners in its region have fetched them.
//!
//! A fetch can arrive before its record. Losing an entry is harmless: the coordinator then sends the record directly.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::protocol::types::{Digest, Mono};

const MAX_ENTRIES: usize = 16_384;
const MAX_BYTES: usize = 64 << 20;
/// Maximum wait for a relay, and the age at which an entry can be dropped.
pub(in crate::dynamo) const MAX_FETCH_WAIT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(in crate::dynamo) struct RelayBuffer {
    entries: BTreeMap<Digest, (Mono, Entry)>,
    bytes: usize,
    last_sweep: Mono,
}

enum Entry {
    Awaited(Vec<oneshot::Sender<Bytes>>),
    Received { record: Bytes, fetches_left: usize },
}

impl Entry {
    fn size(&self) -> usize {
        match self {
            Self::Awaited(_) => 0,
            Self::Received { record, .. } => record.len(),
        }
    }
}

impl RelayBuffer {
    /// Makes `record` available to `fetches` owners, including those already waiting.
    pub(in crate::dynamo) fn share(&mut self, now: Mono, digest: Digest, record: &[u8], fetches: usize) {
        // Copy, so that a small record does not keep a connection's whole read buffer alive.
        let record = Bytes::copy_from_slice(record);
        let fetches_left = match self.remove(digest) {
            None => fetches,
            Some(Entry::Received { fetches_left, .. }) => fetches_left.saturating_add(fetches),
            Some(Entry::Awaited(waiters)) => {
                let fetches_left = fetches.saturating_sub(waiters.len());
                // A waiter may have timed out.
                waiters.into_iter().for_each(|waiter| drop(waiter.send(record.clone())));
                fetches_left
            }
        };
        if fetches_left > 0 {
            self.insert(now, digest, Entry::Received { record, fetches_left });
        }
    }

    /// Returns a channel that yields the record once it is here. The caller must limit its wait.
    pub(in crate::dynamo) fn fetch(&mut self, now: Mono, digest: Digest) -> oneshot::Receiver<Bytes> {
        let (sender, receiver) = oneshot::channel();
        match self.remove(digest).unwrap_or(Entry::Awaited(Vec::new())) {
            Entry::Awaited(mut waiters) => {
                waiters.retain(|waiter| !waiter.is_closed());
                waiters.push(sender);
                self.insert(now, digest, Entry::Awaited(waiters));
            }
            Entry::Received { record, fetches_left } => {
                drop(sender.send(record.clone()));
                if fetches_left > 1 {
                    self.insert(now, digest, Entry::Received { record, fetches_left: fetches_left - 1 });
                }
            }
        }
        receiver
    }

    fn remove(&mut self, digest: Digest) -> Option<Entry> {
        let (_, entry) = self.entries.remove(&digest)?;
        self.bytes -= entry.size();
        Some(entry)
    }

    /// Stores the entry, or drops it if the buffer is full.
    fn insert(&mut self, now: Mono, digest: Digest, entry: Entry) {
        if now.since(self.last_sweep) >= MAX_FETCH_WAIT {
            self.entries.retain(|_, (stored, _)| now.since(*stored) < MAX_FETCH_WAIT);
            self.bytes = self.entries.values().map(|(_, entry)| entry.size()).sum();
            self.last_sweep = now;
        }
        if self.entries.len() < MAX_ENTRIES && self.bytes + entry.size() <= MAX_BYTES {
            self.bytes += entry.size();
            self.entries.insert(digest, (now, entry));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_reaches_early_and_late_fetches_and_is_then_freed() {
        let mut buffer = RelayBuffer::default();
        let now = Mono(0);
        let digest = Digest([1; 16]);
        let mut early = buffer.fetch(now, digest);
        assert!(early.try_recv().is_err());
        buffer.share(now, digest, b"record", 2);
        assert_eq!(early.try_recv().unwrap(), "record");
        assert_eq!(buffer.fetch(now, digest).try_recv().unwrap(), "record");
        assert_eq!((buffer.entries.len(), buffer.bytes), (0, 0));
    }

    #[test]
    fn unfetched_records_are_bounded_and_expire() {
        let mut buffer = RelayBuffer::default();
        let record = vec![0; 1 << 20];
        (0..100).for_each(|number| buffer.share(Mono(0), Digest([number; 16]), &record, 2));
        assert_eq!(buffer.bytes, MAX_BYTES);
        buffer.share(Mono(0) + MAX_FETCH_WAIT, Digest([100; 16]), &record, 2);
        assert_eq!(buffer.bytes, record.len());
    }
}
