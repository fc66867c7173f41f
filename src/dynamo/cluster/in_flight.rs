//! Register of in-flight writes by layout version, and of open quorums by partition.
//!
//! A node acks a layout only once no write that it coordinates or has accepted uses an older one
//! (`ChainView::may_ack`). A write takes an [`InFlightGuard`] *before* reading the layouts, so the layout it uses is
//! at least as new as the guard's.
//!
//! A proposer that is about to lose its key stays an owner by not reporting `sync_ack`; see
//! [`InFlightOps::keep_layout_live`].
//!
//! A quorum response must not be counted after the copy behind it is lost: before a damaged replica resyncs, every
//! owner finishes its open quorums in that partition. An operation takes a [`QuorumGuard`] *before* contacting any
//! replica and drops it once its outcome is known.
//!
//! Bounds: one counter per layout with writes in flight, and one sequence number per running operation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard};

use tokio::sync::Notify;

use crate::protocol::types::PartitionId;
use crate::protocol::types::sync::Mutex;

/// Register of this node's running operations. Clones share state.
#[derive(Clone, Debug, Default)]
pub struct InFlightOps {
    register: Arc<Mutex<WritesByLayout>>,
    /// The writes that need a layout to stay live, by that layout.
    keeping_live: Arc<Mutex<WritesByLayout>>,
    votes: Arc<OpenQuorums>,
}

/// Number of locks over which partitions are sharded.
const SHARDS: usize = 64;

/// Operations that are still collecting quorum responses.
#[derive(Debug)]
struct OpenQuorums {
    shards: [Mutex<QuorumShard>; SHARDS],
    /// Number of tasks waiting for quorums to finish; almost always zero.
    waiting: AtomicUsize,
    ended: Notify,
}

impl Default for OpenQuorums {
    fn default() -> Self {
        let shards = std::array::from_fn(|_| Mutex::default());
        Self { shards, waiting: AtomicUsize::new(0), ended: Notify::new() }
    }
}

#[derive(Debug, Default)]
struct QuorumShard {
    next: u64,
    /// Partition and sequence number of each open operation.
    operations: BTreeSet<(PartitionId, u64)>,
}

#[derive(Debug, Default)]
struct WritesByLayout {
    head: u64,
    counts: BTreeMap<u64, usize>,
}

/// Guard that registers a write as in flight until dropped.
#[derive(Debug)]
pub struct InFlightGuard {
    register: Arc<Mutex<WritesByLayout>>,
    head: u64,
}

/// Guard that registers an operation as collecting quorum responses until dropped.
#[derive(Debug)]
pub(crate) struct QuorumGuard {
    votes: Arc<OpenQuorums>,
    operation: (PartitionId, u64),
}

impl OpenQuorums {
    fn lock_shard(&self, partition: PartitionId) -> MutexGuard<'_, QuorumShard> {
        self.shards[partition.0 as usize % SHARDS].lock()
    }
}

/// Guard that counts a task as waiting for quorums to finish.
struct WaiterGuard<'a>(&'a OpenQuorums);

impl<'a> WaiterGuard<'a> {
    fn begin(votes: &'a OpenQuorums) -> Self {
        votes.waiting.fetch_add(1, Ordering::SeqCst);
        Self(votes)
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::SeqCst);
    }
}

impl InFlightOps {
    /// Records a newly published layout version, which later writes are registered under.
    pub(super) fn on_layout_published(&self, head: u64) {
        let mut register = self.register.lock();
        register.head = register.head.max(head);
    }

    /// Registers a write under the newest published layout.
    #[must_use]
    pub fn take(&self) -> InFlightGuard {
        let mut register = self.register.lock();
        let head = register.head;
        *register.counts.entry(head).or_default() += 1;
        InFlightGuard { register: Arc::clone(&self.register), head }
    }

    /// Returns the lowest layout version that an in-flight write is registered under, if any.
    #[must_use]
    pub(crate) fn oldest(&self) -> Option<u64> {
        self.register.lock().counts.keys().next().copied()
    }

    /// Keeps this node from reporting `sync_ack` for a layout after `version`. The caller must then check that reads still
    /// use `version`, because the report may already be under way.
    #[must_use]
    pub(crate) fn keep_layout_live(&self, version: u64) -> InFlightGuard {
        *self.keeping_live.lock().counts.entry(version).or_default() += 1;
        InFlightGuard { register: Arc::clone(&self.keeping_live), head: version }
    }

