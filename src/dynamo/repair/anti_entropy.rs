//! Anti-entropy: two replicas compare Merkle trees and exchange the objects that differ.
//!
//! In each pair of members, the one with the smaller store ID compares their shared partitions: once per interval and
//! soon after either comes up. A node also compares on request, and for partitions in which it dropped hints or holds
//! expired objects. A scheduled comparison waits, for a limited time, until hints for either node are delivered. A round
//! exchanges many roots in one message, descends into differing trees (see `merkle`), then sends objects both ways through
//! the normal write path. Partitions that a layout change is moving count as unfinished, and are retried.
//!
//! Limits: one round works at a time, with up to 128 partitions per request, 16 objects in flight, and a byte rate. It
//! rests after each request and its repairs (see `pacer`). An unfinished round is retried in one to two minutes. The
//! worker backs off when a storage queue is full. Degraded peers are compared last.

mod candidates;
mod expiry_holds;
mod slices;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use tokio::sync::{Mutex as Turn, MutexGuard as TurnGuard};
use tracing::{debug, info, warn};

use super::error::RepairError;
use super::gc::Reaper;
use super::marks::Marks;
use super::pacer::Priority;
use super::rate::RateLimiter;
use super::recovery::merge_into;
use super::slow_disk::yield_to_layout_change;
use super::worker::{Worker, WorkerRegistry};
use crate::dynamo::cluster::{InFlightGuard, LayoutManager, LayoutSnapshot, NodeContext};
use crate::dynamo::peers::{Peers, Rank, target_of};
use crate::dynamo::replica::{MAX_RECENT_AGE, MergeCause, Place, Replica, name_of};
use crate::platform::env::Env;
use crate::platform::env::join::join_all;
use crate::platform::metrics::Metrics;
use crate::platform::transport::messages::gc::GcRequest;
use crate::platform::transport::messages::merkle::{CompareRoots, Descend};
use crate::platform::transport::messages::rpc::Rpc;
use crate::platform::transport::messages::{CopyStatus, Read, Write};
use crate::protocol::causality::digest_of_record;
use crate::protocol::gc::Epoch;
use crate::protocol::merkle::{CompareParams, Difference, Exchange, FingerprintWidth, Root, Roots, RootsReply, Walk};
use crate::protocol::ring::live::{replicas_of, settings_of};
use crate::protocol::ring::sync::placements;
use crate::protocol::ring::{BucketSettings, Layout};
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Mono, PartitionId, Setting, StoreId};

/// Longest wait for room in the storage queue. A repair delays newer layouts meanwhile.
const OVERLOAD_LIMIT: Duration = Duration::from_secs(10);
/// Timeout of one request. The peer may have to scan all keys of many partitions.
const RPC_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_CONCURRENT_EXCHANGES: usize = 16;
/// Keys repaired between two rests.
const KEYS_PER_STEP: usize = 1024;
const TRIES: u32 = 3;
/// Interval between checks for due comparisons.
const TICK: Duration = Duration::from_secs(1);
/// Partitions compared per request. Reduced after failures, down to [`MIN_PARTITIONS`].
const PARTITIONS: usize = 128;
const MIN_PARTITIONS: usize = 4;
/// Minimum delay before retrying an unfinished round. Jitter adds up to the same again.
const RETRY: Duration = Duration::from_secs(60);
/// Minimum delay before comparing after either node comes up. An earlier comparison would skip the last missed writes as
/// recent. Jitter adds up to half as much again.
const DELAY_AFTER_NODE_UP: Duration = MAX_RECENT_AGE.saturating_add(TICK);
/// Maximum time that a due comparison waits for hint delivery.
const MAX_HINT_WAIT: Duration = Duration::from_secs(600);

/// Statistics of an anti-entropy round.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Repaired {
    /// Number of (partition, peer) pairs compared.
    pub compared: u64,
    /// Number of compared pairs that differed.
    pub differed: u64,
    /// Number of keys that differed.
    pub keys: u64,
    /// Number of keys repaired; zero in a dry run.
    pub repaired: u64,
    /// Number of keys whose repair was refused or got no reply. Keys that no longer needed repair count neither here
    /// nor in `repaired`.
    pub failed: u64,
    /// Bytes of records that were exchanged.
    pub bytes: u64,
    /// Number of (partition, peer) pairs whose comparison did not finish.
    pub unfinished: u64,
}

