//! The coordinator's shared state, and the admission, routing and error helpers that all operations use.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use tracing::debug;

use super::admission::{Admission, Permit};
use super::injected_bugs;
use super::object_route::ObjectRoute;
use super::put::WriteDrivers;
use super::record_memory::ReadMemory;
use super::relay_buffer::RelayBuffer;
use super::replies::level_error;
use super::route::Routes;
use super::write_memory::WriteLimits;
use crate::dynamo::cluster::{LayoutManager, LayoutSnapshot};
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::{Place, Replica, ReplicaError};
use crate::kv::{Error, ErrorCode};
use crate::platform::env::{Env, rare_paths};
use crate::platform::metrics::Metrics;
use crate::platform::transport::RpcError;
use crate::platform::transport::messages::rpc::Rpc;
use crate::protocol::causality::{MergeRules, RequestId};
use crate::protocol::pacing::Budget;
use crate::protocol::quorum::{Level, LevelError, Recorder, Requirement, Unavailable, requirement};
use crate::protocol::ring::validation::RequestLayouts;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, ObjectId, StoreId};

/// Limits and thresholds of a coordinator.
#[derive(Clone, Debug)]
pub struct CoordinatorLimits {
    /// Maximum number of in-flight operations.
    pub operations: usize,
    /// Retention of request IDs, measured by the object's own timestamps. Must be the same on all nodes.
    pub idempotency_window: Duration,
    /// Latency from which a response gets an explain trace even if none was requested. Zero disables this.
    pub slow: Duration,
}

impl Default for CoordinatorLimits {
    fn default() -> Self {
        Self { operations: 2000, idempotency_window: MergeRules::default().idempotency_window, slow: Duration::ZERO }
    }
}

/// A node's coordinator for reads, writes and key listings. Clones share state.
#[derive(Clone)]
pub struct Coordinator {
    pub(in crate::dynamo) inner: Arc<Inner>,
}

pub(in crate::dynamo) struct Inner {
    pub(in crate::dynamo) env: Env,
    pub(in crate::dynamo) replica: Replica,
    pub(in crate::dynamo) peers: Peers,
    pub(in crate::dynamo) layout_manager: LayoutManager,
    pub(super) routes: ArcSwapOption<Routes>,
    pub(super) me: StoreId,
    pub(super) max_in_flight: AtomicUsize,
    pub(super) idempotency_window: Duration,
    slow_threshold_ns: AtomicU64,
    pub(super) in_flight: AtomicUsize,
    /// Number of in-flight writes that have responded and are waiting for late acks.
    pub(super) late: AtomicUsize,
    pub(super) reads: Arc<Admission>,
    pub(super) read_memory: ReadMemory,
    pub(super) writes: Arc<Admission>,
    pub(super) write_limits: WriteLimits,
    pub(super) write_drivers: WriteDrivers,
    pub(super) lists: AtomicUsize,
    /// Number of requests that peers have refused because their layouts differed.
    pub(super) layout_mismatches: AtomicU64,
    pub(super) requests: Mutex<BTreeSet<RequestId>>,
    pub(in crate::dynamo) relay_buffer: Mutex<RelayBuffer>,
    pub(super) hedges: Mutex<Budget>,
    pub(super) metrics: Arc<Metrics>,
}

impl Inner {
    pub(super) fn max_in_flight(&self) -> usize {
        self.max_in_flight.load(Ordering::Relaxed)
    }
}

fn nanoseconds(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

impl std::fmt::Debug for Coordinator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Coordinator").field("me", &self.inner.me).finish_non_exhaustive()
    }
}

/// Guard that counts one operation against the in-flight limit.
pub(crate) struct InFlightSlot(Arc<Inner>);

impl Drop for InFlightSlot {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Coordinator {
    /// Creates this node's coordinator.
    #[must_use]
    pub fn new(
        env: &Env,
        replica: Replica,
        peers: Peers,
        layout_manager: LayoutManager,
        metrics: Arc<Metrics>,
        limits: CoordinatorLimits,
    ) -> Self {
        let inner = Inner {
            env: env.clone(),
            me: replica.identity().store(),
            write_drivers: WriteDrivers::start(&env.tasks, replica.storage_threads()),
            replica,
            peers,
            layout_manager,
            routes: ArcSwapOption::empty(),
            max_in_flight: limits.operations.into(),
            idempotency_window: limits.idempotency_window,
            slow_threshold_ns: AtomicU64::new(nanoseconds(limits.slow)),
            in_flight: AtomicUsize::new(0),
            late: AtomicUsize::new(0),
            reads: Arc::default(),
            read_memory: ReadMemory::new(),
            writes: Arc::default(),
            write_limits: WriteLimits::new(),
            lists: AtomicUsize::new(0),
            layout_mismatches: AtomicU64::new(0),
            requests: Mutex::default(),
            relay_buffer: Mutex::default(),
            hedges: Mutex::new(if env.buggify.at(rare_paths::NO_HEDGE_BUDGET) {
                Budget::new(50, 0)
            } else {
                Budget::hedging()
            }),
            metrics,
        };
        Self { inner: Arc::new(inner) }
    }

