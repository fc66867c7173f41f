//! This node's state in a cluster snapshot ([`crate::protocol::snapshot`]), and access to its store copies.
//!
//! During a snapshot, data must not disappear from a node that has yet to be copied. Code that cleans up transferred
//! data, removes value hints or switches reads to a newer layout first checks `Recovery::snapshot_in_progress`.
//! Copying runs on a separate thread.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{OnceLock, Weak};
use std::time::Duration;

use tokio::sync::oneshot;

use crate::dynamo::replica::{Recovery, ReplicaError};
use crate::platform::env::{Blocking, BoxFuture, Bug};
use crate::platform::storage::{Copies, CopySize, StorageError};
use crate::protocol::ring::Layout;
use crate::protocol::snapshot::{SnapshotParticipant, SnapshotRoundId};
use crate::protocol::types::lock::SlotId;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::version::Version;
use crate::protocol::types::{Bucket, Mono, PartitionId, StoreId};

/// Maximum time for which a snapshot keeps this node's transactions waiting. After it, the round fails.
pub(crate) const MAX_PAUSE: Duration = Duration::from_secs(2);
/// The failure that a member reports after [`MAX_PAUSE`].
pub(crate) const PAUSE_ENDED: &str = "transactions waited too long for the snapshot, so they were resumed";

/// Local state of the current snapshot round.
#[derive(Debug, Default)]
pub(in crate::dynamo::replica) struct Snapshotting {
    part: Mutex<SnapshotParticipant>,
    open: AtomicBool,
    /// Monotonic time of the snapshot coordinator's last message, in microseconds.
    last_contact: AtomicU64,
    /// The last round that a transaction has waited for, and the start of the first wait.
    first_wait: Mutex<Option<(SnapshotRoundId, Mono)>>,
    /// The end of a pause for a round that leaves this node out, in microseconds.
    held_until: AtomicU64,
    /// Whether a store copy is being made, possibly for a round that was aborted.
    is_copying: AtomicBool,
    /// Size of this round's store copy.
    weight: Mutex<CopySize>,
    transactions: OnceLock<Weak<dyn RunningTransactions>>,
}

/// The transactions that this node coordinates, which a snapshot must not cut in two.
pub(crate) trait RunningTransactions: Send + Sync {
    /// Ends every attempt that has begun, and completes those that are committed. Returns whether that succeeded.
    fn finish(&self) -> BoxFuture<'_, bool>;

    /// Returns the versions of the slots that other `stores` have in the layout's buckets, or `None` if that failed.
    fn slots_of<'a>(
        &'a self,
        layout: &'a Layout,
        stores: &'a BTreeSet<StoreId>,
        access: SlotAccess,
    ) -> BoxFuture<'a, Option<SlotVersions>>;
}

pub(crate) type SlotVersions = BTreeMap<(Bucket, SlotId), Version>;

/// The operation that yields a slot's version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SlotAccess {
    Read,
    /// Ends the slot's attempt, and completes it if it is committed.
    Reset,
}

impl Snapshotting {
    /// Returns whether a snapshot is in progress. Takes no lock.
    pub(in crate::dynamo::replica) fn is_open(&self) -> bool {
        self.open.load(Ordering::Acquire)
    }
}

impl<'a> Recovery<'a> {
    pub(crate) fn register_transactions(self, transactions: Weak<dyn RunningTransactions>) {
        self.snapshotting.transactions.get_or_init(|| transactions);
    }

    pub(crate) fn running_transactions(self) -> Option<std::sync::Arc<dyn RunningTransactions>> {
        self.snapshotting.transactions.get()?.upgrade()
    }

    /// Returns whether this node is taking part in a snapshot and must postpone data removal.
    pub fn snapshot_in_progress(self) -> bool {
        self.snapshotting.is_open() && !self.replica.inner.buggify.injects(Bug::DeleteDuringSnapshot)
    }

    /// Runs `change` on this node's snapshot participant state.
    pub(crate) fn snapshot_part<T>(self, change: impl FnOnce(&mut SnapshotParticipant) -> T) -> T {
        let snapshotting = self.snapshotting;
        let mut part = snapshotting.part.lock();
        let result = change(&mut part);
        snapshotting.open.store(part.is_open(), Ordering::Release);
        result
    }

