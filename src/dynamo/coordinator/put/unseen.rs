//! The second round of a blind delete or overwrite whose coordinator had missed an earlier write (I-REPLACE).
//!
//! An ack says whether its replica has a sibling that the write had not seen. The coordinator then fetches those replicas'
//! copies and writes again. One more round is enough, because each earlier write was stored before the first.
//!
//! The second version must not erase a write that has replaced the first. In that case the coordinator asks those
//! replicas which siblings they had before the first, and replaces only these. If a replica cannot tell, the coordinator
//! asks [other owners](super::witnesses), or else waits for the doubtful siblings to be gone.
//!
//! Nor may it erase a write that has followed the success of another attempt. Such an attempt reports to a quorum before it
//! responds. So the coordinator first fixes what it will replace, and then asks a quorum for that report.
//!
//! An update of a counter, set or map takes a second round if an ack shows that it or a concurrent one has missed a new
//! expiry or a delete. That round is an empty update, which adopts either.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::try_join_all;

use super::task::WriteTask;
use super::witnesses::Witnesses;
use crate::dynamo::coordinator::object_route::ObjectRoute;
use crate::dynamo::coordinator::operation::{CoordinatedWrite, QuorumWrite};
use crate::dynamo::coordinator::replies::is_layout_mismatch;
use crate::dynamo::coordinator::state::Coordinator;
use crate::dynamo::replica::{UnconfirmedVersions, VersionedWrite};
use crate::kv::{Error, ErrorCode, Outcome};
use crate::platform::env::Bug;
use crate::platform::transport::RpcError;
use crate::platform::transport::messages::Read;
use crate::protocol::causality::mergeable::Command;
use crate::protocol::causality::{Dot, ExpiryChange, Object, Sibling, Supersedes, VersionVector, decode_object};
use crate::protocol::gc::Epoch;
use crate::protocol::pacing::Backoff;
use crate::protocol::types::StoreId;
use crate::protocol::types::retry::AttemptLookup;

const BACKOFF: Backoff = Backoff { base: Duration::from_millis(5), cap: Duration::from_millis(200) };

/// An acknowledged write that may need a second round.
pub(super) struct Unseen {
    coordinator: Coordinator,
    located: Arc<ObjectRoute>,
    write: QuorumWrite,

    first: VersionedWrite,
    /// The owners whose copies are compared.
    differing: Vec<StoreId>,
    /// The owners that have failed to answer. The next attempt replaces them, if the others make a quorum.
    unanswered: Vec<StoreId>,
    /// The siblings at the first sign that the write was replaced. They include every earlier write that is left.
    possibly_earlier: OnceLock<Vec<Dot>>,
    /// Whether an owner's copy has shown another attempt of the request.
    pub(super) has_met_other_attempt: bool,
}

/// The reason that an attempt at the second round has failed.
struct Failure {
    error: Error,
    /// The owner that did not answer, if that is the cause.
    owner: Option<StoreId>,
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self { error, owner: None }
    }
}

impl Failure {
    fn of_owner(located: &ObjectRoute, owner: StoreId, problem: &str) -> Self {
        let error = Error::refused(ErrorCode::ReplicasFailed, format!("{} {problem}", located.name(owner)));
        Self { error, owner: Some(owner) }
    }
}

impl Unseen {
    pub(super) fn of(task: &WriteTask, first: &VersionedWrite) -> Option<Box<Self>> {
        let is_update = task.located.kind().data_type().is_some();
        if !is_update && !task.write.is_blind_delete() {
            return None;
        }
        // Any write that the read missed is concurrent. On a contended key, more rounds would take several times as long.
        if task.has_read && !first.replayed {
            return None;
        }
        // A retry may follow an attempt that failed after its first round.
        let is_unfinished = || is_update && first.object.outlives_its_expiry(task.coordinator.inner.env.clock.wall());
        if task.differing.is_empty() && !(first.replayed && is_unfinished()) {
            return None;
        }
        // Timestamps decide in an `lww` bucket, and a fallback has no copy to bring up to date.
        if task.located.rules.last_write_wins || task.write.fallback_for.is_some() {
            return None;
        }
        let buggify = &task.coordinator.inner.env.buggify;
        if buggify.injects(Bug::KeepUnseenVersions) || buggify.injects(Bug::WriteThroughSkipsRead) {
            return None;
        }

        Some(Box::new(Self {
            coordinator: task.coordinator.clone(),
            located: Arc::clone(&task.located),
            write: task.write.clone(),

            first: first.clone(),
            differing: task.differing.clone(),
            unanswered: Vec::new(),
            possibly_earlier: OnceLock::new(),
            has_met_other_attempt: false,
        }))
    }

