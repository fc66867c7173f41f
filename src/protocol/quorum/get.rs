//! The state machine for a quorum read and its read repairs.
//!
//! 1. **Querying.** Reads the local replica, then R - 1 others with its digest. Each replies with a digest match, its
//!    object or "not found", so one round trip is enough even if they differ. All three count towards R. A failure does
//!    not (I-OVERLAP), and the next candidate is queried. The result is the merge of the responses.
//! 2. **Repairing.** With [`Repair::Sync`], the result is fixed at R responses and returned only once R owners in each
//!    live layout store it or something newer (I-MONO). A failed repair is retried on another owner. If repair cannot
//!    finish in time, the read fails and does not return the value.
//! 3. **Decided.** Unless repair is off, stale replicas are repaired in the background, including those that reply late.
//!
//! If R responses do not cover the session floor (I-SESSION), all owners are queried. If all respond, their merged state
//! is the result: a version that none has was garbage-collected, expired or lost. An owner that does not respond may have
//! that version, so the read then fails with [`GetFailure::SessionUnmet`].
//!
//! The caller sends the messages, runs the timers and decides which siblings the client sees.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Counted, NoVote, QuorumVerdict, Recorder, ReplicaResult, Requirement, Tally};
use crate::protocol::causality::{MergeRules, Object, VersionVector};
use crate::protocol::types::{Digest, Mono, StoreId, invariant};

/// Typical number of actions per event.
const ACTIONS_CAPACITY: usize = 1;

/// The read repair mode for stale replicas that a read finds.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Repair {
    /// Repair before responding, until R replicas store the result. This gives monotonic reads (I-MONO).
    #[default]
    Sync,
    /// Repair in the background after responding.
    Async,
    /// Do not repair.
    Off,
}

/// A replica's reply to a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ReplicaReply {
    /// The replica's copy matches the request's digest. Treated as a failure if no digest was sent.
    Same,
    /// The replica's object and the digest of its encoded record.
    Record(Object, Digest),
    /// The replica does not have the key. This counts towards R.
    Nothing,
    /// The replica failed or did not respond.
    NoVote(NoVote),
}

#[cfg(test)]
impl ReplicaReply {
    pub(crate) fn of(object: Object) -> Self {
        let digest = object.digest();
        Self::Record(object, digest)
    }
}

/// An action that the caller of [`GetCore`] must perform.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum GetAction {
    /// Read this replica's copy.
    Ask {
        /// The replica.
        to: StoreId,
        /// The digest of the coordinator's copy. A replica with an equal copy replies `Same`.
        have: Option<Digest>,
    },
    /// Send a read repair and report the outcome to [`GetCore::on_repair_ack`].
    Repair {
        /// The replica, which may be the local one.
        to: StoreId,
        /// The object to merge into its copy.
        object: Arc<Object>,
        /// Whether the client's response waits for this repair.
        awaited: bool,
    },
    /// Return the result to the client.
    Answer(QuorumRead),
    /// Report failure to the client.
    Fail {
        /// The reason for the failure.
        why: GetFailure,
        /// The numbers of responses required and received.
        counted: Counted,
    },
}

/// The result of a successful quorum read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct QuorumRead {
    /// The responses merged under the bucket's rules, or `None` if no replica had the object.
    pub(crate) object: Option<Arc<Object>>,
    /// The numbers of responses required and received.
    pub(crate) counted: Counted,
    /// Whether the replicas disagreed.
    pub(crate) divergent: bool,
}

/// The reason that a read failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum GetFailure {
    /// Too many replicas failed for R to be reached.
    TooFewVotes,
    /// The deadline passed before R replicas responded.
    DeadlinePassed,
    /// Blocking read repair did not get the merged result onto R replicas in time.
    NotMended,
    /// R replicas responded without meeting the session floor, and another owner did not respond.
    SessionUnmet,
}

/// The state of the read on one replica.
#[derive(Clone, Debug)]
enum QueryState {
    NotSent,
    /// Awaiting a reply. `conditional` is set if the request carried a digest.
    Sent {
        conditional: bool,
    },
    /// The request failed or timed out. A late reply is still accepted.
    Failed {
        conditional: bool,
        why: NoVote,
    },
    /// The replica returned this object, or "not found".
    Responded(Option<Arc<Object>>),
}

