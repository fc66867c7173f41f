//! The filters of the successive polls to one member, which report only the keys that reads wait for.
//!
//! A poll's reply moves the position past every key that its filter did not select. A key whose first waiter came
//! during that poll is therefore wanted from the position at which that poll began.

use super::messages::{ChangedKeys, KeyFilter, LogPosition, PollKeys};

/// Maximum number of keys in a filter, which take 64 KiB. Beyond it, the member reports all keys.
pub(super) const MAX_FILTER_KEYS: usize = 16_384;

/// Hashes a key for a filter. A collision causes only a needless reply. The function is part of the peer protocol.
pub(super) fn hash_key(key: &[u8]) -> u32 {
    crc32fast::hash(key)
}

impl KeyFilter {
    /// Returns the position from which a poll with this filter scans the log.
    pub(super) fn start(&self, after: LogPosition) -> LogPosition {
        let next = if self.added.is_empty() { after.next } else { after.next.min(self.added_from) };
        LogPosition { next, ..after }
    }

    /// Returns whether a change is reported. `is_new` means that it is at or after the poll's position.
    pub(super) fn selects(&self, key: &[u8], is_new: bool) -> bool {
        let hash = hash_key(key);
        self.added.binary_search(&hash).is_ok() || (is_new && self.kept.binary_search(&hash).is_ok())
    }
}

/// The last answered poll, as far as the next filter depends on it.
#[derive(Default)]
pub(super) struct Filters {
    /// The sorted hashes that it covered.
    covered: Vec<u32>,
    /// The sequence number before which no change matters to any other key.
    others_from: u64,
}

impl Filters {
    /// Limits a poll to the sorted hashes in `wanted`, unless they are more than `max_keys`. `poll` names it.
    pub(super) fn apply(&self, request: PollKeys, poll: u64, wanted: &[u32], max_keys: usize) -> PollKeys {
        let (kept, added) = wanted.iter().partition(|hash| self.covered.binary_search(hash).is_ok());
        let filter = KeyFilter { poll, kept, added, added_from: self.others_from };
        if wanted.len() <= max_keys {
            PollKeys { filter: Some(filter), ..request }
        } else {
            PollKeys { after: request.after.map(|after| filter.start(after)), ..request }
        }
    }

    /// Records the reply to a poll for the hashes in `wanted`.
    pub(super) fn on_reply(&mut self, wanted: Vec<u32>, request: &PollKeys, reply: &ChangedKeys) {
        // After a reset, every waiter reads again.
        let has_skipped_keys = request.filter.is_some() && !reply.reset;
        let others_from = if has_skipped_keys { request.after } else { reply.position };
        *self = Self { covered: wanted, others_from: others_from.map_or(0, |position| position.next) };
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::log::KeyLog;
    use super::*;
    use crate::platform::env::Env;

    const KEYS: [&[u8]; 2] = [b"a", b"b"];
    const STEPS: u32 = 7;

    /// A source, and a follower whose poll passes through three states.
    struct Model {
        log: KeyLog,
        filters: Filters,
        position: LogPosition,
        poll: Poll,
        is_awaited: [bool; 2],
        /// Whether the key has changed since its waiter came or was last woken.
        is_owed: [bool; 2],
        max_keys: usize,
        weaken: fn(&mut Filters),
    }

    enum Poll {
        None,
        Sent(Vec<u32>, PollKeys),
        Answered(Vec<u32>, PollKeys, ChangedKeys),
    }

    impl Model {
        fn advance_poll(&mut self) {
            self.poll = match std::mem::replace(&mut self.poll, Poll::None) {
                Poll::None => {
                    let awaited = KEYS.iter().zip(self.is_awaited).filter(|(_, is_awaited)| *is_awaited);
                    let mut wanted: Vec<_> = awaited.map(|(key, _)| hash_key(key)).collect();
                    wanted.sort_unstable();
                    (self.weaken)(&mut self.filters);
                    let request = PollKeys { after: Some(self.position), ..PollKeys::default() };
                    let request = self.filters.apply(request, 0, &wanted, self.max_keys);
                    Poll::Sent(wanted, request)
                }
                Poll::Sent(wanted, request) => {
                    let reply = match &request.filter {
                        Some(filter) => self.log.read_filtered(filter.start(self.position), self.position, filter),
                        None => self.log.read(request.after),
                    };
                    assert!(!reply.reset && reply.keys.iter().all(|key| wanted.contains(&hash_key(key))));
                    Poll::Answered(wanted, request, reply)
                }
                Poll::Answered(wanted, request, reply) => {
                    for (key, is_owed) in KEYS.iter().zip(&mut self.is_owed) {
                        *is_owed &= !reply.keys.iter().any(|changed| changed == key);
                    }
                    self.filters.on_reply(wanted, &request, &reply);
                    self.position = reply.position.unwrap();
                    Poll::None
                }
            };
        }
    }

    /// Runs every order of waiters that come and go, changes and steps of the poll. Returns whether all are woken.
    fn wakes_every_waiter(max_keys: usize, weaken: fn(&mut Filters)) -> bool {
        let env = Env::real();
        (0..5usize.pow(STEPS)).all(|schedule| {
            let log = KeyLog::new(&env);
            let mut model = Model {
                position: log.read(None).position.unwrap(),
                log,
                filters: Filters::default(),
                poll: Poll::None,
                is_awaited: [false; 2],
                is_owed: [false; 2],
                max_keys,
                weaken,
            };
            for action in (0..STEPS).map(|step| schedule / 5usize.pow(step) % 5) {
                let key = action % 2;
                match action {
                    0 | 1 => {
                        model.is_awaited[key] ^= true;
                        model.is_owed[key] = false;
                    }
                    2 | 3 => {
                        model.log.append(&[Bytes::from_static(KEYS[key])], usize::MAX);
                        model.is_owed[key] = model.is_awaited[key];
                    }
                    _ => model.advance_poll(),
                }
            }
            (0..6).for_each(|_| model.advance_poll());
            model.is_owed == [false; 2]
        })
    }

    #[test]
    fn waiter_is_woken_only_if_added_keys_are_wanted_from_the_previous_poll() {
        for max_keys in [1, MAX_FILTER_KEYS] {
            assert!(wakes_every_waiter(max_keys, |_| {}));
            assert!(!wakes_every_waiter(max_keys, |filters| filters.others_from = u64::MAX));
        }
    }
}
