//! Repeats a read that a replica refused over its layouts, if exchanging them has not helped yet.
//!
//! That exchange has a short timeout, which a busy node can miss on either side.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::dynamo::coordinator::state::Coordinator;
use crate::kv::{Error, ErrorCode};
use crate::protocol::types::Mono;

/// A replica that cannot store layouts keeps refusing, and the read must then fail soon.
const MAX_RETRIES: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(50);

pub(super) struct LayoutRetry {
    /// The node's count of refusals when the attempt began.
    mismatches: u64,
    retries: u32,
}

impl LayoutRetry {
    pub(super) fn new(coordinator: &Coordinator) -> Self {
        Self { mismatches: coordinator.inner.layout_mismatches.load(Ordering::Relaxed), retries: 0 }
    }

    /// Waits briefly and returns `true` if such a refusal may have caused `error`.
    pub(super) async fn wait(&mut self, coordinator: &Coordinator, error: &Error, deadline: Mono) -> bool {
        let deadline = coordinator.inner.env.deadline(deadline);
        let next = Self { retries: self.retries + 1, ..Self::new(coordinator) };
        let was_refused = error.code == ErrorCode::ReplicasFailed && next.mismatches != self.mismatches;
        if !was_refused || next.retries > MAX_RETRIES || deadline.left() <= 2 * RETRY_DELAY {
            return false;
        }

        *self = next;
        deadline.pause(RETRY_DELAY).await
    }
}