#[derive(Clone, Debug)]
struct Member {
    id: StoreId,
    state: QueryState,
    /// The last read repair sent to this replica.
    sent: Option<Arc<Object>>,
    /// Number of read repairs in flight.
    repairs: u32,
}

#[derive(Clone, Debug)]
enum Phase {
    Querying,
    Repairing { result: Arc<Object>, hold: Tally, divergent: bool },
    Decided,
}

/// A session floor: the versions that a read's result must cover.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ReadFloor {
    /// The version vector that the client has already seen.
    pub(crate) seen: VersionVector,
    /// All owners in the read layout, in every region. If all respond, their merged state is accepted even below the
    /// floor.
    pub(crate) owners: Vec<StoreId>,
}

/// The parameters of a quorum read.
#[derive(Clone, Debug)]
pub(crate) struct ReadPlan {
    /// The responses required, in the read layout.
    pub(crate) votes: Requirement,
    /// The replicas that must store the result before it is returned under [`Repair::Sync`]: R in each live layout.
    pub(crate) hold: Requirement,
    /// The preferred query order. Unlisted members come last, and non-members are ignored.
    pub(crate) candidates: Vec<StoreId>,
    /// Hints from fallbacks. They are merged into the result but do not count towards R.
    pub(crate) beside: Option<Arc<Object>>,
    /// The coordinator's replica. It is read first so that the others can reply with a digest match.
    pub(crate) own: Option<StoreId>,
    /// The bucket's merge rules.
    pub(crate) rules: MergeRules,
    /// The read repair mode.
    pub(crate) repair: Repair,
    /// The session floor that the result must cover.
    pub(crate) floor: Option<ReadFloor>,
    /// The function that computes an object's digest.
    pub(crate) digest: fn(&Object) -> Digest,
}

/// The state machine for one read. It does no I/O: callers pass in the time and perform the returned actions.
#[derive(Clone, Debug)]
pub(crate) struct GetCore {
    tally: Tally,
    hold: Requirement,
    own: Option<StoreId>,
    rules: MergeRules,
    repair: Repair,
    floor: Option<ReadFloor>,
    /// Whether extra owners were queried to meet the session floor.
    widened: bool,
    digest: fn(&Object) -> Digest,
    members: Vec<Member>,
    /// The first object received and its digest, which later requests carry.
    base: Option<(Arc<Object>, Digest)>,
    /// The merge of all responses and hints so far.
    merged: Option<Arc<Object>>,
    phase: Phase,
    recorder: Option<Box<Recorder>>,
}

impl GetCore {
    /// Creates a read. If `recorder` is given, it records an explain trace.
    #[must_use]
    pub(crate) fn new(plan: ReadPlan, recorder: Option<Recorder>) -> Self {
        let ReadPlan { votes, hold, candidates, beside, own, rules, repair, floor, digest } = plan;
        let voters = votes.members();
        let own = own.filter(|own| voters.contains(own));
        let mut members: Vec<Member> = Vec::with_capacity(voters.len());
        let candidates = candidates.iter().filter(|id| voters.contains(id));
        let owners = floor.iter().flat_map(|floor| &floor.owners);
        for &id in own.iter().chain(candidates).chain(voters).chain(hold.members()).chain(owners) {
            if members.iter().all(|member| member.id != id) {
                members.push(Member { id, state: QueryState::NotSent, sent: None, repairs: 0 });
            }
        }

        let mut recorder = recorder.map(Box::new);
        if let Some(recorder) = &mut recorder {
            recorder.expect(members.iter().map(|member| member.id));
        }

        Self {
            tally: Tally::new(votes),
            hold,
            own,
            rules,
            repair,
            floor,
            widened: false,
            digest,
            members,
            base: None,
            merged: beside.filter(|object| !object.is_empty()),
            phase: Phase::Querying,
            recorder,
        }
    }

    /// Returns the first replica requests to send.
    pub(crate) fn start(&mut self, now: Mono) -> Vec<GetAction> {
        let mut actions = Vec::with_capacity(ACTIONS_CAPACITY);
        match self.own.and_then(|own| self.position(own)) {
            Some(own) => self.query(own, now, false, &mut actions),
            None => self.query_until_quorum(now, false, &mut actions),
        }
        actions
    }

