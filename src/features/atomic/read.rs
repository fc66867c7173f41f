//! Linearizable reads that write nothing new, which any synced owner can serve.

use std::sync::Arc;

use super::Proposer;
use super::votes::{Candidate, VoteCollector};
use super::{AtomicPlan, AtomicResult};
use crate::datatypes::atomic::{Applied, Register};
use crate::dynamo::coordinator::hint_replies::HintReplies;
use crate::dynamo::coordinator::object_route::ObjectRoute;
use crate::dynamo::coordinator::{CoordinatedRead, QuorumRead};
use crate::dynamo::peers::Rank;
use crate::kv::RepairMode;
use crate::platform::env::Bug;
use crate::protocol::causality::encode_object;
use crate::protocol::quorum::Level;
use crate::protocol::types::{Mono, ObjectId, Stamp, TimeLimit};

impl Proposer {
    /// Returns the highest proposal among a majority, once it is known to be chosen. Otherwise the proposer has to serve
    /// the read, and the error is the timestamp that its ballot must not be below.
    pub(super) async fn read_without_proposer(
        &self,
        id: &ObjectId,
        plan: &AtomicPlan,
        deadline: Mono,
    ) -> Result<AtomicResult, Stamp> {
        let env = &self.inner.env;
        let any_ballot = Stamp::default();
        let located = self.locate_register(id, plan.trace).map_err(|_| any_ballot)?;

        // A hung disk would keep a transaction's read for most of its time.
        let is_peek = plan.operation.step().is_some();
        let is_degraded = || self.inner.peers.up().rank(self.inner.me) != Rank::Healthy;
        if !self.coordinator().is_synced_owner(&located) || (is_peek && is_degraded()) {
            return Err(any_ballot);
        }
        let _counting = self.inner.layout_manager.in_flight().begin_quorum(located.place.partition);

        // Leave time for the proposer.
        let began = env.clock.now();
        let time = TimeLimit::new(began, deadline.since(began) / 4 * 3);
        let gc_epoch = self.inner.replica.gc().epoch(located.place.partition);
        let found = self.read_majority(&located, plan, time).await.ok_or(any_ballot)?;
        if is_peek && gc_epoch != self.inner.replica.gc().epoch(located.place.partition) {
            return Err(any_ballot);
        }

        let result_of = |state: Register| {
            let read = state.into_read();
            let entry = if plan.operation.returns_entry(read.version) { read.entry } else { None };
            Applied { entry, gc_epoch: if is_peek { gc_epoch.0 } else { 0 }, ..read }
        };
        let CoordinatedRead { object, divergent, epoch, mut counted, explain, .. } = found;
        let Some((object, highest)) = object.as_deref().and_then(|object| Some((object, object.highest()?))) else {
            return Ok(AtomicResult::new(result_of(Register::default()), counted, explain));
        };
        if highest.is_promise() {
            return Err(highest.dot.stamp);
        }

        let state = Register::to_read(object);
        // The lock's transaction may be committed, and another client may have read one of its other writes.
        if object.is_locked() && !is_peek && !env.buggify.injects(Bug::ReadPassesLock) {
            return Err(any_ballot);
        }
        let may_have_expired = |expires_at| self.inner.peers.clock().now().known().is_none_or(|now| expires_at <= now);
        if state.entry.as_ref().and_then(|entry| entry.expires_at).is_some_and(may_have_expired) {
            if env.buggify.injects(Bug::ReadHidesExpired) {
                return Ok(AtomicResult::new(result_of(Register::default()), counted, explain));
            }
            return Err(any_ballot);
        }

        // Equal replies from the only live layout are votes already.
        if (divergent || located.route.live.len() > 1) && !env.buggify.injects(Bug::ReadSkipsVotes) {
            self.inner.metrics.atomic.read_votes.inc();
            let requirement = self.votes_needed(&located, plan.level).map_err(|_| any_ballot)?;
            let record = encode_object(object);
            let is_locked = object.is_locked();
            let candidate = Candidate {
                record,
                dot: highest.dot,
                epoch,
                flush: false,
                is_locked,
                is_bundled: false,
                requests: Vec::new(),
            };
            let mut votes = VoteCollector::new(self, &Arc::new(located), requirement, candidate, None);
            Box::pin(votes.collect(time.deadline)).await.map_err(|_| any_ballot)?;
            counted = votes.counted();
        }

        Ok(AtomicResult::new(result_of(state), counted, explain))
    }

    /// Performs a digest read without repair.
    async fn read_majority(
        &self,
        located: &ObjectRoute,
        plan: &AtomicPlan,
        time: TimeLimit,
    ) -> Option<CoordinatedRead> {
        // The requested level may be no majority in an older layout.
        let r = if located.route.live.len() > 1 { Level::Quorum } else { plan.level };
        let AtomicPlan { explain, trace, .. } = *plan;
        let read = QuorumRead { repair: Some(RepairMode::Off), explain, trace, ..QuorumRead::new(r, time) };

        let coordinator = self.coordinator();
        let requirements = coordinator.plan_read(located, &read, None).ok()?;
        coordinator.check_read_available(located, &requirements).ok()?;
        coordinator.read_from_owners(located.clone(), requirements, HintReplies::default(), &read).await.ok()
    }
}
