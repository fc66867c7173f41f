//! Metrics of local problems and background work that do not fail requests.

use super::{Counter, FloatGauge, Gauge, group};

group! {
    pub(crate) UpkeepMetrics {
        store_damaged: Gauge = Gauge::default(), "store_damaged",
            "1 if a data file is corrupt and the store needs a salvage";
        #[cfg_attr(not(feature = "cli"), expect(dead_code, reason = "only the server command queues its logs"))]
        log_lines_dropped: Counter = Counter::default(), "log_lines_dropped",
            "Log lines dropped because stderr was blocked or failed";
        resident_memory: Gauge = Gauge::default(), "process_resident_memory_bytes",
            "Resident memory of this node's process on Linux, and 0 elsewhere";
        longest_job: FloatGauge = FloatGauge::default(), "storage_job_longest_seconds",
            "Longest time for which one job has kept a storage thread from writes, in the last one to two minutes";
        uncounted_partitions: Gauge = Gauge::default(), "uncounted_partitions",
            "Partitions whose bucket sizes and tombstones this node is still counting";
        ingested: Counter = Counter::default(), "ingested_objects",
            "Transferred objects that were stored as whole table files, which costs less than merging them";
        repair_scanned: Counter = Counter::default(), "repair_scanned_keys",
            "Index entries that anti-entropy scanned on this node, for its own comparisons and those of its peers";
    }
}
