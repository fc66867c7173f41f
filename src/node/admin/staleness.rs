//! Reports the results of the staleness checks.

use std::collections::BTreeMap;

use crate::kv::admin::{StalenessCounts, StalenessView};
use crate::node::state::NodeState;

pub(super) fn summarize_staleness(node: &NodeState) -> StalenessView {
    let mut levels = BTreeMap::new();
    for samples in node.metrics.staleness.levels.iter().filter(|samples| samples.sampled.get() > 0) {
        // Load `sampled` last, because a concurrent check increments it first.
        let stale = samples.stale.get();
        let incomplete = samples.incomplete.get();
        levels.insert(samples.level.to_owned(), StalenessCounts::new(samples.sampled.get(), stale, incomplete));
    }
    StalenessView {
        node: node.config.node.name.clone(),
        sample_rate: node.options.load().staleness_sample.fraction(),
        total: levels.values().fold(StalenessCounts::default(), StalenessCounts::plus),
        levels,
    }
}
