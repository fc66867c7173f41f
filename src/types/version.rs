//! The version of a key in a linearizable bucket.

use std::fmt;
use std::str::FromStr;

/// The version of a key in a linearizable bucket, which serves as its ETag and as a fencing token.
///
/// It rises with every change, also across deletes, expiry and purges. Its text form has 32 hex digits, and sorts in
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

    /// Returns the version as a number.
    #[must_use]
    pub const fn as_u128(self) -> u128 {
        self.0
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
