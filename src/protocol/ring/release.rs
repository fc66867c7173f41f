//! The release that a member runs.

use std::fmt;

/// A major and minor version.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct Release(pub(crate) u16, pub(crate) u16);

impl Release {
    /// The first release that confirms layouts, and catches up after a change has passed over it.
    pub(crate) const CONFIRMATIONS: Self = Self(0, 5);
    /// The first release that reads a layout with a trailer.
    pub(crate) const TRAILERS: Self = Self(0, 6);
    /// The first release that reads a layout in which a loss closes only a part of a fleet's stores.
    pub(crate) const LOSS_SCOPES: Self = Self(0, 7);
    /// The first release that reads a layout with an index of version 2.
    pub(crate) const INDEX_VERSION_2: Self = Self(0, 7);
    /// The first release that merges two attempts of a write into one version.
    pub(crate) const MERGED_ATTEMPTS: Self = Self(0, 8);
    /// The first release that merges a touched value with its earlier copy.
    pub(crate) const TOUCH: Self = Self(0, 8);

    /// Returns the release of this build.
    pub(crate) fn current() -> Self {
        Self::parse(env!("CARGO_PKG_VERSION")).unwrap_or(Self::TRAILERS)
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
