//! The release that a node runs, or that a layout needs.

use std::fmt;

/// A major and minor version.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct Release(pub(crate) u16, pub(crate) u16);

impl Release {
    /// The oldest release that can run beside this build.
    pub(crate) const PREVIOUS: Self = Self(0, 8);
    /// The first release that reads a layout with a trailer.
    pub(crate) const TRAILERS: Self = Self(0, 6);
    /// The first release that reads a layout in which a loss closes only a part of a fleet's stores.
    pub(crate) const LOSS_SCOPES: Self = Self(0, 7);
    /// The first release that reads a layout with an index of version 2.
    pub(crate) const INDEX_VERSION_2: Self = Self(0, 7);
    /// The first release that encrypts peer connections without TLS.
    pub(crate) const ENCRYPTION: Self = Self(0, 9);
    /// The first release that applies a Redis write with an ID.
    pub(crate) const WRITE_IDS: Self = Self(0, 9);
    /// The first release that reads a layout with the time of a restore from another cluster.
    pub(crate) const RESTORE_TIMES: Self = Self(0, 9);
    /// The first release that reads a layout with a bucket that has `order_by`, and merges its objects.
    pub(crate) const ORDERED_BUCKETS: Self = Self(0, 9);

    /// Returns the release of this build.
    pub(crate) fn current() -> Self {
        Self::parse(env!("CARGO_PKG_VERSION")).unwrap_or(Self::PREVIOUS)
    }

    /// Parses a version such as `0.5.0`.
    pub(crate) fn parse(version: &str) -> Option<Self> {
        let mut numbers = version.split('.').map(|number| number.parse().ok());
        Some(Self(numbers.next()??, numbers.next()??))
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}
