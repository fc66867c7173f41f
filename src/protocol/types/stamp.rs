//! Hybrid logical timestamps, which order the writes of one actor.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Wall;

/// A hybrid logical timestamp: 48 bits of wall-clock milliseconds followed by a 16-bit counter.
///
/// Counter overflow carries into the milliseconds, so a timestamp can run ahead of the clock but never goes backwards.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Stamp(pub u64);

impl Stamp {
    /// Width of the logical counter, in bits.
    pub const LOGICAL_BITS: u32 = 16;

    /// Returns the first timestamp of a wall-clock millisecond.
    #[must_use]
    pub const fn at(wall: Wall) -> Self {
        Self(wall.0 << Self::LOGICAL_BITS)
    }

    /// Returns the wall-clock part. Use it for display and time windows, never to decide which version survives.
    #[must_use]
    pub const fn wall(self) -> Wall {
        Wall(self.0 >> Self::LOGICAL_BITS)
    }

    /// Returns the next timestamp. Saturates in the year 10889, after which no new versions can be assigned.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Debug for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0 >> Self::LOGICAL_BITS, self.0 & 0xffff)
    }
}
