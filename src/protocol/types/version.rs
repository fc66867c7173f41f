//! The version of a key in a linearizable bucket.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::{Stamp, Wall};

/// The version of a key in a linearizable bucket, which serves as its ETag and as a fencing token.
///
/// It rises with every change, also across deletes, expiry, purges and restores. Its text form has 32 hex digits, and sorts in
/// the same order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Version(pub(crate) u128);

/// Error for text that is not a [`Version`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a version has 32 hex digits; use the ETag or Quorate-Version of an earlier response")]
#[non_exhaustive]
pub struct InvalidVersion;

impl Version {
    /// Returns the version of the next change. The upper half is a GC epoch, which rises before a key's record is
    /// removed, so the counter in the lower half may start again.
    pub(crate) fn next(self, gc_epoch: u64) -> Self {
        Self(self.0.max(u128::from(gc_epoch) << 64).saturating_add(1))
    }

    /// Returns this version, or for a key without a record one that changes before GC can remove a later record. No value
    /// ever has that one.
    pub(crate) fn or_epoch(self, gc_epoch: u64) -> Self {
        if self == Self::default() { Self(u128::from(gc_epoch) << 64) } else { self }
    }

    /// Returns the upper half of the versions that a restored cluster assigns under `ballot`.
    ///
    /// The lost cluster may have reached any GC epoch, so only time can order the two. Ballots rise across GC, but not
    /// across a purge, so each generation of the bucket adds the greatest difference between two clocks.
    ///
    /// If the lost cluster was itself restored, its versions were ahead of the clock in that way. A backup's restore
    /// therefore adds a multiple of its own time, `restored_at`, and so gains that multiple of the lost cluster's life.
    pub(crate) fn floor_after_restore(
        ballot: Stamp,
        generation: u64,
        max_clock_drift: Duration,
        restored_at: Wall,
    ) -> u64 {
        // This outruns a cluster that did little but purge, and leaves room in a stamp for four centuries.
        const LEAD: u64 = 16;
        ballot.0 + Stamp::at(Wall(LEAD * restored_at.0 + generation * max_clock_drift.as_millis() as u64)).0
    }

    /// Returns the version as a number.
    #[must_use]
    pub const fn as_u128(self) -> u128 {
        self.0
    }
}

/// A [`Version`] in peer messages and commit records.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct WireVersion {
    #[prost(uint64, tag = "1")]
    upper: u64,
    #[prost(uint64, tag = "2")]
    lower: u64,
}

impl From<Version> for WireVersion {
    fn from(Version(bits): Version) -> Self {
        Self { upper: (bits >> 64) as u64, lower: bits as u64 }
    }
}

impl From<WireVersion> for Version {
    fn from(WireVersion { upper, lower }: WireVersion) -> Self {
        Self(u128::from(upper) << 64 | u128::from(lower))
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Version({self})")
    }
}

impl FromStr for Version {
    type Err = InvalidVersion;

    fn from_str(text: &str) -> Result<Self, InvalidVersion> {
        if text.len() != 32 || !text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Err(InvalidVersion);
        }
        u128::from_str_radix(text, 16).map(Self).map_err(|_| InvalidVersion)
    }
}
