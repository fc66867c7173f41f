//! Tracks contact with the other members, and decides when this node may have missed an invalidation (I-CACHE-BOUNDED).

use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use super::gaps::{Exposure, Gap, Gaps, NEVER_VALIDATED};
use super::messages::Status;
use crate::platform::env::{Bug, Env};
use crate::platform::transport::RpcError;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, StoreId, Token};

/// Silence after which this node has lost contact with a peer.
pub(super) const CONTACT_TIME: Duration = Duration::from_secs(1);
/// Consecutive timeouts after which nothing waits for a peer. One is not enough, because this node may have stalled.
const MAX_TIMEOUTS: u32 = 2;
/// Maximum number of missed invalidations that a status names, in 8 KiB. More make all of the peer's entries suspect.
const MAX_MISSED_TOKENS: usize = 1024;

#[derive(Default)]
struct Peer {
    /// End of the current contact, or `None` if contact is lost.
    contact_until: Option<Mono>,
    /// Consecutive status exchanges that failed.
    failures: u32,
    /// The peer's boot ID and newest layout version, as last reported.
    boot: Option<u64>,
    layout: Option<u64>,
    /// The newest layout version for which the peer has had the settings of every cache.
    informed_in: Option<u64>,
    /// Invalidations that this node missed, as counted by the peer's current process.
    missed_by_me: u64,
    /// The clock reading at which the peer last reported such a miss, or zero once the report counts as lost.
    miss_reported_at: u64,
    /// Invalidations that the peer missed, as counted here.
    missed_by_peer: u64,
    /// The key tokens of the latest of those, until the peer has seen them.
    missed_tokens: Vec<u64>,
    /// Whether a status exchange has found no process at the peer's address, since its last message.
    is_gone: bool,
    /// Whether the peer has reported its last write.
    has_stopped: bool,
    /// Whether contact has ended while the peer may have been running. It may then have acknowledged writes that no other
    /// node knows of.
    may_hide_writes: bool,
}

impl Peer {
    fn count_miss(&mut self, token: Option<Token>) {
        self.missed_by_peer += 1;
        match token {
            Some(token) if self.missed_tokens.len() < MAX_MISSED_TOKENS => self.missed_tokens.push(token.0),
            _ => self.missed_tokens.clear(),
        }
    }

    /// Returns the part of a status that concerns missed invalidations.
    fn misses(&self) -> Status {
        Status {
            missed: self.missed_by_peer,
            missed_tokens: self.missed_tokens.clone(),
            missed_seen: self.missed_by_me,
            ..Status::default()
        }
    }

    /// Drops the tokens that the peer has seen, and returns the gaps that its status reports for the first time.
    fn exchange_misses(&mut self, status: &Status) -> Vec<Gap> {
        let unseen = self.missed_by_peer.saturating_sub(status.missed_seen);
        self.missed_tokens.drain(..(self.missed_tokens.len() as u64).saturating_sub(unseen) as usize);
        let new = status.missed.saturating_sub(self.missed_by_me);
        self.missed_by_me += new;
        match (status.missed_tokens.len() as u64).checked_sub(new) {
            Some(known) => status.missed_tokens[known as usize..].iter().map(|token| Gap::Key(Token(*token))).collect(),
            None => vec![Gap::AllKeys],
        }
    }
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
    /// Locked after `peers`.
    gaps: Mutex<Gaps>,
    /// The reading of the latest gap. Entries that were validated since are not suspect.
    latest_gap: AtomicU64,
    /// The earliest `contact_until`.
    next_expiry: AtomicU64,
    /// The latest `miss_reported_at` of the peers that have left, until the report counts as lost.
    former_miss_report: AtomicU64,
    /// In a fleet, a version up to which any value may have been replaced by a write whose record is lost. Each status
    /// carries it, so all members use the highest.
    fleet_watermark: Option<AtomicU64>,
}

