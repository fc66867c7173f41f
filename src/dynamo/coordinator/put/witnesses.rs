//! The owners whose copies the second round of a write compares, and their substitutes (I-REPLACE).
//!
//! Any quorum of owners has every earlier write. So if one that has acknowledged the first round cannot be asked, the
//! coordinator sends its copy to the others, and compares the copies of the first quorum that stores it.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use crate::dynamo::coordinator::object_route::ObjectRoute;
use crate::dynamo::coordinator::operation::QuorumWrite;
use crate::dynamo::coordinator::predecessors;
use crate::dynamo::coordinator::state::Coordinator;
use crate::dynamo::peers::Silence;
use crate::dynamo::replica::VersionedWrite;
use crate::platform::transport::messages::Write;
use crate::platform::transport::messages::writes::QueryPredecessors;
use crate::protocol::causality::{TimestampLease, VersionVector, decode_vector};
use crate::protocol::gc::Epoch;
use crate::protocol::types::StoreId;

/// The owners of a key that this node has written.
#[derive(Clone, Copy)]
pub(super) struct Witnesses<'a> {
    pub(super) coordinator: &'a Coordinator,
    pub(super) located: &'a ObjectRoute,
    pub(super) write: &'a QuorumWrite,
    /// The version of the first round.
    pub(super) first: &'a VersionedWrite,
}

impl Witnesses<'_> {
    fn is_quorum(self, counts: impl Fn(StoreId) -> bool) -> bool {
        let requirement = self.coordinator.write_requirement(self.located, self.write.w);
        requirement.is_ok_and(|requirement| requirement.feasible(counts).is_ok())
    }

    fn is_up(self, owner: StoreId) -> bool {
        let inner = &self.coordinator.inner;
        owner == inner.me || inner.peers.up().is_up(owner)
    }

    /// Returns whether the owners that are up make a quorum without the `excluded` ones.
    pub(super) fn have_quorum_without(self, excluded: &[StoreId]) -> bool {
        self.is_quorum(|owner| self.is_up(owner) && !excluded.contains(&owner))
    }

    /// Waits for a request to `owner`. Gives up once that is down, or once it is silent if others can take its place.
    pub(super) async fn ask<T>(self, owner: StoreId, request: impl Future<Output = Option<T>>) -> Option<T> {
        let inner = &self.coordinator.inner;
        if owner == inner.me {
            return request.await;
        }

        let silence = Silence(&inner.peers);
        tokio::select! {
            biased;
            reply = request => reply,
            () = silence.until_down(owner) => None,
            () = silence.until_silent(owner), if self.have_quorum_without(&[owner]) => None,
        }
    }

    /// Sends the local copy, which has the write or a successor, to another owner. Returns `None` unless that stores it.
    pub(super) async fn send_local_copy(self, owner: StoreId) -> Option<()> {
        let Self { coordinator, located, write, first } = self;
        let (record, Epoch(epoch)) = coordinator.reread_for_resend(&located.place, first.dot).await?;
        let copy = Write { target: located.target(), record, epoch, flush: write.durable > 0, repair: true };

        coordinator.call_replica(located, owner, copy, coordinator.time_left(write.deadline())).await.ok().map(drop)
    }

    /// Returns a context that covers the siblings which `owner` had before the write, and no successor of the write.
    /// Returns `None` if the owner does not answer, or has restarted or evicted the entry since the write began.
    pub(super) async fn predecessors_at(self, owner: StoreId) -> Option<VersionVector> {
        let Self { coordinator, located, write, first } = self;
        let storage_key = located.place.stored.clone();
        let query = QueryPredecessors { storage_key, actor: first.dot.actor.0, stamp: first.dot.stamp.0 };
        let reply = if owner == coordinator.inner.me {
            predecessors::answer(coordinator, &query)
        } else {
            let budget = coordinator.time_left(write.deadline());
            coordinator.inner.peers.traced(located.trace).call(owner, &query, budget).await.ok()?
        };

        match reply.context {
            Some(context) => decode_vector(&context).ok(),
            None => (self.max_age()? < Duration::from_micros(reply.none_within_us)).then(VersionVector::new),
        }
    }

    /// Returns the longest time that can have passed since the write got its version, if that is known.
    fn max_age(self) -> Option<Duration> {
        if !self.first.replayed {
            return Some(self.coordinator.now().since(self.write.time.began));
        }

        // A timestamp can be this far ahead of this node's clock.
        let inner = &self.coordinator.inner;
        let latest = inner.env.clock.wall() + TimestampLease::AHEAD + 2 * inner.replica.max_clock_drift();
        latest.0.checked_sub(self.first.dot.stamp.wall().0).map(Duration::from_millis)
    }

    /// Returns a quorum without the `excluded` owners, whose members all have the write.
    pub(super) async fn substitutes(self, excluded: &[StoreId]) -> Option<Vec<StoreId>> {
        let me = self.coordinator.inner.me;
        let is_candidate = |owner: &StoreId| *owner != me && self.is_up(*owner) && !excluded.contains(owner);
        let send = |owner| async move { self.send_local_copy(owner).await.map(|()| owner) };
        let mut sends: FuturesUnordered<_> = self.located.stores().filter(is_candidate).map(send).collect();

        let mut quorum = vec![me];
        while !self.is_quorum(|owner| quorum.contains(&owner)) {
            quorum.extend(sends.next().await?);
        }
        Some(quorum)
    }
}
