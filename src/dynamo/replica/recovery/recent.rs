//! Tracks recently written keys. Anti-entropy skips them, because their replication may still be in flight.
//!
//! A key stays in a Bloom filter for 10 to 20 seconds. A false positive leaves a key to the next round of anti-entropy.
//! At 10,000 writes per second that is one key in a thousand, and each filter errs on other keys.

use std::time::Duration;

use crate::protocol::types::Mono;

/// Minimum time for which a written key counts as recent.
pub(super) const FRESH: Duration = Duration::from_secs(10);
/// Time after which no written key counts as recent.
pub(crate) const MAX_RECENT_AGE: Duration = FRESH.saturating_mul(2);
/// The size of a filter, which is 512 KiB. All bits of a key are in one word.
const WORDS: usize = 1 << 16;

/// The keys written in the current and previous [`FRESH`] windows.
#[derive(Debug, Default)]
pub(in crate::dynamo::replica) struct RecentWrites {
    current: Window,
    previous: Window,
}

#[derive(Debug, Default)]
struct Window {
    start: Mono,
    /// Empty until the first write.
    filter: Vec<u64>,
}

impl Window {
    /// Returns the index of a key's word, and its four bits.
    fn position(&self, stored: &[u8]) -> (usize, u64) {
        let multiplier = (self.start.0 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let hash = u64::from(crc32fast::hash(stored)).wrapping_mul(multiplier);
        ((hash >> 48) as usize, [42, 36, 30, 24].iter().fold(0, |bits, shift| bits | 1 << ((hash >> shift) % 64)))
    }

    fn contains(&self, stored: &[u8]) -> bool {
        let (word, bits) = self.position(stored);
        self.filter.get(word).is_some_and(|word| word & bits == bits)
    }
}

impl RecentWrites {
    fn rotate(&mut self, now: Mono) {
        let passed = now.since(self.current.start);
        if passed < FRESH {
            return;
        }
        // A window that began only now would keep the previous one for too long.
        let is_next = passed < MAX_RECENT_AGE;
        let start = if is_next { self.current.start + FRESH } else { now };
        let last = std::mem::replace(&mut self.current, Window { start, filter: Vec::new() });
        self.previous = if is_next { last } else { Window::default() };
    }

    pub(in crate::dynamo::replica) fn record_write(&mut self, now: Mono, stored: &[u8]) {
        self.rotate(now);
        if self.current.filter.is_empty() {
            self.current.filter = vec![0; WORDS];
        }
        let (word, bits) = self.current.position(stored);
        self.current.filter[word] |= bits;
    }

    /// Returns whether the key was written recently. May give false positives.
    pub(in crate::dynamo::replica) fn has(&mut self, now: Mono, stored: &[u8]) -> bool {
        self.rotate(now);
        self.current.contains(stored) || self.previous.contains(stored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Mono {
        Mono(seconds * 1_000_000)
    }

    #[test]
    fn a_key_is_fresh_for_ten_to_twenty_seconds() {
        for (written, fresh_at, stale_at) in [(0, 9, 21), (0, 19, 20), (5, 14, 26), (9, 18, 30), (100, 109, 121)] {
            let mut recent = RecentWrites::default();
            recent.record_write(at(0), b"first");
            recent.record_write(at(written), b"k");
            assert!(recent.has(at(fresh_at), b"k"), "written at {written}");
            assert!(!recent.has(at(stale_at), b"k"), "written at {written}");
            assert!(!recent.has(at(stale_at), b"other"));
        }
    }

    #[test]
    fn busy_keys_hide_few_others_and_not_the_same_in_every_window() {
        let mut recent = RecentWrites::default();
        let mut hidden: Vec<u64> = (1_000_000..1_200_000).collect();
        let mut counts = Vec::new();
        for seconds in [1, 31, 61, 91] {
            (0..100_000_u64).for_each(|key| recent.record_write(at(seconds), &key.to_be_bytes()));
            assert!((0..100_000_u64).all(|key| recent.has(at(seconds), &key.to_be_bytes())));
            hidden.retain(|key| recent.has(at(seconds), &key.to_be_bytes()));
            counts.push(hidden.len());
        }
        assert!(counts[0] < 200 && counts[3] == 0, "{counts:?}");
    }
}