impl Contacts {
    /// Takes a watermark only in a fleet.
    pub(super) fn new(env: &Env, fleet_watermark: Option<u64>) -> Self {
        Self {
            env: env.clone(),
            peers: Mutex::default(),
            offset: AtomicU64::new(env.clock.wall().0.saturating_mul(1000).saturating_sub(env.clock.now().0)),
            last_reading: AtomicU64::new(0),
            gaps: Mutex::default(),
            latest_gap: AtomicU64::new(NEVER_VALIDATED),
            next_expiry: AtomicU64::new(u64::MAX),
            former_miss_report: AtomicU64::new(0),
            fleet_watermark: fleet_watermark.map(AtomicU64::new),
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
        if !self.env.buggify.injects(Bug::CacheClockIgnoresPeers) {
            self.offset.fetch_max(reading.saturating_sub(self.env.clock.now().0), SeqCst);
            self.last_reading.fetch_max(reading, SeqCst);
        }
    }

    /// Returns the reading of the latest gap of any kind.
    pub(super) fn latest_gap(&self, now: Mono) -> u64 {
        self.end_expired_contacts(now);
        self.latest_gap.load(SeqCst)
    }

    /// Returns the reading of the latest gap that concerns a key.
    pub(super) fn latest_gap_for(&self, exposure: &Exposure, now: Mono) -> u64 {
        self.end_expired_contacts(now);
        self.gaps.lock().latest_for(exposure)
    }

    /// Returns the reading of the latest report of a missed invalidation that may concern a key, or zero.
    pub(super) fn latest_miss_of(&self, token: Token) -> u64 {
        self.gaps.lock().latest_miss_of(token)
    }

    /// Returns the version up to which a fleet's caches without a backing bucket must drop their values.
    pub(super) fn fleet_watermark(&self) -> u64 {
        self.fleet_watermark.as_ref().map_or(0, |watermark| watermark.load(SeqCst))
    }

    /// Raises that version, and makes the entries suspect that depend on any member.
    fn raise_fleet_watermark(&self, version: u64, because_of: StoreId) {
        if self.fleet_watermark.as_ref().is_some_and(|watermark| watermark.fetch_max(version, SeqCst) < version) {
            self.record(Gap::Member(because_of));
        }
    }

    /// Runs on the read itself, because after a pause reads can run before any timer.
    fn end_expired_contacts(&self, now: Mono) {
        if now.0 >= self.next_expiry.load(SeqCst) {
            drop(self.lock());
        }
    }

    /// Makes the current entries that a gap concerns suspect.
    pub(super) fn record(&self, gap: Gap) {
        let mut gaps = self.gaps.lock();
        let reading = self.tick();
        gaps.record(gap, reading);
        self.latest_gap.store(reading, SeqCst);
    }

    /// Records a gap, unless a simulation has removed this rule.
    pub(super) fn record_unless(&self, gap: Gap, bug: Bug) {
        if !self.env.buggify.injects(bug) {
            self.record(gap);
        }
    }

    pub(super) fn set_own_layout(&self, version: u64) {
        self.gaps.lock().set_own_layout(version);
    }

    /// Locks the peers, after ending the contacts that have expired.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<StoreId, Peer>> {
        let mut peers = self.peers.lock();
        let now = self.env.clock.now();
        if now.0 >= self.next_expiry.load(SeqCst) {
            for (store, peer) in peers.iter_mut() {
                if peer.contact_until.take_if(|until| *until <= now).is_some() {
                    peer.may_hide_writes |= !peer.is_gone && !peer.has_stopped;
                    self.record_unless(Gap::Member(*store), Bug::CacheIgnoresLostContact);
                }
            }
            let next = peers.values().filter_map(|peer| peer.contact_until).min();
            self.next_expiry.store(next.map_or(u64::MAX, |next| next.0), SeqCst);
        }
        peers
    }

    fn extend_contact(&self, peer: &mut Peer) {
        let until = self.env.clock.now() + CONTACT_TIME;
        peer.contact_until = Some(until);
        peer.failures = 0;
        peer.is_gone = false;
        peer.may_hide_writes = false;
        self.next_expiry.fetch_min(until.0, SeqCst);
    }

    /// Replaces the tracked members. A new one counts as in contact until it has had time to respond.
    pub(super) fn set_members(&self, members: &[StoreId]) {
        let mut peers = self.lock();
        let former: Vec<_> = peers.keys().copied().filter(|store| !members.contains(store)).collect();
        for store in former {
            let peer = peers.remove(&store).unwrap_or_default();
            self.former_miss_report.fetch_max(peer.miss_reported_at, SeqCst);
            if peer.may_hide_writes {
                self.raise_fleet_watermark(self.tick(), store);
            }
            self.record_unless(Gap::Member(store), Bug::CacheIgnoresLostContact);
            self.gaps.lock().forget_member(store);
        }
        for store in members {
            peers.entry(*store).or_insert_with(|| {
                self.record_unless(Gap::Member(*store), Bug::CacheIgnoresRegainedContact);
                let mut peer = Peer::default();
                self.extend_contact(&mut peer);
                peer
            });
        }
    }

    /// Records a message from a peer.
    pub(super) fn on_message(&self, from: StoreId, status: &Status) {
        self.observe_clock(status.clock);
        let mut peers = self.lock();
        let Some(peer) = peers.get_mut(&from) else { return };

        if peer.contact_until.is_none() {
            self.record_unless(Gap::Member(from), Bug::CacheIgnoresRegainedContact);
        }
        self.extend_contact(peer);
        peer.has_stopped |= status.has_stopped;
        self.raise_fleet_watermark(status.fleet_watermark, from);

        // The previous process may have had invalidations and counts that it never sent.
        if peer.boot.replace(status.boot).is_some_and(|boot| boot != status.boot) {
            peer.missed_by_me = 0;
            self.record_unless(Gap::Member(from), Bug::CacheIgnoresRestart);
        }

        // Until now, the peer sent its invalidations to the owners in an older layout.
        if let Some(older) = peer.layout.filter(|layout| *layout < status.layout) {
            self.record_unless(Gap::Layout(older), Bug::CacheIgnoresLayoutChange);
        }
        peer.layout = peer.layout.max(Some(status.layout));
        if status.knows_settings && peer.informed_in < Some(status.layout) {
            // Until now, the peer may not have known which buckets back the newer caches.
            let gap = peer.informed_in.replace(status.layout).map_or(Gap::Member(from), Gap::Layout);
            self.record_unless(gap, Bug::CacheIgnoresLayoutChange);
        }

        for gap in peer.exchange_misses(status) {
            self.record_unless(gap, Bug::CacheIgnoresMissedCount);
            peer.miss_reported_at = self.last_reading.load(SeqCst);
        }
    }

