//! Adapter from model nodes to the real layout rules. Results are cached because the same queries recur millions of
//! times.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use quorate::protocol::quorum::{Level, OwnersIn, RegionOwners, Requirement, Tally, requirement};
use quorate::protocol::ring::confirmation::{Confirmations, decide, set_optional_members};
use quorate::protocol::ring::live::{ChainView, LayoutReplicaSet, replicas_of};
use quorate::protocol::ring::sync::{FinishedTransfers, must_clear_partition};
use quorate::protocol::ring::trackers::OwnTracker;
use quorate::protocol::ring::validation::RequestLayouts;
use quorate::protocol::ring::{Chain, Layout, Tracker, Trackers};
use quorate::protocol::types::{PartitionId, StoreId};

use super::bug::Bug;
use super::state::{NODES, Node, Set, Track, has, set_bits};

pub(super) const ALL: PartitionId = PartitionId(0);

pub(super) fn store(node: usize) -> StoreId {
    StoreId::from_bits(100 + node as u128)
}

fn set(versions: impl IntoIterator<Item = u64>) -> Set {
    versions.into_iter().fold(0, |set, version| set | 1 << version)
}

fn versions(set: Set) -> BTreeSet<u64> {
    set_bits(set).map(|version| version as u64).collect()
}

fn tracker(track: Track) -> Tracker {
    Tracker { ack: track.ack.into(), synced: versions(track.synced), sync_ack: track.sync_ack.into() }
}

/// Returns `tracker` with the confirmations of `before`.
fn track(tracker: &Tracker, before: Track) -> Track {
    let small = |version: u64| u8::try_from(version).unwrap();
    Track {
        ack: small(tracker.ack),
        synced: set(tracker.synced.iter().copied()),
        sync_ack: small(tracker.sync_ack),
        ..before
    }
}

/// A cache key packed from small integers.
struct Key(u128);

impl Key {
    fn of(node: &Node, me: usize) -> Self {
        Self(me as u128).and(node.base).and(node.head).and_all(&node.merged)
    }

    fn and(self, number: u8) -> Self {
        debug_assert!(number < 8);
        Self(self.0 << 3 | u128::from(number))
    }

    fn and_all(self, numbers: &[u8]) -> Self {
        numbers.iter().fold(self, |key, number| key.and(*number))
    }

    fn and_set(self, set: Set) -> Self {
        Self(self.0 << 6 | u128::from(set))
    }

    fn and_track(self, track: Track) -> Self {
        // Layout 1 needs no confirmation.
        self.and(track.ack).and(track.sync_ack).and_set(track.synced).and(track.confirmed >> 2).and(track.declined >> 2)
    }
}

/// The actions allowed to a node, given its current knowledge.
#[derive(Clone, Copy, Default)]
pub(super) struct AllowedActions {
    /// Layouts that the node may report as synced.
    pub(super) claim: Set,
    /// Layouts that the node may now confirm, and those that it declines.
    pub(super) confirm: Set,
    pub(super) decline: Set,
    pub(super) sync_ack: Option<u8>,
    pub(super) drop_before: Option<u8>,
    /// Nodes that it must still merge from.
    pub(super) merge: Set,
    pub(super) delete: bool,
    /// Layouts that the node may read in: the current read layout, and those it would choose with older trackers.
    pub(super) read_in: Set,
    /// Layouts for which the node has all its data.
    pub(super) holds: Set,
}

/// A scenario's layouts and cached rule results.
pub(super) struct Rules {
    pub(super) layouts: Vec<Layout>,
    chains: BTreeMap<(u8, u8), Chain>,
    cache: RefCell<BTreeMap<u128, AllowedActions>>,
    writes: RefCell<BTreeMap<u128, Set>>,
    reads: RefCell<BTreeMap<u128, bool>>,
    tallies: RefCell<BTreeMap<u128, bool>>,
    read_by: RefCell<BTreeMap<(u8, Set), bool>>,
    /// Per version: the owners.
    pub(super) owners: Vec<Set>,
    pub(super) write: Level,
    pub(super) read: Level,
    pub(super) bug: Option<Bug>,
}

impl Rules {
    pub(super) fn new(layouts: Vec<Layout>, write: Level, read: Level) -> Self {
        let mut chains = BTreeMap::new();
        let mut chain = Chain::bootstrapped(layouts[0].clone());
        for head in 1..=layouts.len() as u8 {
            if head > 1 {
                chain.push(layouts[usize::from(head) - 1].clone()).unwrap();
            }
            for base in 1..=head {
                let mut chain = chain.clone();
                chain.drop_before(base.into());
                chains.insert((base, head), chain);
            }
        }
        let mut owners = vec![0];
        owners.extend(layouts.iter().map(|layout| {
            let owners = replicas_of(layout, ALL, None);
            (0..NODES).filter(|node| owners.contains(store(*node))).fold(0, |set, node| set | 1 << node)
        }));
        Self {
            layouts,
            chains,
            cache: RefCell::default(),
            writes: RefCell::default(),
            reads: RefCell::default(),
            tallies: RefCell::default(),
            read_by: RefCell::default(),
            owners,
            write,
            read,
            bug: None,
        }
    }

