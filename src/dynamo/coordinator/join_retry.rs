//! Retries requests while new members start.
//!
//! A joiner counts toward quorums once its layout is chosen, which is a moment before it learns of that layout and
//! answers heartbeats. Requests that need it wait for that moment instead of failing.

use std::time::Duration;

use super::state::Coordinator;
use crate::kv::{Error, ErrorCode};
use crate::protocol::types::Mono;

/// Time after a joiner's admission or first heartbeat during which requests wait for it.
const JOIN_GRACE: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Time that a retry needs. With less, it would turn a definite refusal into a timeout.
const MIN_TIME_LEFT: Duration = Duration::from_millis(100);

impl Coordinator {
    /// Waits briefly and returns `true` if a member that is just joining may have caused `error`.
    pub(crate) async fn wait_for_join_retry(&self, error: &Error, deadline: Mono) -> bool {
        let deadline = self.inner.env.deadline(deadline);
        matches!(error.code, ErrorCode::QuorumUnavailable | ErrorCode::ReplicasFailed)
            && deadline.left() > MIN_TIME_LEFT
            && self.is_member_arriving(error)
            && deadline.pause(RETRY_DELAY).await
    }

    fn is_member_arriving(&self, error: &Error) -> bool {
        let Some(snapshot) = self.inner.layout_manager.snapshot() else { return false };
        if error.layout.is_some_and(|version| version > snapshot.newest().version()) {
            // The request was forwarded to an owner that learned of the change first.
            return true;
        }

        let up = self.inner.peers.up();
        let now = self.now();
        let oldest = &snapshot.chain.layouts()[0];
        let joiners =
            snapshot.newest().members().iter().filter(|member| oldest.member_by_store(member.store).is_none());
        joiners.filter_map(|member| up.get(member.store)).any(|status| now.since(status.since) < JOIN_GRACE)
    }
}
