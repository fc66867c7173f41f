//! Metrics of transactions across keys.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

use super::counter;

#[derive(Debug)]
pub(crate) struct TransactionMetrics {
    pub(crate) completed: Counter,
    pub(crate) failed: Counter,
    pub(crate) conflicts: Counter,
    pub(crate) aborts: Counter,
    pub(crate) waits: Counter,
    pub(crate) settled: Counter,
}

impl TransactionMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        let mut add = |name, help| counter(registry, name, help);
        Self {
            completed: add("transactions_completed", "Transactions across keys that this node completed"),
            failed: add("transactions_failed", "Transactions that the cluster refused or whose outcome is unknown"),
            conflicts: add("transaction_conflicts", "Keys that changed or were locked after a transaction read them"),
            aborts: add("transaction_aborts", "Attempts that lost a lock or a node, and started again"),
            waits: add("transaction_lock_waits", "Times that an operation waited for a transaction's lock"),
            settled: add("transaction_locks_settled", "Locks that this node removed on behalf of another transaction"),
        }
    }
}
