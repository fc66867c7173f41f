//! Measures and publishes the members' [distances](crate::protocol::membership::proximity).

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;

use super::Peers;
use crate::protocol::membership::proximity::{Distances, Neighbourhood, RoundTrips};
use crate::protocol::types::StoreId;
use crate::protocol::types::sync::Mutex;

#[derive(Default)]
pub(super) struct DistanceTracker {
    round_trips: Mutex<RoundTrips>,
    distances: ArcSwap<Distances>,
}

impl DistanceTracker {
    pub(super) fn record(&self, peers: &Peers, store: StoreId, round_trip: Duration) {
        let Some(chain) = peers.inner.chain.load_full() else { return };
        let Some((me, member)) = chain.member(peers.hello().store).zip(chain.member(store)) else { return };

        let neighbourhood = match (member.region == me.region, member.zone == me.zone) {
            (true, true) => Neighbourhood::SameZone,
            (true, false) => Neighbourhood::SameRegion,
            (false, _) => Neighbourhood::OtherRegion,
        };

        let mut round_trips = self.round_trips.lock();
        if round_trips.record(member.store, neighbourhood, round_trip) {
            self.distances.store(Arc::new(round_trips.distances()));
        }
    }

    pub(super) fn shortest_round_trip(&self, store: StoreId) -> Option<Duration> {
        self.round_trips.lock().shortest(store)
    }

    pub(super) fn forget(&self, store: StoreId) {
        let mut round_trips = self.round_trips.lock();
        round_trips.forget(store);
        self.distances.store(Arc::new(round_trips.distances()));
    }
}

impl Peers {
    pub(crate) fn distances(&self) -> Arc<Distances> {
        self.inner.distances.distances.load_full()
    }

    /// Returns the duration of the latest answered heartbeat to a member.
    pub(crate) fn round_trip(&self, store: StoreId) -> Option<Duration> {
        self.inner.distances.round_trips.lock().latest(store)
    }
}
