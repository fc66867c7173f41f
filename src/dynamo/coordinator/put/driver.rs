//! Runs the writes of each storage thread in one task.
//!
//! A storage thread releases versions and acks in batches. One task handles a whole batch after one wakeup, while its
//! code is in the CPU's cache. The limit on in-flight operations bounds the number of writes, and so the work of a turn.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use std::task::{Poll, Waker};

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::runtime::Handle;
use tokio::task::unconstrained;

use crate::platform::env::{BoxFuture, Tasks};
use crate::protocol::types::PartitionId;
use crate::protocol::types::sync::Mutex;

type Write = BoxFuture<'static, ()>;

/// The writes that a driver has not started yet.
#[derive(Default)]
struct Queue {
    writes: Vec<Write>,
    waker: Option<Waker>,
    is_closed: bool,
}

/// The queues of the driver tasks.
pub(in crate::dynamo::coordinator) struct WriteDrivers {
    tasks: Tasks,
    queues: Vec<Arc<Mutex<Queue>>>,
}

impl WriteDrivers {
    /// Starts the drivers on the current runtime, which is the node's. A caller's runtime may end before the node does.
    pub(in crate::dynamo::coordinator) fn start(tasks: &Tasks, storage_threads: usize) -> Self {
        let start = |_| {
            let queue = Arc::<Mutex<Queue>>::default();
            let driver = Driver { queue: Arc::clone(&queue), tasks: tasks.clone() };
            match Handle::try_current() {
                // A task's budget would be spent after a few dozen writes.
                Ok(_) => tasks.spawn(unconstrained(driver.run())),
                Err(_) => drop(driver),
            }
            queue
        };
        Self { tasks: tasks.clone(), queues: (0..storage_threads).map(start).collect() }
    }

    /// Runs `write` until it ends or the node's tasks are cancelled. Without a driver, it gets a task of its own.
    pub(super) fn run(&self, partition: PartitionId, write: Write) {
        let mut queue = self.queues[partition.0 as usize % self.queues.len()].lock();
        if queue.is_closed {
            drop(queue);
            return self.tasks.spawn(write);
        }

        queue.writes.push(write);
        let waker = queue.waker.take();
        drop(queue);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

struct Driver {
    queue: Arc<Mutex<Queue>>,
    tasks: Tasks,
}

impl Driver {
    async fn run(self) {
        let mut running = FuturesUnordered::new();
        poll_fn(|cx| {
            let mut queue = self.queue.lock();
            running.extend(queue.writes.drain(..).map(|write| AssertUnwindSafe(write).catch_unwind()));
            queue.waker.get_or_insert_with(|| cx.waker().clone());
            drop(queue);

            while let Poll::Ready(Some(result)) = running.poll_next_unpin(cx) {
                if let Err(panic) = result {
                    // A panic must not end the other writes, but the runtime should still see it.
                    self.tasks.spawn(async move { resume_unwind(panic) });
                }
            }
            Poll::<()>::Pending
        })
        .await;
    }
}

/// Drops the queued writes, which would otherwise keep their coordinator and its store alive.
impl Drop for Driver {
    fn drop(&mut self) {
        let abandoned = std::mem::replace(&mut *self.queue.lock(), Queue { is_closed: true, ..Queue::default() });
        drop(abandoned);
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Builder;
    use tokio::sync::oneshot;

    use super::*;

    /// Starts a write that reports when it has run.
    fn start_write(drivers: &WriteDrivers) -> oneshot::Receiver<()> {
        let (report, reported) = oneshot::channel();
        drivers.run(PartitionId(0), Box::pin(async move { report.send(()).unwrap() }));
        reported
    }

    #[test]
    fn writes_go_on_after_the_runtime_of_their_caller_has_ended() {
        let node = Builder::new_current_thread().build().unwrap();
        let drivers = node.block_on(async { WriteDrivers::start(&Tasks::default(), 1) });
        let [first] = Builder::new_current_thread().build().unwrap().block_on(async { [start_write(&drivers)] });
        node.block_on(async { assert_eq!((first.await, start_write(&drivers).await), (Ok(()), Ok(()))) });
    }

    #[tokio::test]
    async fn a_panic_ends_only_its_own_write() {
        let drivers = WriteDrivers::start(&Tasks::default(), 1);
        drivers.run(PartitionId(0), Box::pin(async { panic!("a bug in one write") }));
        assert_eq!(start_write(&drivers).await, Ok(()));
    }

    #[tokio::test]
    async fn cancellation_drops_queued_and_later_writes() {
        let tasks = Tasks::default();
        let drivers = WriteDrivers::start(&tasks, 1);
        let queued = start_write(&drivers);
        tasks.shutdown().await;
        assert!(queued.await.is_err());
        assert!(start_write(&drivers).await.is_err());
    }
}