    /// Returns the result of the second round, or `wrote` if the write needs none.
    pub(super) async fn replace(&mut self, wrote: CoordinatedWrite) -> Result<CoordinatedWrite, Error> {
        let coordinator = self.coordinator.clone();
        let env = &coordinator.inner.env;
        let deadline = env.deadline(self.write.deadline());
        let mut failures = 0;
        let cause = loop {
            let failure = match env.timeout(deadline.left(), Box::pin(self.write_again())).await {
                Ok(Ok(again)) => {
                    // The local copy now has what the acks showed.
                    if self.write.confirms_version() {
                        UnconfirmedVersions::of(&coordinator.inner.replica).confirm(self.first.dot);
                    }
                    let replayed = wrote.replayed;
                    return Ok(again.map_or(wrote, |again| CoordinatedWrite { replayed, ..again }));
                }
                Ok(Err(failure)) => failure,
                Err(_) => break "the timeout has passed".to_owned(),
            };

            let delay = env.backoff(BACKOFF, failures);
            if !self.may_recover_from(&failure) || !deadline.pause(delay).await {
                break failure.error.detail;
            }
            failures += 1;
        };

        let detail = match self.located.kind().data_type() {
            Some(_) => format!("the update was stored, but the key may outlive its latest ttl: {cause}"),
            None => format!("the write was stored, but an earlier value may remain beside it: {cause}"),
        };
        Err(Error::new(ErrorCode::WriteTimeout, Outcome::Unknown, detail))
    }

    fn witnesses<'a>(&'a self, located: &'a ObjectRoute) -> Witnesses<'a> {
        Witnesses { coordinator: &self.coordinator, located, write: &self.write, first: &self.first }
    }

    /// Returns whether another attempt may succeed, and records the owner that it should do without.
    fn may_recover_from(&mut self, failure: &Failure) -> bool {
        let may_repeat = failure.error.outcome == Outcome::NotApplied;
        let Some(owner) = failure.owner.filter(|owner| *owner != self.coordinator.inner.me) else { return may_repeat };
        let Ok(located) = self.coordinator.locate(&self.located.id) else { return false };

        self.unanswered.push(owner);
        if self.witnesses(&located).have_quorum_without(&self.unanswered) {
            return true;
        }
        self.unanswered.clear();
        may_repeat && self.witnesses(&located).have_quorum_without(&[])
    }

    /// Merges the differing owners' copies, and writes a second version if the result needs one.
    async fn write_again(&mut self) -> Result<Option<CoordinatedWrite>, Failure> {
        let coordinator = &self.coordinator.clone();
        // Register as in flight before reading the layouts; see `InFlightOps`.
        let guard = coordinator.inner.layout_manager.in_flight().take();
        let located = coordinator.locate(&self.located.id)?.with_trace(self.write.trace);
        if located.generation != self.located.generation {
            // A node that has not learned of that yet still returns the earlier value.
            return Err(
                Error::new(ErrorCode::WriteTimeout, Outcome::Unknown, "the bucket was emptied meanwhile").into()
            );
        }
        if !coordinator.is_synced_owner(&located) {
            return Err(Error::refused(ErrorCode::NotServing, "the coordinator no longer has the key").into());
        }

        if self.differing.iter().any(|owner| self.unanswered.contains(owner))
            && let Some(substitutes) = self.witnesses(&located).substitutes(&self.unanswered).await
        {
            self.differing = substitutes;
        }

        let mut merged = self.first.object.clone();
        let copies = try_join_all(self.differing.iter().map(|owner| self.fetch(&located, *owner))).await?;
        for copy in &copies {
            merged.merge(copy, &located.rules);
        }
        self.has_met_other_attempt |= self.write.request.is_some_and(|(id, _)| merged.has_several_attempts(id));

        let Some(write) = self.second_write(&located, &merged, &copies).await? else { return Ok(None) };
        Ok(Some(coordinator.version_and_replicate(located, write, guard).await?.wrote))
    }

