//! Node identity, and the rules that keep its dots unique (I-MINT).
//!
//! The store ID and node ID are created with the data directory. Each start increments a *generation* and picks a
//! random *boot* nonce. Peers remember the newest they saw, which exposes a rolled-back or cloned directory. The
//! *incarnation* survives a restart only if the shutdown was clean **and** a peer confirms that it saw no later run.
//! Otherwise it is regenerated, which is always safe and costs one entry in some version vectors.
//!
//! An actor ID is `hash(incarnation, partition, tenure)`, where the tenure is a random ownership ID. Both are
//! flushed before use, regardless of `durability`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tracing::{info, warn};

use super::clock_status::{ClockPair, ClockStatus, Judgement};
use crate::platform::env::Env;
use crate::platform::storage::{Batch, Durability, Keyspace, Storage, StorageError, meta_keys};
use crate::protocol::causality::clock_verdict::ClockVerdict;
use crate::protocol::causality::{PreviousRun, StartupDecision, TimestampLease, actor_of};
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::sync::{Mutex, RwLock};
use crate::protocol::types::{ActorId, Incarnation, Mono, NodeId, OwnershipId, PartitionId, Stamp, StoreId, Wall};

/// The reason for starting a new incarnation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Renewal {
    /// The directory is new.
    New,
    /// The previous shutdown was unclean.
    Unclean,
    /// The shutdown was clean, but no peer confirmed that it was the latest run.
    Unvouched,
    /// A peer, an incoming object or a client's context proved that the directory was rolled back or cloned.
    RolledBack,
    /// The hybrid logical clock was ahead of the other nodes and restarts from the wall clock.
    ClockReset,
}

/// Interval at which the progress counter advances while the store receives writes.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// Number of past process runs recorded in the data directory.
const HISTORY_KEPT: usize = 64;
/// Number of partitions whose actor IDs are cached.
const CACHED_ACTORS: usize = 4096;
/// Bit among the write blocks that keeps [`WriteBlockReason::Impostor`] set.
const PROVEN_COPY: u8 = 1 << 7;

/// The reason a node cannot assign versions and forwards writes instead. Its data still counts toward quorums, except
/// for [`Self::Starting`] and [`Self::Impostor`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum WriteBlockReason {
    /// A commit failed.
    DiskFailed = 1,
    /// The node is shutting down.
    Stopping = 2,
    /// Another process uses this store ID, or this node's address differs from the one in the layout.
    Impostor = 4,
    /// The startup rollback check with the peers has not finished.
    Starting = 8,
    /// The node's clock differs too much from those of the other members.
    ClockDrift = 16,
    /// A rollback was detected, and the node has not yet started a new incarnation.
    WentBack = 32,
}

impl WriteBlockReason {
    const ALL: [Self; 6] =
        [Self::DiskFailed, Self::Stopping, Self::Impostor, Self::Starting, Self::ClockDrift, Self::WentBack];
}

impl fmt::Display for WriteBlockReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DiskFailed => "its disk failed; it is read-only until restarted",
            Self::Stopping => "it is stopping",
            Self::Impostor => "another process is using its store ID",
            Self::Starting => "it has just started and is checking with its peers that its data directory is current",
            Self::ClockDrift => {
                "its clock differs too much from the other members' clocks, or they have not confirmed it"
            }
            Self::WentBack => "its data directory was rolled back and recovery is in progress",
        })
    }
}

/// The state of a data directory at startup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Opened {
    /// The directory was empty: its ids are new.
    pub(crate) new: bool,
    /// The last stop was clean.
    pub(crate) clean: bool,
}

#[derive(Debug)]
struct ActorState {
    incarnation: Incarnation,
    ownership_ids: BTreeMap<PartitionId, OwnershipId>,
    /// The actor IDs that follow from the two fields above, by partition. Deriving one takes two hashes.
    actors: Box<[OnceLock<ActorId>]>,
    floors: BTreeMap<PartitionId, Stamp>,
    lease: TimestampLease,
    /// Number of clock resets in this process. A storage thread restarts its hybrid logical clock when this changes.
    era: u64,
    clock_base: Stamp,
}

