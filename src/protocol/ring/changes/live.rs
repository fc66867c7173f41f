//! Live layouts: which ones reads and writes use, and when a node may advance its tracker.
//!
//! During a change, two or more layouts are live. A write needs W acks in each, so a read finds it in any of them. A
//! read uses the newest confirmed layout (see `confirmation`). A layout stops being live once the members that move data
//! (see `movers`) have durably switched their reads to a later one. A bystander may still read in a dropped layout, but
//! they refuse such a read wherever it could miss a write. The trackers follow Garage's layout manager.
//!
//! All rules use one node's local history and trackers. Stale information is safe, because more information only ever
//! allows more.
//!
//! Stores that only older layouts list have been removed; nodes neither wait for them nor accept their requests.

use crate::protocol::ring::{BucketSettings, Chain, Layout, Tracker, Trackers};
use crate::protocol::types::{Bucket, PartitionId, StoreId};

/// One node's layout history and trackers, on which the layout change rules are evaluated.
#[derive(Clone, Copy, Debug)]
pub struct ChainView<'a> {
    /// The node's flushed layout history.
    pub chain: &'a Chain,
    /// The trackers received from members, and the node's own flushed tracker.
    pub trackers: &'a Trackers,
    /// The node's store id.
    pub me: StoreId,
}

/// The owners of a bucket's objects in one region of a layout.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct RegionReplicaSet<'a> {
    /// The region's label.
    pub region: &'a str,
    /// The bucket's requested replica count for this region in this layout.
    pub n: u8,
    /// Up to `n` owners, in preference order.
    pub owners: Vec<StoreId>,
}

/// A partition's replicas in one layout, from which quorum requirements are built.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct LayoutReplicaSet<'a> {
    /// The layout version.
    pub version: u64,
    /// The replicas by region, omitting regions that do not store the bucket.
    pub regions: Vec<RegionReplicaSet<'a>>,
}

/// The step of a layout change that a member has yet to report.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum PendingStep {
    /// Using the newest layout, with no writes in flight on older ones.
    Ack,
    /// Storing all data that the newest layout assigns to the member.
    Synced,
    /// Serving reads only from the newest layout.
    SyncAck,
}

/// Returns a bucket's settings in `layout`. `None` selects the defaults for unconfigured buckets.
#[must_use]
pub(crate) fn settings_of<'a>(layout: &'a Layout, bucket: Option<&Bucket>) -> &'a BucketSettings {
    bucket.map_or(&layout.spec().default_bucket, |bucket| layout.settings(bucket))
}

/// Returns a partition's replicas for a bucket in one layout.
///
/// # Panics
/// If the grid has no such partition.
#[must_use]
pub fn replicas_of<'a>(layout: &'a Layout, partition: PartitionId, bucket: Option<&Bucket>) -> LayoutReplicaSet<'a> {
    replicas_with(layout, partition, settings_of(layout, bucket))
}

/// Returns a partition's replicas in one layout, for a bucket with these settings.
pub(super) fn replicas_with<'a>(
    layout: &'a Layout,
    partition: PartitionId,
    settings: &'a BucketSettings,
) -> LayoutReplicaSet<'a> {
    let regions = layout.owners(partition, settings).map(|(region, owners)| RegionReplicaSet {
        region,
        n: settings.n_in(region),
        owners: owners.iter().map(|owner| layout.member(*owner).store).collect(),
    });
    LayoutReplicaSet { version: layout.version(), regions: regions.collect() }
}

impl LayoutReplicaSet<'_> {
    /// Iterates over the replicas in all regions.
    pub fn stores(&self) -> impl Iterator<Item = StoreId> + '_ {
        self.regions.iter().flat_map(|region| region.owners.iter().copied())
    }

    /// Returns whether `store` is one of the replicas.
    #[must_use]
    pub fn contains(&self, store: StoreId) -> bool {
        self.stores().any(|owner| owner == store)
    }
}

