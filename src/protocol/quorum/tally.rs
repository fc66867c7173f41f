//! Quorum counting for reads, writes and read repairs.
//!
//! A member's response counts in every group that contains it; a write ack counts only in the layouts that it names. A
//! requirement is met once every group has enough responses, and hopeless once some group cannot get enough. A member's
//! state only advances (waiting, failed, yes, flushed), so a met requirement stays met.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Group, Requirement};
use crate::protocol::types::StoreId;

/// The numbers of replica responses that a request required and received.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Counted {
    /// Number of responses counted when the request succeeded or failed.
    pub answered: u32,
    /// Number of responses required.
    pub needed: u32,
    /// Number of replicas.
    pub n: u32,
    /// The layout version to which these numbers apply.
    pub layout: u64,
    /// Number of counted responses that came from fallbacks in place of owners.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub sloppy: u32,
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// The state of a quorum count.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QuorumVerdict {
    /// More responses are needed.
    Open,
    /// Every group has enough responses.
    Met,
    /// Some group cannot reach its quorum unless a failed member still responds.
    Hopeless,
}

/// A member's response. Another response can replace it only by a later variant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
enum Vote {
    Waiting,
    Failed,
    Yes,
    Flushed,
}

/// A count of replica responses against a [`Requirement`].
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Tally {
    requirement: Requirement,
    /// One entry per group and member, flattened in the requirement's order.
    votes: Vec<Vote>,
    durable: usize,
}

impl Tally {
    /// Creates an empty tally.
    #[must_use]
    pub fn new(requirement: Requirement) -> Self {
        Self::durable(requirement, 0)
    }

    /// Creates an empty tally that also requires `durable` flushed acks per layout, capped at that layout's quorum
    /// size.
    #[must_use]
    pub fn durable(requirement: Requirement, durable: usize) -> Self {
        let votes = vec![Vote::Waiting; requirement.groups().iter().map(|group| group.members.len()).sum()];
        Self { requirement, votes, durable }
    }

    /// Returns a tally for a new requirement. Acks are kept for the layouts that they named, and failures are reset.
    #[must_use]
    pub(crate) fn with_requirement(&self, requirement: Requirement) -> Self {
        let mut carried = Self::durable(requirement, self.durable);
        let prior_vote = |layout: u64, member: StoreId| {
            let groups = self.groups().filter(|(group, _)| group.layout == layout);
            let mut votes = groups.flat_map(|(group, votes)| group.members.iter().zip(votes));
            let vote = votes.find(|(id, _)| **id == member).map(|(_, vote)| *vote);
            vote.filter(|vote| *vote >= Vote::Yes).unwrap_or(Vote::Waiting)
        };

        let groups = carried.requirement.groups().iter();
        carried.votes = groups.flat_map(|group| group.members.iter().map(|id| prior_vote(group.layout, *id))).collect();
        carried
    }

    /// Returns the requirement being counted.
    #[must_use]
    pub fn requirement(&self) -> &Requirement {
        &self.requirement
    }

    /// Counts a successful response from `member` in all of its layouts.
    pub fn record_success(&mut self, member: StoreId) {
        self.raise(member, Vote::Yes, |_| true);
    }

    /// Counts an ack from `member` in the given layouts only.
    pub fn acknowledged(&mut self, member: StoreId, layouts: &[u64], flushed: bool) {
        let vote = if flushed { Vote::Flushed } else { Vote::Yes };
        self.raise(member, vote, |layout| layouts.contains(&layout));
    }

    /// Records that `member` failed, refused or timed out. Earlier acks remain valid.
    pub fn failed(&mut self, member: StoreId) {
        self.raise(member, Vote::Failed, |_| true);
    }

    /// Waits again for a member that has failed.
    pub(super) fn forget_failure(&mut self, member: StoreId) {
        let members = self.requirement.groups().iter().flat_map(|group| &group.members);
        for (id, vote) in members.zip(&mut self.votes) {
            if *id == member && *vote == Vote::Failed {
                *vote = Vote::Waiting;
            }
        }
    }

    fn raise(&mut self, member: StoreId, vote: Vote, counts_in: impl Fn(u64) -> bool) {
        let places =
            self.requirement.groups().iter().flat_map(|group| group.members.iter().map(|id| (group.layout, *id)));
        for ((layout, id), old) in places.zip(&mut self.votes) {
            if id == member && counts_in(layout) {
                *old = vote.max(*old);
            }
        }
    }

    /// Returns whether every group has enough responses, with enough of them flushed.
    #[must_use]
    pub fn is_met(&self) -> bool {
        self.groups().all(|(group, votes)| count_at_least(votes, Vote::Yes) >= group.need)
            && (self.durable == 0 || self.layouts().all(|layout| self.flushed(layout) >= self.flushes_needed(layout)))
    }