impl Repaired {
    /// Adds the counts of `other` to these.
    pub fn add(&mut self, other: Self) {
        self.compared += other.compared;
        self.differed += other.differed;
        self.keys += other.keys;
        self.repaired += other.repaired;
        self.failed += other.failed;
        self.bytes += other.bytes;
        self.unfinished += other.unfinished;
    }
}

/// The data and peers that an anti-entropy repair covers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Scope {
    /// Restricts the repair to one bucket.
    pub bucket: Option<Bucket>,
    /// Restricts the repair to one partition.
    pub partition: Option<PartitionId>,
    /// Whether to count differences without repairing them.
    pub dry_run: bool,
    /// Whether to skip peers with a smaller store ID, so that a cluster-wide repair compares each pair once.
    pub once: bool,
}

impl Scope {
    fn includes_key(&self, stored: &Bytes) -> bool {
        let Some(bucket) = &self.bucket else { return true };
        name_of(stored).is_some_and(|(id, _)| id.bucket == *bucket)
    }

    fn peers(&self, snapshot: &LayoutSnapshot) -> impl Iterator<Item = StoreId> {
        other_members(snapshot).filter(|peer| !self.once || snapshot.me < *peer)
    }

    /// Returns the partitions in this scope that this node shares with `peer`.
    fn shared_with(&self, snapshot: &LayoutSnapshot, peer: StoreId) -> SharedPartitions {
        let layout = snapshot.newest();
        let class = self.bucket.as_ref().map(|bucket| layout.class_of(layout.settings(bucket)));
        let mut requested = SharedPartitions::new();
        for (mut classes, mut partitions) in shared_partitions(layout, snapshot.me, peer) {
            classes.retain(|candidate| class.is_none_or(|class| class == *candidate));
            partitions.retain(|partition| self.partition.is_none_or(|only| only == *partition));
            if !classes.is_empty() && !partitions.is_empty() {
                requested.entry(classes).or_default().extend(partitions);
            }
        }
        requested
    }
}

/// A callback that receives a repair's statistics so far.
type ProgressFn<'a> = &'a (dyn Fn(&Repaired) + Send + Sync);

/// The settings of [`AntiEntropy`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct AntiEntropyOptions {
    pub(crate) idempotency_window: Duration,
    /// Time between two comparisons of the same pair of replicas.
    pub(crate) interval: Duration,
    /// Limit in bytes per second (0 is unlimited).
    pub(crate) rate: u64,
}

/// A cloneable handle to the anti-entropy worker.
#[derive(Clone)]
pub(crate) struct AntiEntropy {
    inner: Arc<Inner>,
}

struct Inner {
    env: Env,
    replica: Replica,
    peers: Peers,
    layout_manager: LayoutManager,
    metrics: Arc<Metrics>,
    window: Duration,
    interval: Setting<Duration>,
    rate: RateLimiter,
    worker: Worker,
    reaper: Reaper,
    /// Held by the round that is working.
    round_lock: Turn<()>,
    due: Mutex<BTreeMap<StoreId, PeerSchedule>>,
    marks: Mutex<Marks>,
}

/// A round's permission to work, which it gives up while it rests.
struct RoundPermit<'a> {
    inner: &'a Inner,
    guard: Option<TurnGuard<'a, ()>>,
    step_began: Mono,
}

impl<'a> RoundPermit<'a> {
    async fn acquire(inner: &'a Inner) -> Self {
        let guard = Some(inner.round_lock.lock().await);
        Self { inner, guard, step_began: inner.env.clock.now() }
    }

    /// Rests after the previous step, and waits while the worker is paused.
    async fn next_step(&mut self) {
        let Inner { env, worker, round_lock, .. } = self.inner;
        if let Some(rest) = worker.rest_due(Priority::High, env.clock.now().since(self.step_began)) {
            drop(self.guard.take());
            env.clock.sleep(rest).await;
            self.guard = Some(round_lock.lock().await);
        }
        worker.wait_if_paused().await;
        self.step_began = env.clock.now();
    }
}

