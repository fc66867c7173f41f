//! Tracks recently written keys. Anti-entropy skips them, because their replication may still be in flight.
//!
//! A key's 32-bit hash is kept for 10 to 20 seconds; a collision only delays repair by that long. Above [`MOST`] keys
//! in 10 seconds, all keys count as recent.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::protocol::types::Mono;

/// Minimum time for which a written key counts as recent.
pub(super) const FRESH: Duration = Duration::from_secs(10);
const MOST: usize = 1 << 18;

/// Hashes of the keys written in the current and previous [`FRESH`] windows.
#[derive(Debug, Default)]
pub(super) struct RecentWrites {
    now: BTreeSet<u32>,
    before: BTreeSet<u32>,
    since: Mono,
}

fn hash(stored: &[u8]) -> u32 {
    crc32fast::hash(stored)
}

impl RecentWrites {
    fn rotate(&mut self, now: Mono) {
        let passed = now.since(self.since);
        if passed < FRESH {
            return;
        }
        let last = std::mem::take(&mut self.now);
        self.before = if passed < 2 * FRESH { last } else { BTreeSet::new() };
        self.since = now;
    }

    pub(super) fn record_write(&mut self, now: Mono, stored: &[u8]) {
        self.rotate(now);
        if self.now.len() < MOST {
            self.now.insert(hash(stored));
        }
    }

    /// Returns whether the key was written recently. May give false positives.
    pub(super) fn has(&mut self, now: Mono, stored: &[u8]) -> bool {
        self.rotate(now);
        let full = self.now.len().max(self.before.len()) >= MOST;
        full || self.now.contains(&hash(stored)) || self.before.contains(&hash(stored))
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
    fn all_keys_count_as_recent_after_overflow() {
        let mut recent = RecentWrites::default();
        for key in 0..2 * MOST as u64 {
            recent.record_write(at(1), &key.to_be_bytes());
        }
        assert!(recent.has(at(2), b"never written"));
        assert!(recent.now.len() <= MOST);
        assert!(!recent.has(at(40), b"never written"));
    }
}