    /// Handles a replica's reply or failure.
    pub(crate) fn on_reply(&mut self, now: Mono, from: StoreId, reply: ReplicaReply) -> Vec<GetAction> {
        let mut actions = Vec::with_capacity(ACTIONS_CAPACITY);
        let Some(index) = self.position(from) else { return actions };
        let (QueryState::Sent { conditional } | QueryState::Failed { conditional, .. }) = self.members[index].state
        else {
            return actions;
        };

        let digest = if let ReplicaReply::Record(_, digest) = reply { Some(digest) } else { None };
        let (vote, result) = match reply {
            ReplicaReply::Same => match &self.base {
                Some((base, _)) if conditional => (Ok(Some(base.clone())), ReplicaResult::Same),
                _ => (Err(NoVote::Failed), ReplicaResult::Error),
            },
            ReplicaReply::Record(object, _) if !object.is_empty() => (Ok(Some(Arc::new(object))), ReplicaResult::Value),
            ReplicaReply::Record(..) | ReplicaReply::Nothing => (Ok(None), ReplicaResult::NotFound),
            ReplicaReply::NoVote(reason) => (Err(reason), reason.into()),
        };

        if let Some(recorder) = &mut self.recorder {
            recorder.answered(now, from, result, vote.as_ref().ok().and_then(Option::as_deref));
        }

        match vote {
            Ok(stored) => self.record_response(index, stored, digest),
            Err(why) => {
                self.members[index].state = QueryState::Failed { conditional, why };
                self.tally.failed(from);
            }
        }

        self.step(now, &mut actions);
        actions
    }

    /// Handles the hedge timer by querying or repairing one more replica. If the local replica is the slow one, queries
    /// R others.
    pub(crate) fn on_hedge(&mut self, now: Mono) -> Vec<GetAction> {
        let mut actions = Vec::with_capacity(ACTIONS_CAPACITY);
        let pending = self.pending();
        match &self.phase {
            Phase::Querying if self.own.is_some_and(|own| pending == [own]) => {
                self.query_until_quorum(now, true, &mut actions);
            }
            Phase::Querying => {
                let spare = |m: &Member| m.is_unsent() && self.tally.needs_response_from(m.id, |_| false);
                if let Some(index) = self.members.iter().position(spare) {
                    self.query(index, now, true, &mut actions);
                }
            }
            Phase::Repairing { result, hold, .. } => {
                let result = result.clone();
                // Avoid replicas with an outstanding read: they are the slow ones.
                let spare = |m: &Member| m.sent.is_none() && hold.needs_response_from(m.id, |_| false);
                let other = self.members.iter().position(|m| spare(m) && !m.is_pending());
                if let Some(index) = other.or_else(|| self.members.iter().position(spare)) {
                    self.send_repair(index, &result, true, &mut actions);
                }
            }
            Phase::Decided => {}
        }
        actions
    }

    /// Handles the outcome of a read repair.
    pub(crate) fn on_repair_ack(&mut self, now: Mono, from: StoreId, ok: bool) -> Vec<GetAction> {
        let mut actions = Vec::with_capacity(ACTIONS_CAPACITY);
        let Some(index) = self.position(from).filter(|index| self.members[*index].repairs > 0) else { return actions };
        self.members[index].repairs -= 1;
        if let Phase::Repairing { hold, .. } = &mut self.phase {
            if ok {
                hold.record_success(from)
            } else {
                hold.failed(from)
            }
            self.step(now, &mut actions);
        }
        actions
    }

    /// Fails the read if it is still undecided at the deadline.
    pub(crate) fn on_deadline(&mut self, now: Mono) -> Vec<GetAction> {
        let mut actions = Vec::with_capacity(ACTIONS_CAPACITY);
        match self.phase {
            // R was reached, so the read was waiting for the session floor.
            Phase::Querying if self.tally.is_met() => self.fail(now, GetFailure::SessionUnmet, &mut actions),
            Phase::Querying => self.fail(now, GetFailure::DeadlinePassed, &mut actions),
            Phase::Repairing { .. } => self.fail(now, GetFailure::NotMended, &mut actions),
            Phase::Decided => {}
        }
        actions
    }

    /// Returns whether the read has succeeded or failed.
    #[must_use]
    pub(crate) fn is_decided(&self) -> bool {
        matches!(self.phase, Phase::Decided)
    }

