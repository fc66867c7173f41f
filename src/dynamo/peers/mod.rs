//! Communication with other nodes: RPCs, heartbeats, liveness and dispatch of inbound requests.
//!
//! Liveness affects routing, never ownership. It is based only on this node's own heartbeat round trips, because
//! indirect reports hide asymmetric link failures (scylla#8488). The `FailureDetector` sets the timeout. A refused
//! connection marks a peer down immediately. After a local stall, peers get a fresh timeout.
//!
//! Peer status is published as an `UpSet` through an atomic pointer. Inbound requests go to services registered by
//! `node`, so this module does not depend on them.
//!
//! Bounds: one heartbeat task, one latency window and 128 heartbeat intervals per member. The transport limits requests
//! in flight.

mod addresses;
mod clocks;
mod contact;
mod cuts;
mod degradation;
mod distances;
mod extensions;
mod guests;
mod handshakes;
mod heartbeat;
mod identity_check;
mod layout_lag;
mod observed_stores;
mod recognition;
mod rejection;
mod relocation;
mod silence;
pub mod trace;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use tokio::sync::{Notify, watch};

use crate::dynamo::replica::{Replica, WriteBlockReason};
use crate::platform::env::{BoxFuture, Env};
use crate::platform::metrics::Metrics;
use crate::platform::request::{RequestContext, Step};
use crate::platform::storage::StorageError;
use crate::platform::transport::handshake::ALREADY_RUNNING;
use crate::platform::transport::messages::protocol_2::{QueryRelease, SUPPORT_PROBES};
use crate::platform::transport::messages::{
    Heartbeat, LastRunReply, RefusalCode, Reply, ReplyBody, Request, RequestBody, RequestHeader, Target, extension,
};
use crate::platform::transport::{CallError, CallResponse, ForeignNode, Handler, Hello, Transport};
use crate::protocol::membership::degradation::{Cause, Verdict};
use crate::protocol::membership::{FailureDetector, PhiRules};
use crate::protocol::pacing::LatencyWindow;
use crate::protocol::ring::{Chain, Member, Release};
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, ObjectId, StoreId, TraceId, Wall};

pub(crate) use clocks::SETTLING_TIME;
pub(crate) use degradation::Rank;
pub(crate) use extensions::{Caller, ExtensionError};
pub(crate) use identity_check::IDENTITY_CHECK_TIMEOUT;
pub(crate) use observed_stores::{ObservedStores, StoreObservation};
pub(crate) use rejection::Rejections;
pub(crate) use relocation::{CopyDetected, MoveAnnouncer};
pub(crate) use silence::{SILENT_AFTER, Silence};

/// Metadata key prefix of the records of peer stores.
pub(crate) const SEEN: &[u8] = crate::platform::storage::meta_keys::OBSERVED_STORES;

/// Interval between heartbeats to each member.
pub(crate) const HEARTBEAT_EVERY: Duration = Duration::from_millis(250);

/// Status flags that a node sends with every heartbeat.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct PeerFlags {
    /// The node cannot coordinate writes.
    pub(crate) blocks_writes: bool,
    /// The node's disk has failed or is full.
    pub(crate) read_only: bool,
    /// The node is shutting down and accepts no new work.
    pub(crate) draining: bool,
    /// Free disk space has reached the reserve, so new values are rejected.
    pub(crate) deletes_only: bool,
    /// Some of the node's partitions need recovery.
    pub(crate) needs_recovery: bool,
    /// Some of the node's background workers are paused.
    pub(crate) pauses: bool,
    /// The node cannot vote on the next layout until its Paxos acceptor has recovered from a rollback.
    pub(crate) cannot_vote: bool,
    /// The node is serving clients, so background work should yield.
    pub(crate) busy: bool,
    /// The node's hint storage is full, so it cannot act as a fallback.
    pub(crate) hints_full: bool,
    /// The node stores hints for the recipient of this heartbeat.
    pub(crate) has_hints_for_recipient: bool,
    /// Other nodes have hints to deliver to the node.
    pub(crate) catching_up: bool,
}

impl PeerFlags {
    /// Bit 3 is unused, but release 0.8.0 sets it.
    fn bits(self) -> u32 {
        u32::from(self.blocks_writes)
            | u32::from(self.read_only) << 1
            | u32::from(self.draining) << 2
            | u32::from(self.deletes_only) << 4
            | u32::from(self.needs_recovery) << 5
            | u32::from(self.pauses) << 6
            | u32::from(self.cannot_vote) << 7
            | u32::from(self.busy) << 8
            | u32::from(self.hints_full) << 9
            | u32::from(self.has_hints_for_recipient) << 10
            | u32::from(self.catching_up) << 11
    }

