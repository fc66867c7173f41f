//! Notices a peer that has stopped answering, long before the failure detector or the degradation monitor can.
//!
//! An overloaded peer answers late, but keeps answering. A silent one answers nothing, so a request that goes to another
//! replica in its place adds no load to the cluster.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::{Peers, Rank};
use crate::platform::transport::messages::rpc::NamedRpc;
use crate::protocol::types::StoreId;

/// Time without any reply after which a peer counts as silent, beyond two round trips.
pub(crate) const SILENT_AFTER: Duration = Duration::from_millis(50);
/// A ping may delay a write by this round trip, or by a thousandth of its timeout.
const CHEAP_ROUND_TRIP: Duration = Duration::from_millis(5);

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Ping {}

impl NamedRpc for Ping {
    const NAME: &'static str = "ping";
    type Reply = ();
}

/// A view of the times at which the peers last answered this node's requests.
#[derive(Clone, Copy)]
pub(crate) struct Silence<'a>(pub(crate) &'a Peers);

impl Silence<'_> {
    /// Returns the time for which `peer` may stay without a reply.
    pub(crate) fn limit(self, peer: StoreId) -> Duration {
        SILENT_AFTER + 2 * self.0.round_trip(peer).unwrap_or_default()
    }

    fn has_just_replied(self, peer: StoreId) -> bool {
        self.age_of_last_reply(peer).is_some_and(|age| age < SILENT_AFTER || age < self.limit(peer))
    }

    pub(crate) fn age_of_last_reply(self, peer: StoreId) -> Option<Duration> {
        let last = self.0.inner.last_replies.lock().get(&peer).copied();
        last.map(|last| self.0.inner.env.clock.now().since(last))
    }

    /// Returns whether `peer` is silent, given that it has left a request unanswered for `waited`.
    pub(crate) fn is_silent(self, peer: StoreId, waited: Duration) -> bool {
        waited >= self.limit(peer) && !self.has_just_replied(peer) && peer != self.0.hello().store
    }

    /// Waits until `peer`, which has just been sent a request, is silent and misses a ping. The request itself may be
    /// waiting for a lock or for other replicas.
    pub(crate) async fn until_silent(self, peer: StoreId) {
        loop {
            self.0.inner.env.clock.sleep(self.limit(peer)).await;
            if !self.has_just_replied(peer) && !self.answers_ping(peer, self.limit(peer)).await {
                return;
            }
        }
    }

    async fn answers_ping(self, peer: StoreId, timeout: Duration) -> bool {
        // A refusal is an answer too.
        let _ = self.0.call(peer, &Ping {}, timeout).await;
        self.has_just_replied(peer)
    }

    pub(crate) async fn until_down(self, peer: StoreId) {
        let mut changes = self.0.watch();
        while self.0.up().is_up(peer) && changes.changed().await.is_ok() {}
    }

    /// Moves the first healthy owner that is answering to the front. A write that has been sent to a silent owner cannot
    /// be taken back, so an owner that has not just replied gets a ping first.
    pub(crate) async fn prefer_responsive(self, owners: &mut [StoreId], timeout: Duration) {
        let [first, _, ..] = *owners else { return };
        let is_cheap = |round_trip| round_trip <= CHEAP_ROUND_TRIP.max(timeout / 1000);
        let is_near = || self.0.inner.distances.shortest_round_trip(first).is_some_and(is_cheap);
        if self.is_responsive(first) || !is_near() {
            return;
        }

        let up = self.0.up();
        let healthy = owners.iter().take_while(|owner| up.rank(**owner) == Rank::Healthy).count();
        if healthy > 1
            && let Ok(Some(at)) =
                self.0.inner.env.timeout(timeout / 2, Box::pin(self.ping(&owners[..healthy], timeout))).await
        {
            owners[..=at].rotate_right(1);
        }
    }

    fn is_responsive(self, owner: StoreId) -> bool {
        self.has_just_replied(owner) || owner == self.0.hello().store
    }

    /// Pings one more owner whenever the earlier ones are silent, and returns the index of the first that answers.
    async fn ping(self, owners: &[StoreId], timeout: Duration) -> Option<usize> {
        let mut pings = FuturesUnordered::new();
        for (index, &owner) in owners.iter().enumerate() {
            if self.is_responsive(owner) {
                return Some(index);
            }

            pings.push(async move { self.answers_ping(owner, timeout).await.then_some(index) });
            if let Ok(Some(Some(answered))) = self.0.inner.env.timeout(self.limit(owner), pings.next()).await {
                return Some(answered);
            }
        }
        None
    }
}
