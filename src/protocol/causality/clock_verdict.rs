//! Decides whether a node may set and apply expiry times by its wall clock (I-CLOCK).
//!
//! 1. A majority of all members decides, whatever the clocks of the silent ones show.
//! 2. Without a majority, the node keeps its verdict until its wall clock steps against its monotonic clock.
//! 3. A node whose clock is not known to be right compares it with the peers whose clocks are.
//! 4. If two clocks that count as right differ, one has moved without a step. Neither counts until a majority decides.
//! 5. An operator may vouch for a clock that these rules do not contradict.
//!
//! `dynamo::peers::clocks` supplies the heartbeats, and `dynamo::replica::clock_status` keeps the verdict.

use std::time::Duration;

use super::ClockSample;
use super::mergeable::LONG_AGO;
use crate::protocol::types::Wall;

const RIGHT_BIT: u32 = 1 << 30;
const DISPUTED_BIT: u32 = 1 << 31;

/// A node's knowledge of its own wall clock.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum ClockVerdict {
    /// The clock has not been judged since the process started or the clock stepped.
    #[default]
    Unknown,
    /// The clock is within half of `max_clock_drift` of the members' median.
    Right,
    /// The clock is further from that median.
    Wrong {
        /// The clock's lead in milliseconds; negative if it is behind.
        ahead_ms: i64,
    },
    /// The clock was right, but differs from another that was.
    Disputed,
}

impl ClockVerdict {
    /// Encodes the verdict for a heartbeat. Peers have no use for a wrong one, so it is sent as unknown.
    pub(crate) const fn bits(self) -> u32 {
        match self {
            Self::Right => RIGHT_BIT,
            Self::Disputed => DISPUTED_BIT,
            Self::Unknown | Self::Wrong { .. } => 0,
        }
    }

    pub(crate) const fn from_bits(bits: u32) -> Self {
        match bits & (RIGHT_BIT | DISPUTED_BIT) {
            RIGHT_BIT => Self::Right,
            DISPUTED_BIT => Self::Disputed,
            _ => Self::Unknown,
        }
    }
}

/// The clocks that a node has read since its own last stepped.
#[derive(Clone, Debug)]
pub struct ClockEvidence {
    /// The cluster's `max_clock_drift`.
    pub max_clock_drift: Duration,
    /// The number of members, including the silent ones.
    pub members: usize,
    /// Whether this node is one of those members.
    pub is_member: bool,
    /// The clock and the verdict of each other member that has answered.
    pub peers: Vec<(ClockSample, ClockVerdict)>,
}

impl ClockEvidence {
    /// Returns the verdict that replaces `held`, or `None` if the evidence decides nothing.
    #[must_use]
    pub fn judge(&self, held: ClockVerdict) -> Option<ClockVerdict> {
        self.by_majority().or_else(|| match held {
            ClockVerdict::Unknown | ClockVerdict::Wrong { .. } => self.by_right_peers(),
            ClockVerdict::Right => self.is_disputed().then_some(ClockVerdict::Disputed),
            ClockVerdict::Disputed => None,
        })
    }

    /// Returns whether an operator may declare the clock right.
    #[must_use]
    pub fn allows_vouching(&self) -> bool {
        let stays_right = |held| matches!(self.judge(held), None | Some(ClockVerdict::Right));
        stays_right(ClockVerdict::Unknown) && stays_right(ClockVerdict::Right)
    }

    pub(crate) fn by_majority(&self) -> Option<ClockVerdict> {
        let own = self.is_member.then_some(ClockSample { ahead_ms: 0, error_ms: 0 });
        self.by_more_than(self.members / 2, self.peers.iter().map(|(sample, _)| *sample).chain(own).collect())
    }

    fn by_right_peers(&self) -> Option<ClockVerdict> {
        let right = self.peers.iter().filter(|(_, verdict)| *verdict == ClockVerdict::Right);
        let samples: Vec<_> = right.map(|(sample, _)| *sample).collect();
        self.by_more_than(samples.len() / 2, samples)
    }

    /// Returns the verdict that more than `half` of the `samples` support.
    fn by_more_than(&self, half: usize, mut samples: Vec<ClockSample>) -> Option<ClockVerdict> {
        let limit = self.limit_ms();
        let ahead = samples.iter().filter(|sample| sample.ahead_ms.saturating_sub(sample.error_ms) > limit).count();
        let behind = samples.iter().filter(|sample| sample.ahead_ms.saturating_add(sample.error_ms) < -limit).count();
        let against = ahead.max(behind);
        if against > half {
            samples.sort_unstable_by_key(|sample| sample.ahead_ms);
            return Some(ClockVerdict::Wrong { ahead_ms: samples[samples.len() / 2].ahead_ms.saturating_neg() });
        }
        (samples.len() - against > half).then_some(ClockVerdict::Right)
    }

    fn is_disputed(&self) -> bool {
        self.peers.iter().any(|(sample, verdict)| {
            matches!(verdict, ClockVerdict::Right | ClockVerdict::Disputed)
                && sample.ahead_ms.saturating_abs().saturating_sub(sample.error_ms) / 2 > self.limit_ms()
        })
    }

    fn limit_ms(&self) -> i64 {
        i64::try_from((self.max_clock_drift / 2).as_millis()).unwrap_or(i64::MAX)
    }
}

/// A reading of the wall clock with its verdict.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterTime {
    pub(crate) wall: Wall,
    pub(crate) verdict: ClockVerdict,
}

impl ClusterTime {
    /// Returns whether this node may assign a version that sets or applies an expiry.
    pub(crate) fn is_right(self) -> bool {
        self.verdict == ClockVerdict::Right
    }

    /// Returns the members' time, if this node knows it.
    pub(crate) const fn known(self) -> Option<Wall> {
        match self.verdict {
            ClockVerdict::Right => Some(self.wall),
            ClockVerdict::Wrong { ahead_ms } => {
                Some(Wall(self.wall.0.saturating_add_signed(ahead_ms.saturating_neg())))
            }
            ClockVerdict::Unknown | ClockVerdict::Disputed => None,
        }
    }

    /// Returns a time that has certainly passed. If the time is unknown, no value has expired by then.
    pub(crate) fn earliest(self) -> Wall {
        self.known().unwrap_or(LONG_AGO)
    }

    /// Returns the likeliest time. No stored value may expire by it.
    pub(crate) fn estimate(self) -> Wall {
        self.known().unwrap_or(self.wall)
    }
}
