//! The operations that wait at their proposer. Each key has one batch in flight, and the rest share the next.
//!
//! Every queued operation counts against the coordinator's limit of in-flight operations.

use std::collections::VecDeque;

use tokio::sync::oneshot;

use super::KeyQueues;
use super::Proposer;
use super::batch::Batch;
use super::lock_waits::{LockWait, Parked, order_for_release};
use super::{AtomicPlan, AtomicResult};
use crate::datatypes::atomic::Action;
use crate::dynamo::coordinator::object_route::ObjectRoute;
use crate::dynamo::coordinator::withdrawal::{Interrupted, Withdrawal};
use crate::dynamo::replica::{Claim, KeyMemory, LoggedRequest};
use crate::kv::{Error, ErrorCode, Outcome};
use crate::platform::request::RequestContext;
use crate::protocol::quorum::Level;
use crate::protocol::types::{Mono, ObjectId, Stamp, StoreId};

/// Maximum number of operations that share a proposal. The results of one batch fit into a key's history.
const MAX_BATCH: usize = 128;

pub(super) struct Queued {
    pub(super) plan: AtomicPlan,
    /// Hash of the node that received the request and of this node.
    pub(super) route_hash: u16,
    pub(super) min_ballot: Stamp,
    pub(super) deadline: Mono,
    pub(super) reply: oneshot::Sender<Progress>,
    /// Decides whether the operation is proposed, or is withdrawn or times out unapplied.
    pub(super) claimed: Claim,
    context: RequestContext,
}

/// The answer to a queued operation.
#[expect(clippy::large_enum_variant, reason = "boxing the usual answer would add an allocation to every write")]
pub(super) enum Progress {
    Done(Result<AtomicResult, Error>),
    /// The key is locked, and the operation waits for the release.
    Parked(Box<LockWait>),
}

impl AtomicPlan {
    /// Returns the ID of a request that a client or a proxy may repeat. A Redis client's commands get theirs from the node.
    pub(super) fn client_request(&self) -> Option<u64> {
        let request = self.operation.idempotency?;
        (!matches!(self.operation.action, Action::Redis(_))).then_some(request.id)
    }
}

impl Queued {
    /// Commits to proposing the operation. Returns `false` if its caller has taken it back.
    pub(super) fn claim(&self) -> bool {
        self.claimed.take()
    }
}

#[derive(Default)]
pub(super) struct ProposerQueues {
    ready: KeyQueues<Queued>,
    pub(super) parked: Parked,
}

impl ProposerQueues {
    /// Selects the leading operations that have the same level.
    fn select_batch(&self, id: &ObjectId, queue: &mut VecDeque<Queued>) -> Option<usize> {
        order_for_release(queue, || self.parked.take(id));
        queue.retain(|queued| !queued.reply.is_closed());
        let level = queue.front()?.plan.level;
        Some(queue.iter().take(MAX_BATCH).take_while(|queued| queued.plan.level == level).count())
    }
}

impl Proposer {
    /// Proposes an operation that node `origin` received from a client.
    pub(super) async fn propose(
        &self,
        located: &ObjectRoute,
        plan: AtomicPlan,
        origin: StoreId,
        min_ballot: Stamp,
        deadline: Mono,
    ) -> Result<AtomicResult, Error> {
        let env = &self.inner.env;
        let id = &located.id;
        // A proposer in any region can serve a majority.
        let withdrawal = Withdrawal { coordinator: self.coordinator(), located, level: Level::Quorum };
        withdrawal.check()?;
        if let Some(id) = plan.client_request()
            && self.coordinator().may_have_missed_requests(located)
        {
            let request = LoggedRequest::at(id, KeyMemory::History, &located.place);
            Box::pin(self.coordinator().ask_for_other_attempts(located, request, Level::Quorum, deadline)).await?;
        }

        let (reply, mut replied) = oneshot::channel();
        let mut claimed = Claim::default();
        let route_hash = (origin.bits() ^ self.inner.me.bits() >> 16) as u16;
        let queued = Queued {
            plan,
            route_hash,
            min_ballot,
            deadline,
            reply,
            claimed: claimed.clone(),
            context: RequestContext::current(),
        };

        if self.inner.queues.ready.push(id, queued, |queued| queued.reply.is_closed()) {
            let this = self.clone();
            let id = id.clone();
            env.tasks.spawn(async move {
                let queues = &this.inner.queues;
                for operations in queues.ready.batches(&id, |queue| queues.select_batch(&id, queue)) {
                    // A round belongs to many requests, and appears in the trace and timeline of one.
                    let sampled = operations.iter().find(|queued| queued.context.trace.is_some());
                    let context =
                        sampled.or(operations.first()).map(|queued| queued.context.clone()).unwrap_or_default();
                    context.scope(Batch::new(&this, &id, operations).run()).await;
                }
            });
        }

        let (code, cause) = loop {
            let mut wait = match withdrawal.wait(replied, &claimed, deadline).await {
                Ok(Ok(Progress::Done(result))) => return result,
                Ok(Ok(Progress::Parked(wait))) => wait,
                Ok(Err(_)) => break (ErrorCode::NotServing, "the node stopped"),
                Err(Interrupted::Withdrawn(error)) => return Err(error),
                Err(Interrupted::TimedOut) => {
                    break (ErrorCode::WriteTimeout, "the request timed out waiting for a majority of the replicas");
                }
            };
            if wait.gives_up(self, id, deadline).await {
                return Ok(wait.blocked);
            }
            replied = wait.replied;
            claimed = wait.claimed;
        };

        if claimed.take() {
            return Err(Error::refused(code, format!("{cause}; nothing was written")));
        }
        Err(Error::new(code, Outcome::Unknown, format!("{cause}; the write may still have been applied")))
    }
}
