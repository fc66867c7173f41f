//! Metrics of relayed cross-region writes, counted by the coordinator.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

use super::counter;

#[derive(Debug)]
pub(crate) struct RelayMetrics {
    pub(crate) writes: Counter,
    pub(crate) saved_bytes: Counter,
    pub(crate) fallbacks: Counter,
}

impl RelayMetrics {
    pub(super) fn new(registry: &mut Registry) -> Self {
        Self {
            writes: counter(
                registry,
                "relay_writes",
                "Replica writes whose record came from a relay in the same region",
            ),
            saved_bytes: counter(registry, "relay_saved_bytes", "Bytes of cross-region traffic saved by relays"),
            fallbacks: counter(registry, "relay_fallbacks", "Replica writes sent directly after relaying failed"),
        }
    }
}
