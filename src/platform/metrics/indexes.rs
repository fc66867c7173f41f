//! Metrics of secondary indexes.

use super::{Counter, Gauge, group};

group! {
    pub(crate) IndexMetrics {
        building: Gauge = Gauge::default(), "indexes_building",
            "Secondary indexes that this node has not finished building";
        skipped_values: Counter = Counter::default(), "index_skipped_values",
            "Values that got no entry in a secondary index, because they are not JSON or lack a field";
        skipped_elements: Counter = Counter::default(), "index_skipped_elements",
            "Array elements that got no entry in a secondary index, because they are not scalars or come after the first 1,000";
        scanned: Counter = Counter::default(), "index_scanned_entries",
            "Entries of secondary indexes that this replica scanned for queries";
        rereads: Counter = Counter::default(), "index_reread_rows",
            "Rows that a query read separately, because their replicas differed or a linearizable value was unconfirmed";
        corrected: Counter = Counter::default(), "index_scrub_corrections",
            "Missing or surplus entries of secondary indexes that scrub corrected";
    }
}
