//! The tombstone GC worker: coordinates the rounds that remove tombstones from all replicas (see `collect`).
//!
//! For each bucket and partition, the first live replica coordinates; buckets in other regions have other replicas.
//! After new deletes it reads the due index for tombstones older than the grace period (`linger`, and at least the
//! idempotency window, because request IDs are removed with the object). It then takes all replicas through mark,
//! drain, seal and drop. Keys that differ between replicas wait for anti-entropy.
//!
//! Under memory pressure the grace period is a few seconds (see `reclaim`), and a bucket does not wait for a region that has
//! no replica of it (`bucket_round`).
//!
//! A round starts only if the partition is not moving, all its replicas and fallbacks are up, and the former ones have
//! confirmed that they store none of it (`former_holders`). A node that blocks GC is reported.
//!
//! Rounds that all replicas have marked are finished first, whichever node began them. During a layout change any
//! replica finishes or discards its sealed rounds, because transfers wait for them.
//!
//! Limits: four partitions at a time, one round in each, and 256 keys or a few MiB per round. A partition is rescanned
//! after a quarter of `linger`, or within a minute if it has eligible tombstones, in chunks of 64
//! records or 4 MiB. The worker rests after each partition for the time of its scan (see `pacer`).

mod backlog;
mod bucket_round;
mod former_holders;
mod step;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use tracing::{debug, info};

use crate::platform::env::join::join_all;
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::sync::Mutex;

pub use step::execute_gc_step;

use self::bucket_round::Bystanders;
use self::former_holders::HolderLists;
use super::pacer::Priority;
use super::worker::{Worker, WorkerRegistry};
use crate::dynamo::cluster::{LayoutManager, LayoutSnapshot, NodeContext};
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::{BucketFn, GcCandidates, Replica, ReplicaError, UNUSED, short_grace};
use crate::platform::env::{Bug, Env};
use crate::platform::metrics::Metrics;
use crate::platform::transport::messages::gc::{GcReply, GcRequest, GcRequestStep};
use crate::protocol::gc::{
    Epoch, GcCandidate, GcDriver, GcPlan, GcRound, GcRoundId, GcStage, GcStatus, GcStep, MAX_GC_ROUNDS,
    MAX_KEYS_PER_ROUND, plan,
};
use crate::protocol::ring::Layout;
use crate::protocol::ring::holders::{holders, partition_owners as owners};
use crate::protocol::ring::live::replicas_of;
use crate::protocol::ring::sync::placements;
use crate::protocol::types::{Bucket, Mono, PartitionId, StoreId, Wall};

const RPC_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONCURRENT_PARTITIONS: usize = 4;
const MAX_PASS_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between passes while a round is unfinished, or if the store is in memory.
const URGENT_PASS_INTERVAL: Duration = Duration::from_secs(2);
/// Record bytes per round; the last scan chunk may exceed it. Needed because rounds include expired values, and each
/// replica processes a round in one storage job.
const MAX_ROUND_BYTES: u64 = 4 << 20;
/// Maximum times the GC coordinator replans a partition in one call.
const MAX_ATTEMPTS: usize = 8;

/// Configuration of tombstone GC.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReaperOptions {
    /// The GC grace period: the minimum age of a tombstone before removal.
    pub(crate) linger: Duration,
    /// Period in which a client may retry a write.
    pub(crate) idempotency_window: Duration,
    /// Maximum clock difference between nodes.
    pub(crate) max_clock_drift: Duration,
}

/// The tombstones awaiting GC in one partition.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct GcBacklog {
    /// Number of tombstones not yet collected.
    pub(crate) deletions: u64,
    /// Number of those tombstones that are past the grace period.
    pub(crate) ripe: u64,
    /// The node that blocks GC, if any.
    pub(crate) held_up: Option<GcBlockingNode>,
}

/// A node that blocks tombstone GC, and the reason.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct GcBlockingNode {
    /// The blocking node's store ID.
    pub(crate) by: StoreId,
    /// A human-readable reason.
    pub(crate) why: String,
}

/// State that the GC worker keeps between passes.
#[derive(Debug, Default)]
struct PassState {
    /// The layout version that this state applies to.
    layout: u64,
    backlog: BTreeMap<PartitionId, GcBacklog>,
    /// The time of each partition's next scan.
    due: BTreeMap<PartitionId, Mono>,
    /// Dropped rounds whose dot filter awaits another coordinator's next round, and since when.
    awaiting_next_round: BTreeMap<PartitionId, (GcRoundId, Mono)>,
}

