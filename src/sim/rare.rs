//! Rare code paths that a run can force, keyed by their [`Buggify`](crate::platform::env::Buggify) names.
//!
//! All are legal behaviour that seldom occurs naturally. Each run enables a random half, so that it explores those in
//! depth, and [`super::tally`] counts how often each was taken.

use std::collections::BTreeMap;

use crate::platform::env::{Entropy, rare_paths};

/// Rare path that delays the coordinator's local commit, so replicas learn a dot that the coordinator may still lose.
pub const LAG: &str = rare_paths::DELAY_LOCAL_COMMIT;

/// Name and per-opportunity probability of every rare path of ordinary buckets except [`LAG`], whose probability
/// is set per run.
pub(crate) const PATHS: [(&str, f64); 8] = [
    (rare_paths::SINGLE_OPERATION_BATCH, 0.3),
    (rare_paths::STORAGE_QUEUE_FULL, 0.01),
    (rare_paths::RECORD_CACHE_MISS, 0.3),
    (rare_paths::OWNER_FORWARDS, 0.1),
    (rare_paths::IGNORE_MATCHING_DIGEST, 0.2),
    (rare_paths::LATE_ACK, 0.05),
    (rare_paths::STAGGER_REPLICA_WRITES, 0.1),
    (rare_paths::NO_HEDGE_BUDGET, 0.5),
];

/// Enabled rare paths and their probabilities.
pub type Chances = BTreeMap<&'static str, f64>;

/// Enables each rare path with probability one half.
#[must_use]
pub fn choose(entropy: &Entropy) -> Chances {
    PATHS.into_iter().filter(|_| entropy.chance(0.5)).collect()
}

/// Returns whether `name` is a registered rare path.
#[must_use]
pub(crate) fn is_known(name: &str) -> bool {
    [LAG, rare_paths::RIVAL_PROPOSER, rare_paths::NO_SHORT_READ_PATH].contains(&name)
        || PATHS.iter().any(|(path, _)| *path == name)
}
