//! The lowest release that all members run, the members that do not vote yet, and the secondary indexes.
//!
//! They follow the [`LayoutSpec`] in format version 5. A new cluster has that from the start. One from before release 0.6.0
//! starts it once all members are up, or earlier with a join or an index. All later layouts inherit it.
//!
//! A stored history can still have an unfinished join without a trailer. Such a joiner votes from its second layout on. An abort must then remove joiners that are unreachable,
//! or they could cost the voters their majority. With one, a joiner votes only once its partitions are complete. An abort
//! keeps it as a member that *awaits partitions*, and it can try again with the same store.

use std::collections::BTreeSet;

use super::changes::change;
use super::changes::fleet::{FleetState, LossScope};
use super::{ChainView, Index, Layout, LayoutError, LayoutSpec, Member, Release};
use crate::protocol::index::IndexVersion;
use crate::protocol::types::{StoreId, Wall};

/// The part of a layout that is not in its [`LayoutSpec`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Trailer {
    /// No node of an older release can decode the layout.
    pub(super) lowest_release: Release,
    /// The members that have not finished joining.
    pub(super) non_voters: BTreeSet<StoreId>,
    pub(super) fleet: Option<FleetState>,
    /// Present if a loss has closed only a part of a fleet's stores.
    pub(super) loss_scope: Option<LossScope>,
    pub(super) indexes: Vec<Index>,
    /// The time of the last restore of another cluster's linearizable bucket into this one.
    pub(super) restored_at: Option<Wall>,
}

impl Trailer {
    /// Returns the trailer with which a cluster starts format version 5. Every member votes.
    pub(super) const fn new() -> Self {
        Self {
            lowest_release: Release::TRAILERS,
            non_voters: BTreeSet::new(),
            fleet: None,
            loss_scope: None,
            indexes: Vec::new(),
            restored_at: None,
        }
    }

    /// Returns the oldest release that can maintain all the indexes, and the versions after a restore.
    pub(super) fn needed_release(&self) -> Option<Release> {
        let has_new_index = self.indexes.iter().any(|index| index.version != IndexVersion::V1);
        has_new_index.then_some(Release::INDEX_VERSION_2).max(self.restored_at.map(|_| Release::RESTORE_TIMES))
    }
}

impl Layout {
    /// Returns the release that every member runs at least, if the layout records it.
    pub(crate) fn lowest_release(&self) -> Option<Release> {
        self.trailer().map(|trailer| trailer.lowest_release)
    }

    /// Returns the time of the last restore of another cluster's linearizable bucket. It raises all later versions.
    pub(crate) fn restored_at(&self) -> Option<Wall> {
        self.trailer()?.restored_at
    }

    /// Builds the successor that records a restore at `time`, unless this layout has that or a later one.
    pub(crate) fn record_restore(&self, time: Wall) -> Result<Option<Self>, LayoutError> {
        if self.restored_at() >= Some(time) {
            return Ok(None);
        }
        let trailer = Trailer { restored_at: Some(time), ..self.trailer().cloned().unwrap_or_else(Trailer::new) };
        Self::with_trailer(self.next_spec(), Some(trailer)).map(Some)
    }

    /// Returns whether the layouts agree on what the trailer has for buckets.
    pub(super) fn has_bucket_trailer_of(&self, other: &Self) -> bool {
        self.indexes() == other.indexes() && self.restored_at() == other.restored_at()
    }

    /// Returns this layout with the indexes and the restore time of `other`.
    pub(super) fn with_bucket_trailer_of(self, other: &Self) -> Result<Self, LayoutError> {
        if self.has_bucket_trailer_of(other) {
            return Ok(self);
        }
        let own = self.trailer().cloned().unwrap_or_else(Trailer::new);
        self.with_new_trailer(Trailer { indexes: other.indexes().to_vec(), restored_at: other.restored_at(), ..own })
    }

    /// Returns whether the layout keeps this member from voting.
    pub(crate) fn is_non_voter(&self, store: StoreId) -> bool {
        self.trailer().is_some_and(|trailer| trailer.non_voters.contains(&store))
    }

    /// Returns whether this member's join was aborted, and has not begun again.
    pub(crate) fn awaits_partitions(&self, store: StoreId) -> bool {
        self.is_non_voter(store) && !self.is_owner(store)
    }

    /// Iterates over the members that count toward a majority for bucket settings.
    pub(crate) fn active_members(&self) -> impl Iterator<Item = &Member> {
        self.members().iter().filter(|member| !self.awaits_partitions(member.store))
    }

    /// Builds a layout that derives from this one, and inherits its trailer.
    pub(crate) fn with_spec(&self, spec: LayoutSpec) -> Result<Self, LayoutError> {
        let trailer = self.trailer().map(|own| Trailer {
            non_voters: self.non_voters_among(&spec).collect(),
            indexes: self.indexes_for(&spec),
            loss_scope: own.loss_scope.clone(),
            ..*own
        });
        Self::with_trailer(spec, trailer)
    }

    /// Converts a layout without a trailer to format version 5. Every member votes.
    pub(super) fn into_format_5(self) -> Result<Self, LayoutError> {
        self.with_new_trailer(Trailer::new())
    }

    /// Returns this layout with a vote for the members that own partitions in `complete`.
    pub(crate) fn promote_owners_of(&self, complete: &Self) -> Result<Self, LayoutError> {
        let mut trailer = self.trailer().cloned();
        trailer.iter_mut().for_each(|trailer| trailer.non_voters.retain(|store| !complete.is_owner(*store)));
        Self::with_trailer(self.spec().clone(), trailer)
    }

    /// Iterates over the members of `spec` that do not vote here, or that join with partitions to copy.
    fn non_voters_among<'a>(&'a self, spec: &'a LayoutSpec) -> impl Iterator<Item = StoreId> {
        let is_new_owner = |index: usize, store| {
            let mut owners = spec.regions.iter().flat_map(|table| &table.owners);
            !self.has_store(store) && owners.any(|owner| owner.get() == index)
        };
        let stores = spec.members.iter().map(|member| member.store).enumerate();
        stores.filter(move |(index, store)| self.is_non_voter(*store) || is_new_owner(*index, *store)).map(|it| it.1)
    }
}

/// Completes a change of members before it is proposed. If `next` admits a node, it starts format version 5. Earlier
/// joiners get their vote if their change is complete.
pub(crate) fn prepare(view: ChainView<'_>, next: Layout) -> Result<Layout, LayoutError> {
    let newest = view.chain.newest();
    let admits = next.members().iter().any(|member| !newest.has_store(member.store));
    if !admits && next.trailer().is_none() {
        return Ok(next);
    }

    let non_voters = newest.non_voters_among(next.spec()).collect();
    let trailer = Trailer {
        non_voters,
        indexes: newest.indexes_for(next.spec()),
        ..next.trailer().cloned().unwrap_or_else(Trailer::new)
    };
    let next = Layout::with_trailer(next.spec().clone(), Some(trailer))?;
    if view.is_complete() { next.promote_owners_of(newest) } else { Ok(next) }
}

/// Returns a successor that only starts format version 5, if the cluster lacks it and no change is in progress.
pub(crate) fn upgrade(view: ChainView<'_>) -> Option<Layout> {
    if !view.is_complete() || view.chain.newest().trailer().is_some() {
        return None;
    }
    change::repeat_newest(view.chain).ok()?.into_format_5().ok()
}

#[cfg(test)]
pub(super) mod tests;
