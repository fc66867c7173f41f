//! The time at which a token expires.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use crate::protocol::types::Wall;

/// The end of the year 9999, the latest time in RFC 3339.
const LATEST_SECONDS: u64 = 253_402_300_799;
/// Remaining validity below which operators are warned. The alert `QuorateTokenExpiring` has the same value.
const WARNING_PERIOD: Duration = Duration::from_secs(14 * 86_400);

/// The first second in which a token is invalid. It displays as RFC 3339.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Expiry(u64);

impl Expiry {
    /// Returns `None` for a time after the year 9999.
    pub(crate) fn from_unix_seconds(seconds: u64) -> Option<Self> {
        (seconds <= LATEST_SECONDS).then_some(Self(seconds))
    }

    /// Parses a time in UTC, such as `2030-01-31T12:00:00Z`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        if !text.is_ascii() {
            return None;
        }

        let time = humantime::parse_rfc3339(text).ok()?;
        Self::from_unix_seconds(time.duration_since(UNIX_EPOCH).ok()?.as_secs())
    }

    pub(crate) const fn unix_seconds(self) -> u64 {
        self.0
    }

    pub(crate) const fn has_passed(self, now: Wall) -> bool {
        self.0 <= now.0 / 1000
    }

    /// Returns whether the time is ahead, and near enough for a warning.
    pub(crate) fn is_near(self, now: Wall) -> bool {
        !self.has_passed(now) && self.has_passed(now + WARNING_PERIOD)
    }
}

impl fmt::Display for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(self.0)).fmt(f)
    }
}
