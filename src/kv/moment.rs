//! Measures time that includes a sleep of the machine.
//!
//! The monotonic clock may stand still during a sleep, and the wall clock can be set back. A bound on an age therefore
//! uses whichever has advanced more.

use std::time::Duration;

use crate::platform::env::Clock;
use crate::protocol::types::{Mono, Wall};

/// A reading of both clocks.
#[derive(Clone, Copy)]
pub(crate) struct Moment {
    pub(crate) mono: Mono,
    wall: Wall,
}

impl Moment {
    pub(crate) fn now(clock: &dyn Clock) -> Self {
        Self { mono: clock.now(), wall: clock.wall() }
    }

    pub(crate) fn elapsed(self, clock: &dyn Clock) -> Duration {
        clock.now().since(self.mono).max(Duration::from_millis(clock.wall().0.saturating_sub(self.wall.0)))
    }
}
