//! Hinted handoff: delivers missed writes to replicas that are back up.
//!
//! One task per target reads the hints (`replica::hints`), reads each object *after* its hint, and sends it as a normal
//! write in all live layouts. The hint is removed only if its revision is unchanged, so a concurrent write is never
//! mistaken for delivered.
//!
//! If the target no longer owns the object in any live layout, the object goes to the current replicas, whether or not
//! the target is up. Any that fail get their own hint. Removed nodes get none, even if a live layout lists them, or two
//! of them would pass a hint back and forth forever.
//!
//! A value hint may be the only copy of a write. During a layout change it therefore goes to all replicas in all live
//! layouts, including this node. A quorum-counted hint is removed only after its recipients have flushed it.
//!
//! Each target has its own adaptive window, so a slow target or a failing key blocks no other. Delivery starts after a
//! random delay, so that a returning node is not flooded by all its peers at once.
//!
//! Limits: `WINDOW` objects in flight and `PAGE` hints buffered per target, [`HINTS_CARRIED`] bytes of value hints
//! overall (but always one per target), and a shared byte rate. Reference hints older than the hint window are dropped
//! and their partitions marked for anti-entropy.

mod bundles;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Semaphore;
use tracing::{debug, info, warn};

use bundles::{Bundles, Destination};

use super::rate::RateLimiter;
use super::slow_disk::yield_to_layout_change;
use super::worker::{Worker, WorkerRegistry};
use crate::dynamo::cluster::{LayoutManager, LayoutSnapshot, NodeContext};
use crate::dynamo::peers::{Peers, Rank, target_of};
use crate::dynamo::replica::StrandedKeys;
use crate::dynamo::replica::{
    Hint, HintEnd, HintPage, MergeCause, MergeRequest, Place, Replica, ReplicaError, ValueHintRequest, name_of,
};
use crate::platform::env::join::join_all;
use crate::platform::env::{Bug, Env, Pages};
use crate::platform::metrics::{HintDropReason, Metrics};
use crate::platform::transport::RpcError;
use crate::platform::transport::messages::{RefusalCode, Write};
use crate::protocol::causality::{MergeRules, decode_object, digest_of_record, encode_object};
use crate::protocol::gc::Epoch;
use crate::protocol::pacing::{AdaptiveWindow, Backoff};
use crate::protocol::ring::live::replicas_of;
use crate::protocol::ring::{BucketSettings, Layout};
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, ObjectId, PartitionId, Setting, StoreId, Wall};

/// Longest wait for room in the storage queue. A delivery delays newer layouts meanwhile.
const OVERLOAD_LIMIT: Duration = Duration::from_secs(1);
const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum objects in flight per target.
const WINDOW: usize = 256;
/// Number of hints read per page.
const PAGE: usize = 256;
/// Consecutive key failures after which the whole round backs off.
const MAX_CONSECUTIVE_FAILURES: u32 = 64;
/// Maximum burst of the rate limiter, in bytes.
const BURST: u64 = 1 << 20;
/// Maximum random delay before delivery to a target that has come up.
const MAX_START_DELAY: Duration = Duration::from_secs(1);
/// Interval between checks of a down target, and between delivery rounds.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between scans for expired hints.
const SWEEP_EVERY: Duration = Duration::from_secs(60);
/// Maximum time after a layout change in which earlier requests may still create hints.
const LATE_HINT_DELAY: Duration = Duration::from_secs(60);
/// Backoff after a failed round.
const RETRY_BACKOFF: Backoff = Backoff { base: Duration::from_millis(200), cap: Duration::from_secs(20) };
/// Interval between counts of the hints that a sync point waits for.
const SYNC_POINT_INTERVAL: Duration = Duration::from_millis(20);

/// Configuration of hinted handoff.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct HintOptions {
    /// Maximum age of a reference hint.
    pub(crate) window: Duration,
    /// Retention of request IDs, measured by the object's timestamps. Must be the same on all nodes.
    pub(crate) idempotency_window: Duration,
    /// Maximum bytes sent per second; 0 is unlimited.
    pub(crate) rate: u64,
}

/// The state of hint delivery to one target.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum HandoffStage {
    /// The target is down.
    #[default]
    Waiting,
    /// The target is up, and delivery starts after a short random delay.
    Starting,
    /// Hints are being sent.
    Replaying,
    /// Delivery failed and will be retried.
    BackingOff,
    /// The target is no longer a member, so its hints go to the current replicas.
    Replaced,
    /// The worker is paused.
    Paused,
}

