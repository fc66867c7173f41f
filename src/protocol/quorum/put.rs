//! The state machine that counts acks for a write after it has been assigned a version.
//!
//! ```text
//!   assign dot, commit (replica)          PutCore                     other owners
//!            |  the new object               |                             |
//!            +-----------------------------> | start: Send to all at once  |
//!            |                               +---------------------------->|
//!            |  on_ack(own)                  |                             |
//!            +-----------------------------> |   on_ack / on_failed        |
//!                                            | <---------------------------+
//!            W in each live layout, K flushed| -> Answer                   |
//!            quorum impossible, or deadline  | -> Fail (outcome unknown)   |
//!            late acks are still recorded    | <---------------------------+
//!                                            | -> missed(): owners to hint
//! ```
//!
//! The local commit counts like any other replica's ack. An ack counts only in the layouts that it names, which
//! preserves I-ACK across layout changes. The write already has a version, so a failure is never "not applied"
//! (I-HONEST); callers check [`Requirement::feasible`] before assigning it. The caller also stores hints for owners
//! that [`missed`](PutCore::missed) the write.
//!
//! With a sloppy quorum ([`PutCore::sloppy`]), an owner that is down or fails before the decision is assigned the next
//! fallback. The fallback's ack and the owner's own count as one. A fallback that fails is replaced by the next.

use super::{Counted, Fallbacks, NoVote, QuorumVerdict, Recorder, ReplicaResult, Requirement, Tally};
use crate::protocol::types::{Mono, StoreId, invariant};

/// An action that the caller of [`PutCore`] must perform.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum PutAction {
    /// Send the new object to an owner.
    Send {
        /// The owner.
        to: StoreId,
        /// The layouts in which the owner counts.
        layouts: Vec<u64>,
    },
    /// Send the new object to a fallback as a hint for an owner.
    Hint {
        /// The fallback.
        to: StoreId,
        /// The owner that the hint is for.
        owner: StoreId,
        /// The layouts the owner counts in.
        layouts: Vec<u64>,
    },
    /// Report success to the client.
    Answer(Counted),
    /// Report an unknown outcome: the write may have been applied, or may be applied later.
    Fail {
        /// The reason for the failure.
        why: PutFailure,
        /// The numbers of acks required and received.
        counted: Counted,
    },
}

/// The reason that a write missed its quorum. The outcome is always unknown, because the write already has a version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PutFailure {
    /// Too many owners refused, failed or could not be reached.
    TooFewAcks,
    /// The deadline passed.
    DeadlinePassed,
}

/// The state of the write on one replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum AckState {
    Sent,
    Failed(NoVote),
    Acked,
}

/// A fallback assigned to an owner.
#[derive(Clone, Debug)]
struct FallbackAssignment {
    owner: StoreId,
    fallback: StoreId,
    state: AckState,
}

/// The state machine for one write. It does no I/O: callers pass in the time and perform the returned actions.
#[derive(Clone, Debug)]
pub(crate) struct PutCore {
    tally: Tally,
    own: Option<StoreId>,
    owners: Vec<(StoreId, AckState)>,
    /// Unassigned fallbacks; empty for a strict quorum.
    fallbacks: Fallbacks,
    assignments: Vec<FallbackAssignment>,
    /// Every fallback used under any layout. None is reused, so that one disk never counts twice.
    used_fallbacks: Vec<StoreId>,
    decided: bool,
    recorder: Option<Box<Recorder>>,
}

impl PutCore {
    /// Creates a write that must meet `requirement`, with `durable` of the acks flushed. It is sent to all `owners`,
    /// including those in regions that a local level does not count. `own` is the coordinator's replica, which commits
    /// the write without a `Send` action.
    #[must_use]
    pub(crate) fn new(
        requirement: Requirement,
        owners: impl IntoIterator<Item = StoreId>,
        durable: usize,
        own: Option<StoreId>,
        recorder: Option<Recorder>,
    ) -> Self {
        let mut states: Vec<_> = requirement.members().iter().map(|id| (*id, AckState::Sent)).collect();
        for owner in owners {
            if states.iter().all(|(id, _)| *id != owner) {
                states.push((owner, AckState::Sent));
            }
        }

        let mut recorder = recorder.map(Box::new);
        if let Some(recorder) = &mut recorder {
            recorder.expect(states.iter().map(|(id, _)| *id));
        }

        Self {
            tally: Tally::durable(requirement, durable),
            own,
            owners: states,
            fallbacks: Fallbacks::default(),
            assignments: Vec::new(),
            used_fallbacks: Vec::new(),
            decided: false,
            recorder,
        }
    }