    /// Returns the number of in-flight operations.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.inner.in_flight.load(Ordering::Relaxed)
    }

    /// Limits the memory of the local records that running requests hold. Call once, before the first request.
    pub(crate) fn limit_record_memory(&self, bytes: usize) {
        self.inner.write_limits.limit_to(bytes);
        self.inner.read_memory.limit_to(bytes);
    }

    /// Sets the maximum number of in-flight operations.
    pub(crate) fn set_max_in_flight(&self, max: usize) {
        self.inner.max_in_flight.store(max, Ordering::Relaxed);
    }

    /// Returns the latency from which every response gets an explain trace. Zero means disabled.
    #[must_use]
    pub(crate) fn slow_threshold(&self) -> Duration {
        Duration::from_nanos(self.inner.slow_threshold_ns.load(Ordering::Relaxed))
    }

    /// Sets the latency from which every response gets an explain trace. Zero disables this.
    pub(crate) fn set_slow_threshold(&self, slow: Duration) {
        self.inner.slow_threshold_ns.store(nanoseconds(slow), Ordering::Relaxed);
    }

    /// Returns an operation's explain recorder and the time from which its trace is included in the response.
    pub(crate) fn recorder(&self, queried: bool, began: Mono) -> (Option<Recorder>, Option<Mono>) {
        if queried {
            return (Some(Recorder::new(began)), Some(began));
        }
        let slow = self.slow_threshold();
        if slow.is_zero() { (None, None) } else { (Some(Recorder::without_versions(began)), Some(began + slow)) }
    }

    pub(crate) fn admit(&self) -> Result<InFlightSlot, Error> {
        let admitted = InFlightSlot(Arc::clone(&self.inner));
        if self.inner.in_flight.fetch_add(1, Ordering::Relaxed) < self.inner.max_in_flight() {
            return Ok(admitted);
        }
        Err(self.in_flight_limit_error())
    }

    fn in_flight_limit_error(&self) -> Error {
        self.overloaded_error(format!(
            "this node is at its limit of {} in-flight operations; retry later",
            self.inner.max_in_flight()
        ))
    }

    /// Returns and counts an `overloaded` error if a read (or, with `writes`, a write) would not be admitted now.
    /// Calling this before parsing a request makes load shedding cheaper.
    pub(crate) fn reject_if_overloaded(&self, writes: bool) -> Result<(), Error> {
        if self.in_flight() >= self.inner.max_in_flight() {
            return Err(self.in_flight_limit_error());
        }
        self.admission(writes).refuse_if_full().map_err(|detail| self.overloaded_error(detail))
    }

    /// Returns the admission control of writes, or else of reads.
    pub(crate) fn admission(&self, writes: bool) -> &Arc<Admission> {
        if writes { &self.inner.writes } else { &self.inner.reads }
    }

    pub(super) fn now(&self) -> Mono {
        self.inner.env.clock.now()
    }

    pub(super) fn time_left(&self, deadline: Mono) -> Duration {
        self.inner.env.deadline(deadline).left()
    }

    /// Sends a write or a hint, which must count in every live layout.
    pub(super) fn call_replica<M: Rpc>(
        &self,
        located: &ObjectRoute,
        to: StoreId,
        message: M,
        budget: Duration,
    ) -> impl Future<Output = Result<M::Reply, RpcError>> + use<M> {
        self.inner.peers.traced(located.trace).call_in(to, message, located.version(), located.older_versions(), budget)
    }

    pub(crate) fn idempotency_window(&self) -> Duration {
        self.inner.idempotency_window
    }

