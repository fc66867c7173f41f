//! Injected dependencies for time, randomness, task spawning and rare-path testing.
//!
//! `sim` replaces these, along with storage and transport, to run a whole cluster deterministically from one seed. Code
//! below the HTTP and CLI layers must therefore not use `tokio::time`, `Instant::now`, `tokio::spawn` or a random
//! number generator directly. Clippy enforces this.

mod bugs;
pub(crate) mod compute;
mod deadline;
pub(crate) mod join;
#[cfg(feature = "cli")]
pub(crate) mod ordered;
mod pages;
pub mod rare_paths;

use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::task::Poll;
use std::time::Duration;

use rand::{
    Rng, RngExt, SeedableRng,
    rngs::{StdRng, SysRng},
};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, Span};

pub use self::bugs::Bug;
pub(crate) use self::deadline::Deadline;
pub(crate) use self::pages::Pages;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, Wall};

/// A boxed `Send` future.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A source of monotonic and wall-clock time.
pub trait Clock: Send + Sync + 'static {
    /// Returns the monotonic time.
    fn now(&self) -> Mono;
    /// Returns the wall-clock time, which may be inaccurate.
    fn wall(&self) -> Wall;
    /// Returns a future that completes after `time`.
    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()>;
}

/// A reading of both clocks, which measures time that includes a sleep of the machine.
///
/// The monotonic clock may stand still during a sleep, and the wall clock can be set back. A bound on an age therefore
/// uses whichever has advanced more.
#[derive(Clone, Copy)]
pub(crate) struct Moment {
    pub(crate) mono: Mono,
    wall: Wall,
}

impl Moment {
    pub(crate) fn now(clock: &dyn Clock) -> Self {
        Self { mono: clock.now(), wall: clock.wall() }
    }

    pub(crate) fn elapsed(self, clock: &dyn Clock) -> Duration {
        clock.now().since(self.mono).max(Duration::from_millis(clock.wall().0.saturating_sub(self.wall.0)))
    }
}

/// A node's only random number generator, so that one seed determines all its random choices.
#[derive(Debug)]
pub struct Entropy(Mutex<StdRng>);

impl Entropy {
    /// Creates a deterministic generator from `seed`.
    #[must_use]
    pub fn seeded(seed: u64) -> Self {
        Self(Mutex::new(StdRng::seed_from_u64(seed)))
    }

    /// Creates a generator seeded by the operating system. This is the only source of real randomness.
    ///
    /// # Panics
    /// If the operating system provides no entropy, because IDs would then not be unique.
    #[must_use]
    pub fn system() -> Self {
        let rng = StdRng::try_from_rng(&mut SysRng).expect("cannot get entropy from the operating system");
        Self(Mutex::new(rng))
    }

    /// Returns 64 random bits.
    #[must_use]
    pub fn u64(&self) -> u64 {
        self.0.lock().next_u64()
    }

    /// Returns 128 random bits.
    #[must_use]
    pub fn u128(&self) -> u128 {
        u128::from(self.u64()) << 64 | u128::from(self.u64())
    }

    /// Fills `bytes` with random bits. Those of [`Entropy::system`] are fit for keys.
    pub(crate) fn fill(&self, bytes: &mut [u8]) {
        self.0.lock().fill_bytes(bytes);
    }

    /// Returns a random number below `bound`, which must not be zero.
    #[must_use]
    pub fn below(&self, bound: u64) -> u64 {
        self.0.lock().random_range(0..bound)
    }

    /// Returns `true` with probability `p` (0 to 1).
    #[must_use]
    pub fn chance(&self, p: f64) -> bool {
        self.0.lock().random_bool(p.clamp(0.0, 1.0))
    }
}

/// The set of a node's tasks, tracked so that shutdown or a simulated crash can stop them all.
///
/// The set is unbounded. Code that spawns a task per request must limit the requests.
#[derive(Clone, Debug)]
pub struct Tasks {
    tracker: TaskTracker,
    stop: CancellationToken,
    stopping: Arc<AtomicBool>,
    /// The `stopping` flag of the set that this one is a part of, or else its own.
    parent_stopping: Arc<AtomicBool>,
    /// Span that identifies the node in logs. Disabled if the process runs only one node.
    span: Span,
    /// The runtime of the tasks, if that is not the caller's.
    runtime: Option<tokio::runtime::Handle>,
}

impl Default for Tasks {
    fn default() -> Self {
        Self::in_span(Span::none())
    }
}

