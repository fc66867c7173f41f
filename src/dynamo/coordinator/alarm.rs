//! One timer for the successive deadlines of an operation.
//!
//! Starting and cancelling a timer each take the runtime's timer lock, and nearly all are cancelled. An alarm keeps its
//! timer when the deadline moves later, and starts another only if that one fires.

use crate::platform::env::{BoxFuture, Clock};
use crate::protocol::types::Mono;

#[derive(Default)]
pub(crate) struct Alarm {
    /// The running timer and the time at which it fires.
    timer: Option<(Mono, BoxFuture<'static, ()>)>,
}

impl Alarm {
    /// Completes at `deadline`. Cancel-safe.
    pub(crate) async fn sleep_until(&mut self, clock: &dyn Clock, deadline: Mono) {
        loop {
            self.timer.take_if(|(fires_at, _)| *fires_at > deadline);
            let start = || (deadline, clock.sleep(deadline.since(clock.now())));
            let (fires_at, sleep) = self.timer.get_or_insert_with(start);
            sleep.await;
            let is_due = *fires_at == deadline;
            self.timer = None;
            if is_due {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use tokio::time::Instant;

    use super::*;
    use crate::protocol::types::Wall;

    struct CountingClock {
        origin: Instant,
        timers: AtomicUsize,
    }

    #[allow(clippy::disallowed_methods, reason = "the runtime's time is paused")]
    impl Clock for CountingClock {
        fn now(&self) -> Mono {
            Mono(0) + self.origin.elapsed()
        }

        fn wall(&self) -> Wall {
            Wall(0)
        }

        fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
            self.timers.fetch_add(1, Ordering::Relaxed);
            Box::pin(tokio::time::sleep(time))
        }
    }

    #[tokio::test(start_paused = true)]
    #[allow(clippy::disallowed_methods, reason = "the runtime's time is paused")]
    async fn only_the_last_deadline_counts_and_later_ones_share_a_timer() {
        let clock = CountingClock { origin: Instant::now(), timers: AtomicUsize::new(0) };
        let at = |seconds| Mono(0) + Duration::from_secs(seconds);
        let mut alarm = Alarm::default();
        for seconds in [2, 5, 9] {
            assert!(alarm.sleep_until(&clock, at(seconds)).now_or_never().is_none());
        }
        assert_eq!(clock.timers.load(Ordering::Relaxed), 1);
        alarm.sleep_until(&clock, at(9)).await;
        assert_eq!(clock.now(), at(9));
        assert!(alarm.sleep_until(&clock, at(30)).now_or_never().is_none());
        alarm.sleep_until(&clock, at(10)).await;
        assert_eq!(clock.now(), at(10));
    }
}
