//! Reports the results of the staleness checks.

use std::collections::BTreeMap;

use crate::kv::admin::{BucketSamples, ReadSamples, StalenessCounts, StalenessView};
use crate::node::state::NodeState;
use crate::platform::metrics::{READ_AGES_MS, SampleTotals};

pub(super) fn summarize_staleness(node: &NodeState) -> StalenessView {
    let mut levels = BTreeMap::new();
    for samples in node.metrics.staleness.levels.iter().filter(|samples| samples.sampled.get() > 0) {
        // Load `sampled` last, because a concurrent check increments it first.
        let stale = samples.stale.get();
        let incomplete = samples.incomplete.get();
        levels.insert(samples.level.to_owned(), StalenessCounts::new(samples.sampled.get(), stale, incomplete));
    }

    let now = node.env.clock.now();
    let mut buckets = BTreeMap::new();
    for (bucket, series) in node.metrics.buckets.series().iter().filter(|(_, series)| series.samples.total.sampled > 0)
    {
        let [total, recent] = [series.samples.total, series.samples.recent(now)].map(view_of);
        buckets.insert(bucket.clone(), BucketSamples { total, recent });
    }

    StalenessView {
        node: node.config.node.name.clone(),
        sample_rate: node.options.load().staleness_sample.fraction(),
        total: levels.values().fold(StalenessCounts::default(), StalenessCounts::plus),
        levels,
        buckets,
    }
}

fn view_of(SampleTotals { sampled, within, checked, stale }: SampleTotals) -> ReadSamples {
    let after_write_ms = READ_AGES_MS.iter().map(u64::to_string).zip(within).collect();
    ReadSamples { sampled, after_write_ms, checked, stale }
}