    fn from_bits(bits: u32) -> Self {
        Self {
            blocks_writes: bits & 1 != 0,
            read_only: bits & 2 != 0,
            draining: bits & 4 != 0,
            deletes_only: bits & 16 != 0,
            needs_recovery: bits & 32 != 0,
            pauses: bits & 64 != 0,
            cannot_vote: bits & 128 != 0,
            busy: bits & 256 != 0,
            hints_full: bits & 512 != 0,
            has_hints_for_recipient: bits & 1024 != 0,
            catching_up: bits & 2048 != 0,
        }
    }
}

/// A member's status as observed by this node.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct PeerStatus {
    /// Whether the member is considered up and is sent requests.
    pub(crate) up: bool,
    /// Time at which `up` last changed, on the local monotonic clock.
    pub(crate) since: Mono,
    /// The flags from the member's last heartbeat.
    pub(crate) flags: PeerFlags,
    /// The member's handshake identity at its last reply.
    pub(crate) hello: Option<Arc<Hello>>,
    /// Human-readable reason why the member is down.
    pub(crate) why: String,
    /// The cause for which the member was last found down.
    down_cause: Option<heartbeat::DownCause>,
}

/// A member that knows a newer layout than this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerWithNewerLayout {
    /// The member.
    pub store: StoreId,
    /// The newest layout's version.
    pub head: u64,
}

/// Immutable snapshot of all members' liveness and flags.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct UpSet {
    peers: BTreeMap<StoreId, PeerStatus>,
    /// The members that are not healthy, which may include this node.
    verdicts: BTreeMap<StoreId, Verdict>,
    /// The members that have failed to fetch the newest layout.
    lagging: BTreeSet<StoreId>,
}

impl UpSet {
    /// Returns whether the member is considered up. A node always considers itself up.
    #[must_use]
    pub(crate) fn is_up(&self, store: StoreId) -> bool {
        self.peers.get(&store).is_some_and(|peer| peer.up)
    }

    /// Returns the members that were marked up after `time`, and are still up.
    pub(crate) fn returned_after(&self, time: Mono) -> impl Iterator<Item = StoreId> + '_ {
        self.peers.iter().filter(move |(_, peer)| peer.up && peer.since > time).map(|(store, _)| *store)
    }

    /// Returns whether the member is up and can coordinate writes.
    #[must_use]
    pub(crate) fn can_coordinate_writes(&self, store: StoreId) -> bool {
        self.peers.get(&store).is_some_and(|peer| peer.up && !peer.flags.blocks_writes && !peer.flags.draining)
    }

    /// Returns whether the member is up and can store a write. `grows` is true if the write adds a value.
    #[must_use]
    pub(crate) fn accepts_writes(&self, store: StoreId, grows: bool) -> bool {
        let accepts = |flags: PeerFlags| !(flags.read_only || grows && flags.deletes_only);
        self.peers.get(&store).is_some_and(|peer| peer.up && accepts(peer.flags))
    }

    /// Returns whether the member is up and can store a hint as a fallback. `grows` is true if the write adds a value.
    #[must_use]
    pub(crate) fn can_be_fallback(&self, store: StoreId, grows: bool) -> bool {
        self.accepts_writes(store, grows)
            && self.get(store).is_some_and(|peer| !peer.flags.hints_full && !peer.flags.draining)
    }

    /// Returns a member's status.
    #[must_use]
    pub(crate) fn get(&self, store: StoreId) -> Option<&PeerStatus> {
        self.peers.get(&store)
    }
}

/// Handler for a group of peer request types.
pub trait Service: Send + Sync + 'static {
    /// Answers one request.
    fn serve(&self, from: Arc<Hello>, request: Request) -> BoxFuture<'static, Reply>;
}

/// Handle for calling other nodes and observing their status.
#[derive(Clone)]
pub struct Peers {
    inner: Arc<Inner>,
    /// Trace id attached to requests sent through this handle.
    trace: Option<TraceId>,
}