    /// Returns whether a new transaction must wait for a snapshot.
    pub(crate) fn must_transaction_wait(self) -> bool {
        let snapshotting = self.snapshotting;
        let now = self.replica.inner.clock.now();
        let is_paused = self.snapshot_part(|part| {
            let Some(round) = part.round() else { return false };
            if !part.pauses_transactions() {
                return false;
            }

            let mut first_wait = snapshotting.first_wait.lock();
            first_wait.take_if(|(waited_for, _)| *waited_for != round);
            if now.since(first_wait.get_or_insert((round, now)).1) >= MAX_PAUSE {
                part.end_pause(PAUSE_ENDED);
            }
            part.pauses_transactions()
        });
        is_paused || now < Mono(snapshotting.held_until.load(Ordering::Acquire))
    }

    pub(crate) fn is_copying(self) -> &'a AtomicBool {
        &self.snapshotting.is_copying
    }

    /// Keeps new transactions waiting for `time`, without taking part in a snapshot.
    pub(crate) fn hold_transactions(self, time: Duration) {
        self.snapshotting.held_until.store((self.replica.inner.clock.now() + time).0, Ordering::Release);
    }

    /// Moves large write buffers into table files, so that the next copy of the store is quick.
    pub(crate) async fn prepare_copy(self) {
        const LARGE_BUFFERS: u64 = 16 << 20;
        let storage = std::sync::Arc::clone(&self.replica.inner.storage);
        if storage.figures().is_some_and(|figures| figures.buffers > LARGE_BUFFERS) {
            // The copy reports any error.
            let _ =
                self.run_blocking("snapshot", move || storage.maintenance().map(|store| store.flush_buffers())).await;
        }
    }

    /// Records that a message from the snapshot coordinator has arrived.
    pub(crate) fn record_snapshot_contact(self) {
        self.snapshotting.last_contact.store(self.replica.inner.clock.now().0, Ordering::Release);
    }

    /// Returns the time since the snapshot coordinator's last message.
    pub(crate) fn time_since_snapshot_contact(self) -> Duration {
        self.replica.inner.clock.now().since(Mono(self.snapshotting.last_contact.load(Ordering::Acquire)))
    }

    /// Returns the size of the most recently measured store copy.
    pub(crate) fn copy_weight(self) -> CopySize {
        *self.snapshotting.weight.lock()
    }

    /// Records the size of this round's store copy.
    pub(crate) fn note_copy_weight(self, weight: CopySize) {
        *self.snapshotting.weight.lock() = weight;
    }

    /// Waits for all queued storage operations, including deletions that passed their check before a snapshot began.
    pub(crate) async fn wait_for_queued_operations(self) -> Result<(), ReplicaError> {
        for thread in 0..self.replica.inner.queues.len() {
            self.replica.run(PartitionId(u32::try_from(thread).unwrap_or_default()), |_| ()).await?;
        }
        Ok(())
    }

    /// Runs a blocking job on the store's copies, off the async runtime.
    ///
    /// # Errors
    /// The job's error, or [`StorageError::Io`] if the store does not support copies.
    pub(crate) async fn with_copies<T: Send + 'static>(
        self,
        job: impl FnOnce(&dyn Copies) -> Result<T, StorageError> + Send + 'static,
    ) -> Result<T, StorageError> {
        let storage = std::sync::Arc::clone(&self.replica.inner.storage);
        let work = move || match storage.copies() {
            Some(copies) => job(copies),
            None => Err(StorageError::Io("this node's storage backend does not support snapshots".to_owned())),
        };
        self.run_blocking("snapshot", work).await?
    }

    /// Runs blocking work on a new thread, or inline in simulation.
    async fn run_blocking<T: Send + 'static>(
        self,
        name: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, StorageError> {
        if self.replica.inner.blocking == Blocking::Inline {
            return Ok(work());
        }

        let (answer, answered) = oneshot::channel();
        let thread = std::thread::Builder::new().name(name.to_owned());
        // The caller may have stopped waiting.
        let spawned = thread.spawn(move || drop(answer.send(work())));
        spawned.map_err(|error| StorageError::Io(format!("cannot start a background storage thread: {error}")))?;
        answered
            .await
            .map_err(|_| StorageError::Io("a background storage thread exited before finishing its job".to_owned()))
    }
}