/// The comparison schedule for one peer.
#[derive(Clone, Copy, Debug)]
struct PeerSchedule {
    at: Mono,
    /// Time at which the peer came up, or `None` if it is down.
    up_since: Option<Mono>,
    /// Time at which the pending comparison was first postponed.
    postponed_since: Option<Mono>,
}

impl std::fmt::Debug for AntiEntropy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AntiEntropy").field("interval", &self.inner.interval).finish_non_exhaustive()
    }
}

/// The partitions that two members share, grouped by the placement classes that both replicate.
type SharedPartitions = BTreeMap<Vec<u16>, Vec<PartitionId>>;

impl AntiEntropy {
    /// Starts the anti-entropy worker.
    #[must_use]
    pub(crate) fn spawn(
        context: &NodeContext,
        registry: &WorkerRegistry,
        reaper: Reaper,
        options: AntiEntropyOptions,
    ) -> Self {
        let NodeContext { env, replica, peers, layout_manager, metrics } = context.clone();
        let description = "Compares Merkle trees with the other replicas and repairs differences.";
        let worker = registry.register("anti-entropy", description, Some(options.rate));
        let rate = RateLimiter::new(&env, &worker, |rate| rate.max(1 << 20));
        let inner = Inner {
            env,
            replica,
            peers,
            layout_manager,
            metrics,
            window: options.idempotency_window,
            interval: options.interval.into(),
            rate,
            worker,
            reaper,
            round_lock: Turn::new(()),
            due: Mutex::default(),
            marks: Mutex::default(),
        };
        let this = Self { inner: Arc::new(inner) };
        context.env.tasks.spawn(this.clone().run());
        this
    }

    async fn run(self) {
        let worker = &self.inner.worker;
        let mut signal = worker.run_signal();
        let clock = &self.inner.env.clock;
        let mut next_release = clock.now();
        loop {
            let triggered = worker.wait_for_next_run(&mut signal, TICK).await;
            let Some(snapshot) = self.inner.layout_manager.member_snapshot() else { continue };
            if triggered {
                self.repair(Scope::default()).await;
            }

            self.repair_marked_partition(&snapshot).await;
            if clock.now() >= next_release {
                Box::pin(expiry_holds::release(&self, &snapshot)).await;
                next_release = clock.now() + RETRY;
            }

            for peer in self.healthy_first(self.due_now(&snapshot)) {
                let (done, _) = self.round(peer, &Scope::default(), None, &|_| {}).await;
                if done.keys > 0 {
                    info!(%peer, ?done, "anti-entropy found differences between replicas");
                }
                if done.unfinished > 0 {
                    let Inner { env, interval, .. } = &*self.inner;
                    let retry =
                        RETRY.min(interval.get()) + Duration::from_micros(env.entropy.below(RETRY.as_micros() as u64));
                    if let Some(schedule) = self.inner.due.lock().get_mut(&peer) {
                        schedule.at = schedule.at.min(env.clock.now() + retry);
                    }
                }
            }
        }
    }

    /// Repairs one partition that is marked for anti-entropy and whose replicas are all up.
    async fn repair_marked_partition(&self, snapshot: &LayoutSnapshot) {
        let up = self.inner.peers.up();
        let now = self.inner.env.clock.now();
        let marked = self.inner.marks.lock().due_partitions(&self.inner.replica.hints().marked(), now);

        let all_up = |partition| {
            replicas_of(snapshot.newest(), partition, None)
                .stores()
                .all(|owner| owner == snapshot.me || up.is_up(owner))
        };
        let is_due = |partition| all_up(partition) && snapshot.chain.is_stable(partition);
        let Some((partition, mark_count)) = marked.into_iter().find(|(partition, _)| is_due(*partition)) else {
            return;
        };

        self.inner.marks.lock().compared(partition);
        let done = self.repair(Scope { partition: Some(partition), ..Scope::default() }).await;
        if done.unfinished == 0
            && let Err(error) = self.inner.replica.clear_mark_if_unchanged(partition, mark_count).await
        {
            debug!(%partition, fault = %error, "cannot clear the anti-entropy mark; the partition will be compared again");
        }
    }

