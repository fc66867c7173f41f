//! Serves this node's [`ConflictLog`] to the coordinators of second rounds.

use super::state::Coordinator;
use crate::dynamo::replica::{ConflictLog, Predecessors};
use crate::platform::transport::messages::writes::{PredecessorsReply, QueryPredecessors};
use crate::protocol::causality::{Dot, encode_vector};
use crate::protocol::types::{ActorId, Stamp};

/// Registers the handler for other coordinators' queries.
pub(crate) fn serve(coordinator: &Coordinator) {
    coordinator.inner.peers.register(coordinator.clone(), |this, _, query| std::future::ready(answer(&this, &query)));
}

pub(super) fn answer(coordinator: &Coordinator, query: &QueryPredecessors) -> PredecessorsReply {
    let inner = &coordinator.inner;
    let write = Dot::new(ActorId(query.actor), Stamp(query.stamp));
    match ConflictLog::of(&inner.replica).predecessors(&query.storage_key, write, inner.env.clock.now()) {
        Predecessors::CoveredBy(context) => {
            PredecessorsReply { context: Some(encode_vector(&context)), none_within_us: 0 }
        }
        Predecessors::NoneWithin(time) => PredecessorsReply { context: None, none_within_us: time.as_micros() as u64 },
    }
}
