//! Adaptive admission control for client requests.
//!
//! An overloaded node that starts every request finishes all of them too late. When latency rises well above the
//! baseline, the node lowers its [`ConcurrencyLimit`] and queues further requests in FIFO order. Closed-loop clients
//! are all served, no later than without the queue. Once more requests are queued than can finish in time, new ones are
//! rejected immediately.
//!
//! Reads and writes have separate limits, so that one kind does not queue behind the other's dead peer and fast reads
//! do not mask slow writes. Local reads can still mask slow quorum reads.
//!
//! The baseline is the latency of the slower operations at low concurrency, so it includes any cross-region round trip.
//!
//! A permit lasts only while the client waits. Writes abandoned by their clients are bounded by
//! [`Limits::operations`](super::Limits), as are forwarded writes. For those the forwarding node has the permit,
//! because two nodes waiting for each other's permits would deadlock.
//!
//! `protocol::pacing::concurrency` computes the limit. Memory has its own limits, in
//! `dynamo::coordinator::record_memory`, `dynamo::coordinator::write_memory` and `server::listener::response_budget`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Semaphore;
use tracing::{info, warn};

use crate::kv::{Error, ErrorCode};
use crate::platform::env::{Clock, Env};
use crate::protocol::pacing::{ConcurrencyLimit, LoadSample};
use crate::protocol::types::Mono;

/// Interval at which the load monitor adjusts the limit.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(25);
/// Moving-average windows for samples above and below the baseline. The baseline rises faster than it falls, so that
/// the slow operations of a mixed workload are not mistaken for queueing.
const BASELINE_RISE_WINDOW: u64 = 256;
const BASELINE_FALL_WINDOW: u64 = 2048;
/// Marker for an interval in which no operation completed.
const NO_SAMPLE: u64 = u64::MAX;

/// The reason that an operation was not admitted.
#[derive(Debug, thiserror::Error)]
pub(super) enum Overloaded {
    #[error("this node is overloaded: {operations} operations are running or queued; retry later")]
    QueueFull { operations: usize },
    #[error("this node is overloaded: the request was queued for {0:?} without starting; retry later")]
    QueueTimeout(Duration),
}

/// An adaptive concurrency limiter with a bounded FIFO queue.
#[derive(Debug)]
pub(crate) struct Admission {
    permits: Semaphore,
    /// Total number of permits, including those in use.
    limit: AtomicUsize,
    /// Number of permits to discard on release because the limit was lowered.
    excess_permits: AtomicUsize,
    running: AtomicUsize,
    waiting: AtomicUsize,
    /// Maximum number of running plus queued operations.
    capacity: AtomicUsize,
    /// Latency at low concurrency.
    baseline_us: AtomicU64,
    baseline_samples: AtomicU64,
    /// The smallest latency above the baseline in this interval.
    min_delay_us: AtomicU64,
    /// Operations completed in this interval.
    completed: AtomicU64,
    refused: AtomicU64,
    /// Whether the load monitor is running. It stops under light load.
    monitored: AtomicBool,
}

impl Default for Admission {
    fn default() -> Self {
        Self {
            permits: Semaphore::new(ConcurrencyLimit::FIRST),
            limit: AtomicUsize::new(ConcurrencyLimit::FIRST),
            excess_permits: AtomicUsize::new(0),
            running: AtomicUsize::new(0),
            waiting: AtomicUsize::new(0),
            capacity: AtomicUsize::new(usize::MAX),
            baseline_us: AtomicU64::new(0),
            baseline_samples: AtomicU64::new(0),
            min_delay_us: AtomicU64::new(NO_SAMPLE),
            completed: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            monitored: AtomicBool::new(false),
        }
    }
}

/// Permission to run one operation. Released on drop.
pub(crate) struct Permit<'a> {
    admission: &'a Admission,
    clock: &'a dyn Clock,
    began: Mono,
    /// Whether concurrency was low enough for this operation's latency to update the baseline.
    updates_baseline: bool,
}