    /// Returns whether the read is decided and has no outstanding requests or repairs.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn is_finished(&self) -> bool {
        self.is_decided() && self.members.iter().all(|m| m.repairs == 0 && !m.is_pending())
    }

    /// Returns whether the data received so far covers the session floor, or `None` without a floor.
    #[must_use]
    pub(crate) fn covers_floor(&self) -> Option<bool> {
        let ReadFloor { seen, .. } = self.floor.as_ref()?;
        Some(self.merged.as_ref().map_or(seen.is_empty(), |known| known.context().covers_all(seen)))
    }

    /// Returns whether extra owners were queried to meet the session floor.
    #[must_use]
    pub(crate) const fn is_widened(&self) -> bool {
        self.widened
    }

    /// Returns each replica's state for error reports: `ok`, `down`, `timeout`, `error`, `refused`, `syncing` or
    /// `unsent`.
    pub(crate) fn states(&self) -> impl Iterator<Item = (StoreId, &'static str)> + '_ {
        self.members.iter().map(|member| match member.state {
            QueryState::NotSent => (member.id, "unsent"),
            QueryState::Sent { .. } => (member.id, NoVote::TimedOut.as_str()),
            QueryState::Failed { why, .. } => (member.id, why.as_str()),
            QueryState::Responded(_) => (member.id, "ok"),
        })
    }

    /// Returns the cached digest of `result` if it is the first object received.
    #[must_use]
    pub(crate) fn digest_of(&self, result: &Arc<Object>) -> Option<Digest> {
        self.base.as_ref().filter(|(base, _)| Arc::ptr_eq(base, result)).map(|(_, digest)| *digest)
    }

    /// Returns the explain recorder, if any.
    #[must_use]
    pub(crate) fn recorder(&self) -> Option<&Recorder> {
        self.recorder.as_deref()
    }

    fn position(&self, id: StoreId) -> Option<usize> {
        self.members.iter().position(|member| member.id == id)
    }

    /// Returns the replicas whose reply is outstanding.
    fn pending(&self) -> Vec<StoreId> {
        self.members.iter().filter(|member| member.is_pending()).map(|member| member.id).collect()
    }

    /// Counts a successful response and merges its object.
    fn record_response(&mut self, index: usize, stored: Option<Arc<Object>>, digest: Option<Digest>) {
        self.tally.record_success(self.members[index].id);
        if let Some(object) = &stored {
            if self.base.is_none() {
                self.base = Some((object.clone(), digest.unwrap_or_else(|| (self.digest)(object))));
            }
            match &mut self.merged {
                None => self.merged = Some(object.clone()),
                Some(known) if !includes(known, object, &self.rules) => {
                    Arc::make_mut(known).merge(object, &self.rules);
                }
                Some(_) => {}
            }
        }
        self.members[index].state = QueryState::Responded(stored);
    }

    /// Advances the state machine after an event.
    fn step(&mut self, now: Mono, actions: &mut Vec<GetAction>) {
        if matches!(self.phase, Phase::Querying) {
            match self.tally.verdict() {
                QuorumVerdict::Open => self.query_until_quorum(now, false, actions),
                QuorumVerdict::Hopeless => self.fail(now, GetFailure::TooFewVotes, actions),
                QuorumVerdict::Met if self.meets_floor() => self.on_quorum(now, actions),
                QuorumVerdict::Met => self.query_all_owners(now, actions),
            }
        }

        if matches!(self.phase, Phase::Repairing { .. }) {
            self.advance_blocking_repair(now, actions);
        }

        if self.is_decided() {
            self.repair_in_background(actions);
        }
    }

    fn query(&mut self, index: usize, now: Mono, hedged: bool, actions: &mut Vec<GetAction>) {
        let have = self.base.as_ref().map(|(_, digest)| *digest);
        let member = &mut self.members[index];
        member.state = QueryState::Sent { conditional: have.is_some() };
        if let Some(recorder) = &mut self.recorder {
            recorder.sent(now, member.id, hedged);
        }
        actions.push(GetAction::Ask { to: member.id, have });
    }

    /// Queries enough replicas to reach R, assuming that pending requests succeed. A hedge assumes that they do not.
    fn query_until_quorum(&mut self, now: Mono, hedged: bool, actions: &mut Vec<GetAction>) {
        let mut pending = if hedged { Vec::new() } else { self.pending() };
        for index in 0..self.members.len() {
            let member = &self.members[index];
            if member.is_unsent() && self.tally.needs_response_from(member.id, |id| pending.contains(&id)) {
                pending.push(member.id);
                self.query(index, now, hedged, actions);
            }
        }

        if self.repair == Repair::Sync && self.hold != *self.tally.requirement() {
            self.query_for_other_layouts(now, hedged, pending, actions);
        }
    }

    /// During a layout change, also queries replicas needed for blocking repair in the other layouts. Confirming that
    /// they have the result is cheaper than writing it.
    fn query_for_other_layouts(
        &mut self,
        now: Mono,
        hedged: bool,
        mut pending: Vec<StoreId>,
        actions: &mut Vec<GetAction>,
    ) {
        let mut hold = Tally::new(self.hold.clone());
        let voted = self.members.iter().filter(|member| member.has_responded());
        voted.for_each(|member| hold.record_success(member.id));

        for index in 0..self.members.len() {
            let member = &self.members[index];
            let votes = member.is_unsent() && self.tally.requirement().members().contains(&member.id);
            if votes && hold.needs_response_from(member.id, |id| pending.contains(&id)) {
                pending.push(member.id);
                self.query(index, now, hedged, actions);
            }
        }
    }

    /// Returns whether the responses cover the session floor or all owners have responded.
    fn meets_floor(&self) -> bool {
        let Some(ReadFloor { owners, .. }) = &self.floor else { return true };
        let voted = |owner: &StoreId| self.position(*owner).is_some_and(|index| self.members[index].has_responded());
        self.covers_floor() == Some(true) || owners.iter().all(voted)
    }

    /// Queries all remaining owners to meet the session floor. Fails the read if none can still respond.
    fn query_all_owners(&mut self, now: Mono, actions: &mut Vec<GetAction>) {
        let Some(ReadFloor { owners, .. }) = &self.floor else { return };
        let places: Vec<usize> = owners.iter().filter_map(|owner| self.position(*owner)).collect();

        for &index in &places {
            if self.members[index].is_unsent() {
                self.widened = true;
                self.query(index, now, false, actions);
            }
        }
        if self.widened
            && let Some(recorder) = &mut self.recorder
        {
            recorder.widened();
        }

        if !places.iter().any(|index| self.members[*index].is_pending()) {
            self.fail(now, GetFailure::SessionUnmet, actions);
        }
    }

    /// Fixes the result once R replicas have responded, then returns it or starts blocking repair.
    fn on_quorum(&mut self, now: Mono, actions: &mut Vec<GetAction>) {
        let result = self.merged.clone();
        let differs = |member: &Member| matches!(&member.state, QueryState::Responded(stored) if stored != &result);
        let divergent = self.members.iter().any(differs);

        match result {
            // All responses agree and no other layout needs the result, so there is nothing to repair.
            Some(_) if !divergent && self.hold == *self.tally.requirement() => {
                self.answer(now, result, divergent, actions);
            }
            Some(result) if self.repair == Repair::Sync => {
                let mut hold = Tally::new(self.hold.clone());
                self.members.iter().filter(|m| m.holds(&result, &self.rules)).for_each(|m| hold.record_success(m.id));
                self.phase = Phase::Repairing { result, hold, divergent };
            }
            result => self.answer(now, result, divergent, actions),
        }
    }

    /// Repairs stale replicas, and others as needed, and responds once enough of them store the result.
    fn advance_blocking_repair(&mut self, now: Mono, actions: &mut Vec<GetAction>) {
        let Phase::Repairing { result, hold, divergent } = &mut self.phase else { return };
        self.members.iter().filter(|m| m.holds(result, &self.rules)).for_each(|m| hold.record_success(m.id));
        let result = result.clone();
        let divergent = *divergent;

        match hold.verdict() {
            QuorumVerdict::Met => self.answer(now, Some(result), divergent, actions),
            QuorumVerdict::Hopeless => self.fail(now, GetFailure::NotMended, actions),
            QuorumVerdict::Open => {
                let hold = hold.clone();
                self.repair_until_quorum(&result, &hold, actions);
            }
        }
    }

    /// Repairs the stale replicas, and as many others as `hold` needs if all outstanding requests succeed.
    fn repair_until_quorum(&mut self, result: &Arc<Object>, hold: &Tally, actions: &mut Vec<GetAction>) {
        // A pending read may show that the replica already has the result.
        let awaited = |m: &&Member| m.repairs > 0 || m.is_pending();
        let mut pending: Vec<_> = self.members.iter().filter(awaited).map(|m| m.id).collect();
        for index in 0..self.members.len() {
            if self.members[index].is_stale(result, &self.rules) {
                pending.push(self.members[index].id);
                self.send_repair(index, result, true, actions);
            }
        }

        // Try replicas that were not queried before those that failed.
        let last_resort = |member: &Member| matches!(member.state, QueryState::Failed { .. });
        for last in [false, true] {
            for index in 0..self.members.len() {
                let member = &self.members[index];
                let untried = member.sent.is_none() && last_resort(member) == last;
                if untried && hold.needs_response_from(member.id, |id| pending.contains(&id)) {
                    pending.push(member.id);
                    self.send_repair(index, result, true, actions);
                }
            }
        }
    }

    fn send_repair(&mut self, index: usize, object: &Arc<Object>, awaited: bool, actions: &mut Vec<GetAction>) {
        let member = &mut self.members[index];
        member.sent = Some(object.clone());
        member.repairs += 1;
        if let Some(recorder) = &mut self.recorder {
            recorder.repaired(member.id);
        }
        actions.push(GetAction::Repair { to: member.id, object: object.clone(), awaited });
    }

    /// Sends background repairs to all stale replicas that responded. Runs after the decision.
    fn repair_in_background(&mut self, actions: &mut Vec<GetAction>) {
        if self.repair == Repair::Off {
            return;
        }

        let Some(known) = self.merged.clone() else { return };
        for index in 0..self.members.len() {
            if self.members[index].is_stale(&known, &self.rules) {
                self.send_repair(index, &known, false, actions);
            }
        }
    }

    fn answer(&mut self, now: Mono, object: Option<Arc<Object>>, divergent: bool, actions: &mut Vec<GetAction>) {
        invariant!("I-OVERLAP", self.tally.is_met());
        self.decide(now);
        let object = object.map(|object| resolved(object, &self.rules));
        actions.push(GetAction::Answer(QuorumRead { object, counted: self.tally.counted(), divergent }));
    }

    fn fail(&mut self, now: Mono, why: GetFailure, actions: &mut Vec<GetAction>) {
        let counted = match &self.phase {
            Phase::Repairing { hold, .. } => hold.counted(),
            _ => self.tally.counted(),
        };
        self.decide(now);
        actions.push(GetAction::Fail { why, counted });
    }

    fn decide(&mut self, now: Mono) {
        self.phase = Phase::Decided;
        if let Some(recorder) = &mut self.recorder {
            recorder.decided(now, |id| self.tally.has_counted(id));
        }
    }
}