    /// Enables a sloppy quorum. If the coordinator is itself a fallback and stores its own hint, `own` is `(owner,
    /// coordinator)`.
    #[must_use]
    pub(crate) fn sloppy(mut self, fallbacks: Fallbacks, own: Option<(StoreId, StoreId)>) -> Self {
        self.fallbacks = fallbacks.only(|store| own.is_none_or(|(_, me)| me != store));
        let to_assignment = |(owner, fallback)| FallbackAssignment { owner, fallback, state: AckState::Sent };
        self.assignments.extend(own.map(to_assignment));
        self.used_fallbacks.extend(own.map(|(_, me)| me));
        self
    }

    /// Returns the owner to which `fallback` is assigned.
    #[must_use]
    pub(crate) fn owner_replaced_by(&self, fallback: StoreId) -> Option<StoreId> {
        self.assignments.iter().find(|assignment| assignment.fallback == fallback).map(|assignment| assignment.owner)
    }

    /// Assigns available fallbacks to those `owners` that have neither acknowledged nor got one already.
    pub(crate) fn assign_fallbacks(&mut self, now: Mono, owners: &[StoreId]) -> Vec<PutAction> {
        if self.decided || self.fallbacks.is_empty() {
            return Vec::new();
        }

        let is_missing = |owner: &StoreId| !self.tally.is_fully_acked(*owner) && !self.has_fallback(*owner);
        let owners: Vec<StoreId> = owners.iter().copied().filter(is_missing).collect();
        let assignments = self.fallbacks.take_for_all(self.tally.requirement(), &owners);
        assignments.into_iter().map(|(owner, fallback)| self.assign_fallback(now, owner, fallback)).collect()
    }

    fn has_fallback(&self, owner: StoreId) -> bool {
        self.assignments
            .iter()
            .any(|assignment| assignment.owner == owner && !matches!(assignment.state, AckState::Failed(_)))
    }

    fn assign_fallback(&mut self, now: Mono, owner: StoreId, fallback: StoreId) -> PutAction {
        // One fallback must not count for two owners.
        invariant!("I-ACK", self.owner_replaced_by(fallback).is_none());
        self.assignments.push(FallbackAssignment { owner, fallback, state: AckState::Sent });
        self.used_fallbacks.push(fallback);
        if let Some(recorder) = &mut self.recorder {
            recorder.sent(now, fallback, false);
        }

        PutAction::Hint { to: fallback, owner, layouts: self.tally.requirement().layouts_of(owner) }
    }

    /// Handles a fallback's ack for the given layouts.
    pub(crate) fn on_hinted(&mut self, now: Mono, from: StoreId, layouts: &[u64], flushed: bool) -> Option<PutAction> {
        let assignment = self.assignments.iter_mut().find(|assignment| assignment.fallback == from)?;
        assignment.state = AckState::Acked;
        let owner = assignment.owner;
        self.tally.acknowledged(owner, layouts, flushed);

        if let Some(recorder) = &mut self.recorder {
            let result = if flushed { ReplicaResult::Flushed } else { ReplicaResult::Acked };
            recorder.answered(now, from, result, None);
            recorder.hinted(owner);
        }

        self.decide(now, None)
    }

