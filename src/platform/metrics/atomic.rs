//! Metrics of linearizable buckets.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

use super::counter;

#[derive(Debug)]
pub(crate) struct AtomicMetrics {
    pub(crate) operations: Counter,
    pub(crate) proposals: Counter,
    pub(crate) prepares: Counter,
    pub(crate) retries: Counter,
    pub(crate) read_votes: Counter,
}

impl AtomicMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        let mut add = |name, help| counter(registry, name, help);
        Self {
            operations: add("linearizable_operations", "Operations that this node completed as proposer"),
            proposals: add("linearizable_proposals", "Proposals sent; queued operations on a key share one"),
            prepares: add("linearizable_prepares", "Extra round trips for a new key or after a change of proposer"),
            retries: add("linearizable_retries", "Rounds repeated because of a rival proposer or too few votes"),
            read_votes: add("linearizable_read_votes", "Reads that needed a second round trip to confirm a value"),
        }
    }
}
