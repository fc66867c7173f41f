//! Metrics of the storage engine.

use super::Node;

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
        self.inner.usage.update_metrics();
    }
}
