//! Tells the other members whether this node's transfers advance, so that they can give up on a stalled join.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use crate::protocol::types::StoreId;
use crate::protocol::types::sync::Mutex;

/// This node's transfer activity, and that which its peers have gossiped.
#[derive(Debug, Default)]
pub(crate) struct TransferActivity {
    pages: AtomicU64,
    /// Number of transfers that an operator's pause or rate limit holds back.
    held_back: AtomicUsize,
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

    /// Returns the number of pages copied since startup, or `None` while transfers are held back.
    pub(super) fn own(&self) -> Option<u64> {
        (self.held_back.load(Ordering::Relaxed) == 0).then(|| self.pages.load(Ordering::Relaxed))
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
