//! Runs the writes of each storage thread in one task.
//!
//! A storage thread releases versions and acks in batches. One task handles a whole batch after one wakeup, while its
//! code is in the CPU's cache. The limit on in-flight operations bounds the number of writes.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::OnceLock;
use std::task::Poll;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::mpsc;

use crate::platform::env::{BoxFuture, Tasks};
use crate::protocol::types::PartitionId;

type Write = BoxFuture<'static, ()>;

/// The queues of the driver tasks, which start with their first write.
pub(in crate::dynamo::coordinator) struct WriteDrivers(Box<[OnceLock<mpsc::UnboundedSender<Write>>]>);

impl WriteDrivers {
    pub(in crate::dynamo::coordinator) fn new(storage_threads: usize) -> Self {
        Self((0..storage_threads).map(|_| OnceLock::new()).collect())
    }

    /// Runs `write` until it ends or `tasks` is cancelled.
    pub(super) fn run(&self, tasks: &Tasks, partition: PartitionId, write: Write) {
        let queue = self.0[partition.0 as usize % self.0.len()].get_or_init(|| {
            let (queue, new_writes) = mpsc::unbounded_channel();
            tasks.spawn(drive(tasks.clone(), new_writes));
            queue
        });
        // After a cancellation the write is dropped, as a task would be.
        drop(queue.send(write));
    }
}

/// Polls writes until their coordinator is dropped. A running write keeps that alive.
async fn drive(tasks: Tasks, mut new_writes: mpsc::UnboundedReceiver<Write>) {
    let mut running = FuturesUnordered::new();
    poll_fn(|cx| {
        while let Poll::Ready(write) = new_writes.poll_recv(cx) {
            let Some(write) = write else { return Poll::Ready(()) };
            running.push(AssertUnwindSafe(write).catch_unwind());
        }
        while let Poll::Ready(Some(result)) = running.poll_next_unpin(cx) {
            if let Err(panic) = result {
                // A panic must not end the other writes, but the runtime should still see it.
                tasks.spawn(async move { resume_unwind(panic) });
            }
        }
        Poll::Pending
    })
    .await;
}
