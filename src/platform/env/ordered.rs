//! An executor that polls woken tasks in the order in which they were spawned.
//!
//! Tokio polls tasks in the order in which they were woken, and its `watch` channel wakes receivers in a random order
//! that only `--cfg tokio_unstable` can seed. This executor makes simulations reproducible without that flag. It runs
//! as one future on a tokio runtime, which still provides the timers, so a panic in any task reaches the caller.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;

use crate::protocol::types::sync::Mutex;

type Task = Pin<Box<dyn Future<Output = ()>>>;

/// Task ID of the future passed to [`block_on`].
const MAIN: u64 = 0;

thread_local! {
    /// Newly spawned tasks, or `None` if this thread is not inside [`block_on`].
    static SPAWNED: RefCell<Option<Vec<Task>>> = const { RefCell::new(None) };
}

/// Returns whether this thread is inside [`block_on`].
pub(super) fn is_running() -> bool {
    SPAWNED.with_borrow(Option::is_some)
}

/// Adds a task to this thread's executor, which must be running.
pub(super) fn spawn(task: Task) {
    SPAWNED.with_borrow_mut(|spawned| spawned.as_mut().expect("the executor is running").push(task));
}

/// Runs `main`, and every task spawned through `Tasks` on this thread, until `main` completes.
pub(crate) fn block_on<T>(runtime: &tokio::runtime::Runtime, main: impl Future<Output = T>) -> T {
    let _runtime = runtime.enter();
    let mut executor = Executor::install();
    let mut main = Box::pin(main);
    let main_waker = executor.schedule(MAIN);
    // Tokio's cooperative budget is per tokio task, so all our tasks would share it.
    runtime.block_on(tokio::task::unconstrained(poll_fn(|context| {
        loop {
            executor.adopt_spawned();
            let woken = executor.take_woken();
            if woken.is_empty() {
                executor.woken.runtime.register(context.waker());
                // Another thread may have woken a task before the waker was registered.
                if executor.woken.ids().is_empty() {
                    return Poll::Pending;
                }
            }
            for id in woken {
                if id != MAIN {
                    executor.poll_task(id);
                } else if let Poll::Ready(output) = main.as_mut().poll(&mut Context::from_waker(&main_waker)) {
                    return Poll::Ready(output);
                }
            }
        }
    })))
}

struct Executor {
    tasks: BTreeMap<u64, (Task, Waker)>,
    last_id: u64,
    woken: Arc<Woken>,
}

impl Executor {
    fn install() -> Self {
        SPAWNED.set(Some(Vec::new()));
        Self { tasks: BTreeMap::new(), last_id: MAIN, woken: Arc::default() }
    }

    /// Schedules a task's first poll and returns its waker.
    fn schedule(&self, id: u64) -> Waker {
        self.woken.ids().insert(id);
        Arc::new(TaskWaker { id, woken: Arc::clone(&self.woken) }).into()
    }

    fn adopt_spawned(&mut self) {
        for task in SPAWNED.replace(Some(Vec::new())).unwrap_or_default() {
            self.last_id += 1;
            self.tasks.insert(self.last_id, (task, self.schedule(self.last_id)));
        }
    }

    fn take_woken(&self) -> BTreeSet<u64> {
        std::mem::take(&mut self.woken.ids())
    }

    fn poll_task(&mut self, id: u64) {
        if let Some((task, waker)) = self.tasks.get_mut(&id)
            && task.as_mut().poll(&mut Context::from_waker(waker)).is_ready()
        {
            self.tasks.remove(&id);
        }
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        drop(SPAWNED.take());
    }
}

/// The tasks to poll next, and the waker of the future that polls them.
#[derive(Default)]
struct Woken {
    ids: Mutex<BTreeSet<u64>>,
    runtime: AtomicWaker,
}

impl Woken {
    fn ids(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.ids.lock()
    }
}

struct TaskWaker {
    id: u64,
    woken: Arc<Woken>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.woken.ids().insert(self.id);
        self.woken.runtime.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::platform::env::Tasks;
    use crate::sim::time::run_ordered;

    #[test]
    fn watch_receivers_run_in_spawn_order() {
        let (log, order) = std::sync::mpsc::channel();
        run_ordered(|time| async move {
            let tasks = Tasks::default();
            let signal = tokio::sync::watch::Sender::new(());
            for id in 0..50 {
                let mut signal = signal.subscribe();
                let log = log.clone();
                tasks.spawn(async move {
                    signal.changed().await.unwrap();
                    log.send(id).unwrap();
                });
            }
            time.sleep(Duration::from_secs(1)).await;
            signal.send_replace(());
            time.sleep(Duration::from_secs(1)).await;
        });
        assert_eq!(Vec::from_iter(order), Vec::from_iter(0..50));
    }

    #[test]
    #[should_panic(expected = "on purpose")]
    fn a_task_panic_reaches_the_caller() {
        run_ordered(|time| async move {
            Tasks::default().spawn(async { panic!("on purpose") });
            time.sleep(Duration::from_secs(1)).await;
        });
    }
}
