//! Requests to linearizable buckets: a variant of CASPaxos per key (I-LINEAR).
//!
//! `route` sends an operation to the key's proposer, which is its first healthy owner. There it waits in the key's `queue`
//! until a `batch` takes it. Each phase of a round collects `votes` from the `acceptor` on every owner. A
//! `read` needs no proposer if a majority agrees. The messages of a transaction travel in `bundles`.
//!
//! The proposer is only a convention that avoids conflicts: any synced owner may safely propose.
//!
//! `datatypes::atomic` has the proposer's rules, and `protocol::causality::register` the acceptor's.

mod acceptor;
mod batch;
mod bundles;
mod contention;
mod key_queues;
mod lock_waits;
pub(crate) mod messages;
mod pages;
mod queue;
mod read;
mod route;
mod seen_locks;
mod step_messages;
mod votes;

use std::sync::Arc;
use std::time::Duration;

use tracing::debug;

use self::bundles::{Bundler, StepBundle, VoteBundle};
pub(crate) use self::key_queues::KeyQueues;
pub(crate) use self::pages::PageLoader;
use self::pages::PageMemory;
use self::queue::ProposerQueues;
use self::seen_locks::SeenLocks;
use crate::datatypes::atomic::{Action, Applied, Operation};
use crate::dynamo::cluster::{LayoutManager, NodeContext};
use crate::dynamo::coordinator::Coordinator;
use crate::dynamo::coordinator::object_route::ObjectRoute;
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::Replica;
use crate::kv::{Counted, Error};
use crate::platform::env::Env;
use crate::platform::metrics::Metrics;
use crate::protocol::quorum::{Explain, Level, OwnersIn, Requirement};
use crate::protocol::ring::BucketKind;
use crate::protocol::types::retry::FirstAttempt;
use crate::protocol::types::{Mono, ObjectId, Stamp, StoreId, TraceId};

/// Time after a pause in which a node works off the requests that waited for it.
const STALE_REQUEST_TIME: Duration = Duration::from_millis(500);
/// Timeout of the read that completes a failed proposer's round.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(5);

/// An operation on a key in a linearizable bucket, with its request options.
#[derive(Clone, Debug)]
pub(crate) struct AtomicPlan {
    pub(crate) operation: Operation,
    /// The votes to wait for. It must imply a majority.
    pub(crate) level: Level,
    /// Number of voters that must flush. If it is above zero, all do.
    pub(crate) durable: u32,
    pub(crate) timeout: Duration,
    pub(crate) explain: bool,
    pub(crate) trace: Option<TraceId>,
}

/// The result of an operation that a majority has confirmed.
#[derive(Clone, Debug)]
pub(crate) struct AtomicResult {
    pub(crate) applied: Applied,
    pub(crate) counted: Counted,
    pub(crate) explain: Option<Explain>,
    /// If the operation met a lock, the failure of an earlier proposer that may still apply it.
    pub(crate) uncertain: Option<Box<Error>>,
    /// The value of [`Operation::first_attempt`] with which to send the operation again.
    pub(crate) first_attempt: Option<FirstAttempt>,
    /// Whether the proposer needed more than one round, usually because of another.
    was_contended: bool,
}

impl AtomicResult {
    pub(crate) const fn new(applied: Applied, counted: Counted, explain: Option<Explain>) -> Self {
        Self { applied, counted, explain, uncertain: None, first_attempt: None, was_contended: false }
    }
}

/// A node's proposer and acceptor for all keys of linearizable buckets. Clones share state.
#[derive(Clone)]
pub(crate) struct Proposer {
    inner: Arc<Inner>,
}

struct Inner {
    env: Env,
    me: StoreId,
    replica: Replica,
    peers: Peers,
    layout_manager: LayoutManager,
    /// Admits and routes requests, by the same rules as for other buckets.
    coordinator: Coordinator,
    metrics: Arc<Metrics>,
    queues: ProposerQueues,
    seen_locks: SeenLocks,
    contended: contention::ContendedKeys,
    pages: PageMemory,
    votes: Arc<Bundler<VoteBundle>>,
    steps: Arc<Bundler<StepBundle>>,
}

impl Proposer {
    /// Frees the cached pages of a node that has stopped.
    pub(crate) fn clear(&self) {
        self.inner.pages.cache.clear();
    }

    /// Creates the proposer, and registers the handlers for votes and forwarded operations.
    pub(crate) fn start(context: &NodeContext, coordinator: &Coordinator, page_cache_bytes: usize) -> Self {
        let NodeContext { env, replica, peers, layout_manager, metrics } = context;
        let inner = Inner {
            env: env.clone(),
            me: replica.identity().store(),
            replica: replica.clone(),
            peers: peers.clone(),
            layout_manager: layout_manager.clone(),
            coordinator: coordinator.clone(),
            metrics: Arc::clone(metrics),
            queues: ProposerQueues::default(),
            seen_locks: SeenLocks::default(),
            contended: contention::ContendedKeys::default(),
            pages: PageMemory::new(page_cache_bytes),
            votes: Bundler::new(env, peers),
            steps: Bundler::new(env, peers),
        };
        let proposer = Self { inner: Arc::new(inner) };

        peers.register(proposer.clone(), Self::serve_vote);
        peers.register(proposer.clone(), Self::serve_operation);
        peers.register(proposer.clone(), |this, caller, bundle: VoteBundle| {
            bundles::serve(this, caller, bundle, Self::serve_vote)
        });
        peers.register(proposer.clone(), |this, caller, bundle: StepBundle| {
            bundles::serve(this, caller, bundle, Self::serve_operation)
        });

        env.tasks.spawn(proposer.clone().complete_open_promises());
        proposer
    }