impl<'a> ChainView<'a> {
    /// Returns this node's flushed tracker.
    #[must_use]
    pub fn own(&self) -> &'a Tracker {
        self.trackers.of(self.me)
    }

    /// Returns the replica set in each live layout, newest first. A write needs W acks in each set, and a blocking read
    /// repair needs R.
    ///
    /// Owners that are down, syncing or removed still count toward each set's N. Otherwise a syncing owner could later
    /// serve reads without the write.
    #[must_use]
    pub fn write_replica_sets(&self, partition: PartitionId, bucket: Option<&Bucket>) -> Vec<LayoutReplicaSet<'a>> {
        self.chain.live().iter().rev().map(|layout| replicas_of(layout, partition, bucket)).collect()
    }

    /// Returns the layout for reads: the newest live one that is synced, or else the oldest, which is always complete.
    ///
    /// This node's own `sync_ack` is also proof, and outlasts the other members' trackers, which a restart discards.
    #[must_use]
    pub fn read_layout(&self) -> &'a Layout {
        let live = self.chain.live();
        let sync_ack = self.own().sync_ack;
        live.iter().rev().find(|layout| layout.version() == sync_ack || self.all_synced(layout)).unwrap_or(&live[0])
    }

    /// Returns whether reads may use `layout`, because its owners have synced to it. That includes those removed since,
    /// because removing an unsynced owner does not complete a layout.
    #[must_use]
    pub fn all_synced(&self, layout: &Layout) -> bool {
        if self.has_confirmations() {
            return self.is_confirmed(layout);
        }
        let synced = |store| self.trackers.of(store).synced.contains(&layout.version());
        layout.members().iter().all(|member| synced(member.store))
    }

    /// Returns the version this node may ack now, if above its current ack. `in_flight_on` is the layout version of the
    /// oldest unfinished write that it coordinates or has accepted.
    #[must_use]
    pub fn may_ack(&self, in_flight_on: Option<u64>) -> Option<u64> {
        let version = self.chain.newest().version().min(in_flight_on.unwrap_or(u64::MAX));
        (version > self.own().ack).then_some(version)
    }

    /// Returns the version this node may `sync_ack` now, if above its current one.
    ///
    /// `pledged` is the newest version it accepted in Paxos, or 0. Older versions are excluded, because the data loss
    /// check for that layout relied on the `sync_ack` reported with the accept.
    #[must_use]
    pub fn may_sync_ack(&self, pledged: u64) -> Option<u64> {
        let own = self.own();
        let mut newest_first = self.chain.live().iter().rev().map(Layout::version);
        newest_first.find(|version| {
            let layout = self.chain.get(*version);
            *version > own.sync_ack
                && *version >= pledged
                && *version <= own.ack
                && layout.is_some_and(|layout| self.all_synced(layout))
        })
    }

    /// Returns the new oldest live version, if the members that it waits for have switched their reads to it, or another
    /// member has seen that.
    #[must_use]
    pub fn may_drop_before(&self) -> Option<u64> {
        let is_complete = |layout: &&Layout| {
            let has_switched = |store| self.trackers.of(store).sync_ack >= layout.version();
            (!self.has_confirmations() || self.is_confirmed(layout))
                && self.awaited_members(layout).into_iter().all(has_switched)
        };
        let complete = self.chain.live()[1..].iter().rev().find(is_complete).map(Layout::version);
        complete.max(self.reported_live_from()).filter(|version| *version > self.chain.live_from())
    }

    /// Returns the members that the change to a live layout waits for.
    pub(super) fn awaited_members(&self, layout: &Layout) -> Vec<StoreId> {
        let mut members: Vec<StoreId> = self.chain.newest().stores().collect();
        if members.iter().any(|store| self.is_optional(*store)) {
            let movers = self.movers(layout).all;
            members.retain(|store| !self.is_optional(*store) || movers.contains(store));
        }
        members
    }

    /// Returns whether the newest layout is known to be complete, so that no change is in progress.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        let newest = self.chain.newest().version();
        self.chain.live_from() == newest || self.may_drop_before() == Some(newest)
    }

    /// Returns the newest layout that is known to be complete.
    pub(crate) fn last_complete(&self) -> &'a Layout {
        if self.is_complete() { self.chain.newest() } else { &self.chain.live()[0] }
    }

    /// Returns the live layouts from the last complete one on.
    pub(crate) fn since_complete(&self) -> &'a [Layout] {
        let live = self.chain.live();
        if self.is_complete() { &live[live.len() - 1..] } else { live }
    }

    /// Returns the members and steps that the current change is waiting for, as shown by `status`. A down member
    /// that moves data is listed until it returns or is skipped. If only confirmations are missing, lists the voters that
    /// could give them.
    #[must_use]
    pub fn pending_steps(&self) -> Vec<(StoreId, PendingStep)> {
        if self.is_complete() {
            return Vec::new();
        }

        let newest = self.chain.newest();
        let awaited = |store| {
            let tracker = self.trackers.of(store);
            let version = newest.version();
            match () {
                () if tracker.ack < version => Some(PendingStep::Ack),
                () if !tracker.synced.contains(&version) => Some(PendingStep::Synced),
                () if tracker.sync_ack < version => Some(PendingStep::SyncAck),
                () => None,
            }
        };

        let steps: Vec<_> =
            self.awaited_members(newest).into_iter().filter_map(|store| Some((store, awaited(store)?))).collect();
        if !steps.is_empty() {
            return steps;
        }

        let has_confirmed =
            |store| self.confirmations_of(store).is_some_and(|its| its.confirmed.contains(&newest.version()));
        let silent = self.chain.voters().into_iter().map(|(_, store)| store).filter(|store| !has_confirmed(*store));
        silent.map(|store| (store, awaited(store).unwrap_or(PendingStep::SyncAck))).collect()
    }
}

#[cfg(test)]
mod tests;
