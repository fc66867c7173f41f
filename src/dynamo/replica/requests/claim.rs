//! The race between applying a queued write and withdrawing it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The right to decide whether a queued write is applied. Clones share it, and only the first to take it succeeds.
#[derive(Clone, Default, Debug)]
pub(crate) struct Claim(Arc<AtomicBool>);

impl Claim {
    pub(crate) fn take(&self) -> bool {
        !self.0.swap(true, Ordering::AcqRel)
    }
}
