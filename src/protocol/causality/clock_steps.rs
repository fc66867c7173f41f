//! Remembers the latest forward steps of the members' time (I-RETRY).
//!
//! Such a step makes every stored request look older by its length, so that keys forget them early. A retry that spans the
//! step is therefore older by that length too.

use std::collections::VecDeque;
use std::time::Duration;

use crate::protocol::types::{Mono, Wall};

const MAX_STEPS: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct ForwardSteps {
    last_reading: Option<(Mono, Wall)>,
    /// The time and the length of each step, oldest first.
    steps: VecDeque<(Mono, Duration)>,
}

impl ForwardSteps {
    /// Records that the members' time is `time`. A gain of at most `tolerance` since the last call is no step.
    pub(crate) fn observe(&mut self, now: Mono, time: Wall, tolerance: Duration) {
        let Some((then, earlier)) = self.last_reading.replace((now, time)) else { return };
        let gain = Duration::from_millis(time.0.saturating_sub(earlier.0)).saturating_sub(now.since(then));
        if gain <= tolerance {
            return;
        }

        self.steps.push_back((now, gain));
        if self.steps.len() > MAX_STEPS
            && let Some((_, oldest)) = self.steps.pop_front()
        {
            self.steps[0].1 = self.steps[0].1.saturating_add(oldest);
        }
    }

    /// Returns at least the total length of the steps within the last `age`.
    pub(crate) fn total_within(&self, age: Duration, now: Mono) -> Duration {
        let recent = self.steps.iter().filter(|(at, _)| now.since(*at) <= age);
        recent.fold(Duration::ZERO, |total, (_, length)| total.saturating_add(*length))
    }
}
