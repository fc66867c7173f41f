//! Trackers: each member's progress through layout changes.
//!
//! - `ack(v)`: the member uses v and has no write in flight on an older layout. It is now a valid transfer source,
//!   because its later writes also go to v's owners.
//! - `synced(v)`: the member stores all data that v assigns to it (see `sync`).
//! - `sync_ack(v)`: the member knows that v is confirmed (see `confirmation`), and never again serves reads in an older
//!   layout.
//!
//! `ack` and `sync_ack` are numbers, since they cover all older layouts. `synced` is a set: after an abort, a joiner is
//! trivially synced to v+1 without ever having synced to v.
//!
//! Only the member advances its tracker, and flushes it before advertising it ([`OwnTracker`]). Peers keep the maximum
//! (`Trackers::merge_received`). A tracker must never regress: a source that forgot its ack would accept writes that
//! are never copied. A peer's copy that is ahead of the member's own therefore proves a data directory rollback.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::chain_codec;
use super::confirmation::Confirmations;
use crate::protocol::ring::{Chain, LayoutError};
use crate::protocol::types::StoreId;

/// One member's progress through layout changes, partially ordered by [`Tracker::covers`].
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Tracker {
    /// The version the member uses, with no writes in flight on older ones.
    pub ack: u64,
    /// The versions for which the member stores all its assigned data.
    pub synced: BTreeSet<u64>,
    /// The version below which the member no longer serves reads.
    pub sync_ack: u64,
}

impl Tracker {
    /// Returns the canonical encoding, used on disk and on the wire.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        chain_codec::encode_tracker(self)
    }

    /// Decodes a tracker. Accepts only what [`Tracker::encode`] can produce.
    pub fn decode(bytes: &[u8]) -> Result<Self, LayoutError> {
        chain_codec::decode_tracker(bytes)
    }

    /// Merges `other`, taking the maximum of each version and the union of `synced`.
    pub fn merge(&mut self, other: &Self) {
        self.ack = self.ack.max(other.ack);
        self.synced.extend(&other.synced);
        self.sync_ack = self.sync_ack.max(other.sync_ack);
    }

    /// Returns whether this tracker is at least as advanced as `other`, ignoring `synced` versions before `live_from`.
    #[must_use]
    pub fn covers(&self, other: &Self, live_from: u64) -> bool {
        self.ack >= other.ack
            && self.sync_ack >= other.sync_ack
            && other.synced.iter().all(|version| *version < live_from || self.synced.contains(version))
    }

    /// Drops `synced` versions before `live_from`, which are no longer needed.
    pub(crate) fn forget_before(&mut self, live_from: u64) {
        self.synced = self.synced.split_off(&live_from);
    }
}

/// Result of merging a received tracker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TrackerUpdate {
    /// The tracker contained nothing new.
    Known,
    /// The member's tracker advanced or was seen for the first time.
    News,
    /// The tracker is this node's own and ahead of the local copy, so the data directory was rolled back or copied. The
    /// node must resync every partition and use a new incarnation.
    WentBack,
}

/// The last known tracker of each member.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Trackers {
    progress: BTreeMap<StoreId, Tracker>,
    pub(super) confirmations: BTreeMap<StoreId, Confirmations>,
    /// The members that a change waits for only if they move data.
    pub(crate) optional: BTreeSet<StoreId>,
}

impl Trackers {
    /// Returns a member's tracker, or an empty one if none has been received.
    #[must_use]
    pub fn of(&self, store: StoreId) -> &Tracker {
        static NOTHING: Tracker = Tracker { ack: 0, synced: BTreeSet::new(), sync_ack: 0 };
        self.progress.get(&store).unwrap_or(&NOTHING)
    }

    /// Merges a received tracker of `store`. If `store` is `me`, only checks it for a rollback.
    pub(crate) fn merge_received(
        &mut self,
        me: StoreId,
        live_from: u64,
        store: StoreId,
        tracker: &Tracker,
    ) -> TrackerUpdate {
        if store == me {
            let known = self.of(me).covers(tracker, live_from);
            return if known { TrackerUpdate::Known } else { TrackerUpdate::WentBack };
        }
        if self.progress.contains_key(&store) && self.of(store).covers(tracker, live_from) {
            return TrackerUpdate::Known;
        }
        self.progress.entry(store).or_default().merge(tracker);
        TrackerUpdate::News
    }

    /// Records this node's own tracker, which must already be flushed.
    pub fn set_own(&mut self, me: StoreId, own: &Tracker) {
        self.progress.entry(me).or_default().merge(own);
    }

    /// Iterates over all known trackers.
    pub fn iter(&self) -> impl Iterator<Item = (StoreId, &Tracker)> {
        self.progress.iter().map(|(store, tracker)| (*store, tracker))
    }

    /// Bounds the table by dropping stores in no retained layout and versions that are no longer live.
    pub fn prune(&mut self, chain: &Chain) {
        let listed = |store: &StoreId| chain.layouts().iter().any(|layout| layout.has_store(*store));
        self.progress.retain(|store, _| listed(store));
        self.progress.values_mut().for_each(|tracker| tracker.forget_before(chain.live_from()));
        self.confirmations.retain(|store, _| listed(store));
        self.confirmations.values_mut().for_each(|member| member.forget_before(chain.live_from()));
    }
}