struct Inner {
    env: Env,
    transport: Arc<dyn Transport>,
    replica: Replica,
    hello: ArcSwap<Hello>,
    hello_update_lock: Mutex<()>,
    chain: ArcSwapOption<Chain>,
    /// The members of the newest layout that count toward a majority.
    active_members: ArcSwap<Vec<StoreId>>,
    /// Address of each member that has a heartbeat task.
    heartbeat_targets: Mutex<BTreeMap<StoreId, String>>,
    /// Whether heartbeats have started, which happens after the startup identity check.
    watching: AtomicBool,
    /// Whether this node is closing its connections, so that a failed heartbeat says nothing about a member.
    is_stopping: AtomicBool,
    /// The member that knows the newest layout, where that is newer than this node's.
    ahead: watch::Sender<Option<PeerWithNewerLayout>>,
    layout_lag: Mutex<layout_lag::LayoutLag>,
    up: ArcSwap<UpSet>,
    changes: watch::Sender<u64>,
    /// Held while its results are applied to `up`, to keep the two consistent.
    detector: Mutex<FailureDetector>,
    degradation: degradation::Degradation,
    latencies: Mutex<BTreeMap<StoreId, LatencyWindow>>,
    /// The time at which each member last answered a request.
    last_replies: Mutex<BTreeMap<StoreId, Mono>>,
    cuts: cuts::Cuts,
    distances: distances::DistanceTracker,
    clocks: Mutex<clocks::Clocks>,
    contact: contact::MajorityContact,
    guests: guests::Guests,
    seen: ObservedStores,
    addresses: addresses::AddressBook,
    /// Whether any peer has been up since this process started, or there has been none to reach.
    has_reached_cluster: AtomicBool,
    flags: ArcSwap<PeerFlags>,
    recognition: Mutex<recognition::Recognition>,
    /// Members that reject this node's identity.
    refusing: Mutex<BTreeSet<StoreId>>,
    /// Members that had not finished joining when last queried. A heartbeat from one shows that it has joined, and
    /// triggers a retry.
    still_joining: Mutex<BTreeSet<StoreId>>,
    peer_joined: Notify,
    handshakes: handshakes::Handshakes,
    metrics: Arc<Metrics>,
    services: ArcSwapOption<Services>,
    extensions: ArcSwap<extensions::Registry>,
}

/// The handlers to which inbound requests are dispatched.
#[derive(Clone)]
pub struct Services {
    /// Handler for bootstrap, layout and Paxos requests.
    pub cluster: Arc<dyn Service>,
    /// Handler for gossip and bucket settings.
    pub gossip: Arc<dyn Service>,
    /// Handler for all data requests.
    pub data: Arc<dyn Service>,
}

impl std::fmt::Debug for Peers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Peers").field("hello", &self.hello()).finish_non_exhaustive()
    }
}

impl Peers {
    /// Creates the handle for the node identified by `hello`. Nothing is sent or served before [`Peers::open`].
    pub fn new(
        env: &Env,
        transport: Arc<dyn Transport>,
        replica: Replica,
        hello: Hello,
        metrics: Arc<Metrics>,
        max_clock_drift: Duration,
    ) -> Result<Self, StorageError> {
        let seen = ObservedStores::load(&replica)?;
        let addresses = addresses::AddressBook::load(&replica)?;
        let inner = Inner {
            env: env.clone(),
            transport,
            replica,
            hello: ArcSwap::from_pointee(hello),
            hello_update_lock: Mutex::default(),
            chain: ArcSwapOption::empty(),
            heartbeat_targets: Mutex::default(),
            watching: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            ahead: watch::channel(None).0,
            layout_lag: Mutex::default(),
            up: ArcSwap::default(),
            changes: watch::channel(0).0,
            detector: Mutex::new(FailureDetector::new(PhiRules { every: HEARTBEAT_EVERY, ..PhiRules::default() })),
            degradation: degradation::Degradation::new(),
            latencies: Mutex::default(),
            last_replies: Mutex::default(),
            cuts: cuts::Cuts::default(),
            distances: distances::DistanceTracker::default(),
            clocks: Mutex::new(clocks::Clocks::new(max_clock_drift)),
            contact: contact::MajorityContact::default(),
            active_members: ArcSwap::default(),
            guests: guests::Guests::new(&env.clock),
            seen,
            addresses,
            has_reached_cluster: AtomicBool::new(false),
            flags: ArcSwap::default(),
            recognition: Mutex::default(),
            metrics,
            refusing: Mutex::default(),
            still_joining: Mutex::default(),
            peer_joined: Notify::new(),
            handshakes: handshakes::Handshakes::default(),
            services: ArcSwapOption::empty(),
            extensions: ArcSwap::default(),
        };
        Ok(Self { inner: Arc::new(inner), trace: None })
    }

    /// Registers the request handlers and starts listening.
    pub fn open(&self, services: Services) {
        self.register(self.clone(), Self::serve_move);
        self.register((), |(), _, _: silence::Ping| std::future::ready(()));
        self.register((), |(), _, _: QueryRelease| async { Release::current().to_string() });
        self.register_aliases::<QueryRelease>(&SUPPORT_PROBES);
        self.inner.services.store(Some(Arc::new(services)));
        self.serve();
    }

    /// Rejects all further requests. This node can still send its own.
    pub(crate) fn stop_serving(&self) {
        self.inner.services.store(None);
    }