    /// Sets the interval between comparisons of each pair of nodes.
    pub(crate) fn set_interval(&self, interval: Duration) {
        self.inner.interval.set(interval);
    }

    /// Runs anti-entropy with the other replicas immediately.
    pub(crate) async fn repair(&self, scope: Scope) -> Repaired {
        self.repair_with_progress(&scope, &|_| {}).await.0
    }

    /// Like [`AntiEntropy::repair`], but reports progress to a callback and also returns the last error.
    pub(crate) async fn repair_with_progress(
        &self,
        scope: &Scope,
        on_progress: ProgressFn<'_>,
    ) -> (Repaired, Option<String>) {
        let Some(snapshot) = self.inner.layout_manager.member_snapshot() else { return not_in_cluster() };

        let mut done = Repaired::default();
        let mut reason = None;
        for peer in self.healthy_first(scope.peers(&snapshot).collect()) {
            let before = done;
            let so_far = |round: &Repaired| {
                let mut sum = before;
                sum.add(*round);
                on_progress(&sum);
            };
            let (round, last_error) = self.round(peer, scope, None, &so_far).await;
            done.add(round);
            reason = last_error.or(reason);
        }
        (done, reason)
    }

    /// Returns the number of (partition, peer) pairs that a repair would compare, or `None` if this node is not a
    /// member.
    #[must_use]
    pub(crate) fn pairs(&self, scope: &Scope) -> Option<u64> {
        let snapshot = self.inner.layout_manager.member_snapshot()?;
        let shared = scope.peers(&snapshot).flat_map(|peer| scope.shared_with(&snapshot, peer).into_values());
        Some(shared.map(|partitions| partitions.len() as u64).sum())
    }

    /// Moves degraded peers to the end, so that they do not delay the rounds with the others.
    fn healthy_first(&self, mut peers: Vec<StoreId>) -> Vec<StoreId> {
        let up = self.inner.peers.up();
        peers.sort_by_key(|peer| up.rank(*peer) == Rank::Degraded);
        peers
    }

    /// Returns the peers due for a comparison, and schedules their next one.
    fn due_now(&self, snapshot: &LayoutSnapshot) -> Vec<StoreId> {
        let Inner { env, peers, interval, .. } = &*self.inner;
        let interval = interval.get();
        let now = env.clock.now();
        let up = peers.up();
        let within = |time: Duration| Duration::from_micros(env.entropy.below(time.as_micros() as u64 + 1));

        let mine: BTreeSet<StoreId> = other_members(snapshot).filter(|peer| snapshot.me < *peer).collect();
        let mut all = self.inner.due.lock();
        all.retain(|peer, _| mine.contains(peer));

        let mut due = Vec::new();
        let timeout = MAX_HINT_WAIT.min(interval / 2);
        let owed = peers.has_incoming_hints();
        for peer in mine {
            let up_since = up.get(peer).filter(|status| status.up).map(|status| status.since);
            let soon = now + DELAY_AFTER_NODE_UP.min(interval / 2) + within(DELAY_AFTER_NODE_UP.min(interval) / 2);
            let schedule = all.entry(peer).or_insert(PeerSchedule { at: soon, up_since, postponed_since: None });
            if up_since.is_some() && schedule.up_since != up_since {
                // Let a returning peer receive its hints first, even if it is overdue. The delay is bounded so that a
                // flapping peer is still compared.
                let since = *schedule.postponed_since.get_or_insert(now);
                schedule.at = if now < since + timeout { soon } else { schedule.at.min(soon) };
            }

            schedule.up_since = up_since;
            // The interval may have been shortened since this was scheduled.
            schedule.at = schedule.at.min(now + interval);

            if up_since.is_some() && schedule.at <= now {
                let missing = owed
                    || up.get(peer).is_some_and(|status| status.flags.catching_up)
                    || self.inner.replica.hints().waiting(peer).is_some();
                if missing && now < *schedule.postponed_since.get_or_insert(now) + timeout {
                    continue;
                }
                schedule.postponed_since = None;
                schedule.at = now + interval * 3 / 4 + within(interval / 4);
                due.push(peer);
            }
        }
        due
    }

