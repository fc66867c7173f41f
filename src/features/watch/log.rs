//! A bounded log of changed keys. Readers keep their own positions, so a slow one costs the writer nothing.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use super::messages::{ChangedKeys, KeyFilter, LogPosition};
use crate::platform::env::{Bug, Env};

/// Estimated bytes of a key's slot and allocation.
pub(super) const KEY_OVERHEAD: usize = 64;
/// Size at which a reply ends.
const PAGE_BYTES: usize = 256 << 10;
/// Pause between two scans for a filtered poll, so that a busy bucket does not wake it for each key.
const SCAN_DELAY: Duration = Duration::from_millis(1);

struct Keys {
    /// The sequence number of the oldest key.
    first: u64,
    keys: VecDeque<Bytes>,
    bytes: usize,
}

impl Keys {
    fn end(&self) -> u64 {
        self.first + self.keys.len() as u64
    }

    fn trim(&mut self, max_bytes: usize) {
        while self.bytes > max_bytes
            && let Some(oldest) = self.keys.pop_front()
        {
            self.first += 1;
            self.bytes -= KEY_OVERHEAD + oldest.len();
        }
    }
}

/// The recently changed keys of one bucket.
pub(super) struct KeyLog {
    /// Distinguishes this log from those of other nodes, process runs and periods of watching.
    id: u64,
    keys: watch::Sender<Keys>,
    env: Env,
}

impl KeyLog {
    pub(super) fn new(env: &Env) -> Self {
        let keys = watch::Sender::new(Keys { first: 0, keys: VecDeque::new(), bytes: 0 });
        Self { id: env.entropy.u64(), keys, env: env.clone() }
    }

    /// Appends keys, and drops the oldest beyond `max_bytes`.
    pub(super) fn append(&self, keys: &[Bytes], max_bytes: usize) {
        self.keys.send_modify(|log| {
            for key in keys {
                // A slice would keep its whole network buffer alive.
                log.keys.push_back(Bytes::copy_from_slice(key));
                log.bytes += KEY_OVERHEAD + key.len();
            }
            log.trim(max_bytes);
        });
    }

    /// Drops the oldest keys beyond `max_bytes`, and returns the size of the rest.
    pub(super) fn trim(&self, max_bytes: usize) -> usize {
        self.keys.send_if_modified(|log| {
            log.trim(max_bytes);
            log.keys.shrink_to(max_bytes / KEY_OVERHEAD);
            false
        });
        self.keys.borrow().bytes
    }

    /// Skips a sequence number, so that every reader gets a reset.
    pub(super) fn reset(&self) {
        self.keys.send_modify(|log| *log = Keys { first: log.end() + 1, keys: VecDeque::new(), bytes: 0 });
    }

    /// Returns the keys after a position, waiting up to `wait` if there are none.
    pub(super) async fn poll(&self, after: Option<LogPosition>, wait: Duration) -> ChangedKeys {
        let mut appended = self.keys.subscribe();
        if after == Some(LogPosition { log: self.id, next: appended.borrow_and_update().end() }) {
            // The log is read whether or not the wait has expired.
            let _ = self.env.timeout(wait, appended.changed()).await;
        }
        self.read(after)
    }

    /// Completes once the log has `count` keys after a position, or no longer continues from it.
    pub(super) async fn has_keys(&self, after: LogPosition, count: u64) {
        let is_ready = |log: &Keys| {
            after.log != self.id || after.next < log.first || log.end().saturating_sub(after.next) >= count
        };
        // The sender lives as long as `self`.
        let _ = self.keys.subscribe().wait_for(is_ready).await;
    }