    pub(crate) fn guests(&self) -> &guests::Guests {
        &self.inner.guests
    }

    /// Drops the request handlers. Further requests are rejected, and none is sent to a member.
    pub fn close(&self) {
        self.inner.chain.store(None);
        self.inner.services.store(None);
        self.inner.extensions.store(Arc::default());
    }

    /// Returns the identity that this node presents in handshakes.
    #[must_use]
    pub fn hello(&self) -> Arc<Hello> {
        self.inner.hello.load_full()
    }

    /// Updates the handshake identity, after joining a cluster or changing incarnation or generation.
    pub(crate) fn update_hello(&self, change: impl FnOnce(&mut Hello)) {
        let _one_at_a_time = self.inner.hello_update_lock.lock();
        let mut hello = (*self.hello()).clone();
        change(&mut hello);
        self.inner.hello.store(Arc::new(hello));
        self.serve();
    }

    fn serve(&self) {
        self.inner.transport.serve((*self.hello()).clone(), Arc::new(self.clone()));
    }

    /// Sets the callable peers to the members of the live layouts, and starts or stops heartbeats accordingly.
    pub(crate) fn set_members(&self, chain: Arc<Chain>) {
        self.inner.active_members.store(Arc::new(chain.newest().active_members().map(|member| member.store).collect()));
        self.inner.chain.store(Some(chain));
        self.inner.contact.publish(self);
        if self.inner.watching.load(Ordering::Acquire) {
            self.update_heartbeat_targets();
        }
    }

    /// Starts heartbeats, failure detection and clock checks. Call after the startup identity check.
    pub(crate) fn watch_members(&self) {
        if self.inner.chain.load().is_none() || self.inner.watching.swap(true, Ordering::AcqRel) {
            return;
        }

        let me = self.hello().store;
        let since = self.inner.env.clock.now();
        self.update_up_set(|up| {
            up.peers.insert(
                me,
                PeerStatus {
                    up: true,
                    since,
                    flags: PeerFlags::default(),
                    hello: Some(self.hello()),
                    why: String::new(),
                    down_cause: None,
                },
            );
        });

        self.update_heartbeat_targets();
        self.inner.env.tasks.spawn(heartbeat::detect_failures(self.clone()));
        clocks::start(self);
    }

    /// Starts heartbeats to new members and discards the state of removed ones.
    fn update_heartbeat_targets(&self) {
        let mut beating = self.inner.heartbeat_targets.lock();
        let Some(chain) = self.inner.chain.load_full() else { return };
        let me = self.hello().store;
        let members: BTreeMap<StoreId, String> =
            members_of(&chain).map(|member| (member.store, self.address_of(member))).collect_map();
        let since = self.inner.env.clock.now();
        if members.len() == 1 {
            self.inner.has_reached_cluster.store(true, Ordering::Release);
        }

        self.update_up_set(|up| {
            up.peers.retain(|store, _| *store == me || members.contains_key(store));
            for store in members.keys().filter(|store| **store != me) {
                let unknown = || PeerStatus {
                    up: false,
                    since,
                    flags: PeerFlags::default(),
                    hello: None,
                    why: heartbeat::NO_REPLY_YET.into(),
                    down_cause: None,
                };
                up.peers.entry(*store).or_insert_with(unknown);
            }
        });

        self.inner.last_replies.lock().retain(|store, _| members.contains_key(store));
        let gone: Vec<StoreId> = beating.keys().copied().filter(|store| !members.contains_key(store)).collect();
        for store in gone {
            beating.remove(&store);
            self.detector().forget(store);
            self.degradation().lock().forget(store);
            self.inner.cuts.forget(store);
            self.inner.distances.forget(store);
            self.inner.clocks.lock().forget(store);
            self.inner.contact.forget(store);
            self.inner.latencies.lock().remove(&store);
        }

        for (store, address) in members.into_iter().filter(|(store, _)| *store != me) {
            if beating.get(&store) != Some(&address) {
                beating.insert(store, address.clone());
                heartbeat::start(self, store, address);
            }
        }
    }

    /// Returns whether the member should still get heartbeats at `address`.
    fn is_heartbeat_target(&self, store: StoreId, address: &str) -> bool {
        let beating = self.inner.heartbeat_targets.lock();
        beating.get(&store).is_some_and(|candidate| candidate == address)
    }

    /// Returns the members of the live layouts, also before heartbeats have started.
    pub(crate) fn members(&self) -> Vec<StoreId> {
        self.inner.chain.load().iter().flat_map(|chain| members_of(chain)).map(|member| member.store).collect()
    }

