//! Participant and driver state machines of a snapshot round.

use std::collections::BTreeSet;

use crate::protocol::types::StoreId;

/// Random ID of a snapshot round.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SnapshotRoundId(pub u128);

/// Step of a snapshot round. Every member runs them in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum SnapshotStep {
    /// Suspend GC and cleanup until the store is copied.
    Open,
    /// Copy the store.
    Copy,
    /// Read the copy and compute its size and checksums.
    Weigh,
    /// Mark the copy as part of a complete snapshot.
    Finish,
}

impl SnapshotStep {
    /// Returns the following step, if any.
    #[must_use]
    pub const fn next(self) -> Option<Self> {
        match self {
            Self::Open => Some(Self::Copy),
            Self::Copy => Some(Self::Weigh),
            Self::Weigh => Some(Self::Finish),
            Self::Finish => None,
        }
    }
}

/// A member's response to a snapshot step request.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum SnapshotStepStatus {
    /// The caller must start the step now and report its result to [`SnapshotParticipant::complete_step`].
    Begin,
    /// The step is in progress.
    Working,
    /// The step is complete.
    Done,
    /// A step failed for the given reason, which fails the snapshot.
    Failed(String),
    /// Another round is open.
    Busy,
    /// The round is unknown to this member, or the step is out of order.
    Lost,
}

/// A member's state in at most one snapshot round. It is kept only in memory, so that a restart fails the round.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct SnapshotParticipant(Option<ActiveRound>);

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct ActiveRound {
    round: SnapshotRoundId,
    opening: u64,
    step: SnapshotStep,
    /// Result of the current step, or `None` while it is running.
    step_result: Option<Result<(), String>>,
}

impl SnapshotParticipant {
    /// Handles the driver's request for a step. Requests may be repeated.
    ///
    /// Each open request carries a new random `opening` token. The member keeps the one that opened the round
    /// ([`Self::opening`]), and later steps must present it. If a delayed request reopens a lost round, the driver
    /// therefore cannot mistake it for the original.
    pub fn request_step(&mut self, round: SnapshotRoundId, step: SnapshotStep, opening: u64) -> SnapshotStepStatus {
        let Some(at) = &mut self.0 else {
            if step != SnapshotStep::Open {
                return SnapshotStepStatus::Lost;
            }
            self.0 = Some(ActiveRound { round, opening, step, step_result: None });
            return SnapshotStepStatus::Begin;
        };

        if at.round != round {
            return if step == SnapshotStep::Open { SnapshotStepStatus::Busy } else { SnapshotStepStatus::Lost };
        }
        if step != SnapshotStep::Open && at.opening != opening {
            return SnapshotStepStatus::Lost;
        }

        match &at.step_result {
            Some(Err(reason)) => SnapshotStepStatus::Failed(reason.clone()),
            _ if step < at.step => SnapshotStepStatus::Done,
            None if step == at.step => SnapshotStepStatus::Working,
            Some(Ok(())) if step == at.step => SnapshotStepStatus::Done,
            Some(Ok(())) if at.step.next() == Some(step) => {
                at.step = step;
                at.step_result = None;
                SnapshotStepStatus::Begin
            }
            _ => SnapshotStepStatus::Lost,
        }
    }

    /// Records a step's result. Returns false if the round was aborted, in which case the caller must remove the step's
    /// output.
    pub fn complete_step(&mut self, round: SnapshotRoundId, step: SnapshotStep, result: Result<(), String>) -> bool {
        match &mut self.0 {
            Some(at) if at.round == round && at.step == step && !matches!(at.step_result, Some(Err(_))) => {
                if step == SnapshotStep::Finish && result.is_ok() {
                    self.0 = None;
                } else {
                    at.step_result = Some(result);
                }
                true
            }
            _ => false,
        }
    }

    /// Aborts a round at the driver's request or after a timeout. Returns whether it was the active round.
    pub fn forget(&mut self, round: SnapshotRoundId) -> bool {
        let known = self.round() == Some(round);
        if known {
            self.0 = None;
        }
        known
    }

    /// Returns the active round, if any.
    #[must_use]
    pub fn round(&self) -> Option<SnapshotRoundId> {
        self.0.as_ref().map(|at| at.round)
    }

    /// Returns the active round's opening token, or 0 if there is no round.
    #[must_use]
    pub fn opening(&self) -> u64 {
        self.0.as_ref().map_or(0, |at| at.opening)
    }

    /// Returns whether some member may have yet to be copied, so that no transaction may start.
    pub(crate) fn pauses_transactions(&self) -> bool {
        self.0.as_ref().is_some_and(|at| at.step <= SnapshotStep::Copy && !matches!(at.step_result, Some(Err(_))))
    }

    /// Lets transactions start again by failing the round, which then cannot complete.
    pub(crate) fn end_pause(&mut self, reason: &str) {
        if self.pauses_transactions()
            && let Some(at) = &mut self.0
        {
            at.step_result = Some(Err(reason.to_owned()));
        }
    }

    /// Returns whether a round is open, meaning that GC and cleanup must stay suspended.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.0.as_ref().is_some_and(|at| match at.step_result {
            None => at.step <= SnapshotStep::Copy,
            Some(Ok(())) => at.step == SnapshotStep::Open,
            Some(Err(_)) => false,
        })
    }
}