    /// Returns the write that removes what the first had missed. If there is none, repairs the differing `copies`.
    async fn second_write(
        &self,
        located: &ObjectRoute,
        merged: &Object,
        copies: &[Object],
    ) -> Result<Option<QuorumWrite>, Failure> {
        let expiry = if self.write.expiry == ExpiryChange::Keep { ExpiryChange::Keep } else { ExpiryChange::Replace };
        let mut write = QuorumWrite { expiry, floor: None, request: None, first_attempt: None, ..self.write.clone() };

        let now = self.coordinator.inner.env.clock.wall();
        match located.kind().data_type() {
            Some(data_type) if merged.outlives_its_expiry(now) => {
                write.payload = Command::adopt_expiry(data_type).to_payload(now);
            }
            Some(_) => return Ok(None),
            None if merged.has_replaced(self.first.dot) => {
                let earlier = self.earlier_siblings(located, merged).await?;
                if earlier.is_empty() {
                    return self.repair(located, merged, copies).await.map(|()| None);
                }
                write.supersedes = Supersedes::Covered(earlier);
            }
            None if self.needs_second_version(located, merged).await? => write.replaces = Some(self.first.dot),
            None => return self.repair(located, merged, copies).await.map(|()| None),
        }

        if located.kind().data_type().is_none() && self.is_copy() {
            let detail = "another copy of this request was applied, and later writes may have followed it";
            return Err(Error::new(ErrorCode::WriteTimeout, Outcome::Unknown, detail).into());
        }

        if let Some(request) = self.write.logged_overwrite(located) {
            if write.is_blind_delete() {
                write.supersedes = Supersedes::Covered(merged.context().clone());
            }
            if self.coordinator.has_succeeded_elsewhere(located, request, &self.write).await? {
                return Ok(None);
            }
        }
        Ok(Some(write))
    }

    /// Returns whether the write claims to be a first attempt, and is not the only one. Its caller may have finished long
    /// ago, so it must replace nothing more (I-ONCE).
    fn is_copy(&self) -> bool {
        let QuorumWrite { lookup, first_attempt, .. } = self.write;
        let is_repeated = self.first.replayed || self.has_met_other_attempt;
        is_repeated && lookup == AttemptLookup::UnlessMerged && first_attempt.is_none()
    }

    /// Returns the siblings that would keep a read from showing only this write.
    fn other_siblings(&self, merged: &Object) -> Vec<Dot> {
        let now = self.coordinator.inner.peers.clock().now().earliest();
        let is_visible = |sibling: &&Sibling| sibling.is_live(now) || sibling.is_tombstone() && self.write.adds_value();
        let dots = merged.siblings().iter().filter(is_visible).map(|sibling| sibling.dot);
        dots.filter(|dot| *dot != self.first.dot).collect()
    }

    /// Returns whether the first version has siblings to replace. Fails if that could erase a later write.
    async fn needs_second_version(&self, located: &ObjectRoute, merged: &Object) -> Result<bool, Failure> {
        let others = self.other_siblings(merged);
        // The first attempt may have succeeded long ago.
        if self.first.replayed && others.iter().any(|other| other.stamp >= self.first.dot.stamp) {
            return self.predecessors_among(located, others).await.map(|_| false);
        }
        Ok(!others.is_empty())
    }

