//! Decides when a point read uses the block cache.
//!
//! While most reads miss, a cache-only search is wasted, because a reader thread repeats it. Caching each block is
//! mostly wasted too, and costs more than reading it from the page cache. Both are therefore sampled until a search hits
//! again. Popular blocks still reach the cache, and no read returns a different value.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// Consecutive misses after which sampling starts. At a 50 % hit rate, about half of the reads skip the search.
const MISS_STREAK: u32 = 4;
const SEARCH_EVERY: u32 = 16;
const FILL_EVERY: u32 = 8;

/// The recent misses of one keyspace. Threads may race, which only shifts the samples.
#[derive(Default)]
pub(super) struct CachePolicy {
    /// Cache-only lookups since the last hit, including skipped ones.
    misses: AtomicU32,
    sampled_loads: AtomicU32,
}

impl CachePolicy {
    /// Runs a cache-only `search`, or reports a miss without running it.
    pub(super) fn search<T>(&self, search: impl FnOnce() -> Option<T>) -> Option<T> {
        let misses = self.misses.load(Relaxed);
        let found = if misses < MISS_STREAK || misses.is_multiple_of(SEARCH_EVERY) { search() } else { None };
        if found.is_none() {
            self.misses.fetch_add(1, Relaxed);
        } else if misses > 0 {
            self.misses.store(0, Relaxed);
        }
        found
    }

    /// Returns whether the next read from a file should add its blocks to the cache.
    pub(super) fn should_fill(&self) -> bool {
        self.misses.load(Relaxed) < MISS_STREAK || self.sampled_loads.fetch_add(1, Relaxed).is_multiple_of(FILL_EVERY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes 1,600 reads that all hit or all miss, and returns how many searched and how many could fill the cache.
    fn searches_and_fills(policy: &CachePolicy, hits: bool) -> (u32, u32) {
        let mut searches = 0;
        let mut fills = 0;
        for _ in 0..1600 {
            policy.search(|| {
                searches += 1;
                hits.then_some(())
            });
            fills += u32::from(policy.should_fill());
        }
        (searches, fills)
    }

    #[test]
    fn reads_are_sampled_only_while_they_miss() {
        let policy = CachePolicy::default();
        assert_eq!(searches_and_fills(&policy, true), (1600, 1600));
        let (searches, fills) = searches_and_fills(&policy, false);
        assert!((100..110).contains(&searches) && (200..210).contains(&fills), "{searches} {fills}");
        let (searches, fills) = searches_and_fills(&policy, true);
        assert!(searches.min(fills) > 1600 - SEARCH_EVERY, "{searches} {fills}");
    }
}
