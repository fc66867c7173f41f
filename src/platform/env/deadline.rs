//! The one way to wait for a condition, and to retry an operation, within a time limit.

use std::time::Duration;

use tokio::sync::watch;

use super::{Clock, Env};
use crate::protocol::pacing::Backoff;
use crate::protocol::types::{Mono, TimeLimit};

/// Keeps a wait without a deadline within the range of every clock.
const LONGEST_TIMER: Duration = Duration::from_secs(3600);

/// A point in time, with the clock that measures it.
#[derive(Clone, Copy)]
pub(crate) struct Deadline<'a> {
    clock: &'a dyn Clock,
    pub(crate) at: Mono,
}

impl Env {
    pub(crate) fn deadline(&self, at: Mono) -> Deadline<'_> {
        Deadline { clock: &*self.clock, at }
    }

    pub(crate) fn deadline_in(&self, time: Duration) -> Deadline<'_> {
        Deadline::after(&*self.clock, time)
    }

    /// Starts the time of a request.
    pub(crate) fn time_limit(&self, timeout: Duration) -> TimeLimit {
        TimeLimit::new(self.clock.now(), timeout)
    }

    pub(crate) fn time_left(&self, time: TimeLimit) -> Duration {
        self.deadline(time.deadline).left()
    }

    pub(crate) fn no_deadline(&self) -> Deadline<'_> {
        self.deadline(Mono(u64::MAX))
    }

    /// Draws the delay after a failure that followed `failures` others.
    pub(crate) fn backoff(&self, backoff: Backoff, failures: u32) -> Duration {
        backoff.delay(failures, self.entropy.u64())
    }
}

impl<'a> Deadline<'a> {
    pub(crate) fn after(clock: &'a dyn Clock, time: Duration) -> Self {
        Self { clock, at: clock.now() + time }
    }

    pub(crate) fn left(self) -> Duration {
        self.at.since(self.clock.now())
    }

    pub(crate) fn has_passed(self) -> bool {
        self.left().is_zero()
    }

    /// Sleeps for `delay` and returns true, or returns false at once if no time would be left afterwards.
    pub(crate) async fn pause(self, delay: Duration) -> bool {
        if self.left() <= delay {
            return false;
        }

        self.clock.sleep(delay).await;
        true
    }

    /// Waits until `condition` holds, and returns false if the deadline passes first. It looks at once, and after each
    /// `change`.
    pub(crate) async fn wait_until(self, mut change: impl Change, mut condition: impl FnMut() -> bool) -> bool {
        while !condition() {
            if self.has_passed() {
                return false;
            }
            change.wait(self).await;
        }
        true
    }

    /// Repeats `operation` until it succeeds, and otherwise returns its last error. `delay_after` gets each error and the
    /// number of earlier ones. It returns the pause before the next attempt, or `None` if the error is final.
    pub(crate) async fn retry<T, E, F: Future<Output = Result<T, E>>>(
        self,
        mut operation: impl FnMut() -> F,
        mut delay_after: impl FnMut(&E, u32) -> Option<Duration>,
    ) -> Result<T, E> {
        let mut failures = 0;
        loop {
            let error = match operation().await {
                Err(error) => error,
                done => return done,
            };

            match delay_after(&error, failures) {
                Some(delay) if self.pause(delay).await => failures += 1,
                _ => return Err(error),
            }
        }
    }
}

/// The event after which a waiting task looks at its condition again.
pub(crate) trait Change {
    async fn wait(&mut self, deadline: Deadline<'_>);
}

/// The polling interval, for state that nobody publishes.
impl Change for Duration {
    async fn wait(&mut self, deadline: Deadline<'_>) {
        deadline.clock.sleep(*self).await;
    }
}

/// A new published value, or else the deadline.
impl<T> Change for watch::Receiver<T> {
    async fn wait(&mut self, deadline: Deadline<'_>) {
        tokio::select! {
            biased;
            Ok(()) = self.changed() => {}
            () = deadline.clock.sleep(deadline.left().min(LONGEST_TIMER)) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    const STEP: Duration = Duration::from_millis(1);

    #[tokio::test]
    async fn retry_ends_at_success_a_final_error_or_the_deadline() {
        let env = Env::real();
        let run = async |deadline: Deadline<'_>, results: &[Result<u8, bool>]| {
            let mut results = results.iter().copied();
            let result =
                deadline.retry(|| ready(results.next().unwrap()), |may_pass, _| may_pass.then_some(STEP)).await;
            (result, results.len())
        };

        assert_eq!(run(env.no_deadline(), &[Err(true), Ok(1), Ok(2)]).await, (Ok(1), 1));
        assert_eq!(run(env.no_deadline(), &[Err(true), Err(false), Ok(1)]).await, (Err(false), 1));
        assert_eq!(run(env.deadline_in(STEP), &[Err(true), Ok(1)]).await, (Err(true), 1));
    }

    #[tokio::test]
    async fn wait_sees_a_published_change_and_outlives_its_publisher() {
        let env = Env::real();
        let (sender, receiver) = watch::channel(false);
        let wait = env.no_deadline().wait_until(sender.subscribe(), || *receiver.borrow());
        assert!(tokio::join!(wait, async { sender.send_replace(true) }).0);

        drop(sender);
        assert!(!env.deadline_in(STEP).wait_until(receiver, || false).await);
    }
}
