//! The keys for which this node uses the same proposer as all others, instead of the nearest.
//!
//! Proposers at different sites outrank each other if both have writes for one key, and each such round costs a long round
//! trip. One proposer puts them into batches instead.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crate::protocol::types::Mono;

/// Keys that share a slot also share its state, which at worst sends a write to a distant proposer.
const SLOTS: usize = 4096;
const REMEMBERED_FOR: Duration = Duration::from_secs(60);

/// For each slot, the time until which its keys count as contended.
pub(super) struct ContendedKeys(Box<[AtomicU64]>);

impl Default for ContendedKeys {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| AtomicU64::new(0)).collect())
    }
}

impl ContendedKeys {
    fn slot(&self, stored_key: &[u8]) -> &AtomicU64 {
        &self.0[crc32fast::hash(stored_key) as usize % SLOTS]
    }

    pub(super) fn insert(&self, stored_key: &[u8], now: Mono) {
        self.slot(stored_key).store((now + REMEMBERED_FOR).0, Relaxed);
    }

    pub(super) fn contains(&self, stored_key: &[u8], now: Mono) -> bool {
        now < Mono(self.slot(stored_key).load(Relaxed))
    }
}
