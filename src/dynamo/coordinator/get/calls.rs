//! A read's requests to the local replica and to peers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::dynamo::coordinator::object_route::ObjectRoute;
use crate::dynamo::coordinator::record_memory::RecordPermit;
use crate::dynamo::coordinator::replies::{is_layout_mismatch, reply_of_call, reply_of_read};
use crate::dynamo::coordinator::state::Coordinator;
use crate::platform::env::BoxFuture;
use crate::platform::request::Step;
use crate::platform::transport::messages::Read;
use crate::protocol::gc::Epoch;
use crate::protocol::quorum::ReplicaReply;
use crate::protocol::types::{Digest, StoreId};

/// The outcome of one asynchronous step of a read.
pub(super) enum Event {
    Replied(StoreId, ReplicaReply, GcEpochs),
    Loaded(LocalReply),
    Repaired(StoreId, bool),
    /// The replica rejected a read repair because it has sealed a GC epoch since the data was read.
    Sealed(StoreId),
}

/// The GC epoch under which a reply was read, and the epoch that its replica has sealed.
#[derive(Clone, Copy, Debug)]
pub(super) struct GcEpochs {
    pub(super) epoch: Epoch,
    pub(super) sealed: Epoch,
}

/// The neutral value for combining epochs. Used before the first reply and for replies without data.
pub(super) const NO_EPOCHS: GcEpochs = GcEpochs { epoch: Epoch(u64::MAX), sealed: Epoch::FIRST };

impl GcEpochs {
    pub(super) fn combine(self, other: Self) -> Self {
        Self { epoch: self.epoch.min(other.epoch), sealed: self.sealed.max(other.sealed) }
    }

    /// Returns whether one reply predates another replica's GC seal, and so may contain a value whose tombstone is
    /// gone.
    pub(super) const fn spans_seal(self) -> bool {
        self.epoch.0 < self.sealed.0
    }
}

/// The local replica's reply, with the reservation for its record.
pub(super) struct LocalReply {
    pub(super) reply: ReplicaReply,
    pub(super) epochs: GcEpochs,
    pub(super) memory: RecordPermit,
}

/// Reads the local copy, unless that would block.
pub(super) fn read_local(coordinator: &Coordinator, located: &ObjectRoute) -> Option<LocalReply> {
    if let Err(error) = coordinator.validate_local_read(located) {
        let reply = reply_of_read(Err(error), None);
        return Some(LocalReply { reply, epochs: NO_EPOCHS, memory: RecordPermit::default() });
    }

    let place = &located.place;
    let replica = &coordinator.inner.replica;
    // Order matters: take the epoch before reading the record, and the sealed epoch after.
    let epoch = replica.gc().epoch(place.partition);
    let (found, digest) = replica.read_cached_with_digest(place)?;
    let epochs = GcEpochs { epoch, sealed: replica.gc().sealed_for(place.partition, &place.stored) };
    let memory = coordinator.inner.read_memory.local.try_keep(&found)?;

    let was_read = found.is_ok();
    match reply_of_read(found, digest) {
        // `load_local` reads an undecodable record again and quarantines it.
        ReplicaReply::NoVote(_) if was_read => None,
        reply => Some(LocalReply { reply, epochs, memory }),
    }
}

/// Reads the local copy after [`read_local`] could not.
pub(super) fn load_local(coordinator: &Coordinator, located: &ObjectRoute) -> BoxFuture<'static, Event> {
    let inner = Arc::clone(&coordinator.inner);
    let place = located.place.clone();
    let validation = coordinator.validate_local_read(located);

    Box::pin(async move {
        let replica = &inner.replica;
        let epoch = replica.gc().epoch(place.partition);
        let (found, memory) = match validation {
            Ok(()) => inner.read_memory.local.load(|| replica.read_after_miss(place.clone())).await,
            Err(error) => (Err(error), RecordPermit::default()),
        };

        let epochs = GcEpochs { epoch, sealed: replica.gc().sealed_for(place.partition, &place.stored) };
        let was_read = found.is_ok();
        let reply = reply_of_read(found, None);
        if was_read && matches!(reply, ReplicaReply::NoVote(_)) {
            replica.quarantine_key(place).await;
        }

        Event::Loaded(LocalReply { reply, epochs, memory })
    })
}

/// Asks a peer for its copy, unless that has the digest `have`. A `hedge` step lasts until the reply.
pub(super) fn ask_peer(
    coordinator: &Coordinator,
    located: &ObjectRoute,
    to: StoreId,
    have: Option<Digest>,
    budget: Duration,
    hedge: Option<Step>,
) -> BoxFuture<'static, Event> {
    let have = have.map(|digest| Bytes::copy_from_slice(&digest.0));
    let read = Read::new(located.target(), have);
    let version = located.snapshot.read_version();
    let trace = hedge.as_ref().and_then(|hedge| Some(hedge.span.as_ref()?.trace)).or(located.trace);
    let coordinator = coordinator.clone();

    Box::pin(async move {
        let call = coordinator.inner.peers.traced(trace).call_in(to, read, version, Vec::new(), budget);
        let reply = call.await;
        if let Some(hedge) = hedge {
            hedge.end(coordinator.now());
        }

        let epochs =
            reply.as_ref().map_or(NO_EPOCHS, |copy| GcEpochs { epoch: Epoch(copy.epoch), sealed: Epoch(copy.sealed) });
        if matches!(&reply, Err(error) if error.refusal().is_some_and(is_layout_mismatch)) {
            coordinator.sync_layouts_with(to).await;
        }
        Event::Replied(to, reply_of_call(reply), epochs)
    })
}