    /// Returns whether a write needs a layout before `version` to stay live.
    pub(super) fn needs_layout_before(&self, version: u64) -> bool {
        self.keeping_live.lock().counts.range(..version).next().is_some()
    }

    /// Returns the number of in-flight writes.
    #[must_use]
    pub fn count(&self) -> usize {
        self.register.lock().counts.values().sum()
    }

    /// Registers an operation that will collect quorum responses for `partition`.
    #[must_use]
    pub(crate) fn begin_quorum(&self, partition: PartitionId) -> QuorumGuard {
        let mut shard = self.votes.lock_shard(partition);
        shard.next += 1;
        let operation = (partition, shard.next);
        shard.operations.insert(operation);
        QuorumGuard { votes: Arc::clone(&self.votes), operation }
    }

    /// Returns the latest operation sequence number in the partition's lock shard.
    #[must_use]
    pub(crate) fn latest_sequence(&self, partition: PartitionId) -> u64 {
        self.votes.lock_shard(partition).next
    }

    /// Waits until the partition's operations with sequence numbers up to `until` have finished. Later operations are
    /// ignored, so request deadlines bound the wait.
    pub(crate) async fn wait_for_quorums(&self, partition: PartitionId, until: u64) {
        // Register before checking: a finishing operation takes the lock first and reads the waiter count afterwards.
        let _waits = WaiterGuard::begin(&self.votes);
        loop {
            // Subscribe before checking, so no wakeup is lost.
            let mut ended = std::pin::pin!(self.votes.ended.notified());
            ended.as_mut().enable();
            let counts = |shard: &QuorumShard| shard.operations.range((partition, 0)..=(partition, until)).count() > 0;
            if !counts(&self.votes.lock_shard(partition)) {
                return;
            }
            ended.await;
        }
    }
}

impl Drop for QuorumGuard {
    fn drop(&mut self) {
        self.votes.lock_shard(self.operation.0).operations.remove(&self.operation);
        if self.votes.waiting.load(Ordering::SeqCst) > 0 {
            self.votes.ended.notify_waiters();
        }
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        let mut register = self.register.lock();
        if let Some(count) = register.counts.get_mut(&self.head) {
            *count -= 1;
            if *count == 0 {
                register.counts.remove(&self.head);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_layout_is_reported_until_its_writes_finish() {
        let in_flight = InFlightOps::default();
        in_flight.on_layout_published(1);
        let one = in_flight.take();
        let two = in_flight.take();
        in_flight.on_layout_published(3);
        in_flight.on_layout_published(2);
        let three = in_flight.take();
        assert_eq!((in_flight.oldest(), in_flight.count()), (Some(1), 3));
        drop(one);
        assert_eq!(in_flight.oldest(), Some(1), "the other one is as old");
        drop(two);
        assert_eq!(in_flight.oldest(), Some(3), "the published version never decreases");
        drop(three);
        assert_eq!((in_flight.oldest(), in_flight.count()), (None, 0));
    }

    #[tokio::test]
    async fn wait_covers_open_quorums_but_not_later_ones() {
        let in_flight = InFlightOps::default();
        in_flight.wait_for_quorums(PartitionId(1), in_flight.latest_sequence(PartitionId(1))).await;
        let first = in_flight.begin_quorum(PartitionId(1));
        let second = in_flight.begin_quorum(PartitionId(1));
        let _elsewhere = in_flight.begin_quorum(PartitionId(2));
        let mut counted = waiting(in_flight.clone());
        assert!(counted.is_waiting().await);
        let _later = in_flight.begin_quorum(PartitionId(1));
        drop(second);
        assert!(counted.is_waiting().await, "the first quorum is still open");
        drop(first);
        assert!(!counted.is_waiting().await);
    }

    /// A future waiting for the open quorums of partition 1.
    struct Waiting(std::pin::Pin<Box<dyn Future<Output = ()>>>);

    fn waiting(in_flight: InFlightOps) -> Waiting {
        let until = in_flight.latest_sequence(PartitionId(1));
        Waiting(Box::pin(async move { in_flight.wait_for_quorums(PartitionId(1), until).await }))
    }

    impl Waiting {
        async fn is_waiting(&mut self) -> bool {
            std::future::poll_fn(|cx| std::task::Poll::Ready(self.0.as_mut().poll(cx).is_pending())).await
        }
    }
}