    /// Runs one anti-entropy round with `peer`. Returns its statistics and last error.
    ///
    /// With `only`, compares no other partition, and removes from that set the partitions that may still differ.
    async fn round(
        &self,
        peer: StoreId,
        scope: &Scope,
        mut only: Option<&mut BTreeSet<PartitionId>>,
        on_progress: ProgressFn<'_>,
    ) -> (Repaired, Option<String>) {
        let permit = RoundPermit::acquire(&self.inner).await;
        let Some(snapshot) = self.inner.layout_manager.member_snapshot() else { return not_in_cluster() };
        let mut comparison =
            Comparison { worker: self, permit, snapshot: &snapshot, peer, scope, done: Repaired::default() };
        let mut last_error = None;
        let _run = self.inner.worker.begin();

        for (classes, mut partitions) in scope.shared_with(&snapshot, peer) {
            partitions.retain(|partition| only.as_ref().is_none_or(|only| only.contains(partition)));
            let (moving, mut unfinished): (BTreeSet<PartitionId>, BTreeSet<PartitionId>) =
                partitions.iter().partition(|partition| is_moving(&snapshot, **partition, &classes));
            if !moving.is_empty() {
                comparison.done.unfinished += moving.len() as u64;
                last_error = Some(RepairError::LayoutChanging.to_string());
            }

            // Finish sealed GC rounds first, or tombstones that the peers have dropped would show as differences.
            for partition in self.inner.replica.gc().unfinished_rounds() {
                if unfinished.contains(&partition) {
                    self.inner.reaper.finish(&snapshot, partition).await;
                }
            }

            let failed_before = comparison.done.failed;
            if let Err(reason) = comparison.compare(classes, &mut unfinished, on_progress).await {
                debug!(%peer, why = %reason, "an anti-entropy comparison ended early");
                let reason = format!("cannot compare with {}: {reason}", snapshot.chain.name(peer));
                self.inner.worker.record_error(reason.clone());
                last_error = Some(reason);
            }
            comparison.done.unfinished += unfinished.len() as u64;

            if let Some(only) = &mut only {
                let has_failed = comparison.done.failed > failed_before;
                only.retain(|at| {
                    !(moving.contains(at) || unfinished.contains(at) || has_failed && partitions.contains(at))
                });
            }
        }

        let done = comparison.done;
        let metrics = &self.inner.metrics.repair;
        metrics.rounds.inc();
        metrics.compared.inc_by(done.compared);
        metrics.differed.inc_by(done.differed);
        metrics.repaired.inc_by(done.repaired);
        metrics.bytes.inc_by(done.bytes);
        (done, last_error)
    }

    /// Fails unless the layout that the comparison began under is still the newest.
    fn check_layout_unchanged(&self, snapshot: &LayoutSnapshot) -> Result<(), RepairError> {
        let is_newest = self.inner.layout_manager.newest_version() == snapshot.newest().version();
        if is_newest { Ok(()) } else { Err(RepairError::LayoutChanging) }
    }
}

/// One round's comparison with a peer, and its statistics so far.
struct Comparison<'a> {
    worker: &'a AntiEntropy,
    permit: RoundPermit<'a>,
    snapshot: &'a LayoutSnapshot,
    peer: StoreId,
    scope: &'a Scope,
    done: Repaired,
}

