//! Tracks recently written keys. Anti-entropy skips them, because their replication may still be in flight.
//!
//! A key sets one bit of a bitmap for 10 to 20 seconds. A collision only delays repair by that long, because each
//! bitmap maps keys to bits differently.

use std::time::Duration;

use crate::protocol::types::Mono;

/// Minimum time for which a written key counts as recent.
pub(super) const FRESH: Duration = Duration::from_secs(10);
/// A bitmap has two to this power of bits, which is 512 KiB.
const INDEX_BITS: u32 = 22;
const WORDS: usize = (1 << INDEX_BITS) / u64::BITS as usize;

/// The keys written in the current and previous [`FRESH`] windows.
#[derive(Debug, Default)]
pub(super) struct RecentWrites {
    current: Window,
    previous: Window,
}

#[derive(Debug, Default)]
struct Window {
    start: Mono,
    /// Empty until the first write.
    bitmap: Vec<u64>,
}

impl Window {
    /// Returns the index of a key's word, and its bit.
    fn position(&self, stored: &[u8]) -> (usize, u64) {
        let multiplier = (self.start.0 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let index = u64::from(crc32fast::hash(stored)).wrapping_mul(multiplier) >> (u64::BITS - INDEX_BITS);
        (index as usize / 64, 1 << (index % 64))
    }

    fn contains(&self, stored: &[u8]) -> bool {
        let (word, bit) = self.position(stored);
        self.bitmap.get(word).is_some_and(|word| word & bit != 0)
    }
}

impl RecentWrites {
    fn rotate(&mut self, now: Mono) {
        let passed = now.since(self.current.start);
        if passed < FRESH {
            return;
        }
        let last = std::mem::replace(&mut self.current, Window { start: now, bitmap: Vec::new() });
        self.previous = if passed < 2 * FRESH { last } else { Window::default() };
    }

    pub(super) fn record_write(&mut self, now: Mono, stored: &[u8]) {
        self.rotate(now);
        if self.current.bitmap.is_empty() {
            self.current.bitmap = vec![0; WORDS];
        }
        let (word, bit) = self.current.position(stored);
        self.current.bitmap[word] |= bit;
    }

    /// Returns whether the key was written recently. May give false positives.
    pub(super) fn has(&mut self, now: Mono, stored: &[u8]) -> bool {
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
        for (written, fresh_at, stale_at) in [(0, 9, 21), (5, 14, 26), (9, 18, 30), (100, 109, 121)] {
            let mut recent = RecentWrites::default();
            recent.record_write(at(0), b"first");
            recent.record_write(at(written), b"k");
            assert!(recent.has(at(fresh_at), b"k"), "written at {written}");
            assert!(!recent.has(at(stale_at), b"k"), "written at {written}");
            assert!(!recent.has(at(stale_at), b"other"));
        }
    }

    #[test]
    fn busy_keys_do_not_hide_the_same_other_keys_in_every_window() {
        let mut recent = RecentWrites::default();
        let mut hidden: Vec<u64> = (1_000_000..1_020_000).collect();
        let mut counts = Vec::new();
        for seconds in [1, 31, 61, 91] {
            (0..100_000_u64).for_each(|key| recent.record_write(at(seconds), &key.to_be_bytes()));
            assert!((0..100_000_u64).all(|key| recent.has(at(seconds), &key.to_be_bytes())));
            hidden.retain(|key| recent.has(at(seconds), &key.to_be_bytes()));
            counts.push(hidden.len());
        }
        assert!((1..1_000).contains(&counts[0]) && counts[3] == 0, "{counts:?}");
    }
}
