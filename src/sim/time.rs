//! Virtual time: a runtime that jumps from one timer to the next, and a clock for each node.
//!
//! Tokio timers have millisecond resolution, so **one millisecond of the paused tokio clock represents one simulated
//! microsecond**. The scaling is free, because a paused clock skips ahead whenever all tasks are idle.
//!
//! A [`SimClock`] has a monotonic clock that starts with the process, and a wall clock that can drift and jump. Pausing
//! a node models SIGSTOP: its timers and traffic wait while its monotonic clock keeps running. Unlike under SIGSTOP, a
//! task woken by another task of the same node still runs.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::sync::watch;

use crate::platform::env::{BoxFuture, Clock};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, Wall};

/// Wall-clock time at the start of a simulation: 2026-01-01T00:00:00Z.
pub const START: Wall = Wall(1_767_225_600_000);

/// Error for a build without `--cfg tokio_unstable`, in which task panics are swallowed and `select!` is unseeded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error(
    "this build cannot simulate: without `--cfg tokio_unstable`, task panics go unnoticed and runs are not \
     reproducible. .cargo/config.toml sets the flag, but RUSTFLAGS overrides it; unset RUSTFLAGS or add `--cfg \
     tokio_unstable` to it"
)]
pub struct CannotSimulate;

/// Global simulation clock, from which all node clocks are derived.
#[derive(Clone, Copy, Debug)]
pub struct SimTime {
    origin: tokio::time::Instant,
}

impl SimTime {
    #[allow(clippy::disallowed_methods, reason = "the paused clock of a simulation")]
    fn start() -> Self {
        Self { origin: tokio::time::Instant::now() }
    }

    /// Returns the microseconds since the run started.
    #[must_use]
    pub fn now(&self) -> u64 {
        u64::try_from(self.origin.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Waits until `micros` microseconds after the start of the run.
    #[allow(clippy::disallowed_methods, reason = "the paused clock of a simulation")]
    pub async fn until(&self, micros: u64) {
        tokio::time::sleep_until(self.origin + Duration::from_millis(micros)).await;
    }

    /// Waits, in simulated time.
    pub async fn sleep(&self, time: Duration) {
        self.until(self.now().saturating_add(micros(time))).await;
    }
}

/// Converts to microseconds, rounding up so that a wait is never shortened.
pub(super) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000)).unwrap_or(u64::MAX)
}

/// Guard that prints the seed if the run panics.
struct SeedReporter(u64);

impl Drop for SeedReporter {
    #[allow(clippy::print_stderr, reason = "the one line that makes a failure repeatable")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("simulation failed: seed {}", self.0);
        }
    }
}

/// Runs `body` to completion in virtual time. The seed determines the order of simultaneously ready futures.
///
/// # Errors
/// [`CannotSimulate`] if the build lacks `--cfg tokio_unstable`.
///
/// # Panics
/// If any task panics, including spawned ones. The seed is printed.
///
/// ```
/// use std::time::Duration;
/// let micros = quorate::sim::time::run(1, |time| async move {
///     time.sleep(Duration::from_secs(3600)).await;
///     time.now()
/// });
/// assert_eq!(micros, Ok(3_600_000_000));
/// ```
pub fn run<T, F: Future<Output = T>>(seed: u64, body: impl FnOnce(SimTime) -> F) -> Result<T, CannotSimulate> {
    let runtime = runtime(seed)?;
    let _blame = SeedReporter(seed);
    Ok(runtime.block_on(async { body(SimTime::start()).await }))
}

/// Like [`run`], but reproducible in any build, because tasks run in a fixed order instead of a seeded one.
///
/// Tokio's random generator stays unseeded, so every `select!` that `body` reaches must be `biased`.
#[cfg(feature = "cli")]
pub(crate) fn run_ordered<T, F: Future<Output = T>>(body: impl FnOnce(SimTime) -> F) -> T {
    let built = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = built.expect("building a current-thread runtime without I/O cannot fail");
    crate::platform::env::ordered::block_on(&runtime, async { body(SimTime::start()).await })
}

#[cfg(tokio_unstable)]
fn runtime(seed: u64) -> Result<tokio::runtime::Runtime, CannotSimulate> {
    let built = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()))
        .unhandled_panic(tokio::runtime::UnhandledPanic::ShutdownRuntime)
        .build();
    Ok(built.expect("building a current-thread runtime without I/O cannot fail"))
}

#[cfg(not(tokio_unstable))]
fn runtime(_seed: u64) -> Result<tokio::runtime::Runtime, CannotSimulate> {
    Err(CannotSimulate)
}

/// A wall clock's reading at a reference time, its drift since then, and the process start time.
#[derive(Clone, Copy, Debug)]
struct ClockState {
    wall_micros: i128,
    since: u64,
    drift_ppm: i64,
    process_start: u64,
}

impl ClockState {
    fn wall(&self, now: u64) -> i128 {
        let passed = i128::from(now.saturating_sub(self.since));
        self.wall_micros + passed + passed * i128::from(self.drift_ppm) / 1_000_000
    }
}