    /// Returns the keys after a position that a filter selects, waiting until `end` if there are none.
    pub(super) async fn poll_filtered(&self, after: LogPosition, filter: &KeyFilter, end: impl Future) -> ChangedKeys {
        let mut appended = self.keys.subscribe();
        let mut end = std::pin::pin!(end);
        let mut from = filter.start(after);
        let mut has_ended = false;
        loop {
            appended.mark_unchanged();
            let reply = self.read_filtered(from, after, filter);
            if has_ended || reply.reset || !reply.keys.is_empty() {
                return reply;
            }
            from = reply.position.unwrap_or(from);
            has_ended = tokio::select! {
                biased;
                _ = &mut end => true,
                _ = async {
                    self.env.clock.sleep(SCAN_DELAY).await;
                    appended.changed().await
                } => false,
            };
        }
    }

    /// Scans the log from `from` for a filtered poll whose position is `after`.
    pub(super) fn read_filtered(&self, from: LogPosition, after: LogPosition, filter: &KeyFilter) -> ChangedKeys {
        self.read_if(Some(from), |number, key| filter.selects(key, number >= after.next))
    }

    pub(super) fn read(&self, after: Option<LogPosition>) -> ChangedKeys {
        self.read_if(after, |_, _| true)
    }

    /// Returns a page of the keys that `selects` accepts, given their sequence numbers.
    fn read_if(&self, after: Option<LogPosition>, selects: impl Fn(u64, &[u8]) -> bool) -> ChangedKeys {
        let log = self.keys.borrow();
        let injects = |bug| self.env.buggify.injects(bug);
        let at = |next| Some(LogPosition { log: self.id, next });
        let next = match after {
            Some(after) if after.log != self.id && !injects(Bug::WatchIgnoresLogId) => None,
            Some(after) if injects(Bug::WatchHidesGap) => Some(after.next.clamp(log.first, log.end())),
            after => after.map(|after| after.next).filter(|next| (log.first..=log.end()).contains(next)),
        };
        let Some(mut next) = next else {
            return ChangedKeys { position: at(log.end()), reset: true, ..ChangedKeys::default() };
        };

        let mut keys = BTreeSet::new();
        let mut bytes = 0;
        for key in log.keys.range((next - log.first) as usize..) {
            if bytes >= PAGE_BYTES {
                break;
            }
            if selects(next, key) && keys.insert(key.clone()) {
                bytes += KEY_OVERHEAD + key.len();
            }
            next += 1;
        }
        ChangedKeys { position: at(next), keys: keys.into_iter().collect(), ..ChangedKeys::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbered(numbers: std::ops::Range<usize>) -> Vec<Bytes> {
        numbers.map(|number| format!("{number:08}").into()).collect()
    }

    #[test]
    fn reader_gets_every_key_in_pages() {
        let log = KeyLog::new(&Env::real());
        let keys = numbered(0..10_000);
        let mut position = log.read(None).position;
        let mut pages = Vec::new();
        log.append(&keys, usize::MAX);
        for _ in 0..4 {
            let page = log.read(position);
            assert!(!page.reset);
            position = page.position;
            pages.push(page.keys);
        }
        assert_eq!(pages.concat(), keys);
        assert!(!pages[2].is_empty() && pages[3].is_empty());
    }

    #[test]
    fn overflow_reset_and_foreign_positions_are_reported() {
        let log = KeyLog::new(&Env::real());
        let max_bytes = 10 * (KEY_OVERHEAD + 8);
        let start = log.read(None).position;
        log.append(&numbered(0..10), max_bytes);
        assert_eq!(log.read(start).keys.len(), 10);
        log.append(&numbered(10..11), max_bytes);
        let ChangedKeys { position, reset, .. } = log.read(start);
        assert!(reset && !log.read(position).reset);
        assert_eq!(log.trim(usize::MAX), max_bytes);
        let changed = |change: fn(LogPosition) -> LogPosition| log.read(position.map(change)).reset;
        assert!(changed(|at| LogPosition { log: !at.log, ..at }) && changed(|at| LogPosition { next: u64::MAX, ..at }));
        log.reset();
        assert!(log.read(position).reset);
    }
}