impl Member {
    fn is_unsent(&self) -> bool {
        matches!(self.state, QueryState::NotSent)
    }

    fn is_pending(&self) -> bool {
        matches!(self.state, QueryState::Sent { .. })
    }

    fn has_responded(&self) -> bool {
        matches!(self.state, QueryState::Responded(_))
    }

    /// Returns whether the replica's response includes all of `object`.
    fn holds(&self, object: &Object, rules: &MergeRules) -> bool {
        matches!(&self.state, QueryState::Responded(Some(stored)) if includes(stored, object, rules))
    }

    /// Returns whether the replica's response lacks part of `object` and no repair covering it has been sent.
    fn is_stale(&self, object: &Object, rules: &MergeRules) -> bool {
        self.has_responded()
            && !self.holds(object, rules)
            && !self.sent.as_ref().is_some_and(|sent| includes(sent, object, rules))
    }
}

/// Returns the merged responses as the client sees them.
pub(super) fn resolved(object: Arc<Object>, rules: &MergeRules) -> Arc<Object> {
    object.resolved_by_lww(rules).map_or(object, Arc::new)
}

/// Returns whether merging `part` into `whole` would change nothing.
fn includes(whole: &Object, part: &Object, rules: &MergeRules) -> bool {
    std::ptr::eq(whole, part) || whole == part || !whole.clone().merge(part, rules).changed
}

#[cfg(test)]
#[path = "get_tests.rs"]
mod tests;
