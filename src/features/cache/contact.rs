//! Tracks contact with the other members, and decides when this node may have missed an invalidation (I-CACHE-BOUNDED).

use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use super::messages::Status;
use crate::platform::env::{Env, bugs};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, StoreId};

/// Silence after which this node has lost contact with a peer.
pub(super) const CONTACT_TIME: Duration = Duration::from_secs(1);
/// Consecutive timeouts after which nothing waits for a peer. One is not enough, because this node may have stalled.
const MAX_TIMEOUTS: u32 = 2;

#[derive(Default)]
struct Peer {
    /// End of the current contact, or `None` if contact is lost.
    contact_until: Option<Mono>,
    /// Consecutive status exchanges that failed.
    failures: u32,
    /// The peer's boot ID and newest layout version, as last reported.
    boot: Option<u64>,
    layout: Option<u64>,
    /// Invalidations that this node missed, as counted by the peer's current process.
    missed_by_me: u64,
    /// Invalidations that the peer missed, as counted here.
    missed_by_peer: u64,
}

/// This node's contact with each other member, and the clock from which versions are taken.
///
/// The clock counts microseconds. It starts at the wall time, runs with the monotonic clock and jumps forward to any
/// later reading of a peer, so nodes in contact agree within their latency whatever their wall clocks show.
pub(super) struct Contacts {
    env: Env,
    peers: Mutex<BTreeMap<StoreId, Peer>>,
    /// The clock's lead over the monotonic clock.
    offset: AtomicU64,
    last_reading: AtomicU64,
    /// Entries that were last validated before this reading are suspect.
    suspect_before: AtomicU64,
    /// The earliest `contact_until`.
    next_expiry: AtomicU64,
}

impl Contacts {
    pub(super) fn new(env: &Env) -> Self {
        Self {
            env: env.clone(),
            peers: Mutex::default(),
            offset: AtomicU64::new(env.clock.wall().0.saturating_mul(1000).saturating_sub(env.clock.now().0)),
            last_reading: AtomicU64::new(0),
            suspect_before: AtomicU64::new(1),
            next_expiry: AtomicU64::new(u64::MAX),
        }
    }

    /// Returns a clock reading that exceeds all earlier ones.
    pub(super) fn tick(&self) -> u64 {
        let reading = self.env.clock.now().0.saturating_add(self.offset.load(SeqCst));
        self.last_reading.fetch_max(reading.saturating_sub(1), SeqCst);
        self.last_reading.fetch_add(1, SeqCst).saturating_add(1)
    }

    /// Advances the clock to a peer's reading.
    pub(super) fn observe_clock(&self, reading: u64) {
        if !self.env.buggify.breaks(bugs::CACHE_CLOCK_IGNORES_PEERS) {
            self.offset.fetch_max(reading.saturating_sub(self.env.clock.now().0), SeqCst);
            self.last_reading.fetch_max(reading, SeqCst);
        }
    }

    /// Returns whether an entry that was last validated at this reading must be revalidated before use.
    pub(super) fn is_suspect(&self, validated: u64, now: Mono) -> bool {
        validated < self.suspect_before(now)
    }

    /// Returns the reading before which validated entries are suspect.
    pub(super) fn suspect_before(&self, now: Mono) -> u64 {
        // Checked on the read itself, because after a pause reads can run before any timer.
        if now.0 >= self.next_expiry.load(SeqCst) {
            drop(self.lock());
        }
        self.suspect_before.load(SeqCst)
    }

    /// Makes all current entries suspect.
    pub(super) fn suspect_all(&self) {
        self.suspect_before.fetch_max(self.tick(), SeqCst);
    }

    /// Makes all current entries suspect, unless a simulation has removed this rule.
    pub(super) fn suspect_all_unless(&self, bug: &'static str) {
        if !self.env.buggify.breaks(bug) {
            self.suspect_all();
        }
    }

