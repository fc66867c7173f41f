//! Named background workers that an operator can inspect, pause and trigger.
//!
//! A worker reports its progress and checks for a pause at *safe points*, where it holds no guard or lock and has no
//! partial work. A pause therefore takes effect after a short delay and only postpones work. It does not survive a
//! restart, and can have a time limit.
//!
//! Triggering a worker ends its current sleep. A paused worker remembers the trigger. Only each worker's last error is
//! kept.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::sync::watch;

use super::pacer::{Load, Pacer, Priority};
use crate::dynamo::cluster::NodeContext;
use crate::platform::env::{Clock, Env};
use crate::protocol::membership::degradation::Cause;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, Setting, Wall};

/// A cloneable registry of a node's background workers.
#[derive(Clone)]
pub(crate) struct WorkerRegistry {
    clock: Arc<dyn Clock>,
    pub(super) pacer: Arc<Pacer>,
    workers: Arc<Mutex<Vec<Worker>>>,
}

impl std::fmt::Debug for WorkerRegistry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.all()).finish()
    }
}

impl WorkerRegistry {
    /// Creates an empty registry, whose workers run at full speed.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn new(env: &Env) -> Self {
        Self::paced_by(env, Pacer::new(env, || Load::Idle))
    }

    /// Creates an empty registry, whose workers yield while this node's disk is degraded or any member serves clients.
    /// Any member counts, because a step also loads the peers, and nodes may share a machine.
    pub(crate) fn yielding(context: &NodeContext) -> Self {
        let NodeContext { env, peers, replica, .. } = context.clone();
        let load = move || {
            if peers.is_busy() || peers.own_degradation() == Some(Cause::SlowDisk) {
                Load::Busy { slowdown: replica.health().commit_latency.lock().slowdown(env.clock.now()) }
            } else {
                Load::Idle
            }
        };
        Self::paced_by(&context.env, Pacer::new(&context.env, load))
    }

    fn paced_by(env: &Env, pacer: Pacer) -> Self {
        Self { clock: Arc::clone(&env.clock), pacer: Arc::new(pacer), workers: Arc::default() }
    }

    /// Registers a worker with a one-sentence description and, if it supports one, a rate limit in bytes per second (0
    /// is unlimited).
    pub(crate) fn register(&self, name: &'static str, about: &'static str, rate: Option<u64>) -> Worker {
        let inner = Inner {
            name,
            description: about,
            rate: rate.map(Setting::from),
            clock: Arc::clone(&self.clock),
            pacer: Arc::clone(&self.pacer),
            control: watch::Sender::default(),
            log: Mutex::default(),
        };
        let worker = Worker { inner: Arc::new(inner) };
        self.workers.lock().push(worker.clone());
        worker
    }

    /// Returns all workers in registration order.
    #[must_use]
    pub(crate) fn all(&self) -> Vec<Worker> {
        self.workers.lock().clone()
    }

    /// Looks up a worker by name.
    #[must_use]
    pub(crate) fn named(&self, name: &str) -> Option<Worker> {
        self.all().into_iter().find(|worker| worker.name() == name)
    }

    /// Resumes the workers whose pause has reached its time limit.
    pub(crate) fn end_expired_pauses(&self) {
        let now = self.clock.now();
        for worker in self.all() {
            worker.inner.control.send_if_modified(|orders| {
                orders.pause.take_if(|pause| matches!(*pause, Pause::Until(end) if end <= now)).is_some()
            });
        }
    }
}

/// An operator's commands to a worker.
#[derive(Clone, Copy, Debug, Default)]
struct WorkerControl {
    pause: Option<Pause>,
    /// Number of manual triggers so far.
    runs: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Pause {
    Until(Mono),
    UntilResumed,
}

/// The activity and last error of a background worker.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct WorkerStatus {
    /// Number of runs in progress.
    pub(crate) running: u32,
    /// Completed and total units of work, if known.
    pub(crate) progress: Option<(u64, u64)>,
    /// Runs that have ended since the node started.
    pub(crate) runs: u64,
    /// End time of the last run.
    pub(crate) ended: Option<Wall>,
    /// The last error and its time.
    pub(crate) error: Option<(String, Wall)>,
}

/// A cloneable handle for observing and controlling a background worker.
#[derive(Clone)]
pub(crate) struct Worker {
    inner: Arc<Inner>,
}

struct Inner {
    name: &'static str,
    description: &'static str,
    rate: Option<Setting<u64>>,
    clock: Arc<dyn Clock>,
    pacer: Arc<Pacer>,
    control: watch::Sender<WorkerControl>,
    log: Mutex<WorkerStatus>,
}

