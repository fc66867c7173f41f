//! The memory limit on large responses (`node.limits.responses`), which all client protocols of a node share.
//!
//! A protocol takes two steps. It fetches values through [`ResponseBudget::load`] or adds them to a [`Reservation`],
//! which can refuse them. Then, with no await after dropping the reservation, it passes the encoded response through
//! [`ResponseBudget::track`], which counts the bytes until the socket has taken them.
//!
//! Small responses are neither counted nor refused, so that slow readers of large values cannot block other requests.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Mutex, Notify};

use crate::kv::{Error, SiblingView};
use crate::platform::env::Env;
use crate::platform::metrics::Metrics;
use crate::platform::request::Continuation;
use crate::protocol::types::Mono;

/// The limit of a node without a memory budget.
pub(crate) const DEFAULT_LIMIT: usize = 256 << 20;
/// Size up to which a response is always sent.
pub(crate) const SMALL_RESPONSE_BYTES: usize = 64 << 10;

/// The memory of large responses that are being prepared or sent.
pub(crate) struct ResponseBudget {
    limit: AtomicUsize,
    used: AtomicUsize,
    /// Orders the requests that wait for memory. Its holder is the next to get some.
    queue: Mutex<()>,
    /// Number of requests that wait for memory.
    waiting: AtomicUsize,
    released: Notify,
    refusals: AtomicU64,
    env: Env,
    metrics: Arc<Metrics>,
}

impl ResponseBudget {
    pub(crate) fn new(limit: usize, env: Env, metrics: Arc<Metrics>) -> Arc<Self> {
        let (used, queue, waiting, released, refusals) = Default::default();
        Arc::new(Self { limit: limit.into(), used, queue, waiting, released, refusals, env, metrics })
    }

    #[cfg(feature = "cli")]
    pub(crate) fn set_limit(&self, limit: usize) {
        self.limit.store(limit, Ordering::Relaxed);
        self.released.notify_one();
    }

    /// Returns the number of responses refused so far.
    pub(super) fn refusals(&self) -> u64 {
        self.refusals.load(Ordering::Relaxed)
    }

    /// Starts an empty reservation.
    pub(crate) const fn reservation(self: &Arc<Self>) -> Reservation<'_> {
        Reservation { budget: self, bytes: 0 }
    }

    /// Runs a repeatable read and reserves the `size` of its result. `read` is given its timeout.
    ///
    /// A result that does not fit is dropped, and read again once its size has been reserved. A caller that expects a
    /// large result passes the `expected` size, to wait before the first read instead. Waiting ends after half of
    /// `timeout`.
    pub(crate) async fn load<T, F: Future<Output = Result<T, Error>>>(
        self: &Arc<Self>,
        mut expected: usize,
        timeout: Duration,
        read: impl Fn(Duration) -> F,
        size: impl Fn(&T) -> usize,
    ) -> Result<(T, Reservation<'_>), Error> {
        let mut reservation = self.reservation();
        let began = self.env.clock.now();
        let mut left = timeout;
        let mut continuation = None;

        loop {
            if !reservation.try_grow(expected) {
                // Boxed to keep the future small when no wait is needed.
                Box::pin(reservation.wait_until(expected, began + timeout / 2)).await?;
                left = timeout.saturating_sub(self.env.clock.now().since(began));
            }

            let result = read(left).await?;
            expected = size(&result);
            if reservation.try_grow(expected) {
                return Ok((result, reservation));
            }

            // A request must hold no memory while it waits for more.
            reservation = self.reservation();
            continuation.get_or_insert_with(Continuation::begin);
        }
    }

    /// Fails if the budget is used up. Call it before a write that returns siblings, whose response cannot be refused.
    pub(crate) fn check_not_full(&self) -> Result<(), Error> {
        if self.is_full() { Err(self.refuse()) } else { Ok(()) }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.used.load(Ordering::Relaxed) >= self.limit.load(Ordering::Relaxed).max(1)
    }

    /// Returns the time until which a request with this timeout may wait for memory.
    #[cfg(feature = "redis")]
    pub(crate) fn deadline(&self, timeout: Duration) -> Mono {
        self.env.clock.now() + timeout / 2
    }

    /// Counts a large part of a response against the limit until its last clone is dropped.
    pub(crate) fn track(self: &Arc<Self>, data: Bytes) -> Bytes {
        if data.len() <= SMALL_RESPONSE_BYTES {
            return data;
        }
        self.used.fetch_add(data.len(), Ordering::Relaxed);
        self.metrics.http.response_bytes.inc_by(data.len() as i64);
        Bytes::from_owner(Tracked { data, budget: Arc::clone(self) })
    }

    fn release(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
        self.metrics.http.response_bytes.dec_by(bytes as i64);
        self.released.notify_one();
    }

    fn refuse(&self) -> Error {
        self.refusals.fetch_add(1, Ordering::Relaxed);
        self.metrics.http.responses_refused.inc();
        let detail = "the node has reached its memory limit for large responses (node.limits.responses); retry later";
        Error::overloaded(detail)
    }
}

/// One request's share of the budget, released on drop.
pub(crate) struct Reservation<'a> {
    budget: &'a Arc<ResponseBudget>,
    /// Zero while the response is small.
    bytes: usize,
}

