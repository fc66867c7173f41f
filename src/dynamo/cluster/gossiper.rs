//! Runs gossip: the I/O for the protocol in `membership`.
//!
//! The gossiper advertises this node's [`NodeMetadata`], exchanges state with a few peers about once a second, and
//! publishes a [`GossipSnapshot`] through an atomic pointer. Evidence that the local data directory was rolled back or
//! copied goes to [`Peers::handle_rollback`].
//!
//! The gossip view's mutex is never held across an await. Gossip requests are rejected until the startup identity check
//! has finished.
//!
//! Bounds: those of `membership`, and at most `FANOUT + 2` outgoing exchanges in flight.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use prost::Message as _;
use thiserror::Error;
use tokio::sync::watch;
use tracing::{debug, error, warn};

use super::node_metadata::{DiskState, LayoutHead, NodeMetadata, rounded_used_bytes};
use super::{BucketSettingsManager, LayoutManager, confirmations};
use crate::dynamo::peers::{Caller, Peers};
use crate::dynamo::replica::{Replica, StrandedKeys, WriteBlockReason};
use crate::platform::env::Env;
use crate::platform::env::join::join_all;
use crate::platform::metrics::Metrics;
use crate::platform::transport::messages::buckets::BucketTable;
use crate::platform::transport::messages::gossip::{
    BadGossip, Gossip, GossipReply, GossipReplyBody, GossipRequestBody, hash,
};
use crate::platform::transport::messages::{RefusalCode, RefusalReply};
use crate::platform::transport::{CallError, RpcError};
use crate::protocol::membership::{Delta, Digest, GossipEvent, GossipView, Name, ProcessRun, Push, ViewHash, choose};
use crate::protocol::ring::confirmation::Confirmations;
use crate::protocol::ring::{Layout, Member, Release, Tracker};
use crate::protocol::types::collect::CollectMap as _;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, NodeId, StoreId, Wall};

/// Number of live peers contacted per gossip round.
const FANOUT: usize = 3;
/// Mean interval between rounds. Jitter of ±50% keeps nodes that started together from gossiping in lockstep.
const GOSSIP_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between rounds, even when layout changes trigger them.
const MIN_GOSSIP_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout of one gossip request.
const RPC_TIMEOUT: Duration = Duration::from_millis(500);
/// Time in which a node that has just started learns the release of each running member.
const RELEASE_WAIT: Duration = Duration::from_secs(5);
/// Time for which a fleet gossips about a former member. Each deploy leaves one for every instance.
const FLEET_FORGET_AFTER: Duration = Duration::from_secs(60);

/// A node's gossiped metadata and its version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VersionedMetadata {
    /// The process run that published the metadata.
    pub life: ProcessRun,
    /// Change counter within that run.
    pub version: u64,
    /// The node's metadata.
    pub said: NodeMetadata,
}

/// Immutable snapshot of every node's gossiped metadata.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GossipSnapshot {
    /// Hash of the gossip view; `None` before gossip starts.
    pub hash: Option<ViewHash>,
    /// All known nodes, including this one.
    pub nodes: BTreeMap<NodeId, Arc<VersionedMetadata>>,
}

impl GossipSnapshot {
    /// Returns the release that a node last ran, if gossip has reported it.
    pub(crate) fn release_of(&self, node: NodeId) -> Option<Release> {
        Release::parse(self.of(node)?.software.as_deref()?)
    }

    /// Returns a node's metadata, if any has been received.
    #[must_use]
    pub fn of(&self, node: NodeId) -> Option<&NodeMetadata> {
        self.nodes.get(&node).map(|entry| &entry.said)
    }

    /// Builds a snapshot of `view`, sharing unchanged entries with `before`.
    fn from_view(before: &Self, view: &GossipView) -> Self {
        let describe = |(node, state): (NodeId, &crate::protocol::membership::GossipState)| {
            let life = state.process_run();
            let version = state.version();
            let known =
                before.nodes.get(&node).filter(|candidate| (candidate.life, candidate.version) == (life, version));
            let entry = known.map_or_else(
                || Arc::new(VersionedMetadata { life, version, said: NodeMetadata::read(state) }),
                Arc::clone,
            );
            (node, entry)
        };
        Self { hash: Some(view.hash()), nodes: view.states().map(describe).collect() }
    }
}