/// This node's persistent IDs and version-assignment state.
///
/// `current` is never locked during a flush: heartbeats read it, and a slow disk must not make the node look dead.
/// Writers hold `changing` for the whole update.
pub struct Identity {
    storage: Arc<dyn Storage>,
    env: Env,
    node: NodeId,
    store: StoreId,
    generation: RwLock<u64>,
    boot: u64,
    previous_run: PreviousRun,
    history: BTreeMap<u64, u64>,
    opened: Opened,
    current: RwLock<ActorState>,
    changing: Mutex<()>,
    progress: AtomicU64,
    /// The stored progress counter, which is ahead of `progress` until it is flushed.
    written_progress: AtomicU64,
    /// The progress counter at startup or after the last [`Identity::catch_up`].
    known_progress: AtomicU64,
    /// Monotonic time of the last progress increment, in microseconds.
    progress_advanced_at: AtomicU64,
    write_blocks: AtomicU8,
    clock_status: ClockStatus,
    settled: AtomicBool,
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity").field("node", &self.node).field("store", &self.store).finish_non_exhaustive()
    }
}

/// The actor ID and clock state needed to assign a dot in one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct DotSource {
    pub(super) actor: ActorId,
    pub(super) floor: Stamp,
    pub(super) era: u64,
    pub(super) clock_base: Stamp,
    pub(super) lease: TimestampLease,
}

fn fixed_bytes<const N: usize>(bytes: &Bytes) -> Result<[u8; N], StorageError> {
    bytes.as_ref().try_into().map_err(|_| StorageError::Corrupt {
        keyspace: Keyspace::Meta,
        detail: format!("an identity entry has {} bytes instead of {N}", bytes.len()),
    })
}

impl Identity {
    /// Loads or creates a data directory's identity. Durably increments the generation and removes the clean-shutdown
    /// marker before any other write. No version may be assigned before [`Identity::apply_startup_decision`].
    pub fn open(storage: Arc<dyn Storage>, env: &Env) -> Result<Self, StorageError> {
        let meta = |key: &[u8]| storage.get(Keyspace::Meta, key);
        let number = |key: &[u8]| meta(key)?.map_or(Ok(0), |bytes| fixed_bytes(&bytes).map(u64::from_be_bytes));

        let known = match (meta(meta_keys::NODE_ID)?, meta(meta_keys::STORE_ID)?) {
            (Some(node), Some(store)) => Some((fixed_bytes(&node)?, fixed_bytes(&store)?)),
            _ => None,
        };
        let (node, store) = known.map_or_else(
            || (NodeId::from_bits(env.entropy.u128()), StoreId::from_bits(env.entropy.u128())),
            |(node, store)| {
                (NodeId::from_bits(u128::from_be_bytes(node)), StoreId::from_bits(u128::from_be_bytes(store)))
            },
        );

        let last_generation = number(meta_keys::GENERATION)?;
        let last_boot = number(meta_keys::BOOT_ID)?;
        let generation = last_generation + 1;
        let boot = env.entropy.u64();
        let incarnation =
            meta(meta_keys::INCARNATION)?.map(|b| fixed_bytes(&b).map(u128::from_be_bytes)).transpose()?;
        let leased = number(meta_keys::CLOCK_LEASE)?;
        let opened =
            Opened { new: known.is_none(), clean: meta(meta_keys::CLEAN_SHUTDOWN)?.is_some() && incarnation.is_some() };
        let progress = number(meta_keys::PROGRESS)?;

        let mut history = decode_history(&meta(meta_keys::RUN_HISTORY)?.unwrap_or_default());
        if last_generation > 0 {
            history.insert(last_generation, last_boot);
        }
        while history.len() > HISTORY_KEPT {
            history.pop_first();
        }

        let mut batch = Batch::new();
        batch.delete(Keyspace::Meta, meta_keys::CLEAN_SHUTDOWN);
        batch.put(Keyspace::Meta, meta_keys::NODE_ID, node.as_bytes().to_vec());
        batch.put(Keyspace::Meta, meta_keys::STORE_ID, store.as_bytes().to_vec());
        batch.put(Keyspace::Meta, meta_keys::GENERATION, generation.to_be_bytes().to_vec());
        batch.put(Keyspace::Meta, meta_keys::BOOT_ID, boot.to_be_bytes().to_vec());
        // An earlier release changes the boot ID alone, which shows that what these keys vouch for is outdated.
        for marker in [
            meta_keys::CENSUS_RUN,
            meta_keys::INDEX_TALLIES_RUN,
            meta_keys::INDEX_ARRAYS_RUN,
            meta_keys::ENCRYPTION_RUN,
        ] {
            if meta(marker)?.is_some_and(|last| last[..] == last_boot.to_be_bytes()) {
                batch.put(Keyspace::Meta, marker, boot.to_be_bytes().to_vec());
            }
        }
        let runs = history.iter().flat_map(|(generation, boot)| [*generation, *boot]);
        batch.put(Keyspace::Meta, meta_keys::RUN_HISTORY, runs.flat_map(u64::to_be_bytes).collect::<Vec<u8>>());

        let tenures = per_partition(&*storage, meta_keys::OWNERSHIP_IDS)?
            .into_iter()
            .map(|(p, bits)| (p, OwnershipId(bits)))
            .collect();
        let floors =
            per_partition(&*storage, meta_keys::GC_WATERMARKS)?.into_iter().map(|(p, bits)| (p, Stamp(bits))).collect();
        storage.commit(batch, Durability::Flush)?;

        Ok(Self {
            node,
            store,
            generation: RwLock::new(generation),
            boot,
            previous_run: PreviousRun { ended_clean: opened.clean, generation: last_generation, boot: last_boot },
            history,
            opened,
            current: RwLock::new(ActorState {
                incarnation: Incarnation(incarnation.unwrap_or(0)),
                ownership_ids: tenures,
                actors: (0..CACHED_ACTORS).map(|_| OnceLock::new()).collect(),
                floors,
                lease: TimestampLease { until: Stamp(leased) },
                era: 0,
                clock_base: Stamp(leased),
            }),
            changing: Mutex::new(()),
            progress: AtomicU64::new(progress),
            written_progress: AtomicU64::new(progress),
            known_progress: AtomicU64::new(progress),
            progress_advanced_at: AtomicU64::new(0),
            write_blocks: AtomicU8::new(WriteBlockReason::Starting as u8),
            clock_status: ClockStatus::new(&env.clock),
            settled: AtomicBool::new(false),
            env: env.clone(),
            storage,
        })
    }

