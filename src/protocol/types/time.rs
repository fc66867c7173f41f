//! Time values, which pure code receives as arguments instead of reading a clock.

use std::ops::{Add, Sub};
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Returns the whole microseconds of `time`, or the greatest number if they do not fit.
pub(crate) fn whole_micros(time: Duration) -> u64 {
    time.as_micros().try_into().unwrap_or(u64::MAX)
}

/// Like [`whole_micros`], for milliseconds.
pub(crate) fn whole_millis(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}

/// A monotonic clock reading, in microseconds since a per-process origin. Used for timeouts, failure detection and
/// backoff. Not comparable across nodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Mono(pub u64);

impl Mono {
    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Mono {
    type Output = Self;
    fn add(self, by: Duration) -> Self {
        Self(self.0.saturating_add(whole_micros(by)))
    }
}

impl Sub<Duration> for Mono {
    type Output = Self;
    fn sub(self, by: Duration) -> Self {
        Self(self.0.saturating_sub(whole_micros(by)))
    }
}

/// The time that a request has. It is fixed when the request enters the node, and every step gets it unchanged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeLimit {
    pub(crate) began: Mono,
    pub(crate) deadline: Mono,
}

impl TimeLimit {
    pub(crate) fn new(began: Mono, timeout: Duration) -> Self {
        Self { began, deadline: began + timeout }
    }

    pub(crate) fn timeout(self) -> Duration {
        self.deadline.since(self.began)
    }

    /// Returns the limit of a step that begins `now`, and must leave half of the remaining time to the later ones.
    pub(crate) fn first_half(self, now: Mono) -> Self {
        Self::new(now, self.deadline.since(now) / 2)
    }
}

/// A wall-clock time in milliseconds since the Unix epoch. Used only for version timestamps, expiry, hint windows and
/// display.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Wall(pub u64);

impl Add<Duration> for Wall {
    type Output = Self;
    fn add(self, by: Duration) -> Self {
        Self(self.0.saturating_add(whole_millis(by)))
    }
}
