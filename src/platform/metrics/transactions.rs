//! Metrics of transactions across keys.

use super::{Counter, group};

group! {
    pub(crate) TransactionMetrics {
        completed: Counter = Counter::default(), "transactions_completed",
            "Transactions across keys that this node completed";
        failed: Counter = Counter::default(), "transactions_failed",
            "Transactions that the cluster refused or whose outcome is unknown";
        conflicts: Counter = Counter::default(), "transaction_conflicts",
            "Keys that changed or were locked after a transaction read them";
        aborts: Counter = Counter::default(), "transaction_aborts",
            "Attempts that lost a lock or a node, and started again";
        waits: Counter = Counter::default(), "transaction_lock_waits",
            "Times that an operation waited for a transaction's lock";
        settled: Counter = Counter::default(), "transaction_locks_settled",
            "Locks that this node removed on behalf of another transaction";
    }
}
