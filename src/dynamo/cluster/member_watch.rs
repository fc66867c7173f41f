//! Follows how long each member has been unable to take part in a layout change, and exchanges that with the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::{LayoutManager, LayoutSnapshot};
use crate::platform::env::join::join_all;
use crate::platform::transport::messages::membership::{MemberObservation, ObservationsReply, QueryObservations};
use crate::protocol::ring::Layout;
use crate::protocol::ring::auto::agreement::{Observations, Reports};
use crate::protocol::ring::change::has_same_owners;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Mono, StoreId};

/// Time after which a member whose disk is slow, and that copies nothing, counts as unavailable.
const HUNG_AFTER: Duration = Duration::from_secs(2);
/// Time after which a joiner that copies nothing counts as stalled. It outlasts the replanning around a down source.
const STALLED_AFTER: Duration = Duration::from_secs(120);
/// Time for which an owner must be available before the load is evened out, besides the backoff.
const REBALANCE_AFTER: Duration = Duration::from_secs(30);
/// Time for which a member must be available before it gets partitions. It doubles with each change that is undone.
const FIRST_BACKOFF: Duration = Duration::from_secs(5);
const MAX_BACKOFF: Duration = Duration::from_secs(3600);
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// What this node sees of a member now.
#[derive(Clone, Copy, Debug)]
struct MemberStatus {
    /// Whether the member is up, follows the layout and accepts new values.
    is_writable: bool,
    has_slow_disk: bool,
    /// The member's count of copied pages, unless its operator holds the transfers back.
    pages: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Record {
    unavailable_since: Option<Mono>,
    /// The count of pages, and since when it has been the same.
    pages: (Option<u64>, Mono),
    last_trouble: Option<Mono>,
    first_seen: Mono,
}

#[derive(Debug, Default)]
struct State {
    members: BTreeMap<StoreId, Record>,
    /// The newest layout at the last observation, and whether it was complete.
    previous: Option<(Layout, bool)>,
    /// Number of changes that were aborted or planned again beside a fault, since one last succeeded.
    undone: u32,
    /// Whether the newest owners result from undoing a change.
    is_undoing: bool,
    /// Whether some member was unavailable or stalled at the last observation.
    has_trouble: bool,
}

/// This node's observations of the members of the newest layout. Clones share state.
#[derive(Clone)]
pub(super) struct MemberWatch {
    manager: LayoutManager,
    state: Arc<Mutex<State>>,
}

impl MemberWatch {
    /// Creates the watch, and answers other members' queries from it.
    pub(super) fn start(manager: &LayoutManager) -> Self {
        let this = Self { manager: manager.clone(), state: Arc::default() };
        manager.inner.peers.register(this.clone(), |this, _, _: QueryObservations| async move {
            encode(this.manager.snapshot().and_then(|snapshot| this.observe(&snapshot)))
        });
        this
    }

    /// Updates and returns the observations. Returns `None` while this node reaches no majority of voters, because the
    /// fault may then be its own.
    pub(super) fn observe(&self, snapshot: &LayoutSnapshot) -> Option<Observations> {
        let node = &self.manager.inner;
        let up = node.peers.up();
        let health = node.replica.health();
        // A full member of a fleet still accepts transfers.
        let needs_space = snapshot.newest().fleet().is_none();
        let is_full = needs_space && health.disk_space().is_below_reserve();
        let own = MemberStatus { is_writable: !health.is_read_only() && !is_full, has_slow_disk: false, pages: None };
        let status_of = |store| {
            if store == snapshot.me {
                own
            } else {
                MemberStatus {
                    is_writable: up.accepts_writes(store, needs_space) && !up.lacks_layout(store),
                    has_slow_disk: !up.has_working_disk(store),
                    pages: self.manager.transfer_activity().of(store),
                }
            }
        };

        let mut state = self.state.lock();
        let observations = state.observe(snapshot, node.env.clock.now(), status_of);
        if snapshot.reaches_majority(&up) {
            return Some(observations);
        }
        for record in state.members.values_mut() {
            record.unavailable_since = None;
            record.pages.0 = None;
        }
        None
    }