/// A cloneable handle to the tombstone GC worker.
#[derive(Clone)]
pub(crate) struct Reaper {
    inner: Arc<Inner>,
}

struct Inner {
    env: Env,
    replica: Replica,
    peers: Peers,
    layout_manager: LayoutManager,
    metrics: Arc<Metrics>,
    grace_period: Duration,
    worker: Worker,
    memory: Mutex<PassState>,
    holder_lists: Arc<HolderLists>,
    bystanders: Mutex<Bystanders>,
    /// Partitions with GC work in progress.
    busy: Mutex<BTreeSet<PartitionId>>,
}

impl std::fmt::Debug for Reaper {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reaper").field("linger", &self.inner.grace_period).finish_non_exhaustive()
    }
}

impl Reaper {
    /// Starts the tombstone GC worker.
    #[must_use]
    pub(crate) fn spawn(context: &NodeContext, registry: &WorkerRegistry, options: ReaperOptions) -> Self {
        let NodeContext { env, replica, peers, layout_manager, metrics } = context.clone();
        let description = "Garbage-collects tombstones once every replica has confirmed them.";
        let worker = registry.register("collection", description, None);
        let ReaperOptions { linger, idempotency_window, max_clock_drift } = options;
        let linger = linger.max(idempotency_window).max(max_clock_drift);
        let holder_lists = HolderLists::open(&replica, &peers, &layout_manager);
        context.env.tasks.spawn(Arc::clone(&holder_lists).follow_layouts());
        bucket_round::serve(context);

        let inner = Inner {
            env,
            replica,
            peers,
            layout_manager,
            metrics,
            grace_period: linger,
            worker,
            memory: Mutex::default(),
            holder_lists,
            bystanders: Mutex::default(),
            busy: Mutex::default(),
        };
        let this = Self { inner: Arc::new(inner) };
        context.env.tasks.spawn(this.clone().run());
        context.env.tasks.spawn(this.clone().run_census());
        this
    }

    /// Returns the effective GC grace period.
    #[must_use]
    pub(crate) fn grace_period(&self) -> Duration {
        let Inner { replica, grace_period, .. } = &*self.inner;
        if self.collects_early() { short_grace(replica.max_clock_drift()).min(*grace_period) } else { *grace_period }
    }

    fn collects_early(&self) -> bool {
        self.inner.replica.health().disk_space().pressure().collects_early()
    }

