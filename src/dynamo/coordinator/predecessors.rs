//! Reads the [`ConflictLog`] of any replica, and serves this node's.

use std::time::Duration;

use super::object_route::ObjectRoute;
use super::state::Coordinator;
use crate::dynamo::replica::{ConflictLog, Predecessors, VersionedWrite};
use crate::platform::transport::messages::predecessors::{PredecessorsReply, QueryPredecessors};
use crate::protocol::causality::{Dot, TimestampLease, VersionVector, decode_vector, encode_vector};
use crate::protocol::types::{ActorId, Mono, Stamp, StoreId};

/// Registers the handler for other coordinators' queries.
pub(crate) fn serve(coordinator: &Coordinator) {
    coordinator.inner.peers.register(coordinator.clone(), |this, _, query| std::future::ready(answer(&this, &query)));
}

fn answer(coordinator: &Coordinator, query: &QueryPredecessors) -> PredecessorsReply {
    let inner = &coordinator.inner;
    let write = Dot::new(ActorId(query.actor), Stamp(query.stamp));
    match ConflictLog::of(&inner.replica).predecessors(&query.storage_key, write, inner.env.clock.now()) {
        Predecessors::CoveredBy(context) => {
            PredecessorsReply { context: Some(encode_vector(&context)), none_within_us: 0 }
        }
        Predecessors::NoneWithin(time) => PredecessorsReply { context: None, none_within_us: time.as_micros() as u64 },
    }
}

/// A query for the predecessors of a write that this node coordinates.
pub(super) struct PredecessorQuery<'a> {
    pub(super) coordinator: &'a Coordinator,
    pub(super) located: &'a ObjectRoute,
    pub(super) write: &'a VersionedWrite,
    pub(super) began: Mono,
    pub(super) deadline: Mono,
}

impl PredecessorQuery<'_> {
    /// Returns a context that covers the siblings which `owner` had before the write, and no successor of the write.
    /// Returns `None` if the owner does not answer, or has restarted or evicted the entry since the write began.
    pub(super) async fn send(&self, owner: StoreId) -> Option<VersionVector> {
        let inner = &self.coordinator.inner;
        let storage_key = self.located.place.stored.clone();
        let query = QueryPredecessors { storage_key, actor: self.write.dot.actor.0, stamp: self.write.dot.stamp.0 };

        let reply = if owner == inner.me {
            answer(self.coordinator, &query)
        } else {
            let budget = self.deadline.since(inner.env.clock.now());
            inner.peers.traced(self.located.trace).send(owner, &query, budget).await.ok()?
        };

        match reply.context {
            Some(context) => decode_vector(&context).ok(),
            None => (self.max_age()? < Duration::from_micros(reply.none_within_us)).then(VersionVector::new),
        }
    }

    /// Returns the longest time that can have passed since the write got its version, if that is known.
    fn max_age(&self) -> Option<Duration> {
        let inner = &self.coordinator.inner;
        if !self.write.replayed {
            return Some(inner.env.clock.now().since(self.began));
        }
        // A timestamp can be this far ahead of this node's clock.
        let latest = inner.env.clock.wall() + TimestampLease::AHEAD + 2 * inner.replica.max_clock_drift();
        latest.0.checked_sub(self.write.dot.stamp.wall().0).map(Duration::from_millis)
    }
}
