//! Tells the other members whether this node's transfers advance, so that they can give up on a stalled join.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, StoreId};

/// Time for which a node reports its count after a disk probe, so that gossip can spread it.
const PROBE_REPORT_TIME: Duration = Duration::from_secs(2);

/// This node's transfer activity, and that which its peers have gossiped.
#[derive(Debug, Default)]
pub(crate) struct TransferActivity {
    pages: AtomicU64,
    /// Number of transfers that an operator's pause or rate limit holds back.
    held_back: AtomicUsize,
    /// The end of the last disk probe that counted as a page.
    probed_at: Mutex<Option<Mono>>,
    reported: Mutex<BTreeMap<StoreId, u64>>,
}

impl TransferActivity {
    pub(crate) fn count_page(&self) {
        self.pages.fetch_add(1, Ordering::Relaxed);
    }

    /// Runs a wait that the operator has asked for, which is no stall.
    pub(crate) async fn hold_back(&self, wait: impl Future<Output = ()>) {
        self.held_back.fetch_add(1, Ordering::Relaxed);
        let _guard = HeldBack(self);
        wait.await;
    }

    /// Counts a finished disk probe as a page while transfers are held back. Otherwise a slow disk would look hung.
    pub(crate) fn count_probe(&self, now: Mono) {
        if self.is_held_back() {
            self.count_page();
            *self.probed_at.lock() = Some(now);
        }
    }

    fn is_held_back(&self) -> bool {
        self.held_back.load(Ordering::Relaxed) > 0
    }

    /// Returns the number of pages counted since startup, or `None` while transfers are held back and no probe counts.
    pub(super) fn own(&self, now: Mono) -> Option<u64> {
        let is_probing = self.probed_at.lock().is_some_and(|at| now.since(at) < PROBE_REPORT_TIME);
        (is_probing || !self.is_held_back()).then(|| self.pages.load(Ordering::Relaxed))
    }

    /// Returns a peer's [`Self::own`], as last gossiped.
    pub(super) fn of(&self, store: StoreId) -> Option<u64> {
        self.reported.lock().get(&store).copied()
    }

    pub(super) fn set_reported(&self, reported: BTreeMap<StoreId, u64>) {
        *self.reported.lock() = reported;
    }
}

struct HeldBack<'a>(&'a TransferActivity);

impl Drop for HeldBack<'_> {
    fn drop(&mut self) {
        self.0.held_back.fetch_sub(1, Ordering::Relaxed);
    }
}