    fn lock_state(&self) -> MutexGuard<'_, PassState> {
        self.inner.memory.lock()
    }

    async fn run(self) {
        let Inner { env, replica, worker, .. } = &*self.inner;
        let mut signal = worker.run_signal();
        loop {
            // Memory can become short at any time. Otherwise a pass skips the partitions that are not due.
            let is_urgent = !replica.gc().unfinished_rounds().is_empty() || replica.health().disk_space().is_memory();
            let pause = if is_urgent { URGENT_PASS_INTERVAL } else { self.pass_interval() };
            // Jitter keeps nodes from running at the same time.
            let jitter = env.entropy.below(u64::try_from(pause.as_millis()).unwrap_or(u64::MAX).max(1));
            let triggered = worker.wait_for_next_run(&mut signal, pause / 2 + Duration::from_millis(jitter)).await;
            let Some(snapshot) = self.inner.layout_manager.member_snapshot() else { continue };
            self.pass(&snapshot, triggered).await;
        }
    }

    fn pass_interval(&self) -> Duration {
        (self.inner.grace_period / 4).min(MAX_PASS_INTERVAL)
    }

    async fn pass(&self, snapshot: &LayoutSnapshot, triggered: bool) {
        let Inner { env, replica, worker, .. } = &*self.inner;
        for partition in replica.gc().unfinished_rounds() {
            worker.wait_if_paused().await;
            self.finish(snapshot, partition).await;
        }

        self.check_former_holders(snapshot).await;
        if replica.health().disk_space().is_memory() {
            self.check_bystanders(snapshot).await;
        }

        let layout = snapshot.newest();
        let up = self.inner.peers.up();
        let is_up = |store: StoreId| store == snapshot.me || up.is_up(store);
        let buckets = placements(std::slice::from_ref(layout));
        let drives = |at: &PartitionId| {
            buckets.iter().any(|bucket| gc_coordinator(layout, *at, bucket.as_ref(), is_up) == Some(snapshot.me))
        };
        let mut mine: BTreeSet<PartitionId> = layout.grid().partitions().filter(drives).collect();

        let now = env.clock.now();
        let left = self.orphaned_partitions(snapshot.me, layout, &mine, now);
        mine.extend(left.into_iter().filter(|at| owners(layout, *at).into_iter().all(is_up)));
        mine.retain(|at| snapshot.chain.is_stable(*at));

        let due: Vec<PartitionId> = {
            let mut memory = self.lock_state();
            if memory.layout != layout.version() {
                *memory = PassState { layout: layout.version(), ..PassState::default() };
            }
            memory.backlog.retain(|at, _| mine.contains(at));
            let due = |at: &PartitionId| triggered || memory.due.get(at).is_none_or(|due| *due <= now);
            mine.into_iter().filter(|at| self.collects_early() || self.has_work(*at) && due(at)).collect()
        };

        if due.is_empty() {
            return self.update_gauges();
        }

        let _run = worker.begin();
        let total = due.len() as u64;
        let collected: u64 = futures_util::stream::iter(due.into_iter().enumerate())
            .map(async |(done, partition)| {
                worker.wait_if_paused().await;
                worker.progress(done as u64, total);
                self.process_partition(snapshot, partition).await
            })
            .buffer_unordered(MAX_CONCURRENT_PARTITIONS)
            .fold(0, async |sum, some| sum + some)
            .await;

        if collected > 0 && !self.collects_early() {
            info!(collected, "garbage-collected tombstones on all replicas");
        }
        self.update_gauges();
    }

    /// Returns the partitions whose coordinator has left a dropped round's dot filter active for a whole grace period.
    /// It has probably lost the round, so this node takes over; otherwise the replicas would differ forever.
    fn orphaned_partitions(
        &self,
        me: StoreId,
        layout: &Layout,
        mine: &BTreeSet<PartitionId>,
        now: Mono,
    ) -> Vec<PartitionId> {
        let replica = &self.inner.replica;
        let round = |at: PartitionId| {
            let left = !mine.contains(&at) && replica.gc().still_filters_dots(at) && owners(layout, at).contains(&me);
            let rounds = if left { replica.gc().rounds(at).rounds } else { BTreeMap::new() };
            rounds.into_iter().find(|(_, stage)| *stage == GcStage::Dropped).map(|(id, _)| (at, id))
        };
        let left: BTreeMap<PartitionId, GcRoundId> = layout.grid().partitions().filter_map(round).collect_map();

        let mut memory = self.lock_state();
        // A newer round shows that the coordinator is active.
        memory.awaiting_next_round.retain(|at, (id, _)| left.get(at) == Some(id));
        let mut since = |at: PartitionId, id: GcRoundId| memory.awaiting_next_round.entry(at).or_insert((id, now)).1;
        left.into_iter()
            .filter(|(at, id)| now.since(since(*at, *id)) > self.inner.grace_period)
            .map(|(at, _)| at)
            .collect()
    }

    /// Returns whether the partition may need a GC scan or round.
    fn has_work(&self, partition: PartitionId) -> bool {
        let replica = &self.inner.replica;
        replica.gc().may_hold_deletions(partition) || replica.gc().still_filters_dots(partition)
    }

    fn update_gauges(&self) {
        let backlog = self.backlog();
        let sum: u64 = backlog.values().map(|waits| waits.deletions).sum();
        let held_up = backlog.values().filter(|waits| waits.held_up.is_some()).count();
        let metrics = &self.inner.metrics.collect;
        metrics.waiting.set(i64::try_from(sum).unwrap_or(i64::MAX));
        metrics.held_up.set(i64::try_from(held_up).unwrap_or(i64::MAX));
    }

    /// Runs GC on one partition and schedules its next scan. Returns the number of tombstones removed.
    async fn process_partition(&self, snapshot: &LayoutSnapshot, partition: PartitionId) -> u64 {
        let Some(claim) = self.try_claim(partition) else { return 0 };
        let Inner { env, replica, worker, .. } = &*self.inner;
        let mut waits = GcBacklog::default();
        let mut collected = 0;
        let mut scan_time = Duration::ZERO;
        let ended = self.collect(snapshot, partition, &mut waits, &mut collected, &mut scan_time).await;
        if matches!(ended, Err(GcError::HeldUp(_)))
            && self.collects_early()
            && let Err(error) = Box::pin(self.collect_by_bucket(snapshot, partition)).await
        {
            debug!(%partition, why = %error, "cannot collect a bucket without the other regions");
        }

        match &ended {
            Ok(()) => {}
            Err(GcError::HeldUp(held_up)) => {
                debug!(%partition, by = %held_up.by, why = held_up.why, "tombstone GC is blocked by a node");
                waits.held_up = Some(held_up.clone());
            }
            Err(GcError::Here(fault)) => {
                debug!(%partition, %fault, "tombstone GC failed on this node");
                worker.record_error(format!("partition {partition}: {fault}"));
                waits.held_up = Some(GcBlockingNode { by: snapshot.me, why: fault.to_string() });
            }
        }

        if waits.deletions > 0 || ended.is_err() {
            replica.gc().request_gc_scan(partition);
        }

        // Retry soon if eligible work remains. Recent tombstones can wait longer.
        let soon =
            waits.ripe > 0 || ended.is_err() && (waits.deletions > 0 || replica.gc().still_filters_dots(partition));
        let pause = if soon { self.pass_interval() } else { self.inner.grace_period / 4 };
        {
            let mut memory = self.lock_state();
            memory.due.insert(partition, env.clock.now() + pause);
            if waits == GcBacklog::default() {
                memory.backlog.remove(&partition);
            } else {
                memory.backlog.insert(partition, waits);
            }
        }

        drop(claim);
        worker.rest(Priority::High, scan_time).await;
        collected
    }

    /// Claims a partition for GC work, unless it is already claimed.
    fn try_claim(&self, partition: PartitionId) -> Option<PartitionClaim<'_>> {
        PartitionClaim::acquire(&self.inner.busy, partition)
    }

    /// Returns the time up to which tombstones are past the grace period.
    fn ripe_before(&self, snapshot: &LayoutSnapshot) -> Result<Wall, GcError> {
        // A wrong clock could make any tombstone look old enough.
        if !self.inner.replica.identity().is_clock_confirmed() {
            return Err(held_up(snapshot.me, "its clock has not been confirmed against the other members"));
        }

        let linger = u64::try_from(self.grace_period().as_millis()).unwrap_or(u64::MAX);
        Ok(Wall(self.inner.env.clock.wall().0.saturating_sub(linger)))
    }

    /// Scans a partition for eligible tombstones and collects them in rounds.
    async fn collect(
        &self,
        snapshot: &LayoutSnapshot,
        partition: PartitionId,
        waits: &mut GcBacklog,
        collected: &mut u64,
        scan_time: &mut Duration,
    ) -> Result<(), GcError> {
        let Inner { env, replica, .. } = &*self.inner;
        let before = self.ripe_before(snapshot)?;

        // Scan only the buckets that this node coordinates.
        let me = snapshot.me;
        let up = self.inner.peers.up();
        let layout = snapshot.newest().clone();
        let owners = owners(&layout, partition);
        let all_up = owners.iter().all(|store| *store == me || up.is_up(*store));
        let mine: BucketFn<bool> = Arc::new(move |bucket| {
            gc_coordinator(&layout, partition, Some(bucket), |store| store == me || up.is_up(store)) == Some(me)
        });
        // Tolerate one unused entry per other replica, since their next writes would add it back. With a replica down
        // no round can finish, so skip the pruning reads.
        let few = all_up.then(|| UNUSED.max(owners.len().saturating_sub(1)));

        let rounds = Rounds { reaper: self, snapshot, partition };
        let counted = replica.upkeep().count_tombstones(partition, before, &*mine);
        if counted.ripe > 0 {
            // Read no tombstone while no round can start.
            *waits = GcBacklog { deletions: counted.total, ripe: counted.ripe, held_up: None };
            rounds.check_may_start().await?;
            *waits = GcBacklog::default();
        }

        let mut after = Bytes::new();
        replica.gc().begin_gc_scan(partition);
        loop {
            let mut listed = Vec::new();
            let mut next = None;
            let mut bytes = 0;
            while listed.len() < MAX_KEYS_PER_ROUND && bytes < MAX_ROUND_BYTES {
                let mine = Arc::clone(&mine);
                let began = env.clock.now();
                let found = replica.gc().deletions(partition, after.clone(), before, few, mine).await?;
                let GcCandidates { ripe, young, others, bytes: some, next: resume_at } = found;
                bytes += some;
                if others {
                    // Keep the partition flagged for a later scan.
                    replica.gc().request_gc_scan(partition);
                }
                let deletions = ripe.iter().filter(|listed| listed.digest.is_some()).count() as u64;
                waits.deletions += young + deletions;
                waits.ripe += deletions;
                listed.extend(ripe);
                next = resume_at;
                *scan_time += env.clock.now().since(began);
                match &next {
                    Some(resume_at) => after = resume_at.clone(),
                    None => break,
                }
            }

            // A key that was written between two chunks can be in both.
            listed.sort_by(|one: &GcCandidate, other| one.stored.cmp(&other.stored));
            listed.dedup_by(|one, other| one.stored == other.stored);

            if !listed.is_empty() || replica.gc().still_filters_dots(partition) {
                for some in chunks(listed) {
                    let gone = rounds.run_round(some).await?;
                    waits.deletions = waits.deletions.saturating_sub(gone);
                    waits.ripe = waits.ripe.saturating_sub(gone);
                    *collected += gone;
                }
            }
            if next.is_none() {
                return Ok(());
            }
        }
    }

    /// Finishes or discards the partition's sealed rounds without starting a new one. Gives up for now if a replica is
    /// unreachable.
    pub(super) async fn finish(&self, snapshot: &LayoutSnapshot, partition: PartitionId) {
        let Some(_busy) = self.try_claim(partition) else { return };
        let rounds = Rounds { reaper: self, snapshot, partition };
        for _ in 0..MAX_ATTEMPTS {
            let unfinished = self.inner.replica.gc().rounds(partition).rounds;
            let Some((id, _)) = unfinished.into_iter().find(|(_, stage)| *stage == GcStage::Sealed) else { return };

            let live = snapshot.chain.live();
            if !live.iter().any(|layout| owners(layout, partition).contains(&snapshot.me)) {
                // A gainer has taken this node's place in the round.
                if let Err(error) = self.inner.replica.gc().forget_round(partition, id, false).await {
                    return debug!(%partition, stopped = %error, "cannot discard a GC round of a former partition");
                }
                continue;
            }

            // Use the round's layout, or else the oldest live one, whose new replicas had to wait for the round.
            let layout = live.iter().find(|layout| layout.version() == id.epoch.layout()).unwrap_or(&live[0]);
            let mut owners = &owners(layout, partition) - snapshot.chain.removed_stores();
            // This node may have taken the round over as a gainer.
            owners.insert(snapshot.me);

            let result = match rounds.statuses(&owners).await {
                Ok(owners) => rounds.resolve_pending_round(layout, &owners).await,
                Err(error) => Err(error),
            };
            match result {
                Ok(None) => {}
                // A replica that can no longer mark the round has not reported that yet.
                Ok(Some(_)) => return,
                Err(error) => return debug!(%partition, stopped = %error, "cannot finish a GC round yet"),
            }
        }
    }

    async fn request_step(
        &self,
        snapshot: &LayoutSnapshot,
        store: StoreId,
        request: GcRequest,
    ) -> Result<GcReply, GcError> {
        let Inner { replica, peers, .. } = &*self.inner;
        if store == snapshot.me {
            let up = peers.up();
            return Ok(execute_gc_step(replica, snapshot, |store| up.is_up(store), request).await?);
        }

        peers.call(store, &request, RPC_TIMEOUT).await.map_err(|error| held_up(store, error.detail()))
    }
}

