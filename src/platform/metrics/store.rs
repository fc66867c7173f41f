//! Metrics of the storage engine.

use std::collections::BTreeSet;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::gauge;
use crate::protocol::types::sync::Mutex;

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct BucketLabels {
    bucket: String,
}

/// Storage engine statistics, sampled at scrape time.
#[derive(Debug)]
pub struct StoreMetrics {
    /// Bytes of table files.
    pub tables: Gauge,
    /// Bytes of writes that are not in table files yet.
    pub buffers: Gauge,
    /// Bytes of blocks, indexes and filters in memory.
    pub cached: Gauge,
    /// Bytes that compactions have to rewrite.
    pub behind: Gauge,
    /// Number of running compactions.
    pub compactions: Gauge,
    /// 1 while writes are stalled by compaction.
    pub stopped: Gauge,
    buckets: Family<BucketLabels, Gauge>,
    named: Mutex<BTreeSet<String>>,
}

impl StoreMetrics {
    /// Label for all buckets without a series of their own. It is not a valid bucket name.
    pub const OTHERS: &str = "(others)";

    pub(super) fn new(registry: &mut Registry) -> Self {
        let buckets = Family::<BucketLabels, Gauge>::default();
        let help = "Bytes of the keys, values and index entries on this node before compression, by bucket. At most 100 buckets have series of \
         their own, and `(others)` covers the rest";
        registry.register("bucket_bytes", help, buckets.clone());
        buckets.get_or_create(&BucketLabels { bucket: Self::OTHERS.to_owned() }).set(0);
        Self {
            tables: gauge(registry, "store_table_bytes", "Bytes of the store's table files"),
            buffers: gauge(registry, "store_buffer_bytes", "Bytes of writes in memory that are not in table files yet"),
            cached: gauge(
                registry,
                "store_cache_bytes",
                "Bytes of blocks, indexes and filters that the store keeps in memory",
            ),
            behind: gauge(registry, "store_compaction_pending_bytes", "Bytes awaiting compaction"),
            compactions: gauge(registry, "store_compactions_running", "Running compactions"),
            stopped: gauge(registry, "store_writes_stopped", "1 while writes are stalled by compaction"),
            buckets,
            named: Mutex::default(),
        }
    }

    /// Sets the per-bucket sizes and removes the series of buckets that are no longer listed.
    pub(crate) fn set_buckets(&self, sizes: &[(&str, u64)]) {
        let labels = |bucket: &str| BucketLabels { bucket: bucket.to_owned() };
        let mut named = self.named.lock();
        let now: BTreeSet<String> = sizes.iter().map(|(bucket, _)| (*bucket).to_owned()).collect();
        for gone in named.difference(&now) {
            self.buckets.remove(&labels(gone));
        }
        *named = now;
        for (bucket, size) in sizes {
            self.buckets.get_or_create(&labels(bucket)).set(i64::try_from(*size).unwrap_or(i64::MAX));
        }
    }
}