impl Comparison<'_> {
    /// Compares and repairs the partitions in `unfinished` for `classes`, removing each from the set once done.
    async fn compare(
        &mut self,
        classes: Vec<u16>,
        unfinished: &mut BTreeSet<PartitionId>,
        on_progress: ProgressFn<'_>,
    ) -> Result<(), RepairError> {
        let Inner { env, replica, worker, .. } = &*self.worker.inner;
        let width = if self.scope.dry_run { FingerprintWidth::Full } else { FingerprintWidth::Short };
        let mut params =
            CompareParams { salt: env.entropy.u64(), width, first: replica.recovery().first_hour(), classes };
        let partitions: Vec<PartitionId> = unfinished.iter().copied().collect();
        let mut at_once = PARTITIONS;

        for some in partitions.chunks(PARTITIONS) {
            worker.progress((partitions.len() - unfinished.len()) as u64, partitions.len() as u64);
            self.permit.next_step().await;

            let (same, differ) = self.compare_roots(&mut params, some).await?;
            self.done.compared += (same.len() + differ.len()) as u64;
            self.done.differed += differ.len() as u64;
            unfinished.retain(|partition| !same.contains(partition));
            on_progress(&self.done);

            let mut left = &differ[..];
            while !left.is_empty() {
                let (batch, later) = left.split_at(at_once.min(left.len()));
                let mut walk = Walk::new(params.clone(), batch.iter().copied());
                match self.walk(&mut walk).await {
                    Ok(()) => {
                        on_progress(&self.done);
                        unfinished
                            .retain(|partition| !batch.contains(partition) || walk.unfinished().contains(partition));
                        left = later;
                    }
                    // The request may have timed out because it covered too many partitions.
                    Err(_) if at_once > MIN_PARTITIONS => at_once = (at_once / 4).max(MIN_PARTITIONS),
                    Err(reason) => return Err(reason),
                }
            }
        }
        Ok(())
    }

    /// Returns the partitions whose Merkle roots match and those whose roots differ. Omits any that either side cannot
    /// compare.
    async fn compare_roots(
        &self,
        params: &mut CompareParams,
        partitions: &[PartitionId],
    ) -> Result<(Vec<PartitionId>, Vec<PartitionId>), RepairError> {
        let replica = &self.worker.inner.replica;
        for _ in 0..TRIES {
            // Unsynced partitions are omitted; recovery handles them first.
            let trees = replica.retry_for(OVERLOAD_LIMIT, || replica.recovery().trees(partitions, params)).await?;
            let roots: Vec<(PartitionId, Root)> = trees.iter().map(|(at, tree)| (*at, tree.root())).collect();
            let Some(request) = Roots::of(params, &roots).into_iter().next() else { return Ok(Default::default()) };

            let reply = self.call_peer(CompareRoots::from(&request)).await?;
            match reply.read() {
                // The peer has entered a later expiry hour, which changes the roots. Retry with its hour.
                Some(RootsReply::Later(first)) if first > params.first => params.first = first,
                Some(RootsReply::Compared { differ, cannot }) => {
                    let compared = roots.into_iter().map(|(partition, _)| partition).filter(|at| !cannot.contains(at));
                    return Ok(compared.partition(|partition| !differ.contains(partition)));
                }
                _ => return Err(invalid_reply("malformed Merkle root comparison")),
            }
        }
        Err(RepairError::ExpiryHourMismatch)
    }

    /// Descends the trees whose roots differ, and repairs the keys that it finds.
    async fn walk(&mut self, walk: &mut Walk) -> Result<(), RepairError> {
        let replica = &self.worker.inner.replica;
        walk.stop_at_leaves();
        loop {
            self.next_step().await?;
            let wanted = walk.next_reads(replica.recovery().first_hour());
            if wanted.is_empty() {
                let leaves = walk.take_leaves();
                let leaves = self.compare_candidates(walk.params(), leaves).await?;
                let unfinished = self.compare_slices(walk.params(), leaves).await?;
                walk.mark_unfinished(&unfinished);
                return Ok(());
            }

            let mut read = BTreeMap::new();
            for item in wanted {
                let partition = item.partition;
                match replica
                    .retry_for(OVERLOAD_LIMIT, || replica.recovery().merkle_scan(item.clone(), walk.params()))
                    .await
                {
                    Ok(found) => read.extend(found.map(|found| (partition, found))),
                    // Continue with the other partitions; this one stays unfinished.
                    Err(reason) => {
                        warn!(%partition, why = %reason, "cannot read local data; anti-entropy skips this partition")
                    }
                }
            }
            let Some(request) = walk.build_request(&read) else { continue };
            drop(read);

            let reply = self.call_peer(Descend::from(&request)).await?;
            let reply = reply.read().ok_or_else(|| invalid_reply("malformed Merkle tree nodes"))?;
            let mut found = walk.handle_reply(reply).map_err(invalid_reply)?;

            self.count_differences(&mut found);
            if !self.scope.dry_run {
                self.exchange_all(found).await;
            }
        }
    }

    async fn next_step(&mut self) -> Result<(), RepairError> {
        self.permit.next_step().await;
        self.worker.check_layout_unchanged(self.snapshot)
    }

    async fn repair(&mut self, mut differences: Vec<Difference>) -> Result<(), RepairError> {
        self.count_differences(&mut differences);
        if self.scope.dry_run {
            return Ok(());
        }

        // In key order, neighbouring repairs read the same blocks.
        differences.sort_unstable();
        for some in differences.chunks(KEYS_PER_STEP) {
            self.exchange_all(some.to_vec()).await;
            self.next_step().await?;
        }
        Ok(())
    }

    /// Drops the differences that are out of scope, and counts the others.
    fn count_differences(&mut self, found: &mut Vec<Difference>) {
        found.retain(|difference| self.scope.includes_key(&difference.stored));
        self.done.keys += found.len() as u64;
    }

    async fn exchange_all(&mut self, found: Vec<Difference>) {
        let partitions: BTreeSet<PartitionId> = found.iter().map(|difference| difference.partition).collect();
        join_all(partitions.into_iter().map(|partition| self.exchange_gc_epochs(partition))).await;

        let mut done = self.done;
        let exchanges = found.into_iter().map(|difference| self.exchange(difference));
        let mut running = futures_util::stream::iter(exchanges).buffer_unordered(MAX_CONCURRENT_EXCHANGES);
        while let Some(exchanged) = running.next().await {
            match exchanged {
                Ok(None) => {}
                Ok(Some(bytes)) => {
                    done.repaired += 1;
                    done.bytes += bytes;
                }
                Err(reason) => {
                    done.failed += 1;
                    self.worker.inner.metrics.repair.failures.inc();
                    debug!(peer = %self.peer, why = %reason, "anti-entropy could not repair a key");
                }
            }
        }
        drop(running);
        self.done = done;
    }

    /// Exchanges sealed GC epochs with the peer, so that a rolled-back replica resyncs instead of spreading deleted
    /// data.
    async fn exchange_gc_epochs(&self, partition: PartitionId) {
        let replica = &self.worker.inner.replica;
        let request = GcRequest::status_query(partition.0, replica.gc().sealed(partition));
        if let Ok(status) = self.call_peer(request).await
            && replica.gc().missed_sealed_epoch(partition, Epoch(status.sealed))
            && let Err(error) = replica.gc().flag_rollback(partition).await
        {
            debug!(%partition, fault = %error, "cannot flag a rollback; the next comparison will detect it again");
        }
    }

    /// Repairs one key on both replicas. Returns the bytes exchanged, or `None` if nothing was needed, for example
    /// after a purge or ownership change.
    async fn exchange(&self, difference: Difference) -> Result<Option<u64>, RepairError> {
        let Inner { replica, window, .. } = &*self.worker.inner;
        let layout = self.snapshot.newest();
        let (id, generation) = name_of(&difference.stored).ok_or(RepairError::MalformedKey)?;
        let place = Place::of(layout.grid(), &id, generation);
        if place.stored != difference.stored || place.partition != difference.partition {
            return Err(invalid_reply("the key belongs to another partition"));
        }

        let settings = layout.settings(&id.bucket);
        let owns = |store| layout.member_by_store(store).is_some_and(|at| layout.owns(at, place.partition, settings));
        if generation != settings.generation || !owns(self.snapshot.me) || !owns(self.peer) {
            return Ok(None);
        }

        let target = target_of(&id, generation);
        let mut bytes = None;
        let mut sent = None;
        let mut refused = None;
        // Take the GC epoch before reading the record.
        let epoch = replica.gc().epoch(place.partition).0;

        // Send the local copy first. If the peer was merely stale, the following read needs only a digest match.
        if difference.exchange != Exchange::Fetch
            && let Some(record) = replica.retry_for(OVERLOAD_LIMIT, || replica.read_for_recovery(place.clone())).await?
        {
            bytes = Some(record.len() as u64);
            sent = Some(Bytes::copy_from_slice(&digest_of_record(&record).0));
            let _guard = self.begin_write(&record).await?;
            let write = Write { target: target.clone(), record, epoch, flush: false, repair: true };
            // Still fetch the peer's copy if it cannot accept writes.
            refused = self.call_peer(write).await.err();
        }

        if difference.exchange != Exchange::Send {
            let read = Read::for_recovery(target.clone(), sent);
            let copy = self.call_peer(read).await?;
            if let (CopyStatus::Object, Some(record)) = (copy.held(), copy.record) {
                bytes = Some(bytes.unwrap_or(0) + record.len() as u64);
                let _guard = self.begin_write(&record).await?;
                let epoch = Epoch(copy.epoch);
                let merge =
                    || merge_into(replica, layout, *window, target.clone(), record.clone(), epoch, MergeCause::Repair);
                replica.retry_for(OVERLOAD_LIMIT, merge).await?;
            }
        }
        refused.map_or(Ok(bytes), Err)
    }

    /// Waits for the rate limit, and registers the write of `record` as in flight.
    async fn begin_write(&self, record: &Bytes) -> Result<InFlightGuard, RepairError> {
        let Inner { rate, layout_manager, .. } = &*self.worker.inner;
        rate.pace(record.len() as u64).await;

        // Register before checking the layout, but after the rate limit, because the guard delays layout
        // acknowledgements.
        let guard = layout_manager.in_flight().take();
        self.worker.check_layout_unchanged(self.snapshot)?;
        Ok(guard)
    }

    async fn call_peer<M: Rpc>(&self, message: M) -> Result<M::Reply, RepairError> {
        let Inner { peers, layout_manager, .. } = &*self.worker.inner;
        let version = self.snapshot.newest().version();
        let call = peers.call_in(self.peer, message, version, Vec::new(), RPC_TIMEOUT);
        Ok(yield_to_layout_change(layout_manager, peers, self.peer, version, call).await?)
    }
}

