//! The operations that wait at their proposer. Each key has one batch in flight, and the rest share the next.
//!
//! Every queued operation counts against the coordinator's limit of in-flight operations.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;

use super::lock_waits::{LockWait, Parked, order_for_release};
use super::proposer::Batch;
use super::{AtomicPlan, AtomicResult};
use crate::coordinator::object_route::ObjectRoute;
use crate::coordinator::state::Coordinator;
use crate::coordinator::withdrawal::{Interrupted, Withdrawal};
use crate::kv::{Error, ErrorCode, Outcome};
use crate::quorum::Level;
use crate::replica::Claim;
use crate::types::{Mono, ObjectId, Stamp, StoreId};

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
}

/// The answer to a queued operation.
#[expect(clippy::large_enum_variant, reason = "boxing the usual answer would add an allocation to every write")]
pub(super) enum Progress {
    Done(Result<AtomicResult, Error>),
    /// The key is locked, and the operation waits for the release.
    Parked(Box<LockWait>),
}

impl Queued {
    /// Commits to proposing the operation. Returns `false` if its caller has taken it back.
    pub(super) fn claim(&self) -> bool {
        self.claimed.take()
    }
}

/// The waiting operations of each key that has a batch in flight.
#[derive(Default)]
pub(in crate::coordinator) struct KeyQueues {
    ready: Mutex<BTreeMap<ObjectId, VecDeque<Queued>>>,
    pub(super) parked: Parked,
}

impl KeyQueues {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<ObjectId, VecDeque<Queued>>> {
        self.ready.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends an operation, and returns whether the key was idle.
    fn push(&self, id: &ObjectId, queued: Queued) -> bool {
        let mut queues = self.lock();
        let is_idle = !queues.contains_key(id);
        let queue = queues.entry(id.clone()).or_default();
        // Callers that have timed out no longer count against the limit, and a hung disk must not let them pile up.
        while queue.pop_front_if(|first| first.reply.is_closed()).is_some() {}
        queue.push_back(queued);
        is_idle
    }

    /// Removes the leading operations that have the same level. If there are none, the key becomes idle.
    fn next_batch(&self, id: &ObjectId) -> Option<Vec<Queued>> {
        let mut queues = self.lock();
        let queue = queues.get_mut(id)?;
        order_for_release(queue, || self.parked.take(id));
        queue.retain(|queued| !queued.reply.is_closed());
        let Some(level) = queue.front().map(|first| first.plan.level) else {
            queues.remove(id);
            return None;
        };
        let count = queue.iter().take(MAX_BATCH).take_while(|queued| queued.plan.level == level).count();
        Some(queue.drain(..count).collect())
    }
}

/// Makes a key idle if its task panics, so that later operations start a new one.
struct ReleaseOnPanic<'a>(&'a KeyQueues, &'a ObjectId);

impl Drop for ReleaseOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.lock().remove(self.1);
        }
    }
}

impl Coordinator {
    /// Proposes an operation that node `origin` received from a client.
    pub(super) async fn propose(
        &self,
        located: &ObjectRoute,
        plan: AtomicPlan,
        origin: StoreId,
        min_ballot: Stamp,
        deadline: Mono,
    ) -> Result<AtomicResult, Error> {
        let (env, id) = (&self.inner.env, &located.id);
        // A proposer in any region can serve a majority.
        let withdrawal = Withdrawal { coordinator: self, located, level: Level::Quorum };
        withdrawal.check()?;
        let ((reply, mut replied), mut claimed) = (oneshot::channel(), Claim::default());
        let route_hash = (origin.bits() ^ self.inner.me.bits() >> 16) as u16;
        let queued = Queued { plan, route_hash, min_ballot, deadline, reply, claimed: claimed.clone() };
        if self.inner.key_queues.push(id, queued) {
            let (this, id) = (self.clone(), id.clone());
            env.tasks.spawn(async move {
                let _release = ReleaseOnPanic(&this.inner.key_queues, &id);
                while let Some(operations) = this.inner.key_queues.next_batch(&id) {
                    Batch::new(&this, &id, operations).run().await;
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
            (replied, claimed) = (wait.replied, wait.claimed);
        };
        if claimed.take() {
            return Err(Error::refused(code, format!("{cause}; nothing was written")));
        }
        Err(Error::new(code, Outcome::Unknown, format!("{cause}; the write may still have been applied")))
    }
}
