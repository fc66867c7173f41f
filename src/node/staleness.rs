//! Chooses the reads whose staleness is checked, and reports the results.

use std::collections::BTreeMap;

use super::Node;
use crate::dynamo::coordinator::CoordinatedRead;
use crate::kv::ReadOptions;
use crate::kv::admin::{StalenessCounts, StalenessView};
use crate::protocol::types::ObjectId;

impl Node {
    /// Starts a background staleness check if this read is weak and falls in the sample.
    pub(super) fn sample_staleness(&self, id: &ObjectId, options: &ReadOptions, read: &CoordinatedRead) {
        let (sampler, coordinator) = (&self.inner.staleness_sampler, &self.inner.coordinator);
        let rate = self.inner.options.load().staleness_sample;
        if !sampler.select(rate) {
            return;
        }
        let rules = self.rules_of(&id.bucket);
        let weak = options.sloppy || coordinator.is_weak_read(id, options.r, rules.w);
        if weak && sampler.admit(rate, self.inner.env.clock.now()) {
            coordinator.check_staleness(id, options.r, read);
        }
    }

    pub(super) fn summarize_staleness(&self) -> StalenessView {
        let mut levels = BTreeMap::new();
        for samples in self.inner.metrics.staleness.levels.iter().filter(|samples| samples.sampled.get() > 0) {
            // Load `sampled` last, because a concurrent check increments it first.
            let (stale, incomplete) = (samples.stale.get(), samples.incomplete.get());
            levels.insert(samples.level.to_owned(), StalenessCounts::new(samples.sampled.get(), stale, incomplete));
        }
        StalenessView {
            node: self.inner.config.node.name.clone(),
            sample_rate: self.options().staleness_sample.fraction(),
            total: levels.values().fold(StalenessCounts::default(), StalenessCounts::plus),
            levels,
        }
    }
}
