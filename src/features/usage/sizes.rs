//! Adds up the sizes of the buckets on this node.
//!
//! The owners of a partition that are up each count an equal share of it, so the shares of all nodes add up to one copy,
//! whichever nodes are down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::Usage;
use super::messages::Share;
use crate::dynamo::replica::Size;
use crate::protocol::types::{Bucket, Mono, StoreId};

/// A cache is measured by a scan of all entries: at most this often, and for at most a thousandth of the time.
const CACHE_INTERVAL: Duration = Duration::from_secs(1);
/// Factor by which the deduction of expired values rests longer than it works, and its longest rest.
const REST_PER_DEDUCTION: u32 = 10;
const MAX_DEDUCTION_REST: Duration = Duration::from_secs(3);

/// The size of a bucket on this node, and its share of the cluster's copy.
#[derive(Clone, Copy, Default)]
pub(super) struct Measured {
    pub(super) local: Size,
    pub(super) share: Share,
}

#[derive(Default)]
pub(super) struct StoreSizes {
    pub(super) buckets: BTreeMap<Bucket, Measured>,
    /// The bytes of each bucket's share that this node counts for an owner that is down.
    pub(super) taken_over: BTreeMap<Bucket, BTreeMap<StoreId, f64>>,
    /// Whether some partition has not been counted yet.
    pub(super) is_counting: bool,
}

/// The sum of one generation of a stored bucket.
struct Sum {
    bucket: Bucket,
    /// Whether it holds the pages of `bucket`, which add bytes but no keys.
    is_hidden: bool,
    measured: Measured,
}

impl Usage {
    /// Measures the store buckets that `is_wanted` selects.
    pub(super) fn measure_stores(&self, is_wanted: impl Fn(&Bucket) -> bool) -> StoreSizes {
        let mut sizes = StoreSizes::default();
        let Some(snapshot) = self.node.layout_manager.snapshot() else { return sizes };
        // The owners in newer layouts may not have the data yet.
        let layout = &snapshot.chain.live()[0];
        let up = self.node.peers.up();

        let start_sum = |(stored, generation): (Bucket, u64)| {
            let bucket = stored.parent().unwrap_or_else(|| stored.clone());
            let is_current = generation == snapshot.newest().settings(&bucket).generation;
            (is_current && is_wanted(&bucket)).then(|| Sum {
                is_hidden: bucket != stored,
                bucket,
                measured: Measured::default(),
            })
        };

        let mut sums = BTreeMap::<Box<[u8]>, Option<Sum>>::new();
        for partition in layout.grid().partitions() {
            let is_counted = self.node.replica.upkeep().visit_sizes(partition, |stored, size| {
                if !sums.contains_key(stored.0) {
                    sums.insert(stored.0.into(), stored.parse().and_then(start_sum));
                }
                let Some(Some(Sum { bucket, is_hidden, measured })) = sums.get_mut(stored.0) else { return };
                let keys = if *is_hidden { 0 } else { size.keys };
                measured.local.keys += keys;
                measured.local.bytes += size.bytes;
                let owners = || layout.owner_stores(bucket, partition);
                if owners().any(|owner| owner == snapshot.me) {
                    let is_down = |owner: &StoreId| *owner != snapshot.me && !up.is_up(*owner);
                    let sharers = owners().filter(|owner| !is_down(owner)).count() as f64;
                    for owner in owners().filter(is_down) {
                        let taken = sizes.taken_over.entry(bucket.clone()).or_default().entry(owner).or_default();
                        *taken += size.bytes as f64 / owners().count() as f64 / sharers;
                    }
                    measured.share.keys += keys as f64 / sharers;
                    measured.share.bytes += size.bytes as f64 / sharers;
                }
            });
            sizes.is_counting |= !is_counted;
        }

        for Sum { bucket, measured, .. } in sums.into_values().flatten() {
            let total = sizes.buckets.entry(bucket).or_default();
            total.local.keys += measured.local.keys;
            total.local.bytes += measured.local.bytes;
            total.share.keys += measured.share.keys;
            total.share.bytes += measured.share.bytes;
        }
        sizes
    }

    /// Deducts expired values from the buckets with a `max_bytes`, in the background. The expiry worker does it for all.
    pub(super) fn deduct_expired_if_due(self: &Arc<Self>) {
        let began = self.node.env.clock.now();
        let limited = self.exchange.lock().quota_used.clone();
        let mut next = self.next_deduction.lock();
        if limited.is_empty() || began < *next {
            return;
        }
        let Some(layout) = self.node.layout_manager.newest() else { return };
        *next = Mono(u64::MAX);
        let this = Arc::clone(self);
        self.node.env.tasks.spawn(async move {
            for partition in layout.grid().partitions() {
                // The expiry worker reports a lasting failure.
                let _ =
                    this.node.replica.upkeep().deduct_expired(partition, |bucket| limited.contains_key(bucket)).await;
            }
            let ended = this.node.env.clock.now();
            *this.next_deduction.lock() = ended + MAX_DEDUCTION_REST.min(REST_PER_DEDUCTION * ended.since(began));
        });
    }

    /// Measures the cache buckets in the background, for the metrics.
    pub(super) fn measure_caches_if_due(self: &Arc<Self>) {
        let began = self.node.env.clock.now();
        let (sizes, next) = &mut *self.cache_sizes.lock();
        if !self.cache.has_buckets() {
            return sizes.clear();
        }
        if began < *next {
            return;
        }
        *next = Mono(u64::MAX);
        let this = Arc::clone(self);
        self.node.env.tasks.spawn(async move {
            let measured = this.cache.measure().await;
            let ended = this.node.env.clock.now();
            let sizes = measured.into_iter().map(|(bucket, size)| (bucket, size.local)).collect();
            *this.cache_sizes.lock() = (sizes, ended + CACHE_INTERVAL.max(1000 * ended.since(began)));
        });
    }
}
