//! The operations that wait at their proposer for a transaction's lock.
//!
//! They run in the round of the release, before any new lock, so a series of transactions cannot starve them. If the lock's
//! patience ends first, the proposer returns the lock, and the node that received the request settles it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::MutexGuard;
use std::time::Duration;

use tokio::sync::oneshot;

use super::AtomicResult;
use super::Proposer;
use super::queue::{Progress, Queued};
use crate::datatypes::atomic::Step;
use crate::dynamo::coordinator::time_left;
use crate::dynamo::replica::Claim;
use crate::protocol::types::lock::Lock;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, ObjectId};

/// Interval at which a waiting operation checks that the lock's node is up.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The waiting operations of each locked key. They count against the coordinator's limit of in-flight operations.
#[derive(Default)]
pub(super) struct Parked(Mutex<BTreeMap<ObjectId, Vec<ParkedOperation>>>);

pub(super) struct ParkedOperation {
    queued: Queued,
    /// Dropped when the operation is queued again.
    is_waiting: oneshot::Sender<()>,
}

impl Parked {
    fn keys(&self) -> MutexGuard<'_, BTreeMap<ObjectId, Vec<ParkedOperation>>> {
        self.0.lock()
    }

    pub(super) fn take(&self, id: &ObjectId) -> Vec<ParkedOperation> {
        self.keys().remove(id).unwrap_or_default()
    }

    /// Removes the operations whose callers have left.
    fn prune(&self, id: &ObjectId) {
        let mut keys = self.keys();
        let Some(parked) = keys.get_mut(id) else { return };
        parked.retain(|parked| !parked.is_waiting.is_closed());
        if parked.is_empty() {
            keys.remove(id);
        }
    }
}

/// The caller's side of a parked operation.
pub(super) struct LockWait {
    /// The result of the round in which the operation met the lock.
    pub(super) blocked: AtomicResult,
    pub(super) replied: oneshot::Receiver<Progress>,
    pub(super) claimed: Claim,
    lock: Lock,
    woken: oneshot::Receiver<()>,
}

impl LockWait {
    /// Waits for the release. Returns `true` if the operation was taken back instead.
    pub(super) async fn gives_up(&mut self, proposer: &Proposer, id: &ObjectId, deadline: Mono) -> bool {
        let inner = &proposer.inner;
        let holder = self.lock.attempt.slot.store;
        let env = &inner.env;
        let now = inner.env.clock.now();
        // The reply must reach the node that received the request in time.
        let until = now + self.lock.patience_left(env.clock.wall()).min(time_left(deadline, now) / 4 * 3);
        while env.clock.now() < until && (holder == inner.me || inner.peers.up().is_up(holder)) {
            if env.timeout(time_left(until, env.clock.now()).min(CHECK_INTERVAL), &mut self.woken).await.is_ok() {
                return false;
            }
        }
        let is_taken_back = self.claimed.take();
        self.woken.close();
        inner.queues.parked.prune(id);
        is_taken_back
    }
}

/// Answers an operation, or parks it if it has met a lock that it must wait for.
pub(super) fn reply(proposer: &Proposer, id: &ObjectId, mut queued: Queued, result: AtomicResult) {
    let Some(&lock) = result.applied.blocker().filter(|lock| !queued.plan.operation.outranks(lock)) else {
        return drop(queued.reply.send(Progress::Done(Ok(result))));
    };
    let (reply, replied) = oneshot::channel();
    let (is_waiting, woken) = oneshot::channel();
    proposer.inner.metrics.transactions.waits.inc();
    queued.claimed = Claim::default();
    let wait = LockWait { blocked: result, replied, claimed: queued.claimed.clone(), lock, woken };
    let caller = std::mem::replace(&mut queued.reply, reply);
    let parked = &proposer.inner.queues.parked;
    parked.keys().entry(id.clone()).or_default().push(ParkedOperation { queued, is_waiting });
    if caller.send(Progress::Parked(Box::new(wait))).is_err() {
        parked.prune(id);
    }
}

/// If a release is queued, adds the key's `parked` operations. Puts releases first, and locks last by age.
pub(super) fn order_for_release(queue: &mut VecDeque<Queued>, parked: impl FnOnce() -> Vec<ParkedOperation>) {
    let is_release = |queued: &Queued| matches!(queued.plan.operation.step(), Some(Step::Release { .. }));
    if !queue.iter().any(is_release) {
        return;
    }
    parked().into_iter().rev().for_each(|parked| queue.push_front(parked.queued));
    queue.make_contiguous().sort_by_key(|queued| match queued.plan.operation.step() {
        Some(Step::Lock { lock, .. }) => (true, Some(lock.age)),
        _ => (!is_release(queued), None),
    });
}