    /// Returns the newest known layout version, or 0 if there is none.
    fn newest_layout_version(&self) -> u64 {
        self.inner.chain.load().as_ref().map_or(0, |chain| chain.newest().version())
    }

    /// Subscribes to reports of members that know a newer layout than this node.
    #[must_use]
    pub fn ahead(&self) -> watch::Receiver<Option<PeerWithNewerLayout>> {
        self.inner.ahead.subscribe()
    }

    /// Returns the current snapshot of member liveness.
    #[must_use]
    pub(crate) fn up(&self) -> Arc<UpSet> {
        self.inner.up.load_full()
    }

    /// Returns whether this process has been in contact with another member, or has been the only one.
    pub(crate) fn has_reached_cluster(&self) -> bool {
        self.inner.has_reached_cluster.load(Ordering::Acquire)
    }

    /// Returns the member's phi accrual suspicion level, or `None` if it is not monitored.
    #[must_use]
    pub fn phi(&self, store: StoreId) -> Option<f64> {
        self.detector().phi(store, self.inner.env.clock.now())
    }

    fn detector(&self) -> MutexGuard<'_, FailureDetector> {
        self.inner.detector.lock()
    }

    pub(crate) fn handshakes(&self) -> &handshakes::Handshakes {
        &self.inner.handshakes
    }

    pub(crate) fn degradation(&self) -> &degradation::Degradation {
        &self.inner.degradation
    }

    /// Returns the reason that this node is degraded, if it is.
    pub(crate) fn own_degradation(&self) -> Option<Cause> {
        self.inner.up.load().degradation(self.inner.hello.load().store)
    }

    /// Subscribes to changes in member status.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.inner.changes.subscribe()
    }

    /// Drops the record of the stores that the cluster has removed.
    pub(crate) async fn forget_removed_stores(&self) {
        let Some(chain) = self.inner.chain.load_full() else { return };
        // After a failure, the next call finds the same stores.
        let _ = self.inner.seen.forget(&self.inner.replica, chain.removed_stores()).await;
    }

    /// Sets the status flags sent in this node's heartbeats.
    pub(crate) fn set_flags(&self, flags: PeerFlags) {
        self.inner.flags.store(Arc::new(flags));
    }

    /// Returns whether this node or any live member is serving clients.
    #[must_use]
    pub(crate) fn is_busy(&self) -> bool {
        self.inner.flags.load().busy || self.up().peers.values().any(|peer| peer.up && peer.flags.busy)
    }

    /// Returns whether a live member has hints to deliver to this node.
    #[must_use]
    pub(crate) fn has_incoming_hints(&self) -> bool {
        self.up().peers.values().any(|peer| peer.up && peer.flags.has_hints_for_recipient)
    }

    /// Returns the local clock's offset from the members' median in milliseconds, and whether it exceeds the drift
    /// limit.
    #[must_use]
    pub(crate) fn clock_offset(&self) -> Option<(i64, bool)> {
        self.clock().offset()
    }

    pub(crate) const fn clock(&self) -> clocks::ClusterClock<'_> {
        clocks::ClusterClock(self)
    }

    /// Returns the 95th percentile of a member's recent RPC latencies.
    #[must_use]
    pub(crate) fn p95(&self, store: StoreId) -> Option<Duration> {
        self.inner.latencies.lock().get(&store)?.p95()
    }

    /// Returns the lowest and the highest [`Peers::p95`] of `stores`.
    pub(crate) fn p95_range(&self, stores: impl Iterator<Item = StoreId>) -> Option<(Duration, Duration)> {
        let latencies = self.inner.latencies.lock();
        let each = stores.filter_map(|store| latencies.get(&store)?.p95()).map(|p95| (p95, p95));
        each.reduce(|(lowest, highest), (p95, _)| (lowest.min(p95), highest.max(p95)))
    }

    /// Returns the median of a member's recent RPC latencies.
    #[must_use]
    pub fn median(&self, store: StoreId) -> Option<Duration> {
        self.inner.latencies.lock().get(&store)?.median()
    }

    /// Sends a request to `address` without checking the receiver's store id. Used for bootstrap and identity checks.
    pub(crate) fn call_address(
        &self,
        address: &str,
        body: RequestBody,
        budget: Duration,
    ) -> BoxFuture<'static, Result<CallResponse, CallError>> {
        self.call_store_at(address, None, body, budget)
    }

    /// Sends a request to `address`, requiring store id `expect` if given. The reply counts toward neither a quorum nor
    /// latency statistics.
    pub(crate) fn call_store_at(
        &self,
        address: &str,
        expect: Option<StoreId>,
        body: RequestBody,
        budget: Duration,
    ) -> BoxFuture<'static, Result<CallResponse, CallError>> {
        self.inner.transport.call(address, expect, Request::new(body), budget)
    }

    /// Looks up all addresses of a name, if the transport can.
    pub(crate) fn resolve(&self, name: &str) -> Option<BoxFuture<'static, std::io::Result<Vec<String>>>> {
        self.inner.transport.resolve(name)
    }

    /// Returns a handle that attaches `trace` to its requests.
    #[must_use]
    pub(crate) fn traced(&self, trace: Option<TraceId>) -> Self {
        Self { inner: Arc::clone(&self.inner), trace }
    }

    /// Sends a request to a member, for a quorum in layout version `counted`.
    ///
    /// The request is sent on the first poll. Spawn the future if it must not be cancelled.
    pub fn call(
        &self,
        store: StoreId,
        body: RequestBody,
        counted: u64,
        budget: Duration,
    ) -> impl Future<Output = Result<Reply, CallError>> + Send + use<> {
        self.call_in(store, body, counted, Vec::new(), budget)
    }

    /// Sends a request to a member, for quorums in layout version `counted` and the versions in `also`.
    pub(crate) fn call_in(
        &self,
        store: StoreId,
        body: RequestBody,
        counted: u64,
        also: Vec<u64>,
        budget: Duration,
    ) -> impl Future<Output = Result<Reply, CallError>> + Send + use<> {
        self.call_as(trace::core_verb(&body), store, body, counted, also, budget)
    }

    /// Sends a request, which is a step of this name in the client request that is being served.
    fn call_as(
        &self,
        name: &'static str,
        store: StoreId,
        body: RequestBody,
        counted: u64,
        also: Vec<u64>,
        budget: Duration,
    ) -> impl Future<Output = Result<Reply, CallError>> + Send + use<> {
        // Barriers, listings and extensions can take long on the peer, so they would distort the latency estimate.
        let is_slow =
            matches!(body, RequestBody::Settle(_) | RequestBody::List(_)) || extension::name_of(&body).is_some();
        let is_replica_call = matches!(body, RequestBody::Read(_) | RequestBody::Write(_));

        let (timeline, sampled) =
            RequestContext::read(|own| Some((own.timeline.clone(), own.trace))).unwrap_or_default();
        let this = self.traced(self.trace.filter(|own| own.is_sampled()).or(sampled).or(self.trace));
        async move {
            let sent = this.inner.env.clock.now();
            let step = Step::in_context(timeline, this.trace, name, Some(store), sent);
            let called = {
                let chain = this.inner.chain.load();
                let Some(chain) = chain.as_ref() else {
                    return Err(CallError::not_sent("this node has not joined a cluster yet"));
                };
                let moves = this.inner.addresses.moves();
                let guest;
                let (peer, address) = if let Some(member) = member_of(chain, store) {
                    (&member.name, moves.address_of(member))
                } else {
                    guest = this
                        .guests()
                        .get(store)
                        .ok_or_else(|| CallError::not_sent("the target node is not a member"))?;

                    (&guest.name, guest.peer_address.as_str())
                };
                let budget_us = u64::try_from(budget.as_micros()).unwrap_or(u64::MAX);
                let head = chain.newest().version();
                let span = step.span.as_ref().inspect(|span| span.set_peer(peer));
                let trace = span.map(|span| span.trace).or(this.trace).map(trace::for_peer);
                let header = RequestHeader { newest_layout: head, counted, older_layouts: also, budget_us, trace };
                let request = header.into_request(body);
                this.inner.metrics.transport.calls.inc();
                this.inner.transport.call(address, Some(store), request, budget)
            };

            let timed = if is_replica_call { degradation::TimedCall::start(&this, store, sent) } else { None };
            let answer = called.await;
            drop(timed);

            let now = this.inner.env.clock.now();
            step.end_with(now, trace::result_of(&answer));
            if answer.is_err() {
                this.inner.metrics.transport.call_failures.inc();
            }
            answer.map(|answer| {
                this.inner.last_replies.lock().insert(store, now);
                if !is_slow {
                    this.inner.latencies.lock().entry(store).or_default().record(now.since(sent));
                }
                this.record_peer_layout_version(&answer.from, answer.reply.head);
                answer.reply
            })
        }
    }

    /// Updates the liveness snapshot and notifies subscribers.
    fn update_up_set(&self, change: impl Fn(&mut UpSet)) {
        self.inner.up.rcu(|up| {
            let mut up = (**up).clone();
            change(&mut up);
            up
        });
        let up = self.up().peers.values().filter(|peer| peer.up).count();
        self.inner.metrics.peers.up.set(i64::try_from(up).unwrap_or(i64::MAX));
        self.inner.changes.send_modify(|count| *count += 1);
    }
}

