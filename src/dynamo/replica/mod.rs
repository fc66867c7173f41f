//! This node's local data: the single read path, the single write path, and version (dot) assignment.
//!
//! [`Replica`] is the async interface. Behind it, shards that each own whole partitions do the synchronous storage work
//! on their own threads (inline in simulation). This module enforces I-ACK (no write is acknowledged before it has the
//! configured durability) and I-MINT (see `identity`), and never reports unreadable data as "not found" (see `health`).
//!
//! `Replica` itself has the steps that clients wait for. Those that the workers in `repair` drive belong to its parts:
//! `Upkeep`, `Gc` and `Recovery`.
//! Ownership is in `cluster`, and quorums are in `coordinator`.

mod activity;
mod change_log;
mod clock_status;
mod disk_space;
mod error;
mod health;
mod hints;
mod identity;
mod index;
mod observer;
mod place;
mod readers;
mod recovery;
mod replies;
mod requests;
mod runner;
mod secondary;
mod shard;
mod shared;
mod shared_commit;
#[cfg(test)]
mod tests;
mod upkeep;

use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Condvar, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, mpsc, oneshot};

use crate::platform::request::{OpenSpan, RequestContext};
use crate::protocol::types::sync::Mutex;

pub(crate) use clock_status::{ClockPair, Judgement};
pub use disk_space::Reserve;
pub use error::ReplicaError;
pub(crate) use health::Health;
pub use hints::Hint;
pub(crate) use hints::{HintEnd, HintPage, TargetHintStats, ValueHintRequest};
pub(crate) use identity::Renewal;
pub use identity::{Identity, WriteBlockReason};
pub(crate) use index::UNUSED;
pub(crate) use observer::{Change, CommitObserver};
pub use place::{Place, name_of};
pub(crate) use place::{bucket_of, range_of};
pub(crate) use recovery::bulk::Quarantined;
pub(crate) use recovery::ingest::{PageLoader, Pages};
pub(crate) use recovery::isolated_writes::{ISOLATED_AFTER, IsolatedWrites};
pub(crate) use recovery::page::Inventory;
pub(crate) use recovery::recent::MAX_RECENT_AGE;
pub use recovery::restored::restore;
pub(crate) use recovery::restored::{clear_meta, copied_from};
pub(crate) use recovery::stranded::StrandedKeys;
pub(crate) use recovery::{Recovery, snapshot};
pub(crate) use requests::claim::Claim;
pub(crate) use requests::client_write::{ExpiredValues, LocalWrite, VersionedWrite};
pub(crate) use requests::conflict_log::{ConflictLog, Predecessors};
pub use requests::list::Listing;
pub(crate) use requests::list::{LocalListEntry, LocalListQuery, RangeQuery};
pub(crate) use requests::read::{DigestRead, LocalRead};
pub(crate) use requests::register::{Phase, Vote};
pub(crate) use requests::request_log::{KeyMemory, LoggedRequest, RequestLog, Sighting};
pub(crate) use requests::unconfirmed::{OverwriteCheck, UnconfirmedVersions};
pub(crate) use secondary::{IndexPhase, LocalIndexes};
pub use shard::{MergeCause, MergeRequest};
pub(crate) use upkeep::Upkeep;
pub use upkeep::audit::{Audit, audit};
pub(crate) use upkeep::census::Size;
pub(crate) use upkeep::class::bucket_prefix;
pub(crate) use upkeep::delete::{BucketFn, PurgeCursor};
pub(crate) use upkeep::expiry::expire_early;
pub(crate) use upkeep::gc::{Gc, GcCandidates};
pub(crate) use upkeep::old_copies::remove_old_copies;
pub(crate) use upkeep::pressure::short_grace;
pub(crate) use upkeep::scan::end_of_bucket;
pub use upkeep::scrub::Leaves;
pub(crate) use upkeep::scrub::Scrubbed;