/// The GC rounds of one partition, as their coordinator runs them.
struct Rounds<'a> {
    reaper: &'a Reaper,
    snapshot: &'a LayoutSnapshot,
    partition: PartitionId,
}

impl Rounds<'_> {
    /// Returns the nodes that may store hints for the partition: its replicas and their fallbacks.
    fn holders(&self) -> BTreeSet<StoreId> {
        let chain = &self.snapshot.chain;
        &holders(chain.live(), self.partition) - chain.removed_stores()
    }

    /// Checks that all holders are up, and that no former one has data.
    async fn check_may_start(&self) -> Result<(), GcError> {
        let up = self.reaper.inner.peers.up();
        if let Some(down) = self.holders().into_iter().find(|store| *store != self.snapshot.me && !up.is_up(*store)) {
            return Err(held_up(down, "it is down"));
        }

        self.reaper.check_no_stray_copies(self.snapshot, self.partition).await
    }

    /// Finishes pending rounds, then runs one for `listed`. Returns the number of tombstones removed.
    async fn run_round(&self, mut listed: Vec<GcCandidate>) -> Result<u64, GcError> {
        let Inner { env, replica, metrics, .. } = &*self.reaper.inner;
        self.check_may_start().await?;

        let layout = self.snapshot.newest();
        let owners = owners(layout, self.partition);
        let empty = listed.is_empty();
        for _ in 0..MAX_ATTEMPTS {
            let replicas = self.statuses(&owners).await?;
            for id in abandoned_rounds(replicas.current.values()) {
                self.forget(&replicas, id, true).await?;
            }
            let Some((epoch, after)) = self.resolve_pending_round(layout, &replicas).await? else { continue };
            if listed.is_empty() && !(empty && replica.gc().still_filters_dots(self.partition)) {
                return Ok(0);
            }

            let round = GcRound::new(epoch, env.entropy.u64(), std::mem::take(&mut listed), after);
            let mut drive = GcDriver::begin(round.id(), owners.clone(), self.holders());
            let marked = self.mark(&mut drive, GcRequest::mark(self.partition.0, replicas.sealed, &round)).await;
            if marked.as_ref().is_ok_and(BTreeSet::is_empty) {
                self.drive(replicas.sealed, drive).await?;
                metrics.collect.rounds.inc();
                return Ok(round.deletions());
            }

            // Abandon the round, which this node has not marked. Replicas that miss this are cleaned up once abandoned
            // rounds accumulate.
            let _ = self.forget(&replicas, round.id(), true).await;

            // Retry without the keys that differ between replicas.
            let differs = marked?;
            listed = round.candidates().to_vec();
            listed.retain(|listed| !differs.contains(&listed.stored));
        }
        Ok(0)
    }

    /// Sends the mark step to all replicas and returns the keys on which any disagrees.
    async fn mark(&self, drive: &mut GcDriver, mark: GcRequest) -> Result<BTreeSet<Bytes>, GcError> {
        let mut differs = BTreeSet::new();
        // Mark locally last, so that a peer's refusal leaves nothing to undo here.
        let (mine, others) = drive.pending_stores().iter().partition(|owner| **owner == self.snapshot.me);
        for some in [others, mine] {
            if !differs.is_empty() {
                break;
            }

            for (owner, response) in self.request_each(some, &mark).await {
                let response = response?;
                if response.done {
                    drive.done(owner, GcStep::Mark);
                } else if response.differs.is_empty() {
                    return Err(held_up(owner, response.detail));
                }
                differs.extend(response.differs);
            }
        }
        Ok(differs)
    }

    /// Runs the remaining steps of a GC round.
    async fn drive(&self, sealed: Epoch, mut drive: GcDriver) -> Result<(), GcError> {
        while let Some(step) = drive.step() {
            let pending = drive.pending_stores().clone();
            if step == GcStep::Drain && self.reaper.inner.env.buggify.injects(Bug::SealWithoutHintDrain) {
                pending.into_iter().for_each(|store| drive.done(store, step));
                continue;
            }

            let wire_step = match step {
                GcStep::Mark => GcRequestStep::Mark,
                GcStep::Drain => GcRequestStep::Drain,
                GcStep::Seal => GcRequestStep::Seal,
                GcStep::Drop => GcRequestStep::Drop,
            };
            let request = GcRequest::of_round(self.partition.0, sealed, wire_step, drive.round());
            for (store, response) in self.request_each(pending, &request).await {
                let response = response?;
                if !response.done {
                    return Err(held_up(store, response.detail));
                }
                drive.done(store, step);
            }
        }
        Ok(())
    }

    async fn forget(&self, owners: &ReplicaStatuses, id: GcRoundId, given_up: bool) -> Result<(), GcError> {
        let request =
            GcRequest { given_up, ..GcRequest::of_round(self.partition.0, owners.sealed, GcRequestStep::Forget, id) };
        self.request_each(owners.stores(), &request).await.try_for_each(|(_, response)| response.map(drop))
    }

    /// Requests the GC status of all replicas, which also lets them detect a rollback.
    async fn statuses(&self, owners: &BTreeSet<StoreId>) -> Result<ReplicaStatuses, GcError> {
        let mut all = ReplicaStatuses {
            sealed: self.reaper.inner.replica.gc().sealed(self.partition),
            ..ReplicaStatuses::default()
        };
        // Repeat if a higher sealed epoch turns up, so that rolled-back replicas notice.
        for _ in 0..2 {
            let sealed = all.sealed;
            let mut targets = owners.clone();
            targets.retain(|owner| all.current.get(owner).is_none_or(|status| status.sealed < sealed));

            for (owner, response) in
                self.request_each(targets, &GcRequest::status_query(self.partition.0, sealed)).await
            {
                let response = response?;
                let status = response.status().ok_or_else(|| held_up(owner, "it sent a malformed GC status"))?;
                all.sealed = all.sealed.max(status.sealed);
                all.current.insert(owner, status);
                if response.behind {
                    all.rolled_back.insert(owner);
                }
            }
            if all.sealed == sealed {
                break;
            }
        }

        all.current.retain(|owner, _| !all.rolled_back.contains(owner));
        Ok(all)
    }

    /// Finishes or discards one pending round and returns `None`. If none is pending, returns the epoch and
    /// predecessors of a new round.
    async fn resolve_pending_round(
        &self,
        layout: &Layout,
        owners: &ReplicaStatuses,
    ) -> Result<Option<(Epoch, Vec<GcRoundId>)>, GcError> {
        let statuses: Vec<GcStatus> = owners.current.values().cloned().collect();
        let is_sealed = |id: GcRoundId| {
            statuses.iter().any(|status| status.rounds.get(&id).is_some_and(|stage| *stage > GcStage::Marked))
        };

        match plan(&statuses, layout.version()) {
            GcPlan::Finish(id) if is_sealed(id) => {
                // Rolled-back replicas marked this round too and will discard their data, so finish without them.
                self.drive(owners.sealed, GcDriver::finish(id, owners.stores())).await?;
            }
            GcPlan::Finish(id) if owners.rolled_back.is_empty() => {
                self.drive(owners.sealed, GcDriver::resume(id, owners.stores(), self.holders())).await?;
            }
            GcPlan::Finish(id) | GcPlan::Forget(id) => self.forget(owners, id, false).await?,
            GcPlan::Exhausted => {
                let why = if statuses.iter().any(|status| status.epoch.layout() > layout.version()) {
                    "a replica already has a newer layout, so no GC round can start under this one"
                } else {
                    "this layout has used all its GC epochs; commit a new layout to resume GC"
                };
                return Err(held_up(self.snapshot.me, why));
            }
            GcPlan::Begin { epoch, after } => {
                let Some(by) = owners.rolled_back.first() else { return Ok(Some((epoch, after))) };
                let why = "its data directory was rolled back to before a GC round, and it is resyncing the partition";
                return Err(held_up(*by, why));
            }
        }
        Ok(None)
    }

    /// Sends a request to all `stores` at once, and returns each with its reply.
    async fn request_each(
        &self,
        stores: BTreeSet<StoreId>,
        request: &GcRequest,
    ) -> impl Iterator<Item = (StoreId, Result<GcReply, GcError>)> + use<> {
        let replies =
            join_all(stores.iter().map(|store| self.reaper.request_step(self.snapshot, *store, request.clone()))).await;
        stores.into_iter().zip(replies)
    }
}