impl Handler for Peers {
    fn admit(&self, peer: &Hello) -> Result<(), String> {
        let me = self.hello();
        if peer.store == me.store {
            return Err(format!(
                "store {} belongs to the node at {}, and the data directory of {} is a copy of it; empty that \
                 directory and restart to join as a new node",
                peer.store, me.peer_address, peer.peer_address
            ));
        }

        self.inner.handshakes.record_peer(&me, peer);
        let Some(chain) = self.inner.chain.load_full() else { return Ok(()) };
        let Some(member) = member_of(&chain, peer.store) else { return Ok(()) };
        let address = self.address_of(member);
        if address != peer.peer_address {
            // A member that has moved may connect, but only to announce its address.
            let may_announce = relocation::claims_to_be(member, peer);
            return if may_announce { Ok(()) } else { Err(relocation::wrong_address_message(member, &address, peer)) };
        }

        if let Some(status) = self.up().get(peer.store)
            && let Some(known) = &status.hello
            && status.up
            && known.boot != peer.boot
            && self.inner.seen.responded_recently(peer.store, known.boot, self.inner.env.clock.now())
        {
            return Err(format!("{ALREADY_RUNNING} with store id {} of {}", peer.store, member.name));
        }
        Ok(())
    }

    fn lists(&self, address: &str) -> bool {
        self.has_member_at(address) && self.inner.handshakes.has_reached(address)
    }

