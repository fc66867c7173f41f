//! The loops that feed a shard from its queue: on a storage thread, or inline in simulation.

use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;

use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::activity::Activity;
use super::health::Health;
use super::identity::{Identity, WriteBlockReason};
use super::requests::queue_memory::QueueMemory;
use super::shard::{BATCH, Op, Prepared, Shard};
use super::shared_commit::Committer;
use crate::platform::env::rare_paths;

/// Guard that makes the replica read-only and prevents a clean-shutdown marker if a storage thread panics. The thread
/// may have sent out a dot that it never committed.
struct PanicGuard {
    health: Arc<Health>,
    identity: Arc<Identity>,
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.health.latch_read_only();
            self.identity.block_writes(WriteBlockReason::DiskFailed);
        }
    }
}

/// Wakes an idle storage thread once the runtime has run its ready tasks. The writes of one socket read, or of clients that
/// arrived together, thus make one batch, instead of the first one getting a flush of its own.
struct Wakeup {
    thread: Thread,
    runtime: Option<Handle>,
    committer: Option<Committer>,
}

/// Guard that wakes a thread even if a stopping runtime discards its task.
struct UnparkOnDrop(Thread);

impl Drop for UnparkOnDrop {
    fn drop(&mut self) {
        self.0.unpark();
    }
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        if let Some(committer) = &self.committer {
            committer.expect_batch();
        }
        let unpark = UnparkOnDrop(self.thread.clone());
        if let Some(runtime) = &self.runtime {
            runtime.spawn(async move {
                tokio::task::yield_now().await;
                drop(unpark);
            });
        }
    }
}

pub(super) fn run_on_thread(
    mut shard: Shard,
    mut queue: mpsc::Receiver<Op>,
    activity: &Activity,
    memory: &QueueMemory,
) {
    let mut ops = Vec::with_capacity(BATCH);
    let committer = shard.committer.clone();
    let wakeup =
        Wakeup { thread: std::thread::current(), runtime: shard.replies.runtime(), committer: committer.clone() };
    let waker = Waker::from(Arc::new(wakeup));

    loop {
        match queue.poll_recv_many(&mut Context::from_waker(&waker), &mut ops, BATCH) {
            Poll::Ready(0) => return,
            Poll::Ready(_) => {}
            Poll::Pending => {
                if let Some(committer) = &committer {
                    committer.expect_nothing();
                }
                std::thread::park();
                continue;
            }
        }

        let stop = ops.iter().any(|op| matches!(op, Op::Stop));
        let health = Arc::clone(&shard.health);
        let identity = Arc::clone(&shard.identity);
        let guard = PanicGuard { health, identity };
        while !ops.is_empty() {
            let _running = activity.begin();
            let _job = if is_job(&ops[0]) { Some(activity.time_job()) } else { None };
            match &committer {
                Some(committer) if is_job(&ops[0]) => committer.expect_nothing(),
                Some(committer) => committer.expect_batch(),
                None => {}
            }

            let (prepared, bytes) = prepare_next_batch(&mut shard, &mut ops);
            let (_, finished) = shard.commit(prepared);

            shard.measure_memory();
            memory.release(bytes);
            shard.send_commit_replies(finished);
        }

        drop(guard);
        if stop {
            return;
        }
    }
}

pub(super) async fn run_inline(
    mut shard: Shard,
    mut queue: mpsc::Receiver<Op>,
    activity: Arc<Activity>,
    memory: Arc<QueueMemory>,
) {
    let mut ops = Vec::with_capacity(BATCH);
    loop {
        let max = if shard.env.buggify.at(rare_paths::SINGLE_OPERATION_BATCH) { 1 } else { BATCH };
        if queue.recv_many(&mut ops, max).await == 0 {
            return;
        }
        let stop = ops.iter().any(|op| matches!(op, Op::Stop));
        while !ops.is_empty() {
            let _running = activity.begin();
            let _job = if is_job(&ops[0]) { Some(activity.time_job()) } else { None };

            let read_time = shard.storage.simulated_read_time();
            if !read_time.is_zero() {
                shard.env.clock.sleep(read_time).await;
            }
            let (prepared, bytes) = prepare_next_batch(&mut shard, &mut ops);
            if shard.env.buggify.at(rare_paths::DELAY_LOCAL_COMMIT) {
                // Let other replicas see the dot while a crash could still lose it here.
                shard.env.clock.sleep(std::time::Duration::from_micros(shard.env.entropy.below(20_000))).await;
            }

            let flush_time = shard.storage.simulated_flush_time();
            if !flush_time.is_zero() && prepared.needs_flush() {
                shard.env.clock.sleep(flush_time).await;
            }
            let (stall, finished) = shard.commit(prepared);
            if !stall.is_zero() {
                shard.env.clock.sleep(stall).await;
            }
            shard.measure_memory();
            memory.release(bytes);
            shard.send_commit_replies(finished);
        }
        if stop {
            return;
        }
    }
}

const fn is_job(op: &Op) -> bool {
    matches!(op, Op::Run(_) | Op::MergeMany { .. })
}

/// Takes the next batch from `ops` and prepares it. Also returns the bytes of its operations.
///
/// A job is always alone in its batch, so that it sees all earlier writes on disk and no pending write can restore data it
/// deletes.
fn prepare_next_batch(shard: &mut Shard, ops: &mut Vec<Op>) -> (Prepared, usize) {
    let end = if ops.first().is_some_and(is_job) { 1 } else { ops.iter().position(is_job).unwrap_or(ops.len()) };
    let mut bytes = 0;
    let mut rest = std::mem::take(ops).into_iter();
    let prepared = shard.prepare(rest.by_ref().take(end).inspect(|op| bytes += op.bytes()));
    *ops = rest.collect();
    (prepared, bytes)
}