    /// Returns whether the outstanding responses can no longer meet the requirement.
    #[must_use]
    pub(crate) fn is_unsatisfiable(&self) -> bool {
        let possible = |votes: &[Vote]| votes.iter().filter(|vote| **vote != Vote::Failed).count();
        let out = |votes: &[Vote]| votes.iter().filter(|vote| **vote == Vote::Waiting).count();
        self.groups().any(|(group, votes)| possible(votes) < group.need)
            || self.durable > 0
                && self.layouts().any(|layout| {
                    let out: usize = self.groups_in(layout).map(|(_, votes)| out(votes)).sum();
                    self.flushed(layout) + out < self.flushes_needed(layout)
                })
    }

    /// Returns whether the quorum is met, impossible or still open.
    #[must_use]
    pub fn verdict(&self) -> QuorumVerdict {
        match (self.is_met(), self.is_unsatisfiable()) {
            (true, _) => QuorumVerdict::Met,
            (false, true) => QuorumVerdict::Hopeless,
            (false, false) => QuorumVerdict::Open,
        }
    }

    /// Returns whether `member` has responded successfully in all of its layouts.
    #[must_use]
    pub(crate) fn is_fully_acked(&self, member: StoreId) -> bool {
        let mut own =
            self.groups().flat_map(|(group, votes)| group.members.iter().zip(votes)).filter(|(id, _)| **id == member);
        own.all(|(_, vote)| *vote >= Vote::Yes)
    }

    /// Returns whether a response of `member` counts in some group.
    #[must_use]
    pub(crate) fn has_counted(&self, member: StoreId) -> bool {
        let mut all = self.groups().flat_map(|(group, votes)| group.members.iter().zip(votes));
        all.any(|(id, vote)| *id == member && *vote >= Vote::Yes)
    }

    /// Returns whether querying `member` would help: it has not responded, and one of its groups is short even if all
    /// `pending` members succeed.
    #[must_use]
    pub(crate) fn needs_response_from(&self, member: StoreId, pending: impl Fn(StoreId) -> bool) -> bool {
        self.groups().any(|(group, votes)| {
            let mut open = false;
            let mut coming = 0;
            for (id, vote) in group.members.iter().zip(votes) {
                if *vote >= Vote::Yes || *vote == Vote::Waiting && pending(*id) {
                    coming += 1;
                }
                open |= *id == member && *vote == Vote::Waiting && !pending(*id);
            }
            open && coming < group.need
        })
    }

    /// Returns whether a flush by `member` alone is not enough to meet `durable` in every layout.
    #[must_use]
    pub(crate) fn needs_other_flushes(&self, member: StoreId) -> bool {
        let counts = |layout| self.groups_in(layout).any(|(group, _)| group.members.contains(&member));
        self.durable > 0 && self.layouts().any(|layout| self.flushes_needed(layout) > usize::from(counts(layout)))
    }

    /// Returns the counts to report: those of the newest layout that lacks a quorum, or else of the newest layout.
    #[must_use]
    pub fn counted(&self) -> Counted {
        let short =
            |layout: &u64| self.groups_in(*layout).any(|(group, votes)| count_at_least(votes, Vote::Yes) < group.need);
        let Some(layout) = self.layouts().find(short).or_else(|| self.layouts().next()) else {
            return Counted::default();
        };

        let mut answered = 0;
        let mut needed = 0;
        let mut n = 0;
        for (group, votes) in self.groups_in(layout) {
            answered += count_at_least(votes, Vote::Yes);
            needed += group.need;
            n += group.members.len();
        }

        let figure = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
        Counted { answered: figure(answered), needed: figure(needed), n: figure(n), layout, sloppy: 0 }
    }

    /// Returns each group with its members' responses.
    fn groups(&self) -> impl Iterator<Item = (&Group, &[Vote])> {
        let mut rest = &self.votes[..];
        self.requirement.groups().iter().map(move |group| {
            let (votes, others) = rest.split_at(group.members.len());
            rest = others;
            (group, votes)
        })
    }

    fn groups_in(&self, layout: u64) -> impl Iterator<Item = (&Group, &[Vote])> {
        self.groups().filter(move |(group, _)| group.layout == layout)
    }

    /// Returns the layout versions, newest first. Relies on each layout's groups being adjacent.
    fn layouts(&self) -> impl Iterator<Item = u64> + '_ {
        let groups = self.requirement.groups();
        let first = |index: &usize| *index == 0 || groups[index - 1].layout != groups[*index].layout;
        (0..groups.len()).filter(first).map(|index| groups[index].layout)
    }

    fn flushed(&self, layout: u64) -> usize {
        self.groups_in(layout).map(|(_, votes)| count_at_least(votes, Vote::Flushed)).sum()
    }

    fn flushes_needed(&self, layout: u64) -> usize {
        self.durable.min(self.groups_in(layout).map(|(group, _)| group.need).sum())
    }
}

fn count_at_least(votes: &[Vote], min: Vote) -> usize {
    votes.iter().filter(|vote| **vote >= min).count()
}
