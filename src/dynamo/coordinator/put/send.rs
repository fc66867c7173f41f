//! Sends a write to owners and fallbacks, and stores hints for owners that missed it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tracing::debug;

use super::task::{Event, WriteTask};
use crate::dynamo::coordinator::late_acks::MAX_LATE_ACK_WAIT;
use crate::dynamo::coordinator::object_route::ObjectRoute;
use crate::dynamo::coordinator::pending::Pending;
use crate::dynamo::coordinator::relay::RelayStep;
use crate::dynamo::coordinator::replies::{
    classify_call_error, classify_refusal, classify_replica_error, is_layout_mismatch,
};
use crate::dynamo::coordinator::state::{Coordinator, Inner, time_left};
use crate::dynamo::replica::{
    MergeCause, MergeRequest, Place, ReplicaError, ValueHintRequest, VersionedWrite, name_of,
};
use crate::platform::env::BoxFuture;
use crate::platform::transport::CallError;
use crate::platform::transport::messages::{
    RefusalCode, Reply, ReplyBody, RequestBody, StoreHintRequest, Write, WriteAck,
};
use crate::protocol::causality::{Dot, decode_head, decode_object};
use crate::protocol::gc::Epoch;
use crate::protocol::pacing::Backoff;
use crate::protocol::quorum::{NoVote, PutAction, PutCore};
use crate::protocol::types::{Digest, StoreId, TraceId};

/// Maximum number of times to reread and resend a write that a replica rejects because of a GC seal.
const MAX_GC_RESENDS: usize = 3;

/// Backoff for storing a hint while the storage queue is full.
const HINT_BACKOFF: Backoff = Backoff { base: Duration::from_millis(20), cap: Duration::from_secs(1) };

impl WriteTask {
    /// Sends the write to an owner: by way of a relay if it has a step in `relays`, and otherwise directly.
    pub(super) fn send(
        &self,
        to: StoreId,
        relays: &[RelayStep],
        core: &PutCore,
        coordinated: &VersionedWrite,
    ) -> BoxFuture<'static, Event> {
        let inner = &self.coordinator.inner;
        let flush = self.must_flush(to, core);
        if to == inner.me {
            return self.write_to_local_replica(coordinated, flush);
        }

        let call = OwnerCall {
            coordinator: self.coordinator.clone(),
            located: Arc::clone(&self.located),
            to,
            flush,
            budget: time_left(self.deadline, inner.env.clock.now()) + MAX_LATE_ACK_WAIT,
            trace: self.plan.trace,
        };
        let VersionedWrite { epoch, dot, .. } = *coordinated;
        let record = coordinated.record.clone();

        if let Some(step) = relays.iter().find(|step| step.owner == to) {
            let relayed = self.coordinator.send_relayed(&self.located, step, call.message(record, epoch), call.budget);
            return Box::pin(async move { call.handle_reply(relayed.await, dot).await });
        }

