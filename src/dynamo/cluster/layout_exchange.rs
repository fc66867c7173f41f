//! Fetches newer layouts and trackers from peers, and answers their fetches.

use std::time::Duration;

use tracing::{debug, warn};

use super::layout_adoption::AdoptChainError;
use super::layout_manager::{LayoutManager, POLL_INTERVAL};
use crate::platform::transport::messages::layouts::{Layouts, LayoutsReply, WireTracker};
use crate::platform::transport::{Hello, RpcError};
use crate::protocol::ring::{Chain, Tracker};
use crate::protocol::types::StoreId;

/// Timeout for fetching layouts from a peer.
const FETCH_TIMEOUT: Duration = Duration::from_millis(500);
/// Retention time of the record of the last fetch from each peer.
const FORGET_AFTER: Duration = Duration::from_secs(60);

impl LayoutManager {
    pub(super) async fn fetch_newer_layouts(self) {
        let mut ahead = self.inner.peers.ahead();
        loop {
            let reported = *ahead.borrow_and_update();
            if let Some(other) = reported
                && self.newest().is_some_and(|newest| newest.version() < other.head)
                && let Err(reason) = self.catch_up(other.store, other.head).await
            {
                warn!(store = %other.store, head = other.head, why = %reason, "failed to fetch a newer layout; retrying");
                if self.is_fleet() {
                    // The peer may be on another branch, whose versions this node will never reach.
                    self.inner.peers.forget_newer_layout();
                }
            }
            let _ = self.inner.env.timeout(POLL_INTERVAL, ahead.changed()).await;
        }
    }

    /// Returns the layouts and trackers to send to a node whose newest layout is `since`.
    #[must_use]
    pub(crate) fn layouts_since(&self, since: u64) -> LayoutsReply {
        let Some(snapshot) = self.snapshot() else { return LayoutsReply::default() };
        let trackers =
            snapshot.trackers.iter().map(|(store, tracker)| WireTracker::new(store, tracker.encode())).collect();
        LayoutsReply { chain: Some(snapshot.chain.since(since.max(1)).encode()), trackers }
    }

    /// Fetches and adopts a member's layouts, one fetch at a time. Skips the fetch if `head` is already known or a
    /// concurrent call has just queried that member.
    pub async fn catch_up(&self, from: StoreId, head: u64) -> Result<(), AdoptChainError> {
        let since = self.inner.env.clock.now();
        let mut last_fetch = self.inner.last_fetch.lock().await;
        let newest = self.newest_version();
        if newest >= head && head > 0 || last_fetch.get(&from).is_some_and(|at| *at >= since) {
            return Ok(());
        }

        last_fetch.retain(|_, at| since.since(*at) < FORGET_AFTER);
        last_fetch.insert(from, self.inner.env.clock.now());
        self.inner.metrics.layout.catch_ups.inc();

        let peers = &self.inner.peers;
        let request = Layouts { since: newest };
        let answer = match peers.address_of_unknown_member(from) {
            Some(address) => peers.call_address(&address, Some(from), &request, FETCH_TIMEOUT).await,
            None => peers.call_for_answer(from, &request, FETCH_TIMEOUT).await,
        };
        let reply = answer.map_err(RpcError::from).and_then(|answer| answer.reply);
        self.apply_layouts_reply(&reply.map_err(|error| AdoptChainError::Unheard(error.detail()))?).await
    }

    /// Tries to fetch the sender's layouts if they are newer. Call before validating its request.
    pub(crate) async fn catch_up_with_sender(&self, from: &Hello, head: u64) {
        let behind = self.borrow_snapshot().as_ref().is_some_and(|snapshot| {
            snapshot.newest().version() < head
                && from.cluster.is_none_or(|cluster| cluster == snapshot.newest().handshake_id())
        });
        if behind && let Err(reason) = Box::pin(self.catch_up(from.store, head)).await {
            debug!(name = from.name, head, why = %reason, "failed to fetch newer layouts from the sender of a request");
        }
    }

    /// Merges the layout history and trackers in a peer's reply.
    async fn apply_layouts_reply(&self, reply: &LayoutsReply) -> Result<(), AdoptChainError> {
        let readable = |reported: &WireTracker| {
            Some((StoreId::from_slice(&reported.store)?, Tracker::decode(&reported.tracker).ok()?))
        };
        let reported: Vec<(StoreId, Tracker)> = reply.trackers.iter().filter_map(readable).collect();
        // Check this node's own tracker first, so that a rollback is detected before it votes under the new layouts.
        self.merge_trackers(reported.iter().filter(|(store, _)| *store == self.inner.me).cloned()).await;
        if let Some(chain) = &reply.chain {
            self.merge_chain(&Chain::decode(chain)?).await?;
        }
        self.merge_trackers(reported).await;
        Ok(())
    }
}
