//! The rule that keeps a retry from applying twice (I-RETRY).
//!
//! A key remembers only its latest requests. If it does not find a retry among them, the first attempt either never
//! arrived or has been forgotten. The time of that attempt tells which.

use std::time::Duration;

use super::{Wall, whole_millis};

/// Time that a request may take to reach a node after its sender has measured its age.
pub(crate) const MAX_TRANSIT: Duration = Duration::from_millis(500);

/// Time after which a proxy with common settings no longer repeats a request.
pub(crate) const MAX_REPEAT_DELAY: Duration = Duration::from_secs(60);

/// When the coordinator of a write with an idempotency key reads the other replicas to look for another attempt. It always
/// does for a retry that carries its age.
#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
pub(crate) enum AttemptLookup {
    /// The client may have used the key before.
    Always = 0,
    /// The client has just made up the key. A bucket with siblings usually needs no read, because a merge cancels a second
    /// attempt (I-ONCE).
    UnlessMerged = 1,
    /// The client accepts that a late copy of the request may apply again.
    Never = 2,
}

/// A time before which no node, by its own clock, has applied another attempt of a write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct FirstAttempt(pub(crate) Wall);

impl FirstAttempt {
    /// Returns the bound for an attempt that began `age` before `now`, if clocks differ by at most `drift`.
    pub(crate) fn of_age(age: Duration, now: Wall, drift: Duration) -> Self {
        let millis = whole_millis(age.saturating_add(drift));
        Self(Wall(now.0.saturating_sub(millis)))
    }

    /// Returns whether a key may have forgotten the attempt. It remembers requests for `window`, but may have evicted
    /// those up to `evicted_until` to stay within its size.
    pub(crate) fn may_be_forgotten(self, now: Wall, window: Duration, evicted_until: Option<Wall>) -> bool {
        self.0 + window <= now || evicted_until.is_some_and(|until| self.0 <= until)
    }
}