/// The GC statuses reported by a partition's replicas.
#[derive(Default)]
struct ReplicaStatuses {
    current: BTreeMap<StoreId, GcStatus>,
    rolled_back: BTreeSet<StoreId>,
    /// The highest epoch that any replica has sealed.
    sealed: Epoch,
}

impl ReplicaStatuses {
    fn stores(&self) -> BTreeSet<StoreId> {
        self.current.keys().copied().collect()
    }
}

/// The reason a GC round cannot continue.
#[derive(Debug, thiserror::Error)]
enum GcError {
    #[error("blocked by {}: {}", .0.by, .0.why)]
    HeldUp(GcBlockingNode),
    #[error(transparent)]
    Here(#[from] ReplicaError),
}

fn held_up(by: StoreId, why: impl Into<String>) -> GcError {
    GcError::HeldUp(GcBlockingNode { by, why: why.into() })
}

/// Guard that releases a partition's GC claim when dropped.
struct PartitionClaim<'a> {
    partition: PartitionId,
    busy: &'a Mutex<BTreeSet<PartitionId>>,
}

impl<'a> PartitionClaim<'a> {
    fn acquire(busy: &'a Mutex<BTreeSet<PartitionId>>, partition: PartitionId) -> Option<Self> {
        let free = busy.lock().insert(partition);
        // Build the guard only on success: dropping one releases the claim.
        if free { Some(Self { partition, busy }) } else { None }
    }
}