impl HandoffStage {
    /// Returns the name used in the API.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Starting => "starting",
            Self::Replaying => "replaying",
            Self::BackingOff => "backing_off",
            Self::Replaced => "replaced",
            Self::Paused => "paused",
        }
    }
}

/// Progress of hint delivery to one target.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Replaying {
    /// The current delivery state.
    pub stage: HandoffStage,
    /// Hints delivered since the target last had none pending.
    pub replayed: u64,
    /// The most recent delivery error.
    pub trouble: Option<String>,
}

/// A cloneable handle to the hinted handoff worker.
#[derive(Clone)]
pub struct Hints {
    inner: Arc<Inner>,
}

struct Inner {
    env: Env,
    replica: Replica,
    peers: Peers,
    layout_manager: LayoutManager,
    metrics: Arc<Metrics>,
    window: Setting<Duration>,
    idempotency_window: Duration,
    rate: RateLimiter,
    worker: Worker,
    /// Targets that have a delivery task.
    targets: Mutex<BTreeMap<StoreId, Replaying>>,
    /// Limits the number of objects in memory across all targets.
    permits: Semaphore,
    /// Bytes of value hints in flight. Tracked separately, because they are loaded before a permit is taken.
    bytes_in_flight: AtomicU64,
}

const MAX_OBJECTS_IN_FLIGHT: usize = 32;
/// Maximum objects in flight to a degraded target while hints are being delivered to another.
const DEGRADED_WINDOW: usize = MAX_OBJECTS_IN_FLIGHT / 4;
/// Total bytes of in-flight value hints at which further sends wait.
pub const HINTS_CARRIED: u64 = 4 << 20;

/// Guard that counts a value hint's bytes as in flight.
struct InFlightBytes<'a>(&'a AtomicU64, u64);

impl<'a> InFlightBytes<'a> {
    fn new(all: &'a AtomicU64, hint: &Hint) -> Self {
        let bytes = hint.kept.as_ref().map_or(0, |kept| kept.record.len() as u64);
        all.fetch_add(bytes, Ordering::Relaxed);
        Self(all, bytes)
    }
}

impl Drop for InFlightBytes<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

/// Schedule for redirecting the hints of a down target that no longer owns their keys.
#[derive(Default)]
struct RedirectState {
    /// The live layout versions at the last check.
    live: Vec<u64>,
    /// Scans remaining; the next is due at `at`.
    scans_left: u32,
    at: Mono,
    attempt: u32,
}

/// A failure to deliver a hint.
#[derive(Debug)]
enum DeliveryError {
    /// Only this key failed.
    Key(String),
    /// Delivery to the target is currently impossible.
    Owner(String),
}

impl From<ReplicaError> for DeliveryError {
    fn from(error: ReplicaError) -> Self {
        Self::Key(format!("cannot access a hinted key on this node: {error}"))
    }
}

/// The reason a delivery round stopped early or delivered nothing.
#[derive(Debug, thiserror::Error)]
enum RoundError {
    #[error("{0} hints cannot be read")]
    Unreadable(u64),
    #[error("hints cannot be read: {0}")]
    Scan(ReplicaError),
    #[error("{0}")]
    Delivery(String),
    #[error("the worker was paused")]
    Paused,
    #[error("the target is down")]
    TargetDown,
}

impl std::fmt::Debug for Hints {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Hints").field(&*self.targets()).finish()
    }
}

impl Hints {
    /// Starts the hinted handoff worker.
    #[must_use]
    pub(crate) fn spawn(context: &NodeContext, registry: &WorkerRegistry, options: HintOptions) -> Self {
        let NodeContext { env, replica, peers, layout_manager, metrics } = context.clone();
        let HintOptions { window, idempotency_window, rate } = options;
        let worker = registry.register("hints", "Delivers missed writes to replicas that are back up.", Some(rate));
        let rate = RateLimiter::new(&env, &worker, |rate| rate.min(BURST));

        let inner = Inner {
            env,
            replica,
            peers,
            layout_manager,
            metrics,
            window: window.into(),
            idempotency_window,
            rate,
            worker,
            targets: Mutex::default(),
            permits: Semaphore::new(MAX_OBJECTS_IN_FLIGHT),
            bytes_in_flight: AtomicU64::new(0),
        };
        let this = Self { inner: Arc::new(inner) };
        context.env.tasks.spawn(this.clone().run());
        this
    }

    /// Sets the maximum age of reference hints.
    pub(crate) fn set_window(&self, window: Duration) {
        self.inner.window.set(window);
    }