        Box::pin(async move {
            match call.send(record, epoch).await {
                Ok(Reply { tell: Some(ReplyBody::Written(ack)), .. }) => call.acked(ack, false),
                // Boxed, so that the usual write does not allocate and copy the state for failures.
                reply => Box::pin(call.handle_reply(reply, dot)).await,
            }
        })
    }

    /// Applies the write to the local replica again after a layout change, as for any other owner.
    fn write_to_local_replica(&self, coordinated: &VersionedWrite, flush: bool) -> BoxFuture<'static, Event> {
        let rules = self.located.rules;
        let class = self.located.class;
        let place = self.located.place.clone();
        let dot = coordinated.dot;
        let minted = coordinated.record.clone();
        let cause = MergeCause::Written;
        let epoch = coordinated.epoch;
        let coordinator = self.coordinator.clone();
        let validation = self.coordinator.validate_local_write(&self.located);

        Box::pin(async move {
            let inner = &coordinator.inner;
            let from = inner.me;
            let Some(layouts) = validation else { return Event::Failed { from, why: NoVote::Refused } };

            let merge = |record, epoch| {
                let place = place.clone();
                inner.replica.merge_and_compare(MergeRequest { place, record, rules, class, flush, cause, epoch })
            };
            let mut merged = merge(minted, epoch).await;
            let mut resent_unseen = false;
            if let Err(ReplicaError::TooOld(_)) = merged
                && let Some((record, epoch)) = coordinator.reread_for_resend(&place, dot).await
            {
                resent_unseen = coordinator.carries_unseen(&record, dot);
                merged = merge(record, epoch).await;
            }

            match merged {
                Ok(stored) => Event::Acked {
                    from,
                    layouts,
                    flushed: stored.flushed,
                    has_unseen: resent_unseen || stored.has_unseen,
                },
                Err(error) => Event::Failed { from, why: classify_replica_error(&error) },
            }
        })
    }

    /// Sends the write to a fallback as a hint. If the fallback has since drained its hints for a GC round, resends the
    /// current local record.
    pub(super) fn send_hint(
        &self,
        action: PutAction,
        core: &PutCore,
        pending: &mut Pending<Event>,
        coordinated: &VersionedWrite,
    ) {
        let PutAction::Hint { to, owner, layouts } = action else { return };
        let coordinator = self.coordinator.clone();
        let flush = self.must_flush(to, core);
        let VersionedWrite { record, epoch, dot, .. } = coordinated;
        let record = record.clone();
        let epoch = *epoch;
        let dot = *dot;
        let place = self.located.place.clone();
        let rules = self.located.rules;
        if to == coordinator.inner.me {
            pending.push(Box::pin(async move {
                let replica = &coordinator.inner.replica;
                let keep = |record, Epoch(epoch)| {
                    let sealed = replica.highest_known_sealed(place.partition);
                    let place = place.clone();
                    replica.store_value_hint(ValueHintRequest {
                        place,
                        owner,
                        record,
                        epoch,
                        sealed,
                        rules,
                        flush,
                        since: None,
                    })
                };
                let mut kept = keep(record, epoch).await;
                if let Err(ReplicaError::TooOld(_)) = kept
                    && let Some((record, epoch)) = coordinator.reread_for_resend(&place, dot).await
                {
                    kept = keep(record, epoch).await;
                }
                match kept {
                    Ok(flushed) => Event::FallbackAcked { from: to, layouts, flushed },
                    Err(error) => Event::FallbackFailed {
                        from: to,
                        why: classify_replica_error(&error),
                        because_of_layouts: false,
                    },
                }
            }));
            return;
        }
        let budget = time_left(self.deadline, coordinator.inner.env.clock.now()) + MAX_LATE_ACK_WAIT;
        let version = self.located.version();
        let older = self.located.older_versions();
        let keep = self.located.hint_request(
            owner,
            record,
            epoch,
            coordinator.inner.replica.highest_known_sealed(place.partition),
            flush,
        );
        let again = StoreHintRequest { record: Bytes::new(), ..keep.clone() };
        let peers = coordinator.inner.peers.traced(self.plan.trace);
        let call = peers.call_in(to, RequestBody::Keep(keep), version, older.clone(), budget);
        pending.push(Box::pin(async move {
            let not_kept = |why, because_of_layouts| Event::FallbackFailed { from: to, why, because_of_layouts };
            let mut reply = call.await;
            for _ in 0..MAX_GC_RESENDS {
                if !is_rejected_by_gc_seal(&reply) {
                    break;
                }
                let Some((record, Epoch(epoch))) = coordinator.reread_for_resend(&place, dot).await else { break };
                let keep = StoreHintRequest { record, epoch, ..again.clone() };
                reply = peers.call_in(to, RequestBody::Keep(keep), version, older.clone(), budget).await;
            }
            match reply {
                Ok(reply) => match reply.into_body() {
                    Some(ReplyBody::Written(written)) => {
                        Event::FallbackAcked { from: to, layouts: written.layouts, flushed: written.flushed }
                    }
                    Some(ReplyBody::Refused(refused)) if is_layout_mismatch(refused.why()) => {
                        coordinator.sync_layouts_with(to).await;
                        not_kept(NoVote::Refused, true)
                    }
                    Some(ReplyBody::Refused(refused)) => not_kept(classify_refusal(refused.why()), false),
                    _ => not_kept(NoVote::Failed, false),
                },
                Err(error) => not_kept(classify_call_error(&error), false),
            }
        }));
    }

    /// Fetches layout state from a replica whose ack omitted a layout that is still live here. The coordinator then
    /// drops that layout too, or retries as after a layout mismatch.
    pub(super) fn sync_after_partial_ack(&self, from: StoreId) -> BoxFuture<'static, Event> {
        let coordinator = self.coordinator.clone();
        let snapshot = Arc::clone(&self.located.snapshot);
        Box::pin(async move {
            if !coordinator.layouts_changed(&snapshot) {
                coordinator.sync_layouts_with(from).await;
            }
            Event::LayoutMismatch { from }
        })
    }

    /// Returns whether `to` must flush before acknowledging, regardless of its own flush policy.
    fn must_flush(&self, to: StoreId, core: &PutCore) -> bool {
        let me = self.coordinator.inner.me;
        if to == me { self.plan.durable > 0 } else { core.needs_remote_flush(me) }
    }
}

/// The replication of a write to one other owner.
struct OwnerCall {
    coordinator: Coordinator,
    located: Arc<ObjectRoute>,
    to: StoreId,
    flush: bool,
    budget: Duration,
    trace: Option<TraceId>,
}

