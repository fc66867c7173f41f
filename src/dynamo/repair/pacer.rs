//! Makes background work yield to clients.
//!
//! A worker does one step, then rests for a multiple of the time that the step took. It rests only while there is a
//! reason to yield, and holds no guard or lock meanwhile. A step's time includes its waits for disks and peers, so a
//! loaded cluster gets longer rests. Work that can wait also rests longer while the node's commits are slower than usual.
//! Each rest has a limit, so every worker makes progress.
//!
//! Hint delivery and recovery never rest, because data lacks a replica until they finish.
//!
//! Its inputs are `protocol::pacing::demand` and `protocol::pacing::commit_latency`.

use std::sync::Arc;
use std::time::Duration;

use crate::platform::env::{Clock, Env};
use crate::protocol::types::Mono;
use crate::protocol::types::sync::Mutex;

/// The share of time that a step's worker gets while it yields.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Priority {
    /// Work that restores replicas or must keep up with the clients' writes. Each task works a third of the time.
    High,
    /// Work that copies much data. Each task works a sixth of the time, and at least a twentieth while commits are slow.
    Bulk,
    /// Work that can wait. All of it together gets a twentieth of the time, and less while commits are slow.
    Low,
}

impl Priority {
    /// Returns the rest that a step earns. It has a limit, because a very slow step was mostly waiting.
    fn rest_for(self, worked: Duration, slowdown: u32) -> Duration {
        match self {
            Self::High => worked.saturating_mul(2).min(Duration::from_millis(500)),
            Self::Bulk => worked.saturating_mul((5 * slowdown).min(19)).min(Duration::from_millis(500)),
            Self::Low => worked.saturating_mul(19 * slowdown).min(Duration::from_secs(2)),
        }
    }
}

/// The demand that workers yield to.
#[derive(Clone, Copy, Debug)]
pub(super) enum Load {
    Idle,
    /// Commits take `slowdown` times as long as usual.
    Busy {
        slowdown: u32,
    },
}

/// The schedule of rests that a node's workers share.
pub(super) struct Pacer {
    clock: Arc<dyn Clock>,
    load: Box<dyn Fn() -> Load + Send + Sync>,
    /// The end of the last low-priority rest. These rests follow one another, so that more workers get no more time.
    low_rests_end: Mutex<Mono>,
}

impl Pacer {
    pub(super) fn new(env: &Env, load: impl Fn() -> Load + Send + Sync + 'static) -> Self {
        Self { clock: Arc::clone(&env.clock), load: Box::new(load), low_rests_end: Mutex::default() }
    }

    pub(super) fn is_yielding(&self) -> bool {
        matches!((self.load)(), Load::Busy { .. })
    }

    /// Accounts for a step that took `worked`, and returns the time for which the caller must rest, if any.
    pub(super) fn charge(&self, priority: Priority, worked: Duration) -> Option<Duration> {
        if worked.is_zero() {
            return None;
        }
        let Load::Busy { slowdown } = (self.load)() else { return None };
        let rest = priority.rest_for(worked, slowdown);
        match priority {
            Priority::High | Priority::Bulk => Some(rest),
            Priority::Low => {
                let now = self.clock.now();
                let mut end = self.low_rests_end.lock();
                *end = now.max(*end) + rest;
                Some(end.since(now))
            }
        }
    }

    /// Rests after a step that took `worked`. Sets no timer if no rest is due.
    pub(super) async fn rest(&self, priority: Priority, worked: Duration) {
        if let Some(rest) = self.charge(priority, worked) {
            self.clock.sleep(rest).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt;
    use futures_util::future::join_all;

    use super::*;
    use crate::platform::env::BoxFuture;
    use crate::protocol::types::Wall;

    const STEP: Duration = Duration::from_millis(10);
    const BUSY: Load = Load::Busy { slowdown: 1 };
    const SLOW: Load = Load::Busy { slowdown: 5 };

    /// A clock that follows tokio's paused time, which the system clock's `now` does not.
    #[derive(Debug)]
    struct PausedClock(tokio::time::Instant);

    impl Clock for PausedClock {
        fn now(&self) -> Mono {
            Mono(0) + self.0.elapsed()
        }

        fn wall(&self) -> Wall {
            Wall(0)
        }

        #[allow(clippy::disallowed_methods, reason = "implements a clock")]
        fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
            Box::pin(tokio::time::sleep(time))
        }
    }

    #[allow(clippy::disallowed_methods, reason = "creates a clock")]
    fn paused_env() -> Env {
        Env { clock: Arc::new(PausedClock(tokio::time::Instant::now())), ..Env::real() }
    }

    /// Returns the number of steps that `workers` finish together in the time of 1,000 steps.
    async fn steps_done(priority: Priority, workers: usize, load: Load) -> u32 {
        let env = paused_env();
        let steps = Cell::new(0);
        let pacer = Pacer::new(&env, move || load);
        let work = async || {
            for _ in 0..1000 {
                env.clock.sleep(STEP).await;
                steps.set(steps.get() + 1);
                pacer.rest(priority, STEP).await;
            }
        };
        tokio::select! {
            biased;
            _ = join_all((0..workers).map(|_| work())) => {}
            () = env.clock.sleep(1000 * STEP) => {}
        }
        steps.get()
    }

    #[tokio::test(start_paused = true)]
    async fn workers_get_their_share_of_a_busy_node_and_all_of_an_idle_one() {
        for (priority, workers, load, expected) in [
            (Priority::Low, 1, Load::Idle, 900..=1000),
            (Priority::Low, 1, BUSY, 45..=55),
            (Priority::Low, 4, BUSY, 45..=60),
            (Priority::High, 1, BUSY, 300..=340),
            (Priority::High, 4, BUSY, 1200..=1360),
            (Priority::High, 1, SLOW, 300..=340),
            (Priority::Bulk, 1, BUSY, 160..=170),
            (Priority::Bulk, 1, SLOW, 49..=51),
            (Priority::Low, 1, SLOW, 10..=12),
        ] {
            let steps = steps_done(priority, workers, load).await;
            assert!(expected.contains(&steps), "{steps} steps by {workers} at {priority:?}, {load:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn rests_have_a_limit_and_low_priority_does_not_delay_high() {
        let pacer = Pacer::new(&paused_env(), || SLOW);
        let hour = Duration::from_secs(3600);
        assert_eq!(pacer.charge(Priority::Low, hour), Some(Duration::from_secs(2)));
        assert_eq!(pacer.charge(Priority::High, hour), Some(Duration::from_millis(500)));
        assert!(pacer.rest(Priority::Low, Duration::ZERO).now_or_never().is_some(), "the step took no time");
    }
}
