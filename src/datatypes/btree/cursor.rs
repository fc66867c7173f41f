//! The cursors of scans. One is a position, followed by a hash of the key there, and fits into a JavaScript number.

use super::page::Item;
use super::sequence::Sequence;

const HASH_BITS: u32 = 33;
/// The position from which a cursor counts in units of `STEP`.
const EXACT_BELOW: usize = 1 << 18;
const STEP: usize = 256;
/// Distances from its old position within which a node looks for the key of a cursor that it does not remember.
const DISTANCES: [usize; 5] = [0, 4, 64, 512, 4096];
/// Maximum size of the items in which it looks.
const MAX_SEARCHED_BYTES: usize = 12 << 20;

impl Sequence {
    /// Returns a cursor for continuing a scan at `position`, or 0 at the end.
    pub(crate) fn cursor_at(&self, position: usize) -> u64 {
        let Some(Item { key, .. }) = self.at(position) else { return 0 };
        let units = position.min(EXACT_BELOW) + position.saturating_sub(EXACT_BELOW) / STEP;
        let cursor = (units as u64) << HASH_BITS | hash_of(&key);
        self.stored.iter().for_each(|stored| stored.pages.remember_cursor((stored.tree, cursor), &key));
        cursor
    }

    /// Returns the position at which a scan continues. If the cursor's key cannot be found, the scan starts again.
    pub(crate) fn position_of_cursor(&self, cursor: u64) -> usize {
        if cursor == 0 {
            return 0;
        }

        let Some(stored) = &self.stored else { return 0 };
        if let Some(key) = stored.pages.recall_cursor((stored.tree, cursor)) {
            return self.rank(&key);
        }
        let units = (cursor >> HASH_BITS) as usize;
        let hash = cursor % (1 << HASH_BITS);
        let old = units.min(EXACT_BELOW) + units.saturating_sub(EXACT_BELOW) * STEP;
        let step = if old < EXACT_BELOW { 1 } else { STEP };
        for distance in DISTANCES {
            let range = old.saturating_sub(distance)..old + step + distance;
            if range.len() > 1 && self.min_bytes(range.clone()) > MAX_SEARCHED_BYTES {
                break;
            }
            if let Some(offset) = self.range(range.clone()).position(|item| hash_of(&item.key) == hash) {
                return range.start + offset;
            }
            // This run will be discarded, and the next one probably needs the pages at the old position.
            if stored.pages.is_incomplete() {
                return old.min(self.len());
            }
        }
        0
    }
}

/// The hash is never 0, which is the cursor of the start and the end.
fn hash_of(key: &[u8]) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(key).as_bytes();
    (u64::from_le_bytes([a, b, c, d, e, f, g, h]) >> (u64::BITS - HASH_BITS)).max(1)
}
