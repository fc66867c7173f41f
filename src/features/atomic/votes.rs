//! Collects the votes for one promise or proposal.
//!
//! A collector is bound to one set of layouts. Unlike the acks of an ordinary write, votes are never carried over to
//! new layouts, because a joiner's early reply may lack chosen values.

use std::sync::Arc;

use bytes::Bytes;

use super::Proposer;
use super::bundles::Phase;
use super::messages::{VoteReply, VoteRequest};
use crate::dynamo::coordinator::late_acks::{LateAckWait, MAX_LATE_ACK_WAIT};
use crate::dynamo::coordinator::object_route::ObjectRoute;
use crate::dynamo::coordinator::pending::Pending;
use crate::dynamo::coordinator::replies::{
    classify_call_error, classify_refusal, classify_replica_error, is_layout_mismatch,
};
use crate::dynamo::coordinator::time_left;
use crate::dynamo::replica::ReplicaError;
use crate::kv::Counted;
use crate::protocol::causality::{Dot, Object, decode_object, digest_of_record};
use crate::protocol::gc::Epoch;
use crate::protocol::quorum::{Explain, NoVote, Recorder, ReplicaResult, Requirement, Tally};
use crate::protocol::types::{Mono, Stamp, StoreId};

/// An object whose sibling `dot` needs votes.
pub(super) struct Candidate {
    pub(super) record: Bytes,
    pub(super) dot: Dot,
    /// The GC epoch in which the record was read.
    pub(super) epoch: Epoch,
    pub(super) flush: bool,
    pub(super) is_locked: bool,
    /// Whether it is a step of a transaction, whose requests can share messages.
    pub(super) is_bundled: bool,
    /// The IDs of the requests that a proposal applies.
    pub(super) requests: Vec<u64>,
}

/// The reason that a candidate has no majority.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum VoteError {
    /// An acceptor has a higher sibling. The next ballot must exceed this timestamp.
    Outranked(Stamp),
    /// Too many acceptors failed, the layouts changed, or the deadline passed.
    TooFewVotes,
}

pub(super) struct VoteCollector {
    proposer: Proposer,
    located: Arc<ObjectRoute>,
    candidate: Candidate,
    tally: Tally,
    pending: Pending<(StoreId, Result<VoteReply, NoVote>)>,
    /// The owners that have not confirmed storing the record.
    missing: Vec<StoreId>,
    failures: Vec<(StoreId, NoVote)>,
    recorder: Option<Recorder>,
    /// The voters' objects that differ from a promise's.
    pub(super) reported: Vec<Object>,
}

impl VoteCollector {
    pub(super) fn new(
        proposer: &Proposer,
        located: &Arc<ObjectRoute>,
        requirement: Requirement,
        candidate: Candidate,
        recorder: Option<Recorder>,
    ) -> Self {
        Self {
            proposer: proposer.clone(),
            located: Arc::clone(located),
            candidate,
            tally: Tally::new(requirement),
            pending: Pending::new(),
            missing: located.stores().collect(),
            failures: Vec::new(),
            recorder,
            reported: Vec::new(),
        }
    }

    /// Counts the local commit of a sibling that this node has just added as its own vote.
    pub(super) fn count_local_commit(
        &mut self,
        commit: impl Future<Output = Result<bool, ReplicaError>> + Send + 'static,
    ) {
        let proposer = self.proposer.clone();
        let located = Arc::clone(&self.located);
        let mut layouts = self.tally.requirement().layouts_of(proposer.inner.me);
        self.pending.push(Box::pin(async move {
            let mut committed = commit.await;
            if !proposer.inner.replica.gc().counts_toward_quorum(located.place.partition) {
                committed = Err(ReplicaError::Syncing);
            }
            if proposer.coordinator().validate_local_read(&located).is_err() {
                layouts.retain(|layout| *layout != located.snapshot.read_version());
            }
            let vote = committed.map(|_| VoteReply { layouts, ..VoteReply::default() });
            (proposer.inner.me, vote.map_err(|error| classify_replica_error(&error)))
        }));
    }

    /// Asks the owners for votes, and waits for a majority and for the local replica.
    pub(super) async fn collect(&mut self, deadline: Mono) -> Result<(), VoteError> {
        let me = self.proposer.inner.me;
        let clock = Arc::clone(&self.proposer.inner.env.clock);
        let has_local_commit = !self.pending.is_empty();
        let now = clock.now();

        let up = self.proposer.inner.peers.up();
        for owner in self.missing.clone() {
            if let Some(recorder) = &mut self.recorder {
                recorder.sent(now, owner, false);
            }
            if owner != me || !has_local_commit {
                self.request_vote(owner, time_left(deadline, now) + MAX_LATE_ACK_WAIT);
            }
            if owner != me && !up.is_up(owner) {
                self.tally.failed(owner);
            }
        }

        let mut timer = clock.sleep(time_left(deadline, now));
        // The next round builds on the local copy, so it has to be committed first.
        let mut awaits_local = has_local_commit;
        while !self.tally.is_met() || awaits_local {
            let reply = tokio::select! {
                biased;
                reply = self.pending.next() => reply,
                () = &mut timer => None,
            };
            let Some((from, reply)) = reply else { break };
            awaits_local &= from != me;
            self.count(from, reply)?;
            if self.tally.is_unsatisfiable() {
                break;
            }
        }

        if let Some(recorder) = &mut self.recorder {
            recorder.decided(clock.now(), |owner| self.tally.has_counted(owner));
        }
        if self.tally.is_met() { Ok(()) } else { Err(VoteError::TooFewVotes) }
    }