    /// Handles a fallback's failure and assigns the next fallback, if any.
    pub(crate) fn on_hint_failed(&mut self, now: Mono, from: StoreId, reason: NoVote) -> Option<PutAction> {
        let assignment = self.assignments.iter_mut().find(|assignment| assignment.fallback == from)?;
        let owner = assignment.owner;
        if assignment.state == AckState::Acked {
            return self.on_failed_after_ack(now, owner);
        }

        assignment.state = AckState::Failed(reason);
        if let Some(recorder) = &mut self.recorder {
            recorder.answered(now, from, reason.into(), None);
        }

        if let Some(next) = self.assign_fallbacks(now, &[owner]).pop() {
            return Some(next);
        }

        if self.failed().any(|failed| failed == owner) && !self.has_fallback(owner) {
            self.tally.failed(owner);
        }
        self.decide(now, None)
    }

    /// Returns a `Send` action for every owner except the coordinator.
    pub(crate) fn start(&mut self, now: Mono) -> Vec<PutAction> {
        if let Some(recorder) = &mut self.recorder {
            self.owners.iter().for_each(|(id, _)| recorder.sent(now, *id, false));
        }

        let others = self.owners.iter().filter(|(id, _)| Some(*id) != self.own);
        others.map(|&(to, _)| PutAction::Send { to, layouts: self.tally.requirement().layouts_of(to) }).collect()
    }

    /// Handles an owner's ack for the given layouts. May be called after the decision.
    pub(crate) fn on_ack(&mut self, now: Mono, from: StoreId, layouts: &[u64], flushed: bool) -> Option<PutAction> {
        let (_, copy) = self.owners.iter_mut().find(|(id, _)| *id == from)?;
        *copy = AckState::Acked;
        self.tally.acknowledged(from, layouts, flushed);

        if let Some(recorder) = &mut self.recorder {
            let result = if flushed { ReplicaResult::Flushed } else { ReplicaResult::Acked };
            recorder.answered(now, from, result, None);
        }

        self.decide(now, None)
    }

    /// Handles an owner's failure. Layouts that it has already acknowledged are unaffected.
    pub(crate) fn on_failed(&mut self, now: Mono, from: StoreId, reason: NoVote) -> Option<PutAction> {
        let (_, copy) = self.owners.iter_mut().find(|(id, _)| *id == from)?;
        if *copy == AckState::Acked {
            return self.on_failed_after_ack(now, from);
        }

        *copy = AckState::Failed(reason);
        if let Some(recorder) = &mut self.recorder {
            recorder.answered(now, from, reason.into(), None);
        }

        if let Some(instead) = self.assign_fallbacks(now, &[from]).pop() {
            return Some(instead);
        }

        if !self.has_fallback(from) {
            self.tally.failed(from);
        }
        self.decide(now, None)
    }

    /// Counts a failure of `owner` or its fallback only in the layouts that an earlier ack did not name.
    fn on_failed_after_ack(&mut self, now: Mono, owner: StoreId) -> Option<PutAction> {
        if self.tally.is_fully_acked(owner) {
            return None;
        }

        self.tally.failed(owner);
        self.decide(now, None)
    }

    /// Waits again for an owner that has failed. Returns whether the caller must send it the write again.
    pub(crate) fn retry(&mut self, now: Mono, owner: StoreId) -> bool {
        if self.decided || self.has_fallback(owner) {
            return false;
        }
        let Some((_, state @ AckState::Failed(_))) = self.owners.iter_mut().find(|(id, _)| *id == owner) else {
            return false;
        };

        *state = AckState::Sent;
        self.tally.forget_failure(owner);
        if let Some(recorder) = &mut self.recorder {
            recorder.sent(now, owner, false);
        }
        true
    }

    /// Switches an undecided write to new live layouts and their `fallbacks`.
    ///
    /// Existing acks stay valid only for the layouts that they named. An owner that lacks an ack for any layout is sent
    /// the write again with the same dot, because it may have lost its copy since an earlier ack. A node that stops
    /// being a fallback is never reassigned: its earlier ack still counts, and a second would count the same disk
    /// twice.
    pub(crate) fn on_layouts(
        &mut self,
        now: Mono,
        requirement: Requirement,
        owners: impl IntoIterator<Item = StoreId>,
        fallbacks: Fallbacks,
    ) -> Vec<PutAction> {
        if self.decided {
            return Vec::new();
        }

        self.tally = self.tally.with_requirement(requirement);
        self.assignments.retain(|assignment| fallbacks.stores().any(|store| store == assignment.fallback));
        self.fallbacks = fallbacks.only(|store| !self.used_fallbacks.contains(&store));

        for owner in owners.into_iter().chain(self.tally.requirement().members().to_vec()) {
            if self.owners.iter().all(|(id, _)| *id != owner) {
                self.owners.push((owner, AckState::Sent));
                if let Some(recorder) = &mut self.recorder {
                    recorder.expect([owner]);
                }
            }
        }

        match self.decide(now, None) {
            Some(action) => vec![action],
            None => self.send_again(now),
        }
    }

