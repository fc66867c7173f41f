//! The layouts of a fleet: an in-memory cluster whose members come and go without an operator.
//!
//! Each layout of a fleet records whether acknowledged writes may have been lost. A layout that is forced without
//! consensus starts a new *branch*, because the members that it removes may be alive and choose another successor.
//! `docs/internals/fleets.md` has the guarantee, and `rules` decides when these layouts are due.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) use self::scope::{LossScope, Partitions, RegionalCopy, Transferred};
use super::change::{self, SuccessorError};
use super::operations;
use crate::protocol::ring::planning::planner;
use crate::protocol::ring::settings::feed;
use crate::protocol::ring::trailer::Trailer;
use crate::protocol::ring::{Chain, ChainView, Layout, LayoutError, Release};
use crate::protocol::types::{Bucket, ClusterId, StoreId, Wall};

pub(crate) mod rules;
pub(in crate::protocol::ring) mod scope;
#[cfg(test)]
mod tests;

/// The weight that leaving members get back if no other member survives.
const RESTORED_WEIGHT: u32 = 100;

/// Whether a fleet has a loss that has not been accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LossMark {
    Open,
    /// A majority has recorded the loss.
    Lost,
    /// The branch was forced, and its loss has not been accepted.
    Forced,
}

impl LossMark {
    pub(crate) const fn code(self) -> u8 {
        match self {
            Self::Open => 0,
            Self::Lost => 1,
            Self::Forced => 2,
        }
    }

    pub(crate) fn from_code(code: u32) -> Option<Self> {
        [Self::Open, Self::Lost, Self::Forced].into_iter().find(|mark| u32::from(mark.code()) == code)
    }
}

/// The part of a layout that only a fleet has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FleetState {
    pub(crate) founded_at: Wall,
    /// Identifies the last forced layout, or is 0 if there was none.
    pub(crate) branch: u64,
    /// Number of layouts that have recorded a loss.
    pub(crate) losses: u32,
    pub(crate) mark: LossMark,
}

impl FleetState {
    pub(crate) fn is_lost(self) -> bool {
        self.mark != LossMark::Open
    }

    fn with_loss(self) -> Self {
        let mark = if self.mark == LossMark::Forced { LossMark::Forced } else { LossMark::Lost };
        Self { losses: self.losses.saturating_add(1), mark, ..self }
    }
}

/// A summary of a fleet's newest layout, by which members compare their histories.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct History {
    pub(crate) cluster: ClusterId,
    pub(crate) state: FleetState,
    pub(crate) version: u64,
    pub(crate) members: u32,
}

impl History {
    /// Returns whether one history extends the other.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.cluster == other.cluster && self.state.branch == other.state.branch
    }

    /// Returns whether this history may lack writes that were acknowledged in `earlier`.
    pub(crate) fn may_lack_writes_of(&self, earlier: &Self) -> bool {
        !self.is_same(earlier) || self.state.losses != earlier.state.losses
    }

    /// Orders histories by how much data they are likely to have.
    fn rank(&self) -> impl Ord + use<> {
        let FleetState { founded_at, branch, mark, .. } = self.state;
        (mark != LossMark::Forced, self.members, Reverse(founded_at), Reverse((self.cluster, branch)))
    }
}

/// Returns the ID that a fleet's members present in handshakes. It is the same for all histories of one name, so that they
/// can meet. Requests name store IDs, which keeps their data apart.
pub(crate) fn handshake_id(cluster_name: &str) -> ClusterId {
    let key = blake3::derive_key("quorate 2026-12 fleet handshake", cluster_name.as_bytes());
    ClusterId::from_bits(key[..16].iter().fold(0, |bits, byte| bits << 8 | u128::from(*byte)))
}

impl Layout {
    /// Returns `None` unless this is the layout of a fleet.
    pub(crate) fn fleet(&self) -> Option<FleetState> {
        self.trailer()?.fleet
    }

    pub(crate) fn fleet_history(&self) -> Option<History> {
        let members = u32::try_from(self.members().len()).unwrap_or(u32::MAX);
        Some(History { cluster: self.cluster(), state: self.fleet()?, version: self.version(), members })
    }

    /// Returns the cluster ID that members present in handshakes.
    pub(crate) fn handshake_id(&self) -> ClusterId {
        self.fleet().map_or_else(|| self.cluster(), |_| handshake_id(&self.spec().cluster_name))
    }

    /// Turns layout 1 into that of a fleet.
    pub(super) fn into_fleet(self, founded_at: Wall) -> Result<Self, LayoutError> {
        let fleet = Some(FleetState { founded_at, branch: 0, losses: 0, mark: LossMark::Open });
        let trailer = Trailer { fleet, ..Trailer::new() };
        self.with_new_trailer(trailer)
    }

    /// Makes this layout the first of a new branch. Does nothing outside a fleet.
    pub(super) fn into_forced(self, mark: LossMark) -> Result<Self, LayoutError> {
        let branch = self.hash().0[..8].iter().fold(0, |bits, byte| bits << 8 | u64::from(*byte));
        self.map_fleet(|fleet| FleetState { branch, mark, ..fleet.with_loss() })
    }