impl Drop for PartitionClaim<'_> {
    fn drop(&mut self) {
        self.busy.lock().remove(&self.partition);
    }
}

/// Returns the unsealed rounds that only some replicas marked, once any replica has reached half of its round limit.
fn abandoned_rounds<'a>(statuses: impl Iterator<Item = &'a GcStatus> + Clone) -> BTreeSet<GcRoundId> {
    if statuses.clone().all(|status| status.rounds.len() < MAX_GC_ROUNDS / 2) {
        return BTreeSet::new();
    }
    let owners = statuses.clone().count();
    let mut marks: BTreeMap<GcRoundId, Vec<GcStage>> = BTreeMap::new();
    for (id, stage) in statuses.flat_map(|status| &status.rounds) {
        marks.entry(*id).or_default().push(*stage);
    }
    let is_given_up =
        |stages: &[GcStage]| stages.len() < owners && stages.iter().all(|stage| *stage == GcStage::Marked);
    marks.into_iter().filter(|(_, stages)| is_given_up(stages)).map(|(id, _)| id).collect()
}

/// Splits GC entries into round-sized chunks. Empty input yields one empty chunk.
fn chunks(mut listed: Vec<GcCandidate>) -> Vec<Vec<GcCandidate>> {
    let mut chunks = Vec::new();
    while listed.len() > MAX_KEYS_PER_ROUND {
        let rest = listed.split_off(MAX_KEYS_PER_ROUND);
        chunks.push(std::mem::replace(&mut listed, rest));
    }
    chunks.push(listed);
    chunks
}

