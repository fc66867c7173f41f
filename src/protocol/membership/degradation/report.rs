//! The part of a heartbeat in which a node reports its speed.

use std::fmt;
use std::time::Duration;

/// The reason that a node is degraded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    /// Its storage operations are slow or hang.
    SlowDisk,
    /// Its process repeatedly stops running.
    Stalls,
    /// Its replies are late or lost.
    SlowResponses,
}

impl Cause {
    pub(crate) const ALL: [Self; 3] = [Self::SlowDisk, Self::Stalls, Self::SlowResponses];

    /// Returns the name in metrics and JSON.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::SlowDisk => "slow_disk",
            Self::Stalls => "stalls",
            Self::SlowResponses => "slow_responses",
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::SlowDisk => "its disk is slow or hung",
            Self::Stalls => "its process keeps stalling",
            Self::SlowResponses => "its replies are late or lost",
        })
    }
}

/// A node's recent delays and its verdict on itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Report {
    pub(crate) cause: Option<Cause>,
    /// Whether the heartbeat's recipient responds slowly to this node.
    pub(crate) finds_recipient_slow: bool,
    pub(crate) disk_delay: Duration,
    pub(crate) stall: Duration,
}

const PRESENT: u32 = 1 << 12;
const FINDS_RECIPIENT_SLOW: u32 = 1 << 13;
const CAUSE_SHIFT: u32 = 14;
const DISK_SHIFT: u32 = 16;
const STALL_SHIFT: u32 = 23;
/// A delay is sent as the square root of its milliseconds, in seven bits.
const DELAY_MASK: u32 = 0x7f;
/// The longest delay that a report can express.
pub(super) const MAX_DELAY: Duration = Duration::from_millis((DELAY_MASK * DELAY_MASK) as u64);

impl Report {
    /// Encodes the report in bits 12 to 29 of a heartbeat's state.
    pub(crate) fn bits(self) -> u32 {
        let root = |delay: Duration| (delay.min(MAX_DELAY).as_millis() as u32).isqrt();
        let cause = match self.cause {
            None => 0,
            Some(Cause::SlowDisk) => 1,
            Some(Cause::Stalls) => 2,
            Some(Cause::SlowResponses) => 3,
        };
        let slow = if self.finds_recipient_slow { FINDS_RECIPIENT_SLOW } else { 0 };
        PRESENT | slow | cause << CAUSE_SHIFT | root(self.disk_delay) << DISK_SHIFT | root(self.stall) << STALL_SHIFT
    }

    /// Decodes a heartbeat's state. Returns `None` if the sender's release sends no report.
    pub(crate) fn from_bits(bits: u32) -> Option<Self> {
        if bits & PRESENT == 0 {
            return None;
        }

        let delay = |shift: u32| Duration::from_millis((bits >> shift & DELAY_MASK).pow(2).into());
        Some(Self {
            cause: match bits >> CAUSE_SHIFT & 3 {
                0 => None,
                1 => Some(Cause::SlowDisk),
                2 => Some(Cause::Stalls),
                _ => Some(Cause::SlowResponses),
            },
            finds_recipient_slow: bits & FINDS_RECIPIENT_SLOW != 0,
            disk_delay: delay(DISK_SHIFT),
            stall: delay(STALL_SHIFT),
        })
    }
}
