//! Metrics of relayed cross-region writes, counted by the coordinator.

use super::{Counter, group};

group! {
    pub(crate) RelayMetrics {
        writes: Counter = Counter::default(), "relay_writes",
            "Replica writes whose record came from a relay in the same region";
        saved_bytes: Counter = Counter::default(), "relay_saved_bytes",
            "Bytes of cross-region traffic saved by relays";
        fallbacks: Counter = Counter::default(), "relay_fallbacks",
            "Replica writes sent directly after relaying failed";
    }
}