impl Tasks {
    /// Creates a task set whose tasks run in `span`.
    #[must_use]
    pub fn in_span(span: Span) -> Self {
        let stopping = Arc::default();
        let parent_stopping = Arc::clone(&stopping);
        Self {
            tracker: TaskTracker::default(),
            stop: CancellationToken::default(),
            stopping,
            parent_stopping,
            span,
            runtime: None,
        }
    }

    /// Keeps all later tasks on the current runtime. A caller's own may end while the node still needs them.
    pub(crate) fn use_current_runtime(&mut self) {
        self.runtime = tokio::runtime::Handle::try_current().ok();
    }

    /// Creates a set that is cancelled with this one, and can also be stopped alone. It cannot have children itself.
    pub(crate) fn child(&self) -> Self {
        Self {
            stop: self.stop.child_token(),
            parent_stopping: Arc::clone(&self.stopping),
            runtime: self.runtime.clone(),
            ..Self::in_span(self.span.clone())
        }
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// Runs `future` until it ends or [`Tasks::cancel`] is called, whichever comes first.
    pub fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        // Boxed, because spawning moves a task about ten times, and a write's state is several kilobytes.
        self.spawn_boxed(Box::pin(future));
    }

    /// Not generic, so that tokio's task code is compiled once instead of for every caller.
    fn spawn_boxed(&self, future: BoxFuture<'static, ()>) {
        let stop = self.stop.clone();
        let stopping = Arc::clone(&self.stopping);
        let is_child = !Arc::ptr_eq(&stopping, &self.parent_stopping);
        let parent_stopping = is_child.then(|| Arc::clone(&self.parent_stopping));
        let is_stopping =
            move || [&stopping].into_iter().chain(&parent_stopping).any(|flag| flag.load(Ordering::Acquire));
        let future = compute::own_task(future.instrument(self.span.clone()));
        let task = async move {
            let mut stop = pin!(stop.cancelled_owned());
            let mut future = pin!(future);
            let mut listens = false;
            // All of a node's tasks share the token and its locks. To avoid contention, poll it once to register the
            // waker, and again only after `stopping` is set.
            std::future::poll_fn(|cx| {
                if (!listens || is_stopping()) && stop.as_mut().poll(cx).is_ready() {
                    return Poll::Ready(());
                }
                listens = true;
                future.as_mut().poll(cx)
            })
            .await;
        };
        #[cfg(feature = "cli")]
        if ordered::is_running() {
            return ordered::spawn(Box::pin(self.tracker.track_future(task)));
        }
        match &self.runtime {
            Some(runtime) => self.tracker.spawn_on(task, runtime),
            None => self.tracker.spawn(task),
        };
    }

    /// Drops every task at its next await, and every later one before it starts.
    pub fn cancel(&self) {
        self.stopping.store(true, Ordering::Release);
        self.stop.cancel();
    }

    /// Completes when [`Tasks::cancel`] has been called.
    pub async fn cancelled(&self) {
        self.stop.cancelled().await;
    }

    /// Cancels, then waits until every task is gone.
    pub async fn shutdown(&self) {
        self.stopping.store(true, Ordering::Release);
        self.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// Returns the number of running tasks.
    #[must_use]
    pub fn len(&self) -> usize {
        self.tracker.len()
    }

    /// Returns whether no task is running.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.tracker.is_empty()
    }
}

/// The execution mode of a node's synchronous storage work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Blocking {
    /// Dedicated threads, for real disks.
    Threads,
    /// Inline in a task, with latency modelled as a sleep, for simulated disks.
    Inline,
}

impl Blocking {
    /// Runs work that waits for a disk, without stalling the caller's thread. It completes even if the future is dropped.
    pub(crate) async fn run<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> T {
        if self == Self::Inline {
            return work();
        }

        let span = Span::current();
        match tokio::task::spawn_blocking(move || span.in_scope(work)).await.map_err(|error| error.try_into_panic()) {
            Ok(result) => result,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The runtime is shutting down, and drops this task too.
            Err(Err(_)) => std::future::pending().await,
        }
    }
}