use crate::platform::env::{Blocking, Buggify, Clock, Deadline, Env, rare_paths};
use crate::platform::metrics::Metrics;
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError};
use crate::protocol::ring::Grid;
use crate::protocol::types::PartitionId;
use activity::Activity;
use readers::Readers;
use recovery::{compare, ingest, stranded};
use requests::queue_memory;
use runner::{run_inline, run_on_thread};
use shard::{Op, QUEUE, Shard};
use shared::Shared;
use shared_commit::{MAX_WAIT, SharedCommits};
use upkeep::{class, expiry_holds, open_promises};

#[cfg(feature = "backup")]
pub(crate) use recovery::copied;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
pub(crate) use recovery::salvage;

/// Each reader has one disk read in flight.
const READERS_PER_SHARD: usize = 4;
const OVERLOAD_BACKOFF: Duration = Duration::from_millis(20);

/// Configuration of a [`Replica`].
#[derive(Clone, Debug)]
pub struct ReplicaOptions {
    /// Durability a write must reach before it is acknowledged.
    pub durability: Durability,
    /// Number of storage threads.
    pub threads: usize,
    /// Number of partitions in the ring.
    pub partitions: u32,
    /// The kernel's boot ID. A change means that the machine rebooted and unflushed writes may be lost.
    pub machine_boot: String,
    /// Disk space to keep free.
    pub reserve: Reserve,
    /// Maximum clock difference between nodes that expiry tolerates.
    pub max_clock_drift: Duration,
    /// Period in which a client may retry a write. Expired objects are kept this long so that retries are recognized.
    pub idempotency_window: Duration,
    /// Maximum total size of stored hints.
    pub max_hint_bytes: u64,
    /// Maximum object size, including bucket and key. This much hint capacity must be free for the node to act as a
    /// fallback.
    pub max_object: u64,
}

/// This node's copy of the partitions it owns.
#[derive(Clone)]
pub struct Replica {
    inner: Arc<Inner>,
}

struct Inner {
    shared: Shared,
    grid: Grid,
    /// Signals that a write has left a bucket in the wrong Merkle tree.
    move_needed: Arc<Notify>,
    stranded: stranded::StrandedBuckets,
    queues: Vec<mpsc::Sender<Op>>,
    queue_memory: Arc<queue_memory::QueueMemory>,
    /// The timing of each shard, in the order of `queues`.
    shard_activity: Vec<Arc<Activity>>,
    /// What comparisons need from each shard, in the order of `queues`.
    key_facts: Vec<compare::KeyFacts>,
    readers: Readers,
    /// Number of digest reads that missed the caches.
    digest_misses: AtomicU32,
    buggify: Buggify,
    clock: Arc<dyn Clock>,
    expiry_grace: Duration,
    expiry_holds: Arc<expiry_holds::ExpiryHolds>,
    open_promises: Arc<open_promises::OpenPromises>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    blocking: Blocking,
}

impl std::ops::Deref for Inner {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

impl Inner {
    /// Gives a shard its queue, and runs it on a storage thread with readers, or inline in simulation.
    fn start_shard(&mut self, shard: Shard) -> std::io::Result<()> {
        let name = format!("storage-{}", self.queues.len());
        let (queue, ops) = mpsc::channel(QUEUE);
        let activity = Activity::new(&self.clock);
        let memory = Arc::clone(&self.queue_memory);
        self.queues.push(queue);
        self.shard_activity.push(Arc::clone(&activity));
        self.key_facts.push(compare::KeyFacts {
            classes: Arc::clone(&shard.classes),
            recent: Arc::clone(&shard.recent),
            last_writes: Arc::clone(&shard.last_writes),
        });

        if self.blocking == Blocking::Inline {
            shard.env.tasks.clone().spawn(run_inline(shard, ops, activity, memory));
            return Ok(());
        }

        let mut threads = self.threads.lock();
        for _ in 0..READERS_PER_SHARD {
            threads.push(self.readers.add(
                Arc::clone(&shard.storage),
                shard.replies.clone(),
                Activity::new(&self.clock),
            )?);
        }
        threads
            .push(std::thread::Builder::new().name(name).spawn(move || run_on_thread(shard, ops, &activity, &memory))?);
        Ok(())
    }
}

/// An in-flight local write. Yields the versioned object to replicate, then signals local durability.
#[derive(Debug)]
pub(crate) struct PendingWrite {
    versioned: oneshot::Receiver<Result<VersionedWrite, ReplicaError>>,
    committed: oneshot::Receiver<shard::Merged>,
    claim: Claim,
    _span: Option<Box<OpenSpan>>,
}

impl PendingWrite {
    /// Waits until the write has been assigned its dot. Call once, before [`Self::durable`].
    pub(crate) async fn versioned(&mut self) -> Result<VersionedWrite, ReplicaError> {
        (&mut self.versioned).await.unwrap_or(Err(ReplicaError::Stopping))
    }