impl std::fmt::Debug for Worker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut worker = f.debug_struct("Worker");
        worker.field("name", &self.name()).field("paused", &self.is_paused()).field("log", &self.log()).finish()
    }
}

impl Worker {
    /// Returns the worker's name.
    #[must_use]
    pub(crate) fn name(&self) -> &'static str {
        self.inner.name
    }

    /// Returns a one-sentence description of the worker.
    #[must_use]
    pub(crate) fn description(&self) -> &'static str {
        self.inner.description
    }

    /// Returns the rate limit in bytes per second (0 is unlimited), or `None` if the worker does not support one.
    #[must_use]
    pub(crate) fn rate(&self) -> Option<u64> {
        self.inner.rate.as_ref().map(Setting::get)
    }

    /// Sets the rate limit in bytes per second, if the worker supports one.
    pub(crate) fn set_rate(&self, rate: u64) {
        if let Some(budget) = &self.inner.rate {
            budget.set(rate);
        }
    }

    /// Returns the worker's current status.
    #[must_use]
    pub(crate) fn log(&self) -> WorkerStatus {
        self.lock().clone()
    }

    /// Returns whether a pause has been requested.
    #[must_use]
    pub(crate) fn is_paused(&self) -> bool {
        self.inner.control.borrow().pause.is_some()
    }

    /// Returns `paused`, `running` or `idle`.
    #[must_use]
    pub(crate) fn state(&self) -> &'static str {
        match (self.is_paused(), self.lock().running) {
            (true, _) => "paused",
            (false, 0) => "idle",
            (false, _) => "running",
        }
    }

    /// Pauses the worker at its next safe point, until [`Worker::resume`] or a node restart.
    pub(crate) fn pause(&self) {
        self.inner.control.send_modify(|orders| orders.pause = Some(Pause::UntilResumed));
    }

    /// Pauses the worker for `time` from now. It replaces an earlier time limit, but adds none to a pause without one.
    pub(crate) fn pause_for(&self, time: Duration) {
        let end = self.inner.clock.now() + time;
        self.inner.control.send_modify(|orders| {
            if orders.pause != Some(Pause::UntilResumed) {
                orders.pause = Some(Pause::Until(end));
            }
        });
    }

    /// Resumes a paused worker.
    pub(crate) fn resume(&self) {
        self.inner.control.send_modify(|orders| orders.pause = None);
    }

    /// Triggers a run now or, if the worker is paused, when it resumes.
    pub(crate) fn run(&self) {
        self.inner.control.send_modify(|orders| orders.runs += 1);
    }

    fn lock(&self) -> MutexGuard<'_, WorkerStatus> {
        self.inner.log.lock()
    }

    /// Waits while the worker is paused. Call only at a safe point.
    pub(super) async fn wait_if_paused(&self) {
        if self.is_paused() {
            // Cannot fail, because the worker owns the sender.
            let _ = self.inner.control.subscribe().wait_for(|orders| orders.pause.is_none()).await;
        }
    }

    /// Returns whether clients would wait for a long step.
    pub(super) fn is_yielding(&self) -> bool {
        self.inner.pacer.is_yielding()
    }

    /// Yields to clients after a step that took `worked`. Call only at a safe point.
    pub(crate) async fn rest(&self, priority: Priority, worked: Duration) {
        self.inner.pacer.rest(priority, worked).await;
    }

    /// Like [`Worker::rest`], but also waits while the worker is paused.
    pub(super) async fn rest_or_pause(&self, priority: Priority, worked: Duration) {
        self.rest(priority, worked).await;
        self.wait_if_paused().await;
    }

    /// Like [`Worker::rest`], but returns the time to sleep, for a caller that must release a lock first.
    pub(super) fn rest_due(&self, priority: Priority, worked: Duration) -> Option<Duration> {
        self.inner.pacer.charge(priority, worked)
    }

    /// Subscribes to manual triggers. Each loop of a worker needs its own signal.
    pub(crate) fn run_signal(&self) -> RunSignal {
        let orders = self.inner.control.subscribe();
        let seen_runs = orders.borrow().runs;
        RunSignal { orders, seen_runs }
    }

    /// Sleeps for `time` or until triggered, then waits out any pause. Returns whether the worker was triggered.
    pub(crate) async fn wait_for_next_run(&self, signal: &mut RunSignal, time: Duration) -> bool {
        let triggered = tokio::select! {
            biased;
            () = signal.triggered() => true,
            () = self.inner.clock.sleep(time) => false,
        };
        self.wait_if_paused().await;
        triggered
    }

    /// Marks the worker as running until the returned guard is dropped.
    pub(crate) fn begin(&self) -> RunGuard {
        let mut log = self.lock();
        log.running += 1;
        log.progress = None;
        drop(log);
        RunGuard { worker: self.clone() }
    }

    /// Reports the progress of the current run.
    pub(super) fn progress(&self, done: u64, total: u64) {
        self.lock().progress = Some((done, total));
    }

    /// Records the worker's latest error.
    pub(super) fn record_error(&self, reason: impl Into<String>) {
        self.lock().error = Some((reason.into(), self.inner.clock.wall()));
    }
}

