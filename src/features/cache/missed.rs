//! A bounded record of the writes that some owner missed. Unlike entries, it is not evicted or expired, so a stale copy
//! is still recognized after the write that replaced it has left every cache.

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::types::{StoreId, Token};

/// Maximum number of keys recorded, which take about 3 MiB.
const MAX_KEYS: usize = 65_536;

#[derive(Default)]
pub(super) struct MissedWrites {
    /// The version of each key's latest missed write. A collision of tokens causes only a cache miss.
    versions: BTreeMap<Token, u64>,
    /// The latest write that each owner missed, among those in `versions`.
    latest: BTreeMap<StoreId, u64>,
    /// For each owner, a version up to which its missed writes may no longer be recorded.
    watermarks: BTreeMap<StoreId, u64>,
}

impl MissedWrites {
    pub(super) fn with_watermarks(watermarks: BTreeMap<StoreId, u64>) -> Self {
        Self { watermarks, ..Self::default() }
    }

    pub(super) fn record(&mut self, owner: StoreId, token: Token, version: u64) {
        for recorded in [self.versions.entry(token).or_default(), self.latest.entry(owner).or_default()] {
            *recorded = version.max(*recorded);
        }
        if self.versions.len() > MAX_KEYS {
            self.forget_older_half();
        }
    }

    fn forget_older_half(&mut self) {
        let sorted: BTreeSet<u64> = self.versions.values().copied().collect();
        let Some(&median) = sorted.iter().nth(sorted.len() / 2) else { return };
        self.versions.retain(|_, version| *version > median);
        self.watermarks.extend(self.latest.iter().map(|(owner, latest)| (*owner, median.min(*latest))));
        self.latest.retain(|_, latest| *latest > median);
    }

    /// Returns the version of the key's latest missed write, or zero.
    pub(super) fn version_of(&self, token: Token) -> u64 {
        self.versions.get(&token).copied().unwrap_or(0)
    }

    pub(super) fn watermarks(&self) -> impl Iterator<Item = (StoreId, u64)> {
        self.watermarks.iter().map(|(owner, version)| (*owner, *version))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_missed_write_is_recorded_or_covered_by_its_owners_watermark() {
        let [early, late] = [1, 2].map(StoreId::from_bits);
        let owner_of = |version| if version <= 10 { early } else { late };
        let mut missed = MissedWrites::default();
        let versions = 1..=2 * MAX_KEYS as u64;
        versions.clone().for_each(|version| missed.record(owner_of(version), Token(version), version));
        let watermarks: BTreeMap<_, _> = missed.watermarks().collect();
        assert!(missed.versions.len() <= MAX_KEYS);
        assert_eq!(watermarks[&early], 10, "later misses of another owner must not affect this one");
        for version in versions {
            assert!(missed.version_of(Token(version)) == version || watermarks[&owner_of(version)] >= version);
        }
    }
}