    pub(super) fn chain(&self, base: u8, head: u8) -> &Chain {
        &self.chains[&(base, head)]
    }

    pub(super) fn members(&self, version: u8) -> Set {
        let layout = &self.layouts[usize::from(version) - 1];
        (0..NODES).filter(|node| layout.member_by_store(store(*node)).is_some()).fold(0, |set, node| set | 1 << node)
    }

    /// Returns the trackers as `me` sees them. A change may pass over every member that it safely can.
    pub(super) fn table(&self, tracks: &[Track; NODES], me: usize) -> Trackers {
        let mut table = Trackers::default();
        let any_declined = tracks.iter().fold(0, |set, track| set | track.declined);
        for (node, track) in tracks.iter().enumerate() {
            table.set_own(store(node), &tracker(*track));
            let confirmed =
                if self.bug == Some(Bug::ReadsUnconfirmed) && node != me { 0b1_1100 } else { track.confirmed };
            let declined = match self.bug {
                Some(Bug::FencedByMinority) => any_declined,
                Some(Bug::NeverFenced) => 0,
                _ => track.declined,
            };
            let confirmations = Confirmations {
                confirmed: versions(confirmed),
                declined: versions(declined),
                ..Confirmations::default()
            };
            confirmations.merge_into(&mut table, store(node), 1);
        }
        let optional = if self.bug == Some(Bug::WaitsForBystanders) { 0 } else { Set::MAX };
        set_optional_members(&mut table, set_bits(optional).map(store).collect());
        table
    }

    /// Returns the layouts that `me` votes on. Other decisions change nothing.
    fn votes_on(&self, me: usize) -> Set {
        let is_voter = |version: &u8| self.chain(1, *version).voters().iter().any(|(_, voter)| *voter == store(me));
        let versions = (2..=self.layouts.len() as u8).filter(is_voter);
        set(versions.map(u64::from))
    }

    fn merged(merged: &[u8; NODES]) -> FinishedTransfers {
        let mut record = FinishedTransfers::default();
        for (node, acked) in merged.iter().enumerate().filter(|(_, acked)| **acked > 0) {
            record.record(ALL, store(node), (*acked).into());
        }
        record
    }

    /// Returns all trackers as visible to `me`.
    fn tracks(nodes: &[Node; NODES], me: usize) -> [Track; NODES] {
        let mut tracks = nodes.map(|node| node.advertised);
        tracks[me] = nodes[me].own;
        tracks
    }

    pub(super) fn allowed_actions(&self, nodes: &[Node; NODES], me: usize) -> AllowedActions {
        let Node { base, head, merged, pledged, .. } = nodes[me];
        let tracks = Self::tracks(nodes, me);
        let key = tracks.iter().fold(Key::of(&nodes[me], me).and(pledged), |key, track| key.and_track(*track)).0;
        if let Some(allowed) = self.cache.borrow().get(&key) {
            return *allowed;
        }
        let (table, record) = (self.table(&tracks, me), Self::merged(&merged));
        let view = ChainView { chain: self.chain(base, head), trackers: &table, me: store(me) };
        let small = |version: Option<u64>| version.map(|version| u8::try_from(version).unwrap());
        let merge: BTreeSet<StoreId> =
            view.pending_transfers(&record).into_iter().flat_map(|gain| gain.sources).collect();
        let live = view.chain.live();
        let synced = live.iter().filter(|layout| view.all_synced(layout)).map(Layout::version);
        let read_in = set(synced) | 1 << base | 1 << view.read_layout().version();
        let decided = decide(view, 1);
        let confirm = match self.bug {
            Some(Bug::ConfirmsEarly) => 1 << head,
            Some(Bug::ConfirmsAfterDeclining) => set(decided.confirmed) | tracks[me].declined,
            _ => set(decided.confirmed),
        };
        let allowed = AllowedActions {
            confirm: confirm & self.votes_on(me) & !tracks[me].confirmed,
            decline: set(decided.declined) & self.votes_on(me) & !tracks[me].declined,
            claim: set(view.newly_synced_versions(&record)),
            sync_ack: small(view.may_sync_ack(pledged.into())),
            drop_before: small(view.may_drop_before()),
            merge: (0..NODES).filter(|node| merge.contains(&store(*node))).fold(0, |set, node| set | 1 << node),
            delete: view.may_delete(ALL, None),
            read_in,
            holds: set(live
                .iter()
                .map(Layout::version)
                .filter(|version| view.is_synced_owner(&record, *version, ALL, None))),
        };
        self.cache.borrow_mut().insert(key, allowed);
        allowed
    }

    /// Returns the layout that a node may ack, given the layout of its oldest in-flight write.
    pub(super) fn may_ack(&self, node: &Node, me: usize, in_flight_on: Option<u8>) -> Option<u8> {
        if node.own.ack == node.head {
            return None;
        }
        let mut table = Trackers::default();
        table.set_own(store(me), &tracker(node.own));
        let view = ChainView { chain: self.chain(node.base, node.head), trackers: &table, me: store(me) };
        view.may_ack(in_flight_on.map(u64::from)).map(|version| u8::try_from(version).unwrap())
    }

