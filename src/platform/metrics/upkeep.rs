//! Metrics of local problems and background work that do not fail requests.

use super::{Counter, Gauge, group};

group! {
    pub(crate) UpkeepMetrics {
        store_damaged: Gauge = Gauge::default(), "store_damaged",
            "1 if a data file is corrupt and the store needs a salvage";
        #[cfg_attr(not(feature = "cli"), expect(dead_code, reason = "only the server command queues its logs"))]
        log_lines_dropped: Counter = Counter::default(), "log_lines_dropped",
            "Log lines dropped because stderr was blocked or failed";
        repair_scanned: Counter = Counter::default(), "repair_scanned_keys",
            "Index entries that anti-entropy scanned on this node, for its own comparisons and those of its peers";
    }
}