/// This node's tracker. Enforces that an advance is flushed before it is advertised.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct OwnTracker {
    durable: Tracker,
    flushing: Option<Tracker>,
}

impl OwnTracker {
    /// Wraps a tracker loaded from disk.
    #[must_use]
    pub const fn stored(tracker: Tracker) -> Self {
        Self { durable: tracker, flushing: None }
    }

    /// Returns the flushed tracker, which is safe to advertise and act on.
    #[must_use]
    pub const fn durable(&self) -> &Tracker {
        &self.durable
    }

    /// Stages an advance and returns the tracker to flush, or `None` if nothing is new. The caller serializes flushes,
    /// so any advance still staged was cancelled, never advertised, and can be replaced.
    pub fn raise(&mut self, tracker: &Tracker) -> Option<&Tracker> {
        if self.durable.covers(tracker, 0) {
            return None;
        }
        let mut raised = self.durable.clone();
        raised.merge(tracker);
        self.flushing = Some(raised);
        self.flushing.as_ref()
    }

    /// Discards the staged advance after a failed flush.
    pub(crate) fn not_flushed(&mut self) {
        self.flushing = None;
    }

    /// Drops `synced` versions before `live_from`, which are no longer needed.
    pub(crate) fn forget_before(&mut self, live_from: u64) {
        self.durable.forget_before(live_from);
    }

    /// Commits the staged advance after a successful flush.
    pub fn flushed(&mut self) {
        if let Some(raised) = self.flushing.take() {
            self.durable = raised;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn tracker() -> impl Strategy<Value = Tracker> {
        (0u64..5, proptest::collection::btree_set(0u64..5, 0..4), 0u64..5).prop_map(|(ack, synced, sync_ack)| Tracker {
            ack,
            synced,
            sync_ack,
        })
    }

    const ME: StoreId = StoreId::from_bits(1);
    const OTHER: StoreId = StoreId::from_bits(2);

    #[test]
    fn tracker_is_not_advertised_before_it_is_flushed() {
        let mut own = OwnTracker::stored(Tracker { ack: 1, ..Tracker::default() });
        let acked = Tracker { ack: 2, ..Tracker::default() };
        assert_eq!(own.raise(&acked), Some(&acked));
        assert_eq!(own.durable().ack, 1);
        assert_eq!(own.raise(&acked), Some(&acked), "a cancelled flush is repeated");
        own.flushed();
        assert_eq!(own.durable(), &acked);
        own.flushed();
        assert_eq!(own.durable(), &acked);
        let synced = Tracker { synced: BTreeSet::from([1, 2]), ..acked.clone() };
        assert!(own.raise(&synced).is_some());
        own.not_flushed();
        assert_eq!(own.durable(), &acked, "a flush that failed changes nothing, and may be tried again");
        assert!(own.raise(&synced).is_some());
        own.flushed();
        own.forget_before(2);
        assert_eq!(own.durable().synced, BTreeSet::from([2]));
        own.forget_before(3);
        assert_eq!(own.durable(), &acked);
        assert_eq!(own.raise(&Tracker { sync_ack: 0, ..acked.clone() }), None, "nothing is new");
    }

    #[test]
    fn own_tracker_ahead_on_a_peer_proves_a_rollback() {
        let mut table = Trackers::default();
        table.set_own(ME, &Tracker { ack: 2, synced: BTreeSet::from([2]), sync_ack: 1 });
        let less = Tracker { ack: 1, synced: BTreeSet::from([2]), sync_ack: 1 };
        assert_eq!(table.merge_received(ME, 1, ME, &less), TrackerUpdate::Known);
        let past = Tracker { synced: BTreeSet::from([0]), ..less.clone() };
        assert_eq!(
            table.merge_received(ME, 1, ME, &past),
            TrackerUpdate::Known,
            "pruned versions do not indicate a rollback"
        );
        assert_eq!(table.merge_received(ME, 1, ME, &Tracker { sync_ack: 2, ..less }), TrackerUpdate::WentBack);
        assert_eq!(table.of(ME).sync_ack, 1, "a received tracker does not advance the local one");
    }

    proptest! {
        #[test]
        fn merging_is_a_join(a in tracker(), b in tracker(), c in tracker()) {
            let join = |a: &Tracker, b: &Tracker| { let mut a = a.clone(); a.merge(b); a };
            prop_assert_eq!(join(&a, &b), join(&b, &a));
            prop_assert_eq!(join(&join(&a, &b), &c), join(&a, &join(&b, &c)));
            prop_assert_eq!(join(&a, &a), a.clone());
            prop_assert!(join(&a, &b).covers(&a, 0) && join(&a, &b).covers(&b, 0));
            prop_assert_eq!(a.covers(&b, 0), join(&a, &b) == a);
        }

        #[test]
        fn received_trackers_merge_monotonically_in_any_order(mut received in proptest::collection::vec(tracker(), 1..6)) {
            let table = |received: &[Tracker]| {
                let mut table = Trackers::default();
                for tracker in received {
                    let before = table.clone();
                    let news = table.merge_received(ME, 0, OTHER, tracker) == TrackerUpdate::News;
                    prop_assert_eq!(news, table != before);
                    prop_assert!(table.of(OTHER).covers(tracker, 0) && table.of(OTHER).covers(before.of(OTHER), 0));
                }
                Ok(table)
            };
            let forth = table(&received)?;
            received.reverse();
            prop_assert_eq!(forth, table(&received)?);
        }
    }
}
