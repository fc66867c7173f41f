//! Metrics of collections that have pages.

use super::{Counter, group};

group! {
    pub(crate) CollectionMetrics {
        page_loads: Counter = Counter::default(), "collection_page_loads",
            "Pages of large collections that were not in this node's page cache";
        flushes: Counter = Counter::default(), "collection_flushes",
            "Transactions with which this node changed a collection's pages";
        pages_created: Counter = Counter::default(), "collection_pages_created",
            "Pages that those transactions created";
        pages_deleted: Counter = Counter::default(), "collection_pages_deleted",
            "Pages that those transactions deleted";
    }
}
