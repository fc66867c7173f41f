//! Feeds the degradation monitor, and publishes its verdicts as the ranking by which requests choose owners.

use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tracing::{info, warn};

use super::{Peers, UpSet, member_of};
use crate::platform::env::Bug;
use crate::protocol::membership::degradation::{Cause, DegradationMonitor, Locality, Report, Rules, Verdict};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, StoreId};

/// A member's place in the order in which requests use owners; the lowest comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Rank {
    Healthy,
    /// The member is up but slow, so it is used only if a request cannot do without it.
    Degraded,
    Down,
}

impl UpSet {
    /// Returns the rank of a member, which may be this node.
    pub(crate) fn rank(&self, store: StoreId) -> Rank {
        match (self.is_up(store), self.verdicts.contains_key(&store)) {
            (false, _) => Rank::Down,
            (true, true) => Rank::Degraded,
            (true, false) => Rank::Healthy,
        }
    }

    pub(crate) fn are_all_up(&self) -> bool {
        self.peers.values().all(|peer| peer.up)
    }

    /// Returns the members whose rank is [`Rank::Degraded`].
    pub(crate) fn avoided(&self) -> impl Iterator<Item = StoreId> {
        self.verdicts.keys().copied().filter(|store| self.is_up(*store))
    }

    /// Returns why a member that is up is degraded, as operators see it. That omits a peer that was only just slow.
    pub(crate) fn degradation(&self, store: StoreId) -> Option<Cause> {
        if !self.is_up(store) {
            return None;
        }

        match self.verdicts.get(&store)? {
            Verdict::Reported(cause) => Some(*cause),
            Verdict::SlowFromHere => Some(Cause::SlowResponses),
            Verdict::Suspect => None,
        }
    }

    /// Returns whether a peer is slow or down as seen from here, but has reported no cause of its own.
    pub(crate) fn may_have_bad_link(&self, store: StoreId) -> bool {
        self.rank(store) != Rank::Healthy && !matches!(self.verdicts.get(&store), Some(Verdict::Reported(_)))
    }

    /// Returns whether a member is up and does not report a slow disk.
    pub(crate) fn has_working_disk(&self, store: StoreId) -> bool {
        self.is_up(store) && self.degradation(store) != Some(Cause::SlowDisk)
    }

    /// Returns whether any member that is up reports a slow disk.
    pub(crate) fn has_slow_disk(&self) -> bool {
        self.verdicts.keys().any(|store| self.degradation(*store) == Some(Cause::SlowDisk))
    }

    /// Returns whether a member reports that it is slow even without its disk. Unlike a rank, this is the same on every
    /// node after the next heartbeat.
    pub(crate) fn reports_slow_process(&self, store: StoreId) -> bool {
        matches!(self.verdicts.get(&store), Some(Verdict::Reported(Cause::Stalls | Cause::SlowResponses)))
    }
}

/// This node's degradation monitor.
pub(crate) struct Degradation {
    monitor: Mutex<DegradationMonitor>,
    misses_layout: AtomicBool,
}

impl Degradation {
    pub(super) fn new() -> Self {
        Self { monitor: Mutex::new(DegradationMonitor::new(Rules::DEFAULT)), misses_layout: AtomicBool::new(false) }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, DegradationMonitor> {
        self.monitor.lock()
    }

    /// Returns whether a peer has a newer layout that this node's slow disk has not stored. The peers then reject its
    /// requests, and its caches may have been purged.
    pub(crate) fn misses_layout(&self) -> bool {
        self.misses_layout.load(Ordering::Relaxed)
    }

    /// Takes the periodic sample. `stall` is the time by which its timer was late.
    pub(super) fn sample(&self, peers: &Peers, stall: Duration) {
        let me = peers.hello();
        let up = peers.up();
        let mut monitor = self.lock();
        let others = up.peers.iter().filter(|(store, peer)| peer.up && **store != me.store);
        let chain = peers.inner.chain.load_full();
        let region_of = |store| Some(chain.as_ref()?.member(store)?.region.as_str());
        let regions = others.filter_map(|(store, _)| Some((*store, region_of(*store)?)));
        let locality = Locality { home: region_of(me.store).unwrap_or_default(), peers: regions.collect() };

        monitor.sample(peers.inner.env.clock.now(), stall, peers.inner.replica.take_longest_operation(), &locality);
        publish(peers, &monitor);
    }

    /// Records the report in a heartbeat reply from the process `boot`.
    pub(super) fn on_reply(&self, peers: &Peers, store: StoreId, boot: u64, state: u32) {
        let mut monitor = self.lock();
        monitor.on_report(store, boot, Report::from_bits(state));
        publish(peers, &monitor);
    }
}

/// A replica read or write whose round trip the monitor times until this is dropped.
pub(super) struct TimedCall<'a> {
    peers: &'a Peers,
    store: StoreId,
}

impl<'a> TimedCall<'a> {
    pub(super) fn start(peers: &'a Peers, store: StoreId, now: Mono) -> Option<Self> {
        let is_timed = peers.degradation().lock().on_call_sent(store, now);
        if is_timed { Some(Self { peers, store }) } else { None }
    }
}

impl Drop for TimedCall<'_> {
    fn drop(&mut self) {
        self.peers.degradation().lock().on_call_ended(self.store, self.peers.inner.env.clock.now());
    }
}

/// Copies changed verdicts to the [`UpSet`], and logs those that operators see. The caller holds the monitor's lock.
fn publish(peers: &Peers, monitor: &DegradationMonitor) {
    let is_behind = || peers.inner.ahead.borrow().is_some_and(|ahead| ahead.head > peers.newest_layout_version());
    let misses_layout = monitor.own_cause() == Some(Cause::SlowDisk) && is_behind();
    peers.degradation().misses_layout.store(misses_layout, Ordering::Relaxed);

    let own = monitor.own_cause().map(|cause| (peers.hello().store, Verdict::Reported(cause)));
    let verdicts: BTreeMap<_, _> = monitor.verdicts().chain(own).collect();
    let before = peers.up();
    if verdicts == before.verdicts || peers.inner.env.buggify.injects(Bug::IgnoreDegradation) {
        return;
    }

    peers.update_up_set(|up| up.verdicts.clone_from(&verdicts));
    let after = peers.up();
    let chain = peers.inner.chain.load();
    for &store in after.peers.keys().filter(|store| before.degradation(**store) != after.degradation(**store)) {
        let name = chain.as_ref().and_then(|chain| member_of(chain, store)).map_or("", |member| &member.name);
        match after.degradation(store) {
            Some(cause) => warn!(%store, name, why = %cause, "a member is degraded; requests avoid it"),
            None => info!(%store, name, "a member is no longer degraded"),
        }
    }
}