    /// Locks the peers, after ending the contacts that have expired.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<StoreId, Peer>> {
        let (mut peers, now) = (self.peers.lock(), self.env.clock.now());
        if now.0 >= self.next_expiry.load(SeqCst) {
            if peers.values_mut().filter_map(|peer| peer.contact_until.take_if(|until| *until <= now)).count() > 0 {
                self.suspect_all_unless(bugs::CACHE_IGNORES_LOST_CONTACT);
            }
            let next = peers.values().filter_map(|peer| peer.contact_until).min();
            self.next_expiry.store(next.map_or(u64::MAX, |next| next.0), SeqCst);
        }
        peers
    }

    fn extend_contact(&self, peer: &mut Peer) {
        let until = self.env.clock.now() + CONTACT_TIME;
        (peer.contact_until, peer.failures) = (Some(until), 0);
        self.next_expiry.fetch_min(until.0, SeqCst);
    }

    /// Replaces the tracked members. A new one counts as in contact until it has had time to respond.
    pub(super) fn set_members(&self, members: &[StoreId]) {
        let mut peers = self.lock();
        peers.retain(|store, _| members.contains(store));
        for store in members {
            peers.entry(*store).or_insert_with(|| {
                let mut peer = Peer::default();
                self.extend_contact(&mut peer);
                peer
            });
        }
    }

    /// Records a message from a peer. `status` is `None` if the peer's release has no status exchange.
    pub(super) fn on_message(&self, from: StoreId, status: Option<&Status>) {
        status.inspect(|status| self.observe_clock(status.clock));
        let mut peers = self.lock();
        let Some(peer) = peers.get_mut(&from) else { return };
        if peer.contact_until.is_none() {
            self.suspect_all_unless(bugs::CACHE_IGNORES_REGAINED_CONTACT);
        }
        self.extend_contact(peer);
        let Some(status) = status else { return };
        // The previous process may have had invalidations and counts that it never sent.
        if peer.boot.replace(status.boot).is_some_and(|boot| boot != status.boot) {
            peer.missed_by_me = 0;
            self.suspect_all_unless(bugs::CACHE_IGNORES_RESTART);
        }
        // Until now, the peer sent its invalidations to the owners in an older layout.
        if peer.layout.is_some_and(|layout| layout < status.layout) {
            self.suspect_all_unless(bugs::CACHE_IGNORES_LAYOUT_CHANGE);
        }
        peer.layout = peer.layout.max(Some(status.layout));
        if status.missed > peer.missed_by_me {
            peer.missed_by_me = status.missed;
            self.suspect_all_unless(bugs::CACHE_IGNORES_MISSED_COUNT);
        }
    }

    /// Records a failed status exchange. `was_refused` means that no process accepted it.
    pub(super) fn on_failure(&self, store: StoreId, was_refused: bool) {
        if let Some(peer) = self.lock().get_mut(&store) {
            peer.failures = peer.failures.saturating_add(if was_refused { MAX_TIMEOUTS } else { 1 });
        }
    }

    /// Returns whether a peer has stopped responding, so that requests should not wait for it.
    pub(super) fn is_unreachable(&self, store: StoreId) -> bool {
        self.lock().get(&store).is_some_and(|peer| peer.failures >= MAX_TIMEOUTS)
    }

    /// Returns whether a peer is unreachable or has been silent for [`CONTACT_TIME`].
    pub(super) fn is_out_of_contact(&self, store: StoreId) -> bool {
        self.lock().get(&store).is_some_and(|peer| peer.contact_until.is_none() || peer.failures >= MAX_TIMEOUTS)
    }

    /// Returns whether this node's clock follows a peer's, so that a new version exceeds those that the peer has assigned.
    pub(super) fn follows_clock_of(&self, store: StoreId) -> bool {
        self.lock().get(&store).is_some_and(|peer| peer.boot.is_some() && peer.contact_until.is_some())
    }

    /// Counts an invalidation that a peer may have missed.
    pub(super) fn count_miss(&self, store: StoreId) {
        if let Some(peer) = self.lock().get_mut(&store) {
            peer.missed_by_peer += 1;
        }
    }

    pub(super) fn missed_by(&self, store: StoreId) -> u64 {
        self.lock().get(&store).map_or(0, |peer| peer.missed_by_peer)
    }

    /// Returns the peers that know of invalidations that this node missed.
    pub(super) fn peers_reporting_misses(&self) -> Vec<StoreId> {
        self.lock().iter().filter(|(_, peer)| peer.missed_by_me > 0).map(|(store, _)| *store).collect()
    }
}
