//! GC epochs, which order object reads relative to GC rounds.

use std::fmt;

/// A partition's GC epoch: a 32-bit layout version followed by a 32-bit counter. Epochs of a later layout exceed all
/// earlier ones, so the last epoch of a lost owner need not be known (`docs/decisions/0021`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Epoch(pub u64);

impl Epoch {
    /// Epoch before the first GC round.
    pub const FIRST: Self = Self(0);

    /// Returns the next epoch in `layout`, or `None` if the layout is older than this epoch or either half overflows.
    #[must_use]
    pub(crate) fn next_in_layout(self, layout: u64) -> Option<Self> {
        let min = u64::from(u32::try_from(layout).ok()?) << 32;
        let next = self.0.max(min).checked_add(1)?;
        (next >> 32 == layout).then_some(Self(next))
    }

    /// Returns the epoch before a layout's first round. Every node that knows the layout reads in this epoch or a later
    /// one, as if it had marked a round that never finishes.
    #[must_use]
    pub(crate) fn of_layout(layout: u64) -> Self {
        Self(u64::from(u32::try_from(layout).unwrap_or(u32::MAX)) << 32)
    }

    /// Returns the layout version in which the epoch was raised.
    #[must_use]
    pub const fn layout(self) -> u64 {
        self.0 >> 32
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.layout(), self.0 & u64::from(u32::MAX))
    }
}

impl fmt::Debug for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