    /// Waits up to `timeout` for a concurrency permit. The caller must already have an in-flight slot.
    pub(crate) async fn acquire_permit<'a>(
        &'a self,
        admission: &'a Arc<Admission>,
        timeout: Duration,
    ) -> Result<Permit<'a>, Error> {
        admission.acquire(&self.inner.env, timeout).await.map_err(|detail| self.overloaded_error(detail))
    }

    /// Builds an `overloaded` error and counts it in the metrics.
    pub(super) fn overloaded_error(&self, detail: impl ToString) -> Error {
        self.inner.metrics.quorum.overloaded.inc();
        self.refuse_for_now(ErrorCode::Overloaded, detail.to_string())
    }

    /// Builds the error of a request that was not applied, and may succeed after a delay.
    pub(super) fn refuse_for_now(&self, code: ErrorCode, detail: impl Into<String>) -> Error {
        self.with_retry_after(Error::refused(code, detail))
    }

    /// Adds a retry delay, with jitter so that clients rejected together do not retry together.
    pub(crate) fn with_retry_after(&self, mut error: Error) -> Error {
        error.retry_after = Some(Duration::from_millis(500 + self.inner.env.entropy.below(1000)));
        error
    }

    pub(crate) fn locate(&self, id: &ObjectId) -> Result<ObjectRoute, Error> {
        let (known, routes) = self.member_routes()?;

        let layout = known.newest();
        let settings = layout.settings(&id.bucket);
        let place = Place::of(layout.grid(), id, settings.generation);
        let route = routes.get(place.partition, &id.bucket);
        let class = layout.class_of(settings);
        let generation = settings.generation;
        let rules = settings.kind().merge_rules(self.inner.idempotency_window);
        Ok(ObjectRoute { snapshot: known, id: id.clone(), generation, place, route, rules, class, trace: None })
    }

    /// Like [`Self::routes`], but fails unless this node is a member or a guest.
    #[inline]
    pub(super) fn member_routes(&self) -> Result<(Arc<LayoutSnapshot>, Arc<Routes>), Error> {
        let Some((known, routes)) = self.routes() else {
            let detail = "this node is not in a cluster yet; run `quorate status` to see what it is waiting for";
            return Err(self.refuse_for_now(ErrorCode::NotServing, detail));
        };

        let layout = known.newest();
        if !known.is_member() && !known.is_guest() {
            let detail = format!("this node was removed from the cluster by layout {}", layout.version());
            return Err(self.refuse_for_now(ErrorCode::NotServing, detail));
        }
        Ok((known, routes))
    }

    /// Returns the current layout snapshot and its route cache, or `None` before the node has a layout.
    pub(super) fn routes(&self) -> Option<(Arc<LayoutSnapshot>, Arc<Routes>)> {
        let current = self.inner.layout_manager.borrow_snapshot();
        let current = current.as_ref()?;

        let kept = self.inner.routes.load();
        if let Some(kept) =
            kept.as_ref().filter(|kept| Arc::ptr_eq(kept.layouts(), current) || kept.layouts().routes_like(current))
        {
            return Some((Arc::clone(current), Arc::clone(kept)));
        }

        let routes = Arc::new(Routes::new(Arc::clone(current)));
        self.inner.routes.store(Some(Arc::clone(&routes)));
        Some((Arc::clone(current), routes))
    }

    /// Returns whether routing has changed since the snapshot `snapshot` was taken.
    pub(crate) fn layouts_changed(&self, snapshot: &LayoutSnapshot) -> bool {
        self.inner.layout_manager.borrow_snapshot().as_ref().is_some_and(|current| !current.routes_like(snapshot))
    }

    /// Checks that the local copy may count towards R, by the same layout rules as for a peer's request.
    pub(crate) fn validate_local_read(&self, located: &ObjectRoute) -> Result<(), ReplicaError> {
        let current = self.inner.layout_manager.borrow_snapshot();
        let Some(current) = current.as_ref() else { return Err(ReplicaError::Syncing) };
        let counted = [located.snapshot.read_version()];
        let named = RequestLayouts { sender: self.inner.me, newest: current.newest().version(), counted: &counted };
        let validation = current.validate_read(named, located.place.partition, &located.id.bucket);
        validation.map(|_| ()).map_err(|_| ReplicaError::Syncing)
    }

    /// Exchanges layout state with a member that rejected a request over a layout mismatch, updating whichever side is
    /// stale.
    pub(crate) async fn sync_layouts_with(&self, store: StoreId) {
        if store == self.inner.me {
            return;
        }

        self.inner.layout_mismatches.fetch_add(1, Ordering::Relaxed);
        // The peer may have a newer layout or only newer sync progress; fetch either.
        if let Err(reason) = Box::pin(self.inner.layout_manager.catch_up(store, 0)).await {
            debug!(%store, why = %reason, "could not fetch layout state from a peer that rejected a request");
        }
    }

    pub(crate) fn write_requirement(&self, located: &ObjectRoute, level: Level) -> Result<Requirement, Error> {
        match injected_bugs::wrong_replica_sets(&self.inner.env.buggify, located) {
            None => located.route.write_requirement(level).map_err(level_error),
            Some(live) => requirement(level, &live, &located.route.home).map_err(level_error),
        }
    }

    pub(super) fn read_requirement(&self, located: &ObjectRoute, level: Level) -> Result<Requirement, Error> {
        if level == Level::Any {
            return Err(level_error(LevelError::AnyReads));
        }
        located.route.read_requirement(level).map_err(level_error)
    }

    /// Returns the live layouts in which this node may accept the write now, or `None` if it is not an owner.
    pub(super) fn validate_local_write(&self, located: &ObjectRoute) -> Option<Vec<u64>> {
        let snapshot = self.inner.layout_manager.snapshot()?;
        let counted = snapshot.live();
        let named = RequestLayouts { sender: self.inner.me, newest: snapshot.newest().version(), counted: &counted };
        snapshot.validate_write(named, located.place.partition, &located.id.bucket).ok()
    }

    pub(crate) fn unavailable_error(&self, located: &ObjectRoute, short: &Unavailable) -> Error {
        self.inner.metrics.quorum.unavailable.inc();
        let up = self.inner.peers.up();
        let states = located.stores().map(|store| (store, if up.is_up(store) { "up" } else { "down" }));

        let newest = located.version();
        let short_in = short.layout();
        let older = match short_in {
            older if older < newest => format!(" in layout {older} (still in use until layout {newest} is complete)"),
            _ => String::new(),
        };

        let Unavailable { live, required, n, .. } = short;
        let detail = format!("{live} of {n} replicas are up{older} and {required} are needed; nothing was sent");

        let mut error = self.refuse_for_now(ErrorCode::QuorumUnavailable, detail);
        error.required = u32::try_from(*required).ok();
        error.answered = Some(0);
        error.n = u32::try_from(*n).ok();
        error.layout = Some(short_in);
        located.report_replicas(&mut error, states);
        error
    }

    /// Builds the error for a write when enough owners are up but too few have space.
    pub(crate) fn disk_full_error(&self, located: &ObjectRoute, short: &Unavailable) -> Error {
        let up = self.inner.peers.up();
        let full: Vec<String> = located
            .stores()
            .filter(|store| up.is_up(*store) && !self.accepts_write(*store, true))
            .map(|store| located.name(store))
            .collect();

        let detail = format!(
            "only {} of the {} required replicas have space for a new value: the remaining space on {} is reserved \
             for deletes; delete data, or add disk space, or raise node.memory for an in-memory store; nothing was sent",
            short.live,
            short.required,
            full.join(", ")
        );

        let mut error = Error::refused(ErrorCode::DiskFull, detail);
        error.required = u32::try_from(short.required).ok();
        error.n = u32::try_from(short.n).ok();
        error.layout = Some(located.version());
        error
    }

    /// Returns whether `store` is up and accepts writes. `grows` is true for a put and false for a delete.
    pub(crate) fn accepts_write(&self, store: StoreId, grows: bool) -> bool {
        if store != self.inner.me {
            return self.inner.peers.up().accepts_writes(store, grows);
        }
        let health = self.inner.replica.health();
        !(health.is_read_only() || grows && health.disk_space().is_below_reserve())
    }

    /// Returns whether this node is a fully synced owner of the object in a live layout, and so may coordinate.
    pub(crate) fn is_synced_owner(&self, located: &ObjectRoute) -> bool {
        located.snapshot.can_coordinate(located.place.partition, &located.id.bucket)
            && self.inner.replica.health().is_synced(located.place.partition)
    }

    /// Returns whether to forward an operation that this node could coordinate. True only in simulation.
    pub(super) fn should_force_forward(&self, located: &ObjectRoute) -> bool {
        let Inner { env, peers, me, .. } = &*self.inner;
        env.buggify.has_rare_paths()
            && located.stores().any(|store| store != *me && peers.up().is_up(store))
            && env.buggify.at(rare_paths::OWNER_FORWARDS)
    }

    pub(super) fn claim_idempotency_key(&self, id: RequestId) -> Result<IdempotencyClaim, Error> {
        let mut requests = self.inner.requests.lock();
        if requests.insert(id) {
            Ok(IdempotencyClaim { inner: Arc::clone(&self.inner), id })
        } else {
            let detail =
                "a request with this Idempotency-Key is already in progress on this node; retry after it completes";
            Err(self.refuse_for_now(ErrorCode::IdempotencyInFlight, detail))
        }
    }
}

/// Guard that reserves an Idempotency-Key while its request is in flight.
pub(super) struct IdempotencyClaim {
    inner: Arc<Inner>,
    id: RequestId,
}

impl Drop for IdempotencyClaim {
    fn drop(&mut self) {
        self.inner.requests.lock().remove(&self.id);
    }
}

pub(crate) fn time_left(deadline: Mono, now: Mono) -> Duration {
    deadline.since(now)
}
