//! Metrics of collections that have pages.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

use super::counter;

#[derive(Debug)]
pub(crate) struct CollectionMetrics {
    pub(crate) page_loads: Counter,
    pub(crate) flushes: Counter,
    pub(crate) pages_created: Counter,
    pub(crate) pages_deleted: Counter,
}

impl CollectionMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        let mut add = |name, help| counter(registry, name, help);
        Self {
            page_loads: add(
                "collection_page_loads",
                "Pages of large collections that were not in this node's page cache",
            ),
            flushes: add("collection_flushes", "Transactions with which this node changed a collection's pages"),
            pages_created: add("collection_pages_created", "Pages that those transactions created"),
            pages_deleted: add("collection_pages_deleted", "Pages that those transactions deleted"),
        }
    }
}