impl OwnerCall {
    fn message(&self, record: Bytes, Epoch(epoch): Epoch) -> Write {
        Write { target: self.located.target(), record, epoch, flush: self.flush, repair: false }
    }

    fn send(&self, record: Bytes, epoch: Epoch) -> impl Future<Output = Result<Reply, CallError>> + use<> {
        let body = RequestBody::Write(self.message(record, epoch));
        let peers = self.coordinator.inner.peers.traced(self.trace);
        peers.call_in(self.to, body, self.located.version(), self.located.older_versions(), self.budget)
    }

    fn acked(&self, ack: WriteAck, resent_unseen: bool) -> Event {
        let has_unseen = resent_unseen || ack.has_unseen();
        Event::Acked { from: self.to, has_unseen, layouts: ack.layouts, flushed: ack.flushed }
    }

    /// Converts the owner's reply to the write with `dot`, after any resends or layout fetch that it calls for.
    async fn handle_reply(&self, mut reply: Result<Reply, CallError>, dot: Dot) -> Event {
        let mut resent_unseen = false;
        for _ in 0..MAX_GC_RESENDS {
            if !is_rejected_by_gc_seal(&reply) {
                break;
            }
            // The replica has sealed a GC epoch since the record was read. Resend the current record.
            let Some((record, epoch)) = self.coordinator.reread_for_resend(&self.located.place, dot).await else {
                break;
            };
            resent_unseen = self.coordinator.carries_unseen(&record, dot);
            reply = self.send(record, epoch).await;
        }

        let from = self.to;
        match reply.map(Reply::into_body) {
            Ok(Some(ReplyBody::Written(ack))) => self.acked(ack, resent_unseen),
            Ok(Some(ReplyBody::Refused(refused))) if is_layout_mismatch(refused.why()) => {
                self.coordinator.sync_layouts_with(from).await;
                Event::LayoutMismatch { from }
            }
            Ok(Some(ReplyBody::Refused(refused))) => Event::Failed { from, why: classify_refusal(refused.why()) },
            Ok(_) => Event::Failed { from, why: NoVote::Failed },
            Err(error) => Event::Failed { from, why: classify_call_error(&error) },
        }
    }
}

impl Coordinator {
    /// Rereads the local record and its GC epoch, to resend a write that was rejected because of a GC seal. Returns
    /// `None` unless the record covers `dot`: the commit may have failed, or the key may have been deleted and
    /// collected.
    pub(super) async fn reread_for_resend(&self, place: &Place, dot: Dot) -> Option<(Bytes, Epoch)> {
        let Inner { replica, layout_manager, .. } = &*self.inner;
        let id = name_of(&place.stored)?.0;
        let snapshot = layout_manager.snapshot()?;
        let owns = snapshot.can_coordinate(place.partition, &id.bucket);
        let epoch = if owns { replica.epoch(place.partition) } else { replica.unowned_epoch(place.partition) };

        let record = replica.read_for_recovery(place.clone()).await.ok()??;
        let covers = decode_head(&record).is_ok_and(|head| head.context.covers(dot));
        covers.then_some((record, epoch))
    }

    /// Returns whether a reread record has a sibling that the write with `dot` may not have seen. An owner compares its
    /// copy with the record that it receives, so its ack does not report that sibling.
    fn carries_unseen(&self, record: &Bytes, dot: Dot) -> bool {
        let now = || self.inner.peers.clock().now().estimate();
        decode_object(record.clone()).is_ok_and(|object| object.has_unseen(|other| other == dot, now))
    }

    /// Stores hints for owners that missed a write, retrying while the storage queue is full. The write keeps its
    /// in-flight slot meanwhile, which bounds the number of waiters.
    pub(crate) async fn store_hints(self, place: Place, revision: Digest, targets: Vec<StoreId>) {
        let Inner { env, replica, .. } = &*self.inner;
        let mut attempt = 0;
        while !targets.is_empty() {
            match replica.store_reference_hints(place.clone(), revision, targets.clone()).await {
                Err(ReplicaError::Overloaded) => env.clock.sleep(HINT_BACKOFF.delay(attempt, env.entropy.u64())).await,
                Err(error) => {
                    return debug!(fault = %error, "could not store a hint for a replica; anti-entropy will repair it");
                }
                Ok(()) => return,
            }
            attempt += 1;
        }
    }
}

/// Returns whether the replica rejected the record because it predates a sealed GC epoch.
fn is_rejected_by_gc_seal<E>(reply: &Result<Reply, E>) -> bool {
    let sealed = |body: &ReplyBody| matches!(body, ReplyBody::Refused(refused) if refused.why() == RefusalCode::Sealed);
    reply.as_ref().is_ok_and(|reply| reply.body().is_some_and(sealed))
}