impl Permit<'_> {
    /// Releases the permit and records the operation's latency. Rejected operations are not sampled.
    pub(crate) fn finish<T>(self, answer: Result<T, Error>) -> Result<T, Error> {
        match answer.as_ref().map_err(|error| error.code) {
            Ok(_) => self.record_latency(),
            // A timeout counts as the maximum delay, however short it was.
            Err(ErrorCode::WriteTimeout | ErrorCode::ReadTimeout) => self.record_delay(NO_SAMPLE - 1),
            Err(_) => {}
        }
        answer
    }

    fn record_latency(&self) {
        let time = u64::try_from(self.clock.now().since(self.began).as_micros()).unwrap_or(NO_SAMPLE - 1);
        let baseline = self.admission.baseline_us.load(Ordering::Relaxed);
        if self.updates_baseline {
            // Concurrent updates may lose a sample, which is harmless.
            let before = self.admission.baseline_samples.fetch_add(1, Ordering::Relaxed);
            self.admission.baseline_us.store(updated_baseline(baseline, before, time), Ordering::Relaxed);
        }
        self.admission.completed.fetch_add(1, Ordering::Relaxed);
        self.record_delay(time.saturating_sub(baseline));
    }

    /// Records an operation's latency above the baseline, in microseconds.
    fn record_delay(&self, longer: u64) {
        self.admission.min_delay_us.fetch_min(longer, Ordering::Relaxed);
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.admission.running.fetch_sub(1, Ordering::Relaxed);
        if self
            .admission
            .excess_permits
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |owed| owed.checked_sub(1))
            .is_err()
        {
            self.admission.permits.add_permits(1);
        }
    }
}

/// Guard that counts one queued operation.
struct QueueSlot<'a>(&'a AtomicUsize);

impl Drop for QueueSlot<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Guard held by the load monitor. Dropping it, including at runtime shutdown, restores the initial concurrency limit
/// and removes the queue bound.
struct LoadMonitor(Arc<Admission>);

impl Drop for LoadMonitor {
    fn drop(&mut self) {
        self.0.capacity.store(usize::MAX, Ordering::Relaxed);
        self.0.set_limit(ConcurrencyLimit::FIRST);
        self.0.monitored.store(false, Ordering::Release);
    }
}

/// Returns the baseline after one more latency sample. It is a plain mean until the window fills.
fn updated_baseline(known: u64, before: u64, time: u64) -> u64 {
    let among = (before + 1).min(if time > known { BASELINE_RISE_WINDOW } else { BASELINE_FALL_WINDOW });
    known - known / among + time / among
}

impl Admission {
    /// Rejects and counts an operation if the queue is full.
    pub(super) fn refuse_if_full(&self) -> Result<(), Overloaded> {
        let admitted = self.running.load(Ordering::Relaxed) + self.waiting.load(Ordering::Relaxed);
        if admitted < self.capacity.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.refused.fetch_add(1, Ordering::Relaxed);
        Err(Overloaded::QueueFull { operations: admitted })
    }