/// A callback that decides whether the named buggify point fires.
type BuggifyFn = Arc<dyn Fn(&'static str) -> bool + Send + Sync>;

/// Switches that force rare code paths in simulations. They are off by default, and then consume no randomness.
///
/// Rare paths preserve all guarantees. A [`Bug`] removes one, so that a simulation can show that its rule is necessary.
#[derive(Clone, Default)]
pub struct Buggify {
    decide: Option<BuggifyFn>,
    broken: Option<Bug>,
}

impl Buggify {
    /// Creates switches that call `decide` with the name of each buggify point reached.
    #[must_use]
    pub fn new(decide: impl Fn(&'static str) -> bool + Send + Sync + 'static) -> Self {
        Self { decide: Some(Arc::new(decide)), broken: None }
    }

    /// Enables an injected bug.
    #[must_use]
    pub fn breaking(self, broken: Option<Bug>) -> Self {
        Self { broken, ..self }
    }

    /// Returns whether to take the rare path `name` this time.
    #[inline]
    #[must_use]
    pub fn at(&self, name: &'static str) -> bool {
        self.decide.as_ref().is_some_and(|decide| decide(name))
    }

    /// Returns whether [`Buggify::at`] can ever be true, so that a caller can skip its preconditions.
    pub(crate) const fn has_rare_paths(&self) -> bool {
        self.decide.is_some()
    }

    /// Returns whether `bug` is enabled. In a shipped binary it never is, and the compiler removes its code.
    #[inline]
    pub(crate) fn injects(&self, bug: Bug) -> bool {
        cfg!(any(test, feature = "unstable")) && self.broken == Some(bug)
    }
}

impl std::fmt::Debug for Buggify {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.decide.is_some() || self.broken.is_some() { "Buggify(on)" } else { "Buggify(off)" })
    }
}

/// A node's execution environment, real or simulated.
#[derive(Clone)]
pub struct Env {
    /// The source of time.
    pub clock: Arc<dyn Clock>,
    /// The random number generator.
    pub entropy: Arc<Entropy>,
    /// This node's tasks.
    pub tasks: Tasks,
    /// The execution mode of synchronous storage work.
    pub blocking: Blocking,
    /// Switches for rare paths and injected bugs.
    pub buggify: Buggify,
}

impl std::fmt::Debug for Env {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Env")
            .field("tasks", &self.tasks.len())
            .field("blocking", &self.blocking)
            .finish_non_exhaustive()
    }
}

/// Error returned when [`Env::timeout`] expires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Elapsed;

impl Env {
    /// Creates the production environment: system clocks, OS entropy and storage threads.
    #[must_use]
    pub fn real() -> Self {
        Self {
            clock: Arc::new(SystemClock::default()),
            entropy: Arc::new(Entropy::system()),
            tasks: Tasks::default(),
            blocking: Blocking::Threads,
            buggify: Buggify::default(),
        }
    }

    /// Waits for `future` for at most `time`.
    pub async fn timeout<T>(&self, time: Duration, future: impl Future<Output = T>) -> Result<T, Elapsed> {
        tokio::select! {
            biased;
            value = future => Ok(value),
            () = self.clock.sleep(time) => Err(Elapsed),
        }
    }
}

/// A clock with an adjustable wall-clock offset, for fault injection.
pub(crate) struct SkewedClock {
    inner: Arc<dyn Clock>,
    ahead_ms: AtomicI64,
}

impl SkewedClock {
    /// Wraps `inner` with an offset of zero.
    #[must_use]
    pub(crate) fn new(inner: Arc<dyn Clock>) -> Self {
        Self { inner, ahead_ms: AtomicI64::new(0) }
    }

    /// Sets the offset in milliseconds. A negative value puts the clock behind.
    pub(crate) fn set_ahead(&self, ms: i64) {
        self.ahead_ms.store(ms, Ordering::Relaxed);
    }

    /// Returns the offset in milliseconds.
    #[must_use]
    pub(crate) fn ahead(&self) -> i64 {
        self.ahead_ms.load(Ordering::Relaxed)
    }
}

impl Clock for SkewedClock {
    fn now(&self) -> Mono {
        self.inner.now()
    }

    fn wall(&self) -> Wall {
        Wall(self.inner.wall().0.saturating_add_signed(self.ahead()))
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        self.inner.sleep(time)
    }
}

/// The operating system's clocks.
#[derive(Debug)]
pub(crate) struct SystemClock {
    origin: std::time::Instant,
}

impl Default for SystemClock {
    #[allow(clippy::disallowed_methods, reason = "the one place where real time enters")]
    fn default() -> Self {
        Self { origin: std::time::Instant::now() }
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Mono {
        let elapsed = self.origin.elapsed();
        Mono(elapsed.as_secs() * 1_000_000 + u64::from(elapsed.subsec_micros()))
    }

    #[allow(clippy::disallowed_methods, reason = "the one place where real time enters")]
    fn wall(&self) -> Wall {
        let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        Wall(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
    }

    #[allow(clippy::disallowed_methods, reason = "the one place where real time enters")]
    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(time))
    }
}
