//! The checks of invariants that are cheap enough for production. The `invariant!` macro has those that only tests run.

use thiserror::Error;
use tracing::error;

use super::{Counter, group};

group! {
    pub(crate) InvariantMetrics {
        breaches: Counter = Counter::default(), "invariant_breaches",
            "Operations refused because a safety check failed, which is a bug in Quorate";
    }
}

/// A failed check of the named invariant of `docs/internals/algorithm.md`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("the safety check {0} failed; this is a bug, please report it")]
pub struct Breach(&'static str);

impl InvariantMetrics {
    /// Logs and counts a breach. The caller must refuse its operation. A simulation stops here instead, because it
    /// would take the error for the result of a fault.
    #[track_caller]
    pub(crate) fn check(&self, invariant: &'static str, holds: bool) -> Result<(), Breach> {
        if holds {
            return Ok(());
        }

        let breach = Breach(invariant);
        error!(at = %std::panic::Location::caller(), "{breach}");
        self.breaches.inc();
        if cfg!(all(feature = "unstable", not(test))) {
            panic!("{breach}");
        }
        Err(breach)
    }
}