    /// Reads each key in which a scrub has found a promise. That proposes the key's state again, which GC can then collect.
    async fn complete_open_promises(self) {
        loop {
            for id in self.inner.replica.upkeep().take_open_promises().await {
                let operation = Operation::new(Action::Read);
                let timeout = COMPLETION_TIMEOUT;
                let plan =
                    AtomicPlan { operation, level: Level::Quorum, durable: 0, timeout, explain: false, trace: None };
                if let Err(error) = self.apply(&id, plan).await {
                    debug!(%error, "cannot complete a failed proposer's round; the next scrub will retry");
                }
            }
        }
    }

    pub(crate) fn coordinator(&self) -> &Coordinator {
        &self.inner.coordinator
    }

    /// Applies an operation atomically, on this node or by forwarding it. The result can be that the key is locked.
    pub(crate) async fn apply(&self, id: &ObjectId, plan: AtomicPlan) -> Result<AtomicResult, Error> {
        let deadline = self.inner.env.clock.now() + plan.timeout;
        // A transaction is admitted as a whole. Its steps must not queue behind the requests that wait for its locks.
        if plan.operation.step().is_some() {
            return self.apply_admitted(id, &plan, deadline).await;
        }
        let _admitted = self.coordinator().admit()?;
        let permit = self
            .coordinator()
            .acquire_permit(self.coordinator().admission(!plan.operation.is_read()), plan.timeout / 4 * 3)
            .await?;
        permit.finish(self.apply_admitted(id, &plan, deadline).await)
    }

    async fn apply_admitted(&self, id: &ObjectId, plan: &AtomicPlan, deadline: Mono) -> Result<AtomicResult, Error> {
        let mut min_ballot = Stamp::default();
        if plan.operation.is_read() {
            match self.read_without_proposer(id, plan, deadline).await {
                Ok(result) => return Ok(result),
                Err(promise) => min_ballot = promise,
            }
        }
        Box::pin(self.route_operation(id, plan, min_ballot, deadline)).await
    }

    pub(crate) fn seen_locks(&self) -> &SeenLocks {
        &self.inner.seen_locks
    }

    /// Returns whether `level` needs fewer responses than a majority of the key's replicas.
    pub(crate) fn is_below_majority(&self, id: &ObjectId, level: Level) -> Result<bool, Error> {
        if level == Level::Quorum {
            return Ok(false);
        }
        let located = self.coordinator().locate(id)?;
        let requirement = self.coordinator().write_requirement(&located, level)?;
        Ok(located.route.live.first().is_none_or(|newest| !has_majority(&requirement, newest)))
    }

    /// Refuses a request with an idempotency key just after a pause of this node. Its retry may since have been applied
    /// elsewhere, and evicted from the key's history.
    fn check_not_stale(&self, plan: &AtomicPlan) -> Result<(), Error> {
        if plan.operation.idempotency.is_some() && self.inner.peers.has_stalled(STALE_REQUEST_TIME) {
            let detail = "a node has just resumed from a pause, and cannot tell how old the request is; retry";
            return Err(Error { retry_after: Some(STALE_REQUEST_TIME), ..Error::not_serving(detail) });
        }
        Ok(())
    }

    fn locate_register(&self, id: &ObjectId, trace: Option<TraceId>) -> Result<ObjectRoute, Error> {
        let located = self.coordinator().locate(id)?.with_trace(trace);
        if located.kind() == BucketKind::Linearizable {
            return Ok(located);
        }
        let detail = format!("bucket {} was deleted during the request; retry", id.bucket);
        Err(self.coordinator().with_retry_after(Error::not_serving(detail)))
    }

    /// Returns the votes that a round at `level` needs, or an error if too few replicas are up.
    fn votes_needed(&self, located: &ObjectRoute, level: Level) -> Result<Requirement, Error> {
        let mut requirement = self.coordinator().write_requirement(located, level)?;
        match located.route.live.iter().position(|layout| !has_majority(&requirement, layout)) {
            None => {}
            Some(0) => {
                let detail = format!(
                    "bucket {} is linearizable, so a write needs a majority of all its replicas, which w={level} is \
                     not; omit w, or use quorum",
                    located.id.bucket
                );
                return Err(Error::bad_parameter(detail));
            }
            // The number of replicas is shrinking, and `level` is a majority only of the new ones.
            Some(_) => requirement = self.coordinator().write_requirement(located, Level::Quorum)?,
        }
        match requirement.feasible(|store| self.coordinator().accepts_write(store, false)) {
            Ok(()) => Ok(requirement),
            Err(short) => Err(self.coordinator().unavailable_error(located, &short)),
        }
    }
}

/// Returns whether the responses that meet `requirement` are a majority of the replicas in `layout`.
fn has_majority(requirement: &Requirement, layout: &OwnersIn) -> bool {
    let groups = requirement.groups().iter().filter(|group| group.layout == layout.layout);
    2 * groups.map(|group| group.need).sum::<usize>() > layout.n()
}