    /// Returns the claim that withdraws the write, if it is taken before the write has its dot.
    pub(crate) fn claim(&self) -> Claim {
        self.claim.clone()
    }

    /// Waits for the local commit and returns whether it was flushed.
    pub(crate) async fn durable(self) -> Result<bool, ReplicaError> {
        self.committed.await.unwrap_or(Err(ReplicaError::Stopping)).map(|stored| stored.flushed)
    }
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica").field("identity", &self.inner.identity).finish_non_exhaustive()
    }
}

impl Replica {
    /// Starts the shards on a store whose identity has been opened.
    pub fn start(
        env: &Env,
        storage: Arc<dyn Storage>,
        identity: Arc<Identity>,
        metrics: &Arc<Metrics>,
        options: &ReplicaOptions,
    ) -> Result<Self, StorageError> {
        ingest::undo_unfinished(&*storage)?;
        let mut inner = Inner {
            shared: Shared::open(env, Arc::clone(&storage), identity, metrics, options)?,
            grid: Grid::new(options.partitions).unwrap_or_default(),
            move_needed: Arc::default(),
            stranded: stranded::load(&*storage)?,
            queues: Vec::new(),
            queue_memory: Arc::default(),
            shard_activity: Vec::new(),
            key_facts: Vec::new(),
            readers: Readers::default(),
            digest_misses: AtomicU32::new(0),
            buggify: env.buggify.clone(),
            clock: Arc::clone(&env.clock),
            expiry_grace: options.max_clock_drift.max(options.idempotency_window),
            expiry_holds: Arc::default(),
            open_promises: Arc::default(),
            threads: Mutex::default(),
            blocking: env.blocking,
        };

        let recorded = class::load_classes(&*storage)?;
        let shares_commits = env.blocking == Blocking::Threads && options.threads > 1;
        for committer in SharedCommits::committers(&storage, options.threads.max(1), MAX_WAIT) {
            let classes = class::Classes::new(recorded.clone(), Arc::clone(&inner.move_needed));
            let shard = Shard::new(env, &inner.shared, classes, shares_commits.then_some(committer), options);
            inner
                .start_shard(shard)
                .map_err(|error| StorageError::Io(format!("cannot start a storage thread: {error}")))?;
        }

        if let Some(maintenance) = storage.maintenance() {
            maintenance.wait_for_space(Some(Arc::clone(&inner.health.space_waiters)));
        }
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Returns the upkeep of this replica.
    #[must_use]
    pub const fn upkeep(&self) -> Upkeep<'_> {
        Upkeep { replica: self }
    }

