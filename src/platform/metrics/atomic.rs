//! Metrics of linearizable buckets.

use super::{Counter, group};

group! {
    pub(crate) AtomicMetrics {
        operations: Counter = Counter::default(), "linearizable_operations",
            "Operations that this node completed as proposer";
        proposals: Counter = Counter::default(), "linearizable_proposals",
            "Proposals sent; queued operations on a key share one";
        prepares: Counter = Counter::default(), "linearizable_prepares",
            "Extra round trips for a new key or after a change of proposer";
        retries: Counter = Counter::default(), "linearizable_retries",
            "Rounds repeated because of a rival proposer or too few votes";
        read_votes: Counter = Counter::default(), "linearizable_read_votes",
            "Reads that needed a second round trip to confirm a value";
    }
}