/// Clocks of one machine. Shared by its successive processes, because the wall clock survives a crash.
#[derive(Debug)]
pub struct SimClock {
    time: SimTime,
    state: Mutex<ClockState>,
    paused: watch::Sender<bool>,
}

impl SimClock {
    /// Creates a clock with no skew or drift.
    #[must_use]
    pub fn new(time: SimTime) -> Arc<Self> {
        let now = time.now();
        let state = ClockState { wall_micros: true_wall(now), since: now, drift_ppm: 0, process_start: now };
        Arc::new(Self { time, state: Mutex::new(state), paused: watch::Sender::new(false) })
    }

    /// Returns the global simulation clock.
    #[must_use]
    pub const fn time(&self) -> SimTime {
        self.time
    }

    /// Sets the wall clock forward or back.
    pub fn jump(&self, by_millis: i64) {
        self.change(|state| state.wall_micros += i128::from(by_millis) * 1_000);
    }

    /// Makes the wall clock gain `ppm` microseconds per second, or lose them if negative.
    pub fn drift(&self, ppm: i64) {
        self.change(|state| state.drift_ppm = ppm);
    }

    /// Resets the wall clock to the true time and removes its drift.
    pub fn correct(&self) {
        let now = self.time.now();
        self.change(|state| (state.wall_micros, state.drift_ppm) = (true_wall(now), 0));
    }

    /// Resets the monotonic clock and clears any pause, for a new process.
    pub fn reboot(&self) {
        self.state.lock().process_start = self.time.now();
        self.resume();
    }

    /// Suspends this node's timers. Use `SimNet::pause` to suspend its traffic as well.
    pub fn pause(&self) {
        self.paused.send_replace(true);
    }

    /// Resumes this node's timers, firing those that are overdue.
    pub fn resume(&self) {
        self.paused.send_replace(false);
    }

    /// Returns whether this node's timers are suspended.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        *self.paused.borrow()
    }

    fn change(&self, update: impl FnOnce(&mut ClockState)) {
        let now = self.time.now();
        let mut state = self.state.lock();
        state.wall_micros = state.wall(now);
        state.since = now;
        update(&mut state);
    }
}

fn true_wall(now: u64) -> i128 {
    i128::from(START.0) * 1_000 + i128::from(now)
}

impl Clock for SimClock {
    fn now(&self) -> Mono {
        Mono(self.time.now().saturating_sub(self.state.lock().process_start))
    }

    fn wall(&self) -> Wall {
        let shown = self.state.lock().wall(self.time.now());
        Wall(u64::try_from(shown.max(0) / 1_000).unwrap_or(u64::MAX))
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        let clock = self.time;
        let until = self.time.now().saturating_add(micros(time));
        let mut paused = self.paused.subscribe();
        Box::pin(async move {
            clock.until(until).await;
            // An error means that the clock was dropped, which also ends the pause.
            let _ = paused.wait_for(|paused| !paused).await;
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::env::Tasks;

    #[test]
    fn virtual_time_has_microsecond_resolution() {
        let end = run(1, |time| async move {
            let clock = SimClock::new(time);
            clock.sleep(Duration::from_nanos(1)).await;
            assert_eq!(clock.now(), Mono(1), "rounded up");
            clock.sleep(Duration::from_secs(86_400)).await;
            (clock.now(), clock.wall())
        });
        assert_eq!(end, Ok((Mono(86_400_000_001), Wall(START.0 + 86_400_000))));
    }

    #[test]
    fn wall_clock_faults_do_not_affect_monotonic_clock() {
        run(1, |time| async move {
            let clock = SimClock::new(time);
            clock.drift(-1_000);
            clock.sleep(Duration::from_secs(100)).await;
            assert_eq!(clock.wall(), Wall(START.0 + 99_900));
            clock.jump(-50_000);
            assert_eq!(clock.wall(), Wall(START.0 + 49_900));
            clock.correct();
            assert_eq!((clock.wall(), clock.now()), (Wall(START.0 + 100_000), Mono(100_000_000)));
            clock.reboot();
            assert_eq!((clock.wall(), clock.now()), (Wall(START.0 + 100_000), Mono(0)));
        })
        .unwrap();
    }

    #[test]
    fn no_timer_of_a_paused_node_fires_until_it_is_resumed() {
        run(1, |time| async move {
            let clock = SimClock::new(time);
            let other = SimClock::new(time);
            let sleep = clock.sleep(Duration::from_millis(5));
            clock.pause();
            let tasks = Tasks::default();
            let (sender, mut receiver) = tokio::sync::oneshot::channel();
            tasks.spawn(async move {
                sleep.await;
                let _ = sender.send(());
            });
            other.sleep(Duration::from_secs(1)).await;
            assert!(receiver.try_recv().is_err());
            clock.resume();
            receiver.await.unwrap();
            assert_eq!(clock.now(), Mono(1_000_000), "the monotonic clock must advance during a pause");
        })
        .unwrap();
    }

    #[test]
    fn a_panic_in_a_task_ends_the_run() {
        let ended = std::panic::catch_unwind(|| {
            run(7, |time| async move {
                Tasks::default().spawn(async { panic!("on purpose") });
                time.sleep(Duration::from_secs(1)).await;
            })
        });
        assert!(ended.is_err());
    }
}