    /// Builds this node's status for a peer.
    pub(super) fn status_for(&self, store: StoreId, boot: u64, layout: u64) -> Status {
        let misses = self.lock().get(&store).map(Peer::misses).unwrap_or_default();
        Status { boot, layout, fleet_watermark: self.fleet_watermark(), clock: self.tick(), ..misses }
    }

    /// Returns whether a peer has reported that it knows every cache of this layout version, with its settings.
    pub(super) fn is_informed(&self, store: StoreId, layout: u64) -> bool {
        self.lock().get(&store).is_some_and(|peer| peer.informed_in >= Some(layout))
    }

    /// Records a failed status exchange.
    pub(super) fn on_failure(&self, store: StoreId, error: &RpcError) {
        let mut peers = self.lock();
        let Some(peer) = peers.get_mut(&store) else { return };
        peer.failures = peer.failures.saturating_add(if error.reached_no_process() { MAX_TIMEOUTS } else { 1 });

        // A process that has ended stays so, even if its address falls silent later.
        peer.is_gone |= error.found_no_listener();
        if peer.is_gone && std::mem::take(&mut peer.may_hide_writes) {
            self.raise_fleet_watermark(self.tick(), store);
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

    /// Counts an invalidation that a peer may have missed. `token` is `None` if the key is unknown.
    pub(super) fn count_miss(&self, store: StoreId, token: Option<Token>) {
        if let Some(peer) = self.lock().get_mut(&store) {
            peer.count_miss(token);
        }
    }

    /// Returns the reading of the latest miss whose reporter has left or become unreachable since the last call, or zero.
    pub(super) fn take_lost_miss_report(&self) -> u64 {
        let mut peers = self.lock();
        let unreachable = peers.values_mut().filter(|peer| peer.failures >= MAX_TIMEOUTS);
        let readings = unreachable.map(|peer| std::mem::take(&mut peer.miss_reported_at));
        readings.fold(self.former_miss_report.swap(0, SeqCst), u64::max)
    }

    /// Returns the peers that know of invalidations that this node missed.
    pub(super) fn peers_reporting_misses(&self) -> Vec<StoreId> {
        self.lock().iter().filter(|(_, peer)| peer.missed_by_me > 0).map(|(store, _)| *store).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs one order of misses, lost and late statuses, and acknowledgements. Returns whether every miss is covered
    /// by a later gap, and whether some gap concerned all keys.
    fn run(schedule: u32, steps: u32, has_unknown_keys: bool) -> (bool, bool) {
        let mut writer = Peer::default();
        let mut owner = Peer::default();
        let mut in_flight = writer.misses();
        let mut uncovered = Vec::new();
        let mut has_widened = false;
        let actions = (0..steps).map(|step| schedule / 5u32.pow(step) % 5).chain([2, 3]);
        for (token, action) in (0..).map(Token).zip(actions) {
            match action {
                0 | 1 => {
                    writer.count_miss((action == 0 || !has_unknown_keys).then_some(token));
                    uncovered.push(token);
                }
                2 => in_flight = writer.misses(),
                3 => {
                    for gap in owner.exchange_misses(&in_flight) {
                        has_widened |= matches!(gap, Gap::AllKeys);
                        uncovered.retain(|token| matches!(gap, Gap::Key(other) if other != *token));
                    }
                }
                _ => drop(writer.exchange_misses(&owner.misses())),
            }
        }
        writer.exchange_misses(&owner.misses());
        assert!(writer.missed_tokens.is_empty(), "a status must not repeat what the peer has seen");
        (uncovered.is_empty(), has_widened)
    }

    #[test]
    fn every_miss_becomes_a_gap_that_is_no_wider_than_necessary() {
        for schedule in 0..5u32.pow(7) {
            assert_eq!(run(schedule, 7, false), (true, false), "{schedule}");
            assert!(run(schedule, 7, true).0, "{schedule}");
        }
    }

    #[test]
    fn misses_without_tokens_concern_all_keys() {
        let mut writer = Peer::default();
        (0..MAX_MISSED_TOKENS as u64 + 9).for_each(|token| writer.count_miss(Some(Token(token))));
        let from_older_release = Status { missed: 1, ..Status::default() };
        for status in [writer.misses(), from_older_release] {
            assert!(matches!(Peer::default().exchange_misses(&status)[..], [Gap::AllKeys]));
        }
    }
}
