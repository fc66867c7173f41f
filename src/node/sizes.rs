//! Metrics for the storage engine and for disk usage per bucket.
//!
//! Measuring a bucket takes one range lookup per partition, so it runs on a separate thread, only when metrics are
//! scraped, at most once per `MEASURE_INTERVAL` and for at most 1% of the time. The first `MAX_BUCKET_SERIES`
//! configured buckets are reported by name. All others, including those created implicitly by writes, share one series.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Node;
use crate::platform::metrics::StoreMetrics;
use crate::protocol::types::Bucket;

const MEASURE_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of buckets with their own metric series.
const MAX_BUCKET_SERIES: usize = 100;

impl Node {
    pub(super) fn update_storage_metrics(&self) {
        self.inner.metrics.upkeep.store_damaged.set(self.inner.replica.file_damage().is_some().into());
        if let Some(stats) = self.inner.replica.storage().figures() {
            let (metrics, number) = (&self.inner.metrics.store, |n: u64| i64::try_from(n).unwrap_or(i64::MAX));
            metrics.tables.set(number(stats.tables));
            metrics.buffers.set(number(stats.buffers));
            metrics.cached.set(number(stats.cached));
            metrics.behind.set(number(stats.behind));
            metrics.compactions.set(number(stats.compactions));
            metrics.stopped.set(stats.stopped.into());
        }
        self.refresh_bucket_sizes();
    }

    /// Starts measuring bucket sizes in the background if that is due. The current scrape gets the previous values.
    fn refresh_bucket_sizes(&self) {
        let Some(layout) = self.inner.layout_manager.newest() else { return };
        let (clock, from) = (Arc::clone(&self.inner.env.clock), self.inner.next_size_refresh.load(Ordering::Relaxed));
        let began = clock.now();
        let is_due = began.0 >= from;
        if !is_due
            || self
                .inner
                .next_size_refresh
                .compare_exchange(from, u64::MAX, Ordering::Relaxed, Ordering::Relaxed)
                .is_err()
        {
            return;
        }
        let buckets: Vec<Bucket> = layout.spec().buckets.keys().take(MAX_BUCKET_SERIES).cloned().collect();
        let (this, partitions) = (self.clone(), layout.grid().q());
        self.inner.env.tasks.spawn(async move {
            let weighed = this.inner.replica.estimate_sizes(partitions, buckets.clone()).await;
            let ended = clock.now();
            let next = ended + MEASURE_INTERVAL.max(100 * ended.since(began));
            this.inner.next_size_refresh.store(next.0, Ordering::Relaxed);
            let Some((all, each)) = weighed else { return };
            let others = all.saturating_sub(each.iter().sum());
            let named = buckets.iter().map(Bucket::as_str).zip(each);
            let sizes: Vec<(&str, u64)> = named.chain([(StoreMetrics::OTHERS, others)]).collect();
            this.inner.metrics.store.set_buckets(&sizes);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::admin::{BucketAdmin, BucketSpec, NodeView, Precondition};
    use crate::kv::{Kv, WriteOptions};
    use crate::protocol::types::{Key, ObjectId};

    #[tokio::test]
    async fn size_metric_names_configured_buckets_and_sums_the_rest() {
        let node = Node::builder().peer_listen("127.0.0.1:0").start().await.unwrap();
        node.wait_until_serving().await;
        let bucket = |name: &str| Bucket::new(name).unwrap();
        let spec: BucketSpec = serde_json::from_str(r#"{"n":1}"#).unwrap();
        node.set_bucket(bucket("orders"), spec, Precondition::default(), Duration::from_secs(10)).await.unwrap();
        for (name, size) in [("orders", 5000), ("made", 3000), ("by-writing", 1000)] {
            let id = ObjectId::new(bucket(name), Key::new("k").unwrap());
            let options = WriteOptions { w: crate::protocol::quorum::Level::One, ..WriteOptions::default() };
            node.put(id, vec![b'x'; size].into(), options).await.unwrap();
        }
        let size_of_bucket = |name: &str| {
            let text = node.metrics_text();
            let series = format!("quorate_bucket_bytes{{bucket=\"{name}\"}} ");
            text.lines().find_map(|line| line.strip_prefix(&series)?.parse::<u64>().ok())
        };
        while size_of_bucket("orders").is_none() {
            tokio::task::yield_now().await;
        }
        assert!((5000..5500).contains(&size_of_bucket("orders").unwrap()), "{:?}", size_of_bucket("orders"));
        assert!(
            (4000..5000).contains(&size_of_bucket(StoreMetrics::OTHERS).unwrap()),
            "{:?}",
            size_of_bucket(StoreMetrics::OTHERS)
        );
        assert_eq!(size_of_bucket("made"), None, "implicit buckets must not create metric series");
        node.shutdown().await.unwrap();
    }
}
