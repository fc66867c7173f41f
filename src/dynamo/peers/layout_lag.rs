//! Notices that this node, or a member, lacks the newest layout.
//!
//! Any node of the cluster can report a newer layout. After a long absence, this node may know none of its members.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{PeerWithNewerLayout, Peers, UpSet, member_of};
use crate::platform::transport::Hello;
use crate::protocol::types::{Mono, StoreId};

/// Time for which a running node may take to fetch a layout.
const LAG_LIMIT: Duration = Duration::from_secs(5);
/// Time after which a report of a newer layout no longer counts, since its only holder may have stopped.
const REPORT_LIFETIME: Duration = Duration::from_secs(2);
const MAX_ADDRESSES: usize = 64;

#[derive(Debug, Default)]
pub(super) struct LayoutLag {
    /// The members whose last heartbeat reply had an older layout: that version, and the time from which they count as
    /// lagging.
    members: BTreeMap<StoreId, (u64, Mono)>,
    own: Option<OwnLag>,
    /// The addresses of nodes that have a newer layout, but are in none of this node's.
    addresses: BTreeMap<StoreId, String>,
}

/// The reports of a newer layout that this node has received while it had `version`.
#[derive(Clone, Copy, Debug)]
struct OwnLag {
    version: u64,
    first_report: Mono,
    last_report: Mono,
}

impl UpSet {
    /// Returns whether a member is up, but has failed to fetch the newest layout. Requests cannot count on it.
    pub(crate) fn lacks_layout(&self, store: StoreId) -> bool {
        self.is_up(store) && self.lagging.contains(&store)
    }
}

impl Peers {
    /// Lets any member be the next one to report a newer layout.
    pub(crate) fn forget_newer_layout(&self) {
        self.inner.ahead.send_if_modified(|known| {
            *known = None;
            false
        });
    }

    /// Notifies subscribers if a node of this cluster reports a layout version newer than the local one.
    pub(crate) fn record_peer_layout_version(&self, from: &Hello, head: u64) {
        let chain = self.inner.chain.load();
        let Some(chain) = chain.as_ref().filter(|chain| head > chain.newest().version()) else { return };
        let is_member = member_of(chain, from.store).is_some();
        if !is_member && from.cluster != Some(chain.newest().handshake_id()) {
            return;
        }

        {
            let now = self.inner.env.clock.now();
            let version = chain.newest().version();
            let mut lag = self.inner.layout_lag.lock();
            let earlier = lag.own.filter(|own| own.version == version);
            if earlier.is_none() || lag.addresses.len() >= MAX_ADDRESSES {
                lag.addresses.clear();
            }

            let is_recent = |own: &OwnLag| now.since(own.last_report) < REPORT_LIFETIME;
            let first_report = earlier.filter(is_recent).map_or(now, |own| own.first_report);
            lag.own = Some(OwnLag { version, first_report, last_report: now });
            if !is_member {
                lag.addresses.insert(from.store, from.peer_address.clone());
            }
        }

        let reporter = PeerWithNewerLayout { store: from.store, head };
        self.inner.ahead.send_if_modified(|known| {
            let is_news = known.is_none_or(|known| known.head <= head && known != reporter);
            if is_news {
                *known = Some(reporter);
            }
            is_news
        });
    }

    /// Returns the address of a node that has reported a newer layout, if it is in none of this node's.
    pub(crate) fn address_of_unknown_member(&self, store: StoreId) -> Option<String> {
        if self.is_member(store) {
            return None;
        }

        self.inner.layout_lag.lock().addresses.get(&store).cloned()
    }

    /// Returns whether other nodes keep reporting a newer layout that this node has failed to fetch.
    pub(crate) fn lacks_layout(&self) -> bool {
        let now = self.inner.env.clock.now();
        let own = self.inner.layout_lag.lock().own;
        own.is_some_and(|own| {
            own.version == self.newest_layout_version()
                && now.since(own.first_report) >= LAG_LIMIT
                && now.since(own.last_report) < REPORT_LIFETIME
        })
    }

    /// Records the layout version in a member's heartbeat reply. One that returns with an older layout lags at once.
    pub(super) fn record_member_lag(&self, store: StoreId, head: u64) {
        let now = self.inner.env.clock.now();
        let up = self.up();
        let mut lag = self.inner.layout_lag.lock();
        let is_lagging = if head >= self.newest_layout_version() {
            lag.members.remove(&store);
            false
        } else {
            let first = if up.is_up(store) { now + LAG_LIMIT } else { now };
            let from = lag.members.get(&store).filter(|(version, _)| *version == head).map_or(first, |(_, from)| *from);
            lag.members.insert(store, (head, from));
            lag.members.retain(|member, _| up.get(*member).is_some());
            now >= from
        };
        drop(lag);

        if is_lagging != up.lagging.contains(&store) {
            self.update_up_set(|up| {
                up.lagging.retain(|member| *member != store && up.peers.contains_key(member));
                if is_lagging {
                    up.lagging.insert(store);
                }
            });
        }
    }
}
