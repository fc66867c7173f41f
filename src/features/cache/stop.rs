//! Tells the other members of a fleet that a stopping node has reported all its writes.
//!
//! They can then lose contact with it, as when its address vanishes, without emptying their caches.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use futures_util::future::join_all;

use super::handoff::finish_handoff;
use super::state::Cache;

/// Whether this node is stopping, and the writes that it has not finished.
#[derive(Default)]
pub(super) struct Stop {
    has_begun: AtomicBool,
    writes: Arc<()>,
}

impl Stop {
    /// Returns a guard to hold for as long as a write may count a miss.
    pub(super) fn track_write(&self) -> Arc<()> {
        Arc::clone(&self.writes)
    }
}

impl Cache {
    /// Records that this node will serve no further client requests.
    pub(crate) fn begin_stop(&self) {
        self.stop.has_begun.store(true, SeqCst);
    }

    /// Passes on this node's entries, and sends its last status.
    pub(crate) async fn finish_stop(self: &Arc<Self>) {
        finish_handoff(self).await;

        let mut peers = self.contact_peers();
        peers.retain(|peer| !self.contacts.is_unreachable(*peer));
        join_all(peers.into_iter().map(|peer| self.exchange_status(peer)).collect::<Vec<_>>()).await;
    }

    /// Returns whether this node will acknowledge no further write. An owner would, for the clients of other nodes.
    pub(super) fn has_stopped(&self) -> bool {
        let is_owner = || self.catalog().buckets.values().take(1).any(|bucket| bucket.layout().is_owner(self.me));
        self.stop.has_begun.load(SeqCst) && !is_owner() && Arc::strong_count(&self.stop.writes) == 1
    }
}
