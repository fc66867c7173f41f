//! Memory accounting for buffered requests (`node.limits.bodies`), which all client protocols of a node share.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::work_budget::WorkBudget;

/// Size up to which a body is accepted even if the budget is exhausted.
pub(crate) const SMALL_BODY_BYTES: usize = 64 << 10;

#[derive(Default)]
pub(crate) struct BodyBudget {
    /// Total bytes of request bodies currently buffered.
    buffered: AtomicUsize,
    pub(crate) work: WorkBudget,
}

/// One request's share of the body budget, released on drop.
pub(crate) struct BodyReservation<'a> {
    budget: &'a BodyBudget,
    bytes: usize,
}

impl<'a> BodyReservation<'a> {
    /// Starts an empty reservation.
    pub(crate) fn new(budget: &'a BodyBudget) -> Self {
        Self { budget, bytes: 0 }
    }

    /// Adds `bytes` to the reservation and returns whether the request may continue.
    pub(crate) fn grow(&mut self, bytes: usize, max: usize) -> bool {
        self.bytes += bytes;
        let all = self.budget.buffered.fetch_add(bytes, Ordering::Relaxed) + bytes;
        // A body is always accepted if it is the only one, however low the limit.
        all <= max || self.bytes <= SMALL_BODY_BYTES || all == self.bytes
    }
}

impl Drop for BodyReservation<'_> {
    fn drop(&mut self) {
        self.budget.buffered.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