impl Reservation<'_> {
    /// Reserves `bytes` in total, or fails without waiting. For a response that is assembled from several results.
    pub(crate) fn grow_to(&mut self, bytes: usize) -> Result<(), Error> {
        if self.covers(bytes) || self.take_if_free(bytes) { Ok(()) } else { Err(self.budget.refuse()) }
    }

    /// Reserves `bytes` in total even beyond the limit, for the response to a write that has been applied.
    pub(crate) fn force(&mut self, bytes: usize) {
        if !self.covers(bytes) {
            self.budget.used.fetch_add(bytes - self.bytes, Ordering::Relaxed);
            self.budget.metrics.http.response_bytes.inc_by((bytes - self.bytes) as i64);
            self.bytes = bytes;
        }
    }

    fn covers(&self, bytes: usize) -> bool {
        bytes <= self.bytes.max(SMALL_RESPONSE_BYTES)
    }

    /// Reserves `bytes` in total, if that needs no wait.
    pub(crate) fn try_grow(&mut self, bytes: usize) -> bool {
        // A new reservation must not overtake those that wait.
        let may_take = self.bytes > 0 || self.budget.waiting.load(Ordering::Relaxed) == 0;
        self.covers(bytes) || may_take && self.take_if_free(bytes)
    }

    fn take_if_free(&mut self, bytes: usize) -> bool {
        let limit = self.budget.limit.load(Ordering::Relaxed);
        let more = bytes - self.bytes;
        // The only large response is always sent, however low the limit.
        let add = |used: usize| (used + more <= limit || used == self.bytes).then_some(used + more);
        let taken = self.budget.used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok();
        if taken {
            self.budget.metrics.http.response_bytes.inc_by(more as i64);
            self.bytes = bytes;
        }
        taken
    }

    /// Reserves `bytes` in total, once they are free.
    pub(crate) async fn wait_until(&mut self, bytes: usize, deadline: Mono) -> Result<(), Error> {
        if self.try_grow(bytes) {
            return Ok(());
        }
        let budget = self.budget;
        let timeout = deadline.since(self.budget.env.clock.now());
        let _counted = Waiter::new(&budget.waiting);
        let wait = async {
            let _first = budget.queue.lock().await;
            while !self.take_if_free(bytes) {
                budget.released.notified().await;
            }
        };
        budget.env.timeout(timeout, wait).await.map_err(|_| budget.refuse())
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.budget.release(self.bytes);
        }
    }
}

/// Guard that counts one request as waiting.
struct Waiter<'a>(&'a AtomicUsize);

impl<'a> Waiter<'a> {
    fn new(waiting: &'a AtomicUsize) -> Self {
        waiting.fetch_add(1, Ordering::Relaxed);
        Self(waiting)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The owner of bytes that count against the budget.
struct Tracked {
    data: Bytes,
    budget: Arc<ResponseBudget>,
}

impl AsRef<[u8]> for Tracked {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for Tracked {
    fn drop(&mut self) {
        self.budget.release(self.data.len());
    }
}

/// Returns the bytes of the siblings' values and metadata.
pub(crate) fn value_bytes(siblings: &[SiblingView]) -> usize {
    let values = siblings.iter().filter_map(|sibling| sibling.value.as_ref());
    let sizes = values
        .map(|value| value.bytes.len() + value.meta.iter().map(|(name, text)| name.len() + text.len()).sum::<usize>());
    sizes.sum()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::kv::ErrorCode;

    const MIB: usize = 1 << 20;
    const LONG: Duration = Duration::from_secs(3600);

    fn budget(limit: usize) -> Arc<ResponseBudget> {
        ResponseBudget::new(limit, Env::real(), Arc::new(Metrics::new()))
    }

    async fn load(budget: &Arc<ResponseBudget>, bytes: usize, timeout: Duration) -> Result<Reservation<'_>, Error> {
        Ok(budget.load(0, timeout, |_| async { Ok(bytes) }, |bytes| *bytes).await?.1)
    }

    #[tokio::test]
    async fn full_budget_refuses_only_large_responses() {
        let budget = budget(MIB);
        drop(load(&budget, 5 * MIB, Duration::ZERO).await.expect("the only response may exceed the limit"));
        let unsent = budget.track(vec![0; MIB].into()).slice(MIB - 1..);
        assert!(load(&budget, SMALL_RESPONSE_BYTES, Duration::ZERO).await.is_ok());
        let refused = load(&budget, SMALL_RESPONSE_BYTES + 1, Duration::ZERO).await.err().unwrap();
        assert_eq!((refused.code, budget.refusals()), (ErrorCode::Overloaded, 1));
        assert!(budget.check_not_full().is_err());
        drop(unsent);
        assert!(budget.check_not_full().is_ok());
        assert_eq!((budget.used.load(Ordering::Relaxed), budget.metrics.http.response_bytes.get()), (0, 0));
    }

    #[tokio::test]
    async fn waiting_requests_are_served_in_order_and_may_be_cancelled() {
        let budget = budget(3 * MIB);
        let held = load(&budget, 2 * MIB, LONG).await.unwrap();
        let [mut cancelled, mut large, mut smaller] = [3, 3, 1].map(|mib| Box::pin(load(&budget, mib * MIB, LONG)));
        for request in [&mut cancelled, &mut large, &mut smaller] {
            assert!(request.now_or_never().is_none(), "a response that fits must not overtake the queue");
        }
        drop((held, cancelled));
        let large = large.await.unwrap();
        assert!((&mut smaller).now_or_never().is_none());
        drop(large);
        drop(smaller.await.unwrap());
        assert_eq!(budget.used.load(Ordering::Relaxed), 0);
    }
}
