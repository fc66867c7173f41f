//! Communication with other nodes: RPCs, heartbeats, liveness and dispatch of inbound requests.
//!
//! Liveness affects routing, never ownership. It is based only on this node's own heartbeat round trips, because
//! indirect reports hide asymmetric link failures (scylla#8488). The `FailureDetector` sets the timeout. A refused
//! connection marks a peer down immediately. After a local stall, peers get a fresh timeout.
//!
//! Peer status is published as an `UpSet` through an atomic pointer. Inbound requests go to the handlers that
//! higher modules register, so this module does not depend on them.
//!
//! Bounds: one heartbeat task, one latency window and 128 heartbeat intervals per member. The transport limits requests
//! in flight.

mod addresses;
mod calls;
mod clocks;
mod contact;
mod degradation;
mod distances;
mod guests;
mod handshakes;
mod heartbeat;
mod identity_check;
mod layout_lag;
mod observed_stores;
mod recognition;
mod relocation;
mod serve;
mod silence;
mod status;
pub mod trace;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use tokio::sync::{Notify, watch};

use crate::dynamo::replica::Replica;
use crate::platform::env::{BoxFuture, Env};
use crate::platform::metrics::Metrics;
use crate::platform::storage::StorageError;
use crate::platform::transport::messages::Target;
use crate::platform::transport::{Hello, Transport};
use crate::protocol::membership::degradation::Cause;
use crate::protocol::membership::{FailureDetector, PhiRules};
use crate::protocol::pacing::LatencyWindow;
use crate::protocol::ring::{Chain, Member};
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, ObjectId, StoreId, TraceId};

pub(crate) use clocks::SETTLING_TIME;
pub(crate) use degradation::Rank;
pub(crate) use handshakes::Rejections;
pub(crate) use observed_stores::{ObservedStores, StoreObservation};
pub(crate) use relocation::{CopyDetected, MoveAnnouncer};
pub(crate) use serve::Caller;
pub(crate) use silence::{SILENT_AFTER, Silence};
pub(crate) use status::{PeerFlags, PeerStatus, UpSet};

/// Metadata key prefix of the records of peer stores.
pub(crate) const SEEN: &[u8] = crate::platform::storage::meta_keys::OBSERVED_STORES;

/// Interval between heartbeats to each member.
pub(crate) const HEARTBEAT_EVERY: Duration = Duration::from_millis(250);

/// A member that knows a newer layout than this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerWithNewerLayout {
    /// The member.
    pub store: StoreId,
    /// The newest layout's version.
    pub head: u64,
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
    cuts: contact::Cuts,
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
    handlers: ArcSwap<serve::Registry>,
    is_serving: AtomicBool,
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
            cuts: contact::Cuts::default(),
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
            handlers: ArcSwap::default(),
            is_serving: AtomicBool::new(false),
        };
        Ok(Self { inner: Arc::new(inner), trace: None })
    }

    pub(crate) fn guests(&self) -> &guests::Guests {
        &self.inner.guests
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
        self.present_hello();
    }

    fn present_hello(&self) {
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

    pub(crate) fn has_member_at(&self, address: &str) -> bool {
        let chain = self.inner.chain.load();
        chain.as_ref().is_some_and(|chain| members_of(chain).any(|member| self.address_of(member) == address))
    }

    fn is_member(&self, store: StoreId) -> bool {
        self.inner.chain.load().as_ref().is_some_and(|chain| member_of(chain, store).is_some())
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

    /// Looks up all addresses of a name, if the transport can.
    pub(crate) fn resolve(&self, name: &str) -> Option<BoxFuture<'static, std::io::Result<Vec<String>>>> {
        self.inner.transport.resolve(name)
    }

    /// Returns a handle that attaches `trace` to its requests.
    #[must_use]
    pub(crate) fn traced(&self, trace: Option<TraceId>) -> Self {
        Self { inner: Arc::clone(&self.inner), trace }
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

/// Returns the name of an object in peer messages.
pub(crate) fn target_of(id: &ObjectId, generation: u64) -> Target {
    Target { bucket: id.bucket.as_str().to_owned(), generation, key: id.key.as_bytes().clone() }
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
