//! Hidden aliases that keep released names compiling. New code must not use them.

#[doc(hidden)]
pub use crate::platform::metrics::{HintDropReason as Dropped, OutcomeLabel as Ended, to_prometheus_text as plain};

#[doc(hidden)]
impl crate::platform::metrics::OperationMetrics {
    pub fn refused_unread(&self) {
        self.record_early_rejection()
    }
}