    fn request_vote(&mut self, owner: StoreId, budget: std::time::Duration) {
        let proposer = self.proposer.clone();
        let located = &self.located;
        let Candidate { record, dot, epoch, flush, is_locked, is_bundled, requests } = &self.candidate;
        let request = VoteRequest {
            target: located.target(),
            record: record.clone(),
            epoch: epoch.0,
            actor: dot.actor.0,
            stamp: dot.stamp.0,
            flush: *flush,
            layouts: located.snapshot.live(),
            read_layout: located.snapshot.read_version(),
            is_locked: *is_locked,
            requests: requests.clone(),
        };

        if owner == proposer.inner.me {
            let newest = located.version();
            return self.pending.push(Box::pin(async move {
                let reply = proposer.vote(owner, newest, request).await;
                (owner, reply.map_err(|refusal| classify_refusal(refusal.why())))
            }));
        }

        let call = if *is_bundled && located.trace.is_none() {
            proposer.inner.votes.send(owner, Phase::Vote, request, budget)
        } else {
            proposer.inner.peers.traced(located.trace).call(owner, &request, budget)
        };

        let expected = self.tally.requirement().layouts_of(owner).len();
        self.pending.push(Box::pin(async move {
            let reply = match call.await {
                Ok(reply) => reply,
                Err(error) => return (owner, Err(classify_call_error(&error))),
            };
            let refused = reply.refusal.as_ref().map(|refusal| refusal.why());
            if refused.map_or(reply.layouts.len() < expected, is_layout_mismatch) {
                proposer.coordinator().sync_layouts_with(owner).await;
            }
            (owner, refused.map_or(Ok(reply), |why| Err(classify_refusal(why))))
        }));
    }

    fn count(&mut self, from: StoreId, reply: Result<VoteReply, NoVote>) -> Result<(), VoteError> {
        let reply = reply.and_then(|reply| {
            let reported = reply.record.clone().map(decode_object).transpose().map_err(|_| NoVote::Failed)?;
            Ok((reply, reported))
        });
        if let Some(recorder) = &mut self.recorder {
            let result = reply.as_ref().map_or_else(|why| (*why).into(), |_| ReplicaResult::Acked);
            recorder.answered(self.proposer.inner.env.clock.now(), from, result, None);
        }

        match reply {
            Ok((VoteReply { outranked_by: Some(highest), .. }, _)) => return Err(VoteError::Outranked(Stamp(highest))),
            Ok((VoteReply { layouts, .. }, reported)) => {
                self.missing.retain(|owner| *owner != from);
                self.tally.acknowledged(from, &layouts, false);
                self.reported.extend(reported);
            }
            Err(why) => self.failures.push((from, why)),
        }

        // The owner has failed in any layout in which it did not vote.
        self.tally.failed(from);
        let is_outdated = || self.proposer.coordinator().layouts_changed(&self.located.snapshot);
        if !self.tally.is_fully_acked(from) && !self.tally.is_met() && is_outdated() {
            return Err(VoteError::TooFewVotes);
        }
        Ok(())
    }

    pub(super) fn counted(&self) -> Counted {
        self.tally.counted()
    }

    pub(super) fn explain(&self) -> Option<Explain> {
        Some(self.recorder.as_ref()?.explain(|store| self.located.describe(store)))
    }

    /// Returns each owner's state, for an error.
    pub(super) fn states(&self) -> Vec<(StoreId, &'static str)> {
        let state = |owner| match self.failures.iter().find(|(failed, _)| *failed == owner) {
            Some((_, why)) => why.as_str(),
            None if self.missing.contains(&owner) => NoVote::TimedOut.as_str(),
            None => "ok",
        };
        self.located.stores().map(|owner| (owner, state(owner))).collect()
    }

    /// Waits in the background for the remaining replies, and stores hints for the owners that miss the record.
    /// `guard` is held until then.
    pub(super) fn finish_in_background(mut self, guard: impl Send + 'static) {
        if self.missing.is_empty() {
            return;
        }

        let inner = Arc::clone(&self.proposer.inner);
        self.proposer.clone().inner.env.tasks.spawn(async move {
            let wait = LateAckWait::begin(&inner.coordinator);
            let mut timer = inner.env.clock.sleep(wait.timeout);
            while self.missing.iter().any(|owner| inner.peers.up().is_up(*owner)) {
                let reply = tokio::select! {
                    biased;
                    reply = self.pending.next() => reply,
                    () = &mut timer => None,
                };
                let Some((from, reply)) = reply else { break };
                self.missing.retain(|owner| *owner != from || reply.is_err());
            }

            self.missing.retain(|owner| *owner != inner.me);
            if !self.missing.is_empty() {
                let revision = digest_of_record(&self.candidate.record);
                inner.coordinator.clone().store_hints(self.located.place.clone(), revision, self.missing).await;
            }
            drop((wait, guard));
        });
    }
}
