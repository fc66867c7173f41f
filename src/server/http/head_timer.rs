//! A reusable per-connection timer for hyper's header read timeout.
//!
//! hyper creates a timer for every request head and nearly always drops it at once, which costs an allocation and takes
//! the runtime's timer lock twice. This module keeps one timer per connection, set to the first head's deadline. When
//! it fires, it is reset to the deadline of the head then awaited. A busy connection thus resets its timer once per
//! [`ServeLimits::head_time`](super::ServeLimits::head_time), with no loss of precision.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};
use hyper_util::rt::TokioTimer;

use crate::protocol::types::sync::Mutex;

/// The hyper [`Timer`] of one connection.
#[derive(Clone)]
pub(super) struct HeadTimer {
    head_time: Duration,
    shared: Arc<Mutex<Shared>>,
}

/// State shared between the timer and its futures.
#[derive(Default)]
struct Shared {
    /// Extended deadline, set when a request was handled without hyper seeing it.
    extended_deadline: Option<Instant>,
    kept: Option<ReusedSleep>,
}

/// The runtime timer reused across requests.
struct ReusedSleep {
    until: Instant,
    sleep: Pin<Box<dyn Sleep>>,
    /// Waker that `sleep` was last polled with.
    waker: Waker,
}

impl HeadTimer {
    /// Creates a timer with a header read timeout of `head_time`.
    pub(super) fn new(head_time: Duration) -> Self {
        Self { head_time, shared: Arc::default() }
    }

    /// Returns the header read timeout.
    pub(super) fn head_time(&self) -> Duration {
        self.head_time
    }

    /// Restarts the timeout after a request that load shedding handled without hyper.
    pub(super) fn restart(&self) {
        let until = self.now() + self.head_time;
        self.shared.lock().extended_deadline = Some(until);
    }
}

impl Timer for HeadTimer {
    fn sleep(&self, time: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + time)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        // hyper only requests header deadlines, so the wait started `head_time` before this one.
        let began = deadline.checked_sub(self.head_time).unwrap_or(deadline);
        Box::pin(HeadWait { began: Some(began), deadline, shared: Arc::clone(&self.shared) })
    }

    fn now(&self) -> Instant {
        TokioTimer::new().now()
    }
}

/// Future that completes when one request head times out.
struct HeadWait {
    /// Start of the wait. Cleared by the first poll.
    began: Option<Instant>,
    deadline: Instant,
    shared: Arc<Mutex<Shared>>,
}

impl Sleep for HeadWait {}

impl Future for HeadWait {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        let mut shared = this.shared.lock();
        let Shared { extended_deadline, kept } = &mut *shared;
        if let Some(again) = extended_deadline.take() {
            this.deadline = this.deadline.max(again);
        }

        let began = this.began.take();
        if let (Some(kept), Some(began)) = (&*kept, began)
            && (began..=this.deadline).contains(&kept.until)
            && kept.waker.will_wake(cx.waker())
        {
            // The running timer will wake this task before the deadline, and is reset then.
            return Poll::Pending;
        }

        let timer = TokioTimer::new();
        let kept = kept.get_or_insert_with(|| ReusedSleep {
            until: this.deadline,
            sleep: timer.sleep_until(this.deadline),
            waker: cx.waker().clone(),
        });
        if kept.until > this.deadline {
            kept.until = this.deadline;
            timer.reset(&mut kept.sleep, this.deadline);
        }
        kept.waker.clone_from(cx.waker());

        loop {
            ready!(kept.sleep.as_mut().poll(cx));
            if kept.until >= this.deadline {
                return Poll::Ready(());
            }
            kept.until = this.deadline;
            timer.reset(&mut kept.sleep, this.deadline);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD_TIME: Duration = Duration::from_secs(30);

    /// Simulates a head that arrives after `time`, and returns whether it timed out.
    async fn times_out(timer: &HeadTimer, time: Duration) -> bool {
        let wait = timer.sleep_until(timer.now() + HEAD_TIME);
        tokio::select! {
            biased;
            () = wait => true,
            () = TokioTimer::new().sleep(time) => false,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_head_gets_exactly_the_full_timeout() {
        let timer = HeadTimer::new(HEAD_TIME);
        let began = timer.now();
        for seconds in [1, 29, 0, 20, 29, 29, 3] {
            assert!(!times_out(&timer, Duration::from_secs(seconds)).await, "{seconds} s");
        }
        let waited_from = timer.now();
        assert_eq!(waited_from - began, Duration::from_secs(111));
        assert!(times_out(&timer, Duration::from_secs(40)).await);
        let took = timer.now() - waited_from;
        assert!((HEAD_TIME..HEAD_TIME + Duration::from_millis(5)).contains(&took), "{took:?}");
        // After a timeout, the next head gets the full time again.
        assert!(!times_out(&timer, Duration::from_secs(29)).await);
        assert!(times_out(&timer, Duration::from_secs(31)).await);
    }

    #[tokio::test(start_paused = true)]
    async fn earlier_deadline_resets_the_running_timer() {
        let timer = HeadTimer::new(HEAD_TIME);
        assert!(!times_out(&timer, Duration::from_secs(1)).await);
        let began = timer.now();
        timer.sleep_until(began + Duration::from_secs(2)).await;
        let took = timer.now() - began;
        assert!((2000..2005).contains(&took.as_millis()), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn timer_wakes_a_different_task() {
        let timer = Arc::new(HeadTimer::new(HEAD_TIME));
        assert!(!times_out(&timer, Duration::from_secs(1)).await);
        let other = Arc::clone(&timer);
        let tasks = tokio_util::task::TaskTracker::new();
        let found = tasks.spawn(async move { times_out(&other, Duration::from_secs(60)).await });
        assert!(found.await.unwrap());
    }
}
