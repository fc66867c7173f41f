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
use crate::dynamo::coordinator::replies::{classify_call_error, classify_replica_error, is_layout_mismatch};
use crate::dynamo::coordinator::state::{Coordinator, Inner};
use crate::dynamo::replica::{MergeCause, MergeRequest, Place, ReplicaError, VersionedWrite, name_of};
use crate::platform::env::BoxFuture;
use crate::platform::transport::RpcError;
use crate::platform::transport::messages::{RefusalCode, Write, WriteAck};
use crate::protocol::causality::{Dot, decode_head, decode_object};
use crate::protocol::gc::Epoch;
use crate::protocol::pacing::Backoff;
use crate::protocol::quorum::{NoVote, PutAction, PutCore};
use crate::protocol::types::{Digest, StoreId};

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
        versioned: &VersionedWrite,
    ) -> BoxFuture<'static, Event> {
        let flush = self.must_flush(to, core);
        if to == self.coordinator.inner.me {
            return self.write_to_local_replica(versioned, flush);
        }

        let call = OwnerCall {
            coordinator: self.coordinator.clone(),
            located: Arc::clone(&self.located),
            to,
            flush,
            budget: self.call_budget(),
        };
        let VersionedWrite { epoch, dot, .. } = *versioned;
        let record = versioned.record.clone();

        if let Some(step) = relays.iter().find(|step| step.owner == to) {
            let relayed = self.coordinator.send_relayed(&self.located, step, call.message(record, epoch), call.budget);
            return Box::pin(async move { call.handle_reply(relayed.await, dot).await });
        }

        Box::pin(async move {
            match call.send(record, epoch).await {
                Ok(ack) => call.acked(ack, false),
                // Boxed, so that the usual write does not allocate and copy the state for failures.
                reply => Box::pin(call.handle_reply(reply, dot)).await,
            }
        })
    }

    /// Applies the write to the local replica again after a layout change, as for any other owner.
    fn write_to_local_replica(&self, versioned: &VersionedWrite, flush: bool) -> BoxFuture<'static, Event> {
        let VersionedWrite { dot, epoch, .. } = *versioned;
        let minted = versioned.record.clone();
        let coordinator = self.coordinator.clone();
        let located = Arc::clone(&self.located);
        let validation = self.coordinator.validate_local_write(&self.located);

        Box::pin(async move {
            let inner = &coordinator.inner;
            let from = inner.me;
            let Some(layouts) = validation else { return Event::Failed { from, why: NoVote::Refused } };

            let merge = |record, epoch| {
                let request =
                    MergeRequest { flush, cause: MergeCause::Written, ..located.repair_request(record, epoch) };
                inner.replica.merge_and_compare(request)
            };
            let mut merged = merge(minted, epoch).await;
            let mut resent_unseen = false;
            if let Err(ReplicaError::TooOld(_)) = merged
                && let Some((record, epoch)) = coordinator.reread_for_resend(&located.place, dot).await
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
        versioned: &VersionedWrite,
    ) {
        let PutAction::Hint { to, owner, layouts } = action else { return };
        let VersionedWrite { epoch, dot, .. } = *versioned;
        let record = versioned.record.clone();
        let flush = self.must_flush(to, core);
        let coordinator = self.coordinator.clone();
        let located = Arc::clone(&self.located);
        let not_kept = move |why, because_of_layouts| Event::FallbackFailed { from: to, why, because_of_layouts };

        if to == coordinator.inner.me {
            return pending.push(Box::pin(async move {
                let keep = |record, epoch| coordinator.store_local_hint(&located, owner, record, epoch, flush);
                let mut kept = keep(record, epoch).await;
                if let Err(ReplicaError::TooOld(_)) = kept
                    && let Some((record, epoch)) = coordinator.reread_for_resend(&located.place, dot).await
                {
                    kept = keep(record, epoch).await;
                }

                match kept {
                    Ok(flushed) => Event::FallbackAcked { from: to, layouts, flushed },
                    Err(error) => not_kept(classify_replica_error(&error), false),
                }
            }));
        }

        let budget = self.call_budget();
        let sealed = coordinator.inner.replica.gc().highest_known_sealed(located.place.partition);
        let send = move |coordinator: &Coordinator, located: &ObjectRoute, record, epoch| {
            let keep = located.hint_request(owner, record, epoch, sealed, flush);
            coordinator.call_replica(located, to, keep, budget)
        };
        let call = send(&coordinator, &located, record, epoch);
        pending.push(Box::pin(async move {
            let resend = |record, epoch| send(&coordinator, &located, record, epoch);
            match coordinator.resend_after_seal(&located.place, dot, call.await, resend).await {
                Ok(ack) => Event::FallbackAcked { from: to, layouts: ack.layouts, flushed: ack.flushed },
                Err(error) => {
                    let (why, because_of_layouts) = coordinator.classify_failure(to, &error).await;
                    not_kept(why, because_of_layouts)
                }
            }
        }));
    }

    /// Returns the time that a replica has for its ack, which is still of use after the response.
    fn call_budget(&self) -> Duration {
        self.coordinator.time_left(self.write.deadline()) + MAX_LATE_ACK_WAIT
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
        if to == me { self.write.durable > 0 } else { core.needs_remote_flush(me) }
    }
}