/// Returns the GC coordinator of a bucket in a partition: its first live replica, so that the backlog is counted even
/// while others are down.
fn gc_coordinator(
    layout: &Layout,
    partition: PartitionId,
    bucket: Option<&Bucket>,
    is_up: impl Fn(StoreId) -> bool,
) -> Option<StoreId> {
    replicas_of(layout, partition, bucket).stores().find(|store| is_up(*store))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::types::Digest;

    fn id(number: u64) -> GcRoundId {
        GcRoundId { epoch: Epoch(number), nonce: 0, listed: Digest([0; 16]) }
    }

    #[test]
    fn failed_claim_does_not_release_the_partition() {
        let busy = Mutex::default();
        let claim = || PartitionClaim::acquire(&busy, PartitionId(7));
        let holder = claim().unwrap();
        assert!(claim().is_none());
        assert!(claim().is_none(), "the failed attempt released the claim");
        drop(holder);
        assert!(claim().is_some());
    }

    #[test]
    fn abandoned_rounds_are_discarded_once_they_accumulate() {
        let status_with = |marked: std::ops::Range<u64>| GcStatus {
            rounds: marked.map(|number| (id(number), GcStage::Marked)).collect(),
            ..GcStatus::default()
        };
        assert_eq!(abandoned_rounds([status_with(0..7), status_with(0..0)].iter()), BTreeSet::new());
        let mut many = status_with(0..9);
        many.rounds.insert(id(3), GcStage::Sealed);
        assert_eq!(
            abandoned_rounds([many, status_with(0..2)].iter()),
            (4..9).chain([2]).map(id).collect(),
            "all replicas marked rounds 0 and 1"
        );
    }

    #[test]
    fn entries_split_into_full_rounds_and_at_least_one() {
        let listed = |count: usize| {
            let one = |n: usize| GcCandidate {
                stored: n.to_be_bytes().to_vec().into(),
                digest: Some(Digest([0; 16])),
                dots: Vec::new(),
            };
            (0..count).map(one).collect::<Vec<_>>()
        };
        let sizes = |count| chunks(listed(count)).iter().map(Vec::len).collect::<Vec<_>>();
        assert_eq!(sizes(0), [0]);
        assert_eq!(sizes(MAX_KEYS_PER_ROUND), [MAX_KEYS_PER_ROUND]);
        assert_eq!(sizes(2 * MAX_KEYS_PER_ROUND + 1), [MAX_KEYS_PER_ROUND, MAX_KEYS_PER_ROUND, 1]);
    }
}