    /// Sends the write again to every fallback and owner whose ack is missing in some live layout.
    fn send_again(&mut self, now: Mono) -> Vec<PutAction> {
        let mut actions = Vec::new();
        for assignment in &mut self.assignments {
            let layouts = self.tally.requirement().layouts_of(assignment.owner);
            let waits = matches!(assignment.state, AckState::Sent | AckState::Acked)
                && !self.tally.is_fully_acked(assignment.owner);
            if waits && !layouts.is_empty() {
                assignment.state = AckState::Sent;
                actions.push(PutAction::Hint { to: assignment.fallback, owner: assignment.owner, layouts });
            }
        }

        for (id, copy) in &mut self.owners {
            let layouts = self.tally.requirement().layouts_of(*id);
            // Owners outside the quorum still need the write, but one ack is enough.
            let is_missing =
                if layouts.is_empty() { *copy != AckState::Acked } else { !self.tally.is_fully_acked(*id) };
            if is_missing {
                *copy = AckState::Sent;
                if let Some(recorder) = &mut self.recorder {
                    recorder.sent(now, *id, false);
                }
                actions.push(PutAction::Send { to: *id, layouts });
            }
        }
        actions
    }

    /// Fails the write if it is still undecided at the deadline.
    pub(crate) fn on_deadline(&mut self, now: Mono) -> Option<PutAction> {
        self.decide(now, Some(PutFailure::DeadlinePassed))
    }

    fn decide(&mut self, now: Mono, failure: Option<PutFailure>) -> Option<PutAction> {
        if self.decided {
            return None;
        }
        let verdict = self.tally.verdict();
        if verdict == QuorumVerdict::Open && failure.is_none() {
            return None;
        }

        let instead = |assignment: &&FallbackAssignment| {
            assignment.state == AckState::Acked
                && !self.owners.contains(&(assignment.owner, AckState::Acked))
                && self.tally.has_counted(assignment.owner)
        };
        let sloppy = u32::try_from(self.assignments.iter().filter(instead).count()).unwrap_or(u32::MAX);
        let counted = Counted { sloppy, ..self.tally.counted() };
        invariant!("I-ACK", verdict != QuorumVerdict::Met || counted.answered >= counted.needed);
        let action = match verdict {
            QuorumVerdict::Met => PutAction::Answer(counted),
            _ => PutAction::Fail { why: failure.unwrap_or(PutFailure::TooFewAcks), counted },
        };

        self.decided = true;
        if let Some(recorder) = &mut self.recorder {
            // The owners in other regions acknowledge a write at a local level too, but do not count.
            let is_counted_owner = |id| self.owners.contains(&(id, AckState::Acked)) && self.tally.has_counted(id);
            let is_counted_fallback = |id| self.assignments.iter().filter(instead).any(|it| it.fallback == id);
            recorder.decided(now, |id| is_counted_owner(id) || is_counted_fallback(id));
        }
        Some(action)
    }