/// The replication of a write to one other owner.
struct OwnerCall {
    coordinator: Coordinator,
    located: Arc<ObjectRoute>,
    to: StoreId,
    flush: bool,
    budget: Duration,
}

impl OwnerCall {
    fn message(&self, record: Bytes, Epoch(epoch): Epoch) -> Write {
        Write { target: self.located.target(), record, epoch, flush: self.flush, repair: false }
    }

    fn send(&self, record: Bytes, epoch: Epoch) -> impl Future<Output = Result<WriteAck, RpcError>> + use<> {
        self.coordinator.call_replica(&self.located, self.to, self.message(record, epoch), self.budget)
    }

    fn acked(&self, ack: WriteAck, resent_unseen: bool) -> Event {
        let has_unseen = resent_unseen || ack.has_unseen();
        Event::Acked { from: self.to, has_unseen, layouts: ack.layouts, flushed: ack.flushed }
    }

    /// Converts the owner's reply to the write with `dot`, after any resends or layout fetch that it calls for.
    async fn handle_reply(&self, reply: Result<WriteAck, RpcError>, dot: Dot) -> Event {
        let mut resent_unseen = false;
        let resend = |record, epoch| {
            resent_unseen = self.coordinator.carries_unseen(&record, dot);
            self.send(record, epoch)
        };
        let error = match self.coordinator.resend_after_seal(&self.located.place, dot, reply, resend).await {
            Ok(ack) => return self.acked(ack, resent_unseen),
            Err(error) => error,
        };

        let from = self.to;
        let (why, because_of_layouts) = self.coordinator.classify_failure(from, &error).await;
        if because_of_layouts { Event::LayoutMismatch { from } } else { Event::Failed { from, why } }
    }
}

impl Coordinator {
    /// Resends the current record while a replica rejects the sent one as older than its GC seal. Returns the last reply.
    async fn resend_after_seal<F: Future<Output = Result<WriteAck, RpcError>>>(
        &self,
        place: &Place,
        dot: Dot,
        mut reply: Result<WriteAck, RpcError>,
        mut resend: impl FnMut(Bytes, Epoch) -> F,
    ) -> Result<WriteAck, RpcError> {
        for _ in 0..MAX_GC_RESENDS {
            if !matches!(&reply, Err(error) if error.refusal() == Some(RefusalCode::Sealed)) {
                break;
            }
            let Some((record, epoch)) = self.reread_for_resend(place, dot).await else { break };
            reply = resend(record, epoch).await;
        }
        reply
    }

    /// Returns why a reply is no ack, and whether the layouts differed. In that case, it has exchanged them.
    async fn classify_failure(&self, from: StoreId, error: &RpcError) -> (NoVote, bool) {
        let because_of_layouts = error.refusal().is_some_and(is_layout_mismatch);
        if because_of_layouts {
            self.sync_layouts_with(from).await;
        }
        (classify_call_error(error), because_of_layouts)
    }

    /// Rereads the local record and its GC epoch, to resend a write that was rejected because of a GC seal. Returns
    /// `None` unless the record covers `dot`: the commit may have failed, or the key may have been deleted and
    /// collected.
    pub(super) async fn reread_for_resend(&self, place: &Place, dot: Dot) -> Option<(Bytes, Epoch)> {
        let Inner { replica, layout_manager, .. } = &*self.inner;
        let id = name_of(&place.stored)?.0;
        let snapshot = layout_manager.snapshot()?;
        let owns = snapshot.can_coordinate(place.partition, &id.bucket);
        let epoch =
            if owns { replica.gc().epoch(place.partition) } else { replica.gc().unowned_epoch(place.partition) };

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
        if targets.is_empty() {
            return;
        }

        let Inner { env, replica, .. } = &*self.inner;
        let store = || replica.store_reference_hints(place.clone(), revision, targets.clone());
        let delay_after = |error: &_, failures| match error {
            ReplicaError::Overloaded => Some(env.backoff(HINT_BACKOFF, failures)),
            _ => None,
        };
        if let Err(error) = env.no_deadline().retry(store, delay_after).await {
            debug!(fault = %error, "could not store a hint for a replica; anti-entropy will repair it");
        }
    }
}
