//! The two storage steps of a linearizable bucket: adding this node's promise or proposal, and voting on another's.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::dynamo::replica::shard::{Loaded, Op, Shard};
use crate::dynamo::replica::{LocalWrite, MergeRequest, Replica, ReplicaError, VersionedWrite};
use crate::platform::env::Bug;
use crate::protocol::causality::{Dot, Object, Sibling};
use crate::protocol::gc::{Epoch, StaleEpochError};
use crate::protocol::types::Stamp;

/// The condition under which this node adds a sibling to its acceptor state.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Phase {
    /// A promise, whose timestamp must exceed this one.
    Prepare(Stamp),
    /// A proposal. The node's own promise or proposal `basis` must still rank highest. The GC epoch must be
    /// unchanged, or a proposal that renews a value could undo the collection of that value.
    Accept { basis: Dot, gc_epoch: Epoch },
}

/// An acceptor's answer after it has merged a promise or proposal.
#[derive(Debug)]
pub(crate) enum Vote {
    /// The sibling ranks highest. A vote for a promise comes with the acceptor's object.
    Granted(Option<Object>),
    /// The sibling is outranked. The next ballot must exceed this timestamp.
    Outranked(Stamp),
}

/// A versioned promise or proposal, or `None` if the condition of [`Phase::Accept`] did not hold.
pub(in crate::dynamo::replica) type Added = Result<Option<VersionedWrite>, ReplicaError>;

impl Replica {
    /// Adds a promise or proposal. Returns it as soon as it has a dot, with a future for its commit.
    pub(crate) async fn add_to_register(
        &self,
        request: LocalWrite,
        phase: Phase,
    ) -> Result<Option<(VersionedWrite, impl Future<Output = Result<bool, ReplicaError>> + Send + use<>)>, ReplicaError>
    {
        self.inject_overload()?;
        let span = self.commit_span(request.flush);

        let (on_version, added) = oneshot::channel();
        let (on_commit, committed) = oneshot::channel();
        self.send(
            request.place.partition,
            Op::AddToRegister { request: Box::new(request), phase, on_version, on_commit },
        )?;

        let added = added.await.unwrap_or(Err(ReplicaError::Stopping))?;
        let committed = async move {
            let _span = span;
            committed.await.unwrap_or(Err(ReplicaError::Stopping)).map(|stored| stored.flushed)
        };
        Ok(added.map(|write| (write, committed)))
    }

    /// Merges an object, waits for the commit, and votes on its sibling `dot`.
    pub(crate) async fn vote(&self, request: MergeRequest, dot: Dot) -> Result<Vote, ReplicaError> {
        self.inject_overload()?;
        let partition = request.place.partition;

        // An unsynced replica may have forgotten promises. It can become unsynced during the merge, too.
        let check_synced = || {
            let may_vote = self.can_serve_partition(partition) || self.inner.buggify.injects(Bug::UnsyncedOwnerVotes);
            if may_vote { Ok(()) } else { Err(ReplicaError::Syncing) }
        };
        check_synced()?;

        let _span = self.commit_span(request.flush);
        let (vote, voted) = oneshot::channel();
        let (answer, committed) = oneshot::channel();
        self.send(partition, Op::Vote { request: Box::new(request), dot, vote, answer })?;

        committed.await.unwrap_or(Err(ReplicaError::Stopping))?;
        check_synced()?;
        voted.await.map_err(|_| ReplicaError::Stopping)
    }
}

impl Shard {
    pub(in crate::dynamo::replica) fn add_to_register(
        &mut self,
        loaded: &mut BTreeMap<Bytes, Loaded>,
        request: &LocalWrite,
        phase: Phase,
    ) -> Added {
        self.check_can_start(request)?;
        let entry = self.load_for_write(loaded, request)?;

        let (floor, basis) = match phase {
            Phase::Prepare(floor) => {
                // A key that was recovered between seal and drop has neither the collected ballots nor the watermark.
                let gc_state = self.gc_states.of(request.place.partition);
                let sealed = gc_state.and_then(|gc_state| gc_state.highest_sealed_stamp(&request.place.stored));
                (floor.max(sealed.unwrap_or_default()), None)
            }
            Phase::Accept { gc_epoch, .. } if gc_epoch != self.epoch(request.place.partition) => return Ok(None),
            Phase::Accept { basis, .. } => (Stamp::default(), Some(basis)),
        };
        if basis.is_some() && entry.object.highest().map(|sibling| sibling.dot) != basis {
            return Ok(None);
        }

        let added = self.assign_version(&entry.object, request, None, floor)?;
        // A new actor may have forgotten proposals under the old one's ballot.
        if basis.is_some_and(|basis| basis.actor != added.dot.actor) {
            return Ok(None);
        }

        self.store_write(entry, &added, request);
        Ok(Some(added))
    }

    /// Rejects a proposal from before this owner marked its key for GC. It could be a crashed node's renewal of the expired
    /// value, which the other owners go on to drop.
    ///
    /// A recent proposal passes, so that a stuck GC round does not block the key. It cannot be such a renewal, because the
    /// value expired at least a GC grace period ago.
    fn check_not_late(&self, request: &MergeRequest, dot: Dot) -> Result<(), StaleEpochError> {
        let epoch = self.epoch(request.place.partition);
        if request.epoch >= epoch || self.env.buggify.injects(Bug::AcceptLateRenewal) {
            return Ok(());
        }

        let mut shortest_grace = request.rules.idempotency_window;
        if self.health.disk_space().is_memory() {
            shortest_grace = shortest_grace.min(crate::dynamo::replica::short_grace(self.drift));
        }

        let is_old = dot.stamp.wall() + shortest_grace / 2 < self.env.clock.wall();
        let gc_state = self.gc_states.of(request.place.partition);
        let is_marked = gc_state.is_some_and(|gc_state| gc_state.is_pending_candidate(&request.place.stored));
        if is_old && is_marked { Err(StaleEpochError { read: request.epoch, sealed: epoch }) } else { Ok(()) }
    }

    pub(in crate::dynamo::replica) fn merge_and_vote(
        &self,
        loaded: &mut BTreeMap<Bytes, Loaded>,
        request: &MergeRequest,
        dot: Dot,
    ) -> Result<Vote, ReplicaError> {
        self.check_not_late(request, dot)?;
        self.merge(loaded, request)?;

        let object = &self.load(loaded, &request.place)?.object;
        let highest = object.highest();
        let is_granted =
            highest.is_some_and(|sibling| sibling.dot == dot) || self.env.buggify.injects(Bug::VoteIgnoresRank);
        Ok(if is_granted {
            Vote::Granted(highest.is_some_and(Sibling::is_promise).then(|| object.clone()))
        } else {
            Vote::Outranked(object.greatest_stamp().unwrap_or_default())
        })
    }
}