    /// Advances a node's tracker, flushing it before advertising it.
    pub(super) fn raise(&self, node: &mut Node, by: Track) {
        let mut own = OwnTracker::stored(tracker(node.own));
        if let Some(flushing) = own.raise(&tracker(by)) {
            node.disk = track(flushing, node.own);
            own.flushed();
            node.own = track(own.durable(), node.own);
            node.advertised = node.own;
        }
    }

    /// Returns the layouts in which an ack from `me` counts. Empty if it rejects the write.
    pub(super) fn validate_write(&self, node: &Node, me: usize, sender: u8, newest: u8, counted: Set) -> Set {
        let key = Key::of(node, me).and(sender).and(newest).and_set(counted).0;
        if let Some(counts) = self.writes.borrow().get(&key) {
            return *counts;
        }
        let table = Trackers::default();
        let view = ChainView { chain: self.chain(node.base, node.head), trackers: &table, me: store(me) };
        let counted: Vec<u64> = set_bits(counted).map(|version| version as u64).collect();
        let named = RequestLayouts { sender: store(sender.into()), newest: newest.into(), counted: &counted };
        let counts = view.validate_write(named, ALL, None).map_or(0, set);
        self.writes.borrow_mut().insert(key, counts);
        counts
    }

    pub(super) fn validate_read(&self, nodes: &[Node; NODES], me: usize, newest: u8, layout: u8, own: Track) -> bool {
        let node = &nodes[me];
        let mut tracks = Self::tracks(nodes, me);
        tracks[me] = own;
        let key = tracks.iter().fold(Key::of(node, me).and(newest).and(layout), |key, track| key.and_track(*track)).0;
        if let Some(served) = self.reads.borrow().get(&key) {
            return *served;
        }
        let table = self.table(&tracks, me);
        let view = ChainView { chain: self.chain(node.base, node.head), trackers: &table, me: store(me) };
        let named = RequestLayouts { sender: store(me), newest: newest.into(), counted: &[layout.into()] };
        let served = view.validate_read(named, &Self::merged(&node.merged), ALL, None).is_ok();
        self.reads.borrow_mut().insert(key, served);
        served
    }

    pub(super) fn clears_partition(&self, node: &Node, me: usize, known: u8) -> bool {
        must_clear_partition(self.chain(node.base, node.head), known.into(), store(me), ALL, None)
    }

    /// Builds the quorum requirement for these owner lists.
    pub(super) fn requirement(lists: &[LayoutReplicaSet<'_>], level: Level) -> Requirement {
        let regions = |list: &LayoutReplicaSet<'_>| {
            let region = |region: &quorate::protocol::ring::live::RegionReplicaSet<'_>| RegionOwners {
                region: region.region.into(),
                n: region.n.into(),
                owners: region.owners.clone(),
            };
            list.regions.iter().map(region).collect()
        };
        let live: Vec<_> = lists.iter().map(|list| OwnersIn { layout: list.version, regions: regions(list) }).collect();
        requirement(level, &live, "home").unwrap()
    }

    /// Returns whether `acks` meets W in layouts `base..=head`. `alter_owners` lets an injected bug alter the owner lists.
    pub(super) fn is_write_quorum(
        &self,
        base: u8,
        head: u8,
        acks: &[Set; NODES],
        alter_owners: impl FnOnce(&mut Vec<LayoutReplicaSet<'_>>),
        cacheable: bool,
    ) -> bool {
        let key = acks.iter().fold(Key(0).and(base).and(head), |key, acks| key.and_set(*acks)).0;
        if let Some(met) = self.tallies.borrow().get(&key).filter(|_| cacheable) {
            return *met;
        }
        let table = Trackers::default();
        let view = ChainView { chain: self.chain(base, head), trackers: &table, me: store(0) };
        let mut lists = view.write_replica_sets(ALL, None);
        alter_owners(&mut lists);
        let mut tally = Tally::new(Self::requirement(&lists, self.write));
        for (node, layouts) in acks.iter().enumerate() {
            let layouts: Vec<u64> = set_bits(*layouts).map(|version| version as u64).collect();
            tally.acknowledged(store(node), &layouts, true);
        }
        if cacheable {
            self.tallies.borrow_mut().insert(key, tally.is_met());
        }
        tally.is_met()
    }

    /// Returns whether these replicas meet R in `layout`.
    pub(super) fn is_read_quorum(&self, layout: u8, replied: Set) -> bool {
        if let Some(enough) = self.read_by.borrow().get(&(layout, replied)) {
            return *enough;
        }
        let lists = [replicas_of(&self.layouts[usize::from(layout) - 1], ALL, None)];
        let mut tally = Tally::new(Self::requirement(&lists, self.read));
        (0..NODES).filter(|node| has(replied, *node)).for_each(|node| tally.record_success(store(node)));
        self.read_by.borrow_mut().insert((layout, replied), tally.is_met());
        tally.is_met()
    }
}