    /// Returns the context of the siblings that came before the first version, which another write has replaced.
    async fn earlier_siblings(&self, located: &ObjectRoute, merged: &Object) -> Result<VersionVector, Failure> {
        let write = self.first.dot;
        // A version that has replaced this write has a later timestamp. So may an earlier write from a node whose
        // timestamps lead, but not as the only sibling.
        let mut doubtful = self.other_siblings(merged);
        doubtful.retain(|other| other.stamp < write.stamp || other.actor != write.actor && merged.siblings().len() > 1);
        let first_seen = self.possibly_earlier.get_or_init(|| doubtful.clone());
        doubtful.retain(|other| first_seen.contains(other));
        if doubtful.is_empty() {
            return Ok(VersionVector::new());
        }
        self.predecessors_among(located, doubtful).await
    }

    /// Returns the context of those `siblings` that a replica had before the first version.
    ///
    /// A replay fails if there are any. The replica may have received the first attempt after that had succeeded, and so
    /// after a later write.
    async fn predecessors_among(&self, located: &ObjectRoute, siblings: Vec<Dot>) -> Result<VersionVector, Failure> {
        let witnesses = self.witnesses(located);
        // The siblings that a replay finds may be old, so it does not wait for them to be replaced.
        let outcome = if self.first.replayed { Outcome::Unknown } else { Outcome::NotApplied };
        let conflict = || Error::new(ErrorCode::WriteTimeout, outcome, "another request has also written the key");

        let mut context = VersionVector::new();
        for &owner in &self.differing {
            let known = witnesses.ask(owner, witnesses.predecessors_at(owner)).await;
            context.join(&known.ok_or_else(|| Failure { error: conflict(), owner: Some(owner) })?);
        }

        let predecessors: VersionVector = siblings.into_iter().filter(|sibling| context.covers(*sibling)).collect();
        if self.first.replayed && !predecessors.is_empty() { Err(conflict().into()) } else { Ok(predecessors) }
    }

    /// Sends the local copy to each differing owner that still has a sibling which another write has replaced. That
    /// write may never reach it.
    async fn repair(&self, located: &ObjectRoute, merged: &Object, copies: &[Object]) -> Result<(), Failure> {
        let inner = &self.coordinator.inner;

        for (&owner, copy) in self.differing.iter().zip(copies) {
            if owner == inner.me || !self.other_siblings(copy).into_iter().any(|dot| merged.has_replaced(dot)) {
                continue;
            }
            let witnesses = self.witnesses(located);
            let repaired = witnesses.ask(owner, witnesses.send_local_copy(owner)).await;
            repaired.ok_or_else(|| Failure::of_owner(located, owner, "was not repaired"))?;
        }
        Ok(())
    }

    /// Merges an owner's copy into the local one, and returns it.
    async fn fetch(&self, located: &ObjectRoute, owner: StoreId) -> Result<Object, Failure> {
        let inner = &self.coordinator.inner;
        let failed = || Failure::of_owner(located, owner, "did not send its copy");

        if owner == inner.me {
            let record = inner.replica.read(located.place.clone()).await.ok().flatten();
            return record.and_then(|record| decode_object(record).ok()).ok_or_else(failed);
        }

        let read = Read::for_recovery(located.target(), None);
        let budget = self.coordinator.time_left(self.write.deadline());
        let call = inner.peers.traced(located.trace).call_in(owner, read, located.version(), Vec::new(), budget);
        let copy = match self.witnesses(located).ask(owner, async { Some(call.await) }).await {
            Some(Ok(copy)) => copy,
            Some(Err(RpcError::Refused(refused))) if is_layout_mismatch(refused.why()) => {
                self.coordinator.sync_layouts_with(owner).await;
                return Err(failed());
            }
            _ => return Err(failed()),
        };

        let record = copy.record.ok_or_else(failed)?;
        let merge = located.repair_request(record.clone(), Epoch(copy.epoch));
        inner.replica.merge(merge).await.map_err(|error| self.coordinator.client_error(&error))?;
        decode_object(record).map_err(|_| failed())
    }
}