    /// Returns the node ID.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the ID of this data directory.
    #[must_use]
    pub const fn store(&self) -> StoreId {
        self.store
    }

    /// Returns the generation, which increases with each start of this data directory.
    #[must_use]
    pub fn generation(&self) -> u64 {
        *self.generation.read()
    }

    /// Returns the random nonce of this process run.
    #[must_use]
    pub const fn boot(&self) -> u64 {
        self.boot
    }

    /// Returns the stored record of the previous process run.
    #[must_use]
    pub(crate) const fn previous_run(&self) -> PreviousRun {
        self.previous_run
    }

    /// Returns whether the data directory was new or cleanly shut down at startup.
    #[must_use]
    pub(crate) const fn opened(&self) -> Opened {
        self.opened
    }

    /// Returns the current incarnation.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.current.read().incarnation
    }

    /// Returns the reason this node cannot assign versions, if any.
    #[must_use]
    pub fn write_block_reason(&self) -> Option<WriteBlockReason> {
        let block_reasons = self.write_blocks.load(Ordering::Acquire);
        WriteBlockReason::ALL.into_iter().find(|block_reason| block_reasons & *block_reason as u8 != 0)
    }

    /// Returns whether this node's identity is verified, so that its replies may count toward quorums.
    #[must_use]
    pub fn may_vote(&self) -> bool {
        self.write_blocks.load(Ordering::Acquire)
            & (WriteBlockReason::Starting as u8 | WriteBlockReason::Impostor as u8)
            == 0
    }

    /// Records that the wall clock is within `within` of a majority of members. `None` means wrong or unknown.
    pub fn confirm_clock(&self, within: Option<Duration>) {
        self.clock_status.set(Judgement {
            verdict: within.map_or(ClockVerdict::Unknown, |_| ClockVerdict::Right),
            is_by_majority: within.is_some(),
            at: ClockPair::read(&*self.env.clock),
            limit: within.unwrap_or_default(),
        });
    }

    pub(crate) const fn clock(&self) -> &ClockStatus {
        &self.clock_status
    }

    /// Returns whether the wall clock was recently confirmed and may be used to expire data.
    #[must_use]
    pub fn is_clock_confirmed(&self) -> bool {
        self.clock_status.is_confirmed()
    }

    /// Returns whether the timestamp lease ends further ahead of the wall clock than its length plus the drift `apart`
    /// explain. This happens when a fast clock is corrected.
    pub(crate) fn is_lease_ahead(&self, apart: Duration) -> bool {
        self.current.read().lease.until.wall() > self.env.clock.wall() + TimestampLease::AHEAD + apart
    }

    /// Returns a durable counter that advances while the store receives writes. A peer that has seen a higher value
    /// proves a rollback.
    #[must_use]
    pub fn progress(&self) -> u64 {
        self.progress.load(Ordering::Acquire)
    }

    /// Returns the progress counter reached by earlier process runs.
    #[must_use]
    pub(crate) fn known_progress(&self) -> u64 {
        self.known_progress.load(Ordering::Acquire)
    }

    /// Durably increments the progress counter if it is due. Called on writes. Uses the monotonic clock, because the
    /// wall clock may be wrong.
    pub(super) fn advance_progress(&self) -> Result<(), StorageError> {
        self.write_progress(Durability::Flush).map(|written| self.publish_progress(written))
    }

    /// Like [`Self::advance_progress`], but shares the flush of `commit`, which must flush.
    pub(super) fn advance_progress_with<T>(
        &self,
        commit: impl FnOnce() -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let written = self.write_progress(Durability::Os)?;
        commit().inspect(|_| self.publish_progress(written))
    }

    /// Stores and returns the next progress counter, if it is due.
    fn write_progress(&self, durability: Durability) -> Result<Option<u64>, StorageError> {
        let due = Mono(self.progress_advanced_at.load(Ordering::Acquire)) + PROGRESS_INTERVAL;
        if self.progress() > self.known_progress() && self.env.clock.now() < due {
            return Ok(None);
        }

        let _changing = self.changing.lock();
        let progress = self.progress() + 1;
        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, meta_keys::PROGRESS, progress.to_be_bytes().to_vec());
        self.storage.commit(batch, durability)?;
        self.written_progress.store(progress, Ordering::Release);
        Ok(Some(progress))
    }

    /// Lets peers see a flushed counter. If they saw one that a power loss can undo, that would look like a rollback.
    fn publish_progress(&self, flushed: Option<u64>) {
        if let Some(progress) = flushed {
            self.progress_advanced_at.store(self.env.clock.now().0, Ordering::Release);
            self.progress.fetch_max(progress, Ordering::AcqRel);
        }
    }

    /// Returns whether this directory ran `generation` with a different boot nonce, so that the run a peer saw belongs
    /// to a copy.
    #[must_use]
    pub(crate) fn is_foreign_run(&self, generation: u64, boot: u64) -> bool {
        self.history.get(&generation).is_some_and(|own| *own != boot)
    }

    /// Applies the decision of [`on_start`](crate::protocol::causality::on_start) to keep or replace the incarnation. Writes
    /// begin once [`WriteBlockReason::Starting`] is lifted.
    pub(crate) fn apply_startup_decision(&self, start: StartupDecision) -> Result<(), StorageError> {
        match start {
            StartupDecision::SameIncarnation => {
                info!(incarnation = %self.label(), "keeping the incarnation: the shutdown was clean and a peer confirmed the previous run");
            }
            // Rollback handling has already started a new incarnation.
            StartupDecision::RolledBack => {}
            StartupDecision::NewIncarnation if self.opened.new => self.renew(Renewal::New)?,
            StartupDecision::NewIncarnation if self.opened.clean => self.renew(Renewal::Unvouched)?,
            StartupDecision::NewIncarnation => self.renew(Renewal::Unclean)?,
            StartupDecision::Refused => return Ok(()),
        }
        self.settled.store(true, Ordering::Release);
        Ok(())
    }

    /// Generates and flushes a new incarnation, which all later writes use.
    pub(crate) fn renew(&self, reason: Renewal) -> Result<(), StorageError> {
        let _changing = self.changing.lock();
        let incarnation = Incarnation(self.env.entropy.u128());
        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, meta_keys::INCARNATION, incarnation.0.to_be_bytes().to_vec());
        if reason == Renewal::ClockReset {
            batch.put(Keyspace::Meta, meta_keys::CLOCK_LEASE, 0u64.to_be_bytes().to_vec());
        }
        self.storage.commit(batch, Durability::Flush)?;

        let mut current = self.current.write();
        current.set_incarnation(incarnation);
        if reason == Renewal::ClockReset {
            current.lease = TimestampLease { until: Stamp(0) };
            current.clock_base = Stamp(0);
            current.era += 1;
        }
        drop(current);

        match reason {
            Renewal::RolledBack => {
                warn!(incarnation = %self.label(), "the data directory was rolled back or copied; writing under a new incarnation")
            }
            _ => info!(incarnation = %self.label(), why = ?reason, "writing under a new incarnation"),
        }
        Ok(())
    }

    /// Generates and flushes a new ownership ID for a partition, which changes its actor ID.
    pub(crate) fn renew_ownership_id(&self, partition: PartitionId) -> Result<(), StorageError> {
        self.renew_ownership_ids(&[partition])
    }

    /// Generates new ownership IDs for several partitions in one flush.
    pub fn renew_ownership_ids(&self, partitions: &[PartitionId]) -> Result<(), StorageError> {
        let _changing = self.changing.lock();
        let tenures: Vec<_> = partitions.iter().map(|at| (*at, OwnershipId(self.env.entropy.u64()))).collect();
        let mut batch = Batch::new();
        for (partition, tenure) in &tenures {
            batch.put(
                Keyspace::Meta,
                partition_key(meta_keys::OWNERSHIP_IDS, *partition),
                tenure.0.to_be_bytes().to_vec(),
            );
        }
        self.storage.commit(batch, Durability::Flush)?;
        self.current.write().set_ownership_ids(tenures);
        Ok(())
    }

    /// Blocks version assignment for a reason. Returns false if that block was already set.
    pub(crate) fn block_writes(&self, reason: WriteBlockReason) -> bool {
        self.write_blocks.fetch_or(reason as u8, Ordering::AcqRel) & reason as u8 == 0
    }

    /// Sets [`WriteBlockReason::Impostor`] until the process exits, because its data directory is a copy.
    pub(crate) fn block_as_copy(&self) {
        self.write_blocks.fetch_or(PROVEN_COPY | WriteBlockReason::Impostor as u8, Ordering::AcqRel);
    }

    /// Removes one write block and returns whether it did. The block of a proven copy cannot be removed.
    pub fn unblock_writes(&self, reason: WriteBlockReason) -> bool {
        let remove = |blocks: u8| {
            let is_permanent = reason == WriteBlockReason::Impostor && blocks & PROVEN_COPY != 0;
            (blocks & reason as u8 != 0 && !is_permanent).then_some(blocks & !(reason as u8))
        };
        self.write_blocks.fetch_update(Ordering::AcqRel, Ordering::Acquire, remove).is_ok()
    }

    /// Raises the generation and progress counter above the values that peers have seen.
    pub fn catch_up(&self, generation: u64, progress: u64) -> Result<(), StorageError> {
        let _changing = self.changing.lock();
        let generation = self.generation().max(generation.saturating_add(1));
        let progress = self.written_progress.load(Ordering::Acquire).max(progress.saturating_add(1));

        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, meta_keys::GENERATION, generation.to_be_bytes().to_vec());
        batch.put(Keyspace::Meta, meta_keys::PROGRESS, progress.to_be_bytes().to_vec());
        self.storage.commit(batch, Durability::Flush)?;

        *self.generation.write() = generation;
        self.written_progress.store(progress, Ordering::Release);
        self.known_progress.store(progress, Ordering::Release);
        self.progress.store(progress, Ordering::Release);
        Ok(())
    }

    /// Writes the clean-shutdown marker; call it after the last commit. Skipped if the startup check never finished,
    /// because the incarnation is then unverified.
    pub(crate) fn mark_clean(&self) -> Result<(), StorageError> {
        self.block_writes(WriteBlockReason::Stopping);
        if !self.settled.load(Ordering::Acquire) {
            return Ok(());
        }
        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, meta_keys::CLEAN_SHUTDOWN, vec![1]);
        self.storage.commit(batch, Durability::Flush).map(|_| ())
    }

    /// Returns the state for assigning a dot in `partition`, unless writes are blocked.
    pub(super) fn dot_source(&self, partition: PartitionId) -> Result<DotSource, WriteBlockReason> {
        if let Some(reason) = self.write_block_reason() {
            return Err(reason);
        }
        let current = self.current.read();
        Ok(DotSource {
            actor: current.actor(partition),
            floor: current.floors.get(&partition).copied().unwrap_or_default(),
            era: current.era,
            clock_base: current.clock_base,
            lease: current.lease,
        })
    }

    /// Returns whether all dots issued by the current actors should be stored locally. False between an unclean
    /// shutdown and the new incarnation, because dots are replicated before the local commit.
    pub(super) fn stores_all_own_dots(&self) -> bool {
        self.opened.clean || self.settled.load(Ordering::Acquire)
    }

    /// Returns the actor ID for writes to the value hint with ownership ID `tenure`. It is specific to this process run
    /// and incarnation.
    pub(super) fn hint_actor(&self, partition: PartitionId, tenure: u64) -> ActorId {
        actor_of(self.incarnation(), partition, OwnershipId(tenure ^ self.boot))
    }

    /// Returns the partition's current actor ID and GC watermark.
    pub(super) fn actor(&self, partition: PartitionId) -> (ActorId, Stamp) {
        let current = self.current.read();
        (current.actor(partition), current.floors.get(&partition).copied().unwrap_or_default())
    }

    /// Returns the actor ID of this node's writes in `partition`.
    pub(crate) fn actor_id(&self, partition: PartitionId) -> ActorId {
        self.actor(partition).0
    }

    /// Returns the partition's GC watermark: the highest timestamp removed locally by GC or expiry.
    pub fn collected(&self, partition: PartitionId) -> Stamp {
        self.actor(partition).1
    }

    /// Returns the metadata entry that raises the GC watermark to `dropped`, if that is higher. Commit it with the
    /// deletion.
    pub(super) fn gc_watermark_entry(&self, partition: PartitionId, dropped: Stamp) -> Option<(Bytes, Bytes)> {
        let (_, floor) = self.actor(partition);
        (dropped > floor).then(|| {
            (
                partition_key(meta_keys::GC_WATERMARKS, partition).into(),
                Bytes::copy_from_slice(&dropped.0.to_be_bytes()),
            )
        })
    }

    /// Raises the in-memory GC watermark after its entry has been committed.
    pub(super) fn raise_gc_watermark(&self, partition: PartitionId, dropped: Stamp) {
        let _changing = self.changing.lock();
        let floors = &mut self.current.write().floors;
        let floor = floors.entry(partition).or_default();
        *floor = dropped.max(*floor);
    }

    /// Extends the upper bound on issued timestamps, unless the clock was reset since `era`.
    ///
    /// The log has the lease before the write that needs it, so they share a flush. A power cut before that can lose both,
    /// but the node then starts a new incarnation (I-MINT).
    pub(super) fn extend_lease(&self, era: u64, last: Stamp, wall: Wall) -> Result<TimestampLease, StorageError> {
        let _changing = self.changing.lock();
        let (held, now) = {
            let current = self.current.read();
            (current.lease, current.era)
        };
        let mark = TimestampLease::next_mark(last, wall);
        if now != era || mark <= held.until {
            return Ok(held);
        }

        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, meta_keys::CLOCK_LEASE, mark.0.to_be_bytes().to_vec());
        self.storage.commit(batch, Durability::Os)?;
        let lease = TimestampLease { until: mark };
        self.current.write().lease = lease;
        Ok(lease)
    }

    fn label(&self) -> String {
        format!("{:032x}", self.incarnation().0)
    }
}

