//! Repeats a read that spans two steps of a rolling restart: it began while one replica was down, and then lost
//! another (I-READY).

use super::state::Coordinator;
use crate::kv::{Error, ErrorCode};
use crate::protocol::types::Mono;

pub(super) struct RestartRetry {
    attempted_at: Mono,
    deadline: Mono,
}

impl RestartRetry {
    pub(super) const fn new(began: Mono, deadline: Mono) -> Self {
        Self { attempted_at: began, deadline }
    }

    /// Returns whether the read lacked replicas, a member has returned since its last attempt, and time remains.
    pub(super) fn is_due(&mut self, coordinator: &Coordinator, error: &Error) -> bool {
        self.has_member_returned(coordinator)
            && matches!(error.code, ErrorCode::ReplicasFailed | ErrorCode::ReadTimeout)
    }

    /// Ends an attempt. Returns whether a member has returned since it began, and time remains.
    pub(super) fn has_member_returned(&mut self, coordinator: &Coordinator) -> bool {
        let now = coordinator.now();
        let attempted_at = std::mem::replace(&mut self.attempted_at, now);
        // The retry has no delay, so it would spin on an attempt that takes no time.
        attempted_at < now
            && now < self.deadline
            && coordinator.inner.peers.up().returned_after(attempted_at).next().is_some()
    }
}
