//! Chooses the buckets that have metric series of their own, and sets their sizes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::Usage;
use crate::dynamo::replica::Size;
use crate::platform::metrics::{BucketMetrics, StoreMetrics};
use crate::protocol::types::collect::CollectMap as _;

/// Number of the busiest, the largest and the fullest buckets that take the series of others.
const LEADERS: usize = 20;

fn leaders<'a>(measures: impl Iterator<Item = (&'a str, u64)>) -> impl Iterator<Item = &'a str> {
    let mut measures: Vec<_> = measures.collect();
    measures.sort_by_key(|(_, measure)| Reverse(*measure));
    measures.into_iter().take(LEADERS).map(|(name, _)| name)
}

impl Usage {
    /// Brings the metrics by bucket up to date, for a scrape.
    pub(crate) fn update_metrics(&self) {
        let Some(layout) = self.node.layout_manager.newest() else { return };
        let (_, requests) = self.meter.recent_requests();
        let stores = self.measure_stores(|_| true).buckets;
        let caches = self.cache_sizes.lock().0.clone();
        let quota_used = self.exchange.lock().quota_used.clone();

        let stored = stores.iter().map(|(bucket, measured)| (bucket.as_str(), measured.local));
        let sizes: BTreeMap<&str, Size> =
            stored.chain(caches.iter().map(|(name, size)| (name.as_str(), *size))).collect_map();

        let configured = layout.spec().buckets.iter().filter(|(_, settings)| settings.is_configured());
        let mut in_use: Vec<&str> = configured.map(|(bucket, _)| bucket.as_str()).collect();
        in_use.extend(sizes.keys().copied().chain(requests.keys().map(String::as_str)));

        let mut series = self.node.metrics.buckets.series();
        // A bucket keeps its series if it can, because moving between a name and `(others)` breaks its graphs.
        let (kept, new): (Vec<&str>, Vec<&str>) = in_use.into_iter().partition(|name| series.contains_key(*name));
        let candidates = leaders(requests.iter().map(|(name, totals)| (name.as_str(), totals.requests())))
            .chain(leaders(sizes.iter().map(|(name, size)| (*name, size.bytes))))
            .chain(leaders(quota_used.iter().map(|(bucket, used)| (bucket.as_str(), (used * 1e3) as u64))))
            .chain(kept)
            .chain(new);

        let mut labels = BTreeSet::from([StoreMetrics::OTHERS]);
        for name in candidates {
            if labels.len() <= BucketMetrics::MAX_NAMED {
                labels.insert(name);
            }
        }

        let mut totals: BTreeMap<&str, Size> = labels.iter().map(|label| (*label, Size::default())).collect_map();
        for (name, size) in &sizes {
            let total = totals.entry(if labels.contains(name) { name } else { StoreMetrics::OTHERS }).or_default();
            total.keys += size.keys;
            total.bytes += size.bytes;
        }

        series.retain(|label, _| labels.contains(label.as_str()));
        let quota_used: BTreeMap<&str, f64> =
            quota_used.iter().map(|(bucket, used)| (bucket.as_str(), *used)).collect_map();
        for (label, total) in &totals {
            let own = series.entry((*label).to_owned()).or_default();
            own.keys = total.keys;
            own.quota_used = quota_used.get(label).copied().unwrap_or_default();
        }

        let bytes: Vec<(&str, u64)> = totals.into_iter().map(|(label, total)| (label, total.bytes)).collect();
        self.node.metrics.store.set_buckets(&bytes);
    }
}