impl ActorState {
    fn actor(&self, partition: PartitionId) -> ActorId {
        let ownership_id = || self.ownership_ids.get(&partition).copied().unwrap_or_default();
        let derive = || actor_of(self.incarnation, partition, ownership_id());
        self.actors.get(partition.0 as usize).map_or_else(derive, |cached| *cached.get_or_init(derive))
    }

    fn set_incarnation(&mut self, incarnation: Incarnation) {
        self.incarnation = incarnation;
        self.actors.fill_with(OnceLock::new);
    }

    fn set_ownership_ids(&mut self, ids: Vec<(PartitionId, OwnershipId)>) {
        for (partition, id) in ids {
            self.ownership_ids.insert(partition, id);
            if let Some(cached) = self.actors.get_mut(partition.0 as usize) {
                cached.take();
            }
        }
    }
}

/// Returns the metadata key made of `prefix` and the partition number.
pub(super) fn partition_key(prefix: &[u8], partition: PartitionId) -> Vec<u8> {
    [prefix, &partition.0.to_be_bytes()].concat()
}

fn decode_history(bytes: &[u8]) -> BTreeMap<u64, u64> {
    let (pairs, _) = bytes.as_chunks::<16>();
    let half = |bytes: &[u8]| bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
    pairs.iter().map(|pair| (half(&pair[..8]), half(&pair[8..]))).collect_map()
}

pub(super) fn per_partition(storage: &dyn Storage, prefix: &[u8]) -> Result<Vec<(PartitionId, u64)>, StorageError> {
    meta_keys::scan(storage, prefix)
        .map(|entry| {
            let (key, value) = entry?;
            let partition = fixed_bytes(&key.slice(prefix.len()..))?;
            Ok((PartitionId(u32::from_be_bytes(partition)), u64::from_be_bytes(fixed_bytes(&value)?)))
        })
        .collect()
}
