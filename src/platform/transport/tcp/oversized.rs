//! Messages that are larger than any object a client can write.
//!
//! Replicas merge concurrent writes without a size limit, because a refusal would lose an acknowledged write. The
//! result must still reach other nodes, so such a message is exempt from the limits that are sized for one object:
//!
//! - One per connection does not count as queued output, so it neither waits for an empty queue nor blocks heartbeats.
//! - The time that it takes beyond its first [`USUAL_BYTES`] is added to the deadlines of the connection's calls,
//!   including those whose own fragments wait behind it. If it stops moving, they time out as usual.

use std::time::Duration;

use crate::protocol::types::Mono;

/// Size above which a message is oversized: the largest `max_object`, and the rest of a partition page.
pub(super) const USUAL_BYTES: usize = 20 << 20;

/// Measures the time that one direction of a connection spends on the excess of oversized messages.
#[derive(Debug, Default)]
pub(super) struct ExcessTimer {
    previous_fragment: Option<Mono>,
}

impl ExcessTimer {
    /// Records that `moved` bytes of the current fragmented message have passed, or 0 if there is none. Returns the
    /// time to add to the deadlines.
    pub(super) fn advance(&mut self, moved: usize, now: impl FnOnce() -> Mono) -> Option<Duration> {
        if moved <= USUAL_BYTES {
            self.previous_fragment = None;
            return None;
        }
        let now = now();
        self.previous_fragment.replace(now).map(|previous| now.since(previous))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_time_between_excess_fragments_is_added() {
        let mut timer = ExcessTimer::default();
        let steps = [(USUAL_BYTES, 1), (USUAL_BYTES + 1, 3), (USUAL_BYTES + 2, 7), (0, 15), (USUAL_BYTES + 1, 31)];
        let added = steps.map(|(moved, at)| timer.advance(moved, || Mono(at)));
        assert_eq!(added, [None, None, Some(Duration::from_micros(4)), None, None]);
    }
}
