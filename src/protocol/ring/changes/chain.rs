//! The layout history: a chain of layouts, each linked to its parent by hash.
//!
//! Disagreement about ownership loses data. Each version therefore has one layout, chosen by [`Chain::voters`]. A node
//! accepts only successors of a layout it has, and reports a fork as an error instead of resolving it.
//!
//! The chain also records the oldest *live* version and the removed ("ended") store ids. A removed store is rejected
//! permanently, because its partitions have other owners and its data is stale.
//!
//! A chain must be flushed before it is used or sent to peers. `chain_codec` defines its encoding.

use std::collections::BTreeSet;

use bytes::Bytes;
use thiserror::Error;

use super::chain_codec;
use crate::protocol::ring::{BucketSettings, Layout, LayoutError, Member};
use crate::protocol::types::{NodeId, StoreId};

/// A node's hash-linked layout history. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Chain {
    /// Contiguous, the oldest first; begins with layout 1 or holds at least two, so that the newest's parent is known.
    layouts: Vec<Layout>,
    live_from: u64,
    removed_stores: BTreeSet<StoreId>,
}

/// Error from validating or extending a layout history.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ChainError {
    /// Two different layouts have the same version.
    #[error(
        "layout {version} differs from this node's copy: either the layout history has forked or the nodes belong \
     to different clusters"
    )]
    Fork {
        /// The version.
        version: u64,
    },
    /// The layout's version is not the next one.
    #[error("layout {got} does not follow layout {newest}: versions must be consecutive")]
    Gap {
        /// The newest version known.
        newest: u64,
        /// The version offered.
        got: u64,
    },
    /// The layout lists a permanently removed store.
    #[error(
        "layout {version} lists store {store}, which was permanently removed; its node must rejoin with an empty \
     directory"
    )]
    Ended {
        /// The version.
        version: u64,
        /// The store.
        store: StoreId,
    },
    /// The successor changes something immutable.
    #[error("layout {version} is not a valid successor: {why}")]
    Successor {
        /// The version.
        version: u64,
        /// The violated rule.
        why: String,
    },
    /// The history is internally inconsistent.
    #[error("invalid layout history: {0}")]
    Unsound(&'static str),
    /// The encoding is truncated or contains an invalid layout.
    #[error(transparent)]
    Layout(#[from] LayoutError),
}

impl Chain {
    /// Creates the history of a newly bootstrapped cluster.
    ///
    /// # Panics
    /// If `first` is not layout 1.
    #[must_use]
    pub fn bootstrapped(first: Layout) -> Self {
        assert_eq!(first.version(), 1, "a layout history must begin with layout 1");
        Self { layouts: vec![first], live_from: 1, removed_stores: BTreeSet::new() }
    }

    /// Builds a history, checking every link and that the newest layout lists no removed store.
    pub fn new(layouts: Vec<Layout>, live_from: u64, ended: BTreeSet<StoreId>) -> Result<Self, ChainError> {
        let mut layouts = layouts.into_iter();
        let first = layouts.next().ok_or(ChainError::Unsound("it has no layout"))?;
        let oldest = first.version();
        let mut chain = Self { layouts: vec![first], live_from: oldest, removed_stores: BTreeSet::new() };
        for layout in layouts {
            chain.push(layout)?;
        }

        if oldest > 1 && chain.layouts.len() < 2 {
            return Err(ChainError::Unsound("the newest layout's parent is missing"));
        }
        if !(oldest..=chain.newest().version()).contains(&live_from) {
            return Err(ChainError::Unsound("the oldest live layout is not in it"));
        }
        if let Some(member) = chain.newest().members().iter().find(|member| ended.contains(&member.store)) {
            return Err(ChainError::Ended { version: chain.newest().version(), store: member.store });
        }
        if !chain.removed_stores.is_subset(&ended) {
            return Err(ChainError::Unsound("a store dropped by its layouts is not recorded as removed"));
        }

        chain.live_from = live_from;
        chain.removed_stores = ended;
        Ok(chain)
    }

    /// Returns the canonical encoding, used on disk and on the wire.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        chain_codec::encode(self)
    }

    /// Decodes and validates a history. Accepts only what [`Chain::encode`] can produce.
    pub fn decode(bytes: &[u8]) -> Result<Self, ChainError> {
        chain_codec::decode(bytes)
    }

    /// Returns the newest layout.
    #[must_use]
    pub fn newest(&self) -> &Layout {
        // Never empty: every way to make a chain puts one in, and compacting keeps the newest.
        &self.layouts[self.layouts.len() - 1]
    }

    /// Returns the retained layouts, oldest first. One before [`Chain::live_from`] is kept only as the newest's parent.
    #[must_use]
    pub fn layouts(&self) -> &[Layout] {
        &self.layouts
    }

    /// Returns the layout with this version, if it is retained.
    #[must_use]
    pub fn get(&self, version: u64) -> Option<&Layout> {
        let oldest = self.layouts.first().map_or(0, Layout::version);
        self.layouts.get(usize::try_from(version.checked_sub(oldest)?).ok()?)
    }

    /// Returns the version of the oldest live layout.
    #[must_use]
    pub const fn live_from(&self) -> u64 {
        self.live_from
    }

    /// Returns the live layouts, oldest first. Never empty.
    #[must_use]
    pub fn live(&self) -> &[Layout] {
        let before = self.layouts.iter().take_while(|layout| layout.version() < self.live_from).count();
        &self.layouts[before..]
    }

    /// Looks up a store in the newest live layout that lists it.
    #[must_use]
    pub fn member(&self, store: StoreId) -> Option<&Member> {
        let mut newest_first = self.live().iter().rev();
        newest_first.find_map(|layout| layout.member_with(store))
    }

    /// Returns the member's name, or the store id if no live layout lists it.
    #[must_use]
    pub fn name(&self, store: StoreId) -> String {
        self.member(store).map_or_else(|| store.to_string(), |member| member.name.clone())
    }

    /// Returns whether this layout version is live on this node.
    #[must_use]
    pub fn is_live(&self, version: u64) -> bool {
        (self.live_from..=self.newest().version()).contains(&version)
    }

    /// Returns the store ids of former members, which may never rejoin.
    #[must_use]
    pub(crate) const fn removed_stores(&self) -> &BTreeSet<StoreId> {
        &self.removed_stores
    }

    /// Returns the Paxos voters on the next layout: the members of both the newest layout and its parent, without those
    /// that the layout lists as still joining. A new store is not yet known to be reliable or synced. All members vote if
    /// that leaves none.
    #[must_use]
    pub fn voters(&self) -> Vec<(NodeId, StoreId)> {
        self.voters_of(self.newest().version())
    }

    /// Returns the voters on the successor of a retained layout. They also confirm that layout.
    pub(super) fn voters_of(&self, version: u64) -> Vec<(NodeId, StoreId)> {
        let parent = self.get(version - 1);
        let all = || self.get(version).into_iter().flat_map(Layout::members).map(|member| (member.node, member.store));
        let votes = |store| {
            parent.is_none_or(|parent| parent.has_store(store))
                && !self.get(version).is_some_and(|layout| layout.is_non_voter(store))
        };
        let old: Vec<_> = all().filter(|(_, store)| votes(*store)).collect();
        if old.is_empty() { all().collect() } else { old }
    }

    /// Returns whether some members become voters with the [`follow_up`](super::change::follow_up) of the newest layout.
    #[must_use]
    pub fn has_non_voters(&self) -> bool {
        self.voters().len() < self.newest().active_members().count()
    }

    /// Checks that `next` is a structurally valid successor. [`classify_successor`](super::change::classify_successor)
    /// checks whether the change is allowed now.
    pub(crate) fn check_successor(&self, next: &Layout) -> Result<(), ChainError> {
        let newest = self.newest();
        let version = next.version();
        if version != newest.version() + 1 {
            return Err(ChainError::Gap { newest: newest.version(), got: version });
        }
        if next.spec().parent != newest.hash() || next.cluster() != newest.cluster() {
            return Err(ChainError::Fork { version: newest.version() });
        }

        let refused = |why: String| Err(ChainError::Successor { version, why });
        if next.grid() != newest.grid() || next.spec().replicas_max != newest.spec().replicas_max {
            return refused("the partition count and replicas_max are fixed when a cluster is created".into());
        }

        for member in next.members() {
            if self.removed_stores.contains(&member.store) {
                return Err(ChainError::Ended { version, store: member.store });
            }
            if newest.member_with(member.store).is_some_and(|before| before.node != member.node) {
                return refused(format!("store {} belongs to another node", member.store));
            }
        }

        let bucket = |name: &str, before: &BucketSettings, after: &BucketSettings| {
            let is_same_bucket = before.decoded_id().without_feed() == after.decoded_id().without_feed();
            if is_same_bucket && (before.mode, before.role) != (after.mode, after.role) {
                return refused(format!("bucket {name}: mode and role are fixed at creation"));
            }
            if is_same_bucket && before.order_by != after.order_by {
                return refused(format!("bucket {name}: order_by is fixed at creation"));
            }
            if after.generation < before.generation {
                return refused(format!("bucket {name}: the generation cannot decrease"));
            }
            Ok(())
        };
        bucket("(default)", &newest.spec().default_bucket, &next.spec().default_bucket)?;
        // A bucket missing from one layout has the default settings and generation there.
        for name in newest.spec().buckets.keys().chain(next.spec().buckets.keys()) {
            bucket(name.as_str(), newest.settings(name), next.settings(name))?;
        }
        Ok(())
    }

    /// Validates and appends a successor, recording the stores it removes.
    pub fn push(&mut self, next: Layout) -> Result<(), ChainError> {
        self.check_successor(&next)?;
        let gone: Vec<_> = self.newest().stores().filter(|store| !next.has_store(*store)).collect();
        self.removed_stores.extend(gone);
        self.layouts.push(next);
        Ok(())
    }

    /// Merges a peer's history and returns whether anything changed. On error nothing is modified.
    ///
    /// Also drops the layouts the peer has dropped: it has seen a later one complete, which cannot be undone.
    pub fn merge(&mut self, other: &Self) -> Result<bool, ChainError> {
        let mut merged = self.clone();
        for layout in &other.layouts {
            match merged.get(layout.version()) {
                Some(stored) if stored == layout => {}
                Some(_) => return Err(ChainError::Fork { version: layout.version() }),
                None if layout.version() <= merged.newest().version() => {} // dropped here
                None => merged.push(layout.clone())?,
            }
        }

        if merged.newest().version() == other.newest().version() {
            merged.removed_stores.extend(&other.removed_stores);
        }
        merged.drop_before(other.live_from);

        let news = merged != *self;
        *self = merged;
        Ok(news)
    }

    /// Returns the history to send to a node whose newest layout is `version`. It includes that layout if retained, all
    /// later ones and all live ones.
    #[must_use]
    pub fn since(&self, version: u64) -> Self {
        let first = version.min(self.newest().version() - 1).min(self.live_from);
        let layouts: Vec<_> = self.layouts.iter().filter(|layout| layout.version() >= first).cloned().collect();
        Self { layouts, ..self.clone() }
    }

    /// Drops layouts older than `live_from`, keeping the newest layout's parent. The oldest live version never
    /// decreases.
    pub fn drop_before(&mut self, live_from: u64) {
        self.live_from = self.live_from.max(live_from.min(self.newest().version()));
        let keep_from = self.live_from.min((self.newest().version() - 1).max(1));
        self.layouts.retain(|layout| layout.version() >= keep_from);
    }
}

#[cfg(test)]
pub(in crate::protocol::ring) mod tests;