/// A receiver of a worker's manual triggers.
pub(crate) struct RunSignal {
    orders: watch::Receiver<WorkerControl>,
    seen_runs: u64,
}

impl RunSignal {
    /// Waits for a trigger. All triggers since the last call count as one.
    pub(super) async fn triggered(&mut self) {
        let seen_runs = self.seen_runs;
        match self.orders.wait_for(|orders| orders.runs != seen_runs).await.map(|orders| orders.runs) {
            Ok(runs) => self.seen_runs = runs,
            // The worker was dropped, so no trigger can arrive.
            Err(_) => std::future::pending().await,
        }
    }
}

/// Guard that records the end of a worker run when dropped.
pub(crate) struct RunGuard {
    worker: Worker,
}

impl Drop for RunGuard {
    fn drop(&mut self) {
        let wall = self.worker.inner.clock.wall();
        let mut log = self.worker.lock();
        log.running -= 1;
        log.runs += 1;
        log.ended = Some(wall);
        if log.running == 0 {
            log.progress = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn worker() -> Worker {
        WorkerRegistry::new(&Env::real()).register("digger", "Digs.", Some(7))
    }

    #[tokio::test]
    async fn paused_worker_waits_at_safe_points_until_resumed() {
        let worker = worker();
        assert!(worker.wait_if_paused().now_or_never().is_some());
        let run = worker.begin();
        worker.progress(1, 3);
        assert_eq!((worker.state(), worker.log().progress), ("running", Some((1, 3))));
        worker.pause();
        assert_eq!(worker.state(), "paused", "paused takes precedence over running");
        let mut waits = std::pin::pin!(worker.wait_if_paused());
        assert!(waits.as_mut().now_or_never().is_none());
        worker.resume();
        waits.await;
        worker.record_error("broke");
        drop(run);
        let log = worker.log();
        assert_eq!((worker.state(), log.runs, log.running, log.progress), ("idle", 1, 0, None));
        assert!(log.ended.is_some() && log.error.is_some_and(|(reason, _)| reason == "broke"));
    }

    #[tokio::test]
    async fn trigger_ends_sleep_and_is_deferred_while_paused() {
        let worker = worker();
        let long = Duration::from_secs(3600);
        let mut signal = worker.run_signal();
        let mut other = worker.run_signal();
        assert!(worker.wait_for_next_run(&mut signal, long).now_or_never().is_none(), "not triggered yet");
        worker.run();
        worker.run();
        assert!(worker.wait_for_next_run(&mut signal, long).await, "triggered");
        assert!(worker.wait_for_next_run(&mut signal, long).now_or_never().is_none(), "two triggers count as one");
        assert!(worker.wait_for_next_run(&mut other, long).await, "each signal receives the trigger");
        worker.pause();
        worker.run();
        let mut rests = std::pin::pin!(worker.wait_for_next_run(&mut signal, long));
        assert!(rests.as_mut().now_or_never().is_none(), "it is paused");
        worker.resume();
        assert!(rests.await);
    }

    #[test]
    fn only_a_pause_whose_time_has_passed_ends_by_itself() {
        let registry = WorkerRegistry::new(&Env::real());
        let workers = ["over", "running", "unlimited"].map(|name| registry.register(name, "Digs.", None));
        workers[2].pause();
        for worker in &workers {
            worker.pause_for(Duration::from_secs(3600));
        }
        workers[0].pause_for(Duration::ZERO);
        workers[2].pause_for(Duration::ZERO);
        registry.end_expired_pauses();
        assert_eq!(workers.map(|worker| worker.is_paused()), [false, true, true]);
    }

    #[test]
    fn registry_finds_workers_by_name() {
        let registry = WorkerRegistry::new(&Env::real());
        registry.register("one", "Is the first.", None);
        registry.register("two", "Is the second.", Some(0));
        assert_eq!(registry.named("two").and_then(|worker| worker.rate()), Some(0));
        assert!(registry.named("three").is_none());
        assert_eq!(registry.all().iter().map(Worker::name).collect::<Vec<_>>(), ["one", "two"]);
    }
}
