//! The state of a write's background task, and its response to the client.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::unseen::Unseen;
use crate::dynamo::cluster::QuorumGuard;
use crate::dynamo::coordinator::object_route::ObjectRoute;
use crate::dynamo::coordinator::operation::{CoordinatedWrite, QuorumWrite};
use crate::dynamo::coordinator::replies::{check_quorum, quorum_error};
use crate::dynamo::coordinator::state::{Coordinator, IdempotencyClaim};
use crate::dynamo::replica::{OverwriteCheck, UnconfirmedVersions, VersionedWrite};
use crate::kv::{Counted, Error, ErrorCode, Outcome};
use crate::protocol::causality::{Dot, ExpiryChange, Object};
use crate::protocol::quorum::{Explain, NoVote, PutAction, PutCore, PutFailure};
use crate::protocol::ring::BucketKind;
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
    pub(super) located: Arc<ObjectRoute>,
    pub(super) unseen: Option<Box<Unseen>>,
}

/// A write that has been submitted to the local replica.
pub(super) struct WriteTask {
    pub(super) coordinator: Coordinator,
    pub(super) located: Arc<ObjectRoute>,
    pub(super) write: QuorumWrite,
    /// The response channel, and a guard that registers the quorum as open until the response is sent.
    pub(super) answer: Option<(oneshot::Sender<Result<Acknowledged, Error>>, QuorumGuard)>,
    pub(super) idempotency_claim: Option<IdempotencyClaim>,
    /// The time from which the response includes an explain trace.
    pub(super) explain_from: Option<Mono>,
    /// The owner behind each layout mismatch that did not lead to a newer layout.
    pub(super) layout_retries: Vec<StoreId>,
    /// The owners that were sent the write again because they had returned.
    pub(super) resent: Vec<StoreId>,
    /// The owners whose acks showed siblings that the write had not seen, or an expiry that conflicts with that of an
    /// update.
    pub(super) differing: Vec<StoreId>,
    /// Whether the coordinator has first read the key at the write's level.
    pub(super) has_read: bool,
    /// Kept for a write that is queued again.
    pub(super) overwrite_check: Option<OverwriteCheck>,
}

impl WriteTask {
    /// Responds to the client with the quorum's decision.
    pub(super) fn finish(&mut self, action: PutAction, core: &PutCore, versioned: &VersionedWrite) {
        // From now on, a duplicate request finds its ID in the object.
        self.idempotency_claim = None;

        let is_confirmed = (self.has_read || self.differing.is_empty()) && self.write.confirms_version();
        if is_confirmed && matches!(action, PutAction::Answer(_)) && self.located.kind() == BucketKind::Siblings {
            UnconfirmedVersions::of(&self.coordinator.inner.replica).confirm(versioned.dot);
        }

        let explain = self.located.explain(core.recorder(), self.explain_from, || self.coordinator.now());
        let result = match action {
            PutAction::Answer(counted) => check_quorum(&self.coordinator.inner.metrics, "I-ACK", counted).map(|()| {
                let (wrote, located) = (self.success(versioned, counted, explain), Arc::clone(&self.located));
                Acknowledged { wrote, located, unseen: Unseen::of(self, versioned) }
            }),
            PutAction::Fail { why, counted } => {
                Err(Error { explain: explain.map(Box::new), ..self.failure(why, counted, core) })
            }
            PutAction::Send { .. } | PutAction::Hint { .. } => return,
        };
        self.respond(result);
    }

    fn success(&self, versioned: &VersionedWrite, counted: Counted, explain: Option<Explain>) -> CoordinatedWrite {
        let VersionedWrite { ref object, digest, dot, replayed, is_outranked, .. } = *versioned;
        let replayed = replayed && !is_outranked;
        let siblings = if object.is_mergeable() { 1 } else { object.siblings().len() };

        let metrics = &self.coordinator.inner.metrics.quorum;
        if replayed {
            metrics.replays.inc();
        }
        if siblings > 1 {
            metrics.sibling_writes.inc();
        }

        let is_touch = self.write.expiry == ExpiryChange::Touch;
        // A replayed request's dot may have been superseded.
        let alone = object.is_only_sibling(dot) && !is_outranked;
        // An ack reports a version that has outranked the write, and that this replica had missed.
        let has_lost = !alone || !self.differing.is_empty();
        let superseded = object.is_ordered() && self.write.adds_value() && !is_touch && has_lost;
        CoordinatedWrite {
            object: self.write.return_body.then(|| object.clone()),
            context: object.context().clone(),
            generation: self.located.generation,
            digest,
            siblings: u32::try_from(siblings).unwrap_or(u32::MAX),
            alone: alone && !superseded,
            expires_at: if is_touch {
                object.expiry_after_touch()
            } else {
                expiry_of(object, dot).filter(|_| !superseded)
            },
            replayed,
            superseded,
            counted,
            explain,
        }
    }

    fn failure(&self, why: PutFailure, counted: Counted, core: &PutCore) -> Error {
        self.coordinator.inner.metrics.quorum.unknown_writes.inc();

        let Counted { answered, needed, .. } = counted;
        let waited = match why {
            PutFailure::DeadlinePassed => format!("in {:?}", self.write.time.timeout()),
            PutFailure::TooFewAcks => "and too few others are available".to_owned(),
        };
        let detail =
            format!("{answered} of {needed} replicas acknowledged {waited}; the write may still have been applied");
        let mut error = quorum_error(ErrorCode::WriteTimeout, detail, counted);
        self.located.report_replicas(&mut error, core.states());
        error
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