    /// Acquires a permit, queueing for at most `timeout`.
    pub(super) async fn acquire<'a>(
        self: &'a Arc<Self>,
        env: &'a Env,
        timeout: Duration,
    ) -> Result<Permit<'a>, Overloaded> {
        self.refuse_if_full()?;
        match self.permits.try_acquire() {
            Ok(place) => place.forget(),
            // Boxed to keep the future small when no wait is needed.
            Err(_) => Box::pin(self.wait_for_permit(env, timeout)).await?,
        }
        let updates_baseline = self.running.fetch_add(1, Ordering::Relaxed) < ConcurrencyLimit::LEAST;
        let permit = Permit { admission: self, clock: &*env.clock, began: env.clock.now(), updates_baseline };
        if !updates_baseline && !self.monitored.load(Ordering::Relaxed) && !self.monitored.swap(true, Ordering::Acquire)
        {
            env.tasks.spawn(LoadMonitor(Arc::clone(self)).run(env.clone()));
        }
        Ok(permit)
    }

    async fn wait_for_permit(&self, env: &Env, timeout: Duration) -> Result<(), Overloaded> {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let _waits = QueueSlot(&self.waiting);
        let Ok(Ok(place)) = env.timeout(timeout, self.permits.acquire()).await else {
            self.refused.fetch_add(1, Ordering::Relaxed);
            return Err(Overloaded::QueueTimeout(timeout));
        };
        place.forget();
        Ok(())
    }

    /// Sets the number of permits. Excess permits that are in use are discarded on release.
    fn set_limit(&self, max: usize) {
        let before = self.limit.swap(max, Ordering::Relaxed);
        if let Some(fewer) = before.checked_sub(max) {
            self.excess_permits.fetch_add(fewer - self.permits.forget_permits(fewer), Ordering::Relaxed);
            return;
        }
        let more = max - before;
        let paid = |owed: usize| Some(owed.saturating_sub(more));
        let owed = self.excess_permits.fetch_update(Ordering::Relaxed, Ordering::Relaxed, paid).unwrap_or_default();
        self.permits.add_permits(more - owed.min(more));
    }

    /// Returns and resets the load statistics for the current interval.
    fn take_sample(&self) -> LoadSample {
        let quickest = self.min_delay_us.swap(NO_SAMPLE, Ordering::Relaxed);
        LoadSample {
            usual: Duration::from_micros(self.baseline_us.load(Ordering::Relaxed)),
            quickest: (quickest != NO_SAMPLE).then(|| Duration::from_micros(quickest)),
            ended: self.completed.swap(0, Ordering::Relaxed),
            waiting: self.waiting.load(Ordering::Relaxed),
        }
    }
}