/// Returns the result of a repair on a node that is no member.
fn not_in_cluster() -> (Repaired, Option<String>) {
    (Repaired { unfinished: 1, ..Repaired::default() }, Some(RepairError::NotInCluster.to_string()))
}

fn invalid_reply(problem: impl std::fmt::Display) -> RepairError {
    RepairError::InvalidReply(problem.to_string())
}

fn other_members(snapshot: &LayoutSnapshot) -> impl Iterator<Item = StoreId> {
    snapshot.other_members().map(|member| member.store)
}

/// Returns whether a layout change is moving the replicas of all these placement classes in a partition.
fn is_moving(snapshot: &LayoutSnapshot, partition: PartitionId, classes: &[u16]) -> bool {
    let layouts = snapshot.chain.distinct_live();
    let newest = snapshot.newest();
    let stays = |bucket: &Option<Bucket>| {
        classes.contains(&newest.class_of(settings_of(newest, bucket.as_ref())))
            && snapshot.chain.keeps_replicas(partition, bucket.as_ref())
    };
    layouts.len() > 1 && !placements(&layouts).iter().any(stays)
}

/// Returns the partitions that both members replicate.
fn shared_partitions(layout: &Layout, me: StoreId, peer: StoreId) -> SharedPartitions {
    let (Some(mine), Some(theirs)) = (layout.member_by_store(me), layout.member_by_store(peer)) else {
        return SharedPartitions::new();
    };
    let spec = layout.spec();
    let configured = spec.buckets.values();
    let classes: BTreeMap<u16, &BucketSettings> =
        configured.chain([&spec.default_bucket]).map(|settings| (layout.class_of(settings), settings)).collect_map();
    let mut shared = SharedPartitions::new();
    for partition in layout.partitions_of(me) {
        let both = |settings: &BucketSettings| {
            layout.owns(mine, partition, settings) && layout.owns(theirs, partition, settings)
        };
        let classes: Vec<u16> =
            classes.iter().filter(|(_, settings)| both(settings)).map(|(class, _)| *class).collect();
        if !classes.is_empty() {
            shared.entry(classes).or_default().push(partition);
        }
    }
    shared
}
