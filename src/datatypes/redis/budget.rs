//! The work that a program may still do.

use std::time::Duration;

use super::error::{CommandError, Outcome};
use super::limits::{MAX_ALLOWANCE, MAX_SCRIPT_TIME, MAX_STEPS, NANOS_PER_STEP};

#[derive(Clone, Copy)]
pub(super) struct Budget {
    steps: u64,
    /// Further steps, which only [`Budget::spend_allowance`] uses.
    allowance: u64,
    granted: u64,
    spent: u64,
    /// The CPU time that scripts have left.
    pub(super) time: Duration,
}

impl Budget {
    pub(super) const FULL: Self = Self { steps: MAX_STEPS, allowance: 0, granted: 0, spent: 0, time: MAX_SCRIPT_TIME };

    pub(super) const fn steps(self) -> u64 {
        self.steps
    }

    pub(super) fn grant(&mut self, allowance: u64) {
        let allowance = allowance.min(MAX_ALLOWANCE - self.granted);
        self.granted += allowance;
        self.allowance += allowance;
        self.time += Duration::from_nanos(allowance * NANOS_PER_STEP);
    }

    /// Raises the allowance to this much. What earlier scripts have not used does not add up.
    pub(super) fn refill(&mut self, allowance: u64) {
        self.grant(allowance.saturating_sub(self.allowance));
    }

    /// Leaves at most this many steps or as many as are spent, and as much allowance.
    pub(super) fn restrict(&mut self, steps: u64) {
        let steps = steps.max(self.spent);
        self.steps = self.steps.min(steps);
        self.allowance = self.allowance.min(steps);
    }

    pub(super) fn spend(&mut self, steps: usize) -> Outcome<()> {
        self.steps = self.steps.checked_sub(steps as u64).ok_or(CommandError::TooManySteps)?;
        self.spent += steps as u64;
        Ok(())
    }

    /// Counts work that keeps no memory. It uses the allowance first.
    pub(super) fn spend_allowance(&mut self, steps: usize) -> Outcome<()> {
        let covered = self.allowance.min(steps as u64);
        self.allowance -= covered;
        self.spent += covered;
        self.spend(steps - covered as usize)
    }
}