    /// Collects the observations of the members that are up.
    pub(super) async fn poll(&self, snapshot: &LayoutSnapshot, own: &Observations) -> Reports {
        let peers = &self.manager.inner.peers;
        let up = peers.up();
        let query = |store| async move {
            if store == snapshot.me {
                return Some((store, own.clone()));
            }
            Some((store, decode(&peers.call(store, &QueryObservations {}, QUERY_TIMEOUT).await.ok()?)?))
        };

        let queries: Vec<_> =
            snapshot.member_stores().filter(|store| *store == snapshot.me || up.is_up(*store)).map(query).collect();
        join_all(queries).await.into_iter().flatten().collect()
    }
}

impl State {
    fn observe(
        &mut self,
        snapshot: &LayoutSnapshot,
        now: Mono,
        status_of: impl Fn(StoreId) -> MemberStatus,
    ) -> Observations {
        let newest = snapshot.newest();
        let base = &snapshot.chain.live()[0];
        let has_new_owners = self.follow_layout(snapshot);
        let backoff = FIRST_BACKOFF.saturating_mul(1 << self.undone.saturating_sub(1).min(16)).min(MAX_BACKOFF);

        let mut seen = Observations::default();
        self.members.retain(|store, _| newest.member_by_store(*store).is_some());
        for store in snapshot.member_stores() {
            let status = status_of(store);
            let first = Record { unavailable_since: None, pages: (None, now), last_trouble: None, first_seen: now };
            let record = self.members.entry(store).or_insert(first);
            // Bucket changes must not hide a stall, but other owners bring other transfers.
            if has_new_owners || status.pages != record.pages.0 {
                record.pages = (status.pages, now);
            }

            let without_progress = now.since(record.pages.1);
            let is_hung = status.has_slow_disk && without_progress >= HUNG_AFTER;
            let is_available = status.is_writable && !is_hung;
            record.unavailable_since = (!is_available).then(|| record.unavailable_since.unwrap_or(now));

            let is_owner = newest.is_owner(store);
            let is_synced = snapshot.trackers.of(store).synced.contains(&newest.version());
            let is_joining = is_owner && !is_synced && !base.is_owner(store);
            let is_stalled = is_joining && is_available && status.pages.is_some() && without_progress >= STALLED_AFTER;
            if !is_available || is_stalled || has_new_owners && self.is_undoing && !is_owner {
                record.last_trouble = Some(now);
            }

            let is_unsteady = if is_owner {
                now.since(record.last_trouble.unwrap_or(record.first_seen)) < REBALANCE_AFTER + backoff - FIRST_BACKOFF
            } else {
                record.last_trouble.is_some_and(|at| now.since(at) < backoff)
            };

            seen.down.extend(record.unavailable_since.map(|since| (store, now.since(since))));
            if is_stalled {
                seen.stalled.insert(store);
            }
            if is_unsteady {
                seen.unsteady.insert(store);
            }
        }

        self.has_trouble = !seen.down.is_empty() || !seen.stalled.is_empty();
        seen
    }

    /// Counts the changes that are undone, and returns whether the newest layout has other owners than before.
    fn follow_layout(&mut self, snapshot: &LayoutSnapshot) -> bool {
        let is_complete = snapshot.chain.live().len() == 1;
        let previous = self.previous.replace((snapshot.newest().clone(), is_complete));
        let Some((previous, was_complete)) = previous else { return true };
        let has_new_owners = !has_same_owners(&previous, snapshot.newest());
        if has_new_owners {
            self.is_undoing = !was_complete && self.has_trouble;
            self.undone += u32::from(self.is_undoing);
        }
        if is_complete && !self.is_undoing {
            self.undone = 0;
        }
        has_new_owners
    }
}

fn encode(observations: Option<Observations>) -> ObservationsReply {
    let Some(seen) = observations else { return ObservationsReply::default() };
    let describe = |store: &StoreId| MemberObservation {
        store: Bytes::copy_from_slice(store.as_bytes()),
        down_ms: seen.down.get(store).map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
        is_stalled: seen.stalled.contains(store),
    };
    ObservationsReply { reaches_majority: true, unsteady: seen.unsteady.iter().map(describe).collect() }
}

fn decode(reply: &ObservationsReply) -> Option<Observations> {
    let mut seen = Observations::default();
    for member in &reply.unsteady {
        let store = StoreId::from_slice(&member.store)?;
        seen.down.extend(member.down_ms.map(|time| (store, Duration::from_millis(time))));
        if member.is_stalled {
            seen.stalled.insert(store);
        }
        seen.unsteady.insert(store);
    }
    reply.reaches_majority.then_some(seen)
}