    /// Returns the tombstone GC of this replica.
    #[must_use]
    pub fn gc(&self) -> Gc<'_> {
        Gc { replica: self, states: &self.inner.gc_states }
    }

    /// Returns the recovery operations of this replica.
    #[must_use]
    pub fn recovery(&self) -> Recovery<'_> {
        Recovery { replica: self, snapshotting: &self.inner.snapshotting }
    }

    /// Reports all later commits to `observer`. Observers are never removed.
    pub(crate) fn observe_commits(&self, observer: impl CommitObserver + 'static) {
        self.inner.observers.add(observer);
    }

    /// Completes once the batches that are already prepared are committed. Observers were asked about those earlier, so
    /// one that starts to observe a bucket may not get them.
    pub(crate) async fn wait_for_prepared_commits(&self) -> Result<(), ReplicaError> {
        let shards = (0..self.inner.queues.len() as u32).map(|shard| self.run(PartitionId(shard), |_| ()));
        futures_util::future::join_all(shards).await.into_iter().collect()
    }

    /// Returns the store's identity.
    #[must_use]
    pub fn identity(&self) -> &Arc<Identity> {
        &self.inner.identity
    }

    pub(crate) fn isolated_writes(&self) -> &IsolatedWrites {
        &self.inner.isolated_writes
    }

    /// Returns the health state, which tracks unsynced partitions and quarantined keys.
    #[must_use]
    pub fn health(&self) -> &Arc<Health> {
        &self.inner.health
    }

    /// Returns the number of storage threads. A partition belongs to the thread of its number modulo this.
    pub(crate) fn storage_threads(&self) -> usize {
        self.inner.queues.len()
    }

    /// Returns the underlying store.
    #[must_use]
    pub fn storage(&self) -> &Arc<dyn Storage> {
        &self.inner.storage
    }

    /// Refreshes the free disk space. Runs on a storage thread because a failing disk can block the call.
    pub async fn measure(&self) {
        if self.inner.blocking == Blocking::Threads {
            // Skip this measurement if the queue is full or closed.
            let _ = self
                .run(PartitionId(0), |shard| shard.health.disk_space().record_measurement(shard.storage.space()))
                .await;
        } else {
            self.inner.health.disk_space().record_measurement(self.inner.storage.space());
        }
    }

    /// Merges an object into the local copy, waits for the commit and returns whether it was flushed.
    pub async fn merge(&self, request: MergeRequest) -> Result<bool, ReplicaError> {
        self.merge_and_compare(request).await.map(|stored| stored.flushed)
    }

    pub(crate) async fn merge_and_compare(&self, request: MergeRequest) -> Result<shard::Stored, ReplicaError> {
        self.inject_overload()?;
        let _span = self.commit_span(request.flush);
        let (answer, answered) = oneshot::channel();
        self.send(request.place.partition, Op::Merge { request, answer })?;
        answered.await.unwrap_or(Err(ReplicaError::Stopping))
    }

    /// Queues a client's write at the shard of its partition.
    pub(crate) fn queue_write(&self, write: LocalWrite) -> Result<PendingWrite, ReplicaError> {
        self.inject_overload()?;
        let (on_version, versioned) = oneshot::channel();
        let (on_commit, committed) = oneshot::channel();
        let span = self.commit_span(write.flush);
        let claim = Claim::default();
        let partition = write.place.partition;
        self.send(partition, Op::ClientWrite { write: Box::new(write), claim: claim.clone(), on_version, on_commit })?;
        Ok(PendingWrite { versioned, committed, claim, _span: span })
    }

    /// Starts the span of a write's time in the storage queue and on the disk, if its trace is sampled.
    fn commit_span(&self, must_flush: bool) -> Option<Box<OpenSpan>> {
        let name = if must_flush || self.inner.durability == Durability::Flush { "flush" } else { "commit" };
        OpenSpan::of_step(name, RequestContext::current_trace()).map(Box::new)
    }

    /// Quarantines a key whose record could not be decoded.
    pub(crate) async fn quarantine_key(&self, place: Place) {
        // Ignore the error: a stopped shard serves no reads.
        let _ = self.run(place.partition, move |shard| shard.quarantine(&place, "its record cannot be decoded")).await;
    }

    /// Durably writes node state, such as layouts and peer records, to [`Keyspace::Meta`].
    pub(crate) async fn persist_meta(&self, entries: Vec<(Bytes, Bytes)>) -> Result<(), ReplicaError> {
        self.run(PartitionId(0), move |shard| {
            let mut batch = Batch::new();
            for (key, value) in entries {
                batch.put(Keyspace::Meta, key, value);
            }
            shard.commit_now(batch, Durability::Flush)
        })
        .await?
    }

    /// Returns the number of operations queued for the storage and reader threads.
    #[must_use]
    pub fn queued(&self) -> usize {
        self.inner.queues.iter().map(|queue| queue.max_capacity() - queue.capacity()).sum::<usize>()
            + self.inner.readers.queued()
    }

    /// Drains the queues and stops the storage threads. If `clean` is set and no commit has failed, also flushes and
    /// writes the clean-shutdown marker, which lets the next start keep its incarnation.
    pub async fn shutdown(&self, clean: bool) -> Result<(), StorageError> {
        if let Some(maintenance) = self.inner.storage.maintenance() {
            maintenance.wait_for_space(None);
        }
        self.inner.readers.stop().await;
        for queue in &self.inner.queues {
            // Queued after all pending work. Fails only if the shard has already stopped.
            let _ = queue.send(Op::Stop).await;
            queue.closed().await;
        }

        let replica = self.clone();
        self.inner.blocking.run(move || replica.finish_shutdown(clean)).await
    }

    fn finish_shutdown(&self, clean: bool) -> Result<(), StorageError> {
        let threads = std::mem::take(&mut *self.inner.threads.lock());
        for thread in threads {
            // The panic hook has already reported any panic.
            let _ = thread.join();
        }
        if clean && !self.inner.health.is_read_only() {
            self.inner.storage.flush()?;
            self.inner.identity.mark_clean()?;
            self.upkeep().flush_buffers();
            Ok(())
        } else {
            self.inner.identity.block_writes(WriteBlockReason::Stopping);
            Ok(())
        }
    }

    /// Retries background work while a storage queue is full.
    pub(crate) async fn retry_if_overloaded<T, F: Future<Output = Result<T, ReplicaError>>>(
        &self,
        job: impl FnMut() -> F,
    ) -> Result<T, ReplicaError> {
        self.retry_for(Duration::MAX, job).await
    }

    /// Like [`Self::retry_if_overloaded`], for work that delays a layout change or a peer while it waits.
    pub(crate) async fn retry_for<T, F: Future<Output = Result<T, ReplicaError>>>(
        &self,
        limit: Duration,
        job: impl FnMut() -> F,
    ) -> Result<T, ReplicaError> {
        let delay_after = |error: &_, _| matches!(error, ReplicaError::Overloaded).then_some(OVERLOAD_BACKOFF);
        Deadline::after(&*self.inner.clock, limit).retry(job, delay_after).await
    }

    /// Simulates a full storage queue when fault injection is enabled.
    fn inject_overload(&self) -> Result<(), ReplicaError> {
        if self.inner.buggify.at(rare_paths::STORAGE_QUEUE_FULL) { Err(ReplicaError::Overloaded) } else { Ok(()) }
    }

    async fn run<T: Send + 'static>(
        &self,
        partition: PartitionId,
        job: impl FnOnce(&Shard) -> T + Send + 'static,
    ) -> Result<T, ReplicaError> {
        let (answer, answered) = oneshot::channel();
        self.send(partition, Op::Run(Box::new(move |shard| drop(answer.send(job(shard))))))?;
        answered.await.map_err(|_| ReplicaError::Stopping)
    }

    /// Runs a job that only reads on a reader thread, or in simulation on the partition's shard.
    async fn run_read<T: Send + 'static>(
        &self,
        partition: PartitionId,
        job: impl FnOnce(&dyn Storage) -> T + Send + 'static,
    ) -> Result<T, ReplicaError> {
        match self.inner.blocking {
            Blocking::Inline => self.run(partition, |shard| job(&*shard.storage)).await,
            Blocking::Threads => self.inner.readers.run(partition, job).await.ok_or(ReplicaError::Overloaded),
        }
    }

    fn send(&self, partition: PartitionId, op: Op) -> Result<(), ReplicaError> {
        let queue = &self.inner.queues[partition.0 as usize % self.inner.queues.len()];
        let overloaded = || {
            self.inner.metrics.replica.overloaded.inc();
            ReplicaError::Overloaded
        };
        let bytes = op.bytes();
        if bytes > 0 && self.inner.health.waits_for_space() {
            return Err(ReplicaError::NoRoom);
        }
        if !self.inner.queue_memory.try_reserve(bytes) {
            return Err(overloaded());
        }
        queue.try_send(op).map_err(|refused| {
            self.inner.queue_memory.release(bytes);
            match refused {
                mpsc::error::TrySendError::Full(_) => overloaded(),
                mpsc::error::TrySendError::Closed(_) => ReplicaError::Stopping,
            }
        })
    }
}