    fn overhear(&self, foreign_node: &ForeignNode) {
        self.inner.handshakes.record_foreign_member(foreign_node);
    }

    fn member_since(&self) -> Option<Wall> {
        self.inner.handshakes.member_since.get().copied()
    }

    fn refuses_clear_text(&self) -> bool {
        self.inner.handshakes.refuses_clear_text.load(Ordering::Acquire)
    }

    fn handle(&self, from: Arc<Hello>, request: Request) -> BoxFuture<'static, Reply> {
        match request.trace().filter(|trace| trace.is_sampled()) {
            Some(parent) => self.serve_sampled(from, request, parent),
            None => self.dispatch(from, request),
        }
    }
}

impl Peers {
    fn dispatch(&self, from: Arc<Hello>, request: Request) -> BoxFuture<'static, Reply> {
        if let Some(member) = self.inner.chain.load().as_ref().and_then(|chain| member_of(chain, from.store))
            && let Some(refusal) = self.refuse_unrecorded_address(member, &from, &request)
        {
            return Box::pin(std::future::ready(refusal));
        }

        self.record_peer_layout_version(&from, request.head);
        let Some(services) = self.inner.services.load_full() else {
            return refuse(RefusalCode::Stopping, "this node is stopping");
        };

        let span = match request.trace() {
            Some(trace) if trace::is_on() => Some(trace::RequestSpan::to_peer(&self.inner.env, trace, &from, &request)),
            _ => None,
        };
        let reply: BoxFuture<'static, Reply> = match &request.ask {
            Some(RequestBody::Heartbeat(theirs)) => {
                let beat = self.answer_heartbeat(from, theirs.progress);
                Box::pin(async move { Reply::new(ReplyBody::Alive(beat)) })
            }
            // A non-member must not answer: a node on a copied directory would take the reply as a member's approval of
            // its identity.
            Some(RequestBody::Recall(_)) if !self.is_member(self.hello().store) => {
                refuse(RefusalCode::NotOwner, "this process is not a member of the cluster")
            }
            Some(RequestBody::Recall(recall)) => {
                let this = self.clone();
                let remember = recall.remember;
                self.recognition().on_identity_check(from.store, from.boot, remember);
                Box::pin(async move { this.handle_identity_check(&from, remember).await })
            }
            Some(
                RequestBody::Probe(_) | RequestBody::Layouts(_) | RequestBody::Decide(_) | RequestBody::Renounce(_),
            ) => services.cluster.serve(from, request),
            Some(RequestBody::Gossip(_) | RequestBody::Buckets(_)) => services.gossip.serve(from, request),
            Some(_) => self.serve_extension(&from, &request).unwrap_or_else(|| services.data.serve(from, request)),
            None => refuse(RefusalCode::Unknown, "this node does not support that request type"),
        };

        let this = self.clone();
        let answer = async move {
            let mut reply = reply.await;
            // Read the version last, since handling the request may have fetched newer layouts.
            reply.head = this.newest_layout_version();
            reply
        };
        match span {
            None => Box::pin(answer),
            Some(span) => Box::pin(span.run(answer)),
        }
    }

    fn answer_heartbeat(&self, from: Arc<Hello>, progress: u64) -> Heartbeat {
        let beat = self.build_heartbeat(from.store);
        let now = self.inner.env.clock.now();
        self.recognition().on_heartbeat(from.store, from.boot, PeerFlags::from_bits(beat.state), now);
        if self.inner.still_joining.lock().remove(&from.store) {
            self.inner.peer_joined.notify_waiters();
        }

        if self.inner.seen.is_new_progress(&from, progress) {
            // Flush in the background, so that a slow disk does not make this node look down.
            let inner = Arc::clone(&self.inner);
            self.inner.env.tasks.spawn(async move {
                // Disk failures are reported elsewhere, and the next heartbeat repeats the value.
                let _ = inner.seen.record_progress(&inner.replica, &from, progress).await;
            });
        }
        beat
    }
}