impl LoadMonitor {
    /// Adjusts the concurrency limit until the load subsides.
    async fn run(self, env: Env) {
        let admission = &self.0;
        let mut limit = ConcurrencyLimit::default();
        let mut before = env.clock.now();
        let mut warned = false;
        admission.take_sample();
        loop {
            env.clock.sleep(SAMPLE_INTERVAL).await;
            let now = env.clock.now();
            let seen = admission.take_sample();
            limit.on_sample(&seen, now.since(std::mem::replace(&mut before, now)));
            admission.set_limit(limit.limit());
            let capacity = limit.queue_capacity().map_or(usize::MAX, |capacity| limit.limit() + capacity);
            admission.capacity.store(capacity, Ordering::Relaxed);
            if admission.refused.swap(0, Ordering::Relaxed) > 0 && !warned {
                warned = true;
                warn!(room = capacity, ?seen, "this node is overloaded and is rejecting some requests");
            }
            if limit.queue_capacity().is_some() {
                continue;
            }
            if std::mem::take(&mut warned) {
                info!("this node is no longer overloaded and accepts all requests");
            }
            if admission.running.load(Ordering::Relaxed) < ConcurrencyLimit::LEAST {
                return;
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "a runtime whose time is virtual")]
mod tests {
    use tokio::time::{Instant, sleep, sleep_until};

    use super::*;
    use crate::platform::env::BoxFuture;
    use crate::protocol::types::Wall;

    const MS: Duration = Duration::from_millis(1);

    /// A clock that follows tokio's virtual time.
    struct Virtual(Instant);

    impl Clock for Virtual {
        fn now(&self) -> Mono {
            Mono(u64::try_from(self.0.elapsed().as_micros()).unwrap())
        }

        fn wall(&self) -> Wall {
            Wall(0)
        }

        fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
            Box::pin(sleep(time))
        }
    }

    /// A model node with a capacity of 2,000 operations per second and a fixed network latency.
    struct ModelNode {
        env: Env,
        admission: Arc<Admission>,
        processors: Semaphore,
        network_ms: AtomicU64,
    }

    const OPS_PER_SECOND: u64 = 2000;

    #[derive(Default, Debug)]
    struct LoadResults {
        done: AtomicU64,
        refused: AtomicU64,
        /// Maximum latency in milliseconds after the warm-up.
        slowest: AtomicU64,
    }

    impl ModelNode {
        async fn new(far_ms: u64) -> Arc<Self> {
            let env = Env { clock: Arc::new(Virtual(Instant::now())), ..Env::real() };
            let far_ms = AtomicU64::new(far_ms);
            let busy =
                Arc::new(Self { env, admission: Arc::default(), processors: Semaphore::new(4), network_ms: far_ms });
            for _ in 0..100 {
                busy.write().await.unwrap();
            }
            busy
        }

        async fn write(&self) -> Result<(), Overloaded> {
            let permit = self.admission.acquire(&self.env, 750 * MS).await?;
            sleep(Duration::from_millis(self.network_ms.load(Ordering::Relaxed))).await;
            let processor = self.processors.acquire().await.unwrap();
            sleep(2 * MS).await;
            drop(processor);
            permit.finish(Ok(())).unwrap();
            Ok(())
        }

        /// Runs clients for ten seconds. Each sends one request at a time, at most once per `every`.
        async fn serve(self: &Arc<Self>, clients: u32, every: Duration) -> LoadResults {
            self.serve_staggered(clients, every, every).await
        }

        /// Like `serve`, with the clients' start times spread over `spread`.
        async fn serve_staggered(self: &Arc<Self>, clients: u32, every: Duration, spread: Duration) -> LoadResults {
            let seen = Arc::new(LoadResults::default());
            let began = Instant::now();
            let clients = (0..clients).map(|client| {
                let this = Arc::clone(self);
                let seen = Arc::clone(&seen);
                tokio::spawn(async move {
                    let mut due = began + spread * client / clients;
                    while began.elapsed() < Duration::from_secs(10) {
                        sleep_until(due).await;
                        let requested_at = Instant::now();
                        match this.write().await {
                            Ok(()) => {
                                seen.done.fetch_add(1, Ordering::Relaxed);
                                let took =
                                    if began.elapsed() > Duration::from_secs(2) { requested_at.elapsed() } else { MS };
                                seen.slowest.fetch_max(took.as_millis() as u64, Ordering::Relaxed);
                            }
                            Err(_) => {
                                assert!(requested_at.elapsed() < MS, "rejection must be immediate");
                                seen.refused.fetch_add(1, Ordering::Relaxed);
                                // Let virtual time advance.
                                sleep(MS).await;
                            }
                        }
                        due = (due + every).max(Instant::now());
                    }
                })
            });
            for client in clients.collect::<Vec<_>>() {
                client.await.unwrap();
            }
            Arc::into_inner(seen).unwrap()
        }

        /// Asserts that light load restores the initial limit and returns all permits.
        async fn assert_recovers(&self) {
            for _ in 0..100 {
                self.write().await.unwrap();
                sleep(100 * MS).await;
            }
            let admission = &self.admission;
            let free = admission.permits.available_permits();
            let owed = admission.excess_permits.load(Ordering::Relaxed);
            assert_eq!((free, owed), (ConcurrencyLimit::FIRST, 0), "{admission:?}");
            assert!(!admission.monitored.load(Ordering::Relaxed));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn closed_loop_clients_are_never_rejected() {
        let busy = ModelNode::new(1).await;
        let seen = busy.serve(400, Duration::ZERO).await;
        assert_eq!(seen.refused.into_inner(), 0);
        assert!(seen.done.into_inner() > 9 * OPS_PER_SECOND, "throughput fell below 90% of capacity");
        assert!(seen.slowest.into_inner() < 300, "queueing was unfair to some clients");
        busy.assert_recovers().await;
    }

    #[tokio::test(start_paused = true)]
    async fn threefold_overload_keeps_throughput_and_sheds_the_excess() {
        let busy = ModelNode::new(1).await;
        let seen = busy.serve(3000, 500 * MS).await;
        assert!(seen.done.into_inner() > 9 * OPS_PER_SECOND);
        assert!(seen.refused.into_inner() > 15 * OPS_PER_SECOND);
        assert!(seen.slowest.into_inner() < 500, "admitted requests must finish in time");
        busy.assert_recovers().await;
    }

    #[tokio::test(start_paused = true)]
    async fn periodic_bursts_are_not_rejected() {
        let busy = ModelNode::new(1).await;
        let seen = busy.serve_staggered(500, Duration::from_secs(1), MS).await;
        assert_eq!(seen.refused.into_inner(), 0);
        assert_eq!(seen.done.into_inner(), 500 * 11);
        busy.assert_recovers().await;
    }

    #[tokio::test(start_paused = true)]
    async fn high_baseline_latency_does_not_limit_throughput() {
        let busy = ModelNode::new(150).await;
        let seen = busy.serve(300, Duration::ZERO).await;
        assert_eq!(seen.refused.into_inner(), 0);
        assert!(
            seen.done.into_inner() > 300 * 10 * 9 / 2,
            "throughput fell below 90% of that of 300 clients at 200 ms per request"
        );
        busy.assert_recovers().await;
    }

    #[tokio::test(start_paused = true)]
    async fn baseline_adapts_to_a_lasting_latency_increase() {
        let busy = ModelNode::new(1).await;
        busy.serve(300, Duration::ZERO).await;
        busy.network_ms.store(150, Ordering::Relaxed);
        busy.serve(300, Duration::ZERO).await;
        let seen = busy.serve(300, Duration::ZERO).await;
        assert_eq!(seen.refused.into_inner(), 0);
        assert!(seen.done.into_inner() > 300 * 10 * 9 / 2, "the limit still restricts throughput");
        busy.assert_recovers().await;
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_operations_do_not_leak_permits() {
        let busy = ModelNode::new(1).await;
        busy.admission.set_limit(1);
        for round in 0..50_u32 {
            let writes = (0..20).map(|_| Arc::clone(&busy)).map(|busy| tokio::spawn(async move { busy.write().await }));
            let writes: Vec<_> = writes.collect();
            sleep(MS * (round % 7)).await;
            busy.admission.set_limit([3, 1, 9, 2][round as usize % 4]);
            writes.iter().for_each(tokio::task::JoinHandle::abort);
            for write in writes {
                let _ = write.await;
            }
            let Admission { permits: places, limit: max, excess_permits: owed, waiting, running: active, .. } =
                &*busy.admission;
            let count = |counter: &AtomicUsize| counter.load(Ordering::Relaxed);
            assert_eq!((places.available_permits(), count(owed)), (count(max), 0));
            assert_eq!((count(waiting), count(active)), (0, 0));
        }
        let permit = busy.admission.acquire(&busy.env, MS).await.unwrap();
        busy.admission.set_limit(1);
        let refused = busy.admission.acquire(&busy.env, 50 * MS).await.err().unwrap();
        assert!(refused.to_string().contains("50ms"), "{refused}");
        drop(permit);
        assert!(busy.admission.acquire(&busy.env, MS).await.is_ok());
    }

    #[test]
    fn baseline_rises_quickly_and_falls_slowly() {
        let after = |baseline, before: u64, time, count: u64| {
            (0..count).fold(baseline, |baseline, one| updated_baseline(baseline, before + one, time))
        };
        assert_eq!(after(0, 0, 150_000, 1), 150_000);
        assert!(after(900_000, 1, 3_000, 100) < 15_000, "a slow first sample must fade");
        assert!(after(3_000, 5_000, 150_000, 10) < 10_000, "a few slow samples must have little effect");
        assert!(after(3_000, 5_000, 150_000, 1000) > 140_000, "sustained slow samples must raise the baseline");
        assert!(after(150_000, 5_000, 3_000, 1000) > 90_000, "fast samples must lower the baseline slowly");
        assert!(after(150_000, 5_000, 3_000, 10_000) < 7_000);
    }
}