/// Progress of a snapshot round. Every member must complete a step before the next begins.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct SnapshotDriver {
    members: BTreeSet<StoreId>,
    step: Option<SnapshotStep>,
    pending_stores: BTreeSet<StoreId>,
}

impl SnapshotDriver {
    /// Starts a round with the given members.
    #[must_use]
    pub fn new(members: BTreeSet<StoreId>) -> Self {
        Self { pending_stores: members.clone(), members, step: Some(SnapshotStep::Open) }
    }

    /// Returns the current step, or `None` once the snapshot is complete.
    #[must_use]
    pub const fn step(&self) -> Option<SnapshotStep> {
        self.step
    }

    /// Returns the members that have not completed the current step.
    #[must_use]
    pub const fn pending_stores(&self) -> &BTreeSet<StoreId> {
        &self.pending_stores
    }

    /// Records that `from` has completed `step`. Replies to earlier steps are ignored.
    pub fn done(&mut self, from: StoreId, step: SnapshotStep) {
        if self.step == Some(step) {
            self.pending_stores.remove(&from);
            if self.pending_stores.is_empty() {
                self.step = step.next();
                self.pending_stores = self.step.map(|_| self.members.clone()).unwrap_or_default();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND: SnapshotRoundId = SnapshotRoundId(7);

    #[test]
    fn round_stays_open_until_member_has_copied() {
        let mut part = SnapshotParticipant::default();
        assert_eq!(
            part.request_step(ROUND, SnapshotStep::Copy, 5),
            SnapshotStepStatus::Lost,
            "the round was never opened"
        );
        let mut step = Some(SnapshotStep::Open);
        while let Some(now) = step {
            assert_eq!(part.request_step(ROUND, now, 5), SnapshotStepStatus::Begin);
            assert_eq!(part.request_step(ROUND, now, 5), SnapshotStepStatus::Working);
            assert_eq!(part.is_open(), now <= SnapshotStep::Copy);
            assert!(part.complete_step(ROUND, now, Ok(())));
            assert_eq!(part.is_open(), now < SnapshotStep::Copy);
            if now != SnapshotStep::Finish {
                assert_eq!(
                    part.request_step(ROUND, now, 5),
                    SnapshotStepStatus::Done,
                    "a repeated request must report the step as done"
                );
                assert_eq!(part.request_step(SnapshotRoundId(8), SnapshotStep::Open, 5), SnapshotStepStatus::Busy);
                assert_eq!(part.request_step(SnapshotRoundId(8), now.next().unwrap(), 5), SnapshotStepStatus::Lost);
            }
            step = now.next();
        }
        assert_eq!(part, SnapshotParticipant::default());
    }

    #[test]
    fn steps_cannot_be_skipped_or_follow_a_failure() {
        let mut part = SnapshotParticipant::default();
        part.request_step(ROUND, SnapshotStep::Open, 5);
        assert_eq!(
            part.request_step(ROUND, SnapshotStep::Copy, 5),
            SnapshotStepStatus::Lost,
            "the open step has not completed"
        );
        part.complete_step(ROUND, SnapshotStep::Open, Ok(()));
        assert_eq!(part.request_step(ROUND, SnapshotStep::Weigh, 5), SnapshotStepStatus::Lost, "nothing was copied");
        part.request_step(ROUND, SnapshotStep::Copy, 5);
        part.complete_step(ROUND, SnapshotStep::Copy, Err("the disk is full".into()));
        assert_eq!(
            part.request_step(ROUND, SnapshotStep::Weigh, 5),
            SnapshotStepStatus::Failed("the disk is full".into())
        );
        assert!(!part.is_open(), "a failed round must not block GC");
    }

    #[test]
    fn aborted_round_ignores_late_results_and_old_tokens() {
        let mut part = SnapshotParticipant::default();
        part.request_step(ROUND, SnapshotStep::Open, 5);
        part.complete_step(ROUND, SnapshotStep::Open, Ok(()));
        part.request_step(ROUND, SnapshotStep::Copy, 5);
        assert!(part.forget(ROUND) && !part.forget(ROUND) && !part.is_open());
        assert!(!part.complete_step(ROUND, SnapshotStep::Copy, Ok(())));
        assert_eq!(part.request_step(ROUND, SnapshotStep::Copy, 5), SnapshotStepStatus::Lost);
        // A delayed request reopens the round, but with a different token.
        assert_eq!(part.request_step(ROUND, SnapshotStep::Open, 6), SnapshotStepStatus::Begin);
        part.complete_step(ROUND, SnapshotStep::Open, Ok(()));
        assert_eq!((part.opening(), part.request_step(ROUND, SnapshotStep::Copy, 5)), (6, SnapshotStepStatus::Lost));
    }

    #[test]
    fn driver_waits_for_all_members_at_each_step() {
        let [one, other] = [1, 2].map(StoreId::from_bits);
        let mut drive = SnapshotDriver::new([one, other].into());
        for step in [SnapshotStep::Open, SnapshotStep::Copy, SnapshotStep::Weigh, SnapshotStep::Finish] {
            assert_eq!(drive.step(), Some(step));
            drive.done(one, step);
            drive.done(one, step);
            assert_eq!((drive.step(), drive.pending_stores()), (Some(step), &[other].into()));
            drive.done(other, step);
        }
        assert_eq!((drive.step(), drive.pending_stores().len()), (None, 0));
    }
}