    /// Returns the owners that have not acknowledged in every layout in which they count.
    pub(crate) fn missed(&self) -> impl Iterator<Item = StoreId> + '_ {
        let missed = |(id, copy): &&(StoreId, AckState)| *copy != AckState::Acked || !self.tally.is_fully_acked(*id);
        self.owners.iter().filter(missed).map(|(id, _)| *id)
    }

    /// Records in the explain trace that the coordinator stored hints for these owners. Such hints do not count towards
    /// W.
    pub(crate) fn record_hinted(&mut self, owners: &[StoreId]) {
        if let Some(recorder) = &mut self.recorder {
            owners.iter().for_each(|owner| recorder.hinted(*owner));
        }
    }

    /// Returns whether a fallback has stored a hint for `owner`.
    #[must_use]
    pub(crate) fn is_hinted(&self, owner: StoreId) -> bool {
        self.assignments.iter().any(|assignment| assignment.owner == owner && assignment.state == AckState::Acked)
    }

    /// Returns the fallbacks that have not responded yet.
    pub(crate) fn pending_fallbacks(&self) -> impl Iterator<Item = StoreId> + '_ {
        self.assignments
            .iter()
            .filter(|assignment| assignment.state == AckState::Sent)
            .map(|assignment| assignment.fallback)
    }

    /// Returns the owners that failed, rejected the write or were unreachable.
    pub(crate) fn failed(&self) -> impl Iterator<Item = StoreId> + '_ {
        self.owners.iter().filter(|(_, copy)| matches!(copy, AckState::Failed(_))).map(|(id, _)| *id)
    }

    /// Returns the owners that have not responded yet.
    pub(crate) fn pending_owners(&self) -> impl Iterator<Item = StoreId> + '_ {
        self.owners.iter().filter(|(_, copy)| *copy == AckState::Sent).map(|(id, _)| *id)
    }

    /// Returns the layouts in which `owner` counts.
    #[must_use]
    pub(crate) fn layouts_of(&self, owner: StoreId) -> Vec<u64> {
        self.tally.requirement().layouts_of(owner)
    }

    /// Returns whether replicas other than the coordinator `me` must flush. They must if `durable` exceeds one, or if
    /// it is one and `me` does not count in some live layout.
    #[must_use]
    pub(crate) fn needs_remote_flush(&self, me: StoreId) -> bool {
        self.tally.needs_other_flushes(self.owner_replaced_by(me).unwrap_or(me))
    }

    /// Returns whether `owner` acknowledged an undecided write in only some of its layouts, because it has dropped one
    /// that is still live here. No further ack will come, so the caller should fetch its layout state.
    #[must_use]
    pub(crate) fn is_partially_acked(&self, owner: StoreId) -> bool {
        let acked = self.owners.contains(&(owner, AckState::Acked));
        !self.decided && acked && !self.tally.is_fully_acked(owner)
    }

    /// Like [`Self::is_partially_acked`], for a fallback.
    #[must_use]
    pub(crate) fn is_partially_hinted(&self, fallback: StoreId) -> bool {
        let acked = self
            .assignments
            .iter()
            .find(|assignment| assignment.fallback == fallback && assignment.state == AckState::Acked);
        !self.decided && acked.is_some_and(|assignment| !self.tally.is_fully_acked(assignment.owner))
    }

    /// Returns whether the write has succeeded or failed.
    #[must_use]
    pub(crate) const fn is_decided(&self) -> bool {
        self.decided
    }

    /// Returns whether every owner and fallback has responded or failed.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn is_finished(&self) -> bool {
        self.owners.iter().all(|(_, copy)| *copy != AckState::Sent) && self.pending_fallbacks().next().is_none()
    }

    /// Returns each replica's state for error reports: `ok`, `down`, `timeout`, `error`, `refused` or `syncing`.
    pub(crate) fn states(&self) -> impl Iterator<Item = (StoreId, &'static str)> + '_ {
        let assignments = self.assignments.iter().map(|assignment| (assignment.fallback, assignment.state));
        self.owners.iter().copied().chain(assignments).map(|(id, copy)| match copy {
            AckState::Sent => (id, NoVote::TimedOut.as_str()),
            AckState::Failed(reason) => (id, reason.as_str()),
            AckState::Acked => (id, "ok"),
        })
    }

    /// Returns the explain recorder, if any.
    #[must_use]
    pub(crate) fn recorder(&self) -> Option<&Recorder> {
        self.recorder.as_deref()
    }
}

#[cfg(test)]
#[path = "put_tests.rs"]
mod tests;
