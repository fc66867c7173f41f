//! A table of fixed size that finds the heaviest names in a stream: Space-Saving, with evictions in batches.

use std::collections::BTreeMap;

const CAPACITY: usize = 256;
/// Number of names that survive an eviction, by each of the two measures.
const SURVIVORS: usize = CAPACITY / 4;

/// The load on one name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Load {
    pub(super) requests: u64,
    pub(super) bytes: u64,
    /// The number of sampled requests that the figures rest on.
    pub(super) samples: u64,
}

impl Load {
    pub(super) const fn add(&mut self, more: Self) {
        self.requests = self.requests.saturating_add(more.requests);
        self.bytes = self.bytes.saturating_add(more.bytes);
        self.samples = self.samples.saturating_add(more.samples);
    }
}

#[derive(Debug)]
struct Entry {
    /// The load since the name was last inserted.
    load: Load,
    /// The most requests and bytes that it can have had before.
    earlier: [u64; 2],
}

impl Entry {
    const fn upper_bounds(&self) -> [u64; 2] {
        [self.earlier[0].saturating_add(self.load.requests), self.earlier[1].saturating_add(self.load.bytes)]
    }
}

/// Keeps every name with more than 1/[`SURVIVORS`] of the requests or bytes, and undercounts it by at most that share.
#[derive(Debug, Default)]
pub(super) struct Sketch {
    entries: BTreeMap<Box<[u8]>, Entry>,
    /// The most requests and bytes that an evicted name had.
    evicted: [u64; 2],
}

impl Sketch {
    pub(super) fn add(&mut self, name: &[u8], load: Load) {
        if let Some(entry) = self.entries.get_mut(name) {
            return entry.load.add(load);
        }
        if self.entries.len() == CAPACITY {
            self.evict();
        }
        self.entries.insert(name.into(), Entry { load, earlier: self.evicted });
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], Load)> {
        self.entries.iter().map(|(name, entry)| (&**name, entry.load))
    }

    fn evict(&mut self) {
        for measure in 0..2 {
            let mut bounds: Vec<u64> = self.entries.values().map(|entry| entry.upper_bounds()[measure]).collect();
            self.evicted[measure] = *bounds.select_nth_unstable(CAPACITY - SURVIVORS - 1).1;
        }
        let [requests, bytes] = self.evicted;
        self.entries.retain(|_, entry| entry.upper_bounds()[0] > requests || entry.upper_bounds()[1] > bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_heavy_names_are_kept_by_either_measure_in_fixed_space() {
        let mut sketch = Sketch::default();
        let load = |bytes| Load { requests: 1, bytes, samples: 1 };
        for index in 0..50_000_u32 {
            // Early names have many requests each, so that a newcomer has fewer than they.
            let other = if index < 25_000 { index % 200 } else { index };
            sketch.add(&other.to_be_bytes(), load(100));
            if index >= 25_000 && index % 10 == 0 {
                sketch.add(b"frequent", load(1));
            }
            if index % 10_000 == 0 {
                sketch.add(b"large", load(1 << 20));
            }
            assert!(sketch.entries.len() <= CAPACITY);
        }
        assert!((2400..=2500).contains(&sketch.entries[&b"frequent"[..]].load.requests));
        assert_eq!(sketch.entries[&b"large"[..]].load.bytes, 5 << 20);
    }
}
