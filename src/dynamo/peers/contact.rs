//! Tracks the last time at which a majority of the members had no layout that this node lacks (I-PURGE).

use std::collections::BTreeMap;

use super::Peers;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, StoreId};

/// For each member, the start of the last heartbeat that it answered without a newer layout.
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