    fn targets(&self) -> MutexGuard<'_, BTreeMap<StoreId, Replaying>> {
        self.inner.targets.lock()
    }

    /// Returns the delivery progress by target.
    #[must_use]
    pub fn now(&self) -> BTreeMap<StoreId, Replaying> {
        self.targets().clone()
    }

    /// Returns the bytes of value hints in flight.
    #[must_use]
    pub fn bytes_in_flight(&self) -> u64 {
        self.inner.bytes_in_flight.load(Ordering::Relaxed)
    }

    /// Keeps a delivery task running for each target with pending hints.
    async fn run(self) {
        let Inner { env, replica, .. } = &*self.inner;
        let mut changes = replica.hints().watch();
        loop {
            changes.mark_unchanged();
            {
                // The lock ensures that an exiting task has either deregistered or will see the new hints.
                let mut targets = self.targets();
                for target in replica.hints().targets().into_keys() {
                    targets.entry(target).or_insert_with(|| {
                        env.tasks.spawn(self.clone().replay(target));
                        Replaying::default()
                    });
                }
            }
            // The replica outlives this task, so the sender is never gone while it waits.
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    fn update_status(&self, target: StoreId, change: impl FnOnce(&mut Replaying)) {
        if let Some(replaying) = self.targets().get_mut(&target) {
            change(replaying);
        }
    }

    /// Deregisters the target's task and returns true if it has no pending hints.
    fn finish_if_drained(&self, target: StoreId) -> bool {
        let mut targets = self.targets();
        let finished = self.inner.replica.hints().waiting(target).is_none();
        if finished && let Some(Replaying { replayed: 1.., .. }) = targets.remove(&target) {
            debug!(%target, "delivered all hints for the target");
        }
        finished
    }

    async fn replay(self, target: StoreId) {
        let Inner { env, peers, worker, .. } = &*self.inner;
        let mut window = AdaptiveWindow::new(WINDOW);
        let mut attempt = 0;
        let mut started = false;
        let mut swept = None;
        let mut at = Bytes::new();
        let mut redirect = RedirectState::default();
        let mut bundles = Bundles::new(peers, RPC_TIMEOUT);
        let mut changes = peers.watch();
        let mut signal = worker.run_signal();

        while !self.finish_if_drained(target) {
            if worker.is_paused() {
                self.update_status(target, |replaying| replaying.stage = HandoffStage::Paused);
                worker.wait_if_paused().await;
            }

            changes.mark_unchanged();
            self.drop_expired_hints(target, &mut swept).await;
            let Some(replaced) = self.delivery_mode(target) else {
                started = false;
                self.redirect_hints(&bundles, target, &mut window, &mut redirect).await;
                self.update_status(target, |replaying| replaying.stage = HandoffStage::Waiting);
                let _ = env.timeout(POLL_INTERVAL, changes.changed()).await;
                continue;
            };

            if !started {
                started = true;
                bundles = Bundles::new(peers, RPC_TIMEOUT);
                self.update_status(target, |replaying| replaying.stage = HandoffStage::Starting);
                let hints = self.inner.replica.hints().waiting(target).unwrap_or_default();
                info!(%target, keys = hints.keys, bytes = hints.bytes, "starting hint delivery");
                env.clock.sleep(Duration::from_micros(env.entropy.below(MAX_START_DELAY.as_micros() as u64))).await;
                continue;
            }

            let stage = if replaced { HandoffStage::Replaced } else { HandoffStage::Replaying };
            self.update_status(target, |replaying| replaying.stage = stage);
            let round = {
                let _run = worker.begin();
                self.round(&bundles, target, &mut window, &mut at, false).await
            };

            match round {
                Ok(()) => {
                    attempt = 0;
                    if self.finish_if_drained(target) {
                        return;
                    }
                    // New or undeliverable hints remain. Pause to avoid a busy loop.
                    env.clock.sleep(POLL_INTERVAL).await;
                }
                // In-flight sends have finished. Resume from `at` after the pause.
                Err(_) if worker.is_paused() => {}
                Err(reason) => {
                    debug!(%target, why = %reason, "hint delivery failed; will retry");
                    worker.record_error(format!(
                        "cannot deliver hints to {}: {reason}",
                        self.inner.layout_manager.name(target)
                    ));
                    self.inner.metrics.hints.failures.inc();
                    self.update_status(target, |replaying| {
                        replaying.stage = HandoffStage::BackingOff;
                        replaying.trouble = Some(reason.to_string());
                    });
                    worker.wait_for_next_run(&mut signal, env.backoff(RETRY_BACKOFF, attempt)).await;
                    attempt += 1;
                }
            }
        }
    }

    /// Returns `Some(false)` if the target is up, `Some(true)` if it has left and its hints must be redirected, and
    /// `None` if delivery must wait.
    fn delivery_mode(&self, target: StoreId) -> Option<bool> {
        if self.inner.env.buggify.injects(Bug::SkipHintReplay) {
            return None;
        }
        let snapshot = self.inner.layout_manager.snapshot()?;
        if snapshot.is_removed(target) || snapshot.chain.member(target).is_none() {
            return Some(true);
        }
        self.inner.peers.up().is_up(target).then_some(false)
    }

    /// Redirects a down target's hints for keys it no longer owns, and drops those of purged buckets. Runs after each
    /// layout change and once more for late hints.
    async fn redirect_hints(
        &self,
        bundles: &Bundles,
        target: StoreId,
        window: &mut AdaptiveWindow,
        redirect: &mut RedirectState,
    ) {
        let Inner { env, layout_manager, worker, metrics, .. } = &*self.inner;
        let injects = |rule| env.buggify.injects(rule);
        if injects(Bug::SkipHintReplay) || injects(Bug::KeepHintsForFormerOwner) {
            return;
        }

        let Some(snapshot) = layout_manager.snapshot() else { return };
        let now = env.clock.now();
        let live = snapshot.live();
        if redirect.live != live {
            *redirect = RedirectState { live, scans_left: 2, at: now, attempt: 0 };
        }
        if redirect.scans_left == 0 || now < redirect.at {
            return;
        }

        let _run = worker.begin();
        match self.round(bundles, target, window, &mut Bytes::new(), true).await {
            Ok(()) => {
                redirect.scans_left -= 1;
                redirect.at = now + LATE_HINT_DELAY;
                redirect.attempt = 0;
            }
            Err(reason) => {
                debug!(%target, why = %reason, "cannot redirect hints to the current replicas; will retry");
                worker.record_error(format!("cannot redirect the hints for {}: {reason}", snapshot.chain.name(target)));
                metrics.hints.failures.inc();
                self.update_status(target, |replaying| replaying.trouble = Some(reason.to_string()));
                redirect.at = now + env.backoff(RETRY_BACKOFF, redirect.attempt);
                redirect.attempt += 1;
            }
        }
    }

    /// Returns whether the target no longer owns the key in any live layout, or the bucket was purged.
    fn is_misdirected(&self, target: StoreId, stored: &Bytes) -> bool {
        let (Some(snapshot), Some((id, generation))) = (self.inner.layout_manager.snapshot(), name_of(stored)) else {
            return false;
        };
        let newest = snapshot.newest();
        let partition = newest.partition_of(&id.bucket, &id.key);
        generation < newest.settings(&id.bucket).generation
            || layouts_owning(&snapshot, partition, &id, target).is_empty()
    }

    /// Delivers the target's hints after key `at`, or only the misdirected ones. If it stops early, sets `at` to the
    /// resume position so that failing keys do not block later ones.
    async fn round(
        &self,
        bundles: &Bundles,
        target: StoreId,
        window: &mut AdaptiveWindow,
        at: &mut Bytes,
        redirect: bool,
    ) -> Result<(), RoundError> {
        let mut after = std::mem::take(at);
        let mut last = false;
        let mut unsent = None;
        let mut consecutive = 0;
        let mut has_succeeded = false;
        let mut failed = None;
        let mut queue: VecDeque<(Bytes, Hint)> = VecDeque::new();
        let mut sending = FuturesUnordered::new();
        let mut calls = FuturesUnordered::new();

        loop {
            let size = window.size().min(self.max_window(target));
            // Refill only when half the window is free, so that reads, remote merges and removals are batched.
            let can_refill = sending.len() <= size / 2;
            while can_refill
                && sending.len() < size
                && unsent.is_none()
                && (sending.is_empty() || self.bytes_in_flight() < HINTS_CARRIED)
            {
                let Some((stored, hint)) = queue.pop_front() else {
                    if last {
                        break;
                    }
                    match self.page(target, &after).await {
                        Ok(page) => {
                            let should_send =
                                |(stored, _): &(Bytes, Hint)| !redirect || self.is_misdirected(target, stored);
                            queue.extend(page.entries.into_iter().filter(should_send));
                            if page.unreadable > 0 {
                                failed = Some(RoundError::Unreadable(page.unreadable));
                            }
                            last = page.next.is_none();
                            after = page.next.unwrap_or_default();
                        }
                        // Still wait for the in-flight sends.
                        Err(error) => unsent = Some(RoundError::Scan(error)),
                    }
                    continue;
                };
                let carried = InFlightBytes::new(&self.inner.bytes_in_flight, &hint);
                sending.push(self.send_one(bundles, target, stored, hint, carried));
            }

            let Some(sent) = bundles.drive(&mut sending, &mut calls).await else { break };
            match sent {
                Ok(took) => {
                    consecutive = 0;
                    has_succeeded = true;
                    took.into_iter().for_each(|took| window.on_answer(took));
                }
                Err(DeliveryError::Key(reason)) => {
                    consecutive += 1;
                    if consecutive >= MAX_CONSECUTIVE_FAILURES {
                        unsent.get_or_insert(RoundError::Delivery(reason.clone()));
                    }
                    self.inner.metrics.hints.failures.inc();
                    failed = Some(RoundError::Delivery(reason.clone()));
                    self.update_status(target, |replaying| replaying.trouble = Some(reason));
                }
                Err(DeliveryError::Owner(reason)) => {
                    window.on_failure();
                    unsent.get_or_insert(RoundError::Delivery(reason));
                }
            }

            if unsent.is_none() && self.inner.worker.is_paused() {
                unsent = Some(RoundError::Paused);
            }
            if unsent.is_none() && !redirect && self.delivery_mode(target).is_none() {
                unsent = Some(RoundError::TargetDown);
            }
        }

        if let Some(error) = unsent {
            *at = after;
            return Err(error);
        }
        match failed {
            // Report key failures if nothing succeeded, so that the caller backs off.
            Some(error) if !has_succeeded => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the limit of a target's window, which keeps a degraded target from taking all the shared permits.
    fn max_window(&self, target: StoreId) -> usize {
        let competes = |(other, delivery): (&StoreId, &Replaying)| {
            *other != target && matches!(delivery.stage, HandoffStage::Replaying | HandoffStage::Replaced)
        };
        let is_degraded = self.inner.peers.up().rank(target) == Rank::Degraded;
        if is_degraded && self.targets().iter().any(competes) { DEGRADED_WINDOW } else { WINDOW }
    }

    async fn page(&self, target: StoreId, after: &Bytes) -> Result<HintPage, ReplicaError> {
        let replica = &self.inner.replica;
        replica.retry_for(OVERLOAD_LIMIT, || replica.hints_of(target, after.clone(), PAGE)).await
    }

    /// Removes a hint, unless it has changed since it was read.
    async fn end_hint(
        &self,
        target: StoreId,
        stored: &Bytes,
        hint: &Hint,
        reason: HintEnd,
    ) -> Result<(), DeliveryError> {
        let replica = &self.inner.replica;
        Ok(replica
            .retry_for(OVERLOAD_LIMIT, || replica.remove_hint(target, stored.clone(), hint.revision, reason))
            .await?)
    }

    /// Delivers, redirects or drops one hint. Returns the target's latency after a direct delivery.
    async fn send_one(
        &self,
        bundles: &Bundles,
        target: StoreId,
        stored: Bytes,
        hint: Hint,
        _carried: InFlightBytes<'_>,
    ) -> Result<Option<Duration>, DeliveryError> {
        let Inner { env, replica, layout_manager, .. } = &*self.inner;
        let discard =
            async |reason| self.end_hint(target, &stored, &hint, HintEnd::Dropped(reason)).await.map(|()| None);
        let not_in_cluster = || DeliveryError::Owner("this node is not in a cluster".into());

        if hint.kept.is_some() && replica.recovery().snapshot_in_progress() {
            return Err(DeliveryError::Owner("a snapshot is in progress".into()));
        }
        if self.is_too_old(&hint) {
            return discard(HintDropReason::TooOld).await;
        }
        let Some((id, generation)) = name_of(&stored) else { return discard(HintDropReason::Gone).await };

        let layout = layout_manager.newest().ok_or_else(not_in_cluster)?;
        let settings = layout.settings(&id.bucket);
        if generation < settings.generation {
            keep_if_stranded(replica, settings, &id, generation, &hint).await?;
            return discard(HintDropReason::Purged).await;
        }

        // A leaving node would take its stranded keys with it, so there the hint stays and blocks the change.
        let place = Place::of(layout.grid(), &id, generation);
        let me = layout.member_by_store(replica.identity().store());
        let is_staying = me.is_some_and(|index| layout.member(index).weight > 0);
        if is_staying && hint.predates(replica.gc().highest_known_sealed(place.partition)) {
            strand_rejected(replica, id, &hint).await?;
            return discard(HintDropReason::TooOld).await;
        }

        // Hold the permit from loading the object until it is sent.
        let Ok(_permit) = self.inner.permits.acquire().await else { return Ok(None) };
        let rules = settings.kind().merge_rules(self.inner.idempotency_window);
        let Some((record, epoch)) = self.load_object(&place, &id, &hint, &rules).await? else {
            return discard(HintDropReason::Gone).await;
        };
        self.inner.rate.pace(record.len() as u64).await;

        // Register as in flight before reading the layouts.
        let guard = layout_manager.in_flight().take();
        let snapshot = layout_manager.snapshot().ok_or_else(not_in_cluster)?;
        let settings = snapshot.newest().settings(&id.bucket);
        if generation < settings.generation {
            // The bucket was purged during the wait.
            keep_if_stranded(replica, settings, &id, generation, &hint).await?;
            return discard(HintDropReason::Purged).await;
        }

        // A later owner does not inherit the seal of one bucket, and would accept the record.
        if hint.kept.is_none() && Epoch(epoch) < replica.gc().sealed_for(place.partition, &place.stored) {
            return Err(DeliveryError::Key("a GC round has ended since the key was read".into()));
        }

        let flush = hint.owed && !env.buggify.injects(Bug::ReplaySkipsFlush);
        let write = Write { target: target_of(&id, generation), record, epoch, flush, repair: true };
        let delivery = Delivery { inner: &self.inner, bundles, snapshot: &snapshot, target, place, id, write };
        let took = delivery.run(&hint, rules).await?;

        // Keep the guard until the hint is removed, since delivery covered only these layouts.
        self.end_hint(target, &stored, &hint, HintEnd::Replayed).await?;
        drop(guard);
        self.update_status(target, |replaying| replaying.replayed += 1);
        Ok(took)
    }

    /// Returns the record that a hint stands for, if it still exists, and its GC epoch.
    async fn load_object(
        &self,
        place: &Place,
        id: &ObjectId,
        hint: &Hint,
        rules: &MergeRules,
    ) -> Result<Option<(Bytes, u64)>, DeliveryError> {
        let Inner { env, replica, layout_manager, .. } = &*self.inner;

        // Take the GC epoch before reading. Data that is no longer owned keeps its recorded epoch, regardless of newer
        // layouts.
        let partition = place.partition;
        let owns = layout_manager
            .snapshot()
            .is_some_and(|snapshot| !layouts_owning(&snapshot, partition, id, snapshot.me).is_empty());
        let epoch = if owns { replica.gc().epoch(partition).0 } else { replica.gc().unowned_epoch(partition).0 };

        let own = match hint {
            Hint { kept: Some(_), refers: false, .. } => None,
            Hint { kept: Some(_), .. } if env.buggify.injects(Bug::ReplayOmitsLocalObject) => None,
            _ => replica.retry_for(OVERLOAD_LIMIT, || replica.read_for_recovery(place.clone())).await?,
        };

        Ok(match (&hint.kept, own) {
            // A merged object has the lower of the two epochs.
            (Some(kept), Some(own)) => Some((merge_records(kept.record.clone(), own, rules)?, kept.epoch.min(epoch))),
            (Some(kept), None) => Some((kept.record.clone(), kept.epoch)),
            (None, own) => own.map(|own| (own, epoch)),
        })
    }

    /// Returns whether a reference hint has outlived the hint window. Always false while the clock is unconfirmed.
    fn is_too_old(&self, hint: &Hint) -> bool {
        let Inner { env, replica, window, .. } = &*self.inner;
        !hint.owed && hint.since + window.get() < env.clock.wall() && replica.identity().is_clock_confirmed()
    }

    /// Drops a target's expired hints, whether or not it is up.
    async fn drop_expired_hints(&self, target: StoreId, swept: &mut Option<Mono>) {
        let Inner { env, replica, window, .. } = &*self.inner;
        let now = env.clock.now();
        let Some(oldest) = replica.hints().oldest_droppable(target) else { return };
        let revision = crate::protocol::types::Digest([0; 16]);
        let some = Hint { owed: false, revision, since: oldest, kept: None, refers: true };
        let swept_recently = swept.is_some_and(|last| now.since(last) < SWEEP_EVERY.min(window.get() / 4));
        if swept_recently || !self.is_too_old(&some) {
            return;
        }

        *swept = Some(now);
        // What fails is tried again with the next sweep.
        let mut pages =
            Pages::new(Bytes::new(), |after| async move { self.page(target, &after).await }, |page| page.next.clone());
        while let Ok(Some(page)) = pages.next().await {
            for (stored, hint) in page.entries.into_iter().filter(|(_, hint)| self.is_too_old(hint)) {
                if self.end_hint(target, &stored, &hint, HintEnd::Dropped(HintDropReason::TooOld)).await.is_err() {
                    return;
                }
            }
        }
    }
}

/// The delivery of one hinted object under one set of live layouts.
struct Delivery<'a> {
    inner: &'a Inner,
    bundles: &'a Bundles,
    snapshot: &'a LayoutSnapshot,
    target: StoreId,
    place: Place,
    id: ObjectId,
    write: Write,
}

impl Delivery<'_> {
    /// Returns the target's latency, if the object went only to it.
    async fn run(&self, hint: &Hint, rules: MergeRules) -> Result<Option<Duration>, DeliveryError> {
        let Inner { env, replica, metrics, .. } = self.inner;
        let is_owner = self.is_owner(self.target);
        if hint.kept.is_some() && (!is_owner || self.snapshot.chain.live().len() > 1) {
            self.broadcast_value_hint(hint, rules).await?;
            return Ok(None);
        }

        if is_owner {
            let sent = env.clock.now();
            self.send(self.target).await?;
            metrics.hints.bytes.inc_by(self.write.record.len() as u64);
            return Ok(Some(env.clock.now().since(sent)));
        }

        let missed = self.send_to_owners().await;
        if !missed.is_empty() {
            let digest = digest_of_record(&self.write.record);
            let store =
                || replica.store_reference_hints_since(self.place.clone(), digest, missed.clone(), Some(hint.since));
            replica.retry_for(OVERLOAD_LIMIT, store).await?;
        }
        Ok(None)
    }

    fn is_owner(&self, store: StoreId) -> bool {
        !layouts_owning(self.snapshot, self.place.partition, &self.id, store).is_empty()
    }

    /// Sends a value hint to all replicas in all live layouts. Fails if the target is still a replica and does not
    /// accept it. The other replicas that fail get their own hint.
    async fn broadcast_value_hint(&self, hint: &Hint, rules: MergeRules) -> Result<(), DeliveryError> {
        let Self { place, write: Write { record, epoch, flush, .. }, .. } = self;
        let replica = &self.inner.replica;
        if self.is_owner(self.snapshot.me) {
            let newest = self.snapshot.newest();
            let settings = newest.settings(&self.id.bucket);
            let merge = MergeRequest {
                place: place.clone(),
                record: record.clone(),
                rules: settings.kind().merge_rules(self.inner.idempotency_window),
                class: newest.class_of(settings),
                flush: *flush,
                cause: MergeCause::Repair,
                epoch: Epoch(*epoch),
            };
            replica.retry_for(OVERLOAD_LIMIT, || replica.merge(merge.clone())).await.map_err(local_store_error)?;
        }

        if self.is_owner(self.target) {
            self.send(self.target).await?;
        }

        for owner in self.send_to_owners().await {
            let sealed = replica.gc().highest_known_sealed(place.partition);
            let request = ValueHintRequest {
                place: place.clone(),
                owner,
                record: record.clone(),
                epoch: *epoch,
                sealed,
                rules,
                flush: *flush,
                since: Some(hint.since),
            };
            replica
                .retry_for(OVERLOAD_LIMIT, || replica.store_value_hint(request.clone()))
                .await
                .map_err(local_store_error)?;
        }
        Ok(())
    }

    /// Sends the object to its replicas in all live layouts, except this node, the target and removed nodes. Returns
    /// those that failed.
    async fn send_to_owners(&self) -> Vec<StoreId> {
        let snapshot = self.snapshot;
        let includes_removed = self.inner.env.buggify.injects(Bug::HintRemovedStores);
        let mut owners = snapshot.live_owners(self.place.partition, Some(&self.id.bucket));
        owners.retain(|&owner| {
            owner != snapshot.me && owner != self.target && (includes_removed || !snapshot.is_removed(owner))
        });

        let sent = join_all(owners.iter().map(|owner| self.send(*owner))).await;
        owners.into_iter().zip(sent).filter(|(_, sent)| sent.is_err()).map(|(owner, _)| owner).collect()
    }

    /// Sends the object to a replica, which must accept it in every live layout in which it owns it.
    async fn send(&self, to: StoreId) -> Result<(), DeliveryError> {
        let Inner { layout_manager, peers, .. } = self.inner;
        let mut layouts = self.snapshot.live();
        layouts.reverse();
        let sent = self.bundles.send(Destination { to, layouts }, self.write.clone());
        let sent = yield_to_layout_change(layout_manager, peers, to, self.snapshot.newest().version(), sent);

        let layout_mismatch = match sent.await {
            Ok(written) if self.write.flush && !written.flushed => {
                return Err(DeliveryError::Key("the target accepted the write but did not flush it".into()));
            }
            Ok(written) => {
                let needed = layouts_owning(self.snapshot, self.place.partition, &self.id, to);
                if needed.iter().all(|version| written.layouts.contains(version)) {
                    return Ok(());
                }
                "the target has dropped a layout that is still live on this node".to_owned()
            }
            Err(RpcError::Refused(refused)) => match refused.why() {
                RefusalCode::Layout | RefusalCode::NotOwner => refused.detail,
                // These affect only this key. The next round reads it again, under a newer GC epoch if need be.
                RefusalCode::Syncing | RefusalCode::Damaged | RefusalCode::Malformed | RefusalCode::Sealed => {
                    return Err(DeliveryError::Key(refused.detail));
                }
                _ => return Err(DeliveryError::Owner(refused.detail)),
            },
            Err(error) => return Err(DeliveryError::Owner(error.to_string())),
        };

        // Exchange layouts with the target, since either node may be out of date.
        if let Err(reason) = layout_manager.catch_up(to, 0).await {
            debug!(%to, why = %reason, "cannot fetch layouts from the replica that refused a hint");
        }
        Err(DeliveryError::Key(layout_mismatch))
    }
}

/// Waits up to `timeout` for all hints created by `until` to be removed (a sync point), including any since merged
/// with newer ones. Returns the remaining counts by target.
pub(crate) async fn wait_for(env: &Env, replica: &Replica, until: Wall, timeout: Duration) -> BTreeMap<StoreId, u64> {
    let mut remaining = BTreeMap::new();
    let is_drained = || {
        let targets = replica.hints().targets().into_keys();
        let counts = targets.map(|target| (target, replica.hints().count_created_until(target, until)));
        remaining = counts.filter(|(_, count)| *count > 0).collect_map();
        remaining.is_empty()
    };

    env.deadline_in(timeout).wait_until(SYNC_POINT_INTERVAL.min(timeout), is_drained).await;
    remaining
}

fn local_store_error(error: ReplicaError) -> DeliveryError {
    DeliveryError::Key(format!("cannot store a hinted object on this node: {error}"))
}

/// Keeps the value of a hint from an old generation, if this node missed the end of that generation.
async fn keep_if_stranded(
    replica: &Replica,
    settings: &BucketSettings,
    id: &ObjectId,
    generation: u64,
    hint: &Hint,
) -> Result<(), ReplicaError> {
    let Some(kept) = &hint.kept else { return Ok(()) };
    let stranded = StrandedKeys(replica);
    for source in stranded.sources(&id.bucket, settings) {
        if source.generation == generation {
            stranded.keep(source, id.clone(), kept.record.clone()).await?;
        }
    }
    Ok(())
}

/// Keeps the value of a hint that a rollback has brought back from before a sealed GC epoch. Delivering it could resurrect
/// a deleted value, and keeping the hint would block GC.
async fn strand_rejected(replica: &Replica, id: ObjectId, hint: &Hint) -> Result<(), DeliveryError> {
    let Some(kept) = &hint.kept else { return Ok(()) };
    let object = decode_object(kept.record.clone()).map_err(|_| local_store_error(ReplicaError::Damaged))?;
    if object.siblings().iter().flat_map(|sibling| sibling.payloads.iter()).all(|payload| payload.is_tombstone()) {
        warn!(bucket = %id.bucket, "dropping a hinted delete from before this node's rollback");
    }
    StrandedKeys(replica).keep_object(id, object).await.map_err(local_store_error)
}

/// Merges a value hint's record with this node's own copy.
fn merge_records(kept: Bytes, own: Bytes, rules: &MergeRules) -> Result<Bytes, DeliveryError> {
    let damaged = |_| DeliveryError::Key("the hinted object is damaged on this node".to_owned());
    let mut object = decode_object(kept).map_err(damaged)?;
    let own = decode_object(own).map_err(damaged)?;
    object.merge(&own, rules);
    Ok(encode_object(&object))
}

/// Returns the live layout versions in which `store` owns the object.
fn layouts_owning(snapshot: &LayoutSnapshot, partition: PartitionId, id: &ObjectId, store: StoreId) -> Vec<u64> {
    if snapshot.is_removed(store) {
        return Vec::new();
    }
    let owns = |layout: &&Layout| replicas_of(layout, partition, Some(&id.bucket)).contains(store);
    snapshot.chain.live().iter().filter(owns).map(Layout::version).collect()
}