    /// Returns whether a process that has served in `earlier` may know of writes that this layout's open stores lack.
    pub(crate) fn may_hide_writes_of(&self, earlier: &History) -> bool {
        let Some(history) = self.fleet_history() else { return false };
        let is_in_scope = self.loss_scope().is_some_and(|scope| scope.since <= earlier.state.losses);
        history.may_lack_writes_of(earlier) && !(history.is_same(earlier) && is_in_scope)
    }

    /// Narrows this layout's loss to `scope` and the parts that `parent` has closed.
    fn with_scope(self, parent: &Self, scope: &LossScope) -> Result<Self, LayoutError> {
        let scope = parent.loss_scope().map_or_else(|| scope.clone(), |earlier| scope.union(earlier));
        if parent.closes_all_stores() || scope.closes_everything(self.grid()) {
            return Ok(self);
        }

        let Some(mut trailer) = self.trailer().cloned() else { return Ok(self) };
        trailer.lowest_release = trailer.lowest_release.max(Release::LOSS_SCOPES);
        trailer.loss_scope = Some(scope);
        self.with_new_trailer(trailer)
    }

    /// Exempts a bucket that this layout creates from the losses so far. Every member must be able to read a scope.
    pub(crate) fn with_open_bucket(&self, bucket: &Bucket) -> Result<Self, LayoutError> {
        let (Some(fleet), Some(mut trailer)) = (self.fleet(), self.trailer().cloned()) else { return Ok(self.clone()) };
        trailer.lowest_release = trailer.lowest_release.max(Release::LOSS_SCOPES);

        let partitions = |is_closed| Partitions::matching(self.grid(), &|_| is_closed);
        let total = || LossScope { since: fleet.losses, default: partitions(true), buckets: BTreeMap::new() };
        trailer.loss_scope.get_or_insert_with(total).buckets.insert(bucket.clone(), partitions(false));
        self.with_new_trailer(trailer)
    }

    /// Changes the fleet's state. Its mark then applies to all stores.
    fn map_fleet(self, change: impl FnOnce(FleetState) -> FleetState) -> Result<Self, LayoutError> {
        let Some(mut trailer) = self.trailer().filter(|trailer| trailer.fleet.is_some()).cloned() else {
            return Ok(self);
        };
        trailer.fleet = trailer.fleet.map(change);
        trailer.loss_scope = None;
        self.with_new_trailer(trailer)
    }
}

/// Returns whether `other` is a history of another branch that has removed this node. It is no successor: those who forced
/// it took this node for gone.
pub(crate) fn is_foreign_removal(view: ChainView<'_>, other: &Chain) -> bool {
    let histories = view.chain.newest().fleet_history().zip(other.newest().fleet_history());
    histories.is_some_and(|(own, other)| !own.is_same(&other)) && other.removed_stores().contains(&view.me)
}

/// Builds the successor that closes all stores.
pub(crate) fn mark_loss(chain: &Chain) -> Result<Layout, SuccessorError> {
    Ok(change::repeat_newest(chain)?.map_fleet(FleetState::with_loss)?)
}

/// Builds the successor that reopens the stores.
pub(crate) fn accept_loss(chain: &Chain) -> Result<Layout, SuccessorError> {
    Ok(change::repeat_newest(chain)?.map_fleet(|fleet| FleetState { mark: LossMark::Open, ..fleet })?)
}

/// The kinds of layout that remove missing members.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RemovalKind {
    /// No acknowledged quorum write is lost.
    Safe,
    /// A majority is left, but writes may be lost.
    Lossy,
    /// No majority is left.
    Forced,
}

/// A removal of missing members that is due.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Removal {
    pub(crate) stores: BTreeSet<StoreId>,
    pub(crate) kind: RemovalKind,
    /// The parts that a loss closes. `None` stands for all stores.
    pub(crate) scope: Option<LossScope>,
}

impl Removal {
    /// Builds the successor without the stores.
    pub(crate) fn layout(&self, view: ChainView<'_>) -> Result<Layout, LayoutError> {
        let newest = view.chain.newest();
        let mut members = newest.members().to_vec();
        members.retain(|member| !self.stores.contains(&member.store));
        if members.iter().all(|member| member.weight == 0) {
            members.iter_mut().for_each(|member| member.weight = RESTORED_WEIGHT);
        }

        // The data of members that were leaving may be on the new owners alone.
        let has_same_weights = members.iter().all(|member| newest.members().contains(member));
        let next = if has_same_weights && !self.stores.iter().any(|store| newest.is_owner(*store)) {
            change::with_same_owners(newest, members)?
        } else {
            planner::plan(newest, members)?
        };

        let pledge = [(view.me, view.own().sync_ack)];
        let pledges = if self.kind == RemovalKind::Forced { &[][..] } else { &pledge };
        let losses = operations::data_loss_of_successor(view, &BTreeSet::new(), &next, pledges);
        let next = feed::restart_affected_feeds(view.since_complete(), next, &losses)?;

        let marked = match self.kind {
            RemovalKind::Safe => return Ok(next),
            RemovalKind::Lossy => next.map_fleet(FleetState::with_loss)?,
            RemovalKind::Forced => next.into_forced(LossMark::Forced)?,
        };
        match &self.scope {
            Some(scope) => marked.with_scope(newest, scope),
            None => Ok(marked),
        }
    }
}