/// Error from an outgoing gossip exchange.
#[derive(Debug, Error)]
enum ExchangeError {
    #[error(transparent)]
    Call(#[from] RpcError),
    #[error(transparent)]
    Bad(#[from] BadGossip),
    #[error("the peer is not in this cluster")]
    ForeignCluster,
}

// Attributes that change on their own schedule, or that only one reader decodes. The others are in `NodeMetadata`.
const ADMIN_ADDRESS: &str = "admin_address";
const CONFIRMATIONS: &str = "confirmations";
const COPIED_PAGES: &str = "copied_pages";
/// The first buckets of which a node has stranded keys, separated by slashes.
const STRANDED: &str = "stranded";
pub(crate) const MAX_STRANDED_BUCKETS: usize = 32;

/// A [`MemoryReport`], as its two fields with a space between them.
const MEMORY: &str = "memory";

/// The state of a member whose store is in memory and has a limit.
pub(crate) struct MemoryReport {
    pub(crate) is_under_pressure: bool,
    /// The time of the newest write whose request ID a member may have removed.
    pub(crate) forgotten_until: Wall,
}

/// Service that runs gossip rounds and answers peers' gossip requests.
#[derive(Clone)]
pub(crate) struct Gossiper {
    inner: Arc<Inner>,
}

struct Inner {
    env: Env,
    replica: Replica,
    peers: Peers,
    manager: LayoutManager,
    buckets: BucketSettingsManager,
    metrics: Arc<Metrics>,
    /// The seeds, without those that turned out to lead to this node.
    seeds: ArcSwap<Vec<String>>,
    /// The seeds that belonged to another cluster at the last exchange.
    foreign_seeds: Mutex<BTreeSet<String>>,
    started_at: Wall,
    admin_address: OnceLock<String>,
    view: Mutex<Option<GossipView>>,
    snapshot: ArcSwap<GossipSnapshot>,
    changes: watch::Sender<u64>,
    /// Set while a detected rollback of the local data directory is being handled.
    handling_rollback: AtomicBool,
}

impl std::fmt::Debug for Gossiper {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gossiper").field("seeds", &self.inner.seeds).finish_non_exhaustive()
    }
}

impl Gossiper {
    /// Creates a gossiper that rejects gossip requests until [`Gossiper::begin`].
    #[must_use]
    pub(crate) fn new(
        env: &Env,
        replica: Replica,
        peers: Peers,
        manager: LayoutManager,
        buckets: BucketSettingsManager,
        metrics: Arc<Metrics>,
        seeds: Vec<String>,
    ) -> Self {
        let inner = Inner {
            env: env.clone(),
            replica,
            peers,
            manager,
            buckets,
            metrics,
            seeds: ArcSwap::from_pointee(seeds),
            foreign_seeds: Mutex::default(),
            started_at: env.clock.wall(),
            admin_address: OnceLock::new(),
            view: Mutex::default(),
            snapshot: ArcSwap::default(),
            changes: watch::channel(0).0,
            handling_rollback: AtomicBool::new(false),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Starts gossip. Call once this node is a member and has passed the startup identity check.
    pub(crate) fn begin(&self) {
        let identity = self.inner.replica.identity();
        let run = ProcessRun { generation: identity.generation(), boot: identity.boot() };
        let mut view = GossipView::new(identity.node(), run, self.inner.env.clock.now());
        if self.inner.manager.is_fleet() {
            view.set_forget_after(FLEET_FORGET_AFTER);
        }
        *self.inner.view.lock() = Some(view);
        self.inner.env.tasks.spawn(self.clone().run(self.inner.manager.changes()));
    }

    async fn run(self, mut layouts: watch::Receiver<u64>) {
        let env = &self.inner.env;
        loop {
            self.round().await;

            // A change in layout state triggers the next round early.
            let jitter = Duration::from_micros(env.entropy.below(GOSSIP_INTERVAL.as_micros() as u64));
            env.clock.sleep(MIN_GOSSIP_INTERVAL).await;
            let _ = env.timeout(GOSSIP_INTERVAL / 2 - MIN_GOSSIP_INTERVAL + jitter, layouts.changed()).await;
            layouts.mark_unchanged();
        }
    }

    /// Returns the current snapshot of all nodes' metadata.
    #[must_use]
    pub(crate) fn snapshot(&self) -> Arc<GossipSnapshot> {
        self.inner.snapshot.load_full()
    }

    /// Subscribes to changes of the gossip snapshot.
    #[must_use]
    pub(crate) fn watch(&self) -> watch::Receiver<u64> {
        self.inner.changes.subscribe()
    }

    /// Runs a closure on the locked view and publishes any change before unlocking. Returns `None` before gossip
    /// starts.
    fn with_view<T>(&self, what: impl FnOnce(&mut GossipView) -> T) -> Option<T> {
        let mut view = self.inner.view.lock();
        let view = view.as_mut()?;
        let result = what(view);
        let before = self.inner.snapshot.load();
        if before.hash != Some(view.hash()) {
            self.inner.snapshot.store(Arc::new(GossipSnapshot::from_view(&before, view)));
            self.inner.metrics.gossip.nodes.set(i64::try_from(view.states().len()).unwrap_or(i64::MAX));
            self.inner.changes.send_modify(|count| *count += 1);
        }
        Some(result)
    }

    /// Tells the other members the `host:port` of this node's admin listener.
    #[cfg(feature = "http")]
    pub(crate) fn advertise_admin_address(&self, address: String) {
        self.inner.admin_address.get_or_init(|| address);
        self.advertise_metadata();
    }

    /// Returns the `host:port` of a node's admin listener, if it has told it.
    pub(crate) fn admin_address_of(&self, node: NodeId) -> Option<String> {
        self.attribute(node, ADMIN_ADDRESS)
    }

    /// Returns the name of a member that last ran a release before the previous one. It can be down.
    pub(crate) fn too_old_member(&self) -> Option<String> {
        self.member_before(Release::PREVIOUS)
    }

    /// Returns the name of a member that last ran a release before `oldest`. It can be down.
    pub(crate) fn member_before(&self, oldest: Release) -> Option<String> {
        let (layout, gossip) = (self.inner.manager.newest()?, self.snapshot());
        let is_too_old = |member: &&Member| gossip.release_of(member.node).is_some_and(|release| release < oldest);
        layout.members().iter().find(is_too_old).map(|member| member.name.clone())
    }

    /// Like [`Self::member_before`], for a change that cannot be undone. It waits for the gossip of every member, and also
    /// returns one that is up and has not sent any. One that is down and unknown cannot return until it is upgraded.
    pub(crate) async fn member_possibly_before(&self, oldest: Release, timeout: Duration) -> Option<String> {
        let Inner { env, manager, peers, .. } = &*self.inner;
        let unknown = || {
            let (layout, gossip) = (manager.newest(), self.snapshot());
            let members = layout.iter().flat_map(Layout::members);
            members.filter(|member| gossip.release_of(member.node).is_none()).cloned().collect::<Vec<_>>()
        };
        env.deadline_in(timeout.min(RELEASE_WAIT)).wait_until(MIN_GOSSIP_INTERVAL, || unknown().is_empty()).await;

        let silent = unknown().into_iter().find(|member| peers.up().is_up(member.store));
        self.member_before(oldest).or(silent.map(|member| member.name))
    }

    /// Returns buckets of which a node has stranded keys.
    pub(crate) fn stranded_buckets_of(&self, node: NodeId) -> Vec<Bucket> {
        self.attribute(node, STRANDED).unwrap_or_default().split('/').flat_map(Bucket::new).collect()
    }

    pub(crate) fn memory_of(&self, node: NodeId) -> Option<MemoryReport> {
        let text = self.attribute(node, MEMORY)?;
        let (pressure, time) = text.split_once(' ')?;
        Some(MemoryReport { is_under_pressure: pressure.parse().ok()?, forgotten_until: Wall(time.parse().ok()?) })
    }

    pub(crate) fn foreign_seeds(&self) -> Vec<String> {
        self.inner.foreign_seeds.lock().iter().cloned().collect()
    }

    fn attribute(&self, node: NodeId, name: &str) -> Option<String> {
        let value = self.inner.view.lock().as_ref()?.get(node)?.get(&Name::new(name).ok()?).cloned()?;
        String::from_utf8(value.to_vec()).ok()
    }

    /// Writes this node's current metadata into the gossip view.
    fn advertise_metadata(&self) {
        let manager = &self.inner.manager;
        let own = manager.snapshot().and_then(|snapshot| {
            let own = snapshot.view().confirmations_of(snapshot.me)?.clone();
            Some(Confirmations { live_from: snapshot.chain.live_from(), ..own })
        });
        let now = self.inner.env.clock.now();
        let pages = manager.transfer_activity().own(now).map(|pages| pages.to_string()).unwrap_or_default();

        let attribute = |name, value: Option<String>| Name::new(name).ok().zip(value.map(Into::into));
        let mut values = self.local_metadata().values();
        values.extend(attribute(CONFIRMATIONS, own.as_ref().map(confirmations::to_text)));
        values.extend(attribute(COPIED_PAGES, Some(pages)));

        let stranded = StrandedKeys(&self.inner.replica).buckets();
        if !stranded.is_empty() || self.attribute(self.inner.replica.identity().node(), STRANDED).is_some() {
            let names: Vec<&str> = stranded.iter().take(MAX_STRANDED_BUCKETS).map(Bucket::as_str).collect();
            values.extend(attribute(STRANDED, Some(names.join("/"))));
        }

        let space = self.inner.replica.health().disk_space();
        if space.is_memory() {
            let report = format!("{} {}", space.is_under_pressure(), space.pressure().forgotten_until().0);
            values.extend(attribute(MEMORY, Some(report)));
        }
        values.extend(attribute(ADMIN_ADDRESS, self.inner.admin_address.get().cloned()));

        let generation = self.inner.replica.identity().generation();
        let _started = self.with_view(|view| {
            // A peer's rollback check may have raised the generation. It is already flushed.
            view.start_new_run(generation);
            for (name, value) in values {
                if let Err(error) = view.set(name.clone(), value) {
                    warn!(name = name.as_str(), unset = %error, "cannot advertise a node attribute in gossip");
                }
            }
        });
    }

    fn local_metadata(&self) -> NodeMetadata {
        let Inner { replica, peers, manager, started_at, .. } = &*self.inner;
        let hello = peers.hello();
        let health = replica.health();
        let snapshot = manager.snapshot();
        let disk = match () {
            () if health.is_read_only() => DiskState::ReadOnly,
            () if health.disk_space().is_below_reserve() => DiskState::DeletesOnly,
            () => DiskState::Ok,
        };
        let member = snapshot.as_ref().and_then(|snapshot| snapshot.chain.member(snapshot.me));
        NodeMetadata {
            name: Some(hello.name.clone()),
            region: Some(member.map_or(&hello.region, |member| &member.region).clone()),
            zone: Some(member.map_or(&hello.zone, |member| &member.zone).clone()),
            peer_address: Some(hello.peer_address.clone()),
            client_address: Some(hello.client_address.clone()),
            store: Some(hello.store),
            incarnation: Some(self.inner.replica.identity().incarnation()),
            head: snapshot.as_ref().map(|snapshot| LayoutHead::of(snapshot.newest())),
            tracker: snapshot.as_ref().map(|snapshot| snapshot.view().own().clone()),
            buckets: Some(self.inner.buckets.hash()),
            protocol: Some(hello.protocol),
            software: Some(env!("CARGO_PKG_VERSION").to_owned()),
            used_bytes: health.disk_space().space().map(|(space, _)| rounded_used_bytes(space.free, space.total)),
            disk: Some(disk),
            started_at: Some(*started_at),
        }
    }

    /// Runs one gossip round with randomly chosen peers.
    async fn round(&self) {
        let Inner { env, peers, manager, metrics, seeds, .. } = &*self.inner;
        let Some(snapshot) = manager.snapshot() else { return };
        self.advertise_metadata();
        let layouts = snapshot.chain.live();
        let members: BTreeSet<NodeId> = layouts.iter().flat_map(Layout::members).map(|member| member.node).collect();
        let _forgotten = self.with_view(|view| view.expire_non_members(members, env.clock.now()));

        let gossip = self.snapshot();
        let is_unheard = |member: &Member| {
            gossip.nodes.contains_key(&member.node) && snapshot.view().confirmations_of(member.store).is_none()
        };
        if layouts.len() > 1 || snapshot.newest().members().iter().any(is_unheard) {
            // Include trackers received before this node knew the layout listing their member; gossip does not resend
            // them.
            self.forward_progress(gossip.nodes.keys().copied());
            let pages =
                |member: &Member| Some((member.store, self.attribute(member.node, COPIED_PAGES)?.parse().ok()?));
            manager.transfer_activity().set_reported(snapshot.newest().members().iter().filter_map(pages).collect());
        }

        let me = peers.hello();
        let up = peers.up();
        let others = layouts.iter().flat_map(Layout::members);
        let others = others.filter(|member| member.store != me.store && !snapshot.is_removed(member.store));
        let stores: BTreeMap<String, StoreId> =
            others.map(|other| (peers.address_of(other), other.store)).collect_map();
        let (live, dead): (Vec<&str>, Vec<&str>) =
            stores.keys().map(String::as_str).partition(|other| up.is_up(stores[*other]));
        let seeds = seeds.load_full();
        let seeds: Vec<&str> = seeds.iter().map(String::as_str).filter(|seed| *seed != me.peer_address).collect();
        let random_below = |max| usize::try_from(env.entropy.below(max as u64)).unwrap_or(0);
        let chosen = choose(&live, &dead, &seeds, FANOUT, random_below);

        metrics.gossip.rounds.inc();
        let exchanges = chosen
            .into_iter()
            .map(|address| self.gossip_with(address, stores.get(address).copied(), seeds.contains(&address)));
        join_all(exchanges).await;
    }

    /// Runs one exchange, and records what its result shows about the address.
    async fn gossip_with(&self, address: &str, expect: Option<StoreId>, is_seed: bool) {
        let result = self.exchange(address, expect).await;
        if is_seed {
            self.record_seed(address, &result);
        }

        let Err(error) = result else { return };
        self.inner.metrics.gossip.failures.inc();
        debug!(address, failed = %error, "gossip exchange failed");
        if matches!(error, ExchangeError::Call(RpcError::NotSent(error)) if error.reached_self()) {
            self.inner.seeds.rcu(|seeds| seeds.iter().filter(|seed| *seed != address).cloned().collect::<Vec<_>>());
        }
    }

    fn record_seed(&self, seed: &str, result: &Result<(), ExchangeError>) {
        let mut foreign_seeds = self.inner.foreign_seeds.lock();
        if !matches!(result, Err(ExchangeError::Call(RpcError::NotSent(CallError::OtherCluster(_))))) {
            foreign_seeds.remove(seed);
        } else if foreign_seeds.insert(seed.to_owned()) {
            warn!(seed, "a seed belongs to another cluster, which shares no data with this node");
        }
    }

    async fn exchange(&self, address: &str, expect: Option<StoreId>) -> Result<(), ExchangeError> {
        let Inner { env, metrics, .. } = &*self.inner;
        let Some(hash) = self.with_view(|view| view.hash()) else { return Ok(()) };
        metrics.gossip.exchanges.inc();
        let digest = match self.send_request(address, expect, hash.into()).await? {
            GossipReplyBody::Same(_) => {
                metrics.gossip.equal.inc();
                return Ok(());
            }
            GossipReplyBody::Digest(digest) => Digest::try_from(&digest)?,
            GossipReplyBody::Delta(_) => return Err(BadGossip::Nothing.into()),
        };

        let random = env.entropy.u64();
        let now = env.clock.now();
        let Some((push, events)) = self.with_view(|view| view.answer_digest(&digest, random, now)) else {
            return Ok(());
        };
        self.handle_events(events);

        let GossipReplyBody::Delta(delta) = self.send_request(address, expect, (&push).into()).await? else {
            return Err(BadGossip::Nothing.into());
        };
        let delta = Delta::try_from(&delta)?;
        self.handle_events(self.with_view(|view| view.apply(&delta, env.clock.now())).unwrap_or_default());
        Ok(())
    }

    async fn send_request(
        &self,
        address: &str,
        expect: Option<StoreId>,
        gossip: Gossip,
    ) -> Result<GossipReplyBody, ExchangeError> {
        let Inner { peers, metrics, .. } = &*self.inner;
        metrics.gossip.bytes_sent.inc_by(gossip.encoded_len() as u64);
        let answer = peers.call_address(address, expect, &gossip, RPC_TIMEOUT).await.map_err(RpcError::from)?;
        if answer.from.cluster != peers.hello().cluster {
            return Err(ExchangeError::ForeignCluster);
        }
        peers.record_peer_layout_version(&answer.from, answer.newest_layout);

        let gossiped = answer.reply?;
        metrics.gossip.bytes_received.inc_by(gossiped.encoded_len() as u64);
        gossiped.tell.ok_or(ExchangeError::Bad(BadGossip::Nothing))
    }

    /// Handles one gossip message. Returns `None` before gossip starts.
    fn handle_message(&self, gossip: &Gossip) -> Result<Option<GossipReply>, BadGossip> {
        let env = &self.inner.env;
        let random = env.entropy.u64();
        let now = env.clock.now();
        match &gossip.ask {
            Some(GossipRequestBody::Hash(bytes)) => {
                let hash = hash(bytes)?;
                Ok(self.with_view(|view| view.answer_hash(hash, random, now).as_ref().into()))
            }
            Some(GossipRequestBody::Push(push)) => {
                let push = Push::try_from(push)?;
                let Some((delta, events)) = self.with_view(|view| view.answer_push(&push, random, now)) else {
                    return Ok(None);
                };
                self.handle_events(events);
                Ok(Some((&delta).into()))
            }
            None => Err(BadGossip::Nothing),
        }
    }

    /// Reacts to the events produced by a gossip exchange.
    fn handle_events(&self, events: Vec<GossipEvent>) {
        let metrics = &self.inner.metrics.gossip;
        let mut changed = BTreeSet::new();
        for event in events {
            match event {
                GossipEvent::Changed(node) => {
                    metrics.changes.inc();
                    changed.insert(node);
                }
                GossipEvent::Removed(node) => {
                    warn!(%node, "a node was permanently removed; gossip about its id is now ignored")
                }
                GossipEvent::Surpassed { heard, raise_to } => self.handle_rollback(heard, raise_to),
                GossipEvent::Twins { node, lives: [one, two] } => {
                    metrics.twins.inc();
                    error!(%node, one = ?one, two = ?two, "two processes are, or were, on copies of one data directory");
                }
                GossipEvent::Malformed(node) => {
                    metrics.malformed.inc();
                    warn!(%node, "ignored malformed gossip about a node");
                }
            }
        }
        self.forward_progress(changed.into_iter());
    }

    /// Passes these nodes' layout trackers and confirmations to the layout manager.
    fn forward_progress(&self, nodes: impl Iterator<Item = NodeId>) {
        let gossip = self.snapshot();
        let mut trackers: Vec<(StoreId, Tracker)> = Vec::new();
        let mut decisions = Vec::new();
        for (node, metadata) in nodes.filter_map(|node| Some((node, gossip.of(node)?))) {
            let Some((store, tracker)) = metadata.store.zip(metadata.tracker.clone()) else { continue };
            let decided = self.attribute(node, CONFIRMATIONS).and_then(|text| confirmations::from_text(&text));
            if store != self.inner.replica.identity().store() {
                decisions.extend(decided.map(|decided| (store, decided)));
            }
            trackers.push((store, tracker));
        }

        self.inner.manager.merge_confirmations(&decisions);
        if !trackers.is_empty() {
            let manager = self.inner.manager.clone();
            self.inner.env.tasks.spawn(async move { manager.merge_trackers(trackers).await });
        }
    }

    /// Handles gossip about this node that is newer than its own state, which proves that its data directory was rolled
    /// back or copied. The node assigns no versions until it has a new actor ID. Concurrent calls are ignored; the next
    /// exchange repeats the evidence.
    fn handle_rollback(&self, observed: ProcessRun, raise_to: u64) {
        if self.inner.replica.health().is_read_only() || self.inner.handling_rollback.swap(true, Ordering::AcqRel) {
            return;
        }

        self.inner.replica.identity().block_writes(WriteBlockReason::WentBack);
        let this = self.clone();
        self.inner.env.tasks.spawn(async move {
            let Inner { replica, peers, .. } = &*this.inner;
            let recover = || async {
                if replica.identity().generation() < raise_to {
                    return peers.handle_rollback(observed.generation, 0).await;
                }
                replica.identity().unblock_writes(WriteBlockReason::WentBack);
                Ok(())
            };
            if let Err(error) = replica.retry_if_overloaded(recover).await {
                error!(fault = %error, "failed to start recovery after detecting a data directory rollback");
            }

            this.advertise_metadata();
            this.inner.handling_rollback.store(false, Ordering::Release);
        });
    }

    /// Registers the handlers for gossip and bucket settings.
    pub(crate) fn serve(&self) {
        let Inner { peers, buckets, .. } = &*self.inner;
        peers.register_fallible(self.clone(), Self::serve_gossip);
        peers.register_fallible(buckets.clone(), |buckets, caller, theirs: BucketTable| async move {
            buckets.handle_exchange(&caller.hello, caller.newest_layout, theirs).await
        });
    }

    async fn serve_gossip(self, caller: Caller, gossip: Gossip) -> Result<GossipReply, RefusalReply> {
        let metrics = &self.inner.metrics.gossip;
        metrics.bytes_received.inc_by(gossip.encoded_len() as u64);
        if caller.hello.cluster != self.inner.peers.hello().cluster {
            let detail = "gossip is only accepted from nodes of the same cluster";
            return Err(RefusalReply::new(RefusalCode::NotOwner, detail));
        }

        match self.handle_message(&gossip) {
            Ok(Some(gossiped)) => {
                metrics.bytes_sent.inc_by(gossiped.encoded_len() as u64);
                Ok(gossiped)
            }
            Ok(None) => Err(RefusalReply::new(RefusalCode::NotOwner, "this node has not started gossip yet")),
            Err(error) => {
                metrics.malformed.inc();
                warn!(name = caller.hello.name, bad = %error, "rejected a malformed or oversized gossip message");
                Err(RefusalReply::malformed(error))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::transport::frame::HEADER_LEN;
    use crate::platform::transport::messages::{Reply, ReplyBody, Request, RequestBody};
    use crate::protocol::types::Mono;

    #[test]
    fn idle_gossip_traffic_is_independent_of_cluster_size() {
        let now = Mono(1);
        let mut costs = BTreeMap::new();
        for nodes in [10u64, 100, 1000] {
            let run_of = |node| ProcessRun { generation: 1, boot: node };
            let mut views = [0, 1].map(|node| GossipView::new(NodeId::from_bits(node.into()), run_of(node), now));
            let empty_digest =
                Digest { scope: crate::protocol::membership::DigestScope::All, known: Vec::new(), removed: 0 };
            for node in 0..nodes {
                let mut peer_view = GossipView::new(NodeId::from_bits(node.into()), run_of(node), now);
                let metadata = NodeMetadata { name: Some(format!("n{node}")), ..NodeMetadata::default() };
                for (name, value) in metadata.values() {
                    assert_eq!(peer_view.set(name.clone(), value.clone()), Ok(true));
                    if let Some(own) = views.get_mut(usize::try_from(node).unwrap()) {
                        assert_eq!(own.set(name, value), Ok(true));
                    }
                }
                let (push, _) = peer_view.answer_digest(&empty_digest, 0, now);
                for view in &mut views {
                    assert!(view.apply(&push.delta, now).iter().all(|event| matches!(event, GossipEvent::Changed(_))));
                }
            }
            let [asks, answers] = &views;
            assert_eq!(asks.states().len() as u64, nodes);
            let digest = answers.answer_hash(asks.hash(), 0, now);
            assert_eq!(digest, None, "the views are equal");
            let request = Request::new(RequestBody::Gossip(asks.hash().into())).encoded_len() + HEADER_LEN;
            let reply = Reply { head: 1, ..Reply::new(ReplyBody::Gossiped(digest.as_ref().into())) };
            // On average a node answers as many exchanges as it starts.
            costs.insert(nodes, FANOUT * (request + reply.encoded_len() + HEADER_LEN));
        }
        assert_eq!(
            costs,
            [10, 100, 1000].map(|nodes| (nodes, IDLE_BYTES_PER_SECOND)).into(),
            "bytes sent, per node and second"
        );
    }

    /// Idle gossip traffic per node.
    const IDLE_BYTES_PER_SECOND: usize = 192;
}
