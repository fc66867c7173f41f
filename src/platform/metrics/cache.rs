//! Metrics of cache buckets.

use super::{Counter, Gauge, Histogram, Registry, counter, gauge, metric, seconds};

/// Metrics of all cache buckets on a node.
#[derive(Debug)]
pub(crate) struct CacheMetrics {
    pub(crate) hits: Counter,
    pub(crate) stale_hits: Counter,
    pub(crate) misses: Counter,
    pub(crate) loads: Counter,
    pub(crate) load_failures: Counter,
    pub(crate) load_seconds: Histogram,
    pub(crate) running_loads: Gauge,
    pub(crate) owner_fallbacks: Counter,
    pub(crate) invalidations: Counter,
    pub(crate) lost_invalidations: Counter,
    pub(crate) revalidations: Counter,
    pub(crate) evictions: Counter,
    pub(crate) entries: Gauge,
    pub(crate) bytes: Gauge,
    pub(crate) capacity: Gauge,
}

impl CacheMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        Self {
            hits: counter(registry, "cache_hits", "Cache bucket reads answered from a fresh entry"),
            stale_hits: counter(registry, "cache_stale_hits", "Cache bucket reads answered from an expired entry"),
            misses: counter(registry, "cache_misses", "Cache bucket reads that found no usable entry"),
            loads: counter(registry, "cache_loads", "Loads started from a loader, origin or backing bucket"),
            load_failures: counter(registry, "cache_load_failures", "Cache loads that failed or were cancelled"),
            load_seconds: metric(
                registry,
                "cache_load_duration_seconds",
                "Latency of loads from origins and backing buckets",
                seconds(),
            ),
            running_loads: gauge(registry, "cache_loads_running", "Cache loads in flight"),
            owner_fallbacks: counter(
                registry,
                "cache_owner_fallbacks",
                "Cache reads handled locally because the key's first owner was unavailable",
            ),
            invalidations: counter(registry, "cache_invalidations", "Cache writes and invalidations applied here"),
            lost_invalidations: counter(
                registry,
                "cache_invalidations_lost",
                "Invalidations that an owner did not confirm within a second",
            ),
            revalidations: counter(
                registry,
                "cache_revalidations",
                "Cache entries checked because this node may have missed an invalidation",
            ),
            evictions: counter(registry, "cache_evictions", "Cache entries evicted to stay within the size limit"),
            entries: gauge(registry, "cache_entries", "Entries of cache buckets on this node"),
            bytes: gauge(registry, "cache_bytes", "Estimated memory use of cache buckets on this node"),
            capacity: gauge(registry, "cache_capacity_bytes", "Size limit of cache buckets on this node"),
        }
    }
}
