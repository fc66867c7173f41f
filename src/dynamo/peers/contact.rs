//! The times of the members' heartbeat replies, which show what this node may have missed: a layout or a write.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Peers;
use super::heartbeat::DownCause;
use crate::protocol::types::retry::MAX_REPEAT_DELAY;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, StoreId};

/// Tracks the last time at which a majority of the members had no layout that this node lacks (I-PURGE).
///
/// It has, for each member, the start of the last heartbeat that it answered without a newer layout.
#[derive(Debug, Default)]
pub(super) struct MajorityContact(Mutex<BTreeMap<StoreId, Mono>>);

impl MajorityContact {
    pub(super) fn on_heartbeat_reply(&self, peers: &Peers, store: StoreId, sent: Mono, newest_layout: u64) {
        if newest_layout <= peers.newest_layout_version() {
            self.0.lock().insert(store, sent);
            self.publish(peers);
        }
    }

    pub(super) fn forget(&self, store: StoreId) {
        self.0.lock().remove(&store);
    }

    /// Reports the time to the replica.
    pub(super) fn publish(&self, peers: &Peers) {
        let replica = &peers.inner.replica;
        let answered = self.0.lock();
        let time_of = |store| {
            if store == replica.identity().store() { Some(Mono(u64::MAX)) } else { answered.get(&store).copied() }
        };

        let mut times: Vec<_> = peers.inner.active_members.load().iter().copied().map(time_of).collect();
        times.sort_unstable();
        replica.isolated_writes().set_last_contact(times.iter().rev().nth(times.len() / 2).copied().flatten());
    }
}

/// Time without a heartbeat reply after which the link to a peer counts as cut.
const CUT_AFTER: Duration = Duration::from_secs(1);
/// Longest interval between the retransmissions of TCP.
const MAX_RETRANSMISSION_INTERVAL: Duration = Duration::from_secs(120);

/// The state of the link to each member that has answered a heartbeat. It shows that this node may have missed a peer's
/// writes, also after a cut too short for the failure detector (I-LATE).
#[derive(Default)]
pub(super) struct Cuts(Mutex<BTreeMap<StoreId, Link>>);

#[derive(Clone, Copy)]
struct Link {
    last_reply: Mono,
    /// The time until which a copy of a write that this node has missed may still arrive.
    doubtful_until: Mono,
}

impl Cuts {
    /// Records a heartbeat reply. A peer that `has_hints` for this node has failed to deliver a write.
    pub(super) fn on_heartbeat_reply(&self, peer: StoreId, has_hints: bool, now: Mono) {
        let mut links = self.0.lock();
        let link = links.entry(peer).or_insert(Link { last_reply: now, doubtful_until: Mono(0) });
        let silence = now.since(std::mem::replace(&mut link.last_reply, now));

        if silence > CUT_AFTER {
            // TCP doubles its interval, so it can hold a request back for as long again.
            link.doubtful_until = link.doubtful_until.max(now + (2 * silence).min(MAX_RETRANSMISSION_INTERVAL));
        }
        if has_hints {
            link.doubtful_until = link.doubtful_until.max(now + MAX_REPEAT_DELAY);
        }
    }

    pub(super) fn forget(&self, peer: StoreId) {
        self.0.lock().remove(&peer);
    }
}

impl Peers {
    /// Returns whether this node may have missed a write from `peer` so recently that a copy of it can still arrive.
    pub(crate) fn may_have_missed_writes_of(&self, peer: StoreId) -> bool {
        let now = self.inner.env.clock.now();
        let link = self.inner.cuts.0.lock().get(&peer).copied();
        let is_silent = link.is_none_or(|link| now.since(link.last_reply) > CUT_AFTER);
        let may_run = || self.up().get(peer).is_some_and(|peer| peer.up || peer.down_cause != Some(DownCause::Failed));
        link.is_some_and(|link| now < link.doubtful_until) || is_silent && may_run()
    }
}
