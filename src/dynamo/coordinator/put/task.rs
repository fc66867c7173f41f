//! The state of a write's background task, and its response to the client.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::unseen::Unseen;
use crate::dynamo::cluster::QuorumGuard;
use crate::dynamo::coordinator::object_route::ObjectRoute;
use crate::dynamo::coordinator::operation::{CoordinatedWrite, WritePlan};
use crate::dynamo::coordinator::state::{Coordinator, IdempotencyClaim};
use crate::dynamo::replica::VersionedWrite;
use crate::kv::{Counted, Error, ErrorCode, Outcome};
use crate::protocol::causality::{Dot, ExpiryChange, Object};
use crate::protocol::quorum::{NoVote, PutAction, PutCore, PutFailure};
use crate::protocol::types::{Mono, StoreId, Wall};

/// The outcome of one asynchronous step of a write.
pub(super) enum Event {
    Acked {
        from: StoreId,
        layouts: Vec<u64>,
        flushed: bool,
        /// Whether the owner has a sibling that the write had not seen.
        has_unseen: bool,
    },
    Failed {
        from: StoreId,
        why: NoVote,
    },
    /// An owner reported a layout mismatch. Any newer layout state has already been fetched from it.
    LayoutMismatch {
        from: StoreId,
    },
    /// The backoff after a layout mismatch has elapsed.
    RetryDue {
        from: StoreId,
    },
    /// The coordinator has stored hints for these owners.
    Hinted(Vec<StoreId>),
    /// A fallback stored the write as a hint.
    FallbackAcked {
        from: StoreId,
        layouts: Vec<u64>,
        flushed: bool,
    },
    /// A fallback did not store the hint.
    FallbackFailed {
        from: StoreId,
        why: NoVote,
        because_of_layouts: bool,
    },
}

/// A write that has its quorum.
pub(super) struct Acknowledged {
    pub(super) wrote: CoordinatedWrite,
    pub(super) unseen: Option<Box<Unseen>>,
}

/// A write that has been submitted to the local replica.
pub(super) struct WriteTask {
    pub(super) coordinator: Coordinator,
    pub(super) located: Arc<ObjectRoute>,
    pub(super) plan: WritePlan,
    pub(super) expiry: ExpiryChange,
    /// The owner for which this node acts as fallback, if any.
    pub(super) fallback_for: Option<StoreId>,
    pub(super) began: Mono,
    pub(super) deadline: Mono,
    /// The response channel, and a guard that registers the quorum as open until the response is sent.
    pub(super) answer: Option<(oneshot::Sender<Result<Acknowledged, Error>>, QuorumGuard)>,
    pub(super) idempotency_claim: Option<IdempotencyClaim>,
    /// The time from which the response includes an explain trace.
    pub(super) explain_from: Option<Mono>,
    /// Number of layout mismatches per owner that did not lead to a newer layout.
    pub(super) layout_retries: Vec<(StoreId, u32)>,
    /// The owners that were sent the write again because they had returned.
    pub(super) resent: Vec<StoreId>,
    /// The owners whose acks showed siblings that a blind delete or overwrite had not seen, or an expiry that conflicts
    /// with that of an update.
    pub(super) differing: Vec<StoreId>,
}

impl WriteTask {
    pub(super) fn finish(&mut self, action: PutAction, core: &PutCore, coordinated: &VersionedWrite) {
        // From now on, a duplicate request finds its ID in the object.
        self.idempotency_claim = None;

        let inner = &self.coordinator.inner;
        let is_due = |from: Mono| from <= inner.env.clock.now();
        let recorder = core.recorder().filter(|_| self.explain_from.is_some_and(is_due));
        let explain = recorder.map(|recorder| recorder.explain(|store| self.located.describe(store)));

        let result = match action {
            PutAction::Answer(counted) => {
                let siblings = if coordinated.object.is_mergeable() { 1 } else { coordinated.object.siblings().len() };
                if coordinated.replayed {
                    inner.metrics.quorum.replays.inc();
                }
                if siblings > 1 {
                    inner.metrics.quorum.sibling_writes.inc();
                }
                let expires_at = if self.expiry == ExpiryChange::Touch {
                    coordinated.object.expiry_after_touch()
                } else {
                    expiry_of(&coordinated.object, coordinated.dot)
                };
                Ok(CoordinatedWrite {
                    object: self.plan.return_body.then(|| coordinated.object.clone()),
                    context: coordinated.object.context().clone(),
                    generation: self.located.generation,
                    digest: coordinated.digest,
                    siblings: u32::try_from(siblings).unwrap_or(u32::MAX),
                    alone: is_only_sibling(&coordinated.object, coordinated.dot),
                    expires_at,
                    replayed: coordinated.replayed,
                    counted,
                    explain,
                })
            }
            PutAction::Fail { why, counted } => {
                inner.metrics.quorum.unknown_writes.inc();
                let Counted { answered, needed, n, layout, .. } = counted;
                let waited = match why {
                    PutFailure::DeadlinePassed => format!("in {:?}", self.plan.timeout),
                    PutFailure::TooFewAcks => "and too few others are available".to_owned(),
                };
                let detail = format!(
                    "{answered} of {needed} replicas acknowledged {waited}; the write may still have been \
                     applied"
                );
                let mut error = Error::new(ErrorCode::WriteTimeout, Outcome::Unknown, detail);
                error.required = Some(needed);
                error.answered = Some(answered);
                error.n = Some(n);
                error.layout = Some(layout);
                self.located.report_replicas(&mut error, core.states());
                error.explain = explain.map(Box::new);
                Err(error)
            }
            PutAction::Send { .. } | PutAction::Hint { .. } => return,
        };

        let result = result.map(|wrote| Acknowledged { wrote, unseen: Unseen::of(self, coordinated) });
        self.respond(result);
    }

    /// Reports an internal error if the client has no response yet. This should not happen: once all owners have
    /// replied, the quorum is either met or impossible.
    pub(super) fn fail_if_unanswered(&mut self) {
        if self.answer.is_some() {
            let detail = "the write finished without a quorum decision; this is a bug, please report it";
            self.respond(Err(Error::new(ErrorCode::Internal, Outcome::Unknown, detail)));
        }
    }

    pub(super) fn respond(&mut self, result: Result<Acknowledged, Error>) {
        if let Some((answer, counting)) = self.answer.take() {
            drop(counting);
            // The client may have disconnected.
            let _ = answer.send(result);
        }
    }
}

/// Returns the expiry time of the sibling `dot`, or `None` if it has no TTL or was superseded.
fn expiry_of(object: &Object, dot: Dot) -> Option<Wall> {
    object.siblings().iter().find(|sibling| sibling.dot == dot)?.payloads.first()?.expires_at
}

/// Returns whether `dot` is the only sibling, so that the response may carry a context. A replayed request's dot may
/// have been superseded.
fn is_only_sibling(object: &Object, dot: Dot) -> bool {
    object.is_only_sibling(dot)
}
