//! The memory of the replies that a pipeline or transaction holds before the client can read them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Mutex;

use super::failure::Failure;
use crate::datatypes::redis::needed_room;
use crate::server::listener::response_budget::{Reservation, ResponseBudget, SMALL_RESPONSE_BYTES};

/// Maximum size of the replies to one pipeline's commands in flight, one transaction or one command.
pub(super) const MAX_REPLY_BYTES: usize = 64 << 20;
/// Size up to which a reply is never refused.
const TINY_REPLY_BYTES: usize = 256;

/// The cases in which a program may run again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeatable {
    Always,
    /// Only if it has reported too little room, and so has not written.
    WithoutRoom,
}

/// One connection's share of the response budget. `Output` counts the replies from then on.
pub(super) struct HeldReplies<'a> {
    budget: &'a Arc<ResponseBudget>,
    bytes: AtomicUsize,
    reservation: Mutex<Reservation<'a>>,
}

impl<'a> HeldReplies<'a> {
    pub(super) fn new(budget: &'a Arc<ResponseBudget>) -> Self {
        Self { budget, bytes: AtomicUsize::new(0), reservation: Mutex::new(budget.reservation()) }
    }

    /// Runs a program, which is given the room for its output, and counts that output. If it does not fit, the program runs
    /// again once there is room, so that no large reply is held during the wait.
    pub(super) async fn run<F: Future<Output = Result<Bytes, Failure>>>(
        &self,
        repeatable: Repeatable,
        timeout: Duration,
        program: impl Fn(usize) -> F,
    ) -> Result<Bytes, Failure> {
        let mut reserved = 0;
        loop {
            let output = program(self.room().max(reserved)).await?;
            let lacking = needed_room(&output);
            let more = lacking.unwrap_or(output.len()).saturating_sub(reserved);
            if lacking.is_none() && repeatable == Repeatable::WithoutRoom {
                self.add(more).await;
                return Ok(output);
            }
            if lacking.is_none() && self.try_reserve(more).await {
                return Ok(output);
            }

            drop(output);
            // The value may have grown by the next run.
            let more = more + if reserved == 0 { 0 } else { reserved / 2 };
            Box::pin(self.reserve(more, timeout)).await?;
            reserved += more;
        }
    }

    /// Returns whether the replies count against the budget.
    pub(super) fn is_large(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > SMALL_RESPONSE_BYTES
    }

    /// Returns the size of a reply that needs no reservation.
    fn room(&self) -> usize {
        let held = self.bytes.load(Ordering::Relaxed);
        let is_short = held >= MAX_REPLY_BYTES || (held > SMALL_RESPONSE_BYTES && self.budget.is_full());
        if is_short { TINY_REPLY_BYTES } else { SMALL_RESPONSE_BYTES }
    }

    /// Counts a reply that cannot be refused.
    async fn add(&self, bytes: usize) {
        let total = self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if total > SMALL_RESPONSE_BYTES {
            self.reservation.lock().await.force(total);
        }
    }

    /// Counts a reply if it fits at once.
    async fn try_reserve(&self, bytes: usize) -> bool {
        if bytes <= self.room() {
            self.add(bytes).await;
            return true;
        }
        let Ok(mut reservation) = self.reservation.try_lock() else { return false };
        let total = self.bytes.load(Ordering::Relaxed) + bytes;
        let fits = total <= MAX_REPLY_BYTES && reservation.try_grow(total);
        self.bytes.fetch_add(if fits { bytes } else { 0 }, Ordering::Relaxed);
        fits
    }

    /// Waits until a reply fits, and counts it.
    pub(super) async fn reserve(&self, bytes: usize, timeout: Duration) -> Result<(), Failure> {
        if self.try_reserve(bytes).await {
            return Ok(());
        }
        let deadline = self.budget.deadline(timeout);
        let mut reservation = self.reservation.lock().await;
        let total = self.bytes.load(Ordering::Relaxed) + bytes;
        if total > MAX_REPLY_BYTES {
            return Err(Failure::ReplyTooLarge);
        }
        reservation.wait_until(total, deadline).await.map_err(Failure::of_read)?;
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Releases the memory. No command may be in flight.
    pub(super) fn clear(&self) {
        if self.bytes.swap(0, Ordering::Relaxed) > SMALL_RESPONSE_BYTES
            && let Ok(mut reservation) = self.reservation.try_lock()
        {
            *reservation = self.budget.reservation();
        }
    }
}