/// Returns the name of an object in peer messages.
pub(crate) fn target_of(id: &ObjectId, generation: u64) -> Target {
    Target { bucket: id.bucket.as_str().to_owned(), generation, key: id.key.as_bytes().clone() }
}

fn refuse(code: RefusalCode, detail: &str) -> BoxFuture<'static, Reply> {
    Box::pin(std::future::ready(Reply::refused(code, detail)))
}

/// Returns the members of the live layouts, newest layout first, excluding removed stores.
fn members_of(chain: &Chain) -> impl Iterator<Item = &Member> {
    let live = chain.live().iter().rev().flat_map(|layout| layout.members());
    let mut seen = BTreeSet::new();
    live.filter(move |member| !chain.removed_stores().contains(&member.store) && seen.insert(member.store))
}

/// Looks up a member in the newest live layout that lists it. Returns `None` for a removed store.
fn member_of(chain: &Chain, store: StoreId) -> Option<&Member> {
    let newest = chain.newest();
    if let Some(index) = newest.member_by_store(store) {
        return Some(newest.member(index));
    }
    members_of(chain).find(|member| member.store == store)
}

impl Peers {
    pub(crate) fn has_member_at(&self, address: &str) -> bool {
        let chain = self.inner.chain.load();
        chain.as_ref().is_some_and(|chain| members_of(chain).any(|member| self.address_of(member) == address))
    }

    fn is_member(&self, store: StoreId) -> bool {
        self.inner.chain.load().as_ref().is_some_and(|chain| member_of(chain, store).is_some())
    }

    fn build_heartbeat(&self, to: StoreId) -> Heartbeat {
        let has_hints_for_recipient = self.inner.replica.hints().waiting(to).is_some();
        let report = self.degradation().lock().report_for(to);
        let time = self.clock().now();
        Heartbeat {
            wall_ms: time.wall.0,
            state: PeerFlags { has_hints_for_recipient, ..**self.inner.flags.load() }.bits()
                | report.bits()
                | time.verdict.bits(),
            progress: self.inner.replica.identity().progress(),
        }
    }

    /// Records whether a member rejects this node's identity. While one does and no peer is up, this node neither votes
    /// nor assigns versions.
    fn record_refusal(&self, store: StoreId, refuses: bool) {
        let mut refusing = self.inner.refusing.lock();
        if refuses {
            refusing.insert(store);
        } else {
            refusing.clear();
        }

        let me = self.hello().store;
        let alone = !self.up().peers.iter().any(|(other, peer)| peer.up && *other != me);
        let identity = self.inner.replica.identity();
        if !refusing.is_empty() && alone {
            identity.block_writes(WriteBlockReason::Impostor);
        } else {
            identity.unblock_writes(WriteBlockReason::Impostor);
        }
    }

    /// Replies with the last recorded run of the caller's store. If `remember` is set, also records its current run.
    async fn handle_identity_check(&self, from: &Hello, remember: bool) -> Reply {
        // A member that has missed the stop of its cluster must learn of it before it counts this node (I-ONE).
        if remember
            && let Some(older) = self.inner.handshakes.older_cluster.get()
            && let Err(ExtensionError::Call(error)) = self.send(from.store, older, IDENTITY_CHECK_TIMEOUT).await
        {
            return Reply::refused(RefusalCode::Overloaded, format!("cannot reach the caller: {error}"));
        }

        let before = self.last_run_of(from.store);
        let noted = remember && self.inner.seen.record_run(&self.inner.replica, from).await.is_ok();
        let now = self.inner.seen.get(from.store).unwrap_or_default();
        let kept = noted && (now.generation, now.boot) == (from.generation, from.boot);
        Reply::new(ReplyBody::Recalled(LastRunReply { kept, ..before }))
    }

    fn last_run_of(&self, store: StoreId) -> LastRunReply {
        let StoreObservation { generation, boot, progress } = self.inner.seen.get(store).unwrap_or_default();
        LastRunReply { known: generation > 0, generation, boot, progress, kept: false }
    }
}
